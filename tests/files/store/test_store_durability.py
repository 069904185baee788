"""Conflict copies, new journals and backups are synced to disk together with their names."""

import os
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from lonely_files import LonelyFiles
from totemd.cli.ctl import main
from totemd.files.core.effects import PutAside
from totemd.files.store.disk import Disk

pytestmark = pytest.mark.realtime


@pytest.fixture
def synced(monkeypatch):
    paths = set()
    monkeypatch.setattr(os, "fsync", lambda descriptor: paths.add(Path(f"/proc/self/fd/{descriptor}").readlink()))
    return paths


def test_conflict_copies_are_synced_and_failures_reported(tmp_path, synced):
    entry = SimpleNamespace(data=b"x")
    with LonelyFiles(tmp_path) as lonely:
        effect = PutAside((("/d/a", entry), ("/d/a/blocked", entry)))
        trio.from_thread.run_sync(lonely.store._emit, effect, trio_token=lonely._token)
    (copy,) = tmp_path.glob("state/aside/*/d/a")
    assert {copy, *copy.parents[:4]} <= synced
    for result, names in (("are saved in", "/d/a"), ("could not be saved in", "/d/a/blocked")):
        assert [text.rpartition(": ")[2] for _, text in lonely.said if result in text] == [names]


def test_the_directory_of_a_new_journal_is_synced(tmp_path, synced):
    with closing(Disk(tmp_path / "files.sqlite", bytes(16))):
        assert tmp_path in synced


def test_the_directory_of_a_backup_is_synced(tmp_path, synced):
    with LonelyFiles(tmp_path / "one") as lonely:
        assert main(["--socket", str(lonely.socket), "files", "backup", str(tmp_path / "a.tar")]) == 0
    assert tmp_path in synced
