"""One node's way from GATHER to a new ring, compared with the chapters "Membership" and "Recovery"."""

from dataclasses import replace
from itertools import product
from math import inf
from random import Random

import pytest

from totemd.ids import RingId
from totemd.totem.capabilities import TOTEMD
from totemd.totem.membership import commit, recovery
from totemd.totem.membership.state import State
from totemd.totem.records import MemberRecord
from totemd.wire.packets import (
    GUARANTEE_AGREED,
    GUARANTEE_APPOINTMENT,
    GUARANTEE_SAFE,
    LEASE_WITHHELD,
    CommitEntry,
    CommitToken,
    Join,
    Mcast,
    OrfToken,
    encode_submission,
    unwrap,
)
from totemd.wire.sequencing import Submission
from worlds.scripted_membership import (
    COMPLETE,
    EMPTY,
    FOREIGN,
    NEW,
    STRANGER,
    commit_to,
    gathering,
    install,
    proposal,
    recover,
)
from worlds.scripted_ring import BOTH, OTHER_RINGS, RING, ScriptedNode, mcast, submission, subsets


def test_the_representative_proposes_the_live_nodes_and_sends_one_first_token():
    for has_leases in BOTH:
        node = gathering(ScriptedNode(4, silence_s=1.0), failed=[3])
        node.core.membership.without_lease = {3} if has_leases else {4}
        commit.propose(node.core)
        leases = node.sent[0].packet.leases
        assert [lease & ~LEASE_WITHHELD for lease in leases] == [1000, 0, 0] * has_leases
        assert node.packets(CommitToken) == [CommitToken(1, 1, NEW, 1, (1, 2, 4), (COMPLETE, EMPTY, EMPTY), leases)]
        node.wait(0.2)
        assert [sent.after_s for sent in node.take(CommitToken)] == pytest.approx([0.028, 0.084, 0.196] * has_leases)
    for me in (1, 2):
        node = ScriptedNode(2, me)
        token = commit_to(node, {3 - me: COMPLETE})
        node.receive(token, token, *[replace(token, token_seq=13, ring=ring) for ring in (RING, RingId(1, 999))])
        assert node.packets(object) == [replace(token, sender=me, token_seq=12)]
        node.receive(*[replace(token, token_seq=13)] * 2)
        assert node.packets(object) == [OrfToken(1, 0, 0, 0, 0xFFFFFFFF, 1, NEW, 0, 0, 1, ())] * (me == 1)
        stats = node.core.stats
        assert (stats.commit_entered, stats.recovery_entered, stats.memb_commit_token_tx) == (1, 1, 2)


def test_only_a_newer_ring_of_exactly_the_live_nodes_is_accepted_and_a_wrong_one_is_refused_once():
    for others, step in product(subsets([3, 4, 5]), (-4, 0, 1, 8)):
        node = gathering(ScriptedNode(4, me=2), failed=[4])
        token = proposal(node, dict.fromkeys([1, *others], COMPLETE), RingId(1, RING.seq + step))
        node.receive(*[replace(token, memb_index=index) for index in (0, 2, 3, 9)])
        node.receive(*[replace(token, ring=replace(token.ring, rep=rep)) for rep in (0, 2)])
        assert not node.sent
        node.receive(token)
        node.receive(token)
        assert (node.ring.state is State.COMMIT) == (step > 0 and others == [3])
        assert len(node.take(Join)) == (step > 0 and (3 not in others or 4 in others))


