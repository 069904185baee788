"""Tells a failure of the other node's store from a partition, and limits how long claims yield (WIT-9, WIT-14)."""

from math import inf
from typing import Final

YIELD_TIMEOUTS: Final = 4
"""For how many failure timeouts a node leaves the vote to a preferred node that does not claim it."""


class Need:
    """Why this node needs the witness's vote."""

    def __init__(self) -> None:
        self._grant_when_stuck = inf
        """When the other node's grant was to end, as of the store's first request for the vote; inf without one."""
        self._cut_off_since = inf
        self.is_store_fault = False
        """Whether the store wants the vote, and the other daemon has answered since."""

    def update(self, now: float, grant_ends_at: float, *, store_wants_vote: bool, is_cut_off: bool) -> None:
        if store_wants_vote:
            self._grant_when_stuck = min(self._grant_when_stuck, grant_ends_at)
        else:
            self._grant_when_stuck = inf
        self.is_store_fault = grant_ends_at > self._grant_when_stuck and not is_cut_off
        self._cut_off_since = min(self._cut_off_since, now) if is_cut_off else inf

    def may_yield(self, now: float, timeout_s: float) -> bool:
        """Return whether the other node can be expected to claim the vote too, if it is running."""
        return not self.is_store_fault and now < self._cut_off_since + YIELD_TIMEOUTS * timeout_s
