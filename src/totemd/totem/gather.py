"""GATHER: tell everybody whom one sees, until all who are seen see the same (protocol/, chapter "Membership")."""

from collections.abc import Collection
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.limits import PROCESSOR_COUNT_MAX
from totemd.totem import apart, commit, stored_number, untold
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.core import ALONE_SHARE, Core, State
from totemd.totem.last_will import counts, renew_will
from totemd.wire.packets import Join

_TOKEN_LOST = (
    CauseKind.TOKEN_LOST,
    CauseKind.TOKEN_LOST_IN_COMMIT,
    CauseKind.TOKEN_LOST_IN_RECOVERY,
    CauseKind.NO_PROPOSAL,
)

HEARD_S: Final = 0.2
"""Within this, and two more joins, others are heard who gather, too."""

ANSWERED_S: Final = 0.3
"""Within this all have answered who are there, if all goes well."""

SILENT_JOINS: Final = 3.5
"""Whoever was not heard for so many joins of its own is silent."""

JOIN_CROWD = 8
"""For every so many nodes in sight, joins are repeated by one join timeout more seldom."""


def enter_gather(core: Core, cause: Cause) -> None:
    """Start (again) to agree on a membership. What was learnt so far of who is there is kept.

    Who reads of the new membership is told the first cause since the last one.
    """
    heard_s = HEARD_S + 2 * join_interval_s(core)
    if core.state in (State.COMMIT, State.RECOVERY):
        core.suspicion.attempt_counts_until = core.now + heard_s
    elif core.state is State.OPERATIONAL:
        core.note_sleep(core.late_deadline)
        core.cause = cause
        core.stats.continuous_gather = 0
        # Others need as long to agree without this node, at least; or to find that it is silent, which it was not yet.
        agreed_s = ALONE_SHARE * core.parameters.consensus_timeout_s
        silent_at = core.alone_at
        core.alone_deadline = min(core.now + agreed_s, max(core.now + heard_s, silent_at))
        woke = core.may_have_waited(core.now)
        if woke:
            # The others may have been gathering all the while.
            core.alone_deadline = min(core.alone_deadline, max(silent_at, core.suspicion.counted_on_until))
        if core.suspecting and silent_at < core.alone_deadline and core.now >= max(core.pauses.values(), default=0.0):
            # Its time ends while it listens to who gathers, too.
            core.reach(core.suspicion.counted_on)
        core.suspicion.remember_signs(core.memb)
        core.suspicion.begin(core.now)
        if woke:
            core.suspicion.sure_since = core.alone_since
    core.log("debug", f"gathering: {cause}")
    again = core.state is State.GATHER
    stats, kind = core.stats, cause.kind.value
    stats.gather_entered += 1
    stats.continuous_gather += 1
    stats.gather_causes[kind] = stats.gather_causes.get(kind, 0) + 1
    core.change_state(State.GATHER)
    if not again or cause.kind is CauseKind.NO_PROPOSAL:
        core.hearing.begin(core.memb, core.now)
    if cause.kind in _TOKEN_LOST:
        core.hearing.careful = True
    core.discard_tokens = True
    core.originated = False
    core.held = core.parked = core.wanted = False
    if core.direct.loan_out and core.now - core.token_seen_at > core.parameters.token_retransmit_timeout_s:
        core.direct.unreached.add(core.direct.given_to)
    core.lap_begun_at = core.late_s = core.suspicion.learn_deadline = inf
    if not again:
        core.suspicion.ask_anew(core.now)
        answered_s = 0.0 if core.saved else ANSWERED_S
        core.late_deadline = core.now + answered_s if core.suspicion.silence_s else inf
    core.direct.reset()
    core.proc.setdefault(core.me)
    core.consensus = {core.me}
    core.retransmit_deadline = core.token_deadline = core.merge_deadline = core.hold_deadline = inf
    core.heartbeat_deadline = inf
    core.token_copy = None
    core.consensus_deadline = core.now + core.parameters.consensus_timeout_s
    if core.parameters.send_join_timeout_s > 0:
        # Spreads the joins of large rings out in time.
        core.join_deadline = core.now + core.random() * core.parameters.send_join_timeout_s
    elif again:
        # Sent when all that came with it has been handled: there may be more that is new.
        core.join_deadline = core.now
    else:
        send_join(core)


