"""Totem's COMMIT state, in which the commit token collects each member's old ring id and aru (protocol/,
"Membership").
"""

from math import inf
from typing import Final

from totemd.config.timing import FAILURE_TIMEOUT_MAX_S
from totemd.ids import NO_RING, RingId
from totemd.totem.core import Core
from totemd.totem.detector import grants
from totemd.totem.membership import stored_number
from totemd.totem.membership.last_will import renew_will
from totemd.totem.membership.state import State
from totemd.totem.ordering.circulation import send_token, start_token_timers
from totemd.totem.ordering.sequence import MASK
from totemd.wire.packets import LEASE_WITHHELD, CommitEntry, CommitToken, encode_commit_token

RING_SEQ_STEP = 4
"""How far a new ring's sequence number lies above the highest one that any of its members has seen."""

COPY_S: Final = 0.025
"""Base delay, in seconds, before the commit token is first resent. COPY_PER_MEMBER_S is added for each member."""
COPY_PER_MEMBER_S: Final = 0.001
"""Time added to the commit token's initial retransmit timeout for each member of the proposed ring."""

_EMPTY = CommitEntry(NO_RING, 0, 0, 0)


def propose(core: Core) -> None:
    """Create the commit token for the membership agreed in GATHER. Only the new ring's representative may call this."""
    membership = core.membership
    members = tuple(sorted(nodeid for nodeid in membership.proc if nodeid not in membership.failed))
    ring = RingId(core.me, membership.token_ring_seq + RING_SEQ_STEP)
    leases = (0,) * len(members) if membership.without_lease.isdisjoint(members) else ()
    enter_commit(core, CommitToken(core.me, 0, ring, 0, members, (_EMPTY,) * len(members), leases))


def handle_commit_token_in_gather(core: Core, token: CommitToken) -> None:
    """Handle a commit token received in the GATHER state.

    The proposed ring is accepted only if it is newer than this node's ring and has exactly the members that this node
    expects.
    """
    membership = core.membership
    members = {nodeid for nodeid in membership.proc if nodeid not in membership.failed}
    proposed = set(token.members)
    if token.ring.seq <= membership.ring.seq or not membership.is_credible(token.ring.seq):
        return
    if token.ring.rep != token.members[0] or token.memb_index >= len(token.members):
        return
    if token.members[token.memb_index] != core.me:
        return
    if proposed == members:
        # Ignoring the token is safe, because it is retransmitted.
        if grants.waits_until(core, members) <= core.now:
            enter_commit(core, token)
    elif (members - proposed or proposed & membership.failed.keys()) and token.ring.seq > membership.refused_ring_seq:
        _refuse(core, token)


def _refuse(core: Core, token: CommitToken) -> None:
    """Reject a commit token whose proposed membership omits a live node or includes a failed node.

    An immediate join message is scheduled to tell the other nodes.
    """
    # The join carries the token's ring number, because nodes that are already in COMMIT ignore joins with a lower one.
    membership = core.membership
    membership.refused_ring_seq = token.ring.seq
    membership.token_ring_seq = max(membership.token_ring_seq, token.ring.seq)
    membership.join_deadline = core.now


def enter_commit(core: Core, token: CommitToken) -> None:
    """Enter COMMIT: fill in this node's entry in the commit token, make the ring number durable, and forward the
    token."""
    membership = core.membership
    core.stats.commit_entered += 1
    membership.change_state(State.COMMIT)
    if not membership.saved:
        # Recovery always refers to the last installed ring, however many attempts fail.
        membership.saved = True
        membership.old_ring = membership.ring
        core.ordering.save()
    membership.new_memb = token.members
    index = token.memb_index
    filled = CommitToken(
        core.me,
        (token.token_seq + 1) & MASK,
        token.ring,
        index + 1,
        token.members,
        _fill_in(core, token.entries, index),
        _fill_in_lease(core, token),
    )
    membership.join_deadline = membership.consensus_deadline = inf
    membership.ring = token.ring
    membership.token_ring_seq = max(membership.token_ring_seq, token.ring.seq)
    # Do this before the token leaves: a restarted daemon must never reuse this number.
    stored_number.claim(core, token.ring.seq)
    pass_on(core, filled)
    renew_will(core)


