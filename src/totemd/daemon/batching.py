"""Batched reading of messages when several members send and the host is short of CPU time.

Waking up for a message costs several times as much as delivering one more. A daemon that wakes for every message takes
the CPU from the clients that should read them, and they then fall behind by far more than the delay of a batch.
"""

from collections.abc import Callable
from math import inf
from typing import Final

BATCH_S: Final = 0.05
"""Maximum delay before messages are read. The token is always handled at once, with all messages before it."""

LOOK_S: Final = 0.01
SHORT_SHARE: Final = 0.25
"""The CPU counts as contended if the daemon waited for it during this fraction of LOOK_S."""

LASTS_S: Final = 2.0
"""How long batching stays on. It removes the CPU wait, so the need for it can be measured only while it is off."""


class Batching:
    """The batching state of one driver."""

    def __init__(self, waited_s: Callable[[], float], wake_for_messages: Callable[[bool], bool]) -> None:
        """`waited_s` returns this process's total CPU wait time.

        `wake_for_messages` turns wake-ups for messages on or off, and returns whether the transport supports that.
        """
        self._waited_s = waited_s
        self._wake_for_messages = wake_for_messages
        self._looked_at = -inf
        self._waited_before_s = 0.0
        self._short_until = -inf
        self.read_at = inf
        """The time at which messages must next be read; inf while they wake the daemon."""

    def look(self, now: float, *, busy: bool) -> None:
        """Turn batching on or off. `busy` is true while the token rotates because several members send."""
        if busy and now >= self._looked_at + LOOK_S:
            waited_s = self._waited_s()
            if waited_s - self._waited_before_s > SHORT_SHARE * (now - self._looked_at):
                self._short_until = now + LASTS_S
            self._looked_at, self._waited_before_s = now, waited_s
        wanted = busy and now < self._short_until
        if wanted and self.read_at == inf:
            if self._wake_for_messages(False):
                self.read_at = now + BATCH_S
        elif not wanted and self.read_at != inf:
            self._wake_for_messages(True)
            self.read_at = inf

    def all_read(self, now: float) -> None:
        """Record that the socket has been drained."""
        if self.read_at != inf:
            self.read_at = now + BATCH_S
