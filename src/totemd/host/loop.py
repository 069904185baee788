"""The event loop underneath trio: the daemon sleeps in one epoll and handles datagrams and requests immediately.

trio calls its instruments before it sleeps. This instrument makes the `driver` sleep instead, in an epoll that holds
the ring's sockets, the clients' sockets and trio's own epoll. Ring and client events are handled there without waking a
task. trio gets its turn as soon as it has work: its epoll is readable, a timer is due, or a handler made a task
runnable. Only the next deadline limits the sleep, so an idle daemon does not wake up.
"""

import select
from contextlib import suppress
from pathlib import Path
from typing import Final, Protocol

import trio

from totemd.host.portability import Wakeup

FALLBACK_POLL_S: Final = 0.005
"""The longest that the daemon sleeps in its own epoll if trio's epoll descriptor cannot be found. It cannot see trio's
IO events in that case, so it must return to trio regularly."""


class EventDriver(Protocol):
    """The interface of the object that waits for and handles IO events while trio is idle: the daemon's `Driver`, or
    its equivalent in another process."""

    trio_wanted: bool
    """Whether a trio task has become runnable, so that `serve` must return control to trio."""
    trio_descriptor: int
    """The file descriptor of trio's epoll if it is nested in this object's epoll, else -1."""

    def serve(self, timeout: float) -> None:
        """Handle IO events until trio has work to do, or for at most `timeout` seconds."""


class Loop(trio.abc.Instrument):
    """A trio instrument that runs the daemon's own epoll loop whenever trio would sleep. Use at most one per
    `trio.run`.
    """

    def __init__(self, driver: EventDriver, epoll: select.epoll) -> None:
        """Create an instrument that lets `driver` wait for events while trio is idle. `epoll` is the epoll that it
        waits on."""
        self._driver = driver
        self._epoll = epoll
        self._wakeup: Wakeup
        """The descriptor used to wake trio, or to keep it from sleeping. It exists only while `run` is running."""
        self._failure: BaseException | None = None

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled. Exceptions from handlers are re-raised here."""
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
        """Make the driver yield to trio, so that a task woken by a handler does not wait."""
        self._driver.trio_wanted = True

    def before_io_wait(self, timeout: float) -> None:
        """Let the driver wait for and handle events for up to `timeout` seconds, the time for which trio was about to
        sleep."""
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
    """Return the descriptor of this process's epoll that watches `descriptor`, found through proc(5), or -1."""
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
