"""`restore --at` restores the tree as of that time, or lists the paths that it cannot restore reliably."""

import time
from argparse import Namespace
from contextlib import closing, suppress
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from lonely_files import LonelyFiles
from markers import examples, slow
from totemd.cli.files import restoring
from totemd.client import open_files
from totemd.client.errors import Refused
from totemd.client.files import past
from totemd.files.core.effects import Store
from totemd.files.core.operations import Change
from totemd.files.core.state import State
from totemd.files.store import database, history_requests
from totemd.files.store.arguments import step_from
from totemd.files.store.database import Database
from totemd.files.store.reads import past_requests
from totemd.files.store.requests import KINDS
from totemd.files.store.unwritten import Unwritten
from totemd.presentation.terminal.command import CommandError
from worlds.file_trees import is_in, restore_at, totemctl, tree_of

pytestmark = pytest.mark.realtime

HOUR_NS = 3600 * 10**9

paths = st.sampled_from(
    ["/a", "/a/a", "/a/a/a", "/a/a/b", "/a/b", "/a/b/a", "/b", "/b/a", "/b/b", "/c.arriving-", "/c.arriving-/a"]
)
"""A small set of paths, so that most generated steps are valid."""


def step(do, **fields):
    return st.fixed_dictionaries({"do": st.just(do), "path": paths, **fields})


steps = st.one_of(
    step("put", data=st.sampled_from([b"", b"1", b"2", b"3" * 5000])),
    step("directory"),
    step("link", to=st.sampled_from(["a", "b/a"])),
    step("remove", whole=st.just(True)),
    step("rename", to=paths),
    step("rights", mode=st.sampled_from([0o600, 0o777])),
    step("rights", owner=st.sampled_from(["alice", "bob"]), group=st.just("web")),
    step("rights", mtime_ns=st.sampled_from([0, 2**62])),
)
periods = st.lists(st.lists(steps, min_size=2, max_size=10), min_size=2, max_size=4)

START = [
    *({"do": "directory", "path": path} for path in ("/a", "/a/a", "/b")),
    *({"do": "put", "path": path, "data": path.encode()} for path in ("/a/a/a", "/a/a/b", "/a/b", "/b/a")),
]


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with LonelyFiles(tmp_path_factory.mktemp("files")) as lonely:
        yield lonely


@pytest.fixture
def lonely(tmp_path):
    with LonelyFiles(tmp_path) as lonely:
        yield lonely


def apply(lonely, wanted):
    """Apply the valid steps, and return the time and the tree afterwards."""
    with open_files(lonely.socket) as files:
        for one in wanted:
            with suppress(Refused):
                files.change([one])
        return time.time_ns(), tree_of(files)


def start(lonely):
    return apply(
        lonely, [*({"do": "remove", "path": f"/{x}", "whole": True} for x in ("a", "b", "c.arriving-")), *START]
    )


def while_away(lonely, *periods_):
    """Stop the store, and give it the net effect of some steps. Returns the time and the tree after each period."""
    lonely.stop()
    moments = []
    with closing(Database(lonely.directory / "state" / "files.sqlite")) as disk:
        loaded, other = disk.load(bytes(16)), State()
        other.load(loaded.state.version, loaded.state.items(), buckets_of(loaded.state))
        for period in periods_:
            for one in period:
                other.apply(b"87654321", other.count + 1, time.time_ns(), Change((step_from(one, 1),)))
            tree = {other.tree.path_of(one): facts_of(one) for one in other.tree.entries()}
            moments.append((time.time_ns(), tree))
        caught_up = Unwritten()
        changes = loaded.state.load(other.version, other.items(), buckets_of(other))
        caught_up.add(Store(changes), time.time_ns(), loaded.ctimes)
        caught_up.digest = loaded.state.digest()
        disk.write(caught_up, time.time_ns())
    lonely.start()
    return moments


def buckets_of(state):
    return {number: list(bucket.values()) for number, bucket in enumerate(state.tree.buckets)}


