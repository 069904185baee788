"""Quorum leases, which prevent split brain by limiting how long a node may count another node's vote.

Each member gives the others a *grant*, a promise that "until this time, my vote will not count in any ring without
you". There are two rules:

- A node claims quorum only while it holds unexpired grants for enough votes.
- A node's vote does not count in a ring, even for itself, while a node outside that ring holds its grant.

The token renews grants implicitly: when it returns to a node, every member has handled it in the meantime.

As a result, while node A claims quorum, no newer ring without A can claim it too:

1. Both would count a majority, so both would count the vote of some node G.
2. G's vote counts in the newer ring only after G's grant to A has expired, or A has given it up.
3. In both cases, A has already stopped counting G's vote. A grant expires on A first, because A starts its timer before
   G does. And A always stops counting a vote before it gives up the grant.
4. A cannot regain quorum in its old ring through a later grant from G. G gives that grant only when both are forming
   another ring together. Having lost quorum, A counts no votes until it has installed a new ring.

This argument assumes only that clock rates differ by less than DRIFT. It needs no bound on delay, loss or stalls. See
protocol/, chapter "Quorum lease", and the model in protocol/lease.pml.
"""

from collections.abc import Collection
from math import inf
from typing import Final

from totemd.ids import NodeId

DRIFT: Final = 0.01
"""The tolerated difference between the nodes' clock rates, as a fraction. Received leases are shortened by this
much.
"""


