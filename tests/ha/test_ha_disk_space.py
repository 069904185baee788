"""What a full or read-only disk of the host means for a start."""

import errno
import os
from pathlib import Path

import pytest
from watching import examined, watched

from totemd.ha import host_files
from totemd.ha.core.model.conditions import Effect
from totemd.ha.runner.hazards import disk_space

FAULTS = {"bytes": {"f_bavail": 0}, "inodes": {"f_favail": 0}, "read-only": {"f_flag": os.ST_RDONLY}}
_FIELDS = ("f_bsize", "f_frsize", "f_blocks", "f_bfree", "f_bavail", "f_files", "f_ffree", "f_favail", "f_flag")


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize(
    ("place", "can_write", "effects"),
    [
        ("run", False, [Effect.BARS]),
        ("run", True, [Effect.LAST_RESORT]),
        ("state", False, [Effect.LAST_RESORT]),
        ("elsewhere", True, []),
    ],
)
def test_only_a_start_that_must_fail_is_barred(tmp_path, monkeypatch, fault, place, can_write, effects):
    def statvfs(directory):
        changes = FAULTS[fault] if directory == places[place] else {}
        return os.statvfs_result([*(dict.fromkeys(_FIELDS, 4096) | changes).values(), 255])

    def write_bytes(path, data):
        path.touch()
        if not can_write:
            raise OSError(errno.ENOSPC, "full")

    # /proc stands for another disk.
    places = {"run": tmp_path, "state": Path("/proc"), "elsewhere": Path("/srv")}
    monkeypatch.setattr(host_files, "RUN", tmp_path)
    monkeypatch.setattr(disk_space, "STATE_DIRECTORIES", (places["state"], places["state"], tmp_path / "none"))
    monkeypatch.setattr(os, "statvfs", statvfs)
    monkeypatch.setattr(Path, "write_bytes", write_bytes)
    conditions = examined(disk_space.DiskSpace(), watched()).conditions
    assert [(one.id, one.effect) for one in conditions] == [(f"disk-space:{places[place]}", one) for one in effects]
    assert not list(tmp_path.iterdir())
