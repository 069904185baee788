"""Finds the processes that keep a service's mounts busy.

Files are recognized by the ids of their mounts. Unlike stat(2), that asks no file system, which may be dead or shut
down, and it tells a bind mount from the rest of its disk.
"""

import ctypes
import os
import re
import signal
import socket
import struct
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.ha.mounts import table
from totemd.ha.mounts.stack import Stack, namespaces, opened, processes
from totemd.host import netlink
from totemd.host.mounts import unescape
from totemd.host.portability import O_PATH, system_call
from totemd.host.processes import process_stat

_CLUSTER_CGROUP: Final = re.compile(rb"/(totemd|corosync)[a-z-]*\.service$", re.MULTILINE)
_AT_STATX_DONT_SYNC: Final = 0x4000
_STATX_DEVICE: Final = struct.Struct("=136xII112x")
_UNIX_NAMES_AND_FILES: Final = struct.pack("=B3xiII8x", socket.AF_UNIX, -1, 0, 3)
_UNIX_INODE: Final = struct.Struct("=4xI8x")
_MINORS: Final = 1 << 20
_IGNORED_BY_SHELLS: Final = 1 << signal.SIGTERM - 1 | 1 << signal.SIGTSTP - 1


def using(paths: Collection[str], pids: Collection[int]) -> list[int]:
    """Return those of the processes that use the file systems at these mount points."""
    stack = Stack(paths, table.disks(paths))
    return list(find(stack, pids)) if stack.mounts else []


def find(stack: Stack, pids: Collection[int] | None = None, *, thorough: bool = True) -> Iterator[int]:
    """Yield the stack's users, except PID 1 and the cluster's own processes.

    If there seem to be none, a `thorough` search goes on to places that are costly to read, or can block.
    """
    pids = [pid for pid in (processes() if pids is None else pids) if pid != 1]
    search, has_found = _Search(stack, pids), False
    for uses in (search.uses, search.uses_obscurely):
        for pid in pids:
            with suppress(OSError):
                if uses(pid) and not _CLUSTER_CGROUP.search(Path(f"/proc/{pid}/cgroup").read_bytes()):
                    has_found = True
                    yield pid
        if has_found or not thorough:
            return


def ask_to_end(pid: int) -> None:
    """Send SIGTERM, and SIGHUP if the process ignores signals as a shell does. Others may need to clean up."""
    with suppress(OSError):
        is_shell = process_stat(pid).ignored_signals & _IGNORED_BY_SHELLS
        os.kill(pid, signal.SIGTERM)
        if is_shell:
            os.kill(pid, signal.SIGHUP)
        os.kill(pid, signal.SIGCONT)


def parent(pid: int) -> int:
    """Return a process's parent, or 0 if the process has exited."""
    with suppress(OSError):
        return process_stat(pid).parent
    return 0


