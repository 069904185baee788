"""The thread pool that serves FUSE requests. It grows, up to a limit, to keep one thread free for the next request."""

import errno
import os
import signal
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from totemd.files.mount.calls import CHANGES_MAX
from totemd.files.mount.requests import Requests
from totemd.files.mount.wire import ANSWER, REQUEST, REQUEST_BYTES, WRITE
from totemd.host.shortage.failures import RETRY_S, SHORTAGES
from totemd.host.shortage.tasks import start_thread
from totemd.host.shortage.tracebacks import format_traceback

STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)

# Each commit in progress blocks one thread. This exceeds the limit on concurrent commits, to leave threads for reads.
THREADS_MAX: Final = CHANGES_MAX + 100
"""Maximum number of threads that serve FUSE requests."""

IDLE_THREADS_MAX: Final = 16

POLL_S: Final = 0.01
SWEEP_S: Final = 30.0

_served: Final = threading.local()


def who() -> tuple[int, int, int]:
    """Return the uid, gid and pid of the request that the current thread serves."""
    found: tuple[int, int, int] = _served.who
    return found


class Threads:
    """The thread pool that reads and answers the kernel's requests on the /dev/fuse descriptor of an existing mount."""

    def __init__(self, device: int, requests: Requests, log: Callable[[str, str], None]) -> None:
        self._device = device
        self._requests = requests
        self._log = log
        self._lock = threading.Lock()
        self._threads = self._idle = 0
        self._ended = threading.Event()
        requests.notify = self._notify

    def run(self) -> None:
        """Serve until the file system is unmounted, or SIGTERM, SIGINT or SIGHUP arrives."""
        # A Python handler would miss a signal that reaches a worker thread, or arrives just before the wait below.
        signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
        SHORTAGES.log = lambda text: self._log("warning", text)
        while not start_thread(self._wait_for_signal, "signals"):
            time.sleep(RETRY_S)
        while not (self._threads or self._ended.is_set()):
            with self._lock:
                self._begin_thread()
            time.sleep(POLL_S)
        while not self._ended.wait(SWEEP_S):
            with suppress(MemoryError):
                self._requests.sweep()
        # Rescue drafts first: a hanging commit can prolong the wait below until this process is killed.
        self._requests.end()
        # Finish the requests in progress. The supervisor kills this process if that takes too long.
        while self._idle < self._threads:
            time.sleep(POLL_S)

    def _wait_for_signal(self) -> None:
        signal.sigwait(STOP_SIGNALS)
        self._ended.set()

    def _notify(self, message: bytes) -> None:
        # ENOENT: the kernel has dropped the inode already.
        with suppress(FileNotFoundError):
            os.write(self._device, message)

    def _begin_thread(self) -> None:
        """During a shortage this does nothing, and requests wait for the existing threads."""
        try:
            buffer = memoryview(bytearray(REQUEST_BYTES))
        except MemoryError as error:
            SHORTAGES.explain(error)
            return
        if start_thread(lambda: self._work(buffer), "request"):
            self._threads += 1
            self._idle += 1

    def _work(self, buffer: memoryview) -> None:
        while not self._ended.is_set():
            try:
                size = os.readv(self._device, [buffer])
            except OSError as error:
                # ENOENT means that the request was withdrawn, ENODEV that the file system was unmounted.
                if SHORTAGES.explain(error):
                    time.sleep(RETRY_S)
                elif error.errno != errno.ENOENT:
                    self._ended.set()
                continue
            with self._lock:
                self._idle -= 1
                if not self._idle and self._threads < THREADS_MAX:
                    self._begin_thread()
            self._serve(buffer[:size])
            with self._lock:
                if self._idle == IDLE_THREADS_MAX:
                    self._threads -= 1
                    return
                self._idle += 1

    def _check_running(self) -> None:
        """Raise OSError (ENOTCONN) if the FUSE server is shutting down."""
        # Data written now would be neither committed nor saved locally.
        if self._ended.is_set():
            raise OSError(errno.ENOTCONN, "the shared file system is being unmounted")

    def _serve(self, request: memoryview) -> None:
        kind, number, inode, uid, gid, pid = REQUEST.unpack_from(request)
        _served.who = uid, gid, pid
        refusal = 0
        try:
            self._check_running()
            answer = self._requests.answer(kind, inode, bytes(request))
            if kind == WRITE:
                self._check_running()
        except OSError as error:
            answer, refusal = b"", error.errno or errno.EIO
        except MemoryError as shortage:
            SHORTAGES.explain(shortage)
            answer, refusal = b"", errno.ENOMEM
        except Exception as bug:
            # Without a reply, the calling process would wait forever.
            self._log("error", f"internal error in totemd while handling a FUSE request: {format_traceback(bug)}")
            answer, refusal = b"", errno.EIO
        if answer is None:
            return
        try:
            os.writev(self._device, [ANSWER.pack(ANSWER.size + len(answer), -refusal, number), answer])
        except OSError as error:
            # ENOENT and ENODEV mean that the request or the mount is gone. The next read notices an unmount.
            if error.errno not in (errno.ENOENT, errno.ENODEV):
                self._log("error", f"the kernel rejected the reply to FUSE opcode {kind}: {error.strerror}")
