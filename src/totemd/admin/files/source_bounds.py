"""Bounds what an import or a restore reads, before the source is parsed.

A few kilobytes of compressed data can hold gigabytes, and a pipe may never end.
"""

import bz2
import gzip
import io
import lzma
import os
import re
import sys
import tarfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Any, Final, cast
lazy from compression import zstd

from totemd.admin.errors import CommandError
from totemd.files.core.state import LIMITS_MAX
from totemd.files.reserved import ROOMS
from totemd.host.portability import anonymous_file
from totemd.record import record

ENTRY_OVERHEAD_BYTES: Final = 2048
"""What an archive needs for an average entry beside its content: two headers, and the padding of blocks."""

HEADER_BYTES_MAX: Final = 2 * 1024 * 1024
"""The size of an archive's extended headers, which are all kept in memory. Each entry adds HEADER_BYTES_EACH."""
HEADER_BYTES_EACH: Final = 16 * 1024
GLOBAL_HEADER_BYTES_MAX: Final = 1024
"""Global headers are copied into every entry."""

PADDING_BYTES_MAX: Final = 16 * 1024 * 1024
"""What may follow the end of an archive. tar fills up its last record."""

_CHUNK_BYTES: Final = 1024 * 1024
_EXTENSIONS: Final = (b"x", b"X", b"g", b"L", b"K")
_WITHOUT_CONTENT: Final = (b"1", b"2", b"3", b"4", b"5", b"6")


@record
class Bounds:
    """The most that a source can hold, and still fit into the shared files."""

    entries: int
    content_bytes: int

    @staticmethod
    def of(limits: Mapping[str, Any]) -> Bounds:
        """Return the bounds for a store's limits. The cluster's own records have room beyond those."""
        entries = limits["entries"] + sum(room.entries for room in ROOMS)
        return Bounds(entries, limits["total_bytes"] + sum(room.bytes for room in ROOMS))

    @property
    def packed_bytes(self) -> int:
        """The size of an uncompressed archive of all that."""
        return self.content_bytes + self.entries * ENTRY_OVERHEAD_BYTES

    def check(self, source: Path, entries: int = 0, content_bytes: int = 0, packed_bytes: int = 0) -> None:
        """Raise CommandError if what has been seen of `source` is already too much."""
        if entries > self.entries:
            excess = f"{self.entries} entries"
        elif content_bytes > self.content_bytes or packed_bytes > self.packed_bytes:
            excess = f"{self.content_bytes} bytes"
        else:
            return
        advice = "" if self == LARGEST else "; raise their limits with `totemctl files limits`"
        text = f"{source} is too large: it has more than {excess}, for which the shared files have no room{advice}"
        raise CommandError(text, "too_big")


LARGEST: Final = Bounds.of({"entries": LIMITS_MAX.entries, "total_bytes": LIMITS_MAX.total_bytes})
"""The most that the shared files can have ([FIL-44])."""


@contextmanager
def open_seekable(path: Path, bounds: Bounds) -> Iterator[IO[bytes]]:
    """Open `path` for reading and yield a seekable file, even if `path` is a pipe."""
    with path.open("rb") as file:
        if file.seekable():
            bounds.check(path, packed_bytes=os.fstat(file.fileno()).st_size)
            yield file
            return
        # An archive is read twice, so a pipe must be copied. The copy stays in memory, as it may hold secrets.
        with (
            open(anonymous_file("totemctl-import"), "w+b") as copy,
            io.BufferedReader(_PipeCopy(path, file, copy, bounds)) as copied,
        ):
            yield copied


class _PipeCopy(io.RawIOBase):
    """Copies a pipe only as far as it is read, so that wrong input is refused after its first bytes."""

    def __init__(self, path: Path, pipe: IO[bytes], copy: IO[bytes], bounds: Bounds) -> None:
        self._path = path
        self._pipe = pipe
        self._copy = copy
        self._bounds = bounds
        self._position = 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self._copy.fileno()

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        if whence == os.SEEK_END:
            self._copy_until(sys.maxsize)
        self._position = offset + (0, self._position, self._copy.tell())[whence]
        return self._position

    def readinto(self, buffer: Any) -> int:
        self._copy_until(self._position + len(buffer))
        data = os.pread(self.fileno(), len(buffer), self._position)
        buffer[: len(data)] = data
        self._position += len(data)
        return len(data)

    def _copy_until(self, end: int) -> None:
        while self._copy.tell() < end and (chunk := self._pipe.read(_CHUNK_BYTES)):
            self._bounds.check(self._path, packed_bytes=self._copy.tell() + len(chunk))
            self._copy.write(chunk)
        self._copy.flush()


