"""Runs callbacks as soon as a descriptor is ready, without waking a trio task.

`host.loop` lets this poller sleep in place of trio. A change passes through here five times on its node, from the
client's request to the last replica's acknowledgement. Waking a task each time would cost as much as all other work on
the change.
"""

import select
from collections.abc import Callable
from time import monotonic
from typing import Final, TypeAlias

import trio

from totemd.host.loop import Loop

EVENTS_MAX: Final = 64
"""Maximum number of descriptors handled per poll. If more are ready, the kernel rotates among them."""

Call: TypeAlias = Callable[[], object]


class Readiness:
    """Dispatches descriptor events to callbacks while `run` is active."""

    def __init__(self) -> None:
        self._epoll = select.epoll()
        self._calls: dict[int, Call] = {}
        self.trio_wanted = False
        """Whether a trio task has become runnable. Used by `Loop`."""
        self.trio_descriptor = -1
        """trio's own epoll descriptor. Used by `Loop`."""

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Dispatch until cancelled. Callbacks must not block; their exceptions are raised here."""
        await Loop(self, self._epoll).run(task_status)

    def register(self, descriptor: int, call: Call) -> None:
        """Call `call` whenever the descriptor is readable."""
        self._calls[descriptor] = call
        self._epoll.register(descriptor, select.EPOLLIN)

    def expect(self, descriptor: int, *, room: bool) -> None:
        """Set whether the descriptor's callback is also called when it is writable."""
        self._epoll.modify(descriptor, select.EPOLLIN | (select.EPOLLOUT if room else 0))

    def unregister(self, descriptor: int) -> None:
        """Stop watching a descriptor."""
        del self._calls[descriptor]
        self._epoll.unregister(descriptor)

    def serve(self, timeout: float) -> None:
        """Run callbacks until trio has work to do, or for at most `timeout` seconds."""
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
