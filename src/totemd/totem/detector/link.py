"""Measures loss and delay on the network path from a peer to this node.

See the chapter "Failure detection" of the specification in protocol/.
"""

from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.totem.detector.speed import Speed
from totemd.totem.detector.timing import Timing
from totemd.wire.heartbeat import Condition, PeerReport

SAMPLES: Final = 32
"""Number of a peer's most recent heartbeats (or link test packets) over which packet loss is measured."""
LOSSY_SHARE: Final = 0.15
"""Minimum fraction of its packets that a link must lose to count as lossy."""
LOSSY_BURSTS: Final = 3
"""Minimum number of separate bursts of packet loss for a link to count as lossy. A single outage is not enough."""
PROBES_JUDGED: Final = 4
"""After this many test packets of one size are lost in a row, the network path is assumed to drop that size."""
REORDERED_MAX: Final = 1024
"""If a peer's packet number jumps by more than this, assume that it has restarted, rather than loss or reordering."""

HEARTBEAT_NUMBERS: Final = 1 << 32
PROBE_NUMBERS: Final = 1 << 16


class Arrivals:
    """A sliding window that records which of the most recent numbered packets have arrived."""

    def __init__(self, numbers: int) -> None:
        """Start with no packets recorded. `numbers` is the modulus at which packet numbers wrap around."""
        self._numbers = numbers
        self.newest = 0
        self._arrived: list[bool] = []
        """For each recent packet number, oldest first, whether that packet has arrived."""

    def note(self, number: int, *, arrived: bool) -> bool:
        """Record whether the packet with sequence number `number` has arrived, for measuring packet loss.

        Return False for a duplicate or reordered packet, and True otherwise. If `number` differs from the newest number
        by more than REORDERED_MAX, the measurement starts afresh and the result is True.
        """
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
        """Record that the peer has sent the packets up to `number`, so that those not received count as lost."""
        if self._arrived:
            self.note(number, arrived=False)
        elif number != self.newest:
            self.newest, self._arrived = number, [False]

    def forget(self) -> None:
        """Discard the record of which packets have arrived, so that loss is measured from scratch."""
        self._arrived = []

    def samples(self, parity: int = -1) -> list[bool]:
        """Return one flag per recent packet, oldest first: True if it arrived.

        With `parity` 0, only even-numbered packets are included; with 1, only odd-numbered ones.
        """
        first = self.newest - len(self._arrived) + 1
        return self._arrived if parity < 0 else self._arrived[(first + parity) % 2 :: 2]


def _bursts(samples: list[bool]) -> int:
    return sum([not arrived and (at == 0 or samples[at - 1]) for at, arrived in enumerate(samples)])


def _all_lost(samples: list[bool]) -> bool:
    return len(samples) >= PROBES_JUDGED and not any(samples[-PROBES_JUDGED:])


