"""Each limit and each check of the files holds exactly at its boundary."""

from contextlib import nullcontext
from dataclasses import replace
from itertools import permutations

import msgpack
import pytest
from replica_group import Group
from test_files_locks import ME, OTHER, Judge
from test_files_notes import notes

from totemd.errors import BadPacket
from totemd.files.core import state_transfer
from totemd.files.core.effects import OperationRecord
from totemd.files.core.entry import DEPTH_MAX, NAME_BYTES_MAX, PATH_BYTES_MAX
from totemd.files.core.errors import FileError
from totemd.files.core.extensions import Extensions
from totemd.files.core.fragments import PART_BYTES, split
from totemd.files.core.messages import Hello, LogEntries, LogEntry, decode_message, encode_message
from totemd.files.core.operation_bytes import checked_operation
from totemd.files.core.operations import Acquire, Change, RemoveReplica
from totemd.files.core.reads.committed import LOCKS, CommittedView
from totemd.files.core.rights import ROOT_CALLER, Caller
from totemd.files.core.steps import MakeDirectory, MakeLink, Put, Remove, Rename, SetRights
from totemd.files.core.survey import Report, Survey
from totemd.files.core.tree import Rights, bucket_of
from totemd.wire.epochs import BLOCK
from worlds.file_steps import new_state


def change(state, *steps, caller=ROOT_CALLER):
    """Apply a change, and return its error code."""
    return state.apply(b"life", state.count + 1, 0, Change(steps, caller))[0].code


def state_with(*steps):
    state = new_state()
    assert change(state, *steps) == ""
    return state


def nested(names):
    return [MakeDirectory("/".join(names[: depth + 1])) for depth in range(len(names))]


def accepted_if(is_valid, error=BadPacket):
    return nullcontext() if is_valid else pytest.raises(error)


@pytest.mark.parametrize("excess", [-1, 0, 1])
def test_a_move_may_make_paths_as_deep_and_as_long_as_the_limits(excess):
    code = "name_too_long" if excess > 0 else ""
    deep = state_with(MakeDirectory("top"), *nested("a" * (DEPTH_MAX - 1 + excess)))
    assert change(deep, Rename("a", "top/a")) == code
    long = state_with(*nested(["a", *["b" * 199] * 20]))
    assert change(long, Rename("a", "a" * (PATH_BYTES_MAX - 20 * 200 - 1 + excess))) == code


