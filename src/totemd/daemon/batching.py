"""Where several members send and the machine is short of processor time, messages are read together.

To be woken for a message costs several times as much as to deliver one more. A daemon that does it for each takes the
processor from the programs that are to read them, and these fall behind by far more than a batch takes.
"""

from collections.abc import Callable
from math import inf
from typing import Final

BATCH_S: Final = 0.05
"""The token is taken at once, with all that has come before it; if it stays away, messages are read after so long."""

LOOK_S: Final = 0.01
SHORT_SHARE: Final = 0.25
"""The processor is short for a daemon that has waited for it during this part of so long a time."""

LASTS_S: Final = 2.0
"""Batches end the waiting, so whether they are still needed is only seen without them."""


class Batching:
    """One per driver."""

    def __init__(self, waited_s: Callable[[], float], wake_for_messages: Callable[[bool], bool]) -> None:
        """`waited_s` tells how long this process has waited for a processor in all. `wake_for_messages` says whether
        that can be chosen."""
        self._waited_s = waited_s
        self._wake_for_messages = wake_for_messages
        self._looked_at = -inf
        self._waited_before_s = 0.0
        self._short_until = -inf
        self.read_at = inf
        """When messages have to be read; inf: they wake the daemon."""

    def look(self, now: float, *, busy: bool) -> None:
        """Begin or end batches. `busy`: the token rotates, as several members send."""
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
        """No message lies in the socket."""
        if self.read_at != inf:
            self.read_at = now + BATCH_S
