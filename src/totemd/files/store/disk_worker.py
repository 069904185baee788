"""Who waits for the disk, so that nobody else has to: the kernel, or a thread."""

from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from resource import getrusage
from threading import Thread
from typing import Final, TypeAlias

from totemd.files.store.kernel_writes import KernelWrites
from totemd.host.portability import RUSAGE_THREAD, Wakeup

Job: TypeAlias = Callable[[], int]

SLEEPS_MAX: Final = 8
"""Some file systems write first and return then. After so many times the thread waits for them."""

AGAIN_AFTER: Final = 16
AGAIN_AFTER_MAX: Final = 1 << 16
"""After so many writes the kernel is tried again, then after twice as many: under load a quick disk looks alike."""


class Helper:
    """Does one thing at a time. `bell` can be read when that has come to its end, and then `end` has to be called."""

    def __init__(self) -> None:
        self._wakeup = Wakeup()
        self.bell = self._wakeup.descriptor
        self._writes: KernelWrites | None = None
        if self._wakeup.is_eventfd:
            with suppress(OSError):
                self._writes = KernelWrites(self.bell)
        self._is_kernels = False
        """Whether it is at work, and not the thread."""
        self._sleeps = 0
        """So many times, one after the other, the kernel has kept us waiting."""
        self._passed_over = 0
        self._again_after = AGAIN_AFTER
        """How many writes it was not given since, and is not to be."""
        self._jobs: SimpleQueue[Job | None] = SimpleQueue()
        self._done: int | BaseException = 0
        self._thread = Thread(target=self._work, name="disk", daemon=True)
        self._thread.start()

    def _work(self) -> None:
        while (job := self._jobs.get()) is not None:
            try:
                self._done = job()
            except BaseException as error:
                self._done = error
            self._wakeup.set()

    def begin(self, job: Job) -> None:
        """Have the thread do it."""
        self._jobs.put(job)

    def write(self, file: int, address: int, size: int, place: int) -> bool:
        """Have the kernel write what is at that address in memory, which has to stay as it is until the end. It begins
        at once, while a thread would wait for Python's lock. False: it takes none."""
        if self._writes is None:
            return False
        if self._sleeps < SLEEPS_MAX:
            self._again_after = AGAIN_AFTER
        elif self._passed_over < self._again_after:
            self._passed_over += 1
            return False
        else:
            self._passed_over, self._again_after = 0, min(2 * self._again_after, AGAIN_AFTER_MAX)
        before = getrusage(RUSAGE_THREAD).ru_nvcsw
        try:
            self._is_kernels = self._writes.begin(file, address, size, place)
        except OSError:
            self._is_kernels = False
        self._sleeps = self._sleeps + 1 if getrusage(RUSAGE_THREAD).ru_nvcsw > before else 0
        return self._is_kernels

    def end(self) -> int:
        """What the job gave, or how many bytes were written; raises what it has raised."""
        self._wakeup.clear()
        if self._is_kernels and self._writes is not None:
            self._is_kernels = False
            return self._writes.end()
        if isinstance(self._done, BaseException):
            raise self._done
        return self._done

    def close(self) -> None:
        """End it all, after what is being done."""
        if self._writes is not None:
            self._writes.close()
        self._jobs.put(None)
        self._thread.join()
        self._wakeup.close()
