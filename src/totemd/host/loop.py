"""Runs trio, and integrates the daemon's own epoll loop with it, so that packets and requests need no task switch.

Whenever trio is about to sleep, a hook runs the daemon's loop instead. That loop waits on the ring's sockets, the
clients' sockets and trio's own epoll. It returns as soon as trio has IO, a due timer or a runnable task. There is no
periodic polling, so an idle daemon sleeps until its next timer.
"""

import select
import signal
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, Protocol

import trio

from totemd.host.portability import Wakeup

FALLBACK_POLL_S: Final = 0.005
"""The most seconds that the daemon's own epoll loop runs before it lets trio, which shares its thread, check for IO.

Normally the loop notices such IO by watching trio's epoll descriptor. This limit applies only if it cannot.
"""


def run_trio[*Ts, T](main: Callable[[*Ts], Awaitable[T]], *arguments: *Ts, clock: trio.abc.Clock | None = None) -> T:
    """Like `trio.run`, but a signal during trio's shutdown prints no traceback."""

    async def run() -> T:
        try:
            return await main(*arguments)
        finally:
            # trio closes this socket before it unregisters it.
            if threading.current_thread() is threading.main_thread():
                signal.set_wakeup_fd(-1)

    return trio.run(run, clock=clock)


class EventDriver(Protocol):
    """The interface of an event loop that waits for and handles IO while trio's tasks are idle."""

    trio_wanted: bool
    """Whether a trio task has become runnable, so that `serve` must return control to trio."""
    trio_descriptor: int
    """The file descriptor of trio's own epoll, which this loop polls to notice IO for trio's tasks; -1 if unknown."""

    def serve(self, timeout: float) -> None:
        """Handle IO events until trio has work to do, or for at most `timeout` seconds."""


class Loop(trio.abc.Instrument):
    """A trio instrument that runs the daemon's own epoll loop whenever trio would sleep. Use at most one per
    `trio.run`.
    """

    def __init__(self, driver: EventDriver, epoll: select.epoll) -> None:
        """Prepare to run a second event loop, `driver`, in trio's thread whenever trio is idle.

        `epoll` is the epoll object on which `driver` waits for IO.
        """
        self._driver = driver
        self._epoll = epoll
        self._wakeup: Wakeup
        """The eventfd or pipe with which the daemon's epoll loop wakes trio.

        It exists only while that loop is running.
        """
        self._failure: BaseException | None = None

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the daemon's epoll loop whenever trio is idle, until cancelled.

        Exceptions in that loop are re-raised here.
        """
        self._wakeup = Wakeup()
        try:
            async with trio.open_nursery() as nursery:
                await nursery.start(self._handle_wakeups)
                self._driver.trio_descriptor = watching_epoll(self._wakeup.descriptor)
                if self._driver.trio_descriptor >= 0:
                    self._epoll.register(self._driver.trio_descriptor, select.EPOLLIN)
                trio.lowlevel.add_instrument(self)
                task_status.started()
        finally:
            self._end()

    def _end(self) -> None:
        with suppress(KeyError):
            trio.lowlevel.remove_instrument(self)
        if self._driver.trio_descriptor >= 0:
            self._epoll.unregister(self._driver.trio_descriptor)
        self._wakeup.close()

    async def _handle_wakeups(self, task_status: trio.TaskStatus[None]) -> None:
        task_status.started()
        while True:
            await trio.lowlevel.wait_readable(self._wakeup.descriptor)
            self._wakeup.clear()
            if self._failure is not None:
                raise self._failure

    # Instrument hooks, called by trio

    def task_scheduled(self, task: trio.lowlevel.Task) -> None:
        """Tell the daemon's epoll loop to return to trio, because a trio task has become runnable."""
        self._driver.trio_wanted = True

    def before_io_wait(self, timeout: float) -> None:
        """Run the daemon's epoll loop for up to `timeout` seconds. trio calls this hook just before it would sleep."""
        if self._failure is not None:
            return
        try:
            if self._driver.trio_descriptor < 0:
                timeout = min(timeout, FALLBACK_POLL_S)
            self._driver.serve(timeout)
            if timeout > 0:
                # Keep trio from sleeping now. It could do so even if its epoll was readable, because a socket that was
                # writable may have filled up since.
                self._wakeup.set()
        except BaseException as error:
            # trio would only log the exception and disable this instrument.
            self._failure = error
            self._wakeup.set()


def watching_epoll(descriptor: int) -> int:
    """Find the epoll instance in this process that watches `descriptor`, by searching /proc.

    Return the epoll's file descriptor, or -1 if none is found.
    """
    try:
        entries = list(Path("/proc/self/fdinfo").iterdir())
    except OSError:
        return -1
    for entry in entries:
        # The descriptor used for the directory listing is already closed.
        with suppress(OSError):
            for line in entry.read_text().splitlines():
                words = line.split()
                if len(words) > 1 and words[0] == "tfd:" and words[1] == str(descriptor):
                    return int(entry.name)
    return -1
