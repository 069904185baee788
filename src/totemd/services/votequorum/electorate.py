"""The immutable state that the quorum arithmetic works on.

An `Electorate` is one node's view: each node's votes, the current configuration, and what it remembers of earlier ones.
The functions in `arithmetic` and `rules` take one and return the next, without modifying it.
"""

from enum import IntEnum
from functools import cached_property

from totemd.config.model import QuorumSettings, TieBreaker
from totemd.ids import NodeId
from totemd.limits import PROCESSOR_COUNT_MAX
from totemd.record import record, replace
from totemd.wire.votequorum import NODE_FIRST, NODE_QUORATE, NODE_WAITING_FOR_ALL


class VoterState(IntEnum):
    """A node's quorum state, numbered as in corosync's client protocol."""

    MEMBER = 1
    DEAD = 2
    LEAVING = 3


@record
class Voter:
    """A node that has been seen at some point. Its votes count while its state is MEMBER."""

    nodeid: NodeId
    state: VoterState
    votes: int
    expected_votes: int
    flags: int
    device_votes: int = 0
    """The number of votes that this voter's configuration gives the quorum device. A reduction takes effect only after
    all listed nodes have confirmed the new configuration."""


class Voters(tuple[Voter, ...]):
    """The known nodes and their votes, ascending by id. Totals are cached, because with 32 nodes computing them is most
    of the per-message work."""

    @cached_property
    def by_id(self) -> dict[NodeId, Voter]:
        """The voters by node id."""
        return {voter.nodeid: voter for voter in self}

    @cached_property
    def present(self) -> list[Voter]:
        """The voters in state MEMBER."""
        return [voter for voter in self if voter.state is VoterState.MEMBER]

    @cached_property
    def votes(self) -> int:
        """The total votes of the members."""
        return sum(voter.votes for voter in self.present)

    @cached_property
    def highest_expected(self) -> int:
        """The highest expected votes of any member."""
        return max((voter.expected_votes for voter in self.present), default=0)

    @cached_property
    def device_votes(self) -> int:
        """The most votes that any member gives the quorum device."""
        return max((voter.device_votes for voter in self.present), default=0)


