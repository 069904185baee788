"""A service's mounts, and all that the kernel has put on top of them: more mounts, loop devices, swap and exports.

The dead man's switch uses this, so it starts no process or thread. Any call can block on the service's own disk.
"""

import ctypes
import fcntl
import os
import re
import struct
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

from totemd.ha.mounts import table
from totemd.ha.mounts.table import Mount, is_below
from totemd.host.mounts import device_text, unescape
from totemd.host.portability import system_call

SWAPS: Final = Path("/proc/swaps")
NFSD: Final = Path("/proc/fs/nfsd")
RPC_CACHES: Final = Path("/proc/net/rpc")

_REMOTE: Final = ("nfs", "cifs", "smb", "ceph", "9p", "fuse")
_LAYERS: Final = re.compile(r"[=:](/[^:,]*)")
_LOOP_CLR_FD: Final = 0x4C01
_LOOP_GET_STATUS64: Final = 0x4C05
_LOOP_INFO: Final = struct.Struct("=QQ216x")
_CLONE_FS: Final = 0x200
_MS_PRIVATE: Final = 1 << 18
_UMOUNT_NOFOLLOW: Final = 8


@contextmanager
def opened(path: str, flags: int = os.O_RDONLY) -> Iterator[int]:
    descriptor = os.open(path, flags)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


class Stack:
    """What has to go, at this moment, so that these mount points and results of `table.disks` are free."""

    def __init__(self, paths: Collection[str], disks: Collection[str]) -> None:
        self.host = table.read()
        self.disks = table.unchanged(disks)
        """Every use of these counts. Other file systems may also serve the host, through other mounts."""
        self.mounts: list[Mount] = []
        self.paths: set[str] = set()
        self.loops: list[str] = []
        self._own_paths = paths
        if self.disks - {mount.disk for mount in self.host} and table.in_use(disks):
            # After a lazy unmount, a file's path says nothing. But asking about one on a dead server would hang.
            remote = [mount.path for mount in self.host if mount.kind.startswith(_REMOTE)]
            self._add_loops(lambda path: not is_below(path, remote))
        while len(found := _with_submounts(self.host, self._belongs)) > len(self.mounts):
            self.mounts, self.paths = found, {mount.path for mount in found}
            self._add_loops(lambda path: is_below(path, self.paths))
        self._unmounted = self.disks - {mount.disk for mount in self.mounts}

    def _belongs(self, mount: Mount) -> bool:
        layers = _LAYERS.findall(mount.super_options) if mount.kind == "overlay" and mount.path != "/" else ()
        is_stacked = any(is_below(layer, {*self._own_paths, *self.paths}) for layer in layers)
        return is_stacked or mount.path in self._own_paths or mount.disk in self.disks

    def _add_loops(self, is_suspect: Callable[[str], bool]) -> None:
        with suppress(FileNotFoundError):
            for name in os.listdir("/sys/block"):
                with suppress(OSError):
                    if name.startswith("loop") and f"/dev/{name}" not in self.loops and self._backs(name, is_suspect):
                        self.loops.append(f"/dev/{name}")
                        partitions = [one for one in os.listdir(f"/sys/block/{name}") if one.startswith(name)]
                        for one in (name, *partitions):
                            self.disks.add(Path(f"/sys/class/block/{one}/dev").read_bytes().decode().strip())

    def _backs(self, loop: str, is_suspect: Callable[[str], bool]) -> bool:
        path = os.fsdecode(Path(f"/sys/block/{loop}/loop/backing_file").read_bytes()[:-1])
        if not is_suspect(path):
            return False
        # The path may be that of another mount namespace.
        with opened(f"/dev/{loop}") as descriptor:
            device, inode = _LOOP_INFO.unpack(fcntl.ioctl(descriptor, _LOOP_GET_STATUS64, bytes(_LOOP_INFO.size)))
        if device_text(device) in self.disks:
            return True
        if not is_below(path, self.paths):
            return False
        file = os.stat(path)
        return (file.st_dev, file.st_ino) == (device, inode)

    def copies(self, mounts: list[Mount]) -> list[Mount]:
        """Return the mounts in any namespace's table that belong to the stack."""
        own = {(mount.device, mount.root, mount.path) for mount in self.mounts}
        return _with_submounts(mounts, lambda one: one.disk in self.disks or (one.device, one.root, one.path) in own)

    def are_left_behind(self, copies: list[Mount]) -> bool:
        """Return whether these copies have a disk that the host has unmounted. Until then, that may yet propagate."""
        return any(mount.disk in self._unmounted for mount in copies)

    def is_inherited(self, mounts: list[Mount]) -> bool:
        """Return whether a namespace has the disks only because it began as a copy of the host's."""
        ours, theirs = ({(one.device, one.root) for one in each if one.path == "/"} for each in (self.host, mounts))
        return ours == theirs and all(is_below(mount.path, self._own_paths) for mount in self.copies(mounts))

    def dismantle(self) -> list[str]:
        """Remove whatever no process keeps busy, and say what was done. Each layer may take a call of its own."""
        done = []
        for path in self._listed_in(SWAPS):
            with suppress(OSError):
                system_call("swapoff", os.fsencode(path))
                done.append(f"turned off the swap space {path}")
        for path in self._listed_in(NFSD / "exports"):
            with suppress(OSError):
                self._release_export(path)
                done.append(f"made the NFS server let go of {path}")
        for loop in self.loops:
            # The kernel puts this off until the device's last user has gone.
            with suppress(OSError), opened(loop) as descriptor:
                fcntl.ioctl(descriptor, _LOOP_CLR_FD)
                done.append(f"detached {loop}")
        done += [f"unmounted {path}" for path in self._unmount(self.mounts)]
        if self._unmounted:
            for pids, mounts in namespaces(processes()):
                copies = self.copies(mounts)
                if self.are_left_behind(copies) and self.is_inherited(mounts):
                    with suppress(OSError), _namespace_of(pids[0]):
                        done += [
                            f"unmounted {path} in the namespace of pid {pids[0]}" for path in self._unmount(copies)
                        ]
        return done

    def _listed_in(self, file: Path) -> list[str]:
        with suppress(OSError):
            paths = {unescape(line.split()[0]) for line in file.read_bytes().split(b"\n") if line[:1] == b"/"}
            return sorted(path for path in paths if is_below(path, self.paths) or path in self.loops)
        return []

    def _release_export(self, path: str) -> None:
        # This drops the clients' locks in the whole file system.
        holder = max((one for one in self.mounts if is_below(path, [one.path])), key=lambda one: len(one.path))
        if holder.disk in self.disks:
            (NFSD / "unlock_filesystem").write_bytes(os.fsencode(path) + b"\n")
        # As `exportfs -f` does. mountd fills the caches again for the other exports.
        for cache in ("nfsd.fh", "nfsd.export"):
            (RPC_CACHES / cache / "flush").write_bytes(b"%d\n" % (time.time() + 1))

    def _unmount(self, mounts: list[Mount]) -> Iterator[str]:
        parents, of_host = {one.parent for one in mounts}, {one.device for one in self.host if one not in self.mounts}
        for mount in mounts:
            # After `mount --rbind /dev`, as for a chroot, an unmount would propagate to the host's own /dev/pts.
            if mount.id in parents and mount.device in of_host:
                with suppress(FileNotFoundError):
                    system_call("mount", None, os.fsencode(mount.path), None, ctypes.c_ulong(_MS_PRIVATE), None)
        for path in sorted((mount.path for mount in mounts), reverse=True):
            # A lazy unmount would only hide a file system that is still being written to.
            with suppress(OSError):
                system_call("umount2", os.fsencode(path), _UMOUNT_NOFOLLOW)
                yield path


