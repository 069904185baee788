"""Connects the failure detector to votequorum, so that the vote of an unresponsive member stops counting.

This module also saves to disk how long peers may keep counting this node's vote (protocol/, chapter "Quorum lease").
"""

from collections.abc import Callable, Collection, Mapping
from math import ceil, inf
from struct import Struct
from typing import Final

from totemd.config.model import Configuration
from totemd.config.timing import FAILURE_TIMEOUT_MAX_S
from totemd.ids import NodeId
from totemd.node.context import NodeContext
from totemd.node.files import Files, Load
from totemd.node.presence import Presence
from totemd.services.pauses import PAUSE_MAX_S
from totemd.services.votequorum.service import VoteQuorum
from totemd.totem.membership.state import State
from totemd.totem.ring import Ring
lazy from totemd.node.witness.service import WitnessService

# After a restart, the file tells the node how long its old promises (quorum leases) may still be valid. The time is the
# longest failure timeout plus any announced pause.
BOUND_FILE: Final = "lease_bound"
"""Name of the state file that tells a restarted node how long to wait before its quorum vote counts again.

A node promises its vote to the other members for a limited time (a quorum lease), and must keep that promise across a
restart. The file holds the longest duration of such a promise, in ms.
"""
_BOUND: Final = Struct("<I")
_TIMER: Final = "lease bound"
_RETRY_TIMER: Final = "lease bound retry"
_RETRY_S: Final = 1.0
# The stored duration is raised temporarily, for example for a planned pause.
LOWER_AFTER_S: Final = 10.0
"""Seconds between checks of whether the maximum quorum lease duration that is stored on disk can be reduced.

A quorum lease is this node's time-limited promise of its vote to other members. A restarted node waits for the duration
stored in BOUND_FILE before its vote counts, so a lower value shortens that wait.
"""


def store_bound_at_start(load: Load, store: Callable[[str, bytes], None], timeout_s: float) -> None:
    """Make BOUND_FILE cover the configured failure timeout, which may be lower at the next start. Blocks on disk IO."""
    milliseconds = ceil(timeout_s * 1000)
    if milliseconds > _stored_ms(load):
        store(BOUND_FILE, _BOUND.pack(milliseconds))


def _stored_ms(load: Load) -> int:
    data = load(BOUND_FILE)
    return int(_BOUND.unpack(data)[0]) if data is not None and len(data) == _BOUND.size else 0


