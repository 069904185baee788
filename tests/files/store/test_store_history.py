"""The undo log and the ctimes of a replica."""

import shutil
import time
from contextlib import closing

import pytest

from lonely_files import LonelyFiles
from totemd.client import open_files
from totemd.files.core.effects import Store
from totemd.files.core.operations import Change
from totemd.files.core.state import State
from totemd.files.core.steps import MakeDirectory, Put, Remove
from totemd.files.store import unwritten
from totemd.files.store.database import OLD_S, Database
from totemd.files.store.history import CLOCK, PRUNED, Gap
from totemd.files.store.unwritten import Unwritten
from totemd.wire.epochs import BLOCK

pytestmark = pytest.mark.realtime

DAY_NS = 86400 * 10**9


@pytest.fixture
def database(tmp_path):
    with closing(Database(tmp_path / "files.sqlite")) as database:
        database.load(bytes(16))
        yield database


def applied(state, *timed_steps):
    """Apply (time, step) pairs and return them as pending disk writes."""
    found = Unwritten()
    for time_ns, step in timed_steps:
        one = Unwritten()
        one.add(Store(state.apply(b"12345678", state.count + 1, 0, Change((step,)))[1]), time_ns)
        found.follow(one)
    return found


@pytest.fixture
def state():
    state = State()
    state.begin_epoch(BLOCK, ())
    return state


def test_records_expire_into_one_gap(database, state, monkeypatch):
    database.write(applied(state, *((day * DAY_NS, Put("a", b"%d" % day)) for day in (1, 2, 3, 4))), 0)
    monkeypatch.setattr("totemd.files.store.database.clock", iter((0, OLD_S, OLD_S)).__next__)
    database.tidy(4 * DAY_NS)
    for day in (1, 2):
        database.tidy(day * DAY_NS + OLD_S * 10**9 + 1)
    assert database.history(0, 0, 10, 5 * DAY_NS).gaps == [Gap(PRUNED, 0, 2 * DAY_NS, state.version - 2)]
    page = database.history(2 * DAY_NS, 0, 10, 5 * DAY_NS)
    assert (page.gaps, page.version) == ([], state.version - 2)
    assert database.history_contents([(one.number, one.version) for one in page.entries], 0) == [b"2"]


@pytest.mark.parametrize(
    ("times", "asked", "is_ambiguous"),
    [
        ((10, 30, 20, 40), 25, True),
        ((10, 30, 20, 40), 35, False),
        ((10, 30, 20, 40), 15, False),
        ((10, 999, 20, 40), 15, True),
        ((10, 999, 20, 40), 25, False),
    ],
)
def test_a_clock_that_was_set_back_makes_some_times_ambiguous(database, state, times, asked, is_ambiguous):
    database.write(applied(state, *((time_ns, Put("a", b"")) for time_ns in times)), 0)
    assert [gap.reason for gap in database.history(asked, 0, 10, 50).gaps] == [CLOCK] * is_ambiguous


def test_history_that_memory_cannot_hold_becomes_a_gap(database, state):
    large = bytes(2**20)
    count = unwritten.REPLACED_BYTES_MAX // len(large) + 5
    waiting = applied(state, *((number, Put("a", large[number % 2 :])) for number in range(1, count)))
    assert waiting.replaced_bytes < unwritten.REPLACED_BYTES_MAX + 2 * len(large)
    database.write(waiting, 0)
    assert [gap.reason for gap in database.history(1, 0, 1, count).gaps] == [PRUNED]
    assert database.history(10, 0, 1, count).gaps == []


def test_the_removal_of_a_large_tree_is_kept_whole(state):
    large = bytes(2**20)
    applied(state, (0, MakeDirectory("d")), *((0, Put(f"d/{number}", large)) for number in range(100)))
    waiting = applied(state, (1, Remove("d", whole=True)), (2, Put("a", b"")))
    assert (waiting.dropped, len(waiting.changes[0].replaced)) == (None, 101)


def ctimes(lonely):
    with open_files(lonely.socket) as files:
        return {one.path: one.ctime_ns for one in (files.stat("/"), *files.list())}


def test_every_change_advances_the_ctime_and_a_restart_keeps_it(tmp_path):
    with LonelyFiles(tmp_path / "one") as lonely, open_files(lonely.socket) as files:
        began = time.time_ns()
        files.put("/other", b"")
        files.put("/a", b"")
        first = files.get("/a")
        assert began < first.ctime_ns == first.mtime_ns < time.time_ns()
        seen = [first.ctime_ns]
        for step in ({"mode": 0o600}, {"mtime_ns": 5}, {"mtime_ns": 2**62}, {"do": "rename", "to": "/b"}):
            files.change([{"do": "rights", "path": first.ident, **step}])
            seen.append(files.stat(first.ident).ctime_ns)
        # Flush, so that the following changes are only in the journal.
        files.old_versions("/")
        lonely.store.replica._wall_ns = lambda: began - DAY_NS
        files.put("/b", b"from a node whose clock is behind")
        seen.append(files.stat("/b").ctime_ns)
        assert (seen, seen[-1] < time.time_ns()) == (sorted(set(seen)), True)
        before = ctimes(lonely)
        assert before["/other"] < first.ctime_ns
        shutil.copytree(lonely.directory / "state", tmp_path / "crashed" / "state")
        lonely.stop()
        lonely.start()
        assert ctimes(lonely) == before
    with LonelyFiles(tmp_path / "crashed") as crashed, open_files(crashed.socket) as files:
        assert ctimes(crashed) == before
        files.remove("/b")
        assert len(crashed.store.disk.loaded.ctimes._by_ident) == 2


def test_older_versions_with_long_paths_are_all_listed(tmp_path):
    directories = [("/" + "d" * 250) * depth for depth in range(1, 16)]
    paths = [f"{directories[-1]}/{number:02}" for number in range(50)]
    with LonelyFiles(tmp_path) as lonely, open_files(lonely.socket) as files:
        files.change([{"do": "directory", "path": path} for path in directories])
        for data in (b"old", b"new"):
            files.change([{"do": "put", "path": path, "data": data} for path in paths])
        assert [one.path for one in files.old_at("/", 0) if one.kind == "file"] == paths
