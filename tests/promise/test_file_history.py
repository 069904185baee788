"""The history of the files across an upgrade, a downgrade and another upgrade."""

import json
import time
from pathlib import Path

import pytest

from lonely_files import LonelyFiles
from totemd.client import open_files
from totemd_lab.released import Installed
from worlds.file_trees import restore_at

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]


def test_second_release_history_is_restored_and_its_gaps_are_named(second_release: Installed, tmp_path: Path) -> None:
    def with_the_release(*steps: dict[str, object]) -> list[int]:
        times: list[int] = json.loads(
            second_release.script("lonely_changes.py", str(tmp_path), given=json.dumps(steps))
        )
        return times

    *_, long_ago, _, _ = with_the_release(
        {"do": "directory", "path": "/web", "mode": 0o750},
        {"do": "put", "path": "/web/a", "data": "first", "mode": 0o640},
        {"do": "rights", "path": "/web/a", "mtime_ns": 2**62},
        {"do": "put", "path": "/web/a", "data": "second"},
        {"do": "remove", "path": "/web", "whole": True},
    )
    with LonelyFiles(tmp_path) as lonely, open_files(lonely.socket) as files:
        assert [one.path for one in files.old_versions("/web/a")] == ["/web/a"] * 2
        assert restore_at(lonely.socket, "/web", long_ago) == (1, {"/web": "unrecorded", "/web/a": "unrecorded"})
        assert (files.get("/web/a").data, files.get("/web/a").mode, files.stat("/web").mode) == (b"first", 0o640, 0o750)
        files.put("/web/b", b"upgraded")
        upgraded, ctime_ns = time.time_ns(), files.stat("/web/a").ctime_ns
        files.set_rights("/web/b", mode=0o600)

    # A downgrade without changes leaves no gap.
    with_the_release()
    with LonelyFiles(tmp_path) as lonely, open_files(lonely.socket) as files:
        assert restore_at(lonely.socket, "/web", upgraded) == (0, {})
        assert (files.stat("/web/b").mode, files.stat("/web/a").ctime_ns) == (0o644, ctime_ns)
        upgraded = time.time_ns()

    with_the_release({"do": "rights", "path": "/web/a", "mode": 0o666}, {"do": "remove", "path": "/web/b"})
    with LonelyFiles(tmp_path) as lonely, open_files(lonely.socket) as files:
        assert files.stat("/web/a").ctime_ns > upgraded
        status, named = restore_at(lonely.socket, "/web", upgraded)
        assert (status, named["/web/a"], files.get("/web/b").data) == (1, "unrecorded", b"upgraded")
        again = time.time_ns()
        files.set_rights("/web/a", mode=0)
        assert restore_at(lonely.socket, "/web", again) == (0, {})
        assert files.stat("/web/a").mode == 0o666