def test_the_commit_token_marks_who_lacks_messages_of_the_same_old_ring():
    earlier = [STRANGER, CommitEntry(FOREIGN, 0, 0, 1), *[CommitEntry(RING, aru, 1, 1) for aru in (1, 2, 3)]]
    for first, second, has_gap in product(earlier, earlier, BOTH):
        node = ScriptedNode(4, me=3)
        node.receive(mcast(1), mcast(2, 1, GUARANTEE_SAFE), *[mcast(4)] * has_gap)
        gathering(node).receive(proposal(node, {1: first, 2: second, 4: COMPLETE}))
        entries = [first, second, CommitEntry(RING, 2, 1, int(not has_gap))]
        best = max(entry.aru for entry in entries if entry.ring == RING)
        marked = [
            replace(entry, received_flg=0) if entry.ring == RING and entry.aru < best else entry for entry in entries
        ]
        assert node.packets(CommitToken) == [CommitToken(3, 8, NEW, 3, (1, 2, 3, 4), (*marked, EMPTY))]


def test_each_member_fills_in_its_failure_timeout_and_all_must_have_one():
    for me, silence_s in product((1, 2, 3, 4), (0.0, 1.5)):
        node = ScriptedNode(4, me, silence_s=silence_s)
        leases = [700, 800 | LEASE_WITHHELD, 900, 1000]
        token = commit_to(node, dict.fromkeys(node.peers, COMPLETE), leases=tuple(leases))
        leases[me - 1] = 1500
        assert list(token.leases) == (leases if silence_s else [])
    assert commit.timeouts_of(token) == (0.7, 0.8, 0.9, 1.5)
    assert commit.timeouts_of(replace(token, leases=(700, 0, 900, 1000))) == ()
    node.receive(token)
    assert node.core.membership.recovery.withheld == (2,)


def test_recovery_begins_only_with_the_complete_token_and_a_newer_proposal_replaces_it():
    others = {1: COMPLETE, 3: COMPLETE}
    for step, leases, last in product((-1, 0, 4), ((), (900, 0, 0)), (3, 4)):
        node = ScriptedNode(me=2)
        token = commit_to(node, others)
        changed = [replace(COMPLETE, ring=FOREIGN), replace(COMPLETE, aru=1), replace(COMPLETE, high_delivered=1)]
        node.receive(*[replace(token, entries=(COMPLETE, entry, COMPLETE)) for entry in changed])
        node.receive(*[replace(token, memb_index=index) for index in (2, 4)])
        node.receive(
            *[replace(token, members=members) for members in [(0, 2, 3), (1, 2, 4)]], replace(token, ring=RING)
        )
        ring = RingId(1, NEW.seq + step)
        node.receive(proposal(node, {1: COMPLETE, last: COMPLETE}, ring, leases))
        assert (node.ring.state, node.ring.ring) == (State.COMMIT, ring if step > 0 and leases and last == 3 else NEW)


def test_a_node_resends_what_a_companion_may_lack_and_nobody_has_resent_and_then_its_submissions():
    for aru, third, resent in product(range(1, 5), (STRANGER, CommitEntry(RING, 4, 4, 1)), subsets([2, 4])):
        node = ScriptedNode(me=2, sequencer=3)
        node.receive(*map(mcast, (2, 3, 4)))
        node.send(2)
        pending = node.packets(Submission)
        node.receive(commit_to(node, {1: CommitEntry(RING, aru, aru, 1), 3: third}))
        for message in [*map(mcast, resent), mcast(3, ring=FOREIGN)]:
            recover(node, 3, message.raw)
        install(node)
        assert node.core.sequencing.deadline == inf
        inner = [packet for packet in map(unwrap, node.packets(Mcast)) if packet.ring == RING]
        assert inner == [mcast(seq) for seq in range(aru + 1, 5) if seq not in resent] + pending
        assert node.delivered == [b"2", b"3", b"4", b"\0", b"\0"]


