"""The results of recent diagnostic pings to one node (protocol/, chapter "Path probes").

Pings are sent in batches, called rounds. A ping's number within its round (its slot) determines its kind: small,
full-size, multicast, or sent to a second UDP port (the side port) instead of the ring's.
"""

from collections import deque
from collections.abc import Collection, Sequence
from itertools import groupby
from typing import Final

# The slots of a round. Small probes go back to back: random loss drops some of them, and an outage drops all.
SMALL: Final = frozenset({0, 1, 2})
FULL_SIZE: Final = frozenset({3})
MULTICAST: Final = frozenset({4})
SIDE_PORT: Final = frozenset({5, 6, 7})
SLOTS: Final = 8

ROUNDS_MAX: Final = 60
REPLY_S: Final = 3.0
"""The time after which an unanswered probe counts as lost."""
VERDICT_ROUNDS: Final = 8
"""How many consecutive batches of diagnostic pings must agree before a path is reported as working or broken."""
OUTAGE_ROUNDS: Final = 2


class Round:
    """One batch of diagnostic pings that were sent to a node together, and which of them were answered."""

    def __init__(self, number: int, sent_at: float, slots: Collection[int]) -> None:
        self.number = number
        self.sent_at = sent_at
        self.sent = frozenset(slots)
        self.answered: set[int] = set()
        self.round_trip_s = 0.0

    @property
    def is_partial(self) -> bool:
        """Whether some, but not all, of the identical pings in this batch were answered, which suggests random loss."""
        return any(0 < len(self.answered & slots) < len(slots) for slots in (SMALL, SIDE_PORT))


class Rounds:
    """The most recent batches ("rounds") of diagnostic pings sent to one node, with their results."""

    def __init__(self) -> None:
        self._rounds: deque[Round] = deque(maxlen=ROUNDS_MAX)

    def begin(self, number: int, now: float, slots: Collection[int]) -> None:
        """Record that a batch of diagnostic pings was sent.

        `number` identifies the batch. `slots` holds the index of each sent ping within the batch.
        """
        self._rounds.append(Round(number, now, slots))

    def answered(self, number: int, slot: int, now: float) -> bool:
        """Record the reply to ping `slot` of batch `number`. Return False if no such ping was sent recently."""
        for each in reversed(self._rounds):
            if each.number == number and slot in each.sent:
                if not each.answered:
                    each.round_trip_s = now - each.sent_at
                each.answered.add(slot)
                return True
        return False

    def clear(self) -> None:
        self._rounds.clear()

    @property
    def last_was_answered(self) -> bool:
        """Whether the peer's daemon answered the latest batch of pings. Only small pings to its ring port count."""
        return bool(self._rounds and self._rounds[-1].answered & SMALL)

    def shows_fault(self, now: float) -> bool:
        """Return whether a recent diagnostic ping to the peer is unanswered. Only pings to the ring's port count."""
        latest = [*self._rounds][-VERDICT_ROUNDS:]
        return any(each.sent_at < now and not each.answered >= each.sent - SIDE_PORT for each in latest)

    def summary(self, now: float) -> dict[str, object]:
        """Summarize recent diagnostic pings to one node: replies, round-trip time, and which packet types arrive.

        The keys of the returned dict are field names of `totemd.client.PathEvidence`.
        """
        rounds = [each for each in self._rounds if now - each.sent_at >= REPLY_S]
        answered = [each for each in rounds if each.answered]
        # Size and multicast are judged only while small unicasts get through without loss.
        clean = [each for each in rounds if each.answered >= SMALL]
        runs = [(up, len([*run])) for up, run in groupby(bool(each.answered) for each in rounds)]
        fastest_s = min((each.round_trip_s for each in answered[-VERDICT_ROUNDS:]), default=None)
        return {
            "rounds": len(rounds),
            "answered_rounds": len(answered),
            "partial_rounds": sum(each.is_partial for each in rounds),
            "outages": sum(not up and length >= OUTAGE_ROUNDS for up, length in runs),
            "round_trip_ms": None if fastest_s is None else round(fastest_s * 1000, 3),
            "unicast": _verdict(rounds, SMALL),
            "full_size": _verdict(clean, FULL_SIZE),
            "multicast": _verdict(clean, MULTICAST),
            "side_port": _verdict(rounds[-VERDICT_ROUNDS:], SIDE_PORT),
        }


def _verdict(rounds: Sequence[Round], slots: frozenset[int]) -> bool | None:
    results = [bool(each.answered & slots) for each in rounds if each.sent & slots][-VERDICT_ROUNDS:]
    return results[0] if len(results) == VERDICT_ROUNDS and len(set(results)) == 1 else None
