"""What a process sets aside so that it can act at a deadline, whatever its host lacks by then.

The dead man's switch of the services and the supervisor of `totemctl lock` use it. Neither imports trio.
"""

import ctypes
import mmap
import os
import signal
import struct
from contextlib import suppress
from itertools import groupby
from pathlib import Path
from time import CLOCK_MONOTONIC
from typing import Final

from totemd.host.allocator import keep_memory
from totemd.host.clock import sleep_s
from totemd.host.portability import system_call
from totemd.host.shortage.memory import lock_memory

SLEEP_MAX_S: Final = 0.8
"""Timers, unlike the clock of the leases, stop while the host is suspended."""
RESUME_AFTER_S: Final = 0.05
SPARE_DESCRIPTORS: Final = 16
SPARE_BYTES: Final = 1 << 20
"""Kept for large allocations, and again for small ones."""

_SMALL_BYTES: Final = 400
_SIGEVENT: Final = struct.Struct("Pii64x")
_ITIMERSPEC: Final = struct.Struct("4l")
_PAGE_PRESENT: Final = 63


class Reserve:
    """Locked memory, spare descriptors, and a timer that ends a SIGSTOP. Create it after all imports."""

    def __init__(self) -> None:
        self._descriptors: list[int] = []
        self._is_locked = False
        self._anchors: list[bytes] = []
        self._timer: ctypes.c_void_p | None = None
        with suppress(OSError, AttributeError):
            # Before glibc 2.34, timers had a library of their own.
            library = ctypes.CDLL(None if hasattr(ctypes.CDLL(None), "timer_create") else "librt.so.1")
            timer, self._set_timer = ctypes.c_void_p(), library.timer_settime
            if not library.timer_create(CLOCK_MONOTONIC, _SIGEVENT.pack(0, signal.SIGCONT, 0), ctypes.byref(timer)):
                self._timer = timer
                # The kernel does not repeat a timer whose signal is ignored.
                signal.signal(signal.SIGCONT, lambda *_: None)

    def fill(self) -> str:
        """Get whatever is missing. Return "", or what cannot be had."""
        try:
            while len(self._descriptors) < SPARE_DESCRIPTORS:
                self._descriptors.append(os.open("/", os.O_RDONLY))
            if not self._anchors:
                keep_memory()
                bytearray(SPARE_BYTES)
                # Python gives back an arena that is empty.
                self._anchors = [bytes(_SMALL_BYTES) for _ in range(SPARE_BYTES // _SMALL_BYTES)][::256]
        except (OSError, MemoryError) as error:
            self.open_up()
            return f"cannot set descriptors and memory aside ({str(error) or 'out of memory'})"
        refusal = "" if self._is_locked else lock_memory()
        self._is_locked = not refusal
        return refusal

    def open_up(self) -> bool:
        """Make the spare descriptors available, until the next `fill`. Return whether there were any."""
        spare, self._descriptors = self._descriptors, []
        for descriptor in spare:
            os.close(descriptor)
        return bool(spare)

    def timeout_s(self, left_s: float) -> float:
        """Return how long to wait for a deadline `left_s` away. If the process is stopped, it resumes after that."""
        timeout_s = min(max(sleep_s(left_s), 0), SLEEP_MAX_S)
        if self._timer is not None:
            times = _ITIMERSPEC.pack(0, int(RESUME_AFTER_S * 1e9), 0, int((timeout_s + RESUME_AFTER_S) * 1e9))
            self._set_timer(self._timer, 0, times, None)
        return timeout_s


def lock_used_code() -> None:
    """Lock the pages of files that this process has used so far, as far as its limit allows.

    An ordinary user may lock 8 MiB, which is too little for all of Python. Without swap, no other page is evicted.
    """
    with suppress(OSError), open("/proc/self/pagemap", "rb", buffering=0) as pagemap:
        rows = [line.split() for line in Path("/proc/self/maps").read_bytes().splitlines()]
        # Writable data goes last: most of it has been written to, and is no longer backed by its file.
        for span, access, _, _, inode, *_ in sorted(rows, key=lambda row: (b"w" in row[1], b"x" not in row[1])):
            if inode == b"0" or b"r" not in access:
                continue
            page, end = (int(address, 16) // mmap.PAGESIZE for address in span.split(b"-"))
            entries = memoryview(os.pread(pagemap.fileno(), 8 * (end - page), 8 * page)).cast("Q")
            for is_present, run in groupby(entries, lambda entry: entry >> _PAGE_PRESENT):
                count = len(list(run))
                if is_present:
                    system_call("mlock", ctypes.c_size_t(page * mmap.PAGESIZE), ctypes.c_size_t(count * mmap.PAGESIZE))
                page += count
