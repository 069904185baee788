"""Features that a Python build, its C library or the kernel may lack, each with a fallback.

CPython leaves out whatever the headers lacked when it was built: conda-forge's builds have no `os.memfd_create` and no
`os.RWF_DSYNC`. Old kernels and seccomp filters refuse calls that Python does have. The optional names are
listed in tests/lab/optional_features.py, and a test checks that other modules do not depend on them.
"""

import ctypes
import errno
import fcntl
import mmap
import os
import resource
import struct
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.host.architecture import IOCTL_READ, IOCTL_WRITE

O_DIRECT: Final[int] = getattr(os, "O_DIRECT", 0)
O_PATH: Final[int] = getattr(os, "O_PATH", os.O_RDONLY)

# These numbers are part of the kernel's interface.
_FS_IOC_GETFLAGS: Final = IOCTL_READ | 0x6601 | struct.calcsize("l") << 16
_FS_IOC_SETFLAGS: Final = IOCTL_WRITE | 0x6602 | struct.calcsize("l") << 16
_FS_IMMUTABLE_FL: Final = 0x10
CLOCK_BOOTTIME: Final[int] = getattr(time, "CLOCK_BOOTTIME", 7)
CLOCK_MONOTONIC_RAW: Final[int] = getattr(time, "CLOCK_MONOTONIC_RAW", 4)
F_OFD_GETLK: Final[int] = getattr(fcntl, "F_OFD_GETLK", 36)
MADV_HUGEPAGE: Final[int] = getattr(mmap, "MADV_HUGEPAGE", 14)
RUSAGE_THREAD: Final[int] = getattr(resource, "RUSAGE_THREAD", 1)
RWF_DSYNC: Final[int] = getattr(os, "RWF_DSYNC", 2)

_UNSUPPORTED: Final = frozenset({errno.ENOSYS, errno.EOPNOTSUPP, errno.EPERM})
"""Errors from a system call that the kernel lacks or a seccomp filter denies."""

_SHARED_MEMORY: Final = "/dev/shm"
_ONE: Final = (1).to_bytes(8, sys.byteorder)

_C_LIBRARY: Final = ctypes.CDLL(None, use_errno=True)


def system_result(name: str, *arguments: object) -> int:
    """Call a function of the C library that returns a size or a descriptor. Raises OSError."""
    result: int = getattr(_C_LIBRARY, name)(*arguments)
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return result


def system_call(name: str, *arguments: object) -> None:
    """Call a function of the C library that returns 0 on success. Raises OSError."""
    # posix_spawnp returns its error instead of setting errno.
    if number := system_result(name, *arguments):
        raise OSError(number, os.strerror(number))


def anonymous_file(name: str, *, sealable: bool = False) -> int:
    """Open an empty file that has no path, in memory if possible, and return its descriptor. Raises OSError."""
    with suppress(AttributeError, OSError):
        return os.memfd_create(name, os.MFD_CLOEXEC | os.MFD_ALLOW_SEALING * sealable)
    # Imported here: it would slow down every start.
    import tempfile

    directory = _SHARED_MEMORY if os.access(_SHARED_MEMORY, os.W_OK) else None
    descriptor, path = tempfile.mkstemp(prefix=name, dir=directory)
    os.unlink(path)
    return descriptor


def stop_growth(descriptor: int) -> None:
    """Keep all processes from extending a sealable `anonymous_file`, where that is possible."""
    with suppress(AttributeError, OSError):
        fcntl.fcntl(descriptor, fcntl.F_ADD_SEALS, fcntl.F_SEAL_GROW)


def write_durably(descriptor: int, data: memoryview, offset: int) -> int:
    """Write `data`, wait until it is on the disk, and return the number of bytes written. Raises OSError."""
    try:
        return os.pwritev(descriptor, [data], offset, RWF_DSYNC)
    except (AttributeError, NotImplementedError):
        pass
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise
    written = os.pwrite(descriptor, data, offset)
    os.fdatasync(descriptor)
    return written


def set_attribute(file: Path | int, name: str, value: bytes) -> None:
    """Set an extended attribute. Raises OSError, with EOPNOTSUPP if this Python lacks `os.setxattr`."""
    if not hasattr(os, "setxattr"):
        raise OSError(errno.EOPNOTSUPP, "this Python cannot set extended attributes: it was built without os.setxattr")
    os.setxattr(file, name, value)


def drop_cached_pages(descriptor: int) -> None:
    """Make the next read of a file go to the disk. Do nothing if this Python lacks `os.posix_fadvise`."""
    with suppress(AttributeError):
        os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)


def require_attribute(path: str, name: str) -> None:
    """Raise OSError unless a file has this extended attribute."""
    system_result("getxattr", os.fsencode(path), name.encode(), None, ctypes.c_size_t(0))


class Wakeup:
    """A file descriptor for waking an event loop: an eventfd, or a pipe where eventfd is unavailable."""

    def __init__(self) -> None:
        try:
            self.descriptor = self._writing = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        except (AttributeError, OSError):
            self.descriptor, self._writing = os.pipe()
            os.set_blocking(self.descriptor, False)
            os.set_blocking(self._writing, False)

    @property
    def is_eventfd(self) -> bool:
        """Whether the wake-up descriptor is an eventfd rather than a pipe."""
        # This matters to callers that ask the kernel to signal the descriptor, which works only with an eventfd.
        return self.descriptor == self._writing

    def set(self) -> None:
        """Wake the event loop by making the file descriptor readable. Any thread may call this."""
        try:
            os.write(self._writing, _ONE)
        except BlockingIOError:
            # A full pipe is readable already.
            return

    def clear(self) -> None:
        """Consume pending wake-ups. Raise BlockingIOError if there are none."""
        os.read(self.descriptor, 8 if self.is_eventfd else 1 << 20)

    def close(self) -> None:
        """Close the eventfd, or both ends of the pipe."""
        for descriptor in {self.descriptor, self._writing}:
            os.close(descriptor)


def _inode_flags(descriptor: int) -> int:
    return int(struct.unpack_from("I", fcntl.ioctl(descriptor, _FS_IOC_GETFLAGS, bytes(8)))[0])


def is_immutable(descriptor: int) -> bool:
    return bool(_inode_flags(descriptor) & _FS_IMMUTABLE_FL)


def set_immutable(descriptor: int, *, immutable: bool) -> None:
    """Do as `chattr +i` or `-i` does. Raises OSError, also if the file system lacks the flag."""
    flags = _inode_flags(descriptor)
    if bool(flags & _FS_IMMUTABLE_FL) != immutable:
        fcntl.ioctl(descriptor, _FS_IOC_SETFLAGS, struct.pack("I4x", flags ^ _FS_IMMUTABLE_FL))
