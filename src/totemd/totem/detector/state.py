"""The failure detector's state, and its interface to the quorum service."""

from collections.abc import Collection, Mapping
from math import inf
from typing import Final, Protocol

from totemd.ids import NO_RING, NodeId
from totemd.totem.detector.hosts import Hosts
from totemd.totem.detector.lease import Lease
from totemd.totem.detector.link import Link
from totemd.totem.detector.quarantine import Quarantine
from totemd.totem.detector.roll_call import RollCall
from totemd.totem.detector.timing import Timing

SLOW_LAPS: Final = 3


class Voting(Protocol):
    """The quorum service, as the detector sees it."""

    def votes(self) -> Mapping[NodeId, int]:
        """Return the configured votes of all listed nodes."""

    def suffice(self, members: Collection[NodeId]) -> bool:
        """Return whether these members of the installed ring would be quorate by themselves."""

    def claims_quorum(self) -> bool:
        """Return whether this node claims quorum now."""

    def count_only(self, granted: Collection[NodeId] | None, withheld: Collection[NodeId]) -> None:
        """Count only the votes of the `granted` members (those with a valid quorum lease), or all votes if it is
        None."""

    def store_bound(self, seconds: float) -> None:
        """Store a limit on the duration of this node's quorum leases, so that a restarted daemon can wait them out.

        `seconds` is a failure timeout plus any announced pause. Call `Ring.bound_stored` when the write is durable.
        """


class NoVoting:
    """A no-op `Voting` for a ring without a quorum service."""

    def votes(self) -> Mapping[NodeId, int]:
        return {}

    def suffice(self, members: Collection[NodeId]) -> bool:
        return False

    def claims_quorum(self) -> bool:
        return False

    def count_only(self, granted: Collection[NodeId] | None, withheld: Collection[NodeId]) -> None:
        """Do nothing: no votes are counted."""

    def store_bound(self, seconds: float) -> None:
        """Do nothing: without a quorum service, no lease duration needs to be stored."""


