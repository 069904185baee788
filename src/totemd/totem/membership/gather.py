"""GATHER: tell everybody whom one sees, until all who are seen see the same (protocol/, chapter "Membership")."""

from collections.abc import Collection
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.limits import PROCESSOR_COUNT_MAX
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.core import Core, State
from totemd.totem.detector import admission, evidence, grants, heartbeats, rings
from totemd.totem.membership import commit, stored_number
from totemd.totem.membership.last_will import counts, renew_will
from totemd.wire.packets import (
    FEATURE_DIRECT_TOKEN,
    JOIN_FRESH,
    JOIN_LEASE,
    JOIN_QUORATE,
    JOIN_UNILATERAL,
    JOIN_WAITS,
    Join,
    encode_join,
)

JOIN_CROWD: Final = 8
"""For every so many nodes in sight, joins are repeated by one join timeout more seldom."""


def start(core: Core) -> None:
    """Begin a new incarnation by looking for other nodes."""
    core.membership.look_around_until = core.now + core.parameters.join_timeout_s
    stored_number.begin(core)
    enter_gather(core, Cause(CauseKind.STARTED))


def enter_gather(core: Core, cause: Cause) -> None:
    """Start (again) to agree on a membership. What was learnt so far of who is there is kept.

    Who reads of the new membership is told the first cause since the last one.
    """
    membership, ordering, lending = core.membership, core.ordering, core.lending
    rings.gather_begins(core)
    if membership.state is State.RECOVERY:
        ordering.restore()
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
    membership.originated = False
    if lending.loan_out and core.now - ordering.token_seen_at > core.parameters.token_retransmit_timeout_s:
        lending.avoid([lending.given_to])
    lending.suspend()
    membership.proc.setdefault(core.me)
    membership.consensus = {core.me}
    membership.merge_deadline = inf
    membership.consensus_deadline = core.now + core.parameters.consensus_timeout_s
    # The votes of failed nodes stop counting before the join releases their grants.
    grants.report(core)
    if core.parameters.send_join_timeout_s > 0:
        # Spreads the joins of large rings out in time.
        membership.join_deadline = core.now + core.random() * core.parameters.send_join_timeout_s
    elif again:
        # Sent when all that came with it has been handled: there may be more that is new.
        membership.join_deadline = core.now
    else:
        send_join(core)


