"""Replication guarantees in cases that random testing rarely reaches."""

from dataclasses import replace

import pytest
from replica_group import Group

from totemd.files.core.errors import FileError
from totemd.files.core.messages import Begin, CaughtUp, NewerEntries, Progress, Submitted
from totemd.files.core.operations import Acquire, Change, Release, RemoveReplica
from totemd.files.core.replica import ROUND_TIMEOUT_S, TRANSFER_TIMEOUT_S
from totemd.files.core.state_transfer import Receiver
from totemd.files.core.steps import Remove
from totemd.files.core.tree import bucket_of
from totemd.wire.epochs import epoch_of


@pytest.fixture
def group():
    group = Group()
    group.settle(1)
    group.check_alike(1, 2, 3)
    return group


def content(group, nodeid, path):
    found = group[nodeid].replica.state.tree.find(path)
    return None if found is None else found.data


def test_an_acknowledged_write_is_on_all_replicas(group):
    number = group[2].put("a", b"1")
    while number not in group[2].answers:
        assert group.step()
    assert group[2].answers[number].code == ""
    assert [content(group, nodeid, "a") for nodeid in (1, 2, 3)] == [b"1"] * 3


@pytest.mark.parametrize(("standing", "is_answered"), [((3,), True), ((2, 3), False), ((1,), True)])
def test_a_majority_of_disks_is_enough(group, standing, is_answered):
    for nodeid in standing:
        group[nodeid].disk_stands = True
    number = group[1].put("a", timeout_s=5.0)
    group.settle(4)
    assert (number in group[1].answers) == is_answered
    group.settle(2)
    assert group[1].answers[number].code == ("" if is_answered else "open")


def test_a_slow_disk_causes_no_extra_ordered_message(group):
    group[3].disk_stands = True
    group.whispers = 0
    before = len(group.said(Progress))
    number = group[1].put("a")
    group.settle(0.1)
    assert group[1].answers[number].code == ""
    assert len(group.said(Progress)) == before


def test_a_stalled_replica_is_not_waited_for_long(group):
    group[3].stands = True
    number = group[2].put("a")
    group.settle(0.5)
    assert number not in group[2].answers
    group.settle(1)
    assert group[2].answers[number].code == ""
    group[3].stands = False
    group.settle(1)
    group.check_alike(1, 2, 3)


def test_the_first_member_may_stall_during_membership_changes(group):
    group[1].stands = True
    group.end(3)
    group.start(3)
    group.settle(5 * ROUND_TIMEOUT_S)
    assert group.writable >= {2, 3}
    number = group[3].put("a")
    group.settle(2)
    assert group[3].answers[number].code == ""
    group[1].stands = False
    group.settle(1)
    group.check_alike(1, 2, 3)


def test_a_stalled_replica_does_not_suspect_the_others(group):
    group[2].put("a")
    group.step()
    group[2].stands = True
    group.settle(5)
    rounds = len(group.said(Begin))
    group[2].stands = False
    group.settle(1)
    group.check_alike(1, 2, 3)
    assert len(group.said(Begin)) == rounds


def test_initialization_is_redone_after_a_power_loss():
    group = Group()
    group[2].disk_stands = group[3].disk_stands = True
    group.settle(1)
    assert group.writable == set()
    group.end(1, 2, 3)
    group.start(1, 2, 3)
    group.settle(1)
    group.check_alike(1, 2, 3)


def test_initialization_starts_when_the_last_awaited_node_is_unlisted():
    group = Group()
    group.end(3)
    group.settle(3)
    assert {one.replica.reason for one in group.members.values()} == {"no_store"}
    for member in group.members.values():
        member.replica.set_listed((1, 2), group.now)
    group.settle(1)
    group.check_alike(1, 2)


def behind(group):
    """Node 3 returns after missing many writes."""
    group.part({1, 2}, {3})
    group.settle(1)
    for number in range(30):
        group[1].put(f"f{number}", bytes([number]) * 50_000)
    group.settle(2)
    group.part({1, 2, 3})


def test_a_catching_up_replica_submits_each_operation_once(group):
    behind(group)
    numbers = []
    while not group.said(CaughtUp) or group[3].replica.behind:
        assert group.step()
        if group[3].replica.reason == "" and len(numbers) < 200:
            numbers.append(group[3].put(f"n{len(numbers)}"))
    group.settle(2)
    group.check_alike(1, 2, 3)
    assert {group[3].answers[number].code for number in numbers} == {""}
    sent = [(message.round, number) for sender, message in group.order if sender == group[3].me
            and isinstance(message, Submitted) for number, _ in message.operations]  # fmt: skip
    assert len(sent) == len(set(sent)) == len(numbers)


