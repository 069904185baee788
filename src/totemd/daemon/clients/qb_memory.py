"""Files in /dev/shm that are shared with a libqb client: ring buffers and their semaphores.

The daemon never accesses these files as mapped memory. The client owns them and can truncate them at any moment, and an
access past the end of a file would kill the daemon with SIGBUS. Checking the size first would be racy, and such files
cannot be sealed against truncation.

The daemon uses system calls instead, which are safe on a truncated file:

- Data is copied with pread(2) and pwrite(2). At worst, a read is short or a write extends the file.
- Semaphores and the read position are updated with futex(2). FUTEX_WAKE_OP changes the value atomically and wakes the
  waiters, or fails with EFAULT. Their pages are mapped, only because futex needs an address.
"""

import ctypes
import mmap
import os
import shutil
import stat
import sys
import tempfile
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from totemd.daemon.syscalls import FUTEX_NUMBER, FUTEX_STEP_MAX, futex_add, futex_clear
from totemd.errors import BadRing, MachineError
from totemd.host.access_lists import ENTER, READ, WRITE, allow_user
from totemd.host.architecture import ARCHITECTURE
from totemd.host.portability import anonymous_file
from totemd.ipc.libqb import ring
from totemd.ipc.libqb.counters import Counter
from totemd.ipc.libqb.ring import RingReader, RingWriter
from totemd.ipc.native.ports import Credentials

DIRECTORY: Final = Path("/dev/shm")
DIRECTORY_PREFIX: Final = "qb-"
BASE_NAME: Final = "qb"
DIRECTIONS: Final = ("request", "response", "event")

PAGE_SIZE = max(mmap.PAGESIZE, 16384) if ARCHITECTURE.startswith("ppc") else mmap.PAGESIZE
"""The page size in bytes to which libqb aligns its ring buffers. On PowerPC it is at least 16 KiB."""

# The bytes before the flag hold a counter that totemd does not need.
CONTROL_FLOW: Final = 4
"""The byte offset of the flow-control flag in libqb's control file, which only socket-based connections have."""

_pread: Final = os.pread
_pwrite: Final = os.pwrite

_READ_WRITE: Final = 3
_SHARED: Final = 1

_LIBC: Final = ctypes.CDLL(None, use_errno=True)
_LIBC.mmap.restype = ctypes.c_void_p
_LIBC.mmap.argtypes = [
    ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long,
]  # fmt: skip
_LIBC.munmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t]
_MAP_FAILED: Final = ctypes.c_void_p(-1).value


class SharedFile:
    """A libqb client's shared-memory file, which the daemon accesses with pread(2) and pwrite(2)."""

    __slots__ = ("descriptor",)

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor

    def read(self, offset: int, size: int) -> bytes:
        try:
            return _pread(self.descriptor, size, offset)
        except OSError as error:
            raise BadRing(f"cannot read a libqb client's shared memory: {error.strerror}") from None

    def write(self, offset: int, data: bytes) -> None:
        try:
            written = _pwrite(self.descriptor, data, offset)
        except OSError as error:
            raise BadRing(f"cannot write to a libqb client's shared memory: {error.strerror}") from None
        if written < len(data):
            raise BadRing("cannot write to a libqb client's shared memory: no space left on device")


class SharedWord:
    """A 32-bit word in a libqb ring buffer's shared-memory header, which the daemon changes atomically."""

    __slots__ = ("_page", "address")

    def __init__(self, descriptor: int, offset: int) -> None:
        """Map the word at `offset` into memory, or raise MachineError.

        `descriptor` refers to the ring buffer's header file, which must already have its full size.
        """
        page: int | None = _LIBC.mmap(None, PAGE_SIZE, _READ_WRITE, _SHARED, descriptor, offset - offset % PAGE_SIZE)
        if page is None or page == _MAP_FAILED:
            raise MachineError(f"cannot map shared memory: {os.strerror(ctypes.get_errno())}")
        self._page: int | None = page
        self.address = page + offset % PAGE_SIZE
        """The word's address for futex(2), or 0 after `close`."""

    def _add(self, amount: int) -> None:
        """Add a positive or negative `amount` in one or more atomic steps. Raises OSError."""
        while amount:
            step = max(-FUTEX_STEP_MAX, min(amount, FUTEX_STEP_MAX))
            futex_add(self.address, step)
            amount -= step

    def close(self) -> None:
        """Unmap the shared memory. The word must not be used afterwards."""
        if self._page is not None:
            _LIBC.munmap(self._page, PAGE_SIZE)
            self._page = None
            self.address = 0


