"""The failure detector's state, and its interface to the quorum service."""

from collections.abc import Collection, Mapping
from math import inf
from typing import Final, Protocol

from totemd.ids import NO_RING, NodeId
from totemd.totem.detector.agreement import Agreement
from totemd.totem.detector.hosts import Hosts
from totemd.totem.detector.lease import Lease
from totemd.totem.detector.link import Link
from totemd.totem.detector.quarantine import Quarantine
from totemd.totem.detector.roll_call import RollCall
from totemd.totem.detector.timing import Pace, Timing

SLOW_LAPS: Final = 3
BACK_OFF_S: Final = 4.0
"""How long the detector backs off after the last sign that this daemon or a peer is short of CPU time."""


class Voting(Protocol):
    """The interface through which the failure detector calls the quorum service."""

    def votes(self) -> Mapping[NodeId, int]:
        """Return the configured votes of each node in the nodelist."""

    def suffice(self, members: Collection[NodeId]) -> bool:
        """Return whether `members`, a subset of the current ring, have enough votes for quorum by themselves."""

    def claims_quorum(self) -> bool:
        """Return whether this node currently reports itself as quorate."""

    def count_only(self, granted: Collection[NodeId] | None, withheld: Collection[NodeId]) -> None:
        """Restrict which members' votes count towards quorum, so that no vote counts in two rings at once.

        `granted` lists the members whose votes count; None means all. `withheld` lists the members whose votes do not
        count yet, because a node in their previous ring may not have noticed that they left.
        """

    def holds_witness(self) -> bool:
        """Return whether this node has the extra vote of the witness, a two-node cluster's tie-breaking server."""

    def can_spare(self, nodes: Collection[NodeId]) -> bool:
        """Return whether the other members would have a majority and quorum, if need be with the witness's vote."""

    def seek_vote(self, candidates: Collection[NodeId]) -> float:
        """Request the witness's vote if a new ring of `candidates` would need it for quorum.

        Return the deadline until which ring formation should wait for the witness's reply, or -inf if it need not wait.
        """

    def store_bound(self, seconds: float) -> None:
        """Start saving `seconds`, an upper bound on the length of quorum leases, to disk.

        A quorum lease lets a peer count this node's vote for a limited time. A restarted daemon reads the bound to know
        how long to wait for its old leases to expire.

        The bound is the failure timeout plus any planned pause (`totemctl node pause`); it excludes the renewal margin.

        The implementation must call `Ring.bound_stored` once the write is durable.
        """


class NoVoting:
    """A stub that the failure detector calls in place of the quorum service when there is none."""

    def votes(self) -> Mapping[NodeId, int]:
        return {}

    def suffice(self, members: Collection[NodeId]) -> bool:
        return False

    def claims_quorum(self) -> bool:
        return False

    def count_only(self, granted: Collection[NodeId] | None, withheld: Collection[NodeId]) -> None:
        """Ignore this update of which members' votes count towards quorum, because there is no quorum service."""

    def holds_witness(self) -> bool:
        return False

    def can_spare(self, nodes: Collection[NodeId]) -> bool:
        return False

    def seek_vote(self, candidates: Collection[NodeId]) -> float:
        return -inf

    def store_bound(self, seconds: float) -> None:
        """Do nothing, because a ring without a quorum service has no voting state to save."""


