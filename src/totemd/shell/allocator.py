"""What becomes of memory that is free again.

A message of 1 MiB takes several buffers of that size on its way. The C library gives each back to the machine as soon
as it is free, and every page of the next one has to be fetched and cleared anew. That is half of what a large message
costs, so some of it stays here.
"""

import ctypes
from contextlib import suppress
from typing import Final

from totemd.limits import MESSAGE_SIZE_MAX

LARGE_BYTES: Final = 2 * MESSAGE_SIZE_MAX
"""Smaller buffers may lie where others lay before."""
KEPT_BYTES: Final = 8 * MESSAGE_SIZE_MAX
"""So much stays at most, besides what is in use."""

_TRIM_THRESHOLD: Final = -1
_MMAP_THRESHOLD: Final = -3
"""mallopt(3)"""


def keep_memory(kept_bytes: int = KEPT_BYTES) -> None:
    """Have the C library do so, if it is one that can be told."""
    with suppress(AttributeError):
        choose = ctypes.CDLL(None).mallopt
        choose(_MMAP_THRESHOLD, LARGE_BYTES)
        choose(_TRIM_THRESHOLD, kept_bytes)
