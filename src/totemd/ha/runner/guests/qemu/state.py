"""A guest's saved state: the file NAME.RUN.state on the shared disk, with a header and then QEMU's migration stream.

The file gets that name only when it is complete and durable, and QEMU has ended. It loses it before the guest runs.
"""

import os
import re
import stat
import time
import zlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, Final

from totemd.documents import InvalidDocument, decode, encode
from totemd.errors import OperatorError
from totemd.ha.core.model.definitions import Definition
from totemd.ha.host_files import sync
from totemd.ha.runner.guests.qemu import hardware
from totemd.ha.runner.guests.qemu.drives import Drive, Source, differences, is_flash, is_url, marked
from totemd.ha.runner.guests.qemu.open_files import identify
from totemd.ha.runner.guests.qemu.process import CHUNK_BYTES, Qemu
from totemd.ha.runner.guests.qemu.runs import IDENT, Run
from totemd.ha.runner.guests.qemu.settings import Settings
from totemd.ha.runner.migrations import disk_difference
from totemd.host.clock import boot_time
from totemd.host.paths import path_exists
from totemd.host.portability import drop_cached_pages
from totemd.host.resources import read_boot_id
from totemd.record import record, replace
from totemd.services.questions.clocks import Reading, time_between

HEADER_BYTES: Final = 65536
FINISH_S: Final = 30.0
_STREAM_START_BYTES: Final = 256


class Unusable(OperatorError):
    """This node must not resume a state. Another one may be able to, or this one after a repair."""


class Obsolete(OperatorError):
    """There is nothing that any node could resume. The text completes "the guest boots cold, because"."""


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
    """Empty if any definition will do that opens the same `drives`."""
    qemu_version: tuple[int, ...]
    disks: tuple[Disk, ...]
    saved_at: int
    request: int
    size: int
    checksum: int
    drives: tuple[Drive, ...] = ()
    paused: bool = False
    """Whether a person had paused the guest."""
    boot: str = ""
    """The id of the boot in which the state was saved; empty if unknown."""
    uptime_s: int = 0
    clocks: tuple[Reading, ...] = ()
    """The members' clocks at the save, if a disk has no stamp."""
    identity: str = ""
    """That of the guest's settings. Without it, or without those, `digest` decides."""
    accelerator: str = ""

    def age_s(self, clocks: Sequence[Reading]) -> float:
        """Return the time since the save, given the members' clocks. Only the date spans a restart of them all."""
        if self.boot and self.boot == read_boot_id():
            return boot_time() - self.uptime_s
        measured_s = time_between(self.clocks, clocks)
        if measured_s is not None:
            return measured_s
        return abs(time.time() - self.saved_at)


def examine_disk(path: str, source: Source = os.fspath) -> Disk:
    """Flush a disk, and return its stamp. Raises OSError."""
    if is_url(path):
        return Disk(path, "")
    # NFS refreshes a file's times when it is opened.
    descriptor = os.open(source(path), os.O_RDONLY | os.O_NONBLOCK)
    try:
        os.fsync(descriptor)
        found = os.fstat(descriptor)
    finally:
        os.close(descriptor)
    return Disk(path, f"{found.st_size} {found.st_mtime_ns} {found.st_ctime_ns}" if stat.S_ISREG(found.st_mode) else "")


def drop_cache(path: str) -> None:
    """Forget what this node has read from a disk, to which another one may have written since. Raises OSError."""
    if not is_url(path):
        with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
            drop_cached_pages(file.fileno())


def disks_of(opened: Sequence[Drive]) -> list[str]:
    """Return the top images of the disks, without the firmware's variables."""
    return [drive.images[0] for drive in opened if drive.is_disk and not is_flash(drive)]


def directory_for(settings: Settings, opened: Sequence[Drive]) -> str:
    """Return the StateDirectory, or else the directory of the first disk that is a file, or else ""."""
    return settings.state_directory or os.path.dirname(next(filter(os.path.isfile, disks_of(opened)), ""))


