"""Batched reading of ring messages, used when several members send and the host is short of CPU time.

Waking the daemon costs several times as much as delivering a message. Waking for every message would take CPU time from
the clients, and delay them far more than batching does.
"""

from collections.abc import Callable
from math import inf
from typing import Final

# The token never waits: it is handled at once, together with the messages that arrived before it.
BATCH_S: Final = 0.05
"""The longest time that received ring messages may wait in the socket while the daemon reads them in batches."""

SAMPLE_INTERVAL_S: Final = 0.01
"""The shortest period over which the daemon's CPU wait time is measured."""
CONTENTION_THRESHOLD: Final = 0.25
"""The fraction of time spent waiting for a CPU above which the daemon starts reading ring messages in batches."""

# Batching reduces the daemon's waits for a CPU. Whether the shortage persists can be measured only with batching off.
BATCHING_DURATION_S: Final = 2.0
"""How long the daemon reads ring messages in batches after it has detected a shortage of CPU time."""


class Batching:
    """The policy that decides when the event loop reads ring messages in batches instead of waking up for each one."""

    def __init__(self, waited_s: Callable[[], float], wake_for_messages: Callable[[bool], bool]) -> None:
        """Create the policy that saves CPU time on a loaded host by reading ring messages in batches.

        Batching is initially off. `waited_s()` returns the total time that this process has waited for a CPU.
        `wake_for_messages(on)` sets whether each incoming message wakes the event loop, and returns whether the
        transport supports that choice.
        """
        self._waited_s = waited_s
        self._wake_for_messages = wake_for_messages
        self._sampled_at = -inf
        self._waited_before_s = 0.0
        self._contended_until = -inf
        self.read_at = inf
        """The time at which the daemon must next read the ring messages that it lets accumulate to save CPU time.

        It is infinity while the daemon reads each message on arrival.
        """

    def look(self, now: float, *, busy: bool) -> None:
        """Decide whether the daemon reads ring messages in periodic batches, or wakes up for each one.

        Batches are used while the host is short of CPU time and several members are sending, which `busy` indicates.
        """
        if busy and now >= self._sampled_at + SAMPLE_INTERVAL_S:
            waited_s = self._waited_s()
            if waited_s - self._waited_before_s > CONTENTION_THRESHOLD * (now - self._sampled_at):
                self._contended_until = now + BATCHING_DURATION_S
            self._sampled_at, self._waited_before_s = now, waited_s
        wanted = busy and now < self._contended_until
        if wanted and self.read_at == inf:
            if self._wake_for_messages(False):
                self.read_at = now + BATCH_S
        elif not wanted and self.read_at != inf:
            self._wake_for_messages(True)
            self.read_at = inf

    def all_read(self, now: float) -> None:
        """Schedule the next batched read of ring messages. Call this after reading the socket until it is empty."""
        if self.read_at != inf:
            self.read_at = now + BATCH_S
