"""Conflict copies, new journals and backups are synced to disk together with their names."""

import os
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from lonely_files import LonelyFiles
from totemd.cli.ctl import main
from totemd.files.core.effects import SaveConflictCopies
from totemd.files.store.database import Database
from totemd.files.store.disk import Disk
from totemd.files.store.unwritten import Unwritten

pytestmark = pytest.mark.realtime


@pytest.fixture
def synced(monkeypatch):
    paths = set()
    monkeypatch.setattr(os, "fsync", lambda descriptor: paths.add(Path(f"/proc/self/fd/{descriptor}").readlink()))
    return paths


def conflict(lonely, path, data):
    effect = SaveConflictCopies(((path, SimpleNamespace(data=data, ident=7)),))
    trio.from_thread.run_sync(lonely.store._emit, effect, trio_token=lonely._token)


def copies_in(directory):
    return sorted(path.read_bytes() for path in directory.glob("state/aside/**/*") if path.is_file())


def test_conflict_copies_are_synced_and_reported(tmp_path, synced):
    with LonelyFiles(tmp_path) as lonely:
        conflict(lonely, "/d/a", b"x")
    (copy,) = tmp_path.glob("state/aside/*/d/a")
    assert {copy, *copy.parents[:4]} <= synced
    assert any(text.endswith(f"are saved in {copy.parents[1]}: /d/a") for _, text in lonely.said)


@pytest.mark.parametrize("path", ["/a", ("/" + "a" * 254) * 16], ids=["short", "too long for the host"])
def test_each_conflict_gets_a_copy_of_its_own(tmp_path, synced, path):
    with LonelyFiles(tmp_path) as lonely:
        for data in (b"1", b"2", b"3"):
            conflict(lonely, path, data)
    assert copies_in(tmp_path) == [b"1", b"2", b"3"]


def test_the_database_is_not_overwritten_before_the_conflict_copies_are_saved(tmp_path, synced):
    def checkpoint():
        trio.from_thread.run(lonely.store.disk.ask, Database.write, Unwritten(), 0, trio_token=lonely._token)

    with LonelyFiles(tmp_path) as lonely:
        obstacle = tmp_path / "state/aside"
        obstacle.touch()
        conflict(lonely, "/a", b"1")
        conflict(lonely, "/a", b"2")
        with pytest.raises(OSError, match="cannot save a conflict copy in"):
            checkpoint()
        obstacle.unlink()
        checkpoint()
        assert copies_in(tmp_path) == [b"1", b"2"]


def test_the_directory_of_a_new_journal_is_synced(tmp_path, synced):
    with closing(Disk(tmp_path / "files.sqlite", bytes(16))):
        assert tmp_path in synced


def test_the_directory_of_a_backup_is_synced(tmp_path, synced):
    with LonelyFiles(tmp_path / "one") as lonely:
        assert main(["--socket", str(lonely.socket), "files", "backup", str(tmp_path / "a.tar")]) == 0
    assert tmp_path in synced
