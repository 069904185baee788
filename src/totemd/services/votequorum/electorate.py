"""The immutable data types for a node's quorum state.

An `Electorate` holds all that one node knows: each node's votes, and the current and earlier memberships. The quorum
calculations take one such state and return a new one.
"""

from enum import IntEnum
from functools import cached_property

from totemd.config.model import QuorumSettings, TieBreaker
from totemd.ids import NodeId
from totemd.limits import PROCESSOR_COUNT_MAX
from totemd.record import record, replace
from totemd.services.votequorum.ties import Ties
from totemd.wire.votequorum import NODE_FIRST, NODE_QUORATE, NODE_WAITING_FOR_ALL


class VoterState(IntEnum):
    """A node's membership state in votequorum (member, dead or leaving), numbered as in corosync's client protocol."""

    MEMBER = 1
    DEAD = 2
    LEAVING = 3


@record
class Voter:
    """The votes, flags and state of one current or former member. Only the votes of current members count."""

    nodeid: NodeId
    state: VoterState
    votes: int
    expected_votes: int
    flags: int
    # If corosync.conf reduces them, this value drops only once all nodes in the nodelist have the new configuration.
    device_votes: int = 0
    """The number of quorum device votes that this voter has configured."""


class Voters(tuple[Voter, ...]):
    """The vote records of all known nodes, sorted by node id, with cached totals."""

    # Without the cache, computing the totals would dominate message handling in a cluster of 32 nodes.

    @cached_property
    def by_id(self) -> dict[NodeId, Voter]:
        """The voters by node id."""
        return {voter.nodeid: voter for voter in self}

    @cached_property
    def present(self) -> list[Voter]:
        """The vote records of the nodes that are currently members."""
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
        """The highest number of quorum device votes configured on any member."""
        return max((voter.device_votes for voter in self.present), default=0)


