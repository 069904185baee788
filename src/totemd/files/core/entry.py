"""Entries of the file tree. An entry is immutable: a change replaces it with a new one."""

from collections.abc import Iterable
from hashlib import blake2b
from struct import Struct
from sys import intern
from typing import Final
from zlib import crc32

from totemd.errors import BadPacket
from totemd.files.core.errors import FileError
from totemd.files.core.marked_groups import is_marked, marked_group, plain_group
from totemd.packed import pack
from totemd.record import record

type Names = tuple[str, ...]
"""The components of a path."""

FILE: Final = 1
"""The type code of a regular file."""
DIRECTORY: Final = 2
"""The type code of a directory."""
LINK: Final = 3
"""The type code of a symbolic link."""

ROOT: Final = 1
"""The entry id (like an inode number) of the root directory."""

NAME_BYTES_MAX: Final = 255
"""Maximum length of a file name in bytes, as in Linux."""
PATH_BYTES_MAX: Final = 4095
"""Maximum length of a path in bytes, as in Linux."""

DEPTH_MAX: Final = 100
"""Maximum number of components in a path. Limited because every lookup walks the whole path."""

MODE_MAX: Final = 0o777
"""The permission bits that an entry may have. Setuid and setgid are excluded, so that no file runs with extra
privileges."""

PRIVATE: Final = "private"
"""The top-level directory whose entries only root can access."""

_I63_MAX: Final = 2**63 - 1

_CONTENT: Final = Struct(">QI")

_MODES: Final = tuple(range(MODE_MAX + 1))


@record
class Entry:
    """A file, directory or symbolic link in the replicated file system, with its metadata and content."""

    # The id is the value of the file system's version counter at the time the entry was created.
    ident: int
    """The permanent id of the file, directory or link: like an inode number, but never reused."""
    parent: int
    name: str
    kind: int
    version: int
    """The file system's version counter at the time this entry was last changed."""
    mtime_ns: int
    mode: int
    owner: str
    group: str
    data: bytes = b""
    """A file's content, or a link's target."""
    secret: bool = False
    """The attribute "secret". An entry can also be secret for other reasons: ask `secrecy.is_secret`."""

    def marked_group(self) -> str:
        """Return the group and the attribute "secret" as steps name them."""
        return marked_group(self.group, self.secret)

    def digest(self) -> int:
        """Return a 64-bit hash of the metadata and content of this file, directory or symbolic link."""
        # The version already identifies the content, so a CRC need only detect corruption. A hash takes seven times as
        # long.
        content = _CONTENT.pack(len(self.data), crc32(self.data))
        return int.from_bytes(blake2b(_pack(self, content), digest_size=8).digest(), "big")

    def encode(self) -> bytes:
        """Serialize this file, directory or symbolic link, for other replicas."""
        return _pack(self, self.data)


def _pack(entry: Entry, data: bytes) -> bytes:
    return pack(
        [
            entry.ident,
            entry.parent,
            entry.name,
            entry.kind,
            entry.version,
            entry.mtime_ns,
            entry.mode,
            entry.owner,
            entry.marked_group(),
            data,
        ]
    )


_TYPES: Final = [int, int, str, int, int, int, int, str, str, bytes]
"""The types of an entry's fields, in order."""


def entry_from(fields: object) -> Entry:
    """Build an entry from the decoded result of `Entry.encode`. Raise BadPacket if it is invalid."""
    entry = checked_entry(fields, False)
    if not is_marked(entry.group):
        return entry
    assert isinstance(fields, list)
    return checked_entry([*fields[:-2], plain_group(entry.group), entry.data], True)


def checked_entry(fields: object, secret: bool) -> Entry:
    """Build an entry from the list of its other fields. Raise BadPacket if they are invalid."""
    # Pattern matching would take three times as long, and there may be a million entries.
    if type(fields) is not list or list(map(type, fields)) != _TYPES:
        raise BadPacket("files entry", text="the file entry has the wrong number or types of fields")
    ident, parent, name, kind, version, mtime_ns, mode, owner, group, data = fields
    is_valid = (
        0 < ident <= _I63_MAX and 0 <= parent <= _I63_MAX and 0 <= version <= _I63_MAX and 0 <= mtime_ns <= _I63_MAX
    )
    if not is_valid or kind not in (FILE, DIRECTORY, LINK) or not 0 <= mode <= MODE_MAX:
        raise BadPacket(
            "files entry", text=f"file entry {ident} has an invalid id, parent, kind, version, mtime or mode"
        )
    if ident != ROOT:
        try:
            check_name(name)
        except FileError as error:
            raise BadPacket("files entry", str(error)) from None
    # Sharing the objects that most entries have in common saves a sixth of the memory.
    version = ident if version == ident else version
    return Entry(ident, parent, name, kind, version, mtime_ns, _MODES[mode], intern(owner), intern(group), data, secret)


def check_name(name: str) -> None:
    """Raise FileError if `name` is not a valid file name."""
    if not name or name in (".", "..") or "/" in name or "\0" in name:
        raise FileError("invalid", f"invalid name {name!r}: must not be empty, '.' or '..', or contain '/' or NUL")
    try:
        size = len(name.encode())
    except UnicodeEncodeError:
        raise FileError("invalid", f"invalid name {name!r}: not valid UTF-8") from None
    if size > NAME_BYTES_MAX:
        raise FileError(
            "name_too_long",
            f"file name {name[:20]!r}... is too long ({size} bytes): a name has at most {NAME_BYTES_MAX} bytes",
        )


def split(path: str) -> Names:
    """Split a path into its components; `/a//b/` equals `a/b`. Raise FileError if the path is invalid."""
    names = tuple(name for name in path.split("/") if name)
    for name in names:
        check_name(name)
    check_length(len(names), size_of(names))
    return names


def size_of(names: Iterable[str]) -> int:
    """Return the length in bytes of the path made of `names`."""
    return sum(len(name.encode()) + 1 for name in names)


def check_length(depth: int, size: int) -> None:
    """Raise FileError if a path has too many components or bytes."""
    if depth > DEPTH_MAX or size > PATH_BYTES_MAX:
        text = (
            f"path too long ({depth} components, {size} bytes): "
            f"the limits are {DEPTH_MAX} components and {PATH_BYTES_MAX} bytes"
        )
        raise FileError("name_too_long", text)


def is_safe_link(names: Names, target: str) -> bool:
    """Return whether a symbolic link is safe, meaning that its target stays inside the replicated file system.

    `names` are the components of the link's own path. Only links within the root-only directory /private may point into
    /private.
    """
    # `..` is allowed only at the start of the target. In "a/..", `a` could itself be a link and lead anywhere.
    if not target or target.startswith("/") or "\0" in target or len(target) > PATH_BYTES_MAX:
        return False
    resolved, has_descended = list(names[:-1]), False
    for part in target.split("/"):
        if part == "..":
            if has_descended or not resolved:
                return False
            resolved.pop()
        elif part not in ("", "."):
            resolved.append(part)
            has_descended = True
    return resolved[:1] != [PRIVATE] or names[:1] == (PRIVATE,)
