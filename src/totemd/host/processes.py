"""Looks up processes in /proc and in the cgroup hierarchy."""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

EXAMINED_MAX: Final = 64
"""How many processes of a cgroup are examined for a stop by a signal."""


def process_name(pid: int) -> str:
    """Return a process's current name, or "" if it has exited or is in another pid namespace."""
    try:
        name = Path(f"/proc/{pid}/comm").read_bytes()
    except OSError:
        return ""
    return name.rstrip(b"\n").decode(errors="replace").replace("\0", "?")


def _read(path: str) -> bytes:
    """Like `Path.read_bytes`, at a fraction of its cost. A runner reads hundreds of these files in each audit."""
    with open(path, "rb", buffering=0) as file:
        return file.readall()


def cgroup_processes(cgroup: str) -> set[int]:
    """Return the processes in a cgroup and its descendants."""
    found: set[int] = set()
    for directory, _, _ in os.walk(cgroup):
        with suppress(OSError):
            found.update(map(int, _read(f"{directory}/cgroup.procs").split()))
    # 0 stands for a process in another pid namespace.
    return found - {0}


def is_frozen(cgroup: str) -> bool:
    """Return whether a cgroup is frozen, or one of its processes has been stopped by a signal."""
    with suppress(OSError):
        if b"frozen 1" in _read(f"{cgroup}/cgroup.events"):
            return True
    for pid in sorted(cgroup_processes(cgroup))[:EXAMINED_MAX]:
        with suppress(OSError):
            if _read(f"/proc/{pid}/stat").rpartition(b")")[2].startswith(b" T"):
                return True
    return False
