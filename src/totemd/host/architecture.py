"""The architecture of this process, which selects the numbers of system calls and ioctls."""

import os
import sys
from typing import Final

_KERNEL: Final = os.uname().machine
_HAS_64_BITS: Final = sys.maxsize > 1 << 32

ARCHITECTURE: Final = _KERNEL if _HAS_64_BITS else f"32-bit {_KERNEL}"
"""The key for tables of system calls. A 64-bit kernel gives 32-bit programs other numbers, but the same `uname`."""

_SWAPS_DIRECTIONS: Final = _KERNEL.startswith(("ppc", "mips", "sparc", "alpha", "parisc"))

# The direction bits of an ioctl's number.
IOCTL_READ: Final = 0x40000000 if _SWAPS_DIRECTIONS else 0x80000000
IOCTL_WRITE: Final = 0x80000000 if _SWAPS_DIRECTIONS else 0x40000000