class Lease:
    """The quorum leases that this node has granted and received. All times are by this node's clock."""

    def __init__(self, me: NodeId) -> None:
        self._me = me
        self.members: tuple[NodeId, ...] = ()
        """The members of the current ring. Empty if the ring computes quorum without leases, as corosync does."""
        # A member's vote starts to count when it grants this node a quorum lease in the current ring.
        self.withheld: set[NodeId] = set()
        """The members whose votes this ring must not count yet, because a node outside it may still be counting
        them.
        """
        self.forfeited = False
        """Whether this node counts no votes at all, because it was without quorum while a new ring was forming.

        This lasts until a ring is installed, even if members renew their permission to count their votes.
        """
        self._ring_seq = 0
        self._held: dict[NodeId, float] = {}
        # Quorum leases that the member granted before that ring are ignored, because it may have cancelled them while
        # the two nodes were apart.
        self._together_since: dict[NodeId, int] = {}
        """For each member whose vote may count, the ring sequence number at which it last joined this node's ring."""
        self._truncated_at = self._truncated_to = self._void_before = -inf
        self._given: dict[NodeId, tuple[float, int]] = {}
        """The leases that this node has granted, as {holder: (expiry time, ring number of the last renewal)}."""
        # The ring whose token circulates: the installed one, or one in recovery.
        self._token_members: tuple[NodeId, ...] = ()
        self._token_ring_seq = 0
        # The two lengths differ only while the ring changes its failure timeout: see timeout_change.py.
        self._promised_s = 0.0
        self._counted_s = 0.0
        self._passed_at = -inf
        self._visited_at = -inf
        self._rested_s = 0.0
        self.lap_begun_at = -inf
        """The start time of the token's most recent complete rotation. Every member has handled it since then."""

    def check(self) -> None:
        """Assert that the state is consistent, for example that no vote from outside the ring is counted."""
        assert self.withheld.issubset(self.members), "a node outside the ring withholds its vote"
        assert self._held.keys() <= self._together_since.keys() <= set(self.members), "an outsider's grant is held"
        assert self.lap_begun_at <= self._passed_at, "the token proves more than this node has sent"
        assert self._counted_s <= self._promised_s, "the token's grants are counted for longer than they are promised"

    # The token

    def token_begins(self, members: tuple[NodeId, ...], ring_seq: int, length_s: float) -> None:
        """Start renewing quorum leases through the token of the new ring `ring_seq`.

        Each token rotation renews the leases among `members` for `length_s` seconds. `members` is empty if the ring
        uses no leases.
        """
        self._record_token()
        self._token_members, self._token_ring_seq = members, ring_seq
        self._promised_s = self._counted_s = length_s
        self._passed_at = self.lap_begun_at = -inf

    def promise_for(self, length_s: float) -> None:
        """Set the length of the promises that this node makes at later visits of the token."""
        self._record_promises()
        self._promised_s = length_s

    def count_for(self, length_s: float) -> None:
        """Set the length of the grants that the token brings. A longer one applies to the last rotation too."""
        self._record_token()
        self._counted_s = length_s

    def token_arrived(self, now: float, rested_s: float) -> None:
        """Record that the token has completed a rotation, which renews the members' quorum leases.

        `rested_s` is a lower bound on how long the representative held the idle token before this rotation. It is used
        to calculate when the other members' leases expire.
        """
        self.lap_begun_at = self._passed_at
        self._passed_at = self._visited_at = now
        self._rested_s = rested_s

    def token_released(self, now: float) -> None:
        """Record that this node has stopped holding an idle ring's token, so that a rotation starts at `now`.

        If the token comes back, that proves that every member was still in the ring at `now`.
        """
        self._passed_at = now

    def _record_token(self) -> None:
        """Renew the quorum leases between this node and the other members, based on the last token rotation."""
        # This is done on demand rather than at each visit, to keep token handling fast.
        self._record_promises()
        if self._token_ring_seq == self._ring_seq:
            for nodeid in self._together_since:
                self._hold(nodeid, self.lap_begun_at, self._counted_s)

    def _record_promises(self) -> None:
        if self._visited_at != -inf:
            for nodeid in self._token_members:
                # Members further on in the rotation last passed the token before its rest.
                begin = self._visited_at - self._rested_s if nodeid > self._me else self._visited_at
                self._promise(nodeid, begin + self._promised_s, self._token_ring_seq)
            self._visited_at = -inf

    # The grantor

    def restarted(self, nodes: Collection[NodeId], until: float, ring_seq: int) -> None:
        """After a restart, assume that all `nodes` hold a quorum lease from this node up to the time `until`.

        The restarted daemon no longer knows which peers really hold one.

        `ring_seq` must exceed every ring sequence number used before the restart, so that a delayed message from an old
        ring cannot cancel these leases.
        """
        for nodeid in nodes:
            self._promise(nodeid, until, ring_seq)

    def grant(self, holder: NodeId, until: float, now: float) -> bool:
        """Allow node `holder` to count this node's vote towards quorum, up to the time `until`.

        Do nothing and return False in either of these cases:

        - `holder` is not a member of the ring.
        - A node outside the ring may still be counting this node's vote.
        """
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
        """Return when the quorum lease that this node gave to node `holder` expires; -inf if there is none."""
        self._record_promises()
        return self._given[holder][0] if holder in self._given else -inf

    def owes(self, ring: Collection[NodeId]) -> float:
        """Return the last time at which a node outside `ring` may still count this node's vote towards its quorum.

        Until then, the vote must not count in `ring`.
        """
        self._record_promises()
        return max([until for holder, (until, _) in self._given.items() if holder not in ring], default=-inf)

    def release(self, holder: NodeId, ring_seq: int) -> bool:
        """Cancel the quorum lease of node `holder`, which gave the lease up in ring number `ring_seq`.

        If `holder` has since received a lease in a newer ring, do nothing and return False.
        """
        self._record_promises()
        if holder in self._given and ring_seq < self._given[holder][1]:
            return False
        self._given.pop(holder, None)
        if ring_seq >= self._token_ring_seq:
            self._token_members = tuple([nodeid for nodeid in self._token_members if nodeid != holder])
        return True

    def shorten(self, holder: NodeId, ring_seq: int, until: float) -> None:
        """Make the quorum lease of node `holder` expire no later than the time `until`.

        `holder` announced the earlier expiry in ring number `ring_seq`. A lease from a newer ring is left unchanged.
        """
        self._record_token()
        if holder in self._given and ring_seq >= self._given[holder][1]:
            self._given[holder] = min(until, self._given[holder][0]), ring_seq

    def release_outsiders(self) -> None:
        """Let this node's vote count in the current ring at once, without waiting for former members to time out.

        The wait normally prevents split brain: a former member may not have noticed the partition, and may still count
        this node's vote. Call this only if no node outside the ring can still have quorum.
        """
        # That is certain once other members with a majority of the votes have granted this node leases.
        self._record_token()
        self._given = {holder: promise for holder, promise in self._given.items() if holder in self.members}

    # The holder

    def install(
        self, members: tuple[NodeId, ...], ring_seq: int, stayed: Collection[NodeId], withheld: Collection[NodeId]
    ) -> None:
        """Update the quorum leases for a newly installed ring of `members`.

        - `stayed`: the members of the transitional configuration. Only their grants to this node remain valid.
        - `withheld`: the members that cannot vote yet, because a node outside the new ring may still hold their grant.
        """
        self._record_token()
        self.members, self._ring_seq, self.withheld = members, ring_seq, set(withheld)
        kept = {nodeid: seq for nodeid, seq in self._together_since.items() if nodeid in stayed and nodeid in members}
        self._together_since = {nodeid: kept.get(nodeid, ring_seq) for nodeid in members}
        self._held = {nodeid: until for nodeid, until in self._held.items() if nodeid in kept}
        self.forfeited = False

    def receive_grant(self, grantor: NodeId, ring_seq: int, asked_at: float, length_s: float) -> None:
        """Record a lease of `length_s` seconds that node `grantor` gave in ring number `ring_seq`.

        The lease starts at `asked_at`, the time when this node requested it.
        """
        if grantor in self._together_since and ring_seq >= self._together_since[grantor]:
            self._hold(grantor, asked_at, length_s)
            if ring_seq >= self._ring_seq:
                self.withheld.discard(grantor)

    def _hold(self, grantor: NodeId, begin: float, length_s: float) -> None:
        if begin < self._void_before:
            return
        until = begin + length_s * (1 - DRIFT)
        if begin < self._truncated_at:
            until = min(until, self._truncated_to)
        self._held[grantor] = max(until, self._held.get(grantor, -inf))

    def truncate(self, now: float, length_s: float) -> None:
        """Make all quorum leases that this node holds expire within `length_s` seconds.

        The deadline also applies to leases that this node has already requested but not yet received.
        """
        # Only the last limit is kept. It may be far later than the one before, if the failure timeout has been raised.
        self._void_before = self._truncated_at
        self._truncated_at, self._truncated_to = now, now + length_s * (1 - DRIFT)
        self._held = {nodeid: min(until, self._truncated_to) for nodeid, until in self._held.items()}

    def renounce(self, grantor: NodeId) -> None:
        """Stop counting the vote of member `grantor` towards quorum until the next ring is installed.

        Call this before telling `grantor` that its vote is no longer counted here. Otherwise `grantor` could join
        another ring while its vote still counts in this one.
        """
        self._together_since.pop(grantor, None)
        self._held.pop(grantor, None)

    def held_until(self) -> dict[NodeId, float]:
        """Return when the lease from each other member expires, by node id; -inf if there is none."""
        self._record_token()
        # This includes the members in `self.withheld`, whose votes do not count yet.
        return {nodeid: self._held.get(nodeid, -inf) for nodeid in self.members if nodeid != self._me}

    def granted(self, now: float) -> set[NodeId]:
        """Return the members, possibly including this node, whose votes count towards quorum at `now`."""
        if self.forfeited:
            return set()
        self._withholds(now)
        valid = {nodeid for nodeid, until in self.held_until().items() if until > now}
        return (valid | {self._me}) - self.withheld

    def forfeit(self) -> None:
        """Give up quorum until the next ring is installed, by counting no votes, not even this node's own."""
        # Needed when this node's quorum leases expire during a membership change: another partition may then gain
        # quorum, so a late renewal must not restore it here.
        self.forfeited = True
