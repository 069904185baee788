"""An epoll loop that runs callbacks as soon as a file descriptor is ready, without waking a trio task.

One write to a shared file causes five epoll events on the writing node. Waking a trio task for each event would double
the CPU cost of the write. The module `totemd.host.loop` integrates this loop with trio.
"""

import select
from collections.abc import Callable
from math import inf
from time import clock_gettime
from typing import Final

import trio

from totemd.host.loop import Loop
from totemd.host.portability import CLOCK_MONOTONIC_RAW

EVENTS_MAX: Final = 64
"""Maximum number of descriptors handled per poll. If more are ready, the kernel rotates among them."""

type Call = Callable[[], object]


class Readiness:
    """An epoll loop that calls a registered callback whenever its file descriptor is ready."""

    def __init__(self) -> None:
        self._epoll = select.epoll()
        self._calls: dict[int, Call] = {}
        self._alarm_at = inf
        self._on_alarm: Call = lambda: None
        self.trio_wanted = False
        """Whether a trio task has become runnable, so that this epoll loop must return control to trio."""
        self.trio_descriptor = -1
        """trio's own epoll descriptor, or -1. When it becomes readable, `serve` returns so that trio can do its IO."""

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the callbacks of ready file descriptors until cancelled.

        A callback must not block. Any exception from a callback is raised here.
        """
        await Loop(self, self._epoll).run(task_status)

    def register(self, descriptor: int, call: Call) -> None:
        """Call `call` whenever the descriptor is readable."""
        self._calls[descriptor] = call
        self._epoll.register(descriptor, select.EPOLLIN)

    def expect(self, descriptor: int, *, room: bool) -> None:
        """Watch `descriptor` for readability and, if `room` is true, also for writability."""
        self._epoll.modify(descriptor, select.EPOLLIN | (select.EPOLLOUT if room else 0))

    def unregister(self, descriptor: int) -> None:
        """Stop watching a descriptor."""
        del self._calls[descriptor]
        self._epoll.unregister(descriptor)

    def set_alarm(self, delay_s: float, call: Call) -> None:
        """Call `call` once, after `delay_s` on the unslewed clock. This replaces the previous alarm."""
        self._alarm_at, self._on_alarm = clock_gettime(CLOCK_MONOTONIC_RAW) + delay_s, call

    def serve(self, timeout: float) -> None:
        """Run the callbacks of ready descriptors until trio has work to do, or for at most `timeout` seconds."""
        self.trio_wanted = False
        now = clock_gettime(CLOCK_MONOTONIC_RAW)
        trios_turn = now + timeout
        while True:
            trio_ready = False
            for descriptor, _ in self._epoll.poll(max(0.0, min(trios_turn, self._alarm_at) - now), EVENTS_MAX):
                call = self._calls.get(descriptor)
                if call is not None:
                    call()
                elif descriptor == self.trio_descriptor:
                    trio_ready = True
            now = clock_gettime(CLOCK_MONOTONIC_RAW)
            if self._alarm_at <= now:
                self._alarm_at = inf
                self._on_alarm()
                now = clock_gettime(CLOCK_MONOTONIC_RAW)
            if trio_ready or self.trio_wanted or trios_turn <= now:
                return
