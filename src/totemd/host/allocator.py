"""Tuning of the C allocator, so that it reuses freed memory.

A 1 MiB message passes through several 1 MiB buffers. By default, the C library returns such a buffer to the kernel as
soon as it is freed. The next buffer's pages must then be faulted in and zeroed, which accounts for half the cost of a
large message. Keeping some free memory in the process avoids that cost.
"""

import ctypes
import mmap
from contextlib import suppress
from typing import Final

from totemd.host.portability import MADV_HUGEPAGE
from totemd.limits import MESSAGE_SIZE_MAX

LARGE_BYTES: Final = 2 * MESSAGE_SIZE_MAX
"""The mmap threshold: smaller buffers come from the heap, where they can reuse freed memory."""
KEPT_BYTES: Final = 8 * MESSAGE_SIZE_MAX
"""The maximum amount of freed memory that the C allocator keeps for reuse instead of returning it to the kernel."""

_PR_SET_THP_DISABLE: Final = 41

_ARENA_MAX: Final = -8
_TRIM_THRESHOLD: Final = -1
_TOP_PAD: Final = -2
_MMAP_THRESHOLD: Final = -3
"""The mallopt(3) parameter M_MMAP_THRESHOLD: the size from which allocations use mmap instead of the heap."""

RESERVE_BYTES: Final = 4 * MESSAGE_SIZE_MAX
"""The unused space at the end of the heap after it has grown or shrunk."""


def keep_memory(kept_bytes: int = KEPT_BYTES) -> None:
    """Make malloc keep up to `kept_bytes` of freed memory for reuse, instead of returning it to the kernel.

    This avoids page faults when handling large messages. Do nothing if the C library has no mallopt.
    """
    with suppress(AttributeError):
        choose = ctypes.CDLL(None).mallopt
        choose(_MMAP_THRESHOLD, LARGE_BYTES)
        choose(_TRIM_THRESHOLD, kept_bytes)


def trim_heap() -> None:
    """Return the heap's free pages to the kernel, unless they are locked or the C library has no malloc_trim.

    The process gets no new huge pages afterwards: the kernel would fill the gaps again to make them.
    """
    with suppress(AttributeError):
        library = ctypes.CDLL(None)
        library.prctl(_PR_SET_THP_DISABLE, *map(ctypes.c_ulong, (1, 0, 0, 0)))
        library.malloc_trim(ctypes.c_size_t(RESERVE_BYTES))


def share_one_heap() -> None:
    """Make all threads allocate from one heap, which saves memory, if the C library supports mallopt."""
    with suppress(AttributeError):
        ctypes.CDLL(None).mallopt(_ARENA_MAX, 1)


def reserve_heap() -> None:
    """Take address space in advance, for a time when the kernel refuses more. It takes no memory until it is used."""
    with suppress(AttributeError):
        library = ctypes.CDLL(None)
        library.malloc.restype = ctypes.c_size_t
        library.mallopt(_MMAP_THRESHOLD, LARGE_BYTES)
        library.mallopt(_TOP_PAD, RESERVE_BYTES)
        for block in [library.malloc(MESSAGE_SIZE_MAX) for _ in range(RESERVE_BYTES // MESSAGE_SIZE_MAX)]:
            library.free(ctypes.c_size_t(block))


def reserve_huge_pages(size: int) -> None:
    """Grow the heap by `size` bytes, using huge pages so that large buffers cause fewer page faults.

    Call `keep_memory` with a larger size first, or the allocator returns the space to the kernel at once. The space
    takes no physical memory until it is used.
    """
    with suppress(AttributeError):
        library = ctypes.CDLL(None)
        library.sbrk.restype = library.malloc.restype = ctypes.c_size_t
        library.mallopt(_TOP_PAD, size)
        begin, blocks = library.sbrk(0), list[int]()
        # malloc uses up existing free memory first, so allocate until the heap grows.
        while library.sbrk(0) == begin and len(blocks) < size // MESSAGE_SIZE_MAX:
            blocks.append(library.malloc(MESSAGE_SIZE_MAX))
        library.mallopt(_TOP_PAD, RESERVE_BYTES)
        # The kernel would turn the few pages that are in use here into huge ones, even in an idle process.
        begin += 2 * MESSAGE_SIZE_MAX
        begin -= begin % mmap.PAGESIZE
        length = max(0, library.sbrk(0) - begin)
        library.madvise(ctypes.c_size_t(begin), ctypes.c_size_t(length), MADV_HUGEPAGE)
        for block in blocks:
            library.free(ctypes.c_size_t(block))
