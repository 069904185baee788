"""Locks a process's memory, and finds out how much memory it may use.

A host that runs out of memory evicts program code, even without swap. A process then waits for the disk at every step.
"""

import _thread
import ctypes
import os
import resource
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.host.allocator import share_one_heap

STACK_BYTES: Final = 1 << 20
"""The stack size of the threads that start after locking."""

_CURRENT, _FUTURE, _ON_FAULT = (
    (0x2000, 0x4000, 0x8000) if os.uname().machine.startswith(("ppc", "sparc", "alpha")) else (1, 2, 4)
)
_LIBC: Final = ctypes.CDLL(None, use_errno=True)


def lock_memory(*, future: bool = True) -> str:
    """Keep this process in memory. Return "", or why that was refused and how to allow it.

    Code is read and locked whole, and other pages as they are used. With `future`, so is what is allocated later.
    Call this after the imports and before threads start. A forked child must call it again.
    """
    limits = resource.getrlimit(resource.RLIMIT_MEMLOCK)
    is_unlimited = limits[1] == resource.RLIM_INFINITY
    try:
        # A locked process that reaches a finite limit cannot allocate, or grow its stack. With a limit of 0, locking
        # succeeds only if CAP_IPC_LOCK exempts the process.
        resource.setrlimit(resource.RLIMIT_MEMLOCK, (limits[1] if is_unlimited else 0, limits[1]))
        try:
            _check(_LIBC.mlockall(_CURRENT | _ON_FAULT | (_FUTURE if future else 0)))
        finally:
            if not is_unlimited:
                resource.setrlimit(resource.RLIMIT_MEMLOCK, limits)
        share_one_heap()
        _thread.stack_size(STACK_BYTES)
        for start, end in _code_ranges():
            _check(_LIBC.mlock(ctypes.c_size_t(start), ctypes.c_size_t(end - start)))
    except (OSError, ValueError) as error:
        return (
            f"cannot lock memory ({getattr(error, 'strerror', error)}); remove the limit on locked memory (systemd: "
            "LimitMEMLOCK=infinity; Docker or Podman: --ulimit memlock=-1; LXC: lxc.prlimit.memlock = unlimited)"
        )
    return ""


def _check(result: int) -> None:
    if result:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def _code_ranges() -> list[tuple[int, int]]:
    """Return the readable address ranges of the executable and its libraries."""
    rows = [line.split()[:5] for line in Path("/proc/self/maps").read_bytes().splitlines()]
    programs = {(device, inode) for _, access, _, device, inode in rows if b"x" in access and inode != b"0"}
    spans = [row[0].split(b"-") for row in rows if b"r" in row[1] and (row[3], row[4]) in programs]
    return [(int(start, 16), int(end, 16)) for start, end in spans]


def memory_bytes(root: Path = Path("/")) -> int:
    """Return the host's memory, or the lowest limit of this process's cgroup and its ancestors if that is less."""
    found = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    files: list[Path] = []
    with suppress(OSError, ValueError):
        for line in (root / "proc/self/cgroup").read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            group = Path(path.lstrip("/"))
            for each in (group, *group.parents):
                if not controllers:
                    files += [each / "memory.max", each / "memory.high"]
                elif controllers == "memory":
                    files.append("memory" / each / "memory.limit_in_bytes")
    for file in files:
        with suppress(OSError, ValueError):
            found.append(int((root / "sys/fs/cgroup" / file).read_text()))
    return min(found)
