"""What a replica tells the others, and when. Most faults here would only delay a write, or add traffic."""

from copy import deepcopy

import pytest
from replica_group import Member
from test_files_many_stores import Counted
from test_files_replica_set import counted, started, take_votes

from totemd.files.core.effects import LogMessage
from totemd.files.core.messages import Begin, CommitPoint, Poll, Position, Progress, Submitted
from totemd.files.core.operations import Withdraw
from totemd.files.core.pending import GATHER_S, SLOW_S, Writer
from totemd.files.core.reads.committed import LOCKS
from totemd.files.core.replica import OPERATION_VERSIONS_MAX, ROUND_TIMEOUT_S
from totemd.files.core.witness import WitnessVote
from totemd.wire.epochs import epoch_end
from totemd.wire.witness import StoreView


@pytest.mark.parametrize("count", [2, 3, 5])
def test_all_replicas_learn_without_a_timer_that_a_round_is_committed(count):
    group = started(count)
    group.part(group.listed)
    group.settle()
    assert {one.replica.committed for one in group.members.values()} == {group[1].replica.state.version}


@pytest.mark.parametrize("writers", [1, 3, 4])
def test_without_summaries_many_waiting_writers_get_one_multicast_instead_of_unicasts(writers, monkeypatch):
    # A witness rules out summaries among any number of stores.
    monkeypatch.setattr("totemd.files.core.round.FEW_STORES", 9)
    group = started(9)
    group[9].disk_stands = True
    for nodeid in range(9 - writers, 9):
        group[nodeid].put("/a")
    group.settle()
    group.order.clear()
    group[9].disk_stands = False
    group.settle()
    assert bool(group.said(Progress)) == (writers > 3)


@pytest.mark.parametrize(("cause", "size"), [("time", 1), ("answers", 1), ("urgency", 2), ("company", 6)])
def test_a_small_batch_behind_many_unanswered_writes_waits_to_grow(cause, size):
    group = Counted(3)
    group[2].stands = True
    for _ in range(6):
        group[1].put("/a")
    group.settle()
    group.order.clear()
    group[1].put("/b")
    group.settle()
    assert not group.said(Submitted)
    if cause == "answers":
        group[2].stands = False
    elif cause == "urgency":
        group[1].replica.submit(Withdraw(0, "barrier"), group.now, 10, Writer(1, is_urgent=True))
    elif cause == "company":
        for _ in range(5):
            group[1].put("/b")
    group.settle(GATHER_S if cause == "time" else 0)
    assert [len(batch.operations) for batch in group.said(Submitted)] == [size]


def test_a_writer_announces_a_commit_that_it_learns_from_a_poll():
    group = started(3)
    group[2].stands = group[3].stands = True
    group[1].put("/a")
    group.settle()
    version = group[1].replica.state.version
    group.say(2, Position(group.said(Begin)[-1].round, group[1].me, 0, 0, version, False))
    group.settle()
    assert [point.version for point in group.said(CommitPoint)] == [version]


def test_a_poll_is_multicast_only_after_unicasts_have_failed():
    group = started(3)
    group[2].stands = group[3].stands = True
    group[1].replica.read(LOCKS, group.now, 10.0)
    group.settle(0.1)
    assert not group.said(Poll)
    group.settle(0.2)
    assert group.said(Poll)


@pytest.mark.parametrize("share", [0.3, 0.8])
def test_the_timeout_of_another_write_does_not_prolong_the_wait_for_a_stalled_replica(share):
    group = started(3)
    group[3].stands = True
    number = group[1].put("/a")
    group[1].put("/b", timeout_s=share * SLOW_S)
    group.settle(0.9 * SLOW_S)
    assert number not in group[1].answers
    group.settle(0.2 * SLOW_S)
    assert group[1].answers[number].code == ""


@pytest.mark.parametrize("late_s", [0.0, 0.001, 0.2])
def test_a_late_timer_still_leaves_out_a_silent_store(late_s):
    group = started(3)
    group[3].stands = True
    group.part(group.listed)
    group.settle()
    group.now += ROUND_TIMEOUT_S + late_s
    for _ in range(200):
        group.step()
    group.check_alike(1, 2)


def test_a_stalled_replica_does_not_make_another_one_spare():
    group = started(3)
    group[3].stands = True
    group[1].put("/a")
    group.settle(2 * SLOW_S)
    take_votes(group, {2}, known_to=[1])
    assert counted(group, 1) == {1, 2, 3}


def test_each_other_store_logs_once_that_a_replica_has_lost_writes(monkeypatch):
    logged, emit = [], Member.emit

    def listen(member, effect):
        if isinstance(effect, LogMessage) and "has lost writes" in effect.text:
            logged.append((member.nodeid, "node 3" in effect.text))
        emit(member, effect)

    monkeypatch.setattr(Member, "emit", listen)
    group = started(3)
    snapshot = deepcopy(group[3].disk)
    group[1].put("/a")
    group.settle(1)
    group.end(3)
    group.start(3, disk=snapshot)
    group.settle(2)
    assert sorted(logged) == [(1, True), (2, True)]


@pytest.mark.parametrize("spare", [-1, 0, 1, 2, 500])
def test_all_replicas_stop_where_the_largest_operation_would_leave_the_epoch(spare):
    """FIL-32. The third replica applies the operations after its state transfer."""
    group = started(3)
    group.end(3)
    group[1].put("/missed")
    group.settle(1)
    group.start(3)
    while not group[3].replica.behind:
        assert group.step()
    group[3].stands = True
    group.settle()
    epoch = group[1].replica.state.version
    for member in group.members.values():

        def skip_ahead(*arguments, apply=member.replica.state.apply, state=member.replica.state):
            if state.version == epoch:
                state.version = epoch_end(epoch) - 2 - OPERATION_VERSIONS_MAX - spare
            return apply(*arguments)

        member.replica.state.apply = skip_ahead
    group[1].put("/first")
    number = group[1].put("/second")
    group.settle()
    group[3].stands = False
    group.settle(0.5)
    group.check_alike(1, 2, 3)
    assert (group[1].answers[number].version < epoch_end(epoch)) == (spare > 0)


def test_a_witness_that_knows_the_files_is_not_ready_before_the_replicas_are():
    vote = WitnessVote(b"life")
    vote.replied(StoreView(b"w" * 16, b"files"), b"files", 0.0)
    assert vote.status == "pending"


def test_writes_wait_again_for_a_slow_replica_that_has_recovered():
    group = started(3)
    for _ in range(2):
        group[3].stands = True
        number = group[1].put("/a")
        group.settle(0.5 * SLOW_S)
        assert number not in group[1].answers
        group.settle(SLOW_S)
        assert group[1].answers[number].code == ""
        group[3].stands = False
        group.settle(1)


@pytest.mark.parametrize("writer", [1, 2, 3])
def test_a_writer_without_a_vote_is_answered_without_a_timer(writer):
    group = started(3)
    take_votes(group, {writer})
    # Start the count anew, so that no acknowledgement is dropped.
    group.whispers = 0
    number = group[writer].put("/a")
    group.settle()
    assert group[writer].answers[number].code == ""
