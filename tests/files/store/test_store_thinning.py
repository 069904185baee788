"""A full undo log is cut in portions, and says after each of them what it has lost."""

import time
from contextlib import closing

import pytest

from lonely_files import LonelyFiles
from totemd.client import files as requests
from totemd.client import open_files
from totemd.files.core.effects import Store
from totemd.files.core.entry import DIRECTORY
from totemd.files.core.operations import Change
from totemd.files.core.state import State
from totemd.files.store import database, history
from totemd.files.store.arguments import step_from
from totemd.files.store.tables import thinning
from totemd.files.store.unwritten import Unwritten
from totemd.wire.epochs import BLOCK
from totemd_lab.waiting import wait_for
from worlds.file_trees import restore_at

pytestmark = pytest.mark.realtime

LIMIT = 100


@pytest.fixture(autouse=True)
def small_portions(monkeypatch):
    monkeypatch.setattr(database, "OLD_BYTES_MAX", 2**20)
    monkeypatch.setattr(database, "HISTORY_RECORD_BYTES", 2**20 // LIMIT)
    monkeypatch.setattr(history, "PORTION_ROWS", 20)
    monkeypatch.setattr(thinning, "SLICE_ROWS", 20)


def put(path):
    return {"do": "put", "path": path, "data": b""}


def rename(path, to):
    return {"do": "rename", "path": path, "to": to}


class Log:
    def __init__(self, disk):
        self.disk = disk
        self.state = State()
        disk.load(bytes(16))
        self._save([self.state.found({})])
        self._save([self.state.begin_epoch(BLOCK, ())])

    def _save(self, changes):
        batch = Unwritten()
        for stored in changes:
            batch.add(Store(stored), stored.version)
        self.disk.write(batch, 0)

    def write(self, *steps):
        changes = [Change((step_from(step, 1),)) for step in steps]
        self._save([self.state.apply(b"12345678", self.state.count + 1, 0, change)[1] for change in changes])

    def records(self):
        return set(self.disk._connection.execute("SELECT until_version, ident, parent, kind FROM history"))

    def before(self, version, *names):
        return self.disk.past(names, list(self.state.tree.entries()), version - 1, self.state.version)


@pytest.fixture
def log(tmp_path):
    with closing(database.Database(tmp_path / "files.sqlite")) as disk:
        yield Log(disk)


def test_each_portion_keeps_moves_and_notes_its_losses(log):
    log.write({"do": "directory", "path": "/a"}, put("/a/busy"))
    log.write(rename("/a", "/b"))
    moved = log.state.version
    log.write(rename("/b", "/a"), *[{"do": "rights", "path": "/a", "mode": 0o700}, put("/a/busy")] * (LIMIT // 2))
    whole = log.records()
    assert len(whole) > LIMIT
    for _ in range(15):
        kept = log.records()
        log.write(put("/a/busy"))
        lost = kept - log.records()
        assert len(lost) <= 20
        for version, ident, parent, kind in lost:
            past = log.before(version)
            assert [gap.reason for gap in past.gaps] == ["thinned"]
            assert (ident if kind == DIRECTORY else parent) in past.cut
    assert whole - log.records()
    assert "a" in [entry.name for entry in log.before(moved, "a").entries]


@pytest.mark.parametrize("trouble", ["erasure", "failure"])
def test_an_interrupted_cut_begins_again(log, trouble):
    def fail(*_):
        raise OSError("no space")

    log.write(*[put("/busy")] * LIMIT)
    if trouble == "erasure":
        log.write(*[put("/busy")] * 5)
        log.disk.erase({}, log.state.version)
    else:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(type(log.disk.secret_paths), "save", fail)
            with pytest.raises(OSError, match="no space"):
                log.write(*[put("/busy")] * 5)
    log.write(*[put("/busy")] * 5)
    for _ in range(20):
        log.disk.cut_history()
    assert len(log.records()) == LIMIT * 3 // 4


def test_writes_cannot_outrun_the_portions(log):
    for _ in range(8):
        log.write(*[put("/busy")] * (LIMIT // 2))
        assert 0 < len(log.records()) <= 2 * LIMIT


def test_an_idle_store_finishes_the_cut_and_names_the_paths_in_doubt(tmp_path):
    with LonelyFiles(tmp_path) as lonely, open_files(lonely.socket) as files:
        files.change([{"do": "directory", "path": "/a"}, put("/a/busy"), put("/a/gone")])
        files.change([put("/mark")])
        time_ns = time.time_ns()
        files.remove("/a/gone")
        for _ in range(LIMIT // 2 + 5):
            files.change([put("/a/busy"), put("/a/gone")])
        wait_for("the log is thinned", lambda: files.call(requests.history(time_ns)).gaps, 20)
        for path in ("/a/busy", "/a/gone"):
            assert restore_at(lonely.socket, path, time_ns) == (1, {path: "pruned"})
