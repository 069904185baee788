"""One node's measurements of the path from one peer (protocol/, chapter "Failure detection")."""

from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.totem.detector.timing import Timing
from totemd.wire.heartbeat import Condition, PeerReport

SAMPLES: Final = 32
"""Number of heartbeats, and of probes, over which loss is measured."""
LOSSY_SHARE: Final = 0.15
LOSSY_BURSTS: Final = 3
"""Minimum number of separate loss bursts for a link to count as lossy; it must also lose the fraction LOSSY_SHARE of
its packets. A single outage does not count."""
PROBES_JUDGED: Final = 4
"""Number of consecutive lost probes of one size (small or full) after which the link counts as blocking that size."""
REORDERED_MAX: Final = 1024
"""Maximum distance of a reordered packet's number from the newest. A larger distance means that the peer has
restarted."""

HEARTBEAT_NUMBERS: Final = 1 << 32
PROBE_NUMBERS: Final = 1 << 16


class Arrivals:
    """A sliding window that records which of the most recent numbered packets have arrived."""

    def __init__(self, numbers: int) -> None:
        """Create an empty arrival window for packet numbers that wrap around at `numbers`."""
        self._numbers = numbers
        self.newest = 0
        self._arrived: list[bool] = []
        """One flag per packet number, ending with the newest."""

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
        """Discard the record of which packets have arrived, so that loss is measured from scratch."""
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
    """The link from one peer, as measured by its heartbeats, probes and joins."""

    def __init__(self, now: float) -> None:
        self.heard_at = now
        """Arrival time of the peer's last heartbeat or join; initially the time at which it became known."""
        self.heartbeat_at = -inf
        """Arrival time of the peer's newest heartbeat."""
        self.answered_at = -inf
        """When this node sent the newest heartbeat that the peer has echoed."""
        self.asked_since = inf
        """The time since which the peer has been asked for heartbeats; inf while it is not being asked."""
        self.wants_grant = True
        self.operational = False
        """Whether the peer sent its newest heartbeat from an installed ring, rather than while forming one."""
        self.fresh = False
        """Whether the peer's last join said that it has not been in a ring with others since it started."""
        self.slack_s = 0.0
        """Extra time that the peer gets to answer, because it is in another ring and may send heartbeats less often."""
        self.round_trip_s = 0.0
        self.heartbeats = Arrivals(HEARTBEAT_NUMBERS)
        self.probes = Arrivals(PROBE_NUMBERS)
        self.probes_sent = 0
        self._announced = -1
        """The number of the peer's last probe, according to its previous heartbeat."""
        self.reports: dict[NodeId, PeerReport] = {}
        """The reports in the peer's newest heartbeat, by node."""

    def ask(self, now: float) -> None:
        """Record that the peer is being asked for heartbeats from `now` on, and reset the loss measurements. Do nothing
        if it is being asked already."""
        if self.asked_since == inf:
            self.asked_since = now
            self.forget()

    def forget(self) -> None:
        """Drop measurements that no longer describe the link."""
        self.heartbeats.forget()
        self.probes.forget()
        self._announced = -1

    def probes_announced(self, number: int) -> None:
        """Record the number of the last probe that the peer has sent.

        The probe counts as lost only from the next heartbeat on, because probes use another socket and may be read
        later.
        """
        if self._announced not in (-1, number):
            self.probes.expect(self._announced)
        self._announced = number

    def answered(self, sent_at: float, round_trip_s: float) -> None:
        """Record the first echo of the heartbeat that was sent at `sent_at`."""
        self.answered_at = sent_at
        self.round_trip_s += (max(round_trip_s, 0.0) - self.round_trip_s) / 2

    def is_silent(self, now: float, timing: Timing) -> bool:
        """Return whether the peer has sent no heartbeat or join for `timing.silent_s`, although it is asked for
        heartbeats."""
        return now - max(self.heard_at, self.asked_since) > timing.silent_s + self.slack_s

    def report_on(self, nodeid: NodeId, now: float, timing: Timing) -> PeerReport | None:
        """Return the peer's report on a node, or None if there is no recent one."""
        return self.reports.get(nodeid) if now - self.heartbeat_at <= timing.silent_s + self.slack_s else None

    @property
    def loss(self) -> float:
        """The share of heartbeats and small probes that is lost."""
        samples = self.heartbeats.samples() + self.probes.samples(1)
        return samples.count(False) / len(samples) if samples else 0.0

    def carries(self, *, full_size: bool) -> bool:
        """Return whether the link has delivered any of the peer's last few full-size probes (or small ones, without
        `full_size`)."""
        return any(self.probes.samples(0 if full_size else 1)[-PROBES_JUDGED:])

    def condition(self, now: float, timing: Timing) -> Condition:
        """Classify the link from its measurements."""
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
        if now - max(self.answered_at, self.asked_since) > timing.responsive_s + self.slack_s:
            return Condition.DEAF
        return Condition.NO_LARGE if _all_lost(full) and not _all_lost(small) else Condition.GOOD