def test_rotations_are_counted_exactly_as_specified():
    random = Random(0)
    installations = 0
    for _ in range(60):
        node = ScriptedNode(2, me=2)
        node.receive(commit_to(node, {1: COMPLETE}))
        state = node.core.membership.recovery
        state.introducing.clear()
        has_set = False
        node.core.membership.received_flg = has_received = False
        calm = []
        seq = 0
        for _ in range(30):
            unsent = random.random() < 0.1
            arriving = int(has_set or random.random() < 0.1)
            seq += random.randrange(2)
            aru = seq - random.randrange(3)
            node.core.ordering.aru = aru
            state.submissions = [b""] * unsent
            flag = int(unsent or (arriving and not has_set))
            has_set = unsent and (has_set or not arriving)
            calm = [] if flag else [*calm, (seq, aru)]
            installs = len(calm) >= 4 and all(aru >= calm[1][0] for _, aru in calm[-2:])
            assert recovery.count_rotations(node.core, arriving, seq, aru) == (flag, installs)
            has_received |= len(calm) >= 2 and aru >= calm[1][0]
            assert node.core.membership.received_flg == has_received
            if installs:
                installations += 1
                break
    assert installations > 40


def test_a_recovery_without_progress_for_two_token_timeouts_is_abandoned():
    node = ScriptedNode(2, me=2)
    node.receive(commit_to(node, {1: COMPLETE}))
    node.visit()
    for seconds in range(8):
        assert bool(node.visit(retrans_flg=1)) == (seconds <= 6)
        node.wait(1)


def story(node):
    words = {
        "packet_delivered": lambda _, payload: int(payload),
        "members_departing": lambda left: left,
        "membership_changed": lambda change: change.kind.value,
    }
    return [words[name](*arguments) for name, arguments in node.calls if name in words]


@pytest.mark.parametrize("is_interrupted", BOTH, ids=["at once", "after an aborted recovery"])
def test_old_messages_and_submissions_are_delivered_around_the_transitional_configuration(is_interrupted):
    """Nodes 1 and 2 are half of the old ring. Node 3 returns from another one, and node 4 is gone."""
    random = Random(is_interrupted)
    guarantees = (GUARANTEE_AGREED, GUARANTEE_AGREED, GUARANTEE_SAFE, GUARANTEE_APPOINTMENT)
    for _ in range(80):
        node = ScriptedNode(4, me=2)
        old = [mcast(seq, random.choice((1, 1, 3, 4)), random.choice(guarantees), number=seq) for seq in range(1, 8)]
        own = [message for message in old if random.random() < 0.6]
        recovered = [message for message in old if random.random() < 0.6]
        pending = [submission(1, seq, 100 + seq) for seq in range(1, 9) if random.random() < 0.3]
        node.receive(*own[:2])
        gathering(node).receive(*own[2:])
        # Neither what this node knows alone nor a delivery by corosync or in another ring moves the change.
        node.core.ordering.safe_up_to = random.randint(0, node.core.ordering.aru)
        runs_totemd = random.choice(BOTH)
        records = {nodeid: MemberRecord(frozenset({TOTEMD}), {}) for nodeid in (1, 2, 3, 4)}
        node.core.records.install(records if runs_totemd else records | {1: MemberRecord(frozenset(), {})})
        entries = {1: replace(COMPLETE, high_delivered=random.randint(0, 7)), 3: replace(STRANGER, high_delivered=7)}
        stable = entries[1].high_delivered if runs_totemd else 0
        delivered = node.core.ordering.high_delivered
        node.receive(commit_to(node, entries))
        for message in [*recovered, *[mcast(8, ring=ring) for ring in OTHER_RINGS]]:
            recover(node, 1, message.raw)
        if is_interrupted:
            node.visit()
            node.receive(commit_to(node, entries, RingId(1, NEW.seq + 4)))
        for packet in reversed(pending):
            recover(node, 1, encode_submission(packet))
        for carrier, sender in [(3, 3), (3, 1), (1, 2)]:
            recover(node, carrier, encode_submission(submission(sender, 50, 50)))
        recover(node, 1, b"no packet")
        node.visit()
        # A member that has installed the ring sooner may already send.
        node.receive(mcast(node.core.ordering.high + 1, payload=b"999", ring=node.ring.ring))
        for _ in range(3):
            node.visit()

        known = [message for message in old if message in own + recovered]
        gap = min(set(range(1, 9)) - {message.seq for message in known})
        unsafe = [message.seq for message in known if message.guarantee == GUARANTEE_SAFE and message.seq > stable]
        change = min([gap, *unsafe])
        senders = {message.seq: message.sender for message in known if message.guarantee != GUARANTEE_APPOINTMENT}
        unplaced = [packet.index for packet in pending if packet.index >= gap or senders.get(packet.index) != 1]
        assert story(node) == [
            *[seq for seq in senders if seq < change and seq <= max(stable, delivered)],
            (3, 4),
            *[seq for seq in senders if max(stable, delivered) < seq < change],
            "transitional",
            *[seq for seq in senders if change <= seq < gap],
            *[100 + index for index in unplaced],
            *[seq for seq in senders if seq > gap and senders[seq] == 1 and seq not in unplaced],
            "regular",
            999,
        ]


