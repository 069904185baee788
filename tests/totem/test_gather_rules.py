"""One node's reaction to joins, leaves, other rings and timeouts in each state (the chapter "Membership")."""

from dataclasses import replace
from itertools import product
from random import Random

import pytest

from totemd.ids import RingId
from totemd.limits import PROCESSOR_COUNT_MAX
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.effects import PersistRingSeq
from totemd.totem.membership import gather, last_will, stored_number
from totemd.totem.membership.state import State
from totemd.wire.packets import (
    FEATURE_LAST_WILL,
    JOIN_FRESH,
    JOIN_LEASE,
    JOIN_QUORATE,
    JOIN_UNILATERAL,
    JOIN_WAITS,
    CommitToken,
    Join,
    MergeDetect,
)
from worlds.scripted_membership import COMPLETE, NEW, commit_to, gathering, install, leased_node, node_in
from worlds.scripted_ring import BOTH, RING, START, TICK_S, ScriptedNode, mcast, subsets

STATES = (State.OPERATIONAL, State.GATHER, State.COMMIT, State.RECOVERY)
JOIN_S = 0.05


def join(sender, proc=(1, 2, 3), failed=(), seq=RING.seq, **fields):
    return Join(sender, sender, seq, tuple(proc), tuple(failed), **fields)


def leave(sender, proc=(1, 2), seq=RING.seq, *, is_will=False):
    return Join(0, sender, seq, tuple(proc), (sender,), FEATURE_LAST_WILL * is_will)


def view(node):
    return set(node.core.membership.proc), set(node.core.membership.failed)


def gathers(node, *packets):
    """Return whether the packets make the node enter GATHER, perhaps anew."""
    before = node.core.stats.gather_entered
    node.receive(*packets)
    return node.core.stats.gather_entered > before


@pytest.mark.parametrize("me", [1, 2, 4])
def test_views_merge_and_the_lowest_node_proposes_when_all_candidates_agree(me):
    random = Random(me)
    for _ in range(40):
        node = node_in(State.GATHER, 4, me)
        proc, failed = view(node)
        agreed = {me}
        changes = 1
        for _ in range(25):
            sender = random.choice([*node.peers, 5, 6])
            its_proc = (proc ^ {random.randint(1, 6)} if random.random() < 0.2 else proc) | {sender}
            its_failed = (failed ^ {random.randint(1, 6)} if random.random() < 0.2 else failed) & its_proc - {sender}
            waits = random.random() < 0.1
            clipped = random.random() < 0.1
            node.receive(join(sender, its_proc, its_failed, clipped=clipped, flags=JOIN_WAITS * waits))
            before = proc, failed
            if sender not in failed and me in its_failed:
                proc = proc | {sender}
                failed = failed | {sender}
            elif sender not in failed:
                proc = proc | its_proc
                failed = failed | its_failed if sender <= 4 else failed
            has_changed = (proc, failed) != before
            if has_changed:
                agreed = {me}
                changes += 1
            if waits and not clipped:
                agreed.discard(sender)
            elif (its_proc, its_failed) == (proc, failed) and not clipped:
                agreed.add(sender)
            told = [(set(packet.proc_list), set(packet.failed_list)) for packet in node.packets(Join)]
            assert told == [(proc, failed)] * has_changed
            proposes = proc - failed <= agreed and me == min(proc - failed)
            assert node.core.stats.commit_entered == proposes
            if proposes:
                assert set(node.core.membership.new_memb) == proc - failed
                break
            stats = node.core.stats
            assert {stats.gather_entered, stats.continuous_gather, stats.memb_join_tx} == {changes}
            assert sum(stats.gather_causes.values()) == changes


