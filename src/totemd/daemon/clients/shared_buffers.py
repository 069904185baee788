"""Files in /dev/shm that libcpg clients create for zero-copy multicasts.

The client supplies the path, so it is untrusted. Only files directly in /dev/shm with libcpg's prefix are opened,
symbolic links are not followed, and the file must belong to the client and have no other hard link. It is read with
pread(2) instead of being mapped, because a client could kill the daemon (SIGBUS) by truncating a mapped file.
"""

import errno
import os
import stat
from contextlib import suppress
from typing import Final

from totemd.errors import Code, ServiceError
from totemd.host.portability import O_PATH
from totemd.ipc.native.ports import Credentials
from totemd.limits import MESSAGE_SIZE_MAX

DIRECTORY: Final = "/dev/shm"
PREFIX: Final = b"corosync_zerocopy-"
OPEN_MAX: Final = 128
"""Maximum number of zero-copy multicast buffers that all libcpg clients together may have open.

Each needs a file descriptor.
"""
SIZE_MAX: Final = MESSAGE_SIZE_MAX + 65536
"""Maximum size in bytes of a client's zero-copy buffer: the largest message plus its headers."""

_NOT_A_FILE: Final = (errno.ELOOP, errno.ENXIO, errno.ENAMETOOLONG)


class FileBuffers:
    """The open zero-copy buffer files of all libcpg clients. Implements `ipc.native.ports.SharedBuffers`."""

    def __init__(self, directory: str = DIRECTORY) -> None:
        self._directory = directory
        self._open: set[FileBuffer] = set()

    def __len__(self) -> int:
        return len(self._open)

    def open(self, path: bytes, size_bytes: int, owner: Credentials) -> FileBuffer:
        """Open and unlink the file that a client created as a zero-copy buffer. It must hold at least `size_bytes`."""
        name = self._name(path)
        if size_bytes > SIZE_MAX:
            raise ServiceError(
                Code.INVALID_PARAM, f"zero-copy buffer too large: {size_bytes} bytes, at most {SIZE_MAX} are allowed"
            )
        try:
            directory = os.open(self._directory, O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        except OSError as error:
            raise _service_error(error) from None
        try:
            return self._open_in(directory, name, size_bytes, owner)
        finally:
            os.close(directory)

    def forget(self, buffer: FileBuffer) -> None:
        """Unregister a libcpg client's zero-copy buffer once it is closed.

        The daemon keeps only a limited number of these buffers open, so this makes room for another.
        """
        self._open.discard(buffer)

    def _name(self, path: bytes) -> bytes:
        directory, _, name = path.rpartition(b"/")
        if directory != os.fsencode(self._directory) or not name.startswith(PREFIX) or b"\0" in name:
            raise ServiceError(
                Code.INVALID_PARAM, f"invalid zero-copy buffer path: expected {self._directory}/{PREFIX.decode()}*"
            )
        return name

    def _open_in(self, directory: int, name: bytes, size_bytes: int, owner: Credentials) -> FileBuffer:
        # O_NONBLOCK keeps a FIFO from blocking the daemon.
        flags = os.O_RDWR | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
        try:
            descriptor = os.open(name, flags, dir_fd=directory)
        except OSError as error:
            raise _service_error(error) from None
        try:
            _check(os.fstat(descriptor), size_bytes, owner)
            with suppress(OSError):
                os.unlink(name, dir_fd=directory)
            if len(self._open) >= OPEN_MAX:
                raise ServiceError(Code.NO_RESOURCES, f"too many open zero-copy buffers: the limit is {OPEN_MAX}")
        except ServiceError:
            os.close(descriptor)
            raise
        buffer = FileBuffer(descriptor, size_bytes, self)
        self._open.add(buffer)
        return buffer


class FileBuffer:
    """One libcpg client's zero-copy buffer: a file in /dev/shm that is open but already unlinked.

    Implements `ipc.native.ports.SharedBuffer`.
    """

    def __init__(self, descriptor: int, size_bytes: int, buffers: FileBuffers) -> None:
        self._descriptor = descriptor
        self._size_bytes = size_bytes
        self._buffers = buffers
        self._closed = False

    def read(self, offset: int, size_bytes: int) -> bytes:
        """Read up to `size_bytes` at `offset`. Fewer bytes are returned if the buffer or its file ends before that."""
        count = min(size_bytes, self._size_bytes - offset)
        if count <= 0:
            return b""
        try:
            return os.pread(self._descriptor, count, offset)
        except OSError as error:
            raise _service_error(error) from None

    def write(self, offset: int, data: bytes) -> None:
        try:
            os.pwrite(self._descriptor, data, offset)
        except OSError as error:
            raise _service_error(error) from None

    def close(self) -> None:
        """Close the buffer. This is idempotent."""
        if not self._closed:
            self._closed = True
            os.close(self._descriptor)
            self._buffers.forget(self)


def _check(status: os.stat_result, size_bytes: int, owner: Credentials) -> None:
    if not stat.S_ISREG(status.st_mode) or status.st_nlink != 1 or status.st_uid != owner.uid:
        raise ServiceError(Code.ACCESS, f"the zero-copy buffer is not a file owned by user {owner.uid}")
    if status.st_size < size_bytes:
        raise ServiceError(
            Code.INVALID_PARAM, f"zero-copy buffer file too short: {status.st_size} bytes, expected {size_bytes}"
        )


def _service_error(error: OSError) -> ServiceError:
    code = Code.NO_RESOURCES
    if isinstance(error, PermissionError):
        code = Code.ACCESS
    elif isinstance(error, FileNotFoundError | IsADirectoryError) or error.errno in _NOT_A_FILE:
        code = Code.INVALID_PARAM
    return ServiceError(code, f"cannot use the client's zero-copy buffer file: {error.strerror}")
