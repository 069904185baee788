"""The format of a cluster backup (docs/disasters.md).

    the line "totemd cluster backup 2"
    u32 length, and the manifest as JSON
    for each entry of the shared files: `_ENTRY`, then path, owner, group and content
    the SHA-256 of everything before it

Unlike in a tar archive, every byte is covered by the checksum, and small files cost little time.
"""

import hashlib
import os
import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from math import inf
from pathlib import Path
from struct import Struct
from typing import IO, Final

from totemd.admin.disasters import migrations
from totemd.admin.errors import CommandError
from totemd.admin.files.source_bounds import LARGEST, Bounds, open_seekable
from totemd.admin.files.sources import Item
from totemd.admin.files.uploading import KINDS
from totemd.client import FileEntry
from totemd.documents import InvalidDocument, decode, encode
from totemd.errors import BadPacket, OperatorError, printable
from totemd.files.core.entry import MODE_MAX
from totemd.files.core.operations import NUMBER_MAX
from totemd.files.core.state import LIMITS_MAX
from totemd.files.core.tree import Limits
from totemd.host.paths import path_is_file
from totemd.ids import NodeId
from totemd.record import record
from totemd.releases import Release
from totemd.services.token_migrations import decode_any_table
from totemd.wire.epochs import REQUESTED_MAX

FORMAT: Final = 2
FORMAT_SINCE: Final = Release(0, 7)
"""Backups have FORMAT once the cluster version is committed at this release."""
MAGIC: Final = b"totemd cluster backup "
MANIFEST_BYTES_MAX: Final = 16 * 1024 * 1024

_FIRST_LINE: Final = re.compile(re.escape(MAGIC) + rb"([1-9][0-9]{0,8})\n")
_LENGTH: Final = Struct("<I")
# Kind, mode, modification time, the lengths of path, owner, group and content, and the attribute "secret".
_ENTRY: Final = Struct("<BHQHHHI?")
_CHECKSUM_BYTES: Final = 32
_CHUNK_BYTES: Final = 1024 * 1024


@record
class SavedNode:
    """A node of the saved cluster. `addresses` is empty for a host that only had an id reserved."""

    nodeid: NodeId
    name: str
    addresses: tuple[str, ...] = ()


@record
class Manifest:
    """Everything in a backup except the shared files."""

    cluster_name: str
    made_on: str
    time_ns: int
    caveat: str
    """Why the backup may lack acknowledged writes; empty if it has them all."""
    configuration: str
    config_version: int
    nodes: tuple[SavedNode, ...]
    port: int
    witness: str
    """The id of the witness's record; empty without a witness."""
    api_tokens: str
    """The encoded list of API tokens, in hexadecimal."""
    files_version: int
    """No file version or fencing token in the backup is higher."""
    limits: Limits
    left_out: str = ""
    """Names the secret files that the backup lacks, because an API token has made it."""

    def validate(self) -> None:
        """Raise InvalidDocument if a value is out of range."""
        if not self.nodes or not all(0 < node.nodeid < 2**32 for node in self.nodes) or not 0 < self.port < 2**16:
            raise InvalidDocument("invalid nodes or port")
        if self.files_version > REQUESTED_MAX:
            raise InvalidDocument("invalid version of the files")
        for name in ("file_bytes", "total_bytes", "entries"):
            if not 0 < getattr(self.limits, name) <= getattr(LIMITS_MAX, name):
                raise InvalidDocument(f"invalid limit {name}")
        try:
            decode_any_table(bytes.fromhex(self.api_tokens))
        except ValueError, BadPacket:
            raise InvalidDocument("invalid API tokens") from None


@record
class Backup:
    """A verified backup. The contents of `items` can be read while it is open."""

    manifest: Manifest
    items: list[Item]
    checksum: bytes


def write_backup(out: IO[bytes], manifest: Manifest, entries: Iterable[FileEntry], number: int = FORMAT) -> None:
    """Write a backup of `entries`, which must have their contents. `number` is the format."""
    checksum = hashlib.sha256()

    def write(data: bytes) -> None:
        checksum.update(data)
        out.write(data)

    document = encode(manifest).rstrip()
    write(b"%s%d\n%s%s" % (MAGIC, number, _LENGTH.pack(len(document)), document))
    for entry in entries:
        write(_encode_entry(entry) if number == FORMAT else migrations.encode_entry(entry))
    out.write(checksum.digest())


