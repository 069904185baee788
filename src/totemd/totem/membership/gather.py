"""Totem's GATHER state, in which nodes exchange joins until they agree on the membership (protocol/, "Membership")."""

from collections.abc import Collection
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.limits import PROCESSOR_COUNT_MAX
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.core import Core
from totemd.totem.detector import admission, evidence, grants, heartbeats, rings
from totemd.totem.membership import commit, stored_number
from totemd.totem.membership.last_will import counts, renew_will
from totemd.totem.membership.state import State
from totemd.totem.ordering import old_ring
from totemd.wire.packets import (
    FEATURE_TOTEMD,
    JOIN_FRESH,
    JOIN_IMPLIED,
    JOIN_LEASE,
    JOIN_QUORATE,
    JOIN_UNILATERAL,
    JOIN_WAITS,
    LEAVE_LACKS_DISK,
    Join,
    encode_join,
)

NODES_PER_JOIN_TIMEOUT: Final = 8
"""Slows down join messages in large rings: their interval is totem.join * (1 + number of nodes // this value)."""
JOINS_PER_CONSENSUS: Final = 8
"""The fewest joins that a node sends within the consensus timeout while it backs off."""


def start(core: Core) -> None:
    """Enter GATHER for the first time after the daemon has started."""
    core.membership.discovery_until = core.now + core.parameters.join_timeout_s
    stored_number.begin(core)
    rings.node_starts(core)
    enter_gather(core, Cause(CauseKind.STARTED))


def enter_gather(core: Core, cause: Cause) -> None:
    """Enter or restart GATHER, keeping the proc and failed sets collected so far.

    `cause` is reported as the reason for the membership change, unless a change is already in progress.
    """
    membership, ordering = core.membership, core.ordering
    rings.gather_begins(core)
    if membership.state is State.RECOVERY:
        if old_ring.abort_recovery(core):
            membership.recovery.left_behind.update(set(membership.memb).difference(membership.new_memb))
    elif membership.state is State.OPERATIONAL:
        membership.cause = cause
        core.stats.continuous_gather = 0
    core.log("debug", f"gathering: {cause}")
    again = membership.state is State.GATHER
    stats, kind = core.stats, cause.kind.value
    stats.gather_entered += 1
    stats.continuous_gather += 1
    stats.gather_causes[kind] = stats.gather_causes.get(kind, 0) + 1
    membership.change_state(State.GATHER)
    ordering.suspend()
    membership.recovery.originated = False
    core.sequencing.suspend()
    membership.proc.setdefault(core.me)
    membership.consensus = {core.me}
    membership.latest_joins = {}
    membership.merge_deadline = inf
    membership.consensus_deadline = core.now + core.parameters.consensus_timeout_s
    # The votes of failed nodes stop counting before the join releases their grants.
    grants.report(core)
    if core.parameters.send_join_timeout_s > 0:
        # A random delay spreads out the joins of a large ring.
        membership.join_deadline = core.now + core.random() * core.parameters.send_join_timeout_s
    elif again:
        # Send the join after the current batch of packets, which may change the view further.
        membership.join_deadline = core.now
    else:
        send_join(core)