class Detector:
    """The failure detector's state. Deadline attributes are infinite while their timer is not running."""

    def __init__(self, me: NodeId, timeout_s: float) -> None:
        self.voting: Voting = NoVoting()
        self.least_timeout_s = timeout_s
        """The shortest failure timeout that was configured since the start. The file on disk has no shorter one."""
        self.lease = Lease(me)
        self.quarantine = Quarantine()
        self.hosts = Hosts()
        self.roll_call = RollCall(me)
        self.links: dict[NodeId, Link] = {}
        # These nodes must not be evicted early: peers assume that fencing is complete a fixed time after the eviction,
        # and the watchdog might not have fired by then.
        self.watchdog_nodes: frozenset[NodeId] = frozenset()
        """The nodes that fence themselves with a watchdog."""
        # The installed ring
        self.ring = NO_RING
        self.timeouts: dict[NodeId, float] = {}
        """Each member's setting for the seconds of silence after which a node is declared failed.

        Empty if the ring runs without the failure detector.
        """
        self.agreement = Agreement()
        self._late_until = self._peer_late_until = -inf
        self.timing = Timing(timeout_s, 1)
        self.use_timing(timeout_s, 1, 0)
        # True during startup, and in rings that use quorum leases.
        self.enabled = timeout_s > 0
        """Whether the failure detector may declare nodes failed."""
        self.guards = False
        """Whether the installed ring uses totemd's failure detector and has other members for this node to monitor."""
        self.takes_no_messages_until = -inf
        """Until then, or until it has quorum again, a node whose lease has just ended takes and sends no message."""
        self.announced: dict[NodeId, tuple[float, bool]] = {}
        """When each announced pause ends, and whether its node asked the ring to wait. It may have left the ring."""
        self.pauses: dict[NodeId, float] = {}
        """Until when the ring waits for each paused member."""
        self.pause_granted_at = inf
        """When this node became ready for all pauses announced with `totemctl node pause`; inf if it is not ready yet.

        It is ready once it can let its peers count its vote until the last pause ends.
        """
        # The quorum leases were extended for the pause. The announcement makes peers restore the normal duration.
        self.shorten_until = -inf
        """When to stop announcing in heartbeats that a `totemctl node pause` has ended early."""
        self.renounced = False
        """Whether this node has stopped counting the other members' votes towards quorum, and says so in its
        heartbeats.

        It is reset when the next ring is installed.
        """
        self.gone: set[NodeId] = set()
        """The members known to have shut down or crashed, as opposed to merely being unreachable.

        They cannot still be counting this node's vote, so a new ring without them can use that vote at once.
        """
        # The lease
        self.counted: frozenset[NodeId] | None = None
        """The members whose votes the quorum service was last told to count; None means all members."""
        self.lease_deadline = inf
        """When to recheck quorum, because this node's right to count another member's vote may expire then."""
        # The failure timeout plus any planned pause. A restarted daemon uses it to wait for its earlier leases to
        # expire.
        self.stored_bound_s = 0.0
        """The longest time for which peers may count this node's vote after losing contact, as saved on disk.

        The value is a failure timeout plus any planned pause (`totemctl node pause`).
        """
        # Progress
        # Visits do not count while rotations are persistently slow; see `note_progress`.
        self.progress_at = 0.0
        """When the token last showed progress, meaning that its aru had advanced or kept up with its seq."""
        self.visited_at = -inf
        """When this node last received the token of a ring that all members had installed."""
        self.token_aru = 0
        self.token_seq = 0
        """The highest message number that the installed ring's token has carried."""
        self.slow_laps = 0
        """The number of consecutive token rotations that took too long."""
        self.assessed_at = -inf
        """When the failure detector last looked for the nodes that are stalling the ring."""
        self.explained_until = -inf
        """Until then, the stall is put down to the silent members that the forming ring leaves out."""
        self.judge_evidence_at = -inf
        """When next to update the record of network faults for the nodes that are being kept out of the ring."""
        self.marks: dict[NodeId, list[tuple[float, bool]]] = {}
        """The occasions on which each node was blamed for stalling the ring.

        Each is a pair: the time, and whether the node was completely unresponsive.
        """
        self.suspects: list[NodeId] = []
        """The nodes suspected of currently keeping the ring from making progress."""
        # Heartbeats
        self.deadline = inf
        self.active = False
        """Whether the failure detector is currently sending heartbeats, as it does when the token is overdue."""
        self.told_late_at = -inf
        """When the log last said that this daemon is short of CPU time."""
        self.answer_until = -inf
        self.measure_until = -inf
        """The time until which this node keeps sending heartbeats even if the token is rotating normally.

        This is done to locate network faults after a ring stall, and to keep votes from expiring during an upcoming
        `totemctl node pause`.
        """
        # Peers need time to reply after this node starts sending heartbeats, or resumes from a stall of its own.
        self.judge_after = -inf
        """The earliest time at which this node may declare a peer failed, so that peers can answer its heartbeats
        first.
        """
        self.send_at = -inf
        self.sent_at = -inf
        self.number = 0
        self.sent: dict[int, float] = {}
        """The time at which this node sent each of its recent heartbeats, by heartbeat sequence number."""

    def check(self, members: tuple[NodeId, ...], *, operational: bool) -> None:
        """Assert the failure detector's invariants, which must hold after every packet or timer."""
        self.lease.check()
        assert self.lease.members in ((), members), "the lease is of another ring"
        assert not self.guards or self.deadline != inf, "nothing would notice a failure"
        assert self.counted is None or self.deadline != inf, "missing grants are not asked for"
        assert not (operational and self.lease.forfeited), "an operational ring has no claim"
        assert self.quarantine.cases.keys().isdisjoint(members), "a member is in quarantine"

    def use_voting(self, voting: Voting) -> None:
        """Set the quorum service that the failure detector reads votes from and reports to."""
        self.voting = voting

    def use_timing(self, timeout_s: float, members: int, listed: int) -> None:
        """Derive the intervals and timeouts for a ring of `members` out of `listed` nodes."""
        self._timings = {pace: Timing(timeout_s, members, listed, pace) for pace in Pace}
        self.timing = self._timings[self.timing.pace]

    def back_off(self, now: float, *, for_peer: bool) -> None:
        """Send less and accuse more slowly for a while, because this daemon or a peer is short of CPU time."""
        if for_peer:
            self._peer_late_until = now + BACK_OFF_S
        else:
            self._late_until = now + BACK_OFF_S
        self.review_pace(now, needs_lease=self.timing.pace is not Pace.SPARING)

    def late_peers(self, now: float) -> list[NodeId]:
        """Return the nodes that have recently said that they are short of CPU time."""
        return [nodeid for nodeid, link in self.links.items() if now - link.late_at <= BACK_OFF_S]

    def review_pace(self, now: float, *, needs_lease: bool) -> None:
        """Choose the timing. `needs_lease` says that heartbeats can keep or gain this node its quorum."""
        if now < self._late_until:
            pace = Pace.LATE if needs_lease else Pace.SPARING
        else:
            pace = Pace.BESIDE_LATE if now < self._peer_late_until else Pace.USUAL
        self.timing = self._timings[pace]

    def link(self, nodeid: NodeId, now: float) -> Link:
        """Return the measurements of the network path from node `nodeid` to this node, creating the record if
        needed.
        """
        if nodeid not in self.links:
            self.links[nodeid] = Link(now)
        return self.links[nodeid]

    def recent_marks(self, nodeid: NodeId, now: float) -> list[tuple[float, bool]]:
        """Return the recent occasions on which node `nodeid` was blamed for stalling the ring.

        Each is a pair: the time, and whether the node was completely unresponsive.
        """
        return [mark for mark in self.marks.get(nodeid, ()) if now - mark[0] <= self.timing.memory_s]

    def paused(self, now: float) -> dict[NodeId, float]:
        """Return the remaining seconds of each announced pause."""
        return {nodeid: until - now for nodeid, (until, _) in self.announced.items() if until > now}

    def is_majority(self, nodes: Collection[NodeId]) -> bool:
        """Return whether `nodes` together have more than half of all configured votes."""
        votes = self.voting.votes()
        return 2 * sum([votes.get(nodeid, 0) for nodeid in nodes]) > sum(votes.values())

    def note_progress(self, now: float, aru: int, seq: int, rested_s: float) -> None:
        """Record that the token has arrived, and check whether the ring is making progress.

        Progress requires both of the following:

        - The token's `aru` has advanced, or has reached the `seq` of this visit or the previous one.
        - At least one of the last SLOW_LAPS rotations finished within `timing.slow_lap_s`.

        `rested_s`, the time for which the idle token was held on purpose, does not count as rotation time.
        """
        if self.timing.backs_off and not self.active:
            self.review_pace(now, needs_lease=True)
        self.visited_at = now
        # A token that overtakes a sequencer's message carries the lowered `aru` through its next rest.
        keeps_up = aru in (seq, self.token_seq)
        self.token_seq = seq
        is_slow = now - self.lease.lap_begun_at - rested_s > self.timing.slow_lap_s
        self.slow_laps = self.slow_laps + 1 if is_slow else 0
        if (keeps_up or aru != self.token_aru) and self.slow_laps < SLOW_LAPS:
            self.token_aru = aru
            self.progress_at = now
            # An overdue timer must still run: this node may have been stalled, and its lease may have expired.
            if self.guards and not self.active and now < self.deadline:
                self.deadline = self.lease_deadline = now + self.timing.late_s

    def set_watchdog_nodes(self, nodes: Collection[NodeId]) -> None:
        """Replace the set of nodes that are fenced by a watchdog."""
        self.watchdog_nodes = frozenset(nodes)

    def wake(self, now: float) -> None:
        """Make the failure detector check its peers now, unless it is already checking them periodically."""
        if not self.active:
            self.deadline = now

    def stop(self) -> None:
        """Stop the failure detector's timers, because this node has left the ring."""
        self.deadline = self.lease_deadline = self.hosts.survey_deadline = self.roll_call.deadline = inf