def test_the_configurations_name_who_stays_leaves_and_joins_in_every_merge():
    for origins in product((COMPLETE, STRANGER), *[(COMPLETE, STRANGER, None)] * 2):
        node = ScriptedNode(4, me=2)
        entries = {nodeid: entry for nodeid, entry in zip(node.peers, origins, strict=True) if entry}
        node.receive(commit_to(node, entries))
        install(node)
        transitional, regular = [arguments[0] for name, arguments in node.calls if name == "membership_changed"]
        joined = tuple(nodeid for nodeid in entries if entries[nodeid] is STRANGER)
        stayed = tuple(sorted({2, *entries}.difference(joined)))
        assert (transitional.members, set(transitional.left)) == (stayed, {1, 2, 3, 4}.difference(stayed))
        assert (regular.members, regular.joined) == (tuple(sorted(stayed + joined)), joined)
        assert regular.largest_part == max(stayed, joined, key=lambda part: (len(part), 1 in part))
        assert (node.core.stats.operational_entered, node.core.stats.continuous_gather) == (1, 0)
        assert node.ring.corosync_may_be_recovering
        node.core.check()


def test_nothing_follows_the_message_that_stops_the_node():
    whole = [1, 2, 3, 4, "transitional", 5, 6]
    for last in range(1, 7):
        node = ScriptedNode(2, me=2)

        def deliver(sender, payload, node=node, last=last):
            ScriptedNode.packet_delivered(node, sender, payload)
            if int(payload) == last:
                node.ring.abandon()

        node.packet_delivered = deliver
        node.receive(mcast(6), mcast(5, 1, GUARANTEE_SAFE), mcast(4), mcast(2), mcast(1))
        if last > 2:
            node.receive(commit_to(node, {1: COMPLETE}))
            recover(node, 1, mcast(3).raw)
            assert [bool(node.visit()) for _ in range(5)] == [True, True, True, True, False]
        assert story(node) == whole[: whole.index(last) + 1]


def test_the_token_does_not_wait_for_the_installation():
    node = ScriptedNode(2, me=2)
    node.receive(commit_to(node, {1: COMPLETE}))
    before = node.core.stats.orf_token_tx
    forwarded = []
    node.membership_changed = lambda change: forwarded.append(node.core.stats.orf_token_tx - before)
    for _ in range(4):
        node.visit()
    assert forwarded == [4, 4]


def test_a_recovery_requests_lost_messages_by_the_token_and_keeps_to_the_congestion_window():
    node = ScriptedNode(2, me=2, sequencer=1, miss_count_const_visits=1)
    node.visit()
    node.receive(*[mcast(seq, payload=bytes(910)) for seq in range(2, 40)])
    node.receive(commit_to(node, {1: COMPLETE}))
    assert node.visit(seq=1).rtr_list == ((NEW, 1),)
    sizes = [len(message.raw) for message in node.packets(Mcast)]
    assert sum(sizes[:-1]) < 12_000 <= sum(sizes) == node.core.traffic.own_bytes
