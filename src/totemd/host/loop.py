"""The loop under trio: the daemon sleeps in one epoll, and handles datagrams and requests at once.

trio asks its instruments before it goes to sleep; this one has the `driver` sleep in its place, in an epoll that holds
the ring's sockets, the clients' and trio's own epoll. What concerns the ring or a client is handled there, without a
task being woken; as soon as trio has something to do (its epoll is readable, a task is due or was made runnable by what
was handled) it gets its turn. With no limit but the next deadline on the sleep an idle daemon stays asleep.
"""

import select
from contextlib import suppress
from pathlib import Path
from typing import Final, Protocol

import trio

from totemd.host.portability import Wakeup

BLIND_S: Final = 0.005
"""How long trio may have to wait where its epoll cannot be found."""


class Sleeper(Protocol):
    """Who sleeps in trio's place: the daemon's `Driver`, or another process's."""

    trio_wanted: bool
    """Set when a task becomes runnable."""
    trio_descriptor: int
    """trio's own epoll, if the one that is slept in has it."""

    def serve(self, timeout: float) -> None:
        """Handle what comes until trio wants its turn, after `timeout` seconds at the latest."""


class Loop(trio.abc.Instrument):
    """Serves the ring and its clients in one trio run, from `run` on until cancelled. One in a run at most."""

    def __init__(self, driver: Sleeper, epoll: select.epoll) -> None:
        """`epoll` is the driver's."""
        self._driver = driver
        self._epoll = epoll
        self._wakeup: Wakeup
        """Open while `run` runs."""
        self._failure: BaseException | None = None

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled. What a handler raises is raised here."""
        self._wakeup = Wakeup()
        try:
            async with trio.open_nursery() as nursery:
                await nursery.start(self._answer_bell)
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

    async def _answer_bell(self, task_status: trio.TaskStatus[None]) -> None:
        task_status.started()
        while True:
            await trio.lowlevel.wait_readable(self._wakeup.descriptor)
            self._wakeup.clear()
            if self._failure is not None:
                raise self._failure

    # -- what trio calls ---------------------------------------------------------------------------------------------

    def task_scheduled(self, task: trio.lowlevel.Task) -> None:
        """A task became runnable; if it is because of something that was handled here, it shall not wait."""
        self._driver.trio_wanted = True

    def before_io_wait(self, timeout: float) -> None:
        """Sleep for `timeout` seconds in trio's place."""
        if self._failure is not None:
            return
        try:
            if self._driver.trio_descriptor < 0:
                timeout = min(timeout, BLIND_S)
            self._driver.serve(timeout)
            if timeout > 0:
                # Else trio would begin to sleep now, also if its epoll was readable: a socket that had room may have
                # been filled since.
                self._wakeup.set()
        except BaseException as error:
            # trio would log it and go on without us.
            self._failure = error
            self._wakeup.set()


def watching_epoll(descriptor: int) -> int:
    """The epoll of this process that watches `descriptor`, as proc(5) shows it; -1 if none is seen."""
    try:
        entries = list(Path("/proc/self/fdinfo").iterdir())
    except OSError:
        return -1
    for entry in entries:
        # What was open for the listing alone is gone by now.
        with suppress(OSError):
            for line in entry.read_text().splitlines():
                words = line.split()
                if len(words) > 1 and words[0] == "tfd:" and words[1] == str(descriptor):
                    return int(entry.name)
    return -1
