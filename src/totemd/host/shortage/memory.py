"""Locks a process's memory, and finds out how much memory it may use.

A host that runs out of memory evicts program code, even without swap. A process then waits for the disk at every step.
"""

import _thread
import ctypes
import os
import re
import resource
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.host.allocator import share_one_heap, trim_heap

STACK_BYTES: Final = 1 << 20
"""The stack size of the threads that start after locking."""

_CURRENT, _FUTURE, _ON_FAULT = (
    (0x2000, 0x4000, 0x8000) if os.uname().machine.startswith(("ppc", "sparc", "alpha")) else (1, 2, 4)
)
_LIBC: Final = ctypes.CDLL(None, use_errno=True)


def lock_memory(*, code_only: bool = False) -> str:
    """Keep this process in memory. Return "", or why that was refused and how to allow it.

    Code is read and locked whole, and unless `code_only`, all present and future pages as they are used.
    Call this after the imports and before threads start. A forked child must call it again.
    """
    share_one_heap()
    limits = resource.getrlimit(resource.RLIMIT_MEMLOCK)
    is_unlimited = limits[1] == resource.RLIM_INFINITY
    try:
        # A locked process that reaches a finite limit cannot allocate, or grow its stack. With a limit of 0, locking
        # succeeds only if CAP_IPC_LOCK exempts the process.
        resource.setrlimit(resource.RLIMIT_MEMLOCK, (limits[1] if is_unlimited else 0, limits[1]))
        try:
            if not code_only:
                _check(_LIBC.mlockall(_CURRENT | _ON_FAULT | _FUTURE))
            _lock_code()
        finally:
            if not is_unlimited:
                resource.setrlimit(resource.RLIMIT_MEMLOCK, limits)
        _thread.stack_size(STACK_BYTES)
    except (OSError, ValueError) as error:
        return (
            f"cannot lock memory ({getattr(error, 'strerror', error)}); remove the limit on locked memory (systemd: "
            "LimitMEMLOCK=infinity; Docker or Podman: --ulimit memlock=-1; LXC: lxc.prlimit.memlock = unlimited)"
        )
    return ""


def _lock_code() -> None:
    mappings = list(_mappings())
    programs = {name for _, access, name in mappings if b"x" in access and name.startswith(b"/")}
    for span, access, name in mappings:
        if name in programs and b"r" in access:
            _check(_LIBC.mlock(*span))


def give_back_memory() -> None:
    """Return the heap's free pages to the kernel, in a process that has asked to lock all its memory."""
    with suppress(OSError):
        if not re.search(rb"VmLck:\s*0 ", Path("/proc/self/status").read_bytes()):
            # The kernel refuses to discard locked pages.
            heap = [span for span, _, name in _mappings() if name == b"[heap]"]
        else:
            heap = []
        for span in heap:
            _LIBC.munlock(*span)
        trim_heap()
        if heap:
            _LIBC.mlockall(_CURRENT | _ON_FAULT | _FUTURE)


def _check(result: int) -> None:
    if result:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def _mappings() -> Iterator[tuple[tuple[ctypes.c_size_t, ctypes.c_size_t], bytes, bytes]]:
    """Yield the address and size, the permissions and the name of each mapping."""
    for line in Path("/proc/self/maps").read_bytes().splitlines():
        span, access, _, _, _, *name = line.split(maxsplit=5)
        start, end = (int(address, 16) for address in span.split(b"-"))
        yield (ctypes.c_size_t(start), ctypes.c_size_t(end - start)), access, b"".join(name)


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
