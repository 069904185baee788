"""The quorum lease, which prevents split brain (protocol/, chapter "Quorum lease"; modelled in protocol/lease.pml).

A *grant* is a promise by one member to another: "until this time, my vote will not count in any ring without you".

    holder   claims quorum only while it holds unexpired grants from enough votes (`granted`)
    grantor  withholds its vote in a ring, even from itself, while a node outside that ring holds its grant (`owes`)

No node can claim quorum in a newer ring without node A while A still claims it. Suppose one did: both would count a
majority, so both would count some node G. G's vote counts in the newer ring only from a moment at which G owed nothing
to A. A's grant had ended by then, because A measures it from before G received A's packet, and stops counting it before
releasing G. G grants to A again only in a still newer ring with A, and a node that lacks quorum while it helps to form
a ring cannot regain its old claim (`forfeit`). So A does not count G, which is a contradiction.

The argument assumes only that clock rates differ by less than DRIFT. It needs no bound on delay, loss or stalls.

The token carries grants implicitly: when it returns, every member has handled it since it left.
"""

from collections.abc import Collection
from math import inf
from typing import Final

from totemd.ids import NodeId

DRIFT: Final = 0.01
"""The fraction by which a node shortens each quorum lease that it receives, to allow for clock drift between nodes."""


class Lease:
    """The quorum lease grants that one node holds and has given. All times are by this node's clock.

    A grant is a node's time-limited promise to a member that its vote will not count in any ring without that member.
    """

    def __init__(self, me: NodeId) -> None:
        self._me = me
        self.members: tuple[NodeId, ...] = ()
        """The members of the installed ring; empty if that ring has no lease."""
        self.withheld: set[NodeId] = set()
        """Members whose votes do not count towards quorum yet, because a node outside the ring could still count
        them when the ring formed. A member is removed once it grants a lease in this ring.
        """
        self.forfeited = False
        """Whether this node has given up its claim to quorum, so that no member's vote counts until the next ring."""
        self._ring_seq = 0
        self._held: dict[NodeId, float] = {}
        self._together_since: dict[NodeId, int] = {}
        """For each member not declared failed, the number of the ring since which it has stayed with this node.

        Leases that it granted in older rings are ignored, because they may have been cancelled.
        """
        self._truncated_at = self._truncated_to = -inf
        self._given: dict[NodeId, tuple[float, int]] = {}
        """For each node to which this node has granted a quorum lease: the expiry time, and the number of the newest
        ring in which the lease was renewed.
        """
        # The ring whose token circulates: the installed one, or one in recovery.
        self._token_members: tuple[NodeId, ...] = ()
        self._token_ring_seq = 0
        self._token_length_s = 0.0
        self._passed_at = -inf
        self._visited_at = -inf
        self._rested_s = 0.0
        self.lap_begun_at = -inf
        """The start of the last complete token rotation. Every member has handled the token since then."""

    def check(self) -> None:
        """Assert the invariants."""
        assert self.withheld.issubset(self.members), "a node outside the ring withholds its vote"
        assert self._held.keys() <= self._together_since.keys() <= set(self.members), "an outsider's grant is held"
        assert self.lap_begun_at <= self._passed_at, "the token proves more than this node has sent"

    # The token

    def token_begins(self, members: tuple[NodeId, ...], ring_seq: int, length_s: float) -> None:
        """Let the rotations of a new ring's token renew the quorum leases among `members`. If `members` is empty, they
        renew none."""
        self._record_token()
        self._token_members, self._token_ring_seq, self._token_length_s = members, ring_seq, length_s
        self._passed_at = self.lap_begun_at = -inf

    def token_arrived(self, now: float, rested_s: float) -> None:
        """Record a token visit, which renews the quorum leases. Before this rotation, the representative held the
        idle token for at least `rested_s`.
        """
        self.lap_begun_at = self._passed_at
        self._passed_at = self._visited_at = now
        self._rested_s = rested_s

    def token_released(self, now: float) -> None:
        """Record that this node forwards the token now, after holding it while the ring was idle."""
        self._passed_at = now

    def _record_token(self) -> None:
        """Record the leases given and received through the last token visit. This is deferred to keep the visit
        cheap."""
        self._record_promises()
        if self._token_ring_seq == self._ring_seq:
            for nodeid in self._together_since:
                self._hold(nodeid, self.lap_begun_at, self._token_length_s)

    def _record_promises(self) -> None:
        if self._visited_at != -inf:
            for nodeid in self._token_members:
                # Members further on in the rotation last passed the token before its rest.
                begin = self._visited_at - self._rested_s if nodeid > self._me else self._visited_at
                self._promise(nodeid, begin + self._token_length_s, self._token_ring_seq)
            self._visited_at = -inf

    # The grantor

    def restarted(self, nodes: Collection[NodeId], until: float, ring_seq: int) -> None:
        """Assume that before its restart, this node granted all `nodes` a lease lasting to `until`, in rings below
        `ring_seq`."""
        for nodeid in nodes:
            self._promise(nodeid, until, ring_seq)

    def grant(self, holder: NodeId, until: float, now: float) -> bool:
        """Promise this node's vote to member `holder` up to time `until`, if allowed. Return whether the promise was
        made."""
        if holder not in self.members or self._withholds(now):
            return False
        self._promise(holder, until, self._ring_seq)
        return True

    def _withholds(self, now: float) -> bool:
        if self._me in self.withheld and self.owes(self.members) <= now:
            self.withheld.discard(self._me)
        return self._me in self.withheld

    def _promise(self, holder: NodeId, until: float, ring_seq: int) -> None:
        if holder != self._me:
            known_until, known_seq = self._given.get(holder, (-inf, 0))
            self._given[holder] = max(until, known_until), max(ring_seq, known_seq)

    def promised_until(self, holder: NodeId) -> float:
        """Return the time until which `holder` may count this node's vote."""
        self._record_promises()
        return self._given[holder][0] if holder in self._given else -inf

    def owes(self, ring: Collection[NodeId]) -> float:
        """Return the time until which any node outside `ring` may count this node's vote."""
        self._record_promises()
        return max([until for holder, (until, _) in self._given.items() if holder not in ring], default=-inf)

    def release(self, holder: NodeId, ring_seq: int) -> bool:
        """Cancel the quorum lease of node `holder`, which reported in ring `ring_seq` that it no longer relies on it.

        Return False, and keep the lease, if it has been renewed in a later ring.
        """
        self._record_promises()
        if holder in self._given and ring_seq < self._given[holder][1]:
            return False
        self._given.pop(holder, None)
        if ring_seq >= self._token_ring_seq:
            self._token_members = tuple([nodeid for nodeid in self._token_members if nodeid != holder])
        return True

    def shorten(self, holder: NodeId, ring_seq: int, until: float) -> None:
        """Make the lease granted to `holder` expire by `until`, because that node has shortened its own record of the
        lease (with `truncate`) in ring `ring_seq`."""
        self._record_token()
        if holder in self._given and ring_seq >= self._given[holder][1]:
            self._given[holder] = min(until, self._given[holder][0]), ring_seq

    def release_outsiders(self) -> None:
        """Cancel the quorum leases that this node has granted to nodes outside the ring.

        This is safe once the other members' leases alone form a majority, because then no outside node can have quorum.
        """
        self._record_token()
        self._given = {holder: promise for holder, promise in self._given.items() if holder in self.members}

    # The holder

    def install(
        self, members: tuple[NodeId, ...], ring_seq: int, stayed: Collection[NodeId], withheld: Collection[NodeId]
    ) -> None:
        """Switch the quorum lease to a newly installed ring.

        Leases received earlier stay valid only if they come from members that `stayed` in the same ring as this node.
        """
        self._record_token()
        self.members, self._ring_seq, self.withheld = members, ring_seq, set(withheld)
        kept = {nodeid: seq for nodeid, seq in self._together_since.items() if nodeid in stayed and nodeid in members}
        self._together_since = {nodeid: kept.get(nodeid, ring_seq) for nodeid in members}
        self._held = {nodeid: until for nodeid, until in self._held.items() if nodeid in kept}
        self.forfeited = False

    def receive_grant(self, grantor: NodeId, ring_seq: int, asked_at: float, length_s: float) -> None:
        """Record a quorum lease that `grantor` sent in ring `ring_seq`, in reply to our heartbeat of time
        `asked_at`.
        """
        if grantor in self._together_since and ring_seq >= self._together_since[grantor]:
            self._hold(grantor, asked_at, length_s)
            if ring_seq >= self._ring_seq:
                self.withheld.discard(grantor)

    def _hold(self, grantor: NodeId, begin: float, length_s: float) -> None:
        until = begin + length_s * (1 - DRIFT)
        if begin < self._truncated_at:
            until = min(until, self._truncated_to)
        self._held[grantor] = max(until, self._held.get(grantor, -inf))

    def truncate(self, now: float, length_s: float) -> None:
        """Make every quorum lease that this node requested before `now` expire at most `length_s` from now."""
        self._truncated_at, self._truncated_to = now, now + length_s * (1 - DRIFT)
        self._held = {nodeid: min(until, self._truncated_to) for nodeid, until in self._held.items()}

    def renounce(self, grantor: NodeId) -> None:
        """Stop counting a member's vote until the next ring. Call this before notifying the member."""
        self._together_since.pop(grantor, None)
        self._held.pop(grantor, None)

    def held_until(self) -> dict[NodeId, float]:
        """Return the expiry time of the quorum lease from each other member, whether or not its vote counts yet."""
        self._record_token()
        return {nodeid: self._held.get(nodeid, -inf) for nodeid in self.members if nodeid != self._me}

    def granted(self, now: float) -> set[NodeId]:
        """Return the members whose votes this node may count, itself included."""
        if self.forfeited:
            return set()
        self._withholds(now)
        valid = {nodeid for nodeid, until in self.held_until().items() if until > now}
        return (valid | {self._me}) - self.withheld

    def forfeit(self) -> None:
        """Give up the claim to quorum in this ring.

        The lease has expired while the next ring forms, and other nodes may have had quorum in the meantime.
        """
        self.forfeited = True