def test_a_join_ends_a_ring_or_an_attempt_only_if_it_is_current_or_dooms_the_attempt():
    views = [((1, 3), ()), ((1, 2, 3), ()), ((1, 2, 3, 5), ()), ((1, 2, 3), (1,)), ((1, 2, 3), (2,))]
    for state, sender, step, (proc, failed) in product(STATES, (3, 4), (-1, 0, 3, 4, 5), views):
        node = node_in(state)
        expected = {
            State.OPERATIONAL: 2 not in failed and (sender == 4 or step >= 0),
            State.GATHER: sender == 4 or 5 in proc or failed,
            State.COMMIT: sender == 3 and (step >= 4 or 5 in proc or (failed and step >= 0)),
            State.RECOVERY: sender == 3 and step >= 4,
        }
        assert gathers(node, join(sender, {sender, *proc}, failed, RING.seq + step)) == bool(expected[state])


def test_a_leave_counts_unless_it_is_from_an_outsider_or_an_earlier_incarnation():
    for state, sender, step, joined in product(STATES, (3, 4), (-1, 0, 3, 4), BOTH):
        if state is State.GATHER:
            continue
        node = node_in(state)
        if joined:
            node.core.membership.join_ring_seqs[3] = RING.seq
        counts = sender == 3 and step >= (0 if joined or state is State.OPERATIONAL else 4)
        assert gathers(node, leave(sender, seq=RING.seq + step)) == counts
        assert view(node) == ({1, 2, 3}, {3} if counts else set())
        is_noted = counts or (sender == 3 and state is not State.OPERATIONAL)
        assert node.core.membership.leavers == ({3} if is_noted else set())


def test_a_leave_that_lists_its_receiver_but_no_will_takes_along_the_members_that_it_omits():
    for state, listed, is_will in product(STATES[:2], subsets([1, 2, 4]), BOTH):
        node = node_in(state, 5)
        node.receive(leave(3, [*listed, 5], is_will=is_will))
        omitted = set() if is_will or 2 not in listed else {1, 4}.difference(listed)
        # Nodes that have committed meanwhile would ignore the old ring's number.
        (told,) = node.packets(Join)
        assert (set(told.failed_list), told.ring_seq) == ({3, *omitted}, NEW.seq if state is State.GATHER else RING.seq)
        node.wait(JOIN_S - TICK_S)
        for step, late in [(-1, {3, *omitted}), (0, {3} if is_will else omitted), (1, set())]:
            assert {peer for peer in node.peers if gather.is_late(node.core, peer, RING.seq + step)} == late
        node.wait(TICK_S)
        assert not any(gather.is_late(node.core, peer, 0) for peer in node.peers)


def test_a_unilateral_leave_omits_only_the_nodes_that_have_left_or_crashed():
    for is_unilateral in BOTH:
        node = leased_node(6)
        node.receive(leave(3, (1, 2, 4, 5, 6), seq=NEW.seq), leave(4, (1, 2, 5, 6), seq=NEW.seq + 4, is_will=True))
        gather.give_up(node.core, Cause(CauseKind.SILENT, (5,)), unilateral=is_unilateral)
        node.sent.clear()
        node.ring.leave(node.now)
        (told,) = node.packets(Join)
        assert set(told.proc_list) == ({1, 5, 6} if is_unilateral else {1, 6})


def test_packets_that_a_leave_has_overtaken_do_not_bring_its_node_back():
    packets = [join(3, (2, 3), seq=399), MergeDetect(3, 3, RingId(1, 399)), mcast(9, 3, ring=RING)]
    restarted = join(3, [3], seq=1)
    hearsay = [join(1, seq=NEW.seq), join(4, (3, 4), seq=NEW.seq)]
    for packet, wait_s in product([*packets, restarted, *hearsay], (JOIN_S - TICK_S, JOIN_S, 2 * JOIN_S)):
        node = ScriptedNode(me=2)
        node.receive(leave(3))
        node.receive(commit_to(node, {1: COMPLETE}))
        install(node)
        node.visit()
        node.wait(wait_s)
        node.receive(packet)
        assert (3 in gather.candidates(node.core)) == (wait_s >= JOIN_S or packet is restarted)


