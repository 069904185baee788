"""The state directory: files that must survive a crash intact (protocol/, chapter "Membership").

`ringid_<nodeid>` holds the ring sequence number in corosync's format, 8 bytes in native order. Each write goes to a
temporary file that is synced and renamed, and then the directory is synced. After a crash a file has either its old or
its new content, never a mixture.
"""

import errno
import os
import struct
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.errors import MachineError
from totemd.host.bounded_files import read_bounded
from totemd.host.shortage.failures import SHORTAGES
from totemd.ids import NodeId
from totemd.limits import STATE_FILE_BYTES_MAX
lazy from totemd.totem.membership.stored_number import stored_at_start

DEFAULT_STATE_DIR: Final = "/var/lib/totemd"

_SECTOR_BYTES: Final = 512
"""What a disk writes atomically."""
_RING_SEQ = struct.Struct("=Q")
_RING_SEQ_PLAUSIBLE: Final = range(1, 1 << 56)
"""Any other number is damage: zeroed blocks, or garbage that the other nodes would ignore ([MEM-2])."""


class StateDirectory:
    """The directory with one node's persistent state, such as its ring sequence number. Failures raise MachineError."""

    def __init__(self, path: Path, nodeid: NodeId) -> None:
        """Use `path` as the state directory of node `nodeid`, creating it if it is missing."""
        self.path = path
        self.warning = ""
        """What `load_ring_seq` has repaired, or ""."""
        self._ring_file = path / f"ringid_{nodeid}"
        self._ring_descriptor = -1
        """The ringid file, kept open for a time without free descriptors."""
        self._close_ring_file: Callable[[], object] = lambda: None
        try:
            path.mkdir(parents=True, exist_ok=True, mode=0o755)
        except OSError as error:
            raise MachineError(f"cannot create the state directory {path}: {error.strerror}") from error

    def load_ring_seq(self) -> int:
        """Return the ring sequence number that the daemon's previous run left in the ringid file; 0 if there is none.

        Also write a higher number to the file, to reserve a range of ring ids for this run. The write detects an
        unwritable disk at startup.
        """
        data = read_file(self._ring_file, STATE_FILE_BYTES_MAX)
        if data is None:
            seq = 0
        elif len(data) == _RING_SEQ.size and _RING_SEQ.unpack(data)[0] in _RING_SEQ_PLAUSIBLE:
            (seq,) = _RING_SEQ.unpack(data)
        else:
            # Ring numbers must not repeat. They grow more slowly than the clock's milliseconds ([MEM-1]).
            seq = max(1, time.time_ns() // 1_000_000)
            self.warning = f"{self._ring_file} was damaged; ring numbers continue from {seq}, taken from the clock"
        self.store_ring_seq(stored_at_start(seq))
        return int(seq)

    def store_ring_seq(self, seq: int) -> None:
        """Write the ring sequence number `seq` durably to the ringid file. Blocks on disk IO."""
        data = _RING_SEQ.pack(seq)
        try:
            replace_file(self._ring_file, data)
        except MachineError as error:
            if (_is_full(error) or SHORTAGES.explain(error)) and self._overwrite_ring_seq(data):
                return
            raise MachineError(
                f"{error}; this node cannot join a ring until it has saved the ring sequence number to disk"
            ) from error
        with suppress(OSError):
            self._open_ring_file()

    def _open_ring_file(self) -> None:
        descriptor = os.open(self._ring_file, os.O_WRONLY | os.O_CLOEXEC | os.O_NOFOLLOW)
        self._close_ring_file()
        self._ring_descriptor, self._close_ring_file = descriptor, weakref.finalize(self, os.close, descriptor)

    def _overwrite_ring_seq(self, data: bytes) -> bool:
        """Overwrite the ringid file in place with `data`, the encoded ring sequence number. Return True on success."""
        # The fallback if no temporary file can be made. It is safe because the 8 bytes lie in one
        # sector, which a disk writes atomically.
        try:
            found = self._ring_file.stat()
            if self._ring_descriptor < 0 or not os.path.samestat(found, os.fstat(self._ring_descriptor)):
                # A replacement may have failed after its rename.
                sync_directory(self.path)
                self._open_ring_file()
            if found.st_size != len(data) or os.pwrite(self._ring_descriptor, data, 0) != len(data):
                return False
            os.fdatasync(self._ring_descriptor)
            return True
        except OSError:
            return False

    def load(self, name: str) -> bytes | None:
        """Return the content of the file `name` in the state directory, or None if it does not exist."""
        return read_file(self.path / name, STATE_FILE_BYTES_MAX)

    def store(self, name: str, data: bytes) -> None:
        """Replace the file `name` in the state directory atomically and durably. Blocks on disk IO."""
        try:
            replace_file(self.path / name, data)
        except MachineError as error:
            if not (_is_full(error) and _overwrite(self.path / name, data)):
                raise


def _overwrite(file: Path, data: bytes) -> bool:
    """Overwrite a file in place, if it keeps its size and lies in one sector. Return True on success."""
    try:
        if len(data) > _SECTOR_BYTES or file.lstat().st_size != len(data):
            return False
        # A replacement may have failed after its rename.
        sync_directory(file.parent)
        descriptor = os.open(file, os.O_WRONLY | os.O_DSYNC | os.O_CLOEXEC | os.O_NOFOLLOW)
        try:
            return os.pwrite(descriptor, data, 0) == len(data)
        finally:
            os.close(descriptor)
    except OSError:
        return False


def _is_full(error: MachineError) -> bool:
    return isinstance(error.__cause__, OSError) and error.__cause__.errno in (errno.ENOSPC, errno.EDQUOT)


def read_file(file: Path, size_max: int) -> bytes | None:
    """Return a file's content, or None if it is missing. Raise MachineError if it is unreadable or over `size_max`."""
    try:
        return read_bounded(file, size_max)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise MachineError(f"cannot read {file}: {error.strerror}") from error


def temporary_of(file: Path) -> Path:
    """Return where `replace_file` writes first. A crash can leave that file behind."""
    # Use a hidden name, because administrators use corosync.conf.new for their own drafts.
    return file.with_name(f".{file.name}.new")


def replace_file(file: Path, data: bytes, mode: int = 0o600, owner: tuple[int, int] | None = None) -> None:
    """Replace a file's content atomically and durably. Raises MachineError."""
    temporary = temporary_of(file)
    try:
        # An existing file is either left from a crash, or a symbolic link planted by someone with write access.
        temporary.unlink(missing_ok=True)
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        try:
            if os.write(descriptor, data) != len(data):
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            if owner is not None and owner != (os.geteuid(), os.getegid()):
                with suppress(PermissionError):
                    os.fchown(descriptor, *owner)
            # Set the mode explicitly, so that the umask does not apply.
            os.fchmod(descriptor, mode)
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
        temporary.rename(file)
        sync_directory(file.parent)
    except OSError as error:
        with suppress(OSError):
            # Do not leave a partial file on a full disk.
            temporary.unlink(missing_ok=True)
        raise MachineError(f"cannot write {file}: {error.strerror}") from error


def sync_directory(path: Path) -> None:
    """Fsync a directory. Raises OSError."""
    directory = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)