class SharedSemaphore(SharedWord):
    """The semaphore in a libqb ring buffer's shared-memory header, which signals that messages are waiting."""

    __slots__ = ("_counter", "_known")

    def __init__(self, descriptor: int) -> None:
        super().__init__(descriptor, ring.SEMAPHORE)
        self._counter = Counter(SharedFile(descriptor).read, ring.SEMAPHORE)
        self._known = 0
        """A lower bound on the semaphore's value."""

    def post(self, count: int) -> None:
        self._change(count)

    def take(self, count: int) -> None:
        self._change(-count)
        self._known = max(0, self._known - count)

    def _change(self, amount: int) -> None:
        try:
            self._add(amount)
        except OSError as error:
            raise BadRing(f"cannot signal the libqb client, whose shared semaphore is gone: {error.strerror}") from None

    def value(self) -> int:
        """Return a lower bound on the number of unread messages. Only the ring buffer's reader may call this."""
        self._known = self._counter.count_since(self._known)
        return self._known


class SharedPosition(SharedWord):
    """The daemon's read position in the header of a libqb client's request ring buffer.

    With pwrite(2), the client could see a half-written position and overwrite unread requests.
    """

    __slots__ = ("_published",)

    def __init__(self, descriptor: int) -> None:
        super().__init__(descriptor, ring.READ_POSITION)
        self._published = 0

    def advance_to(self, position: int) -> None:
        try:
            if position < self._published:
                futex_clear(self.address)
                self._published = 0
            self._add(position - self._published)
        except OSError as error:
            raise BadRing(f"cannot write to a libqb client's shared memory: {error.strerror}") from None
        self._published = position


def new_semaphore(value: int = 0) -> bytes:
    """Return the bytes of a process-shared semaphore, as initialized by this host's C library."""
    memory = ctypes.create_string_buffer(ring.SEMAPHORE_SIZE)
    if _LIBC.sem_init(memory, 1, value) != 0:
        raise MachineError(f"cannot create a semaphore: {os.strerror(ctypes.get_errno())}")
    return memory.raw


def semaphores_can_be_posted() -> bool:
    """Return whether adding to a semaphore's first word is a post, also while a client sleeps on it."""
    # musl before 1.2.4 stores -1 there before it sleeps, so a post would be lost. A wait that times out leaves the
    # same mark.
    memory = ctypes.create_string_buffer(new_semaphore(), ring.SEMAPHORE_SIZE)
    long_ago = (ctypes.c_int64 * 2)(0, 0)
    _LIBC.sem_timedwait(memory, long_ago)
    ctypes.c_uint32.from_buffer(memory).value += 1
    return bool(_LIBC.sem_trywait(memory) == 0)


def check_semaphore_support() -> None:
    """Raise MachineError if the semaphores shared with libqb clients cannot be updated with futex(2) on this host."""
    if FUTEX_NUMBER < 0 or sys.byteorder != "little":
        raise MachineError(f"libqb's shared semaphores are not supported on the {ARCHITECTURE} architecture")
    try:
        _try_semaphore()
    except OSError as error:
        raise MachineError(f"cannot create shared memory: {error.strerror or error}") from None


