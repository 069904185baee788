"""Holds back the first start of units and addresses while another service's owner may still have them (OWN-41)."""

from collections.abc import Mapping

from totemd.ha.core.timer import Timer
from totemd.ownership.rules import Contender, Done, LeaseState, OwnerRecord, Ownership


def _never_write(_record: OwnerRecord, _done: Done) -> None:
    raise AssertionError("a successor only reads the records of other services")


class Succession:
    """The wait for one revision of a definition. Once it is over it stays so, and therefore delays no failover."""

    def __init__(self, me: Contender, timer: Timer) -> None:
        self._me = me
        self._timer = timer
        self._watched: dict[OwnerRecord, Ownership] = {}
        """Times each predecessor's record as a takeover would (OWN-5)."""
        self.is_over = False

    def polled(self, lease: LeaseState, sent_at: float, now: float) -> bool:
        """Take note of the daemon's reply. Return whether a step is needed."""
        has_news = False
        for ownership in self._watched.values():
            has_news |= ownership.polled(lease, sent_at, now)
        return has_news

    def step(self, predecessors: Mapping[str, OwnerRecord]) -> None:
        """Update `is_over`."""
        if self.is_over:
            return
        now = self._timer.now
        self._watched = {record: self._watched.get(record) or self._watch(record) for record in predecessors.values()}
        for ownership in self._watched.values():
            for moment in ownership.moments():
                self._timer.reached(moment)
        # This process's own records count as free, because its host reports what they keep (OWN-38).
        if all(ownership.may_claim(now) for ownership in self._watched.values()):
            self.is_over = True
            self._watched = {}

    def _watch(self, record: OwnerRecord) -> Ownership:
        now = self._timer.now
        ownership = Ownership(self._me, _never_write)
        ownership.observe(record, record.previous + 1, record.terms, now, now)
        return ownership