def test_catch_up_resumes_where_it_was_interrupted(group):
    behind(group)
    while len(group.said(NewerEntries)) < 6:
        assert group.step()
    group.end(1)
    group.start(1)
    group.settle(2)
    group.check_alike(1, 2, 3)
    sent = [bucket for piece in group.said(NewerEntries) for bucket, entries in piece.buckets if entries]
    assert len(sent) <= len(set(sent)) + 4


def test_invalid_messages_are_rejected_by_lagging_replicas_too(group):
    behind(group)
    while not group.said(NewerEntries):
        assert group.step()
    round_ = group.said(Begin)[-1].round
    group.say(2, Submitted(round_, 0, ((10**6, b"nonsense"),)))
    number = group[2].put("a")
    group.settle(2)
    assert group.refused == 3
    assert group[2].answers[number].code == ""
    group.check_alike(1, 2, 3)


def test_concurrent_operations_are_batched(group):
    group.settle(1)
    before = len(group.said(Submitted))
    numbers = [group[1].put(f"n{number}") for number in range(150)]
    group.settle(1)
    assert {group[1].answers[number].code for number in numbers} == {""}
    assert [len(message.operations) for message in group.said(Submitted)[before:]] == [1, 64, 64, 21]


def test_an_invalid_request_does_not_block_other_clients(group):
    with pytest.raises(FileError, match="invalid operation"):
        group[1].put("a\0b")
    number = group[1].put("a")
    group.settle(0.1)
    assert group[1].answers[number].code == ""


def test_messages_after_the_end_of_the_ring_are_ignored(group):
    """Node 3 has a message that the others lack, so that theirs would get the same version."""
    group.cut({1, 2}, {3})
    lonely, other = group[3].put("a", b"3"), group[1].put("b", b"1")
    group[3].step()
    group.part({1, 2}, {3})
    group.settle(1)
    assert group[3].answers[lonely].code == "open"
    assert group[1].answers[other].code == ""
    group.part({1, 2, 3})
    group.settle(1)
    group.check_alike(1, 2, 3)
    assert content(group, 3, "a") is None
    assert group[3].aside == ["/a"]


def test_files_that_are_only_outdated_get_no_conflict_copies(group):
    for data, parts in ((b"old", [{1, 2}, {3}]), (b"new", [{1, 2, 3}])):
        for path in "abc":
            group[1].put(path, data)
        group.settle(1)
        group.part(*parts)
        group.settle(1)
    assert (content(group, 3, "a"), group[3].aside) == (b"new", [])


def test_an_old_change_is_acked_once_a_majority_has_the_round_start():
    """Otherwise node 5, which is offline and has a later version, could override the change."""
    group = Group(5)
    group.settle(1)
    # Nodes 1 and 2 have a change that the others lack, and the others continue without them.
    group.cut({1, 2}, {3, 4, 5})
    number = group[2].put("a", b"1", timeout_s=100)
    while group[1].step() or group[2].step():
        pass
    for nodeid in (1, 2):
        group[nodeid].heard.clear()
        group[nodeid].stands = True
    group.part({1, 2}, {3, 4, 5})
    while not group.writable >= {3, 4, 5}:
        assert group.step()
    # Only node 5 persists the majority's next write.
    group[3].disk_stands = group[4].disk_stands = True
    group[5].put("b", b"3")
    group.settle(0.5)
    group.end(3, 4)
    group.start(3, 4)
    for nodeid in (1, 2):
        group[nodeid].stands = False
        group[nodeid].heard.clear()
    group.cut({1, 2, 3, 4}, {5})
    group.part({1, 2, 3, 4}, {5})
    epoch = epoch_of(group[5].replica.state.version)
    while epoch_of(group[1].replica.state.version) <= epoch:
        assert group.step()
    # The data on the disks of nodes 1 and 2 does not count until they have persisted the new round.
    group[1].disk_stands = group[2].disk_stands = True
    group[3].put("c")
    group.settle(0.5)
    assert content(group, 3, "a") == b"1"
    assert number not in group[2].answers
    group[1].disk_stands = False
    group.settle(0.5)
    assert group[2].answers[number].code == ""


def test_a_node_with_a_new_disk_has_one_replica(group):
    group.end(3)
    group.start(3, new_disks=True)
    group.settle(2)
    group.check_alike(1, 2, 3)
    copies = group[1].replica.state.copies
    assert sorted(copy.nodeid for copy in copies.values()) == [1, 2, 3]
    assert group[3].disk.copy in copies


