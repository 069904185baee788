"""The images that a QEMU process has open, and whether they are those that another process had."""

import json
import os
import stat
import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import count
from typing import Any, Final

from totemd.host.portability import drop_cached_pages
from totemd.record import record, replace

SAMPLE_BYTES: Final = 1 << 20
UNATTACHED: Final = "/machine/unattached/"
"""Where QEMU puts the devices of -cdrom, -hda and the like, under numbers that depend on its version."""

type Source = Callable[[str], str]
"""Returns from where to read an image, given its path."""


@record
class Drive:
    """A block device of the guest that has a medium."""

    device: str
    images: tuple[str, ...]
    """Paths or URLs: the top image, and then its backing chain."""
    is_disk: bool
    """Whether it is writable and fixed."""
    marks: tuple[str, ...] = ()
    """After `marked`, what tells each image from another one of the same name."""


def parse(block: Mapping[str, Any]) -> Drive:
    """Convert an entry of QEMU's query-block."""
    images, image = [], block["inserted"]["image"]
    while image:
        images.append(plain_name(image["filename"]))
        image = image.get("backing-image")
    is_disk = not (block["inserted"]["ro"] or block["removable"])
    # A filter has the name of the image below it.
    return Drive(block.get("qdev") or block["device"], tuple(dict.fromkeys(images)), is_disk)


def given_name(name: str) -> str:
    """QEMU names an image by all its options if the path alone would not reproduce them."""
    if name.startswith("json:"):
        options = json.loads(name.removeprefix("json:"))
        while "file" in options:
            options = options["file"]
        name = options.get("filename", name)
    return name


def plain_name(name: str) -> str:
    """Return an image's URL, or its normal path."""
    name = given_name(name)
    return name if is_url(name) else os.path.normpath(os.path.join("/", name))


def is_url(name: str) -> bool:
    """Return whether QEMU reaches an image by a protocol of its own."""
    return not name.startswith("/") and ":" in name


def is_flash(drive: Drive) -> bool:
    """Return whether a drive has firmware or its variables."""
    return "flash" in drive.device


def marked(drives: Sequence[Drive], source: Source) -> tuple[Drive, ...]:
    """Return the drives with their marks. Raises OSError."""
    return tuple(replace(drive, marks=tuple(mark(drive, image, source) for image in drive.images)) for drive in drives)


def mark(drive: Drive, image: str, source: Source) -> str:
    """Return the mark of one of a drive's images. Raises OSError."""
    # Firmware travels with the memory, so nodes may have different releases of it.
    if is_url(image) or is_flash(drive):
        return ""
    with open(os.open(source(image), os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
        found = os.fstat(file.fileno())
        if stat.S_ISCHR(found.st_mode):
            return ""
        # Another node may have written to a block device since this one read it.
        drop_cached_pages(file.fileno())
        mark = f"{zlib.crc32(file.read(SAMPLE_BYTES))} {file.seek(0, os.SEEK_END)}"
    # Each node may have its own copy of a CD image, with another time. A backing file can be changed by a commit.
    return f"{mark} {int(found.st_mtime)}" if image != drive.images[0] and stat.S_ISREG(found.st_mode) else mark


def marked_size(text: str) -> str:
    """Return the part of a mark that is the image's size."""
    return " ".join(text.split()[1:2])


def _by_device(drives: Sequence[Drive]) -> dict[str, Drive]:
    # The order of such drives is the same in all versions of QEMU.
    ranks = count()
    return {f"{UNATTACHED}{next(ranks)}" if one.device.startswith(UNATTACHED) else one.device: one for one in drives}


def differences(saved: Sequence[Drive], opened: Sequence[Drive]) -> Iterator[str]:
    """Describe how two sets of marked drives differ."""
    before, now = _by_device(saved), _by_device(opened)
    for device in sorted({*before, *now}):
        old, new = (drives.get(device, Drive(device, ("no image",), is_disk=False)) for drives in (before, now))
        if old.images != new.images:
            yield f"it was saved with {' on '.join(old.images)}, but QEMU has opened {' on '.join(new.images)}"
            continue
        for image, one, other in zip(old.images, old.marks, new.marks, strict=False):
            if one != other:
                yield f"{image} is not the image that it was saved with"
