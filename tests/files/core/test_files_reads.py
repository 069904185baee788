"""Readers see committed state only, and miss no write that has returned."""

from collections import deque
from random import Random

import pytest
from replica_group import Group
from test_files_witness import Pair

from totemd.files.core.effects import Store
from totemd.files.core.entry import ROOT
from totemd.files.core.errors import FileError
from totemd.files.core.messages import CommitPoint
from totemd.files.core.reads import committed
from totemd.files.core.reads.committed import ANY_DEPTH, CommittedView, Scope, scope_of
from totemd.files.core.reads.waiting import PLAIN_WAIT_S
from totemd.wire.epochs import next_epoch
from worlds.file_steps import draw_operation, new_state, shown

LIFE = b"12345678"


def apply(random, state, view):
    _, changes = state.apply(LIFE, state.count + 1, 0, draw_operation(random, state))
    view.applied(changes)


@pytest.mark.parametrize("changes", [60, pytest.param(400, marks=[pytest.mark.slow, pytest.mark.gate])])
@pytest.mark.parametrize("queued_bytes_max", [9000, committed.QUEUED_BYTES_MAX])
def test_the_view_always_equals_the_state_at_its_version(queued_bytes_max, changes):
    random, state = Random(queued_bytes_max), new_state()
    view = CommittedView(state)
    view.queued_bytes_max = queued_bytes_max
    past = {state.version: shown(view)}

    def check(_=None):
        assert shown(view) == past[view.version]

    for _ in range(changes):
        apply(random, state, view)
        past[state.version] = shown(CommittedView(state))
        view.commit(random.choice(list(past)[-12:]), check)
        check()
        assert shown(CommittedView(state, view.overlay_for(state.version))) == past[view.version]
    view.commit(state.version, check)
    assert view.version == state.version


@pytest.mark.parametrize(("queued_bytes_max", "reads"), [(3000, 100), (committed.QUEUED_BYTES_MAX, 1000)])
def test_a_change_that_alters_a_read_is_within_its_scope(queued_bytes_max, reads):
    random, state = Random(0), new_state()
    view = CommittedView(state)
    view.queued_bytes_max = queued_bytes_max
    for _ in range(reads):
        check_scope(random, state, view)


def check_scope(random, state, view):
    view.commit(state.version, lambda _: None)
    path = "".join(f"/{name}" for name in random.choices("abc", k=random.randint(0, 2)))
    entry, depth, by_ident = view.tree.find(path), random.choice((1, 2, ANY_DEPTH)), random.random() < 0.5
    target = entry.ident if entry and by_ident else path
    scope = scope_of(target, None, depth)
    if path and not by_ident:
        directory, _, name = path.rpartition("/")
        assert scope_of(directory, name, depth) == scope

    def read(tree):
        top = tree.get(target) if isinstance(target, int) else tree.find(target)
        below = () if top is None else tree.below(top)
        return [(tree.path_of(one), one) for one in below if len(tree.names_of(one)) < len(tree.names_of(top)) + depth]

    for _ in range(4):
        apply(random, state, view)
    view.commit(view.newest_change(scope, state.version, with_own=True), lambda _: None)
    assert read(view.tree) == read(state.tree)


def begin_read(member, path="/a", timeout_s=None):
    return member.replica.read(Scope(ROOT, path, 1), member.group.now, timeout_s)


def content(member, path="/a"):
    entry = member.replica.reads.view.tree.find(path)
    return entry and entry.data


def started(count=3):
    group = Group(count)
    group.settle(1)
    group[1].put("/a", b"old")
    group.settle(1)
    return group


def test_a_write_on_a_node_that_is_cut_off_is_never_shown():
    group = started()
    group.cut([1], [2, 3])
    group[1].put("/a", b"undone")
    group.settle(0.1)
    assert group[1].replica.state.tree.find("/a").data == b"undone"
    assert (begin_read(group[1]), content(group[1])) == (0, b"old")
    group.part([1], [2, 3])
    group.settle(2)
    group.part([1, 2, 3])
    group.settle(2)
    group.check_alike(1, 2, 3)
    assert (content(group[1]), len(group[1].events)) == (b"old", 1)


@pytest.mark.parametrize("count", [2, 3, 4, 5])
def test_a_write_that_has_returned_is_read_everywhere(count):
    group = started(count)
    number = group[1].put("/a", b"new")
    while number not in group[1].answers:
        assert group.step() or group.settle(0.02) is None
    waiting = {member: begin_read(member) for member in group.members.values()}
    assert all(read or content(member) == b"new" for member, read in waiting.items())
    assert not any(begin_read(member, "/other") for member in waiting)
    group.settle()
    assert all(
        content(member) == b"new" and member.ready.get(read, read) in ("", 0) for member, read in waiting.items()
    )


def test_reads_go_on_while_no_write_can_commit():
    group = started()
    for member in group.members.values():
        member.disk_stands = True
    group[1].put("/a", b"new")
    group.settle(1)
    number = begin_read(group[2])
    group.settle(0.1)
    assert (group[2].ready, content(group[2])) == ({number: ""}, b"old")
    # Without an answer from the submitter, only the first read waits.
    group[1].stands = True
    number = begin_read(group[2])
    group.settle(PLAIN_WAIT_S - 0.1)
    assert number not in group[2].ready
    group.settle(0.2)
    assert (group[2].ready[number], begin_read(group[2]), content(group[2])) == ("", 0, b"old")


