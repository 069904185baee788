"""Detection of a virtual machine that was cloned or restored from a memory snapshot.

Such a VM would reuse packet counters, which is unsafe on an encrypted ring.

Detection uses vmclock, a memory page that the hypervisor updates. It needs Linux 6.13 or later and a VM with that
device. There is no alternative: Linux does not expose the VM generation id (vmgenid) to user space.
"""

import mmap
import os
from contextlib import suppress
from pathlib import Path
from struct import Struct
from typing import Final

DEVICE: Final = Path("/dev/vmclock0")

_HEAD: Final = Struct("<II8xQQ")
"""The vmclock header: magic number, size, disruption marker (which changes on migration or restore) and flags."""
_MAGIC: Final = 0x4B4C4356
_HAS_GENERATION: Final = 1 << 8
_MARKER_AT: Final = 16
_GENERATION_AT: Final = 104
_WORD: Final = 8


class Generation:
    """A detector of whether this virtual machine has been cloned or restored from a snapshot.

    On hypervisors without a VM generation counter, a live migration also triggers the detector.
    """

    def __init__(self, device: Path) -> None:
        """Map the memory page through which the hypervisor reports that this VM was cloned or restored.

        `device` is the kernel's vmclock device, which exposes that page. Raise OSError if it cannot be mapped, or
        ValueError if its header is invalid.
        """
        descriptor = os.open(device, os.O_RDONLY | os.O_CLOEXEC)
        try:
            page = mmap.mmap(descriptor, mmap.PAGESIZE, mmap.MAP_SHARED, mmap.PROT_READ)
        finally:
            os.close(descriptor)
        magic, size, _, flags = _HEAD.unpack_from(page)
        if magic != _MAGIC or size < _HEAD.size:
            raise ValueError(f"cannot detect VM snapshot restores: {device} reports a wrong magic number or size")
        has_generation = flags & _HAS_GENERATION and size >= _GENERATION_AT + _WORD
        self._words = memoryview(page).cast("Q")
        self._at = (_GENERATION_AT if has_generation else _MARKER_AT) // _WORD
        self._seen = self._words[self._at]

    def has_changed(self) -> bool:
        """Return whether the VM may have been cloned or restored from a snapshot since the last call."""
        now = self._words[self._at]
        if now == self._seen:
            return False
        self._seen = now
        return True


def open_generation(device: Path | None = None) -> Generation | None:
    """Return a detector of VM clones and snapshot restores, or None if the host has no vmclock device."""
    with suppress(OSError, ValueError):
        return Generation(device or DEVICE)
    return None
