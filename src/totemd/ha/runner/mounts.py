"""Reads a service's mounts from the kernel, and unmounts them without systemd's help."""

import os
import re
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.host.portability import system_call

_CLUSTER_CGROUP: Final = re.compile(rb"/(totemd|corosync)[a-z-]*\.service$", re.MULTILINE)


def _table(pid: int | str = "self") -> list[tuple[str, bytes]]:
    """Return the path and device of each mount that a process sees."""
    found = []
    for line in Path(f"/proc/{pid}/mountinfo").read_bytes().split(b"\n")[:-1]:
        if b" - autofs " not in line:
            _, _, device, _, escaped, _ = line.split(b" ", 5)
            path = re.sub(rb"\\([0-7]{3})", lambda match: bytes([int(match[1], 8)]), escaped)
            found.append((os.fsdecode(path), device))
    return found


def _is_below(path: str, directory: str) -> bool:
    return f"{path}/".startswith(f"{directory}/")


def mounted(paths: Collection[str]) -> list[str]:
    """Return those of the paths that are mount points."""
    return [path for path, _ in _table() if path in paths] if paths else []


def unmount(directory: str) -> None:
    """Try to unmount a directory and everything mounted below it. This can block."""
    for path in sorted((path for path, _ in _table() if _is_below(path, directory)), reverse=True):
        # A lazy unmount would only hide a file system that is still being written to.
        with suppress(OSError):
            system_call("umount2", os.fsencode(path), 0)


def users(directory: str) -> list[int]:
    """Return the processes that keep a mount busy, except PID 1 and the cluster's own. This can block."""
    mounts = {entry for entry in _table() if entry[0] == directory}
    found = []
    for pid in (int(name) for name in os.listdir("/proc") if name.isdigit() and name != "1"):
        with suppress(OSError):
            # A container may have another file system at the same path.
            uses = any(_is_below(path, directory) for path in _open_paths(pid)) and not mounts.isdisjoint(_table(pid))
            if uses and not _CLUSTER_CGROUP.search(Path(f"/proc/{pid}/cgroup").read_bytes()):
                found.append(pid)
    return found


def _open_paths(pid: int) -> Iterator[str]:
    for link in ("cwd", "root", "exe", *(f"fd/{name}" for name in os.listdir(f"/proc/{pid}/fd"))):
        with suppress(OSError):
            yield os.readlink(f"/proc/{pid}/{link}")