def test_the_replica_set_changes_one_at_a_time(group):
    """A change that starts while another is in progress is refused, regardless of its sender."""
    state = group[1].replica.state
    copies = sorted(state.copies)
    since = state.copies_since
    assert state.apply(b"x" * 8, 1, 0, RemoveReplica(copies[2], since))[0].code == ""
    assert state.apply(b"x" * 8, 2, 0, RemoveReplica(copies[1], since))[0].code == "busy"
    assert len(state.copies) == 2


def test_a_lock_is_handed_over_while_the_first_member_is_stalled(group):
    group[3].replica.submit(Acquire("l", 1, 500), group.now, 5.0)
    group.settle()
    group[2].replica.submit(Acquire("l", 2, 5000, waits=True), group.now, 5.0)
    group.settle(0.1)
    holder = group[3].replica.state.locks.get("l")
    group[1].stands = True
    group.settle(0.5)
    assert group[3].replica.state.locks.get("l") == holder
    group.settle(1.5)
    after = group[3].replica.state.locks.get("l")
    assert after.holder.number == 2
    assert after.token > holder.token


def test_without_quorum_writes_fail_at_once_and_reads_continue(group):
    waiting = group[1].put("a")
    group.part({1}, {2}, {3})
    group.settle(0.1)
    assert group[1].answers[waiting].code in ("open", "no_quorum")
    with pytest.raises(FileError, match="quorum"):
        group[1].put("b")
    with pytest.raises(FileError, match="quorum"):
        group[1].replica.submit(Release("l", 1), group.now, 1.0)
    assert content(group, 1, "/") == b""


def test_notes_need_no_quorum(group):
    group.part({1}, {2}, {3})
    group.settle(0.1)
    for nodeid in (1, 2, 3):
        group[nodeid].replica.notes.say("error", f"node {nodeid} is alone")
        group[nodeid].replica.notes.set("load", bytes([nodeid]))
    group.settle(0.1)
    assert len(group[1].replica.notes.log) == 1
    group.part({1, 2, 3})
    group.settle(1)
    logs = {group[nodeid].replica.notes.log for nodeid in (1, 2, 3)}
    assert [sorted(entry.text for entry in log) for log in logs] == [[f"node {n} is alone" for n in (1, 2, 3)]]
    known = {1: {"load": b"\1"}, 2: {"load": b"\2"}, 3: {"load": b"\3"}}
    assert all(group[nodeid].replica.notes.values() == known for nodeid in (1, 2, 3))
    group.end(2)
    group.settle(0.1)
    assert group[3].replica.notes.values().keys() == {1, 3}


def test_files_survive_the_loss_of_half_of_the_replicas():
    group = Group(2)
    group.settle(1)
    number = group[2].put("a", b"1")
    group.settle(1)
    assert group[2].answers[number].code == ""
    with pytest.raises(FileError, match="a majority of the replicas is present"):
        group[1].replica.force_writable(group.now)
    group.end(2)
    group.start(2, new_disks=True)
    group.settle(2)
    assert {one.replica.reason for one in group.members.values()} == {"no_majority"}
    group[1].replica.force_writable(group.now)
    group.settle(2)
    group.check_alike(1, 2)
    assert content(group, 2, "a") == b"1"
    assert group[1].replica.state.copies.keys() == {group[1].disk.copy, group[2].disk.copy}


def test_a_replica_declared_lost_never_overrides_the_others(group):
    """Its divergent writes become conflict copies, and enter no other replica's version."""
    group.part({1}, {2, 3})
    group.settle(1)
    group[2].put("a", b"2")
    group.settle(1)
    disks = {nodeid: group[nodeid].disk for nodeid in (2, 3)}
    group.end(2, 3)
    group.part({1, 2, 3})
    group.start(2, 3, new_disks=True)
    group.settle(1)
    group[1].replica.force_writable(group.now)
    group.settle(2)
    group[1].put("a", b"1")
    group.settle(1)
    group.end(2)
    group.start(2, disk=disks[2])
    group.settle(2)
    group.check_alike(1, 2, 3)
    assert content(group, 2, "a") == b"1"
    assert group[2].aside == ["/a"]


def test_declaring_replicas_lost_has_no_later_effect():
    group = Group(4)
    group.settle(1)
    group.end(2, 3, 4)
    group.start(2, 3, 4, new_disks=True)
    group.settle(1)
    group[1].replica.force_writable(group.now)
    group.part({1}, {2, 3, 4})
    group.settle(1)
    group.part({1, 2, 3, 4})
    group.settle(2)
    assert group.writable == set()


