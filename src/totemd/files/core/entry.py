"""What the files are made of: entries that never change; a change puts another one in their place."""

from collections.abc import Iterable
from hashlib import blake2b
from struct import Struct
from sys import intern
from typing import Final
from zlib import crc32

import msgpack

from totemd.errors import BadPacket
from totemd.files.core.errors import FileError
from totemd.record import record

FILE: Final = 1
DIRECTORY: Final = 2
LINK: Final = 3
"""Kinds of entries."""

ROOT: Final = 1
"""The ident of the topmost directory."""

NAME_BYTES_MAX: Final = 255
PATH_BYTES_MAX: Final = 4095
"""As in Linux."""

DEPTH_MAX: Final = 100
"""Names in a path: whoever looks at an entry walks all the way to it."""

MODE_MAX: Final = 0o777
"""Nothing here is executed with other rights than its caller's."""

PRIVATE: Final = "private"
"""The directory at the top whose entries are root's alone."""

_I63_MAX: Final = 2**63 - 1

_CONTENT: Final = Struct(">QI")

_MODES: Final = tuple(range(MODE_MAX + 1))


@record
class Entry:
    """A file, a directory or a symbolic link."""

    ident: int
    """The version that made it: no two entries ever have the same."""
    parent: int
    name: str
    kind: int
    version: int
    """That of its last change."""
    mtime_ns: int
    mode: int
    owner: str
    group: str
    data: bytes = b""
    """A file's content, or where a link leads."""

    def digest(self) -> int:
        """What tells it from every other one, in 64 bits."""
        # No two contents have the same version: this has to find damage alone, and a hash takes seven times as long.
        content = _CONTENT.pack(len(self.data), crc32(self.data))
        return int.from_bytes(blake2b(_pack(self, content), digest_size=8).digest(), "big")

    def encode(self) -> bytes:
        """As bytes, for other copies and the disk."""
        return _pack(self, self.data)


def _pack(entry: Entry, data: bytes) -> bytes:
    packed: bytes = msgpack.packb(
        [
            entry.ident,
            entry.parent,
            entry.name,
            entry.kind,
            entry.version,
            entry.mtime_ns,
            entry.mode,
            entry.owner,
            entry.group,
            data,
        ]
    )
    return packed


_TYPES: Final = [int, int, str, int, int, int, int, str, str, bytes]
"""Of an entry's fields."""


def entry_from(fields: object) -> Entry:
    """An entry from what was unpacked. BadPacket: it is none."""
    # Not by matching patterns: there may be a million of them, and that takes three times as long.
    if type(fields) is not list or list(map(type, fields)) != _TYPES:
        raise BadPacket("files entry", "not its fields")
    ident, parent, name, kind, version, mtime_ns, mode, owner, group, data = fields
    good = 0 < ident <= _I63_MAX and 0 <= parent <= _I63_MAX and 0 <= version <= _I63_MAX and 0 <= mtime_ns <= _I63_MAX
    if not good or kind not in (FILE, DIRECTORY, LINK) or not 0 <= mode <= MODE_MAX:
        raise BadPacket("files entry", "impossible values")
    if ident != ROOT:
        try:
            check_name(name)
        except FileError as error:
            raise BadPacket("files entry", str(error)) from None
    # Of what most entries have in common there is one in memory: that saves a sixth.
    version = ident if version == ident else version
    return Entry(ident, parent, name, kind, version, mtime_ns, _MODES[mode], intern(owner), intern(group), data)


def check_name(name: str) -> None:
    """FileError if nothing can have this name."""
    if not name or name in (".", "..") or "/" in name or "\0" in name:
        raise FileError("invalid", f"nothing can be called {name!r}")
    try:
        size = len(name.encode())
    except UnicodeEncodeError:
        raise FileError("invalid", f"{name!r} is no text in UTF-8") from None
    if size > NAME_BYTES_MAX:
        raise FileError("name_too_long", f"{name[:20]!r}...: a name has at most {NAME_BYTES_MAX} bytes")


def split(path: str) -> tuple[str, ...]:
    """The names in a path from the top; `/a//b/` is `a/b`. FileError if there is no such path."""
    names = tuple(name for name in path.split("/") if name)
    for name in names:
        check_name(name)
    check_length(len(names), size_of(names))
    return names


def size_of(names: Iterable[str]) -> int:
    """Bytes of the path that they make."""
    return sum(len(name.encode()) + 1 for name in names)


def check_length(depth: int, size: int) -> None:
    """FileError if no path has so many names, or bytes."""
    if depth > DEPTH_MAX or size > PATH_BYTES_MAX:
        text = f"a path of {depth} names and {size} bytes: at most {DEPTH_MAX} and {PATH_BYTES_MAX} are possible"
        raise FileError("name_too_long", text)


def is_safe_link(names: tuple[str, ...], target: str) -> bool:
    """Whether a link with that path leads to something in these files, whatever else is on the machine; and from
    outside of `private` not into it. Upwards it may go at its beginning only: behind a name, which may be another link,
    `..` may be anywhere."""
    if not target or target.startswith("/") or "\0" in target or len(target) > PATH_BYTES_MAX:
        return False
    place, down = list(names[:-1]), False
    for part in target.split("/"):
        if part == "..":
            if down or not place:
                return False
            place.pop()
        elif part not in ("", "."):
            place.append(part)
            down = True
    return place[:1] != [PRIVATE] or names[:1] == (PRIVATE,)
