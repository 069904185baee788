"""The image files and block devices that a QEMU process has open, and whether their paths still lead to them.

QEMU names an image by the path that it was given, and does not say which descriptor belongs to it. So a path counts as
intact if it leads to one of QEMU's descriptors. While the file that was last pinned to it is open, it must be that one.
"""

import errno
import json
import os
import re
import stat
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from totemd.documents import InvalidDocument, decode, encode
from totemd.ha.host_files import update
from totemd.ha.runner.guests.qemu import drives
from totemd.record import record

_LOCAL_DRIVERS: Final = ("file", "host_device", "host_cdrom")
_NAMELESS: Final = re.compile(r"/dev/fdset/\d+|.*/vl\.\w{6}")
"""A descriptor that QEMU was given, or the temporary image of snapshot=on."""
_LEADS_NOWHERE: Final = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ESTALE)
_NO_IMAGE: Final = ("socket:", "pipe:", "anon_inode:")
_PINS: Final = "images"


@record
class Image:
    """A local image by the name that QEMU has for it."""

    name: str
    is_written: bool

    @property
    def path(self) -> str:
        """The name as `Drive` has it."""
        return drives.plain_name(self.name)


@record
class OpenFile:
    """The file that QEMU has open for an image. `identity` and `descriptor` are empty if it cannot be found."""

    image: Image
    is_replaced: bool
    """Whether the image's name leads to another file, or to none."""
    identity: str = ""
    """It is valid only on this host."""
    size: int = 0
    descriptor: str = ""
    """/proc/PID/fd/N"""
    is_open_for_writing: bool = False

    @property
    def would_be_swapped(self) -> bool:
        """Whether QEMU would write to the other file. With auto-read-only, it opens the name again to regain access."""
        return self.is_replaced and self.image.is_written and bool(self.identity) and not self.is_open_for_writing

    @property
    def replacement(self) -> str:
        """Says what is wrong with a replaced image."""
        return f"{self.image.path} no longer leads to the file that the guest has open"


@record
class _Pin:
    name: str
    identity: str


@record
class _Pins:
    files: tuple[_Pin, ...] = ()


@record
class _Descriptor:
    path: str
    link: str
    identity: str
    size: int
    is_writable: bool


@record
class Images:
    """The local images of the QEMU `pid`, whose pins are in `directory`."""

    pid: int
    directory: str
    names: tuple[Image, ...]

    def read(self) -> tuple[OpenFile, ...]:
        """Ask the kernel, which waits if a file system hangs. Raises OSError."""
        if not self.names:
            return ()
        pins = _read_pins(Path(self.directory))
        descriptors = _descriptors(self.pid)
        return tuple(self._match(image, pins.get(image.name), descriptors) for image in self.names)

    def _match(self, image: Image, pinned: str | None, descriptors: Sequence[_Descriptor]) -> OpenFile:
        at_path = identify(self._as_qemu_sees(image.name))
        # A file that was deleted, or hidden by a mount, keeps its name in the link.
        resolved = os.path.realpath(image.path)
        candidates = (
            [one for one in descriptors if one.identity == pinned]
            or [one for one in descriptors if one.identity == at_path]
            or [one for one in descriptors if one.link.removesuffix(" (deleted)") == resolved]
        )
        if not candidates:
            return OpenFile(image, is_replaced=True)
        found = max(candidates, key=lambda one: one.is_writable)
        return OpenFile(image, found.identity != at_path, found.identity, found.size, found.path, found.is_writable)

    def _as_qemu_sees(self, name: str) -> str:
        process = f"/proc/{self.pid}"
        if not name.startswith("/"):
            return f"{process}/cwd/{name}"
        # A drop-in may have given the unit mounts of its own.
        has_own_mounts = os.readlink(f"{process}/ns/mnt") != os.readlink("/proc/self/ns/mnt")
        return f"{process}/root{name}" if has_own_mounts else name