def join_interval_s(core: Core) -> float:
    """How often joins are said again. What many say over and over takes all of them time; a lost one can wait."""
    return core.parameters.join_timeout_s * (1 + len(core.proc) // JOIN_CROWD)


def send_join(core: Core) -> None:
    """Multicast our view, to ourselves too: that is how a lone node agrees with itself."""
    interval_s = join_interval_s(core)
    core.join_deadline = core.now + interval_s
    if core.hearing.count(core.now, interval_s):
        apart.look(core)
    core.stats.memb_join_tx += 1
    renew_will(core)
    table = core.hearing.table(core.proc, waits=untold.is_waiting(core))
    core.broadcast(apart.own_join(core, core.shown_seq, tuple(core.proc), tuple(core.failed), table), to_self=True)


def candidates(core: Core) -> set[NodeId]:
    """The nodes of the membership that is being agreed on."""
    return {nodeid for nodeid in core.proc if nodeid not in core.failed}


def meet(core: Core, sender: NodeId, cause: Cause) -> None:
    """A node of another ring was heard in OPERATIONAL: gather with it, once all members have installed this ring.

    Before that a join of ours would find members in RECOVERY, where real nodes stop (assert) when a join arrives
    together with the token.
    """
    if core.settled:
        core.proc.setdefault(sender)
        enter_gather(core, cause)
    elif len(core.newcomers) < PROCESSOR_COUNT_MAX:
        core.newcomers.setdefault(sender, cause)


def settle(core: Core) -> None:
    """The token came round once after the installation: all members have installed the ring. Meet who waits."""
    core.settled = True
    # This visit has begun to wait for the next one as while the ring formed.
    core.token_deadline = core.token_seen_at + core.parameters.token_timeout_s
    newcomers, core.newcomers = core.newcomers, {}
    if newcomers:
        core.proc.update(dict.fromkeys(newcomers))
        enter_gather(core, next(iter(newcomers.values())))


def handle_join(core: Core, join: Join) -> None:
    """A join or leave arrived (our own, too)."""
    core.stats.memb_join_rx += 1
    if join.is_will and not counts(core, join):
        return
    if join.system_from in core.direct.features or len(core.direct.features) < PROCESSOR_COUNT_MAX:
        core.direct.features[join.system_from] = join.features
    if not core.is_credible(join.ring_seq) or _is_late_join(core, join):
        return
    core.token_ring_seq = max(core.token_ring_seq, join.ring_seq)
    stored_number.look_ahead(core)
    sender = join.system_from
    if sender != core.me and not join.is_leave:
        apart.note_heard(core, join)
        if sender in core.memb:
            core.suspicion.heard[sender] = core.now
            if not core.may_have_waited(core.now):
                core.suspicion.sure_at[sender] = core.now
        if apart.is_kept_apart(core, sender, join):
            apart.tell_why(core, sender)
            return
    if _is_stale(core, join):
        if join.is_leave and sender in core.memb and core.state is not State.OPERATIONAL:
            # Others were quicker, and a ring without it is being tried.
            (core.crashed if join.is_will else core.leavers).add(sender)
        return
    if not join.is_leave and (join.system_from in core.shown_seqs or len(core.shown_seqs) < PROCESSOR_COUNT_MAX):
        core.shown_seqs[join.system_from] = join.ring_seq
    if join.is_leave and len(core.farewells) < PROCESSOR_COUNT_MAX:
        # All that a node said before its will has the same number at most.
        core.farewells[join.system_from] = join.ring_seq + join.is_will, core.now + core.parameters.join_timeout_s
    if core.state is State.OPERATIONAL and not core.settled and sender not in core.memb:
        meet(core, sender, _cause(core, join))
        return
    if core.state is State.RECOVERY:
        restore_old_ring(core)
    changed = _absorb(core, join)
    if join.is_leave:
        (core.crashed if join.is_will else core.leavers).add(sender)
        if changed and core.state is State.GATHER:
            # A ring with it may have been proposed, and the token may have got lost with it before it came to us.
            core.refused_ring_seq = max(core.refused_ring_seq, core.token_ring_seq + commit.RING_SEQ_STEP)
    if changed or core.state is not State.GATHER:
        enter_gather(core, _cause(core, join))
    if sender != core.me and not join.is_leave:
        _listen(core, join)
    if core.untold:
        untold.listen(core, join, candidates(core))
    # A sender whose view equals ours (now) has agreed, also when its join is what made us equal.
    if join.is_leave or join.clipped:
        return
    if set(join.proc_list) == core.proc.keys() and set(join.failed_list) == core.failed.keys():
        core.consensus.add(sender)
        _commit_if_agreed(core)


def _listen(core: Core, join: Join) -> None:
    """Note who hears whom."""
    hearing = core.hearing
    hearing.note(join)
    if join.system_from in core.proc:
        # Its table may say the same as before: who proposes rings in vain counts from 1 each time.
        core.suspicion.heard[join.system_from] = core.now
    if hearing.careful:
        # The representative waits to be told that each node hears the one before it.
        ring = sorted(candidates(core))
        if core.me in ring and hearing.is_news(ring[ring.index(core.me) - 1]):
            core.join_deadline = core.now
    if join.system_from in core.direct.unreached and hearing.is_heard_by(join.system_from):
        core.direct.unreached.remove(join.system_from)
    apart.follow(core, join)


def is_late(core: Core, sender: NodeId, ring_seq: int) -> bool:
    """Whether a packet was sent before the goodbye that has overtaken it. A new life says all that again."""
    seq, until = core.farewells.get(sender, (0, 0.0))
    if core.now >= until:
        core.farewells.pop(sender, None)
        return False
    return ring_seq < seq


def note_installed(core: Core, sender: NodeId, ring_seq: int) -> None:
    """From now on its joins have at least this number. Of a ring that comes to nothing that would not be so."""
    if ring_seq >= core.installed_seqs.get(sender, (0, 0.0))[0] and (
        sender in core.installed_seqs or len(core.installed_seqs) < PROCESSOR_COUNT_MAX
    ):
        core.installed_seqs[sender] = ring_seq, core.now + core.parameters.join_timeout_s


def _is_late_join(core: Core, join: Join) -> bool:
    """A new life begins with a join that names nobody else: its ring number may be lower than that of the goodbye."""
    if join.is_leave:
        return False
    if len(join.proc_list) == 1:
        core.farewells.pop(join.system_from, None)
    elif core.me in join.failed_list:
        # Who has installed another ring since may have given this node up before that, and does not any more.
        seq, until = core.installed_seqs.get(join.system_from, (0, 0.0))
        if join.ring_seq < seq and core.now < until:
            return True
    return is_late(core, join.system_from, join.ring_seq)


def _cause(core: Core, join: Join) -> Cause:
    sender = join.system_from
    if join.is_leave:
        kind = CauseKind.CRASHED if join.is_will else CauseKind.LEFT
    elif sender == core.me:
        kind = CauseKind.OWN_JOIN
    elif sender not in core.memb:
        kind = CauseKind.JOINS
    elif sender in join.failed_list:
        kind = CauseKind.HEARS_NOTHING
    elif not core.failed:
        kind = CauseKind.RENEWS
    elif join.failed_list:
        return Cause(CauseKind.MEMBER_LOST_NODES, join.failed_list, (sender,))
    else:
        kind = CauseKind.MEMBER_LOST_TOKEN
    return Cause(kind, (sender,))


def _is_stale(core: Core, join: Join) -> bool:
    """Whether the join says nothing to a node in our state (state table rows MEM-JOIN)."""
    sender = join.system_from
    if core.state is State.OPERATIONAL:
        if join.is_leave and sender not in core.memb:
            return True
        return core.me in join.failed_list or (sender in core.memb and join.ring_seq < core.ring.seq)
    if core.state not in (State.COMMIT, State.RECOVERY):
        return False
    if sender not in core.new_memb:
        return True
    if join.is_leave:
        # It may not have seen the proposal yet, and never will; but it must be the same life that takes part in it.
        return join.ring_seq < min(core.ring.seq, core.shown_seqs.get(sender, core.ring.seq))
    return join.ring_seq < core.ring.seq and not (core.state is State.COMMIT and _will_refuse(core, join))


def _will_refuse(core: Core, join: Join) -> bool:
    """Whether its sender sees other nodes than the commit token says, and so will refuse the token whenever that comes:
    views only grow."""
    if not set(join.proc_list) <= core.proc.keys():
        return True
    # Of a member that may also be news from before the last ring.
    is_news = join.system_from in core.memb and join.ring_seq >= core.old_ring.seq
    return is_news and not core.failed.keys() >= set(core.new_memb) & set(join.failed_list)


def _absorb(core: Core, join: Join) -> bool:
    """Take what the join adds to our view; False if that is nothing."""
    sender = join.system_from
    if sender in core.failed:
        return False
    if join.is_leave and sender in core.proc:
        core.failed.setdefault(sender)
        _merge(core, join)
        return True
    if set(join.proc_list) <= core.proc.keys() and set(join.failed_list) <= core.failed.keys():
        return False
    before = len(core.proc), len(core.failed)
    _merge(core, join)
    return before != (len(core.proc), len(core.failed))


def _merge(core: Core, join: Join) -> None:
    sender = join.system_from
    # Two sides that have given each other up would tell each other of a dead node in turns, and wait for it for ever.
    is_apart = core.me in join.failed_list and sender != core.me
    for nodeid in (sender,) if is_apart else join.proc_list:
        if nodeid not in core.proc and len(core.proc) < PROCESSOR_COUNT_MAX:
            core.proc[nodeid] = None
            # Until it speaks itself: somebody who starts may hear an old will of it before.
            # Not so if the sender has given it up: that raises the sender's number above the will's.
            if nodeid not in join.failed_list:
                core.shown_seqs.setdefault(nodeid, join.ring_seq)
            if nodeid != sender and is_late(core, nodeid, 0):
                # It has said goodbye since the sender saw it.
                core.failed[nodeid] = None
    if core.me in join.failed_list:
        # It gave us up, so the two of us cannot be in one ring now.
        if sender != core.me:
            untold.give_up(core, sender, core.now)
            # It may have quorum without this node soon.
            core.alone_deadline = min(core.alone_deadline, core.now)
    elif sender in core.memb:
        # Only a member knows who of the old ring has gone; a stranger's list is about another ring.
        # A leave names none but its sender as failed, and leaves the others out; a will may know less than we do.
        leaves_out = join.is_leave and not join.is_will
        gone = set(core.memb).difference(join.proc_list) if leaves_out else join.failed_list
        for nodeid in gone:
            if nodeid != core.me and nodeid in core.proc:
                if untold.may_be_alive(join):
                    untold.give_up(core, nodeid, core.now)
                core.failed.setdefault(nodeid)
                if leaves_out and not is_late(core, nodeid, 0):
                    # Its own goodbye may be lost, and what it said in this ring may still be on its way.
                    core.farewells[nodeid] = core.ring.seq + 1, core.now + core.parameters.join_timeout_s


def _commit_if_agreed(core: Core) -> None:
    nodes = candidates(core)
    if not nodes <= core.consensus:
        return
    if len(core.proc) == 1 and core.now < core.look_around_until:
        # Those who are there have not had the time to answer; our next join lets us go on.
        return
    if core.failed_to_receive:
        # We could not get the ring's messages: start alone, with a clean slate, and merge again.
        core.failed_to_receive = False
        core.proc = {core.me: None}
        core.failed = {}
        commit.propose(core)
    elif nodes and min(nodes) == core.me and core.hearing.shows_to_work(nodes):
        core.consensus.difference_update(_fallen_silent(core, nodes))
        if not nodes <= core.consensus or untold.is_waiting(core) or core.hearing.somebody_waits(nodes):
            return
        if core.join_deadline <= core.now:
            send_join(core)
        commit.propose(core)


def _fallen_silent(core: Core, nodes: set[NodeId]) -> list[NodeId]:
    """Members that have agreed long ago, and may have been cut off since: all who pass the commit token on would count
    on them for their quorum."""
    if not core.suspicion.silence_s:
        return []
    since = core.now - SILENT_JOINS * join_interval_s(core)
    return [nodeid for nodeid, at in core.suspicion.heard.items() if at < since and nodeid in nodes]


def exclude(core: Core, nodes: Collection[NodeId]) -> None:
    """These may not be in a ring with this node: forget that they were seen, and agree on a ring without them."""
    before, core.barred = core.barred, frozenset(nodes).intersection(core.memb)
    if core.state is State.OPERATIONAL:
        # Members that may be in the ring after all: their leaves must not be taken for a stranger's.
        core.proc.update(dict.fromkeys(sorted(before.intersection(core.memb) - core.barred)))
    here = [nodeid for nodeid in nodes if nodeid in core.proc or nodeid in core.newcomers]
    for nodeid in here:
        core.proc.pop(nodeid, None)
        core.failed.pop(nodeid, None)
        core.untold.pop(nodeid, None)
        core.newcomers.pop(nodeid, None)
        core.consensus.discard(nodeid)
    if core.state is State.GATHER and here:
        enter_gather(core, Cause(CauseKind.EXCLUDED, tuple(here)))
    elif core.state in (State.COMMIT, State.RECOVERY) and not set(nodes).isdisjoint(core.new_memb):
        if core.state is State.RECOVERY:
            restore_old_ring(core)
        enter_gather(core, Cause(CauseKind.EXCLUDED, tuple(nodes)))


def restore_old_ring(core: Core) -> None:
    """A recovery ended early: what counts is again what we have of the last installed ring."""
    core.aru = core.old_aru
    core.high = core.old_high


def consensus_expired(core: Core) -> None:
    """Not everybody agreed in time (they are given up), or all did but the representative never proposed."""
    core.consensus_deadline = inf
    nodes = candidates(core)
    if nodes <= core.consensus:
        core.consensus = {core.me}
        core.token_deadline = core.now + core.parameters.token_timeout_s
        return
    if core.hearing.needs_time:
        core.consensus_deadline = core.join_deadline
        return
    core.stats.consensus_timeouts += 1
    silent = sorted(core.hearing.silent(core.proc, nodes) or nodes - core.consensus)
    core.log("notice", f"no agreement within the consensus timeout; giving up node {', '.join(map(str, silent))}")
    for nodeid in silent:
        untold.give_up(core, nodeid, core.suspicion.heard.get(nodeid, -inf))
    enter_gather(core, Cause(CauseKind.NO_ANSWER, tuple(silent)))