def _try_semaphore() -> None:
    with ExitStack() as opened:
        descriptor = anonymous_file("totemd-semaphore")
        opened.callback(os.close, descriptor)
        os.ftruncate(descriptor, ring.HEADER_SIZE)
        os.pwrite(descriptor, new_semaphore(5), ring.SEMAPHORE)
        semaphore = SharedSemaphore(descriptor)
        opened.callback(semaphore.close)
        try:
            semaphore.post(1)
            semaphore.post(3)
            semaphore.take(5)
        except BadRing as error:
            raise MachineError(str(error)) from None
        found = os.pread(descriptor, ring.SEMAPHORE_SIZE, ring.SEMAPHORE)
        if found != new_semaphore(4):
            raise MachineError(
                "this host's C library uses an unknown semaphore layout, so totemd cannot signal libqb clients"
            )


class ClientDirectory:
    """A context manager for one libqb client's directory in /dev/shm.

    It removes the directory and its files on exit.
    """

    def __init__(self, owner: Credentials, descriptor: int) -> None:
        """Create the directory for the shared memory files of one libqb client connection. Raises OSError.

        `owner` identifies the client, and `descriptor` is the connection's socket.
        """
        prefix = f"{DIRECTORY_PREFIX}{os.getpid()}-{owner.pid}-{descriptor}-"
        self.path = Path(tempfile.mkdtemp(prefix=prefix, dir=DIRECTORY))
        self._owner = owner
        self._names: list[str] = []
        self._descriptors: list[int] = []
        self._identity = _identity(os.lstat(self.path))

    def make(self, name: str) -> int:
        """Create a file that the client may read and write, and return its descriptor. Raises OSError.

        The descriptor is closed when the client's directory is removed.
        """
        descriptor = os.open(self.path / name, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
        self._descriptors.append(descriptor)
        self._names.append(name)
        os.fchmod(descriptor, 0o600)
        self._grant_access(descriptor, READ | WRITE)
        return descriptor

    def grant_access(self) -> None:
        """Give a libqb client access to its directory in /dev/shm, or raise OSError.

        Call this after all files in the directory have been created.
        """
        # No one else gets access, not even the client's group, whose members could replace the files.
        self._grant_access(self.path, READ | WRITE | ENTER)

    def _grant_access(self, what: Path | int, permissions: int) -> None:
        """Give the client's user access to a file or directory, with chown or, if that is not permitted, an ACL."""
        # `permissions` applies only to the ACL, which a root client does not need.
        owner = self._owner
        if (owner.uid, owner.gid) != (os.geteuid(), os.getegid()):
            try:
                os.chown(what, owner.uid, owner.gid)
            except PermissionError:
                if owner.uid not in (0, os.geteuid()):
                    allow_user(what, owner.uid, permissions)

    def __enter__(self) -> ClientDirectory:
        return self

    def __exit__(self, *_: object) -> None:
        """Close and remove a client's shared-memory files and their directory."""
        # The client owns the directory and could have put another one at its path. In that case nothing is removed.
        for descriptor in self._descriptors:
            os.close(descriptor)
        self._descriptors.clear()
        with suppress(OSError):
            directory = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)
            try:
                if _identity(os.fstat(directory)) == self._identity:
                    for name in self._names:
                        with suppress(OSError):
                            os.unlink(name, dir_fd=directory)
                    os.rmdir(self.path)
            finally:
                os.close(directory)