@record
class Electorate:
    """One node's complete votequorum state, including the members, their votes and whether it is quorate.

    Create the initial state with `first_electorate`.
    """

    settings: QuorumSettings
    own_nodeid: NodeId
    voters: Voters
    """Every node ever seen (at most PROCESSOR_COUNT_MAX), ascending by id; this node is always among them."""
    members: tuple[NodeId, ...]
    """The members of the current ring, which may still be synchronizing."""
    activated: tuple[NodeId, ...]
    """The members of the newest ring that finished service synchronization (corosync's sync_activate step)."""
    previous: tuple[NodeId, ...]
    """The members of the ring before the current one. Rings that never finished service synchronization are skipped."""
    synchronizing: bool = False
    """Whether a new ring is still synchronizing, so that some members may not have announced their votes yet."""
    quorum: int = 0
    """The number of votes needed for quorum. Unlike corosync 3.1.7, totemd does not truncate it to 8 bits."""
    quorate: bool = False
    # The wait begins at startup, and again whenever quorum is lost.
    waiting_for_all: bool = False
    """Whether wait_for_all is blocking quorum until all nodes are present at the same time."""
    expected_barrier: int = 0
    """The lowest value to which allow_downscale may reduce expected_votes (corosync's ev_barrier).

    It comes from corosync.conf or is set by an operator.
    """
    tracked_expected: int = 0
    """The highest expected votes ever seen, which expected_votes_tracking keeps on disk; 0 if that option is off."""
    # The value is temporary during an operator's time-limited override, and while the members' nodelists differ.
    # expected_votes_tracking must not store such a value on disk.
    passing: int = 0
    """A value of expected_votes that is only temporary, and so must not be saved to disk; 0 if there is none.

    An example is a value that an operator has forced for a limited time.
    """
    # auto_tie_breaker compares them with the current members to find the absent nodes.
    last_quorate: tuple[NodeId, ...] = ()
    """The ring's members when this node last had quorum."""
    constant: frozenset[NodeId] = frozenset()
    """The members of `activated` that are members of every ring that this node has installed since."""
    companions: frozenset[NodeId] = frozenset()
    """Those in `constant` that are known to have installed the same rings, and no other."""
    unsettled: frozenset[NodeId] = frozenset()
    """The members of the rings that broke since `activated`. Another member may have finished synchronizing them."""
    provisional: bool = False
    """Whether this node keeps quorum at the end of synchronization only if a majority says that it has quorum, too."""
    lowest: NodeId = 0
    """The lowest member id when this node was last in a majority, for auto_tie_breaker; 0 if it never was."""
    highest: NodeId = 0
    """The highest member id when this node was last in a majority, for auto_tie_breaker; 0 if it never was."""
    last_man_standing: bool = False
    """Whether last_man_standing is in effect. It is disabled once a node with more than one vote is seen."""
    device_vote: int = 0
    """The votes that this node gains while the quorum device supports it. Comes from corosync.conf or is set at run
    time.
    """
    agreed: bool = True
    """Whether all configured nodes have the same nodelist and quorum options as this node.

    While they do not, two_node and auto_tie_breaker are disabled.
    """
    broke_ties: bool = False
    """Whether auto_tie_breaker was on when all nodes last had the same nodelist and quorum options.

    If so, other nodes may still apply the option, even if a reload has turned it off on this node.
    """
    witness_holder: NodeId = 0
    """The member that has the witness's vote, or 0."""
    ties: Ties = Ties()
    """What this node and the members that it has met know about the tie breaker."""
    ties_are_shared: bool = False
    """Whether every member has given its `ties` to this ring."""

    @property
    def can_share_ties(self) -> bool:
        """Whether auto_tie_breaker is on, and neither another option nor an operator changes what quorum takes."""
        settings = self.settings
        is_plain = not (settings.allow_downscale or settings.two_node or settings.device_model or settings.witness)
        return self.tie_breaker is not TieBreaker.NONE and is_plain and self.expected_barrier == settings.expected_votes

    @property
    def shares_ties(self) -> bool:
        """Whether `ties` decides a tie, instead of this node's own `lowest`, `highest` and `last_quorate`."""
        return self.ties_are_shared and self.can_share_ties

    @property
    def witness_votes(self) -> int:
        """The votes that the witness server adds: 1 if it has given its vote to a current member, otherwise 0."""
        holder = None if self.settings.witness is None else self.voter(self.witness_holder)
        return int(holder is not None and holder.state is VoterState.MEMBER)

    @property
    def two_node(self) -> bool:
        """Whether two_node applies: it is configured, and all nodes have the same nodelist and quorum options."""
        return self.settings.two_node and self.agreed

    @property
    def tie_breaker(self) -> TieBreaker:
        """The auto_tie_breaker mode in effect. It is NONE while the nodes' configurations differ."""
        return self.settings.tie_breaker if self.agreed else TieBreaker.NONE

    @property
    def unsure_of_ties(self) -> bool:
        """Whether the nodes might disagree on which partition wins a tie under auto_tie_breaker.

        The winner depends on the nodelist and the quorum options. So this is true if auto_tie_breaker may be in use
        while those settings are not known to be the same on all nodes.
        """
        # This includes the case that the option was recently turned off here: other nodes may still have it on.
        return not self.agreed and (self.settings.breaks_ties or self.broke_ties)

    @property
    def half_may_win_elsewhere(self) -> bool:
        """Whether another partition with only half of the votes might have quorum through auto_tie_breaker.

        This is a risk while the nodes' corosync.conf files differ, because that partition may pick the winner of a tie
        from an older nodelist.
        """
        if self.settings.wait_for_all or not self.unsure_of_ties:
            return False
        return not any(voter.flags & NODE_QUORATE for voter in self.present())

    @property
    def ends_waiting(self) -> bool:
        """Whether this node can end another member's wait_for_all by announcing that it has quorum.

        This is true if this node is quorate and some member is still waiting.
        """
        # This can happen if their nodelists differ.
        return self.quorate and any(voter.flags & NODE_WAITING_FOR_ALL for voter in self.present())

    @property
    def own(self) -> Voter:
        """This node's own votes, expected votes and flags."""
        return self.voters.by_id[self.own_nodeid]

    def voter(self, nodeid: NodeId) -> Voter | None:
        """Return the votes, flags and state of node `nodeid`; None if it has never been a member."""
        return self.voters.by_id.get(nodeid)

    @property
    def device_votes(self) -> int:
        """The quorum device's votes: the highest value that any member has configured."""
        # The expected votes must include the highest value, because the device might vote only for the member that has
        # it.
        return max(self.own.device_votes, self.voters.device_votes)

    def with_device_votes(self, votes: int) -> Electorate:
        """Return a copy of the quorum state in which the quorum device has `votes` votes on every node."""
        voters = Voters(replace(voter, device_votes=votes) for voter in self.voters)
        return replace(self, voters=voters, device_vote=votes)

    def present(self) -> list[Voter]:
        """Return the vote records of the current members, sorted by node id."""
        return self.voters.present

    def with_voter(self, changed: Voter) -> Electorate:
        """Return a copy of the quorum state in which one node's vote record, `changed`, is added or replaced."""
        known = self.voter(changed.nodeid)
        if known == changed:
            return self
        if known is not None:
            return replace(self, voters=Voters([changed if voter is known else voter for voter in self.voters]))
        # If the table is full, a dead node's record makes room. If no node is dead, the new record is not added.
        others = list(self.voters)
        if len(others) >= PROCESSOR_COUNT_MAX:
            dead = next((voter for voter in others if voter.state is VoterState.DEAD), None)
            if dead is None:
                return self
            others.remove(dead)
        voters = sorted([*others, changed], key=lambda voter: voter.nodeid)
        return replace(self, voters=Voters(voters))

    def with_own(self, *, votes: int | None = None, expected_votes: int | None = None) -> Electorate:
        """Return a copy with this node's votes or expected votes changed."""
        own = self.own
        if votes is not None:
            own = replace(own, votes=votes)
        if expected_votes is not None:
            own = replace(own, expected_votes=expected_votes)
        return self.with_voter(own)

    def with_own_flags(self, *, set_: int = 0, clear: int = 0) -> Electorate:
        """Return a copy of the quorum state with the bits `set_` set and the bits `clear` cleared in this node's
        flags.
        """
        own = self.own
        return self.with_voter(replace(own, flags=own.flags & ~clear | set_))


def first_electorate(settings: QuorumSettings, own_nodeid: NodeId, tracked_expected: int = 0) -> Electorate:
    """Return a node's quorum state at startup.

    `tracked_expected` is the value that expected_votes_tracking has stored on disk, or 0 if there is none.
    """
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
