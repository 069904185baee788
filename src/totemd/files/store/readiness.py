"""What the store does as soon as a descriptor is ready, without a task being woken for it.

`shell.loop` has this sleep in trio's place. A change passes through here five times on its node, from the program's
request to the last copy's word, and to wake a task each time would take as long as all that is done for it.
"""

import select
from collections.abc import Callable
from time import monotonic
from typing import Final, TypeAlias

import trio

from totemd.host.loop import Loop

EVENTS_MAX: Final = 64
"""Descriptors looked at together; with more the kernel lets each have its turn."""

Call: TypeAlias = Callable[[], object]


class Readiness:
    """Calls whoever waits for a descriptor, while `run` does."""

    def __init__(self) -> None:
        self._epoll = select.epoll()
        self._calls: dict[int, Call] = {}
        self.trio_wanted = False
        """Whether a task became runnable (for the loop)."""
        self.trio_descriptor = -1
        """trio's own epoll (for the loop)."""

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Until cancelled. What is called must not wait; what it raises is raised here."""
        await Loop(self, self._epoll).run(task_status)

    def register(self, descriptor: int, call: Call) -> None:
        """Have this called whenever something can be read from it."""
        self._calls[descriptor] = call
        self._epoll.register(descriptor, select.EPOLLIN)

    def expect(self, descriptor: int, *, room: bool) -> None:
        """The same if something can be written to it, or no longer so."""
        self._epoll.modify(descriptor, select.EPOLLIN | (select.EPOLLOUT if room else 0))

    def unregister(self, descriptor: int) -> None:
        """Call nobody any more."""
        del self._calls[descriptor]
        self._epoll.unregister(descriptor)

    def serve(self, timeout: float) -> None:
        """Call until trio wants its turn, after `timeout` seconds at the latest."""
        self.trio_wanted = False
        trios_turn = monotonic() + timeout
        while True:
            trio_ready = False
            for descriptor, _ in self._epoll.poll(timeout, EVENTS_MAX):
                call = self._calls.get(descriptor)
                if call is not None:
                    call()
                elif descriptor == self.trio_descriptor:
                    trio_ready = True
            timeout = trios_turn - monotonic()
            if trio_ready or self.trio_wanted or timeout <= 0:
                return
