"""Quorum leases, which prevent split brain by limiting how long a node may count another node's vote.

Each member gives the others a *grant*, a promise that "until this time, my vote will not count in any ring without
you". There are two rules:

- A node claims quorum only while it holds unexpired grants for enough votes.
- A node's vote does not count in a ring, even for itself, while a node outside that ring holds its grant.

The token renews grants implicitly: when it returns to a node, every member has handled it in the meantime.

As a result, while node A claims quorum, no newer ring without A can claim it too:

1. Both would count a majority, so both would count the vote of some node G.
2. G's vote counts in the newer ring only after G's grant to A has expired, or A has given it up.
3. By then, A has stopped counting G. A starts timing a grant before G does, and stops using it before giving it up.
4. G gives A another grant only in a still newer ring that includes A. That cannot revive A's old claim: a node that
   lacks quorum while a ring forms counts no votes until a ring is installed.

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
    """Tracks until when this node may count each member's vote, and until when each may count this node's vote.

    These permissions are called quorum leases. While node B may count node A's vote, that vote does not count in any
    ring that excludes B. All times are by this node's clock.
    """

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
        """For each member whose vote may count, the ring sequence number at which it last joined this node's ring.

        This node may count a member's vote only with that member's permission. Permissions from earlier rings are
        ignored.
        """
        self._truncated_at = self._truncated_to = -inf
        self._given: dict[NodeId, tuple[float, int]] = {}
        """The leases that this node has granted, each of which lets a peer count this node's vote for a limited time.

        Maps the peer's id to (expiry time, sequence number of the ring in which the lease was last renewed).
        """
        # The ring whose token circulates: the installed one, or one in recovery.
        self._token_members: tuple[NodeId, ...] = ()
        self._token_ring_seq = 0
        self._token_length_s = 0.0
        self._passed_at = -inf
        self._visited_at = -inf
        self._rested_s = 0.0
        self.lap_begun_at = -inf
        """The start time of the token's most recent complete rotation. Every member has handled it since then."""

    def check(self) -> None:
        """Assert the invariants: only members' votes are counted, and the token timestamps are in order."""
        assert self.withheld.issubset(self.members), "a node outside the ring withholds its vote"
        assert self._held.keys() <= self._together_since.keys() <= set(self.members), "an outsider's grant is held"
        assert self.lap_begun_at <= self._passed_at, "the token proves more than this node has sent"

    # The token

    def token_begins(self, members: tuple[NodeId, ...], ring_seq: int, length_s: float) -> None:
        """Let each rotation of a new ring's token keep the votes of `members` valid for another `length_s` seconds.

        Pass no members if votes in this ring never expire.
        """
        self._record_token()
        self._token_members, self._token_ring_seq, self._token_length_s = members, ring_seq, length_s
        self._passed_at = self.lap_begun_at = -inf

    def token_arrived(self, now: float, rested_s: float) -> None:
        """Record that the token has completed a rotation, which keeps the members' votes valid for longer.

        On an idle ring, the representative holds the token between rotations. `rested_s` is a lower bound on how long
        it did so before this one.
        """
        self.lap_begun_at = self._passed_at
        self._passed_at = self._visited_at = now
        self._rested_s = rested_s

    def token_released(self, now: float) -> None:
        """Record that this node forwards the token at `now`, after holding it while the ring was idle.

        Each completed rotation keeps the members' votes valid for a fixed time, measured from the rotation's start. For
        this rotation, the start is `now`.
        """
        self._passed_at = now

    def _record_token(self) -> None:
        """Extend the time for which this node and the other members may count each other's votes.

        The extension is based on the last token rotation, which showed that all members were still in the ring.
        """
        # This is done on demand rather than at each visit, to keep token handling fast.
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
        """After a restart, assume that all `nodes` may count this node's vote towards their quorum up to time `until`.

        The restart has lost the record of which nodes really had that permission. `ring_seq` must exceed every ring
        sequence number used before the restart.
        """
        for nodeid in nodes:
            self._promise(nodeid, until, ring_seq)

    def grant(self, holder: NodeId, until: float, now: float) -> bool:
        """Allow member `holder` to count this node's vote towards quorum up to time `until`.

        Return False, allowing nothing, if `holder` is not a member or a node outside the ring may still count the vote.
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
        """Return the time until which this node has allowed node `holder` to count its vote; -inf if it has not."""
        self._record_promises()
        return self._given[holder][0] if holder in self._given else -inf

    def owes(self, ring: Collection[NodeId]) -> float:
        """Return the last time at which a node outside `ring` may still count this node's vote towards its quorum.

        Until then, the vote must not count in `ring`.
        """
        self._record_promises()
        return max([until for holder, (until, _) in self._given.items() if holder not in ring], default=-inf)

    def release(self, holder: NodeId, ring_seq: int) -> bool:
        """Cancel node `holder`'s permission to count this node's vote, because `holder` has given it up.

        `ring_seq` is the number of the ring in which it did so. If the permission was renewed in a newer ring, keep it
        and return False.
        """
        self._record_promises()
        if holder in self._given and ring_seq < self._given[holder][1]:
            return False
        self._given.pop(holder, None)
        if ring_seq >= self._token_ring_seq:
            self._token_members = tuple([nodeid for nodeid in self._token_members if nodeid != holder])
        return True

    def shorten(self, holder: NodeId, ring_seq: int, until: float) -> None:
        """Make node `holder`'s permission to count this node's vote expire by time `until`, at `holder`'s request.

        `ring_seq` is the number of the ring in which it made the request. Do nothing if the permission was renewed in a
        newer ring.
        """
        self._record_token()
        if holder in self._given and ring_seq >= self._given[holder][1]:
            self._given[holder] = min(until, self._given[holder][0]), ring_seq

    def release_outsiders(self) -> None:
        """Cancel all non-members' permissions to count this node's vote, so that the current ring can count it at once.

        Normally the ring must wait for those permissions to expire. Call this only if no node outside the ring can
        still have quorum.
        """
        # That is certain once other members with a majority of the votes have granted this node leases.
        self._record_token()
        self._given = {holder: promise for holder, promise in self._given.items() if holder in self.members}

    # The holder

    def install(
        self, members: tuple[NodeId, ...], ring_seq: int, stayed: Collection[NodeId], withheld: Collection[NodeId]
    ) -> None:
        """Update whose votes this node may count, now that a new ring of `members` is installed.

        Counting a member's vote requires that member's permission. Permissions from the members of the transitional
        configuration (`stayed`) remain valid. All other members must give theirs again.

        The votes of the members in `withheld` cannot count yet, because a node outside the ring may still count them.
        """
        self._record_token()
        self.members, self._ring_seq, self.withheld = members, ring_seq, set(withheld)
        kept = {nodeid: seq for nodeid, seq in self._together_since.items() if nodeid in stayed and nodeid in members}
        self._together_since = {nodeid: kept.get(nodeid, ring_seq) for nodeid in members}
        self._held = {nodeid: until for nodeid, until in self._held.items() if nodeid in kept}
        self.forfeited = False

    def receive_grant(self, grantor: NodeId, ring_seq: int, asked_at: float, length_s: float) -> None:
        """Record that node `grantor` lets this node count its vote for `length_s` seconds.

        The time runs from `asked_at`, when this node sent its request. `ring_seq` is the ring in which `grantor`
        agreed.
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
        """Shorten the quorum leases that this node holds, so that they expire within `length_s` seconds.

        A lease is a member's permission to count its vote. The limit also applies to leases that were requested before
        `now` but arrive later.
        """
        self._truncated_at, self._truncated_to = now, now + length_s * (1 - DRIFT)
        self._held = {nodeid: min(until, self._truncated_to) for nodeid, until in self._held.items()}

    def renounce(self, grantor: NodeId) -> None:
        """Give up the right to count the vote of member `grantor`, for the rest of this ring.

        Call this before telling that member that it may use its vote in another ring.
        """
        self._together_since.pop(grantor, None)
        self._held.pop(grantor, None)

    def held_until(self) -> dict[NodeId, float]:
        """Map each other member to the time until which this node has permission to count its vote.

        The time is -inf if the member has given no permission. Members whose votes are temporarily blocked (`withheld`)
        are included too.
        """
        self._record_token()
        return {nodeid: self._held.get(nodeid, -inf) for nodeid in self.members if nodeid != self._me}

    def granted(self, now: float) -> set[NodeId]:
        """Return the members whose votes count towards this node's quorum at `now`. That can include this node."""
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
