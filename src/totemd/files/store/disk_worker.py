"""Runs disk writes in the background, with Linux asynchronous IO or in a worker thread."""

from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from resource import getrusage
from threading import Thread
from typing import Final

from totemd.files.store.kernel_writes import KernelWrites
from totemd.host.portability import RUSAGE_THREAD, Wakeup

type Job = Callable[[], int]

BLOCKED_SUBMITS_MAX: Final = 8
"""After this many io_submit(2) calls in a row have blocked, disk writes switch to a worker thread.

On some file systems, io_submit(2) is not really asynchronous.
"""

# The thread takes over when asynchronous IO blocks. That may be temporary: under load even a fast disk can seem to
# block.
AGAIN_AFTER: Final = 16
"""The initial number of disk writes to do in the fallback thread before asynchronous IO is tried again.

The thread is used when Linux asynchronous IO turns out to block. The number grows if that keeps happening.
"""
# The number doubles up to this limit each time asynchronous IO turns out to block.
AGAIN_AFTER_MAX: Final = 1 << 16
"""The maximum number of disk writes to do in the fallback thread before Linux asynchronous IO is tried again."""


class DiskWorker:
    """Runs one disk write at a time in the background, with Linux asynchronous IO or in a thread.

    The file descriptor `bell` becomes readable when the write has finished. The caller then gets the result from `end`.
    """

    def __init__(self) -> None:
        self._wakeup = Wakeup()
        self.bell = self._wakeup.descriptor
        self._aio: KernelWrites | None = None
        if self._wakeup.is_eventfd:
            with suppress(OSError):
                self._aio = KernelWrites(self.bell)
        self._uses_aio = False
        """Whether the disk write in progress uses Linux asynchronous IO rather than the worker thread."""
        self._blocked_submits = 0
        """The number of consecutive io_submit(2) calls that have blocked."""
        self._bypassed_writes = 0
        """The number of disk writes done in the worker thread since asynchronous IO was last tried."""
        self._retry_after = AGAIN_AFTER
        """The number of disk writes to do in the worker thread before asynchronous IO is tried again."""
        self._jobs: SimpleQueue[Job | None] = SimpleQueue()
        self._result: int | BaseException = 0
        self._thread = Thread(target=self._work, name="disk", daemon=True)
        self._thread.start()

    def _work(self) -> None:
        while (job := self._jobs.get()) is not None:
            try:
                self._result = job()
            except BaseException as error:
                self._result = error
            self._wakeup.set()

    def begin(self, job: Job) -> None:
        """Start running `job`, a blocking disk write, in the worker thread."""
        self._jobs.put(job)

    def write(self, file: int, address: int, size: int, place: int) -> bool:
        """Start a file write with Linux asynchronous IO, and return whether it could be started.

        `size` bytes are written from the memory at `address` to the file offset `place`. That memory must not change
        until the write ends.
        """
        # Such a write starts sooner than one in a thread, which must wait for the GIL.
        if self._aio is None:
            return False
        if self._blocked_submits < BLOCKED_SUBMITS_MAX:
            self._retry_after = AGAIN_AFTER
        elif self._bypassed_writes < self._retry_after:
            self._bypassed_writes += 1
            return False
        else:
            self._bypassed_writes, self._retry_after = 0, min(2 * self._retry_after, AGAIN_AFTER_MAX)
        before = getrusage(RUSAGE_THREAD).ru_nvcsw
        try:
            self._uses_aio = self._aio.begin(file, address, size, place)
        except OSError:
            self._uses_aio = False
        self._blocked_submits = self._blocked_submits + 1 if getrusage(RUSAGE_THREAD).ru_nvcsw > before else 0
        return self._uses_aio

    def end(self) -> int:
        """Return the byte count of the background write that has just finished, or raise its exception if it failed."""
        self._wakeup.clear()
        if self._uses_aio and self._aio is not None:
            self._uses_aio = False
            return self._aio.end()
        if isinstance(self._result, BaseException):
            raise self._result
        return self._result

    def close(self) -> None:
        """Wait for any disk write in progress, and stop the worker thread."""
        if self._aio is not None:
            self._aio.close()
        self._jobs.put(None)
        self._thread.join()
        self._wakeup.close()