class Detector:
    """The failure detector's state. A deadline is inf while its timer is off."""

    def __init__(self, me: NodeId, timeout_s: float) -> None:
        self.voting: Voting = NoVoting()
        self.lease = Lease(me)
        self.quarantine = Quarantine()
        self.hosts = Hosts()
        self.roll_call = RollCall(me)
        self.links: dict[NodeId, Link] = {}
        self.watchdog_nodes: frozenset[NodeId] = frozenset()
        """Nodes that are fenced by a watchdog. Their peers time the fencing from the membership change."""
        # The installed ring
        self.ring = NO_RING
        self.timeouts: dict[NodeId, float] = {}
        """The failure timeout that each member requests; empty in a ring without a lease."""
        self.timing = Timing(timeout_s, 1)
        self.enabled = timeout_s > 0
        """Whether nodes may be declared failed: in a ring with a quorum lease, and before this node's first ring."""
        self.guards = False
        """Whether the ring is guarded by the failure detector: it uses the quorum lease and has more than one
        member."""
        self.pauses: dict[NodeId, float] = {}
        """For each member that has announced a pause (`totemctl pause`), the time at which the pause ends."""
        self.pause_granted_at = inf
        """The time since which the quorum leases that this node grants are long enough to cover the announced
        pauses."""
        self.shorten_until = -inf
        """The time until which heartbeats tell peers to shorten the leases that were extended for a pause that ended
        early."""
        self.renounced = False
        """Whether this node has stopped counting the other members' votes for the rest of this ring, and told them
        so."""
        self.gone: set[NodeId] = set()
        """Members that have left or crashed, so that the quorum lease that this node granted to them has ended
        early."""
        # The lease
        self.counted: frozenset[NodeId] | None = None
        """The set of counted votes that was last reported to the quorum service."""
        self.lease_deadline = inf
        """A lower bound on the time at which the first quorum lease that this node relies on expires."""
        self.stored_bound_s = 0.0
        """The limit on disk for the duration of this node's quorum leases (failure timeout plus announced pause).

        It tells a restarted daemon how long earlier leases may remain valid.
        """
        # Progress
        self.progress_at = 0.0
        """When the token last showed that the ring works."""
        self.visited_at = -inf
        """When the token last visited this node, in a ring that all members are known to have installed."""
        self.token_aru = 0
        self.token_seq = 0
        """The highest message number that the installed ring's token has carried."""
        self.slow_laps = 0
        """The number of consecutive slow rotations."""
        self.assessed_at = -inf
        """When the cause of a stall was last assessed."""
        self.judge_evidence_at = -inf
        """When the recorded link faults of quarantined nodes are next refreshed from the measurements."""
        self.marks: dict[NodeId, list[tuple[float, bool]]] = {}
        """For each node, the times at which it was blamed for a stall, and whether it was silent then."""
        self.suspects: list[NodeId] = []
        """The nodes suspected of causing the current stall."""
        # Heartbeats
        self.deadline = inf
        self.active = False
        """Whether heartbeats are being sent."""
        self.answer_until = -inf
        self.measure_until = -inf
        """The time until which heartbeats and probes continue after a stall, to collect evidence about faulty links."""
        self.judge_after = -inf
        """The earliest time at which a node may be declared failed. Peers need time to reply, also after this node has
        stalled."""
        self.send_at = -inf
        self.sent_at = -inf
        self.number = 0
        self.sent: dict[int, float] = {}
        """Send times of the most recent heartbeats, by number."""

    def check(self, members: tuple[NodeId, ...], *, operational: bool) -> None:
        """Assert the invariants; they hold between any two inputs."""
        self.lease.check()
        assert self.lease.members in ((), members), "the lease is of another ring"
        assert not self.guards or self.deadline != inf, "nothing would notice a failure"
        assert self.counted is None or self.deadline != inf, "missing grants are not asked for"
        assert not (operational and self.lease.forfeited), "an operational ring has no claim"
        assert self.quarantine.cases.keys().isdisjoint(members), "a member is in quarantine"

    def use_voting(self, voting: Voting) -> None:
        """Connect the quorum service."""
        self.voting = voting

    def link(self, nodeid: NodeId, now: float) -> Link:
        """Return the link from a node."""
        if nodeid not in self.links:
            self.links[nodeid] = Link(now)
        return self.links[nodeid]

    def recent_marks(self, nodeid: NodeId, now: float) -> list[tuple[float, bool]]:
        """Return the recent stalls for which a node was blamed."""
        return [mark for mark in self.marks.get(nodeid, ()) if now - mark[0] <= self.timing.memory_s]

    def is_majority(self, nodes: Collection[NodeId]) -> bool:
        """Return whether the nodes have more than half of the configured votes, so that no other vote is needed."""
        votes = self.voting.votes()
        return 2 * sum([votes.get(nodeid, 0) for nodeid in nodes]) > sum(votes.values())

    def note_progress(self, now: float, aru: int, seq: int, rested_s: float) -> None:
        """Record a token visit, and whether it shows that the installed ring is making progress.

        The ring is making progress if messages become stable and the token is not persistently slow.
        """
        self.visited_at = now
        self.token_seq = seq
        is_slow = now - self.lease.lap_begun_at - rested_s > self.timing.slow_lap_s
        self.slow_laps = self.slow_laps + 1 if is_slow else 0
        if (aru == seq or aru != self.token_aru) and self.slow_laps < SLOW_LAPS:
            self.token_aru = aru
            self.progress_at = now
            # An overdue timer must still run: this node may have been stalled, and its lease may have expired.
            if self.guards and not self.active and now < self.deadline:
                self.deadline = self.lease_deadline = now + self.timing.late_s

    def set_watchdog_nodes(self, nodes: Collection[NodeId]) -> None:
        """Replace the set of nodes that are fenced by a watchdog."""
        self.watchdog_nodes = frozenset(nodes)

    def wake(self, now: float) -> None:
        """Schedule the detector to run immediately, unless it is already active."""
        if not self.active:
            self.deadline = now

    def stop(self) -> None:
        """Stop all timers: the node has left."""
        self.deadline = self.lease_deadline = self.hosts.survey_deadline = self.roll_call.deadline = inf