class SharedMemory:
    """The shared-memory ring buffers of one libqb client: one each for requests, responses and events."""

    def __init__(self, service: str, credentials: Credentials, descriptor: int, message_max: int) -> None:
        """Create the ring buffer files in /dev/shm and give the client access to them.

        Raise MachineError if space or permissions are lacking.
        """
        self._size = ring.data_size(message_max, PAGE_SIZE)
        self._opened = ExitStack()
        try:
            self._directory = self._opened.enter_context(ClientDirectory(credentials, descriptor))
            self.directory = self._directory.path
            names = [f"{BASE_NAME}-{direction}-{service}" for direction in DIRECTIONS]
            request, response, event = map(self._make_ring, names)
            position = SharedPosition(request[0].descriptor)
            self._opened.callback(position.close)
            self._directory.grant_access()
        except OSError as error:
            self.close()
            raise MachineError(f"cannot create shared memory: {error.strerror or error}") from None
        except MachineError:
            self.close()
            raise
        self.paths = tuple(str(self.directory / name) for name in names)
        self.flow_file = request[0]
        self.requests = RingReader(*request, self._size, message_max, position)
        self.responses = RingWriter(*response, self._size)
        self.events = RingWriter(*event, self._size)

    def _make_ring(self, name: str) -> tuple[SharedFile, SharedFile, SharedSemaphore]:
        header, data = self._directory.make(f"{name}-header"), self._directory.make(f"{name}-data")
        path = str(self.directory / name)
        os.ftruncate(data, self._size)
        content = ring.new_header(self._size, f"{path}-header".encode(), f"{path}-data".encode(), new_semaphore())
        if os.pwrite(header, content, 0) < len(content):
            raise MachineError("cannot create shared memory for a libqb client: no space left on device")
        semaphore = SharedSemaphore(header)
        self._opened.callback(semaphore.close)
        return SharedFile(header), SharedFile(data), semaphore

    def close(self) -> None:
        """Unmap and close the connection's shared-memory files, and remove them with their directory."""
        self._opened.close()


def _identity(status: os.stat_result) -> tuple[int, int]:
    return status.st_dev, status.st_ino


def directory_error(needed_bytes: int) -> str:
    """Return why a new client's files would not fit into /dev/shm or could not be created, or ""."""
    with suppress(OSError):
        if os.access(DIRECTORY, os.W_OK | os.X_OK):
            space = os.statvfs(DIRECTORY)
            is_full = space.f_blocks and space.f_bavail * space.f_frsize < needed_bytes
            return f"{DIRECTORY} is full" if is_full or (space.f_files and not space.f_favail) else ""
    return f"the daemon may not write in {DIRECTORY}"


def sweep(services: frozenset[str]) -> int:
    """Remove the libqb client directories that dead daemons left in /dev/shm, and return how many were removed.

    Only directories for the given `services` are removed. Clients that still use them are told of the disconnect.
    """
    ours = {
        f"{BASE_NAME}-{direction}-{service}-{part}"
        for direction in DIRECTIONS
        for service in services
        for part in ("header", "data")
    }
    ours.update(f"{BASE_NAME}-control-{service}" for service in services)
    removed = 0
    with suppress(OSError):
        for entry in os.scandir(DIRECTORY):
            with suppress(OSError, ValueError):
                if entry.name.startswith(DIRECTORY_PREFIX) and entry.is_dir(follow_symlinks=False):
                    pid = int(entry.name.split("-", 2)[1])
                    if _is_dead(pid) and ours.issuperset(names := os.listdir(entry.path)):
                        for name in names:
                            with suppress(OSError):
                                _abandon(f"{entry.path}/{name}", entry.stat(follow_symlinks=False).st_uid)
                        shutil.rmtree(entry.path, ignore_errors=True)
                        removed += 1
    return removed


def _abandon(path: str, owner: int) -> None:
    """Tell a libqb client that its daemon has died, by writing a mark into the shared-memory file `path`.

    The file is changed only if it belongs to the uid `owner`. May raise OSError.
    """
    # The client sees the mark before its next send. The client could have replaced the file with something else, so
    # only a regular file of the user `owner` is changed.
    name = os.path.basename(path)
    if name.startswith(f"{BASE_NAME}-request-") and name.endswith("-header"):
        changes = ring.ABANDONED
    elif name.startswith(f"{BASE_NAME}-control-"):
        changes = ((CONTROL_FLOW, bytes(4)),)
    else:
        return
    descriptor = os.open(path, os.O_RDWR | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        status = os.fstat(descriptor)
        if stat.S_ISREG(status.st_mode) and status.st_nlink == 1 and status.st_uid == owner:
            for offset, data in changes:
                os.pwrite(descriptor, data, offset)
    finally:
        os.close(descriptor)


def _is_dead(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return True
    except OSError, OverflowError:
        # Anyone can create a directory whose name contains an invalid pid.
        pass
    return False
