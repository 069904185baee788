"""What one node has measured of the path from one peer (protocol/, chapter "Failure detection")."""

from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.totem.detector.timing import Timing
from totemd.wire.heartbeat import Condition, PeerReport

SAMPLES: Final = 32
"""Loss is measured over so many heartbeats, and as many probes."""
LOSSY_SHARE: Final = 0.15
LOSSY_BURSTS: Final = 3
"""A lossy link loses that share in at least so many separate bursts: one outage is not loss."""
PROBES_JUDGED: Final = 4
"""A kind of probe does not get through if so many in a row are lost."""
REORDERED_MAX: Final = 1024
"""A number that is further from the newest one belongs to another incarnation."""

HEARTBEAT_NUMBERS: Final = 1 << 32
PROBE_NUMBERS: Final = 1 << 16


class Arrivals:
    """Which of the last numbered packets have arrived."""

    def __init__(self, numbers: int) -> None:
        """Numbers wrap around at `numbers`."""
        self._numbers = numbers
        self.newest = 0
        self._arrived: list[bool] = []
        """Ends with the newest number."""

    def note(self, number: int, *, arrived: bool) -> bool:
        """Record that a packet has arrived, or only that it was sent. Return whether it is the newest so far."""
        ahead = (number - self.newest) % self._numbers
        behind = (self.newest - number) % self._numbers
        if not self._arrived or min(ahead, behind) > REORDERED_MAX:
            self._arrived = [True] if arrived else []
        elif 0 < ahead <= REORDERED_MAX:
            self._arrived = (self._arrived + [False] * (min(ahead, SAMPLES) - 1) + [arrived])[-SAMPLES:]
        else:
            if arrived and behind < len(self._arrived):
                self._arrived[-1 - behind] = True
            return False
        self.newest = number
        return True

    def expect(self, number: int) -> None:
        """Record that packets up to `number` were sent."""
        if self._arrived:
            self.note(number, arrived=False)
        elif number != self.newest:
            self.newest, self._arrived = number, [False]

    def forget(self) -> None:
        """Start measuring again."""
        self._arrived = []

    def samples(self, parity: int = -1) -> list[bool]:
        """Return whether each packet has arrived, oldest first; only even (0) or odd (1) numbers if asked."""
        first = self.newest - len(self._arrived) + 1
        return self._arrived if parity < 0 else self._arrived[(first + parity) % 2 :: 2]


def _bursts(samples: list[bool]) -> int:
    return sum([not arrived and (at == 0 or samples[at - 1]) for at, arrived in enumerate(samples)])


def _all_lost(samples: list[bool]) -> bool:
    return len(samples) >= PROBES_JUDGED and not any(samples[-PROBES_JUDGED:])


class Link:
    """One peer, as its heartbeats, probes and joins show it."""

    def __init__(self, now: float) -> None:
        self.heard_at = now
        """When its last heartbeat or join arrived; at first, when it became known."""
        self.heartbeat_at = -inf
        """When its newest heartbeat arrived."""
        self.answered_at = -inf
        """When this node sent the newest heartbeat that the peer has echoed."""
        self.asked_since = inf
        """Since when it has been asked for heartbeats; inf while it is not."""
        self.wants_grant = True
        self.operational = False
        """Whether its newest heartbeat was sent from an installed ring, not while one was formed."""
        self.round_trip_s = 0.0
        self.heartbeats = Arrivals(HEARTBEAT_NUMBERS)
        self.probes = Arrivals(PROBE_NUMBERS)
        self.probes_sent = 0
        self._announced = -1
        """The number of its last probe, by its previous heartbeat."""
        self.reports: dict[NodeId, PeerReport] = {}
        """What its newest heartbeat says about each node."""

    def ask(self, now: float) -> None:
        """Start measuring, unless that is going on."""
        if self.asked_since == inf:
            self.asked_since = now
            self.forget()

    def forget(self) -> None:
        """Drop measurements that no longer describe the link."""
        self.heartbeats.forget()
        self.probes.forget()
        self._announced = -1

    def probes_announced(self, number: int) -> None:
        """Record which probe the peer has sent last. It counts as lost only from the next heartbeat on, because probes
        arrive on another socket and may be read later."""
        if self._announced not in (-1, number):
            self.probes.expect(self._announced)
        self._announced = number

    def answered(self, sent_at: float, round_trip_s: float) -> None:
        """Record the first echo of the heartbeat that was sent at `sent_at`."""
        self.answered_at = sent_at
        self.round_trip_s += (max(round_trip_s, 0.0) - self.round_trip_s) / 2

    def is_silent(self, now: float, timing: Timing) -> bool:
        """Whether nothing has arrived for a while, although the peer is asked."""
        return now - max(self.heard_at, self.asked_since) > timing.silent_s

    def report_on(self, nodeid: NodeId, now: float, timing: Timing) -> PeerReport | None:
        """Return what the peer says about a node, if that is current."""
        return self.reports.get(nodeid) if now - self.heartbeat_at <= timing.silent_s else None

    @property
    def loss(self) -> float:
        """The share of heartbeats and small probes that is lost."""
        samples = self.heartbeats.samples() + self.probes.samples(1)
        return samples.count(False) / len(samples) if samples else 0.0

    def carries(self, *, full_size: bool) -> bool:
        """Whether one of the last probes of that size has arrived."""
        return any(self.probes.samples(0 if full_size else 1)[-PROBES_JUDGED:])

    def condition(self, now: float, timing: Timing) -> Condition:
        """Judge the link."""
        if self.asked_since == inf:
            return Condition.UNKNOWN
        if self.is_silent(now, timing):
            return Condition.SILENT
        if self.round_trip_s > timing.slow_link_s and now - self.answered_at <= timing.responsive_s + self.round_trip_s:
            return Condition.SLOW
        heartbeats, small, full = self.heartbeats.samples(), self.probes.samples(1), self.probes.samples(0)
        if _all_lost(small) and _all_lost(full) and heartbeats[-2 * PROBES_JUDGED :].count(True) > PROBES_JUDGED:
            return Condition.NO_UNICAST
        if _bursts(heartbeats) + _bursts(small) >= LOSSY_BURSTS and self.loss >= LOSSY_SHARE:
            return Condition.LOSSY
        if now - max(self.answered_at, self.asked_since) > timing.responsive_s:
            return Condition.DEAF
        return Condition.NO_LARGE if _all_lost(full) and not _all_lost(small) else Condition.GOOD