def join_interval_s(core: Core) -> float:
    """Return the interval between join messages. It grows with the number of nodes, since each must process every
    join.
    """
    parameters = core.parameters
    interval_s = parameters.join_timeout_s * (1 + len(core.membership.proc) // NODES_PER_JOIN_TIMEOUT)
    # Peers give up on a node whose joins they miss for the consensus timeout.
    return max(interval_s, min(core.stretch * interval_s, parameters.consensus_timeout_s / JOINS_PER_CONSENSUS))


def send_join(core: Core) -> None:
    """Multicast a join message with this node's proc and failed sets."""
    # This node processes its own join too, so that it can reach consensus when it is alone.
    membership = core.membership
    membership.join_deadline = core.now + join_interval_s(core)
    core.stats.memb_join_tx += 1
    renew_will(core)
    membership.waiting = grants.waits_until(core, candidates(core)) > core.now
    proc, failed = tuple(membership.proc), tuple(membership.failed)
    join = Join(
        core.me,
        core.me,
        membership.join_ring_seq,
        proc,
        failed,
        FEATURE_TOTEMD,
        membership.nodelist,
        False,
        JOIN_IMPLIED | _flags(core),
    )
    core.broadcast(encode_join(join), to_self=True)


def _flags(core: Core) -> int:
    membership = core.membership
    flags = JOIN_WAITS if membership.waiting else 0
    if core.parameters.silence_s:
        flags |= JOIN_LEASE | (JOIN_FRESH if membership.fresh else 0)
        if membership.unilateral:
            flags |= JOIN_UNILATERAL
        elif membership.failed and core.detector.lease.members and admission.is_strict(core):
            flags |= JOIN_QUORATE
    return flags


def resume(core: Core) -> float:
    """Continue a GATHER that is waiting for the quorum leases of departed nodes to expire.

    A node that is cut off goes on counting this node's vote for a limited time, called its quorum lease. Until then,
    the vote cannot count in a new ring.

    If the wait is not over yet, return the time at which to call this again. Otherwise return inf.
    """
    membership = core.membership
    if membership.state is not State.GATHER or not membership.waiting:
        return inf
    until = grants.waits_until(core, candidates(core))
    if until > core.now:
        return until
    membership.join_deadline = core.now
    return inf


def give_up(core: Core, cause: Cause, *, unilateral: bool) -> None:
    """Declare the nodes in `cause.nodes` failed, and enter GATHER to form a ring without them.

    `unilateral` means that this node decided so without confirmation from a majority of the nodes.
    """
    membership = core.membership
    if not cause.nodes:
        return
    membership.failed.update(dict.fromkeys(cause.nodes))
    membership.unilateral = membership.unilateral or unilateral
    if membership.state is State.GATHER and core.detector.enabled:
        _raise_join_ring_seq(core)
    enter_gather(core, cause)


def _raise_join_ring_seq(core: Core) -> None:
    """Raise the ring sequence number in this node's join messages to the number of the next ring.

    Peers in COMMIT may already be forming that ring, and would ignore joins with a lower number as stale.
    """
    # Those peers may have accepted a commit token, with a higher ring number, that never reached this node.
    membership = core.membership
    membership.refused_ring_seq = max(membership.refused_ring_seq, membership.token_ring_seq + commit.RING_SEQ_STEP)


def add_candidate(core: Core, nodeid: NodeId) -> None:
    """Add a node to the proc set, if it is not there yet. The failure detector then treats it as just heard from."""
    if nodeid not in core.membership.proc:
        core.membership.proc[nodeid] = None
        # A member that learns late of a removal still proposes the removed node, which will never agree.
        is_removed = nodeid in core.membership.barred and nodeid != core.me and core.detector.guards
        if is_removed or nodeid in core.membership.recovery.left_behind:
            core.membership.failed[nodeid] = None
        heartbeats.note_heard(core, nodeid)


def readmit(core: Core, nodes: list[NodeId]) -> None:
    """Enter GATHER to bring `nodes` back into the ring. They were kept out for bad links, which have now recovered."""
    for nodeid in nodes:
        add_candidate(core, nodeid)
    if nodes:
        enter_gather(core, Cause(CauseKind.READMITTED, tuple(nodes)))


def candidates(core: Core) -> set[NodeId]:
    """Return the prospective members of the next ring: the proc set minus the failed set."""
    return {nodeid for nodeid in core.membership.proc if nodeid not in core.membership.failed}


def meet(core: Core, sender: NodeId, cause: Cause) -> None:
    """Enter GATHER from OPERATIONAL, to merge with node `sender` of another ring.

    The merge is deferred while some members may still be in RECOVERY. This protects members that run corosync, which
    can crash on a join message in that state.
    """
    # In RECOVERY, corosync fails an assertion if a join arrives together with the token.
    membership = core.membership
    if membership.settled:
        add_candidate(core, sender)
        enter_gather(core, cause)
    elif len(membership.newcomers) < PROCESSOR_COUNT_MAX:
        membership.newcomers.setdefault(sender, cause)


def settle(core: Core) -> None:
    """Mark the ring as settled: all members have left RECOVERY. Enter GATHER if other nodes are waiting to merge."""
    membership = core.membership
    membership.settled = True
    newcomers, membership.newcomers = membership.newcomers, {}
    for nodeid in newcomers:
        add_candidate(core, nodeid)
    if newcomers:
        enter_gather(core, next(iter(newcomers.values())))


def _note_leave(core: Core, leave: Join) -> None:
    membership = core.membership
    (membership.crashed if leave.is_will else membership.leavers).add(leave.system_from)
    if leave.features & LEAVE_LACKS_DISK and leave.system_from in membership.memb:
        membership.diskless_leavers.add(leave.system_from)


def handle_join(core: Core, join: Join) -> None:
    """Handle a join or leave message, whether from a peer or from this node itself."""
    membership = core.membership
    core.stats.memb_join_rx += 1
    if join.is_will and not counts(core, join):
        return
    core.records.note_join(join)
    if not membership.is_credible(join.ring_seq) or _is_late_join(core, join):
        return
    membership.token_ring_seq = max(membership.token_ring_seq, join.ring_seq)
    stored_number.look_ahead(core)
    sender = join.system_from
    if sender != core.me and not _note_sender(core, join):
        return
    if _is_stale(core, join):
        if join.is_leave and sender in membership.memb and membership.state is not State.OPERATIONAL:
            # Other nodes saw the leave first, and a ring without the sender is already being formed.
            _note_leave(core, join)
        return
    if not join.is_leave and (
        join.system_from in membership.join_ring_seqs or len(membership.join_ring_seqs) < PROCESSOR_COUNT_MAX
    ):
        membership.join_ring_seqs[join.system_from] = join.ring_seq
    if join.is_leave and len(membership.farewells) < PROCESSOR_COUNT_MAX:
        # Every packet that a node sent before its last will has at most the will's ring number.
        membership.farewells[join.system_from] = join.ring_seq + join.is_will, core.now + core.parameters.join_timeout_s
    if membership.state is State.OPERATIONAL and not membership.settled and sender not in membership.memb:
        meet(core, sender, _cause(core, join))
        return
    changed = _merge_join_sets(core, join)
    if join.is_leave:
        _note_leave(core, join)
        if changed and membership.state is State.GATHER:
            _raise_join_ring_seq(core)
    if changed or membership.state is not State.GATHER:
        enter_gather(core, _cause(core, join))
    # A sender whose view now equals ours has agreed, even if its own join is what made the views equal.
    if join.is_leave or join.clipped:
        return
    if sender in membership.proc:
        membership.latest_joins[sender] = join
        rings.join_received(core, join)
    if join.flags & JOIN_WAITS and sender != core.me:
        membership.waited_at = core.now
        membership.consensus.discard(sender)
    elif set(join.proc_list) == membership.proc.keys() and set(join.failed_list) == membership.failed.keys():
        membership.consensus.add(sender)
        _commit_if_agreed(core)


def note_release(core: Core, join: Join) -> None:
    """Cancel the sender's quorum lease if `join` is a leave, or a member's join that lists this node as failed.

    A quorum lease lets a peer count this node's vote for a limited time. A new ring without that peer normally waits
    for the lease to expire, so that the vote never counts twice. Cancelling the lease ends the wait.
    """
    # A leave shows that the sender has stopped, and so does a member's join that lists this node as failed. A
    # non-member's join does not: its sender may still hold a lease from before this node restarted.
    if join.is_leave or (core.me in join.failed_list and join.system_from in core.membership.memb):
        grants.release(core, join.system_from, join.ring_seq, gone=join.is_leave)
        resume(core)


def _note_sender(core: Core, join: Join) -> bool:
    """Record what a join or leave message reveals about its sender, such as that it is alive.

    Return False if the message must be ignored, because the sender is being kept out of the ring for bad links.
    """
    membership, sender = core.membership, join.system_from
    note_release(core, join)
    if join.is_leave:
        return True
    heartbeats.note_heard(core, sender)
    if join.flags & JOIN_LEASE:
        membership.without_lease.discard(sender)
    elif len(membership.without_lease) < PROCESSOR_COUNT_MAX:
        membership.without_lease.add(sender)
    return not admission.ignores(core, sender, join)


def is_late(core: Core, sender: NodeId, ring_seq: int) -> bool:
    """Return whether a packet from `sender` is stale, because it was overtaken by that node's leave message.

    `ring_seq` is the ring sequence number in the packet.
    """
    # A packet from a restarted sender may be mistaken for a stale one. That is harmless, because the sender repeats it.
    seq, until = core.membership.farewells.get(sender, (0, 0.0))
    if core.now >= until:
        core.membership.farewells.pop(sender, None)
        return False
    return ring_seq < seq


def note_installed(core: Core, sender: NodeId, ring_seq: int) -> None:
    """Record that node `sender` has installed ring number `ring_seq`, so that its older joins can be recognized as
    stale.

    Do not call this for a ring that is still being formed.
    """
    membership = core.membership
    if ring_seq >= membership.installed_seqs.get(sender, (0, 0.0))[0] and (
        sender in membership.installed_seqs or len(membership.installed_seqs) < PROCESSOR_COUNT_MAX
    ):
        membership.installed_seqs[sender] = ring_seq, core.now + core.parameters.join_timeout_s


def _is_late_join(core: Core, join: Join) -> bool:
    """Return whether `join` arrived out of order: since sending it, its sender has left or installed a newer ring."""
    # The first join of a restarted node, which lists only that node, is never outdated, even with a lower ring number.
    if join.is_leave:
        return False
    if len(join.proc_list) == 1:
        core.membership.farewells.pop(join.system_from, None)
    elif core.me in join.failed_list:
        # A sender that has since installed another ring may no longer consider this node failed.
        seq, until = core.membership.installed_seqs.get(join.system_from, (0, 0.0))
        if join.ring_seq < seq and core.now < until:
            return True
    return is_late(core, join.system_from, join.ring_seq)


def _cause(core: Core, join: Join) -> Cause:
    sender = join.system_from
    if join.is_leave:
        kind = CauseKind.CRASHED if join.is_will else CauseKind.LEFT
    elif sender == core.me:
        kind = CauseKind.OWN_JOIN
    elif sender not in core.membership.memb:
        kind = CauseKind.JOINS
    elif sender in join.failed_list:
        kind = CauseKind.HEARS_NOTHING
    elif not core.membership.failed:
        kind = CauseKind.RENEWS
    elif join.failed_list:
        return Cause(CauseKind.MEMBER_LOST_NODES, join.failed_list, (sender,))
    else:
        kind = CauseKind.MEMBER_LOST_TOKEN
    return Cause(kind, (sender,))


def _is_stale(core: Core, join: Join) -> bool:
    """Return whether a join is irrelevant in this membership state, for example because it predates the current
    ring.
    """
    # The protocol rules MEM-JOIN list the cases for each membership state.
    membership = core.membership
    sender = join.system_from
    if membership.state is State.OPERATIONAL:
        if join.is_leave and sender not in membership.memb:
            return True
        if sender in membership.memb and join.ring_seq < membership.ring.seq:
            return True
        # In a ring with a lease, an excluded node reacts immediately, because the others wait for its reply.
        return core.me in join.failed_list and sender not in core.detector.lease.members
    if membership.state not in (State.COMMIT, State.RECOVERY):
        return False
    if sender not in membership.new_memb:
        return True
    if join.is_leave:
        # The sender may never see the proposal, but the leave must come from the incarnation that is part of it.
        return join.ring_seq < min(membership.ring.seq, membership.join_ring_seqs.get(sender, membership.ring.seq))
    return join.ring_seq < membership.ring.seq and not (membership.state is State.COMMIT and _will_refuse(core, join))


def _will_refuse(core: Core, join: Join) -> bool:
    """Return whether the sender of `join` expects a different membership, and so will drop the current commit token.

    Waiting would not help, because the sender's proc and failed sets only grow during a gather.
    """
    # The sender rejects it if the join lists a new or failed node that the proposed membership does not reflect.
    membership = core.membership
    if not set(join.proc_list) <= membership.proc.keys():
        return True
    # A member's failed list may also date from before the last ring.
    is_news = join.system_from in membership.memb and join.ring_seq >= membership.old_ring.seq
    return is_news and not membership.failed.keys() >= set(membership.new_memb) & set(join.failed_list)


def _merge_join_sets(core: Core, join: Join) -> bool:
    """Merge a join's proc and failed lists into this node's sets. Return whether either set has changed."""
    membership = core.membership
    sender = join.system_from
    if sender in membership.failed:
        return False
    if join.is_leave and sender in membership.proc:
        membership.failed.setdefault(sender)
        _merge(core, join)
        return True
    if set(join.proc_list) <= membership.proc.keys() and set(join.failed_list) <= membership.failed.keys():
        return False
    before = len(membership.proc), len(membership.failed)
    _merge(core, join)
    return before != (len(membership.proc), len(membership.failed))


def _merge(core: Core, join: Join) -> None:
    membership = core.membership
    sender = join.system_from
    # Two sides that have given each other up would keep reintroducing a dead node to each other, and wait for it
    # forever.
    lists_us_as_failed = core.me in join.failed_list and sender != core.me
    for nodeid in (sender,) if lists_us_as_failed else join.proc_list:
        if nodeid not in membership.proc and len(membership.proc) < PROCESSOR_COUNT_MAX:
            add_candidate(core, nodeid)
            # Use the sender's ring number until the node sends its own join: a starting node might otherwise accept an
            # old last will. Skip this if the sender lists the node as failed, which raises the sender's number above
            # the will's.
            if nodeid not in join.failed_list:
                membership.join_ring_seqs.setdefault(nodeid, join.ring_seq)
            if nodeid != sender and is_late(core, nodeid, 0):
                # The node has left since the sender saw it.
                membership.failed[nodeid] = None
            elif nodeid not in join.failed_list and not admission.admit(core, nodeid):
                membership.failed[nodeid] = None
                _note_refusal(core)
    if core.me in join.failed_list:
        # The sender has given us up, so we cannot share a ring now. The side without a majority yields.
        if sender != core.me and sender in membership.proc:
            membership.failed[sender] = None
            if sender in membership.memb and not join.flags & JOIN_UNILATERAL:
                membership.unilateral = True
            elif sender not in membership.memb:
                _note_refusal(core)
    elif join.flags & JOIN_UNILATERAL and sender in membership.memb and _is_outvoted(core, join):
        membership.failed[sender] = None
    elif sender in membership.memb or (join.flags & JOIN_QUORATE and not admission.is_strict(core)):
        # Only a member knows which nodes of the old ring have failed. An outside node's failed list is about another
        # ring, but a quorate ring decides which nodes it admits. A leave lists only its sender as failed and omits
        # other failed nodes; a last will may know less than we do. A leave that omits us too comes from the other side
        # of a split, whose view says nothing about ours.
        leaves_out = join.is_leave and not join.is_will and core.me in join.proc_list
        gone = set(membership.memb).difference(join.proc_list) if leaves_out else join.failed_list
        for nodeid in gone:
            if nodeid != core.me and nodeid in membership.proc:
                membership.failed.setdefault(nodeid)
                if leaves_out and not is_late(core, nodeid, 0):
                    # That node's own leave may be lost, and its packets from this ring may still be in flight.
                    membership.farewells[nodeid] = membership.ring.seq + 1, core.now + core.parameters.join_timeout_s


def _note_refusal(core: Core) -> None:
    """Mark the failed list as unilateral if a ring without a majority has just added an outside node to it."""
    # The majority may still take this node for a member, and would otherwise adopt its verdict.
    if not core.detector.is_majority(core.membership.memb):
        core.membership.unilateral = True


def _is_outvoted(core: Core, join: Join) -> bool:
    """Return whether to reject a join message's claim that other nodes have failed.

    The claim is rejected if this node still reaches one of the accused nodes, and can form a majority without the
    sender. The caller then declares the sender failed instead. A claim that this node adopts without a majority
    of its own stays unilateral, or a node that reaches both sides would take it for a majority's verdict.

    Call this only for joins flagged JOIN_UNILATERAL, whose claim rests on the sender's own observations.
    """
    others = [nodeid for nodeid in evidence.peers(core) if nodeid != join.system_from]
    answering = evidence.responsive(core, others)
    reaches_accused = not set(answering).isdisjoint(join.failed_list)
    if reaches_accused and core.detector.is_majority([core.me, *answering]):
        return True
    if reaches_accused or not core.detector.is_majority([core.me, join.system_from, *answering]):
        core.membership.unilateral = True
    return False


def _commit_if_agreed(core: Core) -> None:
    membership = core.membership
    nodes = candidates(core)
    if not nodes <= membership.consensus:
        return
    if len(membership.proc) == 1 and core.now < membership.discovery_until:
        # Other nodes have not had time to reply yet. Our next join triggers this check again.
        return
    if membership.failed_to_receive:
        # We failed to receive the ring's messages, so form a single-node ring and merge again from there.
        membership.failed_to_receive = False
        membership.proc = {core.me: None}
        membership.failed = {}
        commit.propose(core)
    elif nodes and min(nodes) == core.me and grants.waits_until(core, nodes) <= core.now:
        if membership.join_deadline <= core.now:
            send_join(core)
        commit.propose(core)


def exclude(core: Core, nodes: Collection[NodeId]) -> None:
    """Remove `nodes` from the candidates for the next ring, without declaring them failed.

    If a ring that includes them is being formed, restart GATHER.
    """
    membership = core.membership
    before, membership.barred = membership.barred, frozenset(nodes).intersection(membership.memb)
    if membership.state is State.OPERATIONAL:
        # Restore members that are no longer barred, so that their leaves are not mistaken for an outside node's.
        membership.proc.update(dict.fromkeys(sorted(before.intersection(membership.memb) - membership.barred)))
    here = [nodeid for nodeid in nodes if nodeid in membership.proc or nodeid in membership.newcomers]
    for nodeid in here:
        membership.proc.pop(nodeid, None)
        membership.failed.pop(nodeid, None)
        membership.newcomers.pop(nodeid, None)
        membership.consensus.discard(nodeid)
    if membership.state is State.GATHER and here:
        enter_gather(core, Cause(CauseKind.EXCLUDED, tuple(here)))
    elif membership.state in (State.COMMIT, State.RECOVERY) and not set(nodes).isdisjoint(membership.new_memb):
        enter_gather(core, Cause(CauseKind.EXCLUDED, tuple(nodes)))


def fail_to_receive(core: Core) -> None:
    """Handle "FAILED TO RECEIVE": leave the ring and rejoin, because this node's missing messages are blocking all
    members.
    """
    membership = core.membership
    core.log("err", "FAILED TO RECEIVE: this node keeps missing messages that others have; leaving the ring to rejoin")
    membership.failed_to_receive = True
    membership.failures_to_receive += 1
    membership.failed.setdefault(core.me)
    enter_gather(core, Cause(CauseKind.FAILED_TO_RECEIVE, (core.me,)))