def names(blocks: Iterable[Mapping[str, Any]], nodes: Iterable[Mapping[str, Any]]) -> tuple[Image, ...]:
    """Return the local images of the guest's drives, given the replies to query-block and query-named-block-nodes."""
    # Firmware travels with the memory, so a package may replace it.
    media = [one for one in blocks if "inserted" in one]
    media = [one for one in media if not (drives.is_flash(drives.parse(one)) and one["inserted"]["ro"])]
    used = _base_names(media)
    is_written: dict[str, bool] = {}
    for node in nodes:
        name = drives.given_name(node["file"])
        if node["drv"] in _LOCAL_DRIVERS and os.path.basename(name) in used and not _NAMELESS.fullmatch(name):
            is_written[name] = is_written.get(name, False) or not node["ro"]
    return tuple(Image(*entry) for entry in sorted(is_written.items()))


def without_unused(images: Iterable[str], blocks: Iterable[Mapping[str, Any]]) -> list[str]:
    """Leave out the files that no drive has, given the reply to query-block."""
    used = _base_names(one for one in blocks if "inserted" in one)
    paths = {name: drives.given_name(name) for name in images}
    return [name for name, path in paths.items() if drives.is_url(path) or os.path.basename(path) in used]


def _base_names(media: Iterable[Mapping[str, Any]]) -> set[str]:
    return {os.path.basename(name) for one in media for name in _file_names(one["inserted"]["image"])}


def _file_names(description: object, key: str = "") -> Iterator[str]:
    """Yield the files in QEMU's description of an image: its own, its backing chain, data files and extents."""
    if isinstance(description, dict):
        for inner_key, value in description.items():
            yield from _file_names(value, inner_key)
    elif isinstance(description, list):
        for value in description:
            yield from _file_names(value)
    elif isinstance(description, str) and key in ("filename", "data-file"):
        if description.startswith("json:"):
            yield from _file_names(json.loads(description.removeprefix("json:")))
        else:
            yield description


def identify(path: str) -> str:
    """Return the identity of the file at a path, or "" if there is none. Raises OSError."""
    try:
        found = os.stat(path)
        if stat.S_ISREG(found.st_mode):
            # NFS looks a name up again only when it is opened.
            with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
                found = os.fstat(file.fileno())
    except OSError as error:
        if error.errno not in _LEADS_NOWHERE:
            raise
        return ""
    return identity_of(found)


def identity_of(found: os.stat_result) -> str:
    """A device may have several nodes, and udev may create one anew."""
    if stat.S_ISBLK(found.st_mode) or stat.S_ISCHR(found.st_mode):
        return f"device {stat.S_IFMT(found.st_mode)} {found.st_rdev}"
    return f"file {found.st_dev} {found.st_ino}"


def _descriptors(pid: int) -> list[_Descriptor]:
    descriptors = []
    for path in Path(f"/proc/{pid}/fd").iterdir():
        try:
            link = os.readlink(path)
            if link.startswith(_NO_IMAGE):
                continue
            found = path.stat()
            is_writable = bool(path.lstat().st_mode & stat.S_IWUSR)
        except OSError as error:
            if error.errno not in _LEADS_NOWHERE:
                raise
            continue
        descriptors.append(_Descriptor(str(path), link, identity_of(found), _size(found), is_writable))
    return descriptors


def _size(found: os.stat_result) -> int:
    if stat.S_ISBLK(found.st_mode):
        with suppress(OSError):
            device = f"{os.major(found.st_rdev)}:{os.minor(found.st_rdev)}"
            return 512 * int(Path(f"/sys/dev/block/{device}/size").read_text())
    return found.st_size


def pin(directory: Path, files: Iterable[OpenFile]) -> None:
    """Remember which file belongs to which name. Raises OSError."""
    pins = _Pins(tuple(_Pin(one.image.name, one.identity) for one in files))
    update(directory / _PINS, encode(pins).decode())


def _read_pins(directory: Path) -> dict[str, str]:
    try:
        pins = decode(_Pins, (directory / _PINS).read_bytes())
    except FileNotFoundError, InvalidDocument:
        return {}
    return {one.name: one.identity for one in pins.files}


def first_replaced(files: Iterable[OpenFile]) -> OpenFile | None:
    """Return a file whose name leads elsewhere, if possible one that the guest writes to."""
    replaced = [one for one in files if one.is_replaced]
    return max(replaced, key=lambda one: one.image.is_written, default=None)