def join_interval_s(core: Core) -> float:
    """Return the interval between joins. It grows with the number of candidates, who all process every join."""
    return core.parameters.join_timeout_s * (1 + len(core.membership.proc) // JOIN_CROWD)


def send_join(core: Core) -> None:
    """Multicast our view, to ourselves too: that is how a lone node agrees with itself."""
    membership = core.membership
    membership.join_deadline = core.now + join_interval_s(core)
    core.stats.memb_join_tx += 1
    renew_will(core)
    membership.waiting = grants.waits_until(core, candidates(core)) > core.now
    features = membership.announced | (FEATURE_DIRECT_TOKEN if core.parameters.direct_token else 0)
    proc, failed = tuple(membership.proc), tuple(membership.failed)
    join = Join(
        core.me, core.me, membership.shown_seq, proc, failed, features, membership.nodelist, b"", False, _flags(core)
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
    """Agree at once if the grants that this node waited for have ended. Otherwise return when they expire."""
    membership = core.membership
    if membership.state is not State.GATHER or not membership.waiting:
        return inf
    until = grants.waits_until(core, candidates(core))
    if until > core.now:
        return until
    membership.join_deadline = core.now
    return inf


def give_up(core: Core, cause: Cause, *, unilateral: bool) -> None:
    """Agree on a ring without the nodes of `cause`; `unilateral`: no majority backs that."""
    membership = core.membership
    if not cause.nodes:
        return
    membership.failed.update(dict.fromkeys(cause.nodes))
    membership.unilateral = membership.unilateral or unilateral
    if membership.state is State.GATHER and core.detector.lease.members:
        _overtake_proposal(core)
    enter_gather(core, cause)


def _overtake_proposal(core: Core) -> None:
    """Make this node's joins as new as a proposal that may have got lost: those that wait for it ignore older ones."""
    membership = core.membership
    membership.refused_ring_seq = max(membership.refused_ring_seq, membership.token_ring_seq + commit.RING_SEQ_STEP)


def add_candidate(core: Core, nodeid: NodeId) -> None:
    """Add a node to proc. The failure detector counts its silence from now."""
    if nodeid not in core.membership.proc:
        core.membership.proc[nodeid] = None
        heartbeats.note_heard(core, nodeid)


def readmit(core: Core, nodes: list[NodeId]) -> None:
    """Gather with nodes that have passed their probation."""
    for nodeid in nodes:
        add_candidate(core, nodeid)
    if nodes:
        enter_gather(core, Cause(CauseKind.READMITTED, tuple(nodes)))


def candidates(core: Core) -> set[NodeId]:
    """The nodes of the membership that is being agreed on."""
    return {nodeid for nodeid in core.membership.proc if nodeid not in core.membership.failed}


def meet(core: Core, sender: NodeId, cause: Cause) -> None:
    """A node of another ring was heard in OPERATIONAL: gather with it, once all members have installed this ring.

    Before that a join of ours would find members in RECOVERY, where real nodes stop (assert) when a join arrives
    together with the token.
    """
    membership = core.membership
    if membership.settled:
        add_candidate(core, sender)
        enter_gather(core, cause)
    elif len(membership.newcomers) < PROCESSOR_COUNT_MAX:
        membership.newcomers.setdefault(sender, cause)


def settle(core: Core) -> None:
    """The token came round once after the installation: all members have installed the ring. Meet who waits."""
    membership = core.membership
    membership.settled = True
    newcomers, membership.newcomers = membership.newcomers, {}
    for nodeid in newcomers:
        add_candidate(core, nodeid)
    if newcomers:
        enter_gather(core, next(iter(newcomers.values())))


def handle_join(core: Core, join: Join) -> None:
    """A join or leave arrived (our own, too)."""
    membership = core.membership
    core.stats.memb_join_rx += 1
    if join.is_will and not counts(core, join):
        return
    if join.system_from in membership.features or len(membership.features) < PROCESSOR_COUNT_MAX:
        membership.features[join.system_from] = join.features
    if not membership.is_credible(join.ring_seq) or _is_late_join(core, join):
        return
    membership.token_ring_seq = max(membership.token_ring_seq, join.ring_seq)
    stored_number.look_ahead(core)
    sender = join.system_from
    if sender != core.me and not _note_sender(core, join):
        return
    if _is_stale(core, join):
        if join.is_leave and sender in membership.memb and membership.state is not State.OPERATIONAL:
            # Others were quicker, and a ring without it is being tried.
            (membership.crashed if join.is_will else membership.leavers).add(sender)
        return
    if not join.is_leave and (
        join.system_from in membership.shown_seqs or len(membership.shown_seqs) < PROCESSOR_COUNT_MAX
    ):
        membership.shown_seqs[join.system_from] = join.ring_seq
    if join.is_leave and len(membership.farewells) < PROCESSOR_COUNT_MAX:
        # All that a node said before its will has the same number at most.
        membership.farewells[join.system_from] = join.ring_seq + join.is_will, core.now + core.parameters.join_timeout_s
    if membership.state is State.OPERATIONAL and not membership.settled and sender not in membership.memb:
        meet(core, sender, _cause(core, join))
        return
    changed = _absorb(core, join)
    if join.is_leave:
        (membership.crashed if join.is_will else membership.leavers).add(sender)
        if changed and membership.state is State.GATHER:
            _overtake_proposal(core)
    if changed or membership.state is not State.GATHER:
        enter_gather(core, _cause(core, join))
    # A sender whose view equals ours (now) has agreed, also when its join is what made us equal.
    if join.is_leave or join.clipped:
        return
    if join.flags & JOIN_WAITS and sender != core.me:
        membership.waited_at = core.now
        membership.consensus.discard(sender)
    elif set(join.proc_list) == membership.proc.keys() and set(join.failed_list) == membership.failed.keys():
        membership.consensus.add(sender)
        _commit_if_agreed(core)


def note_release(core: Core, join: Join) -> None:
    """End the promise to the sender of a leave, or of a member's join that has given this node up. After a restart
    the sender is no member, and may still count the grant of the previous incarnation."""
    if join.is_leave or (core.me in join.failed_list and join.system_from in core.membership.memb):
        grants.release(core, join.system_from, join.ring_seq, gone=join.is_leave)
        resume(core)


def _note_sender(core: Core, join: Join) -> bool:
    """Tell the detector what another node's join or leave shows. Return False if the sender is kept in quarantine."""
    membership, sender = core.membership, join.system_from
    note_release(core, join)
    if join.is_leave:
        return True
    heartbeats.note_heard(core, sender)
    if join.flags & JOIN_LEASE:
        membership.without_lease.discard(sender)
    elif len(membership.without_lease) < PROCESSOR_COUNT_MAX:
        membership.without_lease.add(sender)
    if len(join.proc_list) == 1:
        core.lending.is_reachable(sender)
    return not admission.ignores(core, sender, join)


def is_late(core: Core, sender: NodeId, ring_seq: int) -> bool:
    """Whether a packet was sent before the goodbye that has overtaken it. A new life says all that again."""
    seq, until = core.membership.farewells.get(sender, (0, 0.0))
    if core.now >= until:
        core.membership.farewells.pop(sender, None)
        return False
    return ring_seq < seq


def note_installed(core: Core, sender: NodeId, ring_seq: int) -> None:
    """From now on its joins have at least this number. Of a ring that comes to nothing that would not be so."""
    membership = core.membership
    if ring_seq >= membership.installed_seqs.get(sender, (0, 0.0))[0] and (
        sender in membership.installed_seqs or len(membership.installed_seqs) < PROCESSOR_COUNT_MAX
    ):
        membership.installed_seqs[sender] = ring_seq, core.now + core.parameters.join_timeout_s


def _is_late_join(core: Core, join: Join) -> bool:
    """A new life begins with a join that names nobody else: its ring number may be lower than that of the goodbye."""
    if join.is_leave:
        return False
    if len(join.proc_list) == 1:
        core.membership.farewells.pop(join.system_from, None)
    elif core.me in join.failed_list:
        # Who has installed another ring since may have given this node up before that, and does not any more.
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
    """Whether the join says nothing to a node in our state (state table rows MEM-JOIN)."""
    membership = core.membership
    sender = join.system_from
    if membership.state is State.OPERATIONAL:
        if join.is_leave and sender not in membership.memb:
            return True
        if sender in membership.memb and join.ring_seq < membership.ring.seq:
            return True
        # In a ring with a lease, a node that is excluded acts at once: the others wait for its answer.
        return core.me in join.failed_list and sender not in core.detector.lease.members
    if membership.state not in (State.COMMIT, State.RECOVERY):
        return False
    if sender not in membership.new_memb:
        return True
    if join.is_leave:
        # It may not have seen the proposal yet, and never will; but it must be the same life that takes part in it.
        return join.ring_seq < min(membership.ring.seq, membership.shown_seqs.get(sender, membership.ring.seq))
    return join.ring_seq < membership.ring.seq and not (membership.state is State.COMMIT and _will_refuse(core, join))


def _will_refuse(core: Core, join: Join) -> bool:
    """Whether its sender sees other nodes than the commit token says, and so will refuse the token whenever that comes:
    views only grow."""
    membership = core.membership
    if not set(join.proc_list) <= membership.proc.keys():
        return True
    # Of a member that may also be news from before the last ring.
    is_news = join.system_from in membership.memb and join.ring_seq >= membership.old_ring.seq
    return is_news and not membership.failed.keys() >= set(membership.new_memb) & set(join.failed_list)


def _absorb(core: Core, join: Join) -> bool:
    """Take what the join adds to our view; False if that is nothing."""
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
    # Two sides that have given each other up would tell each other of a dead node in turns, and wait for it for ever.
    is_apart = core.me in join.failed_list and sender != core.me
    for nodeid in (sender,) if is_apart else join.proc_list:
        if nodeid not in membership.proc and len(membership.proc) < PROCESSOR_COUNT_MAX:
            add_candidate(core, nodeid)
            # Until it speaks itself: somebody who starts may hear an old will of it before.
            # Not so if the sender has given it up: that raises the sender's number above the will's.
            if nodeid not in join.failed_list:
                membership.shown_seqs.setdefault(nodeid, join.ring_seq)
            if nodeid != sender and is_late(core, nodeid, 0):
                # It has said goodbye since the sender saw it.
                membership.failed[nodeid] = None
            elif nodeid not in join.failed_list and not admission.admit(core, nodeid):
                membership.failed[nodeid] = None
    if core.me in join.failed_list:
        # It gave us up, so the two of us cannot be in one ring now. Whoever has no majority behind it yields.
        if sender != core.me and sender in membership.proc:
            membership.failed[sender] = None
            if sender in membership.memb and not join.flags & JOIN_UNILATERAL:
                membership.unilateral = True
    elif join.flags & JOIN_UNILATERAL and sender in membership.memb and _is_outvoted(core, join):
        membership.failed[sender] = None
    elif sender in membership.memb or (join.flags & JOIN_QUORATE and not admission.is_strict(core)):
        # Only a member knows who of the old ring has gone; a stranger's list is about another ring, but a
        # quorate one decides whom it takes in.
        # A leave names none but its sender as failed, and leaves the others out; a will may know less than we do.
        leaves_out = join.is_leave and not join.is_will
        gone = set(membership.memb).difference(join.proc_list) if leaves_out else join.failed_list
        for nodeid in gone:
            if nodeid != core.me and nodeid in membership.proc:
                membership.failed.setdefault(nodeid)
                if leaves_out and not is_late(core, nodeid, 0):
                    # Its own goodbye may be lost, and what it said in this ring may still be on its way.
                    membership.farewells[nodeid] = membership.ring.seq + 1, core.now + core.parameters.join_timeout_s


def _is_outvoted(core: Core, join: Join) -> bool:
    """Whether the sender alone has given up nodes that answer this one, and a majority is left without the sender."""
    others = [nodeid for nodeid in evidence.peers(core) if nodeid != join.system_from]
    answering = evidence.responsive(core, others)
    if set(answering).isdisjoint(join.failed_list):
        return False
    if core.detector.is_majority([core.me, *answering]):
        return True
    core.membership.unilateral = True
    return False


def _commit_if_agreed(core: Core) -> None:
    membership = core.membership
    nodes = candidates(core)
    if not nodes <= membership.consensus:
        return
    if len(membership.proc) == 1 and core.now < membership.look_around_until:
        # Those who are there have not had the time to answer; our next join lets us go on.
        return
    if membership.failed_to_receive:
        # We could not get the ring's messages: start alone, with a clean slate, and merge again.
        membership.failed_to_receive = False
        membership.proc = {core.me: None}
        membership.failed = {}
        commit.propose(core)
    elif nodes and min(nodes) == core.me and grants.waits_until(core, nodes) <= core.now:
        if membership.join_deadline <= core.now:
            send_join(core)
        commit.propose(core)


def exclude(core: Core, nodes: Collection[NodeId]) -> None:
    """These may not be in a ring with this node: forget that they were seen, and agree on a ring without them."""
    membership = core.membership
    before, membership.barred = membership.barred, frozenset(nodes).intersection(membership.memb)
    if membership.state is State.OPERATIONAL:
        # Members that may be in the ring after all: their leaves must not be taken for a stranger's.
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
    """We hold the whole ring up and cannot get what we lack: go, and come back with a clean slate."""
    membership = core.membership
    core.log("err", "FAILED TO RECEIVE: messages that others have do not get here; leaving this ring to start again")
    membership.failed_to_receive = True
    membership.failures_to_receive += 1
    membership.failed.setdefault(core.me)
    enter_gather(core, Cause(CauseKind.FAILED_TO_RECEIVE, (core.me,)))
