"""Whether this machine is a virtual one that has been put back or cloned, with its memory, since we looked.

Then a sealed ring's counters would repeat. Linux tells programs by one means alone, a page that the hypervisor writes
(vmclock, from Linux 6.13 on, where the machine has such a device); what it learns from a generation id (vmgenid) it
keeps to its own random numbers.
"""

import mmap
import os
from contextlib import suppress
from pathlib import Path
from struct import Struct
from typing import Final

DEVICE: Final = Path("/dev/vmclock0")

_HEAD: Final = Struct("<II8xQQ")
"""Magic, size, the marker of disruptions, flags."""
_MAGIC: Final = 0x4B4C4356
_HAS_GENERATION: Final = 1 << 8
_MARKER_AT: Final = 16
_GENERATION_AT: Final = 104
_WORD: Final = 8


class Generation:
    """Of this machine. Where only disruptions are told, moves to another host count as well."""

    def __init__(self, device: Path) -> None:
        """OSError or ValueError: it is not told."""
        descriptor = os.open(device, os.O_RDONLY | os.O_CLOEXEC)
        try:
            page = mmap.mmap(descriptor, mmap.PAGESIZE, mmap.MAP_SHARED, mmap.PROT_READ)
        finally:
            os.close(descriptor)
        magic, size, _, flags = _HEAD.unpack_from(page)
        if magic != _MAGIC or size < _HEAD.size:
            raise ValueError(f"{device} is no vmclock")
        told = flags & _HAS_GENERATION and size >= _GENERATION_AT + _WORD
        self._words = memoryview(page).cast("Q")
        self._at = (_GENERATION_AT if told else _MARKER_AT) // _WORD
        self._seen = self._words[self._at]

    def has_changed(self) -> bool:
        """Since the last call."""
        now = self._words[self._at]
        if now == self._seen:
            return False
        self._seen = now
        return True


def open_generation(device: Path | None = None) -> Generation | None:
    """None: this machine is not told, or is none that could be put back."""
    with suppress(OSError, ValueError):
        return Generation(device or DEVICE)
    return None