class _Search:
    def __init__(self, stack: Stack, pids: Collection[int]) -> None:
        self._stack = stack
        self._verdicts = {mount.id: mount in stack.mounts for mount in stack.host}
        self._devices = {mount.device for mount in stack.mounts}
        self._disks = stack.disks | {mount.device for mount in stack.mounts if mount.disk in stack.disks}
        self._containers: set[int] = set()
        self._strangers: set[int] = set()
        """The processes for which the stack's paths mean something else."""
        for group, mounts in namespaces(pids):
            copies = stack.copies(mounts)
            self._verdicts.update((mount.id, mount in copies) for mount in mounts)
            self._disks.update(mount.device for mount in copies if mount.disk in stack.disks)
            if not copies:
                self._strangers.update(group)
            elif stack.are_left_behind(copies) and not stack.is_inherited(mounts):
                self._containers.update(group)
        self._networks: set[str] = set()
        self._links = set(stack.loops)
        """The targets of links in /proc/PID/fd that use the stack, although they are not inside it."""
        with suppress(OSError):
            self._links.update(self._bound_sockets())
            self._networks.add(os.readlink("/proc/self/ns/net"))

    def uses(self, pid: int) -> bool:
        tasks = os.listdir(f"/proc/{pid}/task")
        if pid in self._containers or self._has_open(pid) or self._leads_inside(f"/proc/{pid}/exe"):
            return True
        if any(self._leads_inside(f"/proc/{task}/{link}") for task in tasks for link in ("cwd", "root")):
            return True
        # A thread that waits for a dead server may hold the lock of the memory map.
        return all(process_stat(pid, task).state != "D" for task in tasks) and self._has_mapped(pid)

    def uses_obscurely(self, pid: int) -> bool:
        # A thread can have descriptors of its own, and can outlive the main thread.
        tasks = list(map(int, os.listdir(f"/proc/{pid}/task")))
        network = os.readlink(f"/proc/{tasks[-1]}/ns/net")
        if network not in self._networks and pid not in self._strangers:
            self._networks.add(network)
            self._links.update(self._named_sockets(tasks[-1]))
        return any(map(self._has_open, tasks)) or self._has_mapped(tasks[-1])

    def _has_open(self, task: int) -> bool:
        for number in os.listdir(f"/proc/{task}/fd"):
            with suppress(OSError):
                if self._is_inside(task, number):
                    return True
                if self._links and os.readlink(f"/proc/{task}/fd/{number}") in self._links:
                    return True
        return False

    def _leads_inside(self, link: str) -> bool:
        with suppress(OSError), opened(link, O_PATH) as descriptor:
            return self._is_inside("self", descriptor)
        return False

    def _is_inside(self, task: int | str, descriptor: int | str) -> bool:
        with opened(f"/proc/{task}/fdinfo/{descriptor}") as info:
            mount = int(os.read(info, 128).split()[5])
        if mount not in self._verdicts:
            # No table lists a mount after a lazy unmount.
            if cached_device(f"/proc/{task}/fd/{descriptor}") in self._disks:
                return True
            self._verdicts[mount] = False
        return self._verdicts[mount]

    def _has_mapped(self, task: int) -> bool:
        with open(f"/proc/{task}/maps", "rb") as lines:
            for line in lines:
                if b"/" in line:
                    _, _, _, device, _, path = line[:-1].split(None, 5)
                    major, minor = device.split(b":")
                    if self._covers(f"{int(major, 16)}:{int(minor, 16)}", unescape(path)):
                        return True
        return False

    def _covers(self, device: str, path: str) -> bool:
        return device in self._disks or (device in self._devices and table.is_below(path, self._stack.paths))

    def _bound_sockets(self) -> Iterator[str]:
        """Ask the kernel for the file system of each Unix socket in our network namespace."""
        whole = self._devices - {mount.device for mount in self._stack.host if not self._verdicts[mount.id]}
        for body in netlink.dump(netlink.SOCK_DIAG_BY_FAMILY, _UNIX_NAMES_AND_FILES, protocol=netlink.SOCK_DIAG):
            values = netlink.attributes(body[_UNIX_INODE.size :])
            if file := values.get(1):
                major, minor = divmod(netlink.U32.unpack_from(file, 4)[0], _MINORS)
                device, name = f"{major}:{minor}", os.fsdecode(values.get(0, b""))
                if device in whole or self._covers(device, name):
                    yield f"socket:[{_UNIX_INODE.unpack_from(body)[0]}]"

    def _named_sockets(self, task: int) -> Iterator[str]:
        with open(f"/proc/{task}/net/unix", "rb") as lines:
            for line in lines:
                fields, _, name = os.fsdecode(line).partition(" /")
                if name and table.is_below(f"/{name}", self._stack.paths):
                    yield f"socket:[{fields.rpartition(' ')[2]}]"


def cached_device(path: str) -> str:
    """Return the device of a file, without asking its file system. Raises OSError."""
    result = ctypes.create_string_buffer(_STATX_DEVICE.size)
    # glibc has had this function since 2.28.
    with suppress(AttributeError):
        system_call("statx", -1, os.fsencode(path), _AT_STATX_DONT_SYNC, 0, result)
    return "{}:{}".format(*_STATX_DEVICE.unpack(result.raw))