@pytest.mark.parametrize("count", [3, 4, 5, 7])
def test_a_consistent_read_needs_a_majority_and_no_disk(count):
    group = started(count)
    for member in group.members.values():
        member.disk_stands = True
    for silent in range(count):
        if silent:
            group[silent + 1].stands = True
        number = begin_read(group[1], timeout_s=0.5)
        group.settle(0.6)
        assert group[1].ready[number] == ("" if 2 * (count - silent) > count else "busy")


def test_a_consistent_read_works_without_whispers(monkeypatch):
    group = started()
    monkeypatch.setattr(group, "whisper", lambda *_: None)
    for _ in range(2):
        number = begin_read(group[2], timeout_s=1)
        group.settle(0.5)
        assert group[2].ready.get(number) == ""


def test_a_consistent_read_waits_for_a_write_that_passed_this_store_by():
    group = started()
    group[3].stands = True
    number = group[1].put("/a", b"new")
    group.settle(3)
    assert group[1].answers[number].code == ""
    number = begin_read(group[3], timeout_s=1)
    group[3].stands = False
    while number not in group[3].ready:
        assert group.step() or group.settle(0.02) is None
    assert (group[3].ready[number], content(group[3])) == ("", b"new")


@pytest.mark.parametrize("lag_steps", [3, 12])
def test_a_consistent_read_on_a_lagging_store_is_not_starved_by_writes(monkeypatch, lag_steps):
    group, delayed, batch = started(), deque([[]] * lag_steps), []

    def multicast(sender, data):
        for inbox in (group[1].heard, group[2].heard, batch):
            inbox.append(("received", sender.me, data))

    monkeypatch.setattr(group, "multicast", multicast)
    for step in range(60):
        group[1].put("/busy")
        group.settle(0.02)
        delayed.append(batch[:])
        batch.clear()
        group[3].heard += delayed.popleft()
        if step >= 20:
            begin_read(group[3], timeout_s=10)
    assert group[3].ready.get(1) == ""


def test_the_survivors_of_a_writer_read_its_write_while_the_ring_is_stalled(monkeypatch):
    group = started()
    number = group[1].put("/a", b"new")
    group.step()
    monkeypatch.setattr(group, "multicast", lambda *_: None)
    monkeypatch.setattr(group, "whispers", 0)
    group.settle(0.05)
    assert group[1].answers[number].code == ""
    group[1].stands = True
    number = begin_read(group[2])
    group.settle(0.1)
    assert (group[2].ready[number], content(group[2])) == ("", b"new")


def test_a_read_waits_for_a_write_that_its_store_reported_only_when_a_round_began():
    group = started()
    group[2].disk_stands = True
    group[1].put("/a", b"new")
    while group[2].replica.state.tree.find("/a").data != b"new":
        assert group.step()
    assert begin_read(group[2]) == 0
    group[2].replica.handle_transitional([3], group.now)
    assert begin_read(group[2]) != 0


def test_a_state_transfer_is_hidden_until_it_is_committed():
    group = started()
    group.end(3)
    group[1].put("/a", b"new")
    group.settle(1)
    group.end(2)
    group.start(3)
    while not any(isinstance(effect, Store) for effect in group[3].unwritten):
        assert group.step() or group.settle(0.02) is None
    view = group[3].replica.reads.view
    for is_stuck in (True, False):
        group[3].disk_stands = is_stuck
        group.settle(1)
        assert (view.is_far_behind, content(group[3]) == b"new") == (is_stuck, not is_stuck)
        assert group[3].replica.is_up_to_date != is_stuck


def test_a_write_does_not_return_while_it_is_merged_with_uncommitted_ones(monkeypatch):
    monkeypatch.setattr(committed, "QUEUED_BYTES_MAX", 5000)
    group = started()
    for member in group.members.values():
        member.disk_stands = True
    first, *_ = [group[1].put(path, b"new") for path in ("/a", "/b", "/c")]
    group.settle(0.1)
    for member in group.members.values():
        member.replica.stored(member.unwritten.popleft().changes.version, group.now)
    group.settle(0.5)
    assert (first in group[1].answers, content(group[1])) == (False, b"old")


def test_a_consistent_read_fails_without_quorum():
    group = started()
    group.cut([1], [2, 3])
    number = begin_read(group[1], timeout_s=10)
    group.part([1], [2, 3])
    group.settle(0.1)
    assert group[1].ready[number] == "no_quorum"
    with pytest.raises(FileError, match="no quorum"):
        begin_read(group[1], timeout_s=10)


def test_only_the_replica_with_the_witness_vote_reads_consistently_alone():
    pair = Pair()
    pair.part([1], [2])
    pair.settle(3)
    assert begin_read(pair[pair.holder], timeout_s=1) == 0
    with pytest.raises(FileError):
        begin_read(pair[3 - pair.holder], timeout_s=1)


def test_a_commit_point_beyond_the_applied_changes_is_harmless():
    group = started()
    before = shown(group[2].replica.reads.view)
    group.say(1, CommitPoint(group.said(CommitPoint)[-1].round, 2**62))
    group.settle()
    assert group[2].replica.committed == group[2].replica.state.version
    assert shown(group[2].replica.reads.view) == before


@pytest.mark.parametrize("writes", [0, 1])
def test_a_saved_commit_point_counts_only_in_an_epoch_that_reached_the_disk(writes):
    state = new_state()
    view, before = CommittedView(state), state.version
    view.applied(state.begin_epoch(next_epoch(before, narrow=True), [LIFE]))
    for _ in range(writes):
        apply(Random(0), state, view)
    view.restore(next_epoch(state.version, narrow=True))
    assert view.version == before
    view.restore(state.version)
    assert view.version == state.version