def open_tar(path: Path, file: IO[bytes], bounds: Bounds) -> tarfile.TarFile:
    """Open a tar archive, which may be compressed. Raise CommandError if it is too large, or what tarfile raises."""
    stream = _Unpacked(path, _decompressed(file), bounds)
    _check_headers(path, stream, bounds)
    stream.seek(0)
    return tarfile.open(fileobj=cast("IO[bytes]", stream), mode="r:")


def _decompressed(file: IO[bytes]) -> IO[bytes] | io.BufferedIOBase:
    magic = file.read(10)
    file.seek(0)
    if magic.startswith(b"\x1f\x8b"):
        return gzip.GzipFile(fileobj=file)
    if re.match(rb"BZh[1-9]1AY&SY", magic):
        return bz2.BZ2File(file)
    if magic.startswith((b"\xfd7zXZ", b"\x5d\0\0\x80", b"\x5d\0\0\0")):
        return lzma.LZMAFile(file)
    if magic.startswith(b"\x28\xb5\x2f\xfd"):
        return zstd.ZstdFile(file)
    return file


class _Unpacked:
    """An archive's uncompressed bytes. It refuses an excessive read or seek before decompressing anything for it."""

    def __init__(self, path: Path, stream: IO[bytes] | io.BufferedIOBase, bounds: Bounds) -> None:
        self._path = path
        self._stream = stream
        self._bounds = bounds
        self.tell = stream.tell

    def seekable(self) -> bool:
        return True

    def seek(self, position: int) -> int:
        self._bounds.check(self._path, packed_bytes=position)
        return self._decoding(self._stream.seek, position)

    def read(self, size: int) -> bytes:
        if not 0 <= size <= HEADER_BYTES_MAX:
            raise _large_headers(self._path)
        self._bounds.check(self._path, packed_bytes=self.tell())
        return self._decoding(self._stream.read, size)

    def _decoding[T](self, step: Callable[[int], T], argument: int) -> T:
        try:
            return step(argument)
        except CommandError:
            raise
        except Exception as error:
            # Each format has its own exception, and xz allocates whatever its header asks for.
            raise tarfile.ReadError(str(error) or "there is too little memory to decompress it") from error


def _large_headers(path: Path) -> CommandError:
    return CommandError(f"{path} has extended headers that are too large: make the archive without them", "too_big")


def _check_headers(path: Path, stream: _Unpacked, bounds: Bounds) -> None:
    """Add up what the headers announce. tarfile would need a kilobyte of memory for each, and ten times as long."""
    entries = content_bytes = header_bytes = global_bytes = 0
    while len(header := stream.read(tarfile.BLOCKSIZE)) == tarfile.BLOCKSIZE and header[0]:
        kind, digits = header[156:157], header[124:136].strip(b" \0")
        if not re.fullmatch(b"[0-7]*", digits):
            # tarfile reports the damage, or reads a size of over 8 GiB.
            return
        size = 0 if kind in _WITHOUT_CONTENT else int(digits or b"0", 8)
        if kind in _EXTENSIONS:
            header_bytes += max(size, tarfile.BLOCKSIZE)
            global_bytes += size if kind == b"g" else 0
        else:
            entries += 1
            content_bytes += size
        if header_bytes > HEADER_BYTES_MAX + entries * HEADER_BYTES_EACH or global_bytes > GLOBAL_HEADER_BYTES_MAX:
            raise _large_headers(path)
        bounds.check(path, entries, content_bytes)
        if size:
            stream.seek(stream.tell() + size + -size % tarfile.BLOCKSIZE)