class StateFile:
    """The state of one run of the guest `name`. Its methods raise OSError."""

    def __init__(self, directory: Path, name: str, run: Run) -> None:
        self._name, self._run = name, run
        self.path = directory / f"{name}.{run.ident}.state"
        self._partial = self.path.with_suffix(".partial")
        self.size = self.checksum = 0

    def write(self, chunks: Iterable[bytes]) -> None:
        """Store the stream under a temporary name."""
        with open(os.open(self._partial, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            file.write(bytes(HEADER_BYTES))
            for chunk in chunks:
                file.write(chunk)
                self.size, self.checksum = self.size + len(chunk), zlib.crc32(chunk, self.checksum)
            file.flush()
            os.fsync(file.fileno())

    def describe(
        self,
        running: Settings,
        digest: str,
        request: int,
        version: tuple[int, ...],
        disks: Sequence[str],
        drives: Sequence[Drive],
        source: Source,
        *,
        paused: bool,
        clocks: tuple[Reading, ...] = (),
    ) -> Header:
        """Return the header for what is written, with the disks as they are now."""
        stamped = tuple(examine_disk(path, source) for path in disks)
        now = int(time.time())
        stream = self.size, self.checksum
        header = Header(self._run, digest, version, stamped, now, request, *stream, marked(drives, source), paused)
        header = replace(header, identity=running.identity, accelerator=running.accelerator)
        return replace(header, boot=read_boot_id(), uptime_s=int(boot_time()), clocks=clocks)

    def seal(self, header: Header) -> None:
        """Complete the temporary file, and make it durable."""
        data = encode(replace(header, run=self._run))
        if len(data) > HEADER_BYTES:
            raise OSError("the guest has too many disks")
        with open(os.open(self._partial, os.O_WRONLY | os.O_NOFOLLOW), "wb") as file:
            file.write(data.ljust(HEADER_BYTES))
            file.flush()
            os.fsync(file.fileno())
        # The run's record names this state even if `publish` fails.
        sync(self.path.parent)

    def publish(self) -> None:
        """Make the sealed state usable. QEMU must have ended."""
        self._partial.rename(self.path)
        sync(self.path.parent)

    def take_from(self, previous: StateFile) -> None:
        """Make the previous run's state this run's temporary file."""
        previous.path.rename(self._partial)
        sync(self.path.parent)

    def undo_interrupted(self, qemu: Qemu) -> None:
        """Let the guest continue if a save has paused it, and was then killed."""
        if path_exists(self._partial):
            qemu.unpause()
            self.abandon()

    def abandon(self) -> None:
        """Delete the temporary file, if possible."""
        with suppress(OSError):
            self._partial.unlink()

    def all_runs(self) -> list[Path]:
        """Return all states of the guest, complete or not."""
        pattern = re.compile(rf"{re.escape(self._name)}\.{IDENT}\.(state|partial)")
        return sorted(one for one in self.path.parent.iterdir() if pattern.fullmatch(one.name))

    def _open(self) -> BinaryIO:
        # For writing, so that a read-only mount shows before the state is used up.
        return open(os.open(self.path, os.O_RDWR | os.O_NOFOLLOW | os.O_NONBLOCK), "rb")

    def header(self) -> Header | None:
        """Return the header, or None if there is no state. Raises Unusable or Obsolete."""
        try:
            with self._open() as file:
                header, size = decode(Header, file.read(HEADER_BYTES)), os.fstat(file.fileno()).st_size
        except FileNotFoundError:
            return None
        except InvalidDocument:
            raise Unusable("the header of its saved state is damaged") from None
        except OSError as error:
            raise Unusable(str(error)) from None
        if header.run != self._run:
            raise Obsolete("its saved state is not that of its latest run")
        if size != HEADER_BYTES + header.size:
            raise Unusable("its saved state has the wrong size")
        return header

    def machine(self) -> str:
        """Return the machine type that the stream names, or ""."""
        with self._open() as file:
            file.seek(HEADER_BYTES)
            return hardware.machine_in(file.read(_STREAM_START_BYTES))

    def stream(self, header: Header) -> Iterator[bytes]:
        """Yield the stream. Raise Unusable at its end if it is damaged."""
        checksum = 0
        with self._open() as file:
            file.seek(HEADER_BYTES)
            while chunk := file.read(CHUNK_BYTES):
                checksum = zlib.crc32(chunk, checksum)
                yield chunk
        if checksum != header.checksum:
            raise Unusable("its saved state has the wrong checksum")


def is_of_other_disks(path: Path, opened: Sequence[Drive]) -> bool:
    """Return whether a state was saved with disks of which none is in `opened`. Raises OSError."""
    with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
        try:
            header = decode(Header, file.read(HEADER_BYTES))
        except InvalidDocument:
            return False
    # Different guests may share a backing image, so only the top one counts.
    written = {drive.images[0] for drive in header.drives if drive.is_disk}
    written.update(disk.path for disk in header.disks)
    return bool(written) and all(written.isdisjoint(drive.images) for drive in opened)


def check(header: Header, wanted: Settings, service: Definition, clocks: Sequence[Reading] = ()) -> None:
    """Raise Unusable or Obsolete if the definition or a disk may have changed since the save."""
    if header.digest not in ("", wanted.digest, wanted.identity):
        raise Unusable("the definition that it was saved with is no longer in the shared files")
    # After `service stop`, an administrator may work on the disk.
    stayed_started = 0 < (service.started_since or service.request) <= header.request <= service.request
    # A stopped service is started only to finish a live move, and the stop waits for that.
    stayed_started |= not service.started and header.age_s(clocks) < FINISH_S
    for disk in header.disks:
        if examine_disk(disk.path) != disk:
            # Such a guest may get a new image before each start, and would otherwise start nowhere.
            if not wanted.state_directory:
                raise Obsolete(f"{disk.path} has changed since its memory was copied")
            raise Unusable(f"{disk.path} has changed since its state was saved")
        if not disk.stamp and header.age_s(clocks) > wanted.state_timeout_s:
            raise Obsolete(f"its state is over {wanted.state_timeout_s} s old, and {disk.path} may have changed since")
        if not (disk.stamp or stayed_started):
            raise Obsolete(f"its service may have been stopped since the save, and {disk.path} changed")


def identify_disks(header: Header, source: Source = os.fspath) -> dict[str, str]:
    """Return the identities of a state's local disks. Raises OSError."""
    return {disk.path: identify(source(disk.path)) for disk in header.disks if not is_url(disk.path)}


def check_process(header: Header, qemu: Qemu, source: Source, checked: Mapping[str, str]) -> None:
    """Raise Unusable unless a new QEMU is recent enough, and has opened the images that the state was saved with.

    `checked` is the result of `identify_disks` from before `check`.
    """
    for path, identity in identify_disks(header, source).items():
        if identity != checked[path]:
            raise Unusable(f"{path} was replaced during this start")
    if qemu.version() < header.qemu_version:
        raise Unusable(f"its state is from the newer QEMU {'.'.join(map(str, header.qemu_version))}")
    if header.drives:
        difference = next(differences(header.drives, marked(qemu.drives(), source)), "")
    else:
        difference = disk_difference([disk.path for disk in header.disks], qemu.writable_disks())
    if difference:
        raise Unusable(difference)
