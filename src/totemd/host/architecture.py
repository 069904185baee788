"""The architecture of this process, which selects the numbers of system calls and ioctls, and its hypervisor."""

import os
import re
import sys
from pathlib import Path
from typing import Final

from totemd.host.paths import path_exists

_KERNEL: Final = os.uname().machine
_HAS_64_BITS: Final = sys.maxsize > 1 << 32

ARCHITECTURE: Final = _KERNEL if _HAS_64_BITS else f"32-bit {_KERNEL}"
"""The key for tables of system calls. A 64-bit kernel gives 32-bit programs other numbers, but the same `uname`."""

_SWAPS_DIRECTIONS: Final = _KERNEL.startswith(("ppc", "mips", "sparc", "alpha", "parisc"))

# The direction bits of an ioctl's number.
IOCTL_READ: Final = 0x40000000 if _SWAPS_DIRECTIONS else 0x80000000
IOCTL_WRITE: Final = 0x80000000 if _SWAPS_DIRECTIONS else 0x40000000

CPUINFO_SIZE: Final = 4096
"""The number of bytes read from /proc/cpuinfo to detect a hypervisor, which is enough to cover the first CPU."""


def is_virtual_machine() -> bool:
    """Return whether this host runs under a hypervisor, which may pause it."""
    if path_exists(Path("/proc/device-tree/hypervisor")):
        return True
    try:
        with Path("/proc/cpuinfo").open("rb") as opened:
            first_cpu = opened.read(CPUINFO_SIZE)
    except OSError:
        return False
    return re.search(rb"^flags\b.*\bhypervisor\b", first_cpu, re.MULTILINE) is not None
