"""mfusepy, which speaks with the kernel through libfuse: what it leaves out, and how it is used here.

The loop over the kernel's requests is our own: the library tells nobody what the kernel has asked for, and that has to
be known where an open file loses its name (`Operations.rename`).
"""

import ctypes
import errno
import signal
import threading
import time
from typing import Any, Final

import mfusepy

from totemd.filestore.mount_calls import CHANGES_MAX
from totemd.filestore.mount_operations import ATTRIBUTES_S, Operations

THREADS_MAX: Final = CHANGES_MAX + 100
"""Each serves one request at a time, and waits with it. There is always one for who only reads."""

IDLE_THREADS_MAX: Final = 16

UTIME_NOW: Final = (1 << 30) - 1
UTIME_OMIT: Final = (1 << 30) - 2
"""Instead of nanoseconds; see utimensat(2)."""

_HEAD_BYTES: Final = 40
"""In front of each request of the kernel; the kind is the second number in it."""

_NAMES_BYTES: Final = 1024
"""Of a request that is about names: there are two at most."""

POLL_S: Final = 0.01

_served = threading.local()


class _Buffer(ctypes.Structure):
    """A request, as fuse_session_receive_buf has it; a later library has more of it."""

    _fields_ = (
        ("size", ctypes.c_size_t),
        ("flags", ctypes.c_int),
        ("mem", ctypes.c_void_p),
        ("fd", ctypes.c_int),
        ("pos", ctypes.c_int64),
        ("reserved", ctypes.c_uint64 * 4),
    )


class _Arguments(ctypes.Structure):
    _fields_ = (("argc", ctypes.c_int), ("argv", ctypes.POINTER(ctypes.c_char_p)), ("allocated", ctypes.c_int))


def who() -> tuple[int, int, int]:
    """User, group and process whose request this thread serves."""
    found: tuple[int, int, int] = _served.who or mfusepy.fuse_get_context()
    _served.who = found
    return found


def asked() -> tuple[int, bytes]:
    """What the kernel has asked of this thread: the kind of the request, and the bytes with the names in it."""
    found: tuple[int, bytes] = _served.request
    return found


def serve(operations: Operations, device: int) -> None:
    """Answer the kernel on this descriptor of /dev/fuse, which is mounted already, until that ends."""
    mfusepy.fuse_main_real = _serve
    _Fuse(
        operations,
        f"/dev/fd/{device}",
        # Reads come here and not from the kernel's memory, and each name is looked up each time.
        direct_io=True,
        entry_timeout=0,
        negative_timeout=0,
        attr_timeout=ATTRIBUTES_S,
        use_ino=True,
    )


def _serve(count: int, words: Any, operations: Any, size: int, data: object) -> int:
    """In the place of the library's function of that name. The last word is where it is mounted."""
    library = mfusepy._libfuse
    library.fuse_new.restype = library.fuse_get_session.restype = ctypes.c_void_p
    arguments = _Arguments(count - 1, ctypes.cast(words, ctypes.POINTER(ctypes.c_char_p)), 0)
    made = library.fuse_new(ctypes.byref(arguments), operations, ctypes.c_size_t(size), None)
    if not made or library.fuse_mount(ctypes.c_void_p(made), words[count - 1]):
        return 1
    _Loop(library, ctypes.c_void_p(library.fuse_get_session(ctypes.c_void_p(made)))).run()
    return 0


class _Loop:
    """Threads that take requests: always one more than there are requests, up to THREADS_MAX."""

    def __init__(self, library: Any, session: ctypes.c_void_p) -> None:
        self._library = library
        self._session = session
        self._lock = threading.Lock()
        self._threads = self._idle = 0
        self._ended = threading.Event()

    def run(self) -> None:
        """Until somebody unmounts it, or SIGTERM or SIGINT comes."""
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number, lambda *_: self._ended.set())
        self._begin_thread()
        self._ended.wait()
        # What is under way is answered yet; whoever has started this process is not patient for ever.
        while self._idle < self._threads:
            time.sleep(POLL_S)

    def _begin_thread(self) -> None:
        self._threads += 1
        self._idle += 1
        threading.Thread(target=self._work, daemon=True).start()

    def _work(self) -> None:
        buffer = _Buffer()
        while not self._ended.is_set():
            size = self._library.fuse_session_receive_buf(self._session, ctypes.byref(buffer))
            if size in (-errno.EINTR, -errno.EAGAIN):
                continue
            if size <= 0:
                self._ended.set()
                break
            with self._lock:
                self._idle -= 1
                if not self._idle and self._threads < THREADS_MAX:
                    self._begin_thread()
            # What is long is in a pipe, and has no names.
            head = ctypes.string_at(buffer.mem, min(size, _NAMES_BYTES)) if buffer.mem and not buffer.flags else b""
            _served.request = int.from_bytes(head[4:8], "little"), head[_HEAD_BYTES:]
            _served.who = None
            self._library.fuse_session_process_buf(self._session, ctypes.byref(buffer))
            with self._lock:
                self._idle += 1
                if self._idle > IDLE_THREADS_MAX:
                    break
        with self._lock:
            self._idle -= 1
            self._threads -= 1
        ctypes.CDLL(None).free(ctypes.c_void_p(buffer.mem))


class _Fuse(mfusepy.FUSE):  # type: ignore[misc]
    """With the arguments that mfusepy keeps to itself."""

    def getattr_fuse_3(self, path: bytes | None, into: Any, file: Any) -> None:
        """Without a look at each name, whether `struct stat` has such a field: most requests are these."""
        given = self.operations.getattr(path and self._decoded(path), file.contents.fh if file else None)
        # The library has cleared it.
        found = into.contents
        found.st_ino, found.st_mode, found.st_nlink = given.ident, given.mode, given.links
        found.st_uid, found.st_gid = given.uid, given.gid
        found.st_size, found.st_blocks = given.size, -(-given.size // 512)
        found.st_atimespec = found.st_mtimespec = found.st_ctimespec = mfusepy.c_timespec(*divmod(given.time_ns, 10**9))

    def rename_fuse_3(self, old: bytes, new: bytes, flags: int) -> Any:
        """With its flags: else a file that must not be replaced would be."""
        return self.operations.rename(self._decoded(old), self._decoded(new), flags)

    def truncate_fuse_3(self, path: bytes | None, length: int, file: Any) -> Any:
        """With the open file that is meant."""
        return self.ftruncate(path, length, file)

    def utimens_fuse_3(self, path: bytes, times: Any, file: Any) -> Any:
        """With "now" and "not that one" as the kernel says them."""
        wanted = times.contents.modtime
        if wanted.tv_nsec == UTIME_OMIT:
            return 0
        now = wanted.tv_nsec == UTIME_NOW
        return self.operations.utimens(
            self._decoded(path), time.time_ns() if now else wanted.tv_sec * 10**9 + wanted.tv_nsec
        )

    def _decoded(self, path: bytes) -> str:
        return path.decode(self.encoding, self.errors)
