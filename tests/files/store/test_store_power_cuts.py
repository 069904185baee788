"""Whenever the power fails, the store's files open, and have all that the replica has told others."""

import json
import shutil
import sys
import tempfile
from collections import defaultdict
from contextlib import closing
from pathlib import Path
from random import Random

import disk_workload
import pytest
from disk_workload import DATABASE, FLUSHES, fingerprint, shown_by

import faulty_disk
from faulty_disk import FaultyDisk, write_image
from totemd.errors import MachineError
from totemd.files.core.state import State
from totemd.files.store import kernel_writes
from totemd.files.store.disk import Disk
from totemd.files.store.marks_file import MarksFile
from totemd_lab.requirements import refuse

pytestmark = [pytest.mark.realtime, pytest.mark.slow, pytest.mark.plain]

WRITES = ("aio", "thread", "fallback")
EMPTY = fingerprint(State()), shown_by(State())


class BrokenPromise(Exception):
    pass


@pytest.fixture
def scratch(monkeypatch):
    if shutil.which("strace") is None:
        refuse("needs strace")
    monkeypatch.setenv("PYTHONPATH", str(Path(faulty_disk.__file__).parent), prepend=":")
    # The judge opens thousands of images, and need not wait for a disk or for io_destroy(2).
    monkeypatch.setattr(kernel_writes, "_CALLS", {})
    monkeypatch.setattr("totemd.files.core.tree.SLICE_ENTRIES", 2)
    with tempfile.TemporaryDirectory(dir="/dev/shm") as directory:
        yield Path(directory).resolve()


def told_by(recorded, moment, earlier):
    told = defaultdict(list, {kind: list(values) for kind, values in earlier.items()})
    for time, line in recorded.output:
        kind, value = json.loads(line)
        # An operation is written before it is applied.
        if time <= moment or kind == "state":
            told[kind].append(value)
    return told


def reopen(image, root):
    write_image(image, root)
    try:
        with closing(Disk(root / DATABASE, bytes(16))) as disk:
            is_intact = disk._database._connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
            return disk, is_intact, MarksFile(disk.path).saved
    except MachineError as error:
        raise BrokenPromise(f"the store does not start: {error}") from error
    finally:
        shutil.rmtree(root)


def judge(image, told, disk, is_intact, marks):
    def newest(kind):
        return max(told[kind], default=0)

    loaded, aside = disk.loaded, Path(DATABASE).with_name("aside")
    checks = {
        "the database is damaged": is_intact,
        "a power cut is taken for damage": not disk.lost_up_to and all(v <= loaded.state.version for _, v in marks),
        "the replica has another id": set(told["copy"]) <= {loaded.copy.hex()},
        "a promise is lost": loaded.promised >= newest("promised") and (loaded.store or not loaded.promised),
        "a write is lost": loaded.state.version >= newest("stored"),
        "this state never existed": fingerprint(loaded.state) in (*EMPTY, *told["state"]),
        "the view is not that of its version": shown_by(disk.view) in (*EMPTY, *told["state"]),
        "an uncommitted write shows": disk.view.version <= newest("committed"),
        "a committed write is hidden": disk.view.version >= newest("shown"),
        "a conflict copy is lost": all(image.get(aside / name / "file") == name.encode() for name in told["aside"]),
    }
    if broken := [text for text, holds in checks.items() if not holds]:
        raise BrokenPromise("; ".join(broken))


def cut_everywhere(scratch, seed, writes, *flush, steps, shares, lives=1):
    """Cut the power at every write and flush. Each further life starts from one of these cuts."""
    random, start, earlier = Random(seed), {}, {}
    for life in range(lives):
        write_image(start, root := scratch / f"life{seed}-{life}")
        words = [root, random.random(), steps, writes, *flush]
        recorded = FaultyDisk([sys.executable, disk_workload.__file__, *map(str, words)], root)
        assert bool(recorded.asynchronous_writes) == (writes == "aio")
        for share in shares:
            last = found = None
            for moment in recorded.moments:
                image = recorded.after_cut(moment, random, share)
                if image != last:
                    last, found = image, reopen(image, scratch / "cut")
                judge(image, told_by(recorded, moment, earlier), *found)
        moment = random.choice(recorded.moments)
        start, earlier = recorded.after_cut(moment, random, 0.5), told_by(recorded, moment, earlier)


@pytest.mark.parametrize("writes", [pytest.param("aio", marks=pytest.mark.gate), "thread", "fallback"])
def test_all_that_was_acknowledged_is_flushed(scratch, writes):
    cut_everywhere(scratch, 0, writes, steps=0, shares=[0.0])


@pytest.mark.parametrize("seed", range(3))
def test_reordered_and_torn_writes_lose_nothing_even_during_a_recovery(scratch, seed):
    cut_everywhere(scratch, seed, WRITES[seed], steps=6, shares=[(0.5, 0.9, 0.2)[seed]], lives=2)


@pytest.mark.parametrize("flush", FLUSHES)
def test_a_removed_flush_is_caught(scratch, flush):
    def search():
        # Background checkpoints race with the writes, and can happen to cover for the missing flush.
        for seed in range(4):
            cut_everywhere(scratch, seed, FLUSHES[flush][0], flush, steps=0, shares=[0.0, 0.5])

    with pytest.raises(BrokenPromise):
        search()