class NodeVoting:
    """The failure detector's interface to votequorum. It answers whether a set of nodes would be quorate.

    It also saves on disk how long this node must wait before voting after a restart. Other nodes count a crashed node's
    vote until a timeout expires, so voting earlier could make the vote count in two partitions.
    """

    # Implements `totem.detector.state.Voting`. Without a quorum provider, quorum is a majority of the nodelist's votes.

    def __init__(
        self,
        context: NodeContext,
        ring: Ring,
        files: Files,
        votequorum: VoteQuorum | None,
        presence: Presence,
        active_configuration: Callable[[], Configuration],
        *,
        restarted: bool,
    ) -> None:
        self._context = context
        self._ring = ring
        self._files = files
        self._votequorum = votequorum
        self._presence = presence
        self._active_configuration = active_configuration
        self._restarted = restarted
        self.witness: WitnessService | None = None
        """This node's client for the witness, the tie-breaker of a two-node cluster.

        None unless the cluster is managed with `totemctl cluster`.
        """
        self._configuration: Configuration | None = None
        self._votes: Mapping[NodeId, int] = {}
        self._granted: Collection[NodeId] | None = None
        stored_ms = _stored_ms(self._files.load)
        self._asked_s: float = min(stored_ms / 1000, FAILURE_TIMEOUT_MAX_S + PAUSE_MAX_S)
        """The longest time, in seconds, for which this node may promise its quorum vote to other members.

        This is the value that the state file BOUND_FILE will hold once all pending writes have completed.
        """
        self._stored_s = self._asked_s
        self._awaited_s = 0.0
        """The bound that this node needed on disk when it last could not enter a ring without one."""

    @property
    def blocks_ring(self) -> bool:
        """Whether this node keeps a ring from forming, because the ring's failure timeout is not on its disk."""
        return self._stored_s < min(self._awaited_s, self._asked_s)

    def start(self) -> None:
        """After a restart, withhold this node's quorum vote until its former ring can no longer be counting the vote.

        Otherwise the vote could count in two partitions at once.
        """
        # The maximum duration of such promises (quorum leases) is also stored for the next restart.
        context = self._context
        bound_s = max(self._stored_s, context.configuration.totem.silence_s)
        if self._restarted and bound_s:
            self._ring.assume_previous_grants(bound_s, context.now)
        self._ring.bound_stored(self._stored_s, context.now)
        self.store_bound(bound_s)
        self.review_witness()

    def votes(self) -> Mapping[NodeId, int]:
        configuration = self._active_configuration()
        if configuration is not self._configuration:
            self._configuration, self._votes = configuration, configuration.votes
        return self._votes

    def suffice(self, members: Collection[NodeId]) -> bool:
        if self._votequorum is not None:
            return self._votequorum.would_be_quorate(members)
        votes = self._context.configuration.votes
        expected = max(self._context.configuration.quorum.expected_votes, sum(votes.values()))
        return 2 * sum(votes.get(nodeid, 0) for nodeid in members) > expected

    def claims_quorum(self) -> bool:
        if self._votequorum is not None:
            # While services synchronize, the verdict of the previous ring may still stand.
            return self._votequorum.claims_quorum
        members = self._context.members
        return not self._context.barred and self.suffice(members if self._granted is None else self._granted)

    def quorum_left_s(self) -> float:
        """Return for how long the grants that this node holds keep it quorate; inf if its quorum needs none.

        This goes by the clock, so it is right even if the timer that ends the lease is overdue.
        """
        detector = self._ring.core.detector
        if self._votequorum is None:
            return inf
        counted = set(detector.lease.members if self._granted is None else self._granted)
        expiries = sorted((until, nodeid) for nodeid, until in detector.lease.held_until().items() if nodeid in counted)
        for until, nodeid in expiries:
            counted.remove(nodeid)
            if not self._votequorum.lease_suffices(counted):
                return max(0.0, until - self._context.now)
        return inf

    def ring_formed(self) -> None:
        """Stop counting the votes of nodes that have left or crashed, without waiting for the synchronization.

        Such a node is free to vote elsewhere as soon as it has restarted and heard of this ring ([LEASE-7]).
        """
        members = self._ring.core.detector.lease.members
        if members and self._votequorum is not None:
            votes = self.votes()
            self._votequorum.confine_to({nodeid: votes.get(nodeid, 0) for nodeid in members})

    def bar(self, reason: str) -> None:
        """Give up quorum, and with it all locks and services, for `reason`. An empty reason lifts the bar."""
        self._context.barred = reason
        self._presence.grants_changed(self._granted)
        if self._votequorum is not None:
            self._votequorum.bar(reason)
        if self.witness is not None:
            self.witness.review_soon()

    def count_only(self, granted: Collection[NodeId] | None, withheld: Collection[NodeId]) -> None:
        self._granted = granted
        self._presence.grants_changed(granted)
        if self._votequorum is not None:
            self._votequorum.count_only(granted, withheld)
        if self.witness is not None:
            self.witness.review_soon()

    def holds_witness(self) -> bool:
        return self.witness is not None and self.witness.exchange.holds

    def can_spare(self, nodes: Collection[NodeId]) -> bool:
        rest = [nodeid for nodeid in self._ring.core.membership.memb if nodeid not in nodes]
        if self.witness is not None and self.witness.state == "ready":
            return any(self.votes().get(nodeid) for nodeid in rest)
        has_vote = self.holds_witness() or self._ring.core.detector.is_majority(rest)
        return has_vote and self.suffice(rest)

    def seek_vote(self, candidates: Collection[NodeId]) -> float:
        return -inf if self.witness is None else self.witness.seek_vote(candidates)

    def review_witness(self) -> None:
        """Recheck whether the witness's vote counts, after a new corosync.conf has been stored or activated."""
        if self.witness is not None:
            self.witness.review()

    def count_witness(self, holder: NodeId) -> None:
        """Count the witness's vote towards quorum. `holder` is the id of the member to which the witness gave it.

        If `holder` is 0, stop counting the vote.
        """
        self._presence.witness_changed(holder, self._granted)
        if self._votequorum is not None:
            self._votequorum.set_witness_holder(holder)

    def store_bound(self, seconds: float) -> None:
        if self._ring.state is State.COMMIT:
            self._awaited_s = seconds
        if seconds > self._asked_s:
            self._write(seconds)
        self._plan_lowering()

    def _write(self, seconds: float) -> None:
        milliseconds = ceil(seconds * 1000)
        self._asked_s = milliseconds / 1000

        def stored(error: str | None) -> None:
            if error is None:
                self._note_stored(min(milliseconds / 1000, self._asked_s))
            else:
                self._context.timers.set(_RETRY_TIMER, self._context.now + _RETRY_S, lambda: self._write(self._asked_s))

        # Until the write completes, the disk may hold either value.
        self._note_stored(min(self._stored_s, self._asked_s))
        self._files.persist(BOUND_FILE, _BOUND.pack(milliseconds), stored)

    def _note_stored(self, seconds: float) -> None:
        if seconds != self._stored_s:
            self._stored_s = seconds
            self._ring.bound_stored(seconds, self._context.now)
        if seconds >= self._awaited_s:
            self._awaited_s = 0.0

    def _plan_lowering(self) -> None:
        context = self._context
        if self._asked_s > context.configuration.totem.silence_s + 0.001:
            context.timers.set(_TIMER, context.now + LOWER_AFTER_S, self._shorten_restart_wait)

    def _shorten_restart_wait(self) -> None:
        """Shorten the time for which this node withholds its vote after a restart, if the ring's timeouts allow it.

        Other nodes count a crashed node's vote until a timeout expires. Without the wait, that vote could count in two
        partitions. The waiting time is saved on disk.
        """
        # A restarted node waits for the stored duration before its vote counts, so a lower value shortens that wait.
        needed_s = self._ring.needed_bound_s(self._context.now)
        if needed_s < self._asked_s - 0.001:
            self._write(needed_s)
        self._plan_lowering()