@record
class Electorate:
    """One node's complete quorum state. Create the initial one with `first_electorate`."""

    settings: QuorumSettings
    own_nodeid: NodeId
    voters: Voters
    """Every node ever seen (at most PROCESSOR_COUNT_MAX), ascending by id; this node is always among them."""
    members: tuple[NodeId, ...]
    """The members of the current ring, which may still be synchronizing."""
    activated: tuple[NodeId, ...]
    """The members of the last ring that completed synchronization."""
    previous: tuple[NodeId, ...]
    """The members of the last synchronized ring before the current one."""
    synchronizing: bool = False
    """Whether some members' NODEINFO for this configuration may still be missing."""
    quorum: int = 0
    """The votes needed for quorum. Not truncated to 8 bits as in corosync 3.1.7, where 256 becomes 0."""
    quorate: bool = False
    waiting_for_all: bool = False
    """Whether wait_for_all is blocking quorum, because not all nodes have been present at once since startup or since
    quorum was lost."""
    expected_barrier: int = 0
    """The lower bound for allow_downscale: expected_votes as configured, or as later set by the operator."""
    tracked_expected: int = 0
    """expected_votes_tracking: the highest expected_votes ever seen, kept on disk; 0 without tracking."""
    passing: int = 0
    """A temporary value of expected votes, which expected_votes_tracking must not persist; 0 if there is none.

    It comes from an operator's time-limited override, or from nodelists that differ between nodes.
    """
    last_quorate: tuple[NodeId, ...] = ()
    """The members when this node was last quorate, which the tie breaker must remember."""
    lowest: NodeId = 0
    highest: NodeId = 0
    """The lowest and highest member ids when this node last saw a majority, for auto_tie_breaker; 0 if it never has."""
    last_man_standing: bool = False
    """Whether last_man_standing is in effect. It is disabled once a node with more than one vote is seen."""
    device_vote: int = 0
    """The votes that the quorum device casts for this node: from this node's file, or as set at run time."""
    agreed: bool = True
    """Whether all listed nodes have the same nodelist and quorum options as this node. Otherwise the options that relax
    quorum are disabled."""
    broke_ties: bool = False
    """Whether auto_tie_breaker was enabled the last time that all nodes had the same nodelist and quorum options."""

    @property
    def two_node(self) -> bool:
        """Whether two_node is in effect."""
        return self.settings.two_node and self.agreed

    @property
    def tie_breaker(self) -> TieBreaker:
        """The tie breaker in effect."""
        return self.settings.tie_breaker if self.agreed else TieBreaker.NONE

    @property
    def unsure_of_ties(self) -> bool:
        """Whether other listed nodes may be applying auto_tie_breaker with different votes or options, because the
        nodes' configurations differ."""
        return not self.agreed and (self.settings.breaks_ties or self.broke_ties)

    @property
    def half_may_win_elsewhere(self) -> bool:
        """Whether the absent nodes may have quorum elsewhere, by winning a tie (auto_tie_breaker) under the previous
        nodelist."""
        if self.settings.wait_for_all or not self.unsure_of_ties:
            return False
        return not any(voter.flags & NODE_QUORATE for voter in self.present())

    @property
    def ends_waiting(self) -> bool:
        """Whether this node is quorate while another member is still blocked by wait_for_all.

        That can happen if their nodelists differ. This node must then announce its quorum to unblock the member.
        """
        return self.quorate and any(voter.flags & NODE_WAITING_FOR_ALL for voter in self.present())

    @property
    def own(self) -> Voter:
        """This node's own entry."""
        return self.voters.by_id[self.own_nodeid]

    def voter(self, nodeid: NodeId) -> Voter | None:
        """Return the entry of `nodeid`; None if it has never been seen."""
        return self.voters.by_id.get(nodeid)

    @property
    def device_votes(self) -> int:
        """The quorum device's share of the expected votes: the highest value configured on any member.

        The highest counts because the device may vote for that member alone.
        """
        return max(self.own.device_votes, self.voters.device_votes)

    def with_device_votes(self, votes: int) -> "Electorate":
        """Return a copy in which every node gives the quorum device `votes`."""
        voters = Voters(replace(voter, device_votes=votes) for voter in self.voters)
        return replace(self, voters=voters, device_vote=votes)

    def present(self) -> list[Voter]:
        """Return the voters in state MEMBER, ascending."""
        return self.voters.present

    def with_voter(self, changed: Voter) -> "Electorate":
        """Return a copy with the voter `changed` added or replaced. If the voter table is full, the first dead node is
        evicted; if none is dead, nothing changes."""
        others = [voter for voter in self.voters if voter.nodeid != changed.nodeid]
        if len(others) >= PROCESSOR_COUNT_MAX:
            dead = next((voter for voter in others if voter.state is VoterState.DEAD), None)
            if dead is None:
                return self
            others.remove(dead)
        voters = sorted([*others, changed], key=lambda voter: voter.nodeid)
        return replace(self, voters=Voters(voters))

    def with_own(self, *, votes: int | None = None, expected_votes: int | None = None) -> "Electorate":
        """Return a copy with this node's votes or expected votes changed."""
        own = self.own
        if votes is not None:
            own = replace(own, votes=votes)
        if expected_votes is not None:
            own = replace(own, expected_votes=expected_votes)
        return self.with_voter(own)

    def with_own_flags(self, *, set_: int = 0, clear: int = 0) -> "Electorate":
        """Return a copy with bits of this node's flags set and cleared."""
        own = self.own
        return self.with_voter(replace(own, flags=own.flags & ~clear | set_))


def first_electorate(settings: QuorumSettings, own_nodeid: NodeId, tracked_expected: int = 0) -> Electorate:
    """Return a node's quorum state at startup. `tracked_expected` is from the ev_tracking file (0: none)."""
    expected = max(settings.expected_votes, tracked_expected) if settings.expected_votes_tracking else 0
    own = Voter(
        nodeid=own_nodeid,
        state=VoterState.MEMBER,
        votes=settings.votes,
        expected_votes=expected or settings.expected_votes,
        flags=NODE_FIRST,
        device_votes=configured_device_votes(settings),
    )
    return Electorate(
        settings=settings,
        own_nodeid=own_nodeid,
        voters=Voters((own,)),
        members=(own_nodeid,),
        activated=(own_nodeid,),
        previous=(),
        waiting_for_all=settings.wait_for_all,
        expected_barrier=settings.expected_votes,
        tracked_expected=tracked_expected if settings.expected_votes_tracking else 0,
        last_man_standing=settings.last_man_standing and settings.votes <= 1,
        device_vote=configured_device_votes(settings),
    )


def configured_device_votes(settings: QuorumSettings) -> int:
    """Return the quorum device's configured votes; 0 if there is no device."""
    return settings.device_votes if settings.device_model is not None else 0