def facts_of(entry):
    return KINDS[entry.kind], entry.mode, entry.owner, entry.group, entry.mtime_ns, entry.data


def children(tree, directory):
    return {path for path in tree if path != "/" and (path.rpartition("/")[0] or "/") == directory}


def check_restore(lonely, path, time_ns, then):
    """Restore, and compare with the model: `then` laid over the current tree. Returns the reasons by path."""
    before = apply(lonely, [])[1]
    above, refusal = path.rpartition("/")[0] or "/", ""
    try:
        status, named = restore_at(lonely.socket, path, time_ns)
    except CommandError as error:
        status, named, refusal = 0, {}, str(error)
    after = apply(lonely, [])[1]
    assert not refusal or after == before
    if "no longer exists either" in refusal:
        assert above not in before or before[above].kind != "directory"
        return named
    assert not refusal or "nothing to restore" in refusal
    assert status == bool(named)
    for one in before.keys() | then.keys() | after.keys():
        if any(is_in(one, top) for top in named):
            continue
        is_restored = is_in(one, path) and one in then
        wanted, found = then[one] if is_restored else before.get(one), after.get(one)
        if found and found.kind == "directory" and not (is_restored and children(after, one) == children(then, one)):
            # The directory's mtime changes with each new entry, so ignore it.
            wanted, found = wanted[:4], found[:4]
        assert found == wanted, one
    for one in (one for one, reason in named.items() if reason == "in_the_way"):
        assert children(before, one)
    return named


@settings(max_examples=examples(20))
@given(periods, st.integers(0, 3), st.sampled_from(["/", "/", "/a", "/a/a", "/a/b"]), st.sampled_from([0, 1, -1]))
def test_any_history_is_restored_exactly(running, periods_, when, path, hours_ahead):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(past_requests, "PAGE_ITEMS", 5)
        patch.setattr(history_requests, "PART_BYTES", 10)
        # Skew the writing node's clock.
        patch.setattr(running.store.replica, "_wall_ns", lambda: time.time_ns() + hours_ahead * HOUR_NS)
        moments = [start(running), *(apply(running, period) for period in periods_)]
        named = check_restore(running, path, *moments[when % len(periods_)])
    assert set(named.values()) <= {"in_the_way"}


@pytest.mark.slow
@settings(max_examples=5)
@given(periods, st.lists(steps, max_size=5), st.integers(0, 4), st.sampled_from(["/", "/a", "/a/a"]))
def test_a_node_that_was_offline_restores_exactly_or_names_the_path(running, missed, later, when, path):
    moments = [start(running), *while_away(running, *missed), apply(running, [])]
    apply(running, later)
    check_restore(running, path, *moments[when % len(moments)])


def test_only_what_changed_during_an_absence_is_in_doubt(lonely, capsys):
    earlier, first = start(lonely)
    apply(lonely, [{"do": "put", "path": "/b/last", "data": b""}])
    put = {"do": "put", "path": "/a/b"}
    (during, _), _ = while_away(lonely, [{**put, "data": b"1"}], [{**put, "data": b"2"}])
    later, last = apply(lonely, [])
    apply(lonely, [{"do": "remove", "path": path, "whole": True} for path in ("/a", "/b")])
    assert restore_at(lonely.socket, "/b", during) == (0, {})
    assert restoring.restore(Namespace(socket=str(lonely.socket), json=False, path="/a", at=during)) == 1
    assert capsys.readouterr().err.endswith("; try another node:\n  /a/b\n")
    assert check_restore(lonely, "/", earlier, first) == {}
    assert check_restore(lonely, "/", later, last) == {}


def test_contents_that_were_pruned_are_named(lonely, monkeypatch):
    monkeypatch.setattr(database, "OLD_BYTES_MAX", 200_000)
    time_ns, then = start(lonely)
    large = ({"do": "put", "path": f"/large{number % 3}", "data": bytes([number]) * 100_000} for number in range(6))
    apply(lonely, [{"do": "remove", "path": "/a/b"}, *large, {"do": "rights", "path": "/b/a", "mode": 0}])
    assert check_restore(lonely, "/", time_ns, then) == {"/a/b": "pruned"}


