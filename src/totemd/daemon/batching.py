"""Batched reading of messages when several members send and the host is short of CPU time.

Waking up for a message costs several times as much as delivering one more. A daemon that wakes for every message takes
the CPU from the clients that should read them, and they then fall behind by far more than the delay of a batch.
"""

from collections.abc import Callable
from math import inf
from typing import Final

BATCH_S: Final = 0.05
"""The longest that received ring messages wait in the socket while reads are batched. The token is always handled at
once, with all messages before it.
"""

SAMPLE_INTERVAL_S: Final = 0.01
CONTENTION_THRESHOLD: Final = 0.25
"""The threshold for CPU contention: the fraction of time that the daemon spends waiting for a CPU, measured over at
least SAMPLE_INTERVAL_S."""

BATCHING_DURATION_S: Final = 2.0
"""How long messages are read in batches after CPU contention was detected. Batching removes the contention, so the need
for it can be measured only while it is off."""


class Batching:
    """The policy that decides when the event loop reads ring messages in batches instead of waking up for each one."""

    def __init__(self, waited_s: Callable[[], float], wake_for_messages: Callable[[bool], bool]) -> None:
        """Start with batching turned off.

        `waited_s` returns the total time that this process has waited for a CPU. `wake_for_messages` turns wake-ups for
        incoming messages on or off, and returns whether the transport supports that.
        """
        self._waited_s = waited_s
        self._wake_for_messages = wake_for_messages
        self._sampled_at = -inf
        self._waited_before_s = 0.0
        self._contended_until = -inf
        self.read_at = inf
        """The time at which the next batch of messages must be read from the socket; inf while batching is off."""

    def look(self, now: float, *, busy: bool) -> None:
        """Turn batching on or off. `busy` is true while the token rotates because several members send."""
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
        """Schedule the next batch of messages BATCH_S from now, because the socket has just been drained."""
        if self.read_at != inf:
            self.read_at = now + BATCH_S