def _encode_entry(entry: FileEntry) -> bytes:
    content = entry.data or (entry.to or "").encode()
    parts = entry.path.encode(), entry.owner.encode(), entry.group.encode(), content
    head = _ENTRY.pack(KINDS[entry.kind], entry.mode, entry.mtime_ns, *map(len, parts), entry.secret)
    return b"".join((head, *parts))


def is_backup(path: Path) -> bool:
    """Return whether `path` is a regular file that begins like a cluster backup. May raise OSError."""
    if not path_is_file(path):
        return False
    with path.open("rb") as file:
        return file.read(len(MAGIC)) == MAGIC


@contextmanager
def open_backup(path: Path, bounds: Bounds = LARGEST) -> Iterator[Backup]:
    """Verify a whole backup, and yield it. Raise CommandError if it is foreign, truncated, damaged or too new."""
    with open_seekable(path, bounds) as file:
        first = _FIRST_LINE.fullmatch(file.readline(len(MAGIC) + 10))
        if first is None:
            raise CommandError(
                f"{path} is not a backup of `totemctl cluster backup`. If it is compressed or encrypted, unpack it "
                "first. For an archive of `totemctl files backup`, create a cluster and run `totemctl files import`"
            )
        number = int(first[1])
        if number > FORMAT:
            raise CommandError(
                f"{path} was written by a newer release of totemd: it has backup format {number}, "
                f"and this release reads up to format {FORMAT}. To restore it, upgrade totemd"
            )
        # The structure comes before the checksum, so that a huge file is refused without being read.
        try:
            manifest = _read_manifest(file)
            start, end = file.tell(), file.seek(0, os.SEEK_END) - _CHECKSUM_BYTES
            file.seek(start)
            if number == FORMAT:
                items = list(_read_items(path, file, end, bounds, _ENTRY))
            else:
                items = list(map(migrations.upgraded_item, _read_items(path, file, end, bounds, migrations.ENTRY)))
        except CommandError:
            raise
        except (OperatorError, UnicodeError) as error:
            raise CommandError(f"{path} is truncated or damaged: {printable(str(error))}; use another backup") from None
        checksum = _checksum(file, end)
        if file.read(_CHECKSUM_BYTES) != checksum:
            raise CommandError(f"{path} is truncated or damaged, as its checksum is wrong: use another backup")
        yield Backup(manifest, items, checksum)


def _checksum(file: IO[bytes], end: int) -> bytes:
    checksum = hashlib.sha256()
    file.seek(0)
    for offset in range(0, end, _CHUNK_BYTES):
        checksum.update(file.read(min(_CHUNK_BYTES, end - offset)))
    return checksum.digest()


def _read(file: IO[bytes], size: int, end: float = inf) -> bytes:
    if file.tell() + size > end or len(data := file.read(size)) != size:
        raise OperatorError("a length exceeds the file")
    return data


def _read_manifest(file: IO[bytes]) -> Manifest:
    (size,) = _LENGTH.unpack(_read(file, _LENGTH.size))
    if size > MANIFEST_BYTES_MAX:
        raise OperatorError(f"the manifest has more than {MANIFEST_BYTES_MAX} bytes")
    return decode(Manifest, _read(file, size))


def _read_items(source: Path, file: IO[bytes], end: int, bounds: Bounds, head: Struct) -> Iterator[Item]:
    offset, descriptor = file.tell(), file.fileno()
    entries = 0
    while offset != end:
        entries += 1
        bounds.check(source, entries)
        kind, mode, mtime_ns, path_size, owner_size, group_size, size, *flags = head.unpack(_read(file, head.size, end))
        texts = _read(file, path_size + owner_size + group_size, end)
        path, owner, group = texts[:path_size], texts[path_size:][:owner_size], texts[path_size + owner_size :]
        start = offset + head.size + len(texts)
        offset = file.seek(start + size)
        if kind not in KINDS.values() or mode > MODE_MAX or mtime_ns > NUMBER_MAX or path[:1] != b"/" or offset > end:
            raise OperatorError(f"the entry {path.decode()} is invalid")
        if size > LIMITS_MAX.file_bytes:
            raise OperatorError(f"the entry {path.decode()} has more than {LIMITS_MAX.file_bytes} bytes")
        names = tuple(path.decode().split("/")[1:]) if path != b"/" else ()
        read = partial(os.pread, descriptor, size, start)
        yield Item(names, kind, mode, owner.decode(), group.decode(), mtime_ns, size, read, secret=any(flags))
