"""Reads the kernel's table of mounts. That asks no file system, so a hung mount does not block it."""

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple

ZFS: Final = "zfs:"
"""Marks a dataset in `Mount.disk`."""

_ESCAPE: Final = re.compile(rb"\\([0-7]{3})")


class Mount(NamedTuple):
    """A line of /proc/PID/mountinfo."""

    id: int
    parent: int
    device: str
    root: str
    path: str
    options: str
    kind: str
    source: str
    super_options: str

    @property
    def disk(self) -> str:
        """The number of the block device, or the ZFS dataset; empty if there is none."""
        if self.kind == "zfs":
            return ZFS + self.source
        if self.kind == "btrfs":
            with suppress(FileNotFoundError):
                return device_text(os.stat(self.source).st_rdev)
        return "" if self.device.startswith("0:") else self.device


def device_text(number: int) -> str:
    return f"{os.major(number)}:{os.minor(number)}"


def unescape(field: bytes) -> str:
    """Decode a path in one of the kernel's tables."""
    return os.fsdecode(_ESCAPE.sub(lambda match: bytes([int(match[1], 8)]), field) if b"\\" in field else field)


def each_mount(pid: int | str = "self") -> Iterator[Mount]:
    """Yield the mounts that a process sees, oldest first. Raise OSError if the table cannot be read."""
    with open(f"/proc/{pid}/mountinfo", "rb") as lines:
        for line in lines:
            yield parse_mount(line.removesuffix(b"\n"))


def parse_mount(line: bytes) -> Mount:
    """Parse a line of /proc/PID/mountinfo."""
    # The separator follows a varying number of optional fields.
    head, _, tail = os.fsdecode(line).partition(" - ")
    number, parent, *fields = head.split(" ")[:6]
    fields += tail.split(" ", 2)
    if b"\\" in line:
        fields = [unescape(os.fsencode(field)) for field in fields]
    return Mount(int(number), int(parent), *fields)
