"""Reads a service's mounts from the kernel, and unmounts them without systemd's help."""

import os
import re
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.host.portability import system_call

_CLUSTER_CGROUP: Final = re.compile(rb"/(totemd|corosync)[a-z-]*\.service$", re.MULTILINE)


def _table(pid: int | str = "self") -> list[tuple[str, str]]:
    """Return the path and device of each mount that a process sees."""
    found = []
    for line in Path(f"/proc/{pid}/mountinfo").read_bytes().split(b"\n")[:-1]:
        if b" - autofs " not in line:
            _, _, device, _, escaped, _ = line.split(b" ", 5)
            path = re.sub(rb"\\([0-7]{3})", lambda match: bytes([int(match[1], 8)]), escaped)
            found.append((os.fsdecode(path), device.decode()))
    return found


def _is_below(path: str, directory: str) -> bool:
    return f"{path}/".startswith(f"{directory}/")


def mounted(paths: Collection[str]) -> list[str]:
    """Return those of the paths that are mount points."""
    return [path for path, _ in _table() if path in paths] if paths else []


def disks(paths: Collection[str]) -> set[str]:
    """Return the block devices that are mounted at these paths, unless the host had mounted them elsewhere before."""
    first_paths = {device: path for path, device in reversed(_table())} if paths else {}
    return {_identify(device) for device, path in first_paths.items() if path in paths and not device.startswith("0:")}


def _identify(device: str) -> str:
    # The kernel reuses the numbers of loop and device-mapper devices, but not their sequence numbers.
    with suppress(FileNotFoundError):
        return f"{device}/{int(Path(f'/sys/dev/block/{device}/diskseq').read_text())}"
    return device


def _unchanged(known: Collection[str]) -> list[str]:
    return [device for device in (disk.partition("/")[0] for disk in known) if _identify(device) in known]


def of_disks(known: Collection[str]) -> list[str]:
    """Return all paths at which these results of `disks` are mounted, bind mounts included."""
    devices = _unchanged(known)
    return [path for path, device in _table() if device in devices] if devices else []


def in_use(known: Collection[str]) -> list[str]:
    """Name the disks whose file system is live, even if only in another mount namespace or after a lazy unmount."""
    names = (Path(f"/sys/dev/block/{device}").resolve().name for device in _unchanged(known))
    return [name for name in names if any(Path("/sys/fs", kind, name).exists() for kind in ("ext4", "xfs", "f2fs"))]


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
