"""The disk worker: runs blocking writes through the kernel's asynchronous IO or in a thread."""

from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from resource import getrusage
from threading import Thread
from typing import Final, TypeAlias

from totemd.files.store.kernel_writes import KernelWrites
from totemd.host.portability import RUSAGE_THREAD, Wakeup

Job: TypeAlias = Callable[[], int]

BLOCKED_SUBMITS_MAX: Final = 8
"""The number of consecutive blocking io_submit(2) calls after which writes go to the worker thread instead.

Submissions do block on some file systems.
"""

AGAIN_AFTER: Final = 16
AGAIN_AFTER_MAX: Final = 1 << 16
"""Initial and maximum number of writes done in the worker thread before asynchronous IO is tried again.

The number doubles after each failed attempt. Retrying matters because under load even a fast disk can seem to block.
"""


class DiskWorker:
    """The disk worker, which runs one write at a time in the background.

    The descriptor `bell` becomes readable on completion; the caller must then call `end`.
    """

    def __init__(self) -> None:
        self._wakeup = Wakeup()
        self.bell = self._wakeup.descriptor
        self._aio: KernelWrites | None = None
        if self._wakeup.is_eventfd:
            with suppress(OSError):
                self._aio = KernelWrites(self.bell)
        self._uses_aio = False
        """Whether the current job is run by the kernel rather than the thread."""
        self._blocked_submits = 0
        """The number of consecutive io_submit(2) calls that have blocked."""
        self._bypassed_writes = 0
        self._retry_after = AGAIN_AFTER
        """The number of writes that have bypassed asynchronous IO, and the number after which it is retried."""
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
        """Run a job in the thread."""
        self._jobs.put(job)

    def write(self, file: int, address: int, size: int, place: int) -> bool:
        """Start an asynchronous write of the memory at `address`. Return False if it was not started.

        The memory must not change until the write ends. The kernel starts at once, whereas a thread would wait for the
        GIL.
        """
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
        """Return the job's result or the number of bytes written. If the job has failed, raise its exception."""
        self._wakeup.clear()
        if self._uses_aio and self._aio is not None:
            self._uses_aio = False
            return self._aio.end()
        if isinstance(self._result, BaseException):
            raise self._result
        return self._result

    def close(self) -> None:
        """Wait for the current job, and shut down."""
        if self._aio is not None:
            self._aio.close()
        self._jobs.put(None)
        self._thread.join()
        self._wakeup.close()
