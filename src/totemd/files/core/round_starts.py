"""Keeps the start of a round cheap when there are many stores ([FIL-43])."""

from collections.abc import Callable, Mapping
from math import inf
from typing import Final

from totemd.files.core.effects import Effect, Send, SendUnicast
from totemd.files.core.fragments import split
from totemd.files.core.messages import Member, Promised, Promises, encode_message
from totemd.files.core.round import FEW_STORES, Decision, Peer

PAUSE_PER_STORE_S: Final = 0.03
PAUSE_MAX_S: Final = 1.0
"""Well below the time after which the second member begins a round without the first."""

WAVE_S: Final = 2.0
"""Joins that are at most this far apart belong to one wave, as at a cold start."""

DELIVERIES_AWAITED: Final = 3
"""A request and its answer are two deliveries. The third is a margin."""
DELIVERY_MAX_S: Final = 5.0


def _pause_s(stores: int) -> float:
    return min(stores * PAUSE_PER_STORE_S, PAUSE_MAX_S)


class JoinWave:
    """Spaces out the rounds while stores keep joining, so that one round serves several of them."""

    def __init__(self) -> None:
        self.began_at = -inf
        """When the last round began."""
        self._joined_at = -inf
        self._pause_s = 0.0

    def members_changed(self, before: frozenset[Member], after: frozenset[Member], now: float) -> None:
        self._pause_s = 0.0
        if before < after:
            if len(after) > FEW_STORES and now < self._joined_at + WAVE_S:
                self._pause_s = _pause_s(len(after))
            self._joined_at = now

    @property
    def next_round_at(self) -> float:
        """The earliest time for the next round."""
        return min(self.began_at + self._pause_s, self._joined_at + WAVE_S)


class RingDelay:
    """Measures how long this store's own messages take, so that a slow ring is not taken for silent stores."""

    def __init__(self) -> None:
        self.allowance_s = 0.0
        """What the ring may add to another store's answer."""
        self._sent_at = inf

    def sent(self, now: float) -> None:
        self._sent_at = min(self._sent_at, now)

    def delivered(self, now: float) -> None:
        if self._sent_at <= now:
            self.allowance_s = DELIVERIES_AWAITED * min(now - self._sent_at, DELIVERY_MAX_S)
        self._sent_at = inf

    def is_waiting(self, now: float) -> bool:
        """Return whether this store's own message is still under way, as the others' then may be."""
        return 0 <= now - self._sent_at < DELIVERIES_AWAITED * DELIVERY_MAX_S


class PromiseRelay:
    """Takes the promises of one round to its source, which multicasts them together."""

    def __init__(self, round_: bytes, emit: Callable[[Effect], None]) -> None:
        self.deadline = inf
        """When this store multicasts its promise itself, unless the round has opened."""
        self._round = round_
        self._emit = emit
        self._heard: set[Member] = set()
        self._has_relayed = False

    def promise(self, me: Member, decision: Decision, peers: Mapping[Member, Peer], now: float) -> None:
        """Pass on this store's promise, which is on disk."""
        self.deadline = now + _pause_s(len(peers))
        if me == decision.source:
            self.heard(me, decision, peers)
        else:
            (part,) = split(encode_message(Promised(self._round)))
            self._emit(SendUnicast(decision.source, part, self._round))

    def heard(self, member: Member, decision: Decision | None, peers: Mapping[Member, Peer]) -> None:
        """Note a promise. A whisper can overtake the last hello, and so the decision."""
        self._heard.add(member)
        if decision is None or self._has_relayed:
            return
        members = tuple(sorted(self._heard.intersection(peers)))
        if decision.is_majority({peers[promiser].hello.copy for promiser in members}):
            self._has_relayed = True
            (part,) = split(encode_message(Promises(self._round, members)))
            self._emit(Send(part, self._round))