def test_history_that_was_pruned_is_named(lonely, monkeypatch):
    monkeypatch.setattr(database, "OLD_BYTES_MAX", 10 * database.HISTORY_RECORD_BYTES)
    time_ns, then = start(lonely)
    later = apply(lonely, [{"do": "rights", "path": "/a/b", "mode": mode} for mode in range(20)])
    apply(lonely, [{"do": "rights", "path": "/a/b", "mode": 0o777}])
    assert check_restore(lonely, "/a", *later) == {}
    assert check_restore(lonely, "/a", time_ns, then)["/a/b"] == "pruned"


def put(path, data=b""):
    return {"do": "put", "path": path, "data": data}


NOISES = {
    "one file": lambda number: [put("/a/busy")],
    "many files": lambda number: [put(f"/a/busy{number % 10}")],
    "a spool": lambda number: [put(f"/a/{number}"), {"do": "remove", "path": f"/a/{number}"}],
    "saves": lambda number: [put(f"/a/{number}"), {"do": "rename", "path": f"/a/{number}", "to": "/a/busy"}],
}


def limit_log(monkeypatch, records):
    monkeypatch.setattr(database, "HISTORY_RECORD_BYTES", 2**20 // records)
    monkeypatch.setattr(database, "OLD_BYTES_MAX", 2**20)


def make_noise(lonely, noise, numbers):
    with open_files(lonely.socket) as files:
        for number in numbers:
            for action in NOISES[noise](number):
                with suppress(Refused):
                    files.change([action])
            if number % 5 == 0:
                # This writes the database.
                files.old_versions("/nothing")


@pytest.mark.parametrize("noise", ["many files", "a spool", *slow("one file", "saves")])
def test_busy_paths_do_not_displace_the_past_of_quiet_ones(lonely, monkeypatch, noise):
    limit_log(monkeypatch, 100)
    start(lonely)
    time_ns, then = apply(lonely, [put("/a/quiet", b"right")])
    apply(lonely, [put("/a/quiet", b"wrong"), {"do": "remove", "path": "/b", "whole": True}])
    make_noise(lonely, noise, range(150))
    with open_files(lonely.socket) as files:
        part = files.call(past("/a/quiet", time_ns, begin=True))
    assert {entry.name for entry in part.entries} == {entry.path for entry, _ in part.current} == {"", "a", "quiet"}
    assert check_restore(lonely, "/a/quiet", time_ns, then) == {}
    assert check_restore(lonely, "/b", time_ns, then) == {}
    assert check_restore(lonely, "/a", time_ns, then) == {"/a": "pruned"}


@pytest.mark.parametrize("seed", [0, *slow(*range(1, 20))])
def test_a_thinned_log_restores_exactly_or_names_the_path(lonely, monkeypatch, seed):
    limit_log(monkeypatch, 150)
    random = Random(seed)
    places = ["/a", "/b", "/c", "/a/a", "/a/b", "/b/a", "/a/busy", "/b/busy", "/c/b", "/a/a/a", "/a/a/b"]
    moments = [start(lonely)]
    for period in range(20):
        source, target = random.sample(places, 2)
        actions = [put(source, b"%d" % period), {"do": "rename", "path": source, "to": target}]
        actions += [{"do": "remove", "path": source, "whole": True}, {"do": "directory", "path": source}]
        moments.append(apply(lonely, [*random.sample(actions, 2), {"do": "directory", "path": "/a"}]))
        make_noise(lonely, random.choice(list(NOISES)), range(10 * period, 10 * period + 10))
    for path in random.choices(places, k=20):
        check_restore(lonely, path, *random.choice(moments))


def test_a_path_with_dots_is_refused_and_not_called_unchanged(tmp_path):
    status, told = totemctl(tmp_path / "no.sock", "restore", "--at", "1s", "/a/../a")
    assert (status, told["error"]) == (1, "invalid name '..': must not be empty, '.' or '..', or contain '/' or NUL")