def pass_on(core: Core, token: CommitToken) -> None:
    """Send the commit token to the next member, and schedule its retransmission."""
    # A short retransmit timeout can produce duplicate tokens, so it is used only if all members tolerate them.
    membership = core.membership
    core.stats.memb_commit_token_tx += 1
    send_token(core, membership.successor(token.members), encode_commit_token(token))
    start_token_timers(core)
    membership.commit_answer_s = inf
    if token.leases:
        membership.commit_answer_s = (COPY_S + COPY_PER_MEMBER_S * len(token.members)) * core.stretch
        core.ordering.retransmit_at(min(core.ordering.retransmit_deadline, core.now + membership.commit_answer_s))


def is_complete(core: Core, token: CommitToken) -> bool:
    """Return whether commit token `token` is for the ring being formed, and all members have filled in their
    entries.
    """
    # This node's own entry must also have come back as this node wrote it.
    membership = core.membership
    if token.ring != membership.ring or token.memb_index != len(token.members) or token.members != membership.new_memb:
        return False
    mine = token.entries[token.members.index(core.me)]
    return (mine.ring, mine.aru, mine.high_delivered) == (
        membership.old_ring,
        core.ordering.old_aru,
        core.ordering.high_delivered,
    )


def supersedes(core: Core, token: CommitToken) -> bool:
    """Return whether `token` shows that the representative has abandoned the ring that this node has committed to."""
    # The abandoned token can arrive after the join that should have ended the attempt. Beside corosync the node waits
    # for the token timeout, because its own join might meet a member in recovery.
    membership = core.membership
    is_newer = token.ring.seq > membership.ring.seq and membership.is_credible(token.ring.seq)
    return is_newer and bool(token.leases) and token.members == membership.new_memb


def _fill_in_lease(core: Core, token: CommitToken) -> tuple[int, ...]:
    """Return the commit token's list of per-member failure timeouts (in ms), with this node's entry filled in.

    The timeouts determine how long an unresponsive member's vote still counts towards quorum. An empty result means
    that votes in the new ring never expire.
    """
    # The list is empty if any node so far has no failure timeout. This node's entry is flagged if a node outside the
    # new ring may still be counting its vote.
    if not token.leases or not core.parameters.silence_s:
        return ()
    own = round(core.parameters.silence_s * 1000)
    if core.detector.lease.owes(token.members) > core.now:
        own |= LEASE_WITHHELD
    return (*token.leases[: token.memb_index], own, *token.leases[token.memb_index + 1 :])


def timeouts_of(token: CommitToken) -> tuple[float, ...]:
    """Return each member's failure timeout in seconds, from a commit token that all members have filled in."""
    timeouts = tuple([min((lease & ~LEASE_WITHHELD) / 1000, FAILURE_TIMEOUT_MAX_S) for lease in token.leases])
    return timeouts if all(timeouts) else ()


def _fill_in(core: Core, entries: tuple[CommitEntry, ...], index: int) -> tuple[CommitEntry, ...]:
    """Return the commit token's member entries, with this node's entry filled in at `index`.

    The entry holds the node's old ring id, aru and delivery state. `received_flg` is cleared for each node from the
    same old ring that is missing messages.
    """
    membership, ordering = core.membership, core.ordering
    membership.received_flg = ordering.old_aru == ordering.old_high
    mine = CommitEntry(membership.old_ring, ordering.old_aru, ordering.high_delivered, int(membership.received_flg))
    known = [*entries[:index], mine]
    best = max(entry.aru for entry in known if entry.ring == membership.old_ring)
    for position, entry in enumerate(known):
        if entry.ring == membership.old_ring and entry.aru < best:
            known[position] = CommitEntry(entry.ring, entry.aru, entry.high_delivered, 0)
    membership.received_flg = bool(known[index].received_flg)
    return (*known, *entries[index + 1 :])
