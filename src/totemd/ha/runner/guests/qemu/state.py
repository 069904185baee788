"""A guest's saved state: the file NAME.RUN.state on the shared disk, with a header and then QEMU's migration stream.

The file gets that name only when it is complete and durable, and QEMU has ended. It loses it before QEMU reads it.
"""

import os
import re
import stat
import time
import zlib
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, Final

from totemd.errors import OperatorError
from totemd.ha.core.documents import InvalidDocument, decode, encode
from totemd.ha.runner.guests.qemu.process import CHUNK_BYTES
from totemd.ha.runner.guests.qemu.runs import IDENT, Run
from totemd.record import record

HEADER_BYTES: Final = 65536
UNVERIFIED_AGE_MAX_S: Final = 600
"""How long a state stays usable if a disk does not show whether it has been written."""


class Unusable(OperatorError):
    """A state must not be resumed. The text completes "the guest boots cold, because"."""


@record
class Disk:
    """A writable disk. `stamp` changes with each write, and is empty for a block device or a network disk."""

    path: str
    stamp: str


@record
class Header:
    """What must still hold when the state is resumed. `size` and `checksum` describe the stream."""

    run: Run
    digest: str
    qemu_version: tuple[int, ...]
    disks: tuple[Disk, ...]
    saved_at: int
    request: int
    size: int
    checksum: int


def examine_disk(path: str) -> Disk:
    """Flush a disk, and return its stamp. Raises OSError."""
    if not path.startswith("/") and ":" in path:
        return Disk(path, "")
    # NFS refreshes a file's times when it is opened.
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    try:
        os.fsync(descriptor)
        found = os.fstat(descriptor)
    finally:
        os.close(descriptor)
    return Disk(path, f"{found.st_size} {found.st_mtime_ns} {found.st_ctime_ns}" if stat.S_ISREG(found.st_mode) else "")


def _sync(directory: Path) -> None:
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


class StateFile:
    """The state of one run of the guest `name`. Its methods raise OSError."""

    def __init__(self, directory: Path, name: str, run: Run) -> None:
        self._name, self._run = name, run
        self.path = directory / f"{name}.{run.ident}.state"
        self._partial = self.path.with_suffix(".partial")
        self.size = self._checksum = 0

    def write(self, chunks: Iterable[bytes]) -> None:
        """Store the stream under a temporary name."""
        try:
            with open(os.open(self._partial, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
                file.write(bytes(HEADER_BYTES))
                for chunk in chunks:
                    file.write(chunk)
                    self.size, self._checksum = self.size + len(chunk), zlib.crc32(chunk, self._checksum)
                file.flush()
                os.fsync(file.fileno())
        except OSError:
            with suppress(OSError):
                self._partial.unlink()
            raise

    def publish(self, digest: str, request: int, qemu_version: tuple[int, ...], disks: Sequence[str]) -> None:
        """Make the written state usable. QEMU must have ended."""
        stamped = tuple(map(examine_disk, disks))
        now = int(time.time())
        header = encode(Header(self._run, digest, qemu_version, stamped, now, request, self.size, self._checksum))
        if len(header) > HEADER_BYTES:
            raise OSError("the guest has too many disks")
        with open(os.open(self._partial, os.O_WRONLY | os.O_NOFOLLOW), "wb") as file:
            file.write(header.ljust(HEADER_BYTES))
            file.flush()
            os.fsync(file.fileno())
        self._partial.rename(self.path)
        _sync(self.path.parent)

    def others(self) -> list[Path]:
        """Return the guest's incomplete states, and those of other runs."""
        pattern = re.compile(rf"{re.escape(self._name)}\.{IDENT}\.(state|partial)")
        return sorted(one for one in self.path.parent.iterdir() if pattern.fullmatch(one.name) and one != self.path)

    def take(self) -> BinaryIO:
        """Open the state and delete it. Raises Unusable if there is none."""
        try:
            file = open(os.open(self.path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb")  # noqa: SIM115
        except FileNotFoundError:
            raise Unusable("its previous run has left no saved state") from None
        try:
            self.path.unlink()
            _sync(self.path.parent)
        except OSError:
            file.close()
            raise
        return file


def check(file: BinaryIO, run: Run, digest: str, request: int) -> Header:
    """Read a state's header. Raise Unusable unless it is that of `run`, and nothing has changed since."""
    try:
        header = decode(Header, file.read(HEADER_BYTES))
    except InvalidDocument:
        raise Unusable("the header of its saved state is damaged") from None
    if header.run != run:
        raise Unusable("its saved state is not that of its latest run")
    if header.digest != digest:
        raise Unusable("its definition has changed since its state was saved")
    if os.fstat(file.fileno()).st_size != HEADER_BYTES + header.size:
        raise Unusable("its saved state has the wrong size")
    for disk in header.disks:
        if examine_disk(disk.path) != disk:
            raise Unusable(f"{disk.path} has changed since its state was saved")
        if not disk.stamp and abs(time.time() - header.saved_at) > UNVERIFIED_AGE_MAX_S:
            raise Unusable(f"its state is over {UNVERIFIED_AGE_MAX_S} s old, and {disk.path} may have changed since")
        # After `service stop`, an administrator may work on the disk. The `service start` shows as a new request.
        if not disk.stamp and not 0 < header.request == request:
            raise Unusable(f"its service may have been stopped since the save, and {disk.path} changed")
    return header


def stream(file: BinaryIO, header: Header) -> Iterator[bytes]:
    """Yield the stream after `check`. Raise Unusable at its end if it is damaged."""
    checksum = 0
    while chunk := file.read(CHUNK_BYTES):
        checksum = zlib.crc32(chunk, checksum)
        yield chunk
    if checksum != header.checksum:
        raise Unusable("its saved state has the wrong checksum")