def test_a_move_may_reach_both_limits_at_once():
    state = state_with(*nested(["a", *["b" * (PATH_BYTES_MAX // DEPTH_MAX - 1)] * (DEPTH_MAX - 1)]))
    assert change(state, Rename("a", "a" * (PATH_BYTES_MAX // DEPTH_MAX - 1))) == ""


def test_a_move_that_shortens_paths_need_not_visit_them():
    state = state_with(*nested("abcdefgh"))
    state.tree.entry_budget = 2
    state.tree.rename("a/b", "b", state.version + 1, 0, replaces=False)
    with pytest.raises(FileError):
        state.tree.rename("b", "a/b", state.version + 2, 0, replaces=False)


@pytest.mark.parametrize("directory", ["", "a", "a/b"])
def test_the_name_of_a_new_entry_is_checked_at_any_depth(directory):
    state = state_with(*nested("ab"))
    assert change(state, Put(f"{directory}/{'x' * NAME_BYTES_MAX}", b"")) == ""
    assert change(state, Put(f"{directory}/{'x' * NAME_BYTES_MAX}x", b"")) == "name_too_long"


@pytest.mark.parametrize("parent", [Put("p", b""), MakeLink("p", "a")])
@pytest.mark.parametrize("step", [Put("p/x", b""), MakeDirectory("p/x"), Rename("a", "p/x")])
def test_only_a_directory_can_have_children(parent, step):
    assert change(state_with(MakeDirectory("a"), parent), step) == "not_a_directory"


@pytest.mark.parametrize("steps", list(permutations([Put("new", b""), Put("a", b"2"), Remove("b")])))
def test_a_change_reports_all_that_it_replaces(steps):
    _, changes = state_with(Put("a", b"0"), Put("b", b"1")).apply(b"life", 9, 0, Change(steps))
    assert {path: entry.data for path, entry in changes.replaced} == {"/a": b"0", "/b": b"1"}


@pytest.mark.parametrize("mode", range(8))
def test_a_recursive_removal_needs_to_write_and_search_each_directory(mode):
    state = state_with(
        *(MakeDirectory(path, rights=Rights(0o777)) for path in ("a", "a/b")),
        MakeDirectory("a/b/c", rights=Rights(0o770 | mode)),
        Put("a/b/c/file", b""),
    )
    code = change(state, Remove("a/b", whole=True), caller=Caller("eve", ("eve",)))
    assert code == ("" if mode & 3 == 3 else "access")


@pytest.mark.parametrize(("field", "other"), [("mode", 0o755), ("owner", "eve"), ("group", "eve")])
def test_private_rights_may_be_restated_but_not_changed(field, other):
    state = state_with(MakeDirectory("private"), Put("private/key", b""))
    for path in ("private", "private/key"):
        assert change(state, SetRights(path, **{field: getattr(state.tree.at(path), field)})) == ""
        with pytest.raises(FileError, match="/private"):
            state.tree.set_rights(path, state.version + 1, **{field: other})


@pytest.fixture(scope="module")
def hello():
    group = Group(1)
    group.settle()
    return group.said(Hello)[-1]


@pytest.mark.parametrize(
    "damage",
    [
        *({"copy": bytes(size)} for size in (15, 17)),
        *({"life": bytes(size)} for size in (7, 9)),
        *({field: -1} for field in ("protocol", "version", "listed")),
        {"name": "n" * 256},
    ],
)
def test_one_invalid_field_spoils_a_hello(hello, damage):
    data = encode_message(replace(hello, **damage))
    with pytest.raises(BadPacket):
        decode_message(data)


@pytest.mark.parametrize("promised", [-1, 0, BLOCK - 1, BLOCK, BLOCK + 1])
def test_the_rest_of_a_promise_lies_within_one_block(hello, promised):
    fields = msgpack.unpackb(encode_message(hello))
    fields[8][-1]["promised"] = promised
    with accepted_if(promised in range(BLOCK)):
        decode_message(msgpack.packb(fields))


def test_a_log_entry_has_no_control_characters():
    for letter in map(chr, range(0xA0)):
        with accepted_if(letter.isprintable()):
            decode_message(encode_message(LogEntries((LogEntry(1, 1, 1, "info", f"a{letter}"),))))


def test_log_entries_are_numbered_from_one():
    writer = notes()
    for text in "abc":
        writer.say("info", text)
    assert [entry.turn for entry in writer.log] == [1, 2, 3]


@pytest.mark.parametrize("size", [0, 1, 15, 16, 17, 255, 256])
def test_the_lengths_of_status_names_and_replica_ids(size):
    with accepted_if(1 <= size <= 255, FileError):
        notes().set("n" * size, b"")
    with accepted_if(size == 16, FileError):
        checked_operation(RemoveReplica(bytes(size)))


@pytest.mark.parametrize("size", [PART_BYTES, PART_BYTES + 1, 5 * PART_BYTES])
def test_a_message_is_sent_whole_or_in_parts_that_the_daemon_reads_at_once(size):
    parts = list(split(bytes(size)))
    assert len(parts) == 1 if size <= PART_BYTES else max(map(len, parts)) <= 120 * 1024


@pytest.mark.parametrize("size", [0, 1, 100, 1000])
def test_the_operations_buffered_during_a_transfer_are_limited_in_count_and_size(size):
    receiver = state_transfer.Receiver(new_state(), b"round", lambda message: None, {})
    operation = state_transfer.DeliveredOperation(OperationRecord(b"life", 1, 0, bytes(size)), Change(()))
    assert 0 < sum(receiver.keep(operation, 10_000) for _ in range(200)) <= 10_000 // max(size, 100)


def test_only_the_leases_of_its_own_clients_shorten_the_timeout_of_a_store():
    state, leases_s = new_state(), {b"a": 10, b"b": 40, b"c": 20}
    for life, lease_s in leases_s.items():
        state.apply(life, 1, 0, Acquire(life.decode(), 1, 1000 * lease_s))
    for life, lease_s in leases_s.items():
        extensions = Extensions(life, state, Judge(life).leases)
        extensions.review(0.0)
        assert extensions.timeout_s == lease_s / 2


@pytest.mark.parametrize("now", [0.0005, 0.1001, 0.7777])
def test_a_shared_countdown_is_rounded_up_to_a_millisecond(now):
    judge = Judge()
    end = judge.round(0.0, [OTHER])
    judge.round(now, [OTHER, ME])
    _, ((*_, left_ms),) = msgpack.unpackb(judge.sent[-1].data)
    assert 0 <= left_ms - 1000 * (end - now) < 1


def test_a_survey_gives_durations_in_seconds():
    report, sent = Report(1, False, "", 2_500_000, 0, slow_writes_us=500_000), []
    survey = Survey(ME, lambda: report, lambda data, safe: sent.append(data))
    survey.set_members([ME])
    survey.start(0.0)
    survey.received(ME, sent[0], 0.0)
    (result,) = survey.results(0.0)["stores"]
    assert (result["disk_write_s"], result["slow_writes_s"]) == (2.5, 0.5)


def test_a_transfer_can_replace_a_file_whose_directory_was_lost_from_memory():
    state = state_with(MakeDirectory("a"), Put("a/file", b"1"))
    directory, file = state.tree.at("a"), state.tree.at("a/file")
    buckets = {number: list(bucket.values()) for number, bucket in enumerate(state.tree.buckets)}
    buckets[bucket_of(file.ident)].remove(file)
    del state.tree.buckets[bucket_of(directory.ident)][directory.ident]
    buckets[bucket_of(directory.ident)].remove(directory)
    assert state.load(state.version + 1, state.items(), buckets).replaced == (("/file", file),)


def test_a_change_from_the_journal_holds_up_plain_reads_like_that_of_another_store():
    state = new_state()
    view = CommittedView(state)
    view.applied(state.apply(b"life", 1, 0, Acquire("l", 1, 1000))[1])
    assert view.newest_change(LOCKS, state.version, with_own=False) == state.version


def test_a_repeated_operation_changes_nothing_and_is_no_transfer():
    state = new_state()
    operation = Change((Put("a", b""),))
    state.apply(b"life", 1, 0, operation)
    _, changes = state.apply(b"life", 1, 0, operation)
    assert (changes.entries, changes.is_transfer) == ({}, False)


@pytest.mark.parametrize("step", [Put("a", b"longer"), Put("b", b"new"), Remove("a")])
def test_the_usage_leaves_out_an_uncommitted_change(step):
    state = state_with(Put("a", b"12345"))
    view = CommittedView(state)
    view.applied(state.apply(b"life", 9, 0, Change((step,)))[1])
    assert view.tree.usage() == (2, 5)
