"""Reads a service's mounts and disks from the kernel's tables, without touching the file systems."""

import os
import re
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path

from totemd.host.mounts import ZFS, each_mount
from totemd.host.mounts import Mount as Mount
from totemd.host.paths import path_exists


def mount_point(name: str) -> str:
    """Return the path that a mount unit's name encodes."""
    escaped = name.removesuffix(".mount").replace("-", "/").encode()
    return "/" + os.fsdecode(re.sub(rb"\\x([0-9a-f]{2})", lambda match: bytes([int(match[1], 16)]), escaped))


def mount_unit(path: str) -> str:
    """Return the name of the mount unit for a path other than the root."""
    escaped = re.sub(rb"^\.|[^\w:./]", lambda match: b"\\x%02x" % match[0][0], os.fsencode(path.strip("/")))
    return f"{escaped.decode().replace('/', '-')}.mount"


def read(pid: int | str = "self") -> list[Mount]:
    """Return the mounts that a process sees, oldest first."""
    return list(_each(pid))


def _each(pid: int | str = "self") -> Iterator[Mount]:
    return (mount for mount in each_mount(pid) if mount.kind != "autofs")


def is_below(path: str, directories: Collection[str]) -> bool:
    """Return whether a path is one of the directories, or inside one."""
    return any(f"{path}/".startswith(f"{directory}/") for directory in directories)


def mounted(paths: Collection[str]) -> list[str]:
    """Return those of the paths that are mount points."""
    return [mount.path for mount in _each() if mount.path in paths] if paths else []


def disks(paths: Collection[str]) -> set[str]:
    """Return the disks that are mounted at these paths, unless the host had mounted them elsewhere before."""
    first = {mount.device: mount for mount in reversed(read())} if paths else {}
    return {_identify(mount.disk) for mount in first.values() if mount.path in paths and mount.disk}


def all_disks(paths: Collection[str]) -> set[str]:
    """Like `disks`, but include those of the host."""
    return {_identify(mount.disk) for mount in _each() if mount.path in paths and mount.disk} if paths else set()


def _identify(disk: str) -> str:
    # The kernel reuses the numbers of loop and device-mapper devices, but not their sequence numbers.
    with suppress(FileNotFoundError):
        return f"{disk}/{int(Path(f'/sys/dev/block/{disk}/diskseq').read_bytes())}"
    return disk


def unchanged(known: Collection[str]) -> set[str]:
    """Return those results of `disks` that still mean the same disk, in the form of `Mount.disk`."""
    names = (disk if disk.startswith(ZFS) else disk.partition("/")[0] for disk in known)
    return {disk for disk in names if _identify(disk) in known}


def of_disks(known: Collection[str]) -> list[str]:
    """Return all paths at which these results of `disks` are mounted, bind mounts included."""
    current = unchanged(known)
    return [mount.path for mount in _each() if mount.disk in current] if current else []


def in_use(known: Collection[str]) -> list[str]:
    """Name the disks whose file system is live, even if only in another mount namespace or after a lazy unmount."""
    names = _names(known)
    places = ["ext4", "xfs", "f2fs"]
    with suppress(FileNotFoundError):
        places += [f"btrfs/{uuid}/devices" for uuid in (os.listdir("/sys/fs/btrfs") if names else ())]
    # A file system leaves /sys/fs before its last writes.
    return [
        name
        for name in names
        if any(path_exists(Path("/sys/fs", place, name)) for place in places) or _counter(name, "inflight", 1)
    ]


def writes(known: Collection[str]) -> int:
    """Return how many writes the disks have completed."""
    return sum(_counter(name, "stat", 4) for name in _names(known))


def _names(known: Collection[str]) -> list[str]:
    return [Path(f"/sys/dev/block/{disk}").resolve().name for disk in unchanged(known) if not disk.startswith(ZFS)]


def _counter(name: str, file: str, column: int) -> int:
    with suppress(FileNotFoundError):
        return int(Path("/sys/class/block", name, file).read_bytes().split()[column])
    return 0


def remains(paths: Collection[str], known: Collection[str]) -> str:
    """Describe one of these mounts or disks that is still active, or return ""."""
    for path in mounted(paths) or of_disks(known):
        return f"{path} is still mounted"
    for name in in_use(known):
        return f"the file system on {name} is still in use, by a container or after a lazy unmount"
    return ""