def test_own_progress_reports_do_not_delay_replies(group):
    group[1].put("a")
    group.settle()
    group.now = group[1].replica.next_deadline()
    number = group[1].put("a")
    group[1].replica.handle_timer(group.now)
    group.settle()
    assert group[1].answers[number].code == ""


def with_other_content(chunk):
    buckets = [(bucket, tuple(replace(one, data=b"rot") for one in entries)) for bucket, entries in chunk.buckets]
    return replace(chunk, buckets=tuple(buckets))


@pytest.mark.parametrize(
    ("methods", "damage"),
    [(("_take_newer", "take"), with_other_content), (("finish",), lambda end: replace(end, version=end.version + 1))],
    ids=["files", "version"],
)
def test_a_damaged_transfer_changes_nothing_and_is_repeated(group, monkeypatch, methods, damage):
    def damaging(receive):
        return lambda receiver, message: receive(receiver, damage(message))

    before = group[3].replica.state.digest()
    with monkeypatch.context() as patch:
        for method in methods:
            patch.setattr(Receiver, method, damaging(getattr(Receiver, method)))
        behind(group)
        group.settle(1)
    assert group.refused
    assert group.writable == {1, 2}
    assert group[3].replica.state.digest() == before
    group.settle(TRANSFER_TIMEOUT_S + 1)
    group.check_alike(1, 2, 3)
    assert content(group, 3, "f29") == bytes([29]) * 50_000


def test_a_write_that_overflows_the_buffer_of_a_lagging_replica_is_not_lost(group):
    group[3].replica.transfers.buffered_bytes_max = 0
    behind(group)
    while not group.said(NewerEntries):
        assert group.step()
    rounds = len(group.said(Begin))
    number = group[2].put("a")
    group.settle(2)
    assert len(group.said(Begin)) > rounds
    assert group[2].answers[number].code == ""
    assert content(group, 3, "a") == b"x"
    group.check_alike(1, 2, 3)


def test_a_write_whose_outcome_is_forgotten_is_not_applied_again(group, monkeypatch):
    for module in ("state", "pending"):
        monkeypatch.setattr(f"totemd.files.core.{module}.OUTCOMES_MAX", 4)
    number = group[3].put("a", b"old", timeout_s=60.0)
    while not group[2].heard:
        assert group[3].step()
    group[3].heard.clear()
    group.part({1, 2}, {3})
    group.settle(1)
    assert content(group, 1, "a") == b"old"
    for _ in range(5):
        group[1].put("a", b"new")
    group.settle(1)
    group.part({1, 2, 3})
    group.settle(2)
    assert group[3].answers[number].code == "open"
    assert [content(group, nodeid, "a") for nodeid in (1, 2, 3)] == [b"new"] * 3


@pytest.mark.parametrize("is_outdated_too", [False, True])
def test_content_that_differs_at_the_same_version_gets_a_conflict_copy(group, is_outdated_too):
    # The file that differs has the last version that both sides know.
    for path in "ba":
        group[1].put(path, b"same")
    group.settle(1)
    group.part({1, 2}, {3})
    group.settle(1)
    state = group[3].replica.state
    entry = state.tree.find("a")
    bucket = bucket_of(entry.ident)
    entries = state.tree.buckets[bucket] | {entry.ident: replace(entry, data=b"other")}
    state.load(state.version, state.items(), {bucket: entries.values()})
    if is_outdated_too:
        group[1].put("b", b"newer")
        group.settle(1)
    group.part({1, 2, 3})
    group.settle(1)
    assert content(group, 3, "a") == b"same"
    assert group[3].aside == ["/a"]


@pytest.mark.parametrize(("is_removed", "copies"), [(False, ["/a"]), (True, [])])
def test_a_file_that_the_others_lack_gets_a_conflict_copy_unless_they_may_have_removed_it(group, is_removed, copies):
    group[1].put("a")
    group.settle(1)
    group.part({1, 2}, {3})
    group.settle(1)
    if is_removed:
        group[1].replica.submit(Change((Remove("a"),)), group.now, 10.0)
        group.settle(1)
    else:
        for nodeid in (1, 2):
            state = group[nodeid].replica.state
            ident = state.tree.find("a").ident
            rest = [entry for entry in state.tree.buckets[bucket_of(ident)].values() if entry.ident != ident]
            state.load(state.version, state.items(), {bucket_of(ident): rest})
    group.part({1, 2, 3})
    group.settle(1)
    assert content(group, 3, "a") is None
    assert group[3].aside == copies
