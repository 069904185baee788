"""What becomes of memory that is free again.

A message of 1 MiB takes several buffers of that size on its way. The C library gives each back to the machine as soon
as it is free, and every page of the next one has to be fetched and cleared anew. That is half of what a large message
costs, so some of it stays here.
"""

import ctypes
import mmap
from contextlib import suppress
from typing import Final

from totemd.host.portability import MADV_HUGEPAGE
from totemd.limits import MESSAGE_SIZE_MAX

LARGE_BYTES: Final = 2 * MESSAGE_SIZE_MAX
"""Smaller buffers may lie where others lay before."""
KEPT_BYTES: Final = 8 * MESSAGE_SIZE_MAX
"""So much stays at most, besides what is in use."""

_TRIM_THRESHOLD: Final = -1
_TOP_PAD: Final = -2
_MMAP_THRESHOLD: Final = -3
"""mallopt(3)"""

_USUAL_PAD_BYTES: Final = 128 * 1024


def keep_memory(kept_bytes: int = KEPT_BYTES) -> None:
    """Have the C library do so, if it is one that can be told."""
    with suppress(AttributeError):
        choose = ctypes.CDLL(None).mallopt
        choose(_MMAP_THRESHOLD, LARGE_BYTES)
        choose(_TRIM_THRESHOLD, kept_bytes)


def reserve_huge_pages(size: int) -> None:
    """Have the heap grow by so much, which is less than `keep_memory` keeps, and ask for huge pages there: a file of
    half a megabyte is otherwise fetched in more than a hundred pages. Nothing is taken before it is used."""
    with suppress(AttributeError):
        library = ctypes.CDLL(None)
        library.sbrk.restype = library.malloc.restype = ctypes.c_size_t
        library.mallopt(_TOP_PAD, size)
        begin, blocks = library.sbrk(0), list[int]()
        # What is free already comes first.
        while library.sbrk(0) == begin and len(blocks) < size // MESSAGE_SIZE_MAX:
            blocks.append(library.malloc(MESSAGE_SIZE_MAX))
        library.mallopt(_TOP_PAD, _USUAL_PAD_BYTES)
        begin -= begin % mmap.PAGESIZE
        library.madvise(ctypes.c_size_t(begin), ctypes.c_size_t(library.sbrk(0) - begin), MADV_HUGEPAGE)
        for block in blocks:
            library.free(ctypes.c_size_t(block))