def test_a_leave_is_sent_three_times_unless_a_peer_has_answered_and_none_waits():
    answers = {
        "unaware": join,
        "aware": lambda peer: join(peer, failed=[2]),
        "ahead": lambda peer: join(peer, (1, 3)),
        "waiting": lambda peer: join(peer, failed=[2], flags=JOIN_WAITS),
        "leaving": leave,
    }
    for kinds in product(answers, repeat=2):
        node = ScriptedNode(me=2)
        ended = []
        node.ring.leave(node.now, lambda node=node, ended=ended: ended.append(node.now - START))
        node.receive(mcast(1), *[answers[kind](peer) for kind, peer in zip(kinds, node.peers, strict=True)])
        node.wait(1)
        if {"unaware", "waiting"}.isdisjoint(kinds):
            expected = [0, 0]
        elif "waiting" not in kinds and {"aware", "ahead"}.intersection(kinds):
            expected = [0, 0.01]
        else:
            expected = [0, 0.01, 0.03, 0.07]
        assert [sent.after_s for sent in node.sent] + ended == pytest.approx(expected)
        assert set(node.packets(object)) == {leave(2, (1, 3), NEW.seq)}


def test_a_will_counts_once_and_only_for_the_last_incarnation_of_a_known_node():
    for sender, joined, first, second in product((3, 4), BOTH, *[(0, 399, 400, 401)] * 2):
        node = node_in(State.GATHER)
        node.receive(*[join(3)] * joined)
        least = 400 if joined else 0
        counted = [last_will.counts(node.core, leave(sender, seq=seq, is_will=True)) for seq in (first, second)]
        assert counted == [sender == 3 and first >= least, sender == 3 and second >= max(least, first + 1)]


def test_a_node_without_quorum_adopts_an_outsiders_verdicts_only_from_a_quorate_ring():
    for flags in (0, JOIN_FRESH, JOIN_QUORATE):
        node = node_in(State.GATHER)
        node.receive(join(4, (3, 4), [3], flags=flags))
        assert view(node) == ({1, 2, 3, 4}, {3} if flags == JOIN_QUORATE else set())


def test_a_verdict_is_ignored_for_a_while_if_its_sender_has_since_installed_a_ring():
    for step, wait_s in product((-1, 0, 1), (JOIN_S - TICK_S, JOIN_S, 2 * JOIN_S)):
        node = node_in(State.GATHER)
        for seq, after_s in [(496, 0.01), (500, 0.01), (500, 0), (499, wait_s)]:
            node.receive(MergeDetect(3, 3, RingId(3, seq)))
            node.wait(after_s)
        assert gathers(node, join(3, failed=[2], seq=500 + step)) == (step >= 0 or wait_s >= JOIN_S)


def test_another_ring_is_met_unless_its_packet_is_old_or_a_ring_is_being_installed():
    for state, sender, step, is_barred in product(STATES, (3, 4), (-1, 0, 1), BOTH):
        node = node_in(state)
        node.core.membership.barred = frozenset([sender] * is_barred)
        is_news = {State.OPERATIONAL: sender == 4 or step >= 0, State.GATHER: sender == 4}.get(state, False)
        assert not gathers(node, MergeDetect(1, 1, node.ring.ring))
        assert gathers(node, MergeDetect(sender, sender, RingId(3, RING.seq + step))) == (is_news and not is_barred)
        assert node.core.stats.memb_merge_detect_rx == 2


def test_only_the_representative_of_an_idle_ring_announces_it():
    for me, is_busy in product((1, 2), BOTH):
        node = ScriptedNode(me=me, capable=False)
        for _ in range(4):
            node.send(is_busy)
            node.visit(seq=node.core.ordering.high + is_busy)
            node.wait(0.125)
        expected = [0.2, 0.45] if me == 1 and not is_busy else []
        assert [sent.after_s for sent in node.take(MergeDetect)] == pytest.approx(expected)
        assert node.core.stats.memb_merge_detect_tx == len(expected)
        assert node.core.stats.memb_merge_detect_rx == 0