class Link:
    """The measured loss, delay and liveness of the network path from one peer to this node."""

    def __init__(self, now: float) -> None:
        self.heard_at = now
        """When the peer's last heartbeat or join message arrived; before the first, when this record was created."""
        self.heartbeat_at = -inf
        """Arrival time of the peer's newest heartbeat."""
        self.answered_at = -inf
        """When this node sent the newest heartbeat that the peer has acknowledged."""
        self.asked_since = inf
        """When this node began to expect heartbeats from the peer; inf while it expects none."""
        self.wants_grant = True
        self.operational = False
        """Whether the peer sent its newest heartbeat from an installed ring, rather than while forming one."""
        self.fresh = False
        """Whether the peer has been alone ever since it started, according to its latest join message."""
        # Another ring may use a longer heartbeat interval.
        self.slack_s = 0.0
        """Extra seconds for this peer's heartbeat timeout while it is excluded, or sends rare heartbeats."""
        self.is_sparing = False
        self.late_at = -inf
        """When the peer last said that it is short of CPU time."""
        self.round_trip_s = 0.0
        self.heartbeats = Arrivals(HEARTBEAT_NUMBERS)
        self.probes = Arrivals(PROBE_NUMBERS)
        self.probes_sent = 0
        self.probes_in = 0
        """The number of heartbeats to send before one comes with a pair of probes again."""
        self.speed = Speed()
        self.inbound_kbit = 0
        """The speed at which the peer receives, according to its newest heartbeat; 0 unless that is slow."""
        self._announced = -1
        """The sequence number of the last link test packet that the peer says it has sent to this node; -1 if
        unknown.
        """
        self.reports: dict[NodeId, PeerReport] = {}
        """How well the peer hears each other node, by node id, as reported in its newest heartbeat."""

    def ask(self, now: float) -> None:
        """Start expecting heartbeats from the peer: start its timeout at `now`, and reset the loss statistics.

        Do nothing if heartbeats are already expected.
        """
        if self.asked_since == inf:
            self.asked_since = now
            self.forget()
            if self.is_sparing and now - self.heartbeat_at > self.slack_s:
                # That was said in an earlier disturbance. No heartbeat revokes it if the ring recovers first.
                self.is_sparing, self.slack_s = False, 0.0

    def forget(self) -> None:
        """Reset the link's packet loss statistics."""
        self.heartbeats.forget()
        self.probes.forget()
        self._announced = -1

    def probes_announced(self, number: int) -> None:
        """Record the sequence `number` of the peer's latest link test packet, as announced in its heartbeat."""
        # A missing test packet counts as lost only at the next heartbeat, because it may still be waiting in another
        # socket.
        if self._announced not in (-1, number):
            self.probes.expect(self._announced)
        self._announced = number

    def answered(self, sent_at: float, round_trip_s: float) -> None:
        """Record the peer's first acknowledgement of the heartbeat sent at `sent_at`, and its round-trip time."""
        self.answered_at = sent_at
        self.round_trip_s += (max(round_trip_s, 0.0) - self.round_trip_s) / 2

    def answered_since(self, since: float) -> bool:
        """Return whether the peer has acknowledged a heartbeat sent from `since` on. A sparing peer gets more time."""
        return self.answered_at >= since - (self.slack_s if self.is_sparing else 0.0)

    def is_silent(self, now: float, timing: Timing) -> bool:
        """Return whether neither a heartbeat nor a join message has come from the peer within the timeout.

        The timeout runs only while this node expects heartbeats.
        """
        return now - max(self.heard_at, self.asked_since) > timing.silent_s + self.slack_s

    def report_on(self, nodeid: NodeId, now: float, timing: Timing) -> PeerReport | None:
        """Return the peer's report on the quality of its link from node `nodeid`; None if there is no recent one."""
        return self.reports.get(nodeid) if now - self.heartbeat_at <= timing.silent_s + self.slack_s else None

    @property
    def loss(self) -> float:
        """The link's packet loss rate, from 0 to 1, measured on heartbeats and small test packets."""
        samples = self.heartbeats.samples() + self.probes.samples(1)
        return samples.count(False) / len(samples) if samples else 0.0

    def carries(self, *, full_size: bool) -> bool:
        """Return whether at least one of the peer's last few test packets has arrived.

        `full_size` selects which test packets to consider: the full-size ones if true, otherwise the small ones.
        """
        return any(self.probes.samples(0 if full_size else 1)[-PROBES_JUDGED:])

    def condition(self, now: float, timing: Timing) -> Condition:
        """Return the link's condition (good, silent, lossy, slow and so on), based on its measurements."""
        if self.asked_since == inf:
            return Condition.UNKNOWN
        if self.is_silent(now, timing):
            return Condition.SILENT
        if self.round_trip_s > timing.slow_link_s and now - self.answered_at <= timing.responsive_s + self.round_trip_s:
            return Condition.SLOW
        heartbeats, small, full = self.heartbeats.samples(), self.probes.samples(1), self.probes.samples(0)
        is_lossy = _bursts(heartbeats) + _bursts(small) >= LOSSY_BURSTS and self.loss >= LOSSY_SHARE
        if timing.is_late:
            # Probes and answers that are missing may be waiting in this daemon's own sockets.
            return Condition.LOSSY if is_lossy else Condition.GOOD
        if _all_lost(small) and _all_lost(full) and heartbeats[-2 * PROBES_JUDGED :].count(True) > PROBES_JUDGED:
            return Condition.NO_UNICAST
        if is_lossy:
            return Condition.LOSSY
        if now - max(self.answered_at, self.asked_since) > timing.responsive_s + self.slack_s:
            return Condition.DEAF
        return Condition.NO_LARGE if _all_lost(full) and not _all_lost(small) else Condition.GOOD