def _with_submounts(mounts: list[Mount], belongs: Callable[[Mount], bool]) -> list[Mount]:
    ids = {mount.id for mount in mounts if belongs(mount)}
    while more := {mount.id for mount in mounts if mount.parent in ids} - ids:
        ids |= more
    return [mount for mount in mounts if mount.id in ids]


def processes() -> list[int]:
    return [int(name) for name in os.listdir("/proc") if name.isdigit()]


def namespaces(pids: Collection[int]) -> Iterator[tuple[list[int], list[Mount]]]:
    """Yield the groups of processes outside our mount namespace that see the same mounts, with those mounts."""
    own = os.readlink("/proc/self/ns/mnt")
    groups: dict[tuple[str, str], list[int]] = {}
    for pid in pids:
        with suppress(OSError):
            if (namespace := os.readlink(f"/proc/{pid}/ns/mnt")) != own:
                groups.setdefault((namespace, os.readlink(f"/proc/{pid}/root")), []).append(pid)
    for group in groups.values():
        with suppress(OSError):
            yield group, table.read(group[0])


@contextmanager
def _namespace_of(pid: int) -> Iterator[None]:
    """Put the calling thread into a process's mount namespace."""
    with opened("/proc/self/ns/mnt") as own, opened(f"/proc/{pid}/ns/mnt") as other, ExitStack() as back:
        system_call("unshare", _CLONE_FS)
        system_call("setns", other, 0)
        back.callback(system_call, "setns", own, 0)
        yield