def test_the_first_join_gives_the_cause():
    for packet, cause in [
        (leave(3), Cause(CauseKind.LEFT, (3,))),
        (leave(3, is_will=True), Cause(CauseKind.CRASHED, (3,))),
        (join(2), Cause(CauseKind.OWN_JOIN, (2,))),
        (join(4, [4]), Cause(CauseKind.JOINS, (4,))),
        (join(3, failed=[3]), Cause(CauseKind.HEARS_NOTHING, (3,))),
        (join(1), Cause(CauseKind.RENEWS, (1,))),
        (join(1, failed=[3]), Cause(CauseKind.MEMBER_LOST_NODES, (3,), (1,))),
    ]:
        node = ScriptedNode(me=2)
        node.receive(packet, join(5, [5]))
        assert node.core.membership.cause == cause
        assert node.core.stats.memb_join_rx == 2 + node.core.stats.memb_join_tx


def test_joins_are_spread_and_slow_down_in_large_rings_and_on_late_daemons():
    for nodes, spread_s, is_late in product((7, 8, 16), (0, 0.02), BOTH):
        node = ScriptedNode(nodes, me=2, send_join_timeout_s=spread_s)
        node.core.detector.timing.backs_off = is_late
        node.ring.gather_again(Cause(CauseKind.REQUESTED), node.now)
        node.wait(0.5)
        interval_s = min(JOIN_S * (1 + nodes // 8) * (8 if is_late else 1), 3.6 / 8)
        assert [sent.after_s for sent in node.take(Join)[:2]] == pytest.approx(
            [spread_s / 2, spread_s / 2 + interval_s]
        )


def test_a_lost_token_leads_to_gather_from_each_state():
    for state in (State.OPERATIONAL, State.COMMIT, State.RECOVERY):
        node = node_in(state)
        node.visit()
        node.wait(3 - TICK_S)
        assert node.ring.state is state
        node.wait(TICK_S)
        assert node.ring.state is State.GATHER
        lost = [getattr(node.core.stats, f"{other.value}_token_lost") for other in STATES]
        assert lost == [other is state for other in STATES]
        if state is State.OPERATIONAL:
            assert node.core.membership.cause == Cause(CauseKind.TOKEN_LOST, (), (3000,))


def test_nodes_fail_that_do_not_agree_in_time_or_not_again_when_the_proposal_is_lost():
    everybody = (1, 2, 3, 4)
    for agreeing, is_second_round in product(subsets([3, 4]), BOTH):
        node = node_in(State.GATHER, 4, join_timeout_s=0.5)
        if is_second_round:
            node.receive(*[join(peer, everybody) for peer in node.peers])
            node.wait(3.6)
        node.receive(*[join(peer, everybody) for peer in (1, *agreeing)])
        node.wait((3 if is_second_round else 3.6) - TICK_S)
        stats = node.core.stats
        assert stats.gather_entered == 1
        node.wait(2 * TICK_S)
        silent = {3, 4}.difference(agreeing)
        assert view(node) == (set(everybody), silent)
        assert (stats.consensus_timeouts, stats.gather_token_lost) == (bool(silent), is_second_round)
        assert stats.gather_entered == (2 if silent or is_second_round else 1)


def test_a_node_that_fails_to_receive_forms_one_ring_alone_once_the_others_agree():
    node = ScriptedNode(me=2)
    gather.fail_to_receive(node.core)
    node.wait(0)
    assert view(node) == ({1, 2, 3}, {2})
    node.receive(join(1, failed=[2]), join(3, failed=[2]))
    assert (node.ring.members, node.core.membership.failures_to_receive) == ((2,), 1)
    node.receive(join(3, (2, 3), seq=NEW.seq))
    assert [token.members for token in node.packets(CommitToken)] == [(2, 3)]


def test_excluding_a_member_restarts_an_attempt_but_ends_no_ring():
    for state, excluded in product(STATES, subsets([3, 4])):
        node = node_in(state)
        before = node.core.stats.gather_entered
        node.ring.exclude(excluded, node.now)
        assert view(node) == ({1, 2, 3}.difference(excluded), set())
        assert node.core.stats.gather_entered - before == (3 in excluded and state is not State.OPERATIONAL)
        node.ring.exclude([], node.now)
        assert (3 in node.core.membership.proc) == (3 not in excluded or state is State.OPERATIONAL)


def test_joins_tell_of_a_lease_a_fresh_start_and_a_verdict_without_a_majority():
    shown = JOIN_LEASE | JOIN_FRESH | JOIN_UNILATERAL
    for verdicts in product(BOTH, BOTH):
        nodes = [ScriptedNode(4, 2), ScriptedNode(4, 2, silence_s=1.0), leased_node(4)]
        for node, flags in zip(nodes, (0, JOIN_LEASE | JOIN_FRESH, JOIN_LEASE), strict=True):
            for nodeid, unilateral in zip((3, 4), verdicts, strict=True):
                gather.give_up(node.core, Cause(CauseKind.NO_ANSWER, (nodeid,)), unilateral=unilateral)
                node.wait(0)
            assert node.packets(Join)[-1].flags & shown == flags | (JOIN_UNILATERAL if flags and any(verdicts) else 0)
    for flags in (0, JOIN_UNILATERAL):
        node = leased_node()
        node.receive(join(3, failed=[2], seq=NEW.seq, flags=JOIN_LEASE | flags))
        assert node.packets(Join)[-1].flags & JOIN_UNILATERAL == JOIN_UNILATERAL - flags


def test_a_ring_has_a_lease_only_if_each_members_last_join_offers_one():
    for offers in product(BOTH, BOTH):
        node = node_in(State.GATHER, me=1, silence_s=1.0)
        node.receive(*[join(2, flags=JOIN_LEASE * offer) for offer in offers], join(3, flags=JOIN_LEASE))
        assert [bool(token.leases) for token in node.packets(CommitToken)] == [offers[-1]]


def test_absurd_ring_numbers_are_ignored():
    node = node_in(State.GATHER)
    limit = (1 << 48) + (1 << 32)
    for newcomer in (4, 5):
        assert [gathers(node, join(newcomer, [newcomer], seq=limit + step)) for step in (1, 0, -1)] == [
            False,
            False,
            True,
        ]
        limit += (1 << 32) - 1


def test_what_is_remembered_of_strangers_is_bounded():
    node = ScriptedNode(me=2)
    membership = node.core.membership
    membership.settled = False
    strangers = range(10, 12 + PROCESSOR_COUNT_MAX)
    for nodeid in strangers:
        node.receive(join(nodeid, [nodeid]), MergeDetect(nodeid, nodeid, RingId(nodeid, 4)))
    gathering(node).receive(join(3, strangers), *[leave(nodeid + 1000, ()) for nodeid in strangers])
    for name in ("newcomers", "installed_seqs", "without_lease", "proc", "farewells", "join_ring_seqs"):
        assert len(getattr(membership, name)) == PROCESSOR_COUNT_MAX, name


def test_ring_numbers_are_reserved_ahead_and_a_proposal_beyond_them_waits_for_the_disk():
    def writes(node):
        return [(effect.seq, effect.ahead) for effect in node.effects if isinstance(effect, PersistRingSeq)]

    reserved = RING.seq + 2048
    for left in (511, 512, 513):
        node = ScriptedNode(me=2)
        stored_number.begin(node.core)
        node.receive(join(3, seq=reserved - left))
        assert writes(node) == [(reserved, True), *[(reserved - left + 1024, True)] * (left < 512)]
    for beyond, others in product((-1, 0, 1), ([1], [1, 3])):
        node = ScriptedNode(me=2)
        stored_number.begin(node.core)
        seq = reserved + beyond
        node.receive(commit_to(node, dict.fromkeys(others, COMPLETE), replace(NEW, seq=seq)))
        assert writes(node)[1:] == [(seq + 1024, False)] * (beyond > 0)
        install(node)
        assert node.core.membership.stored.durable == seq + (1024 if 3 in others else 2048)
