"""Replicas that have lost writes, and the features that stores agree on."""

from copy import deepcopy

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from replica_group import Group

from totemd.files.core.errors import FileError
from totemd.files.core.operation_bytes import checked_operation
from totemd.files.core.operations import Change
from totemd.files.core.steps import Put, SetRights
from totemd.files.store.marks_file import MarksFile


def formed(count):
    group = Group(count)
    group.settle(1)
    return group


def write(group, nodeid, path):
    number = group[nodeid].put(path)
    group.settle(1)
    assert group[nodeid].answers[number].code == ""


def has(group, nodeid, path):
    return group[nodeid].replica.state.tree.find(path) is not None


def reasons(group):
    return {member.replica.reason for member in group.members.values()}


@settings(max_examples=40)
@given(data=st.data(), count=st.integers(1, 5))
def test_the_files_are_writable_only_with_every_acknowledged_write(data, count):
    """Some replicas miss a write, some lose it and know that from their journal, and some are absent."""
    nodes = set(range(1, count + 1))
    some = st.sets(st.sampled_from(sorted(nodes)))
    missed = data.draw(some.filter(lambda chosen: 2 * len(chosen) < count))
    damaged, absent = data.draw(some) - missed, data.draw(some.filter(lambda chosen: chosen != nodes))
    group = formed(count)
    group.end(*missed)
    group.settle(1)
    earlier = {nodeid: deepcopy(group[nodeid].disk) for nodeid in damaged}
    write(group, min(nodes - missed), "acknowledged")
    for nodeid, disk in earlier.items():
        group.saved_marks[disk] = [(disk.copy, group[nodeid].replica.state.version)]
    group.end(*nodes - missed)

    for nodeid in nodes - absent:
        group.start(nodeid, disk=earlier.get(nodeid))
    group.settle(3)
    is_safe = 2 * len(absent) < count and 2 * len(absent | damaged) <= count
    assert group.writable == (nodes - absent if is_safe else set())
    assert all(has(group, nodeid, "acknowledged") for nodeid in group.writable)

    for nodeid in absent:
        group.start(nodeid, disk=earlier.get(nodeid))
    group.settle(3)
    if is_safe or 2 * len(damaged) <= count:
        group.check_alike(*nodes)
        assert has(group, 1, "acknowledged")
        assert not any(one.replica.is_damaged or one.replica.damaged for one in group.members.values())
    else:
        assert reasons(group) == {"damaged"}


@pytest.mark.parametrize("count", [2, 3, 4])
def test_a_disk_from_before_the_first_write_counts_as_damaged(count):
    nodes = range(1, count + 1)
    for emptied in range(1, count):
        for absent in range(count - emptied):
            group = Group(count)
            empty = {nodeid: deepcopy(group[nodeid].disk) for nodeid in nodes[:emptied]}
            group.settle(1)
            write(group, count, "acknowledged")
            group.end(*nodes)
            present = nodes[: count - absent]
            for nodeid in present:
                group.start(nodeid, disk=empty.get(nodeid))
            group.settle(3)
            is_safe = 2 * absent < count and 2 * (absent + emptied) <= count
            assert group.writable == (set(present) if is_safe else set())
            if not is_safe:
                group[1].replica.force_writable(group.now)
                group.settle(3)
            assert group.writable == set(present)
            assert all(has(group, nodeid, "acknowledged") for nodeid in present)


def test_an_operator_can_let_empty_stores_start_anew():
    group = Group()
    group.end(3)
    group.settle(3)
    assert reasons(group) == {"no_store"}
    group[2].replica.force_writable(group.now, 1 << 45)
    group.settle(3)
    group.check_alike(1, 2)
    assert group[1].replica.state.version > 1 << 45


def rolled_back():
    """Node 1's disk is put back to a snapshot from before node 3 left. Node 2, which has everything, is absent."""
    group = formed(3)
    snapshot = deepcopy(group[1].disk)
    write(group, 1, "seen by 3")
    group.end(3)
    write(group, 1, "not seen by 3")
    group.end(1, 2)
    group.start(1, disk=snapshot)
    group.start(3)
    group.settle(3)
    return group


def test_a_rolled_back_disk_is_detected_by_another_replica():
    group = rolled_back()
    assert reasons(group) == {"damaged"}
    assert [group[nodeid].replica.is_damaged for nodeid in (1, 3)] == [True, False]
    assert "rolled back" in group[3].replica.notes.log[-1].text
    with pytest.raises(FileError, match="has lost writes"):
        group[3].put("refused")
    group.start(2)
    group.settle(3)
    group.check_alike(1, 2, 3)
    assert has(group, 1, "not seen by 3")


def test_a_replica_remembers_that_it_is_damaged():
    group = rolled_back()
    group.end(1, 3)
    group.start(1)
    assert group[1].replica.is_damaged


def test_an_operator_can_accept_the_loss():
    group = rolled_back()
    group[1].replica.force_writable(group.now)
    group.settle(3)
    group.check_alike(1, 3)
    assert has(group, 1, "seen by 3")
    assert not group[1].replica.is_damaged
    write(group, 1, "afterwards")


@given(
    marks=st.lists(st.tuples(st.binary(min_size=16, max_size=16), st.integers(0, 2**63 - 1)), max_size=5),
    at=st.integers(0),
)
@settings(max_examples=20)
def test_the_marks_file_is_loaded_completely_or_not_at_all(tmp_path_factory, marks, at):
    database = tmp_path_factory.mktemp("marks") / "files.sqlite"
    MarksFile(database).save(tuple(marks))
    assert MarksFile(database).saved == tuple(marks)
    for file in database.parent.iterdir():
        data = bytearray(file.read_bytes())
        data[at % len(data)] ^= 1
        file.write_bytes(data)
    assert MarksFile(database).saved == ()


# /private


def with_private():
    group = Group(3)
    for member in group.members.values():
        member.replica.wants_private = True
    group.settle(1)
    return group


def change(group, *steps):
    number = group[1].replica.submit(Change(steps), group.now, 10)
    group.settle(1)
    return group[1].answers[number].code


def test_private_always_exists_and_only_its_own_permissions_are_fixed():
    group = with_private()
    assert change(group, Put("/private/key", b"k"), SetRights("/private/key", 0o440, "nginx", in_private=True)) == ""
    assert change(group, SetRights("/private", 0o755, in_private=True)) == "access"
    assert change(group, SetRights("/private/key", 0o644)) == "access", "as in old journals"
    group.check_alike(1, 2, 3)
    tree = group[3].replica.state.tree
    assert [(tree.at(path).mode, tree.at(path).owner) for path in ("/private", "/private/key")] == [
        (0o700, "root"),
        (0o440, "nginx"),
    ]


def test_other_permission_changes_keep_their_encoding():
    encoded, _ = checked_operation(Change((SetRights("/a", 0o600),)))
    assert msgpack.unpackb(encoded)[-1] == [5, "/a", 0o600, None, None, None]
