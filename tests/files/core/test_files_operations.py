"""Encoding of operations and messages. The same operations produce the same state on every replica."""

import os
import subprocess
import sys
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.errors import BadPacket
from totemd.files.core.entry import Entry
from totemd.files.core.errors import FileError
from totemd.files.core.fragments import PART_BYTES, Reassembler, has_more_fragments, split
from totemd.files.core.messages import (
    INCARNATION_BYTES,
    Begin,
    BucketRequest,
    CaughtUp,
    CommitPoint,
    Digests,
    Hello,
    LogDigest,
    LogEntries,
    LogEntry,
    Poll,
    Position,
    Progress,
    Promised,
    Promises,
    RoundRequest,
    Slow,
    Standing,
    Submitted,
    Summary,
    TransferChunk,
    TransferEnd,
    Values,
    decode_message,
    encode_message,
    encode_submitted,
)
from totemd.files.core.operation_bytes import checked_operation, decode_operation
from totemd.files.core.operations import Change, Release
from totemd.files.core.state import OUTCOMES_MAX, State
from totemd.files.core.steps import Put
from totemd.files.core.tree import BUCKETS, bucket_of
from totemd.wire.epochs import BLOCK
from worlds.file_steps import check_counts, copies, facts, new_state, operations

numbers = st.integers(0, 2**63 - 1)
rounds = st.binary(min_size=8, max_size=8)
members = st.tuples(st.integers(1, 9), st.integers(1, 9))
entries = st.builds(
    Entry, numbers.filter(bool), numbers, st.just("a"), st.just(1), numbers, numbers, st.just(0o644), data=st.binary(),
    owner=st.just("root"), group=st.just("root"),
)  # fmt: skip
messages = st.one_of(
    st.builds(Begin, rounds, st.lists(members, max_size=2).map(tuple)),
    st.builds(
        Hello, rounds, st.just(1), st.binary(min_size=INCARNATION_BYTES, max_size=INCARNATION_BYTES),
        copies, st.just("n"),
        st.booleans(), st.binary(), st.lists(copies, max_size=2).map(tuple), numbers, st.binary(), st.integers(0, 9),
        st.integers(0, 9), st.booleans(), st.booleans(),
    ),
    st.builds(Promised, rounds),
    st.builds(Submitted, rounds, numbers, st.lists(st.tuples(numbers, st.binary()), max_size=2).map(tuple)),
    st.builds(Progress, rounds, numbers, numbers),
    st.builds(
        Summary, rounds, members, numbers, numbers, st.tuples(st.builds(Standing, numbers, numbers)), st.tuples(members)
    ),
    st.builds(Promises, rounds, st.lists(members, max_size=2).map(tuple)),
    st.builds(Slow, rounds, members),
    st.builds(CommitPoint, rounds, numbers),
    st.builds(Poll, rounds, numbers),
    st.builds(Position, rounds, members, numbers, numbers, numbers, st.booleans()),
    st.builds(Digests, rounds, st.just(bytes(8 * BUCKETS))),
    st.builds(BucketRequest, rounds, st.just(bytes(BUCKETS // 8))),
    st.builds(lambda round_, one: TransferChunk(round_, ((bucket_of(one.ident), (one,)),)), rounds, entries),
    st.builds(TransferEnd, rounds, numbers, st.binary(), st.dictionaries(st.text(), st.binary(), max_size=2)),
    st.builds(CaughtUp, rounds),
    st.just(RoundRequest()),
    st.builds(
        LogEntries, st.lists(st.builds(LogEntry, numbers, numbers, numbers, st.just("info"), st.just("x"))).map(tuple)
    ),
    st.builds(LogDigest, st.binary()),
    st.builds(Values, st.dictionaries(st.text(), st.none() | st.binary(), max_size=2), st.booleans()),
)  # fmt: skip


@given(operations)
def test_operations_round_trip(operation):
    assert decode_operation(checked_operation(operation)[0]) == operation


@given(messages)
def test_messages_round_trip(message):
    assert decode_message(encode_message(message)) == message


@given(messages, st.data())
def test_a_truncated_message_is_rejected(message, data):
    encoded = encode_message(message)
    with pytest.raises(BadPacket):
        decode_message(encoded[: data.draw(st.integers(0, len(encoded) - 1))])


@given(messages, st.data())
def test_a_corrupt_message_raises_only_bad_packet(message, data):
    encoded = bytearray(encode_message(message))
    for _ in range(data.draw(st.integers(1, 3))):
        encoded[data.draw(st.integers(0, min(len(encoded) - 1, 60)))] = data.draw(st.integers(0, 255))
    try:
        found = decode_message(bytes(encoded))
    except BadPacket:
        return
    # Anything that decodes must survive a round trip.
    assert decode_message(encode_message(found)) == found


@given(operations, st.data())
def test_a_corrupt_operation_is_rejected_or_decodes_validly(operation, data):
    encoded = bytearray(checked_operation(operation)[0])
    encoded[data.draw(st.integers(0, len(encoded) - 1))] = data.draw(st.integers(0, 255))
    try:
        found = decode_operation(bytes(encoded))
    except BadPacket:
        return
    state = new_state()
    state.apply(b"life", 1, 1, found)
    check_counts(state)


@pytest.mark.parametrize(
    "operation",
    [
        Change((Put("a\0b", b""),)),
        Change((Put("a\udc80", b""),)),
        Change((Put("a" * 5000, b""),)),
        Change((Put("a", b""),) * 1001),
        Change(()),
        Release("l", -1),
        Release("l", 2**70),
        Change((Put("a", bytes(33 * 1024 * 1024)),)),
    ],
    ids=["zero", "surrogate", "long", "many steps", "no steps", "negative", "huge", "much"],
)
def test_invalid_operations_are_rejected_before_sending(operation):
    with pytest.raises(FileError):
        checked_operation(operation)


@given(st.lists(operations, max_size=20), st.integers(0, 19))
def test_a_reloaded_state_behaves_like_the_original(wanted, loaded_at):
    state = new_state()
    for number, operation in enumerate(wanted, 1):
        if number == loaded_at:
            buckets = {bucket: list(there.values()) for bucket, there in enumerate(state.tree.buckets) if there}
            copy = State()
            copy.load(state.version, state.items(), buckets)
            assert facts(copy) == facts(state)
            state, before = copy, state
            before.apply(b"life", number, number, operation)
            state.apply(b"life", number, number, operation)
            assert facts(state) == facts(before)
        else:
            state.apply(b"life", number, number, operation)


def test_a_duplicate_operation_is_applied_once():
    state = new_state()
    first, _ = state.apply(b"life", 1, 0, Change((Put("a", b"1"),)))
    state.apply(b"life", 2, 0, Change((Put("a", b"2"),)))
    known = facts(state)
    assert state.apply(b"life", 1, 0, Change((Put("a", b"1"),)))[0] == first
    assert facts(state) == known


def test_remembered_outcomes_are_bounded():
    state = new_state()
    for number in range(1, OUTCOMES_MAX + 2):
        state.apply(b"life", number, 0, Release("l", 1))
    assert state.outcome(b"life", 1) is None
    assert state.outcome(b"life", 2) is not None
    assert sum(name.startswith("outcome/") for name in state.items()) == OUTCOMES_MAX


def test_common_prefix_of_diverged_replicas_is_found():
    state = new_state()
    state.begin_epoch(3 * BLOCK, ())
    state.apply(b"life", 1, 0, Change((Put("a", b"1"),)))
    state.begin_epoch(5 * BLOCK, ())
    state.begin_epoch(6 * BLOCK, ())
    last = 3 * BLOCK + 1
    for version, common in [
        (BLOCK, 0),
        (last - 1, last - 1),
        (last, last),
        (last + 1, last),
        (4 * BLOCK + 9, last),
        (5 * BLOCK + 1, last),
        (2 * BLOCK + 1, 0),
        (6 * BLOCK, 6 * BLOCK),
    ]:
        assert state.common_with(version) == common


SAME = """
import hashlib
from worlds.file_steps import facts, new_state
from totemd.files.core.operations import Acquire, AddReplica, Change
from totemd.files.core.steps import MakeDirectory, Put
state = new_state()
for number in range(1, 40):
    state.apply(b"life", number, number, Change((MakeDirectory(f"d{number}"), Put(f"d{number}/f", b"x" * number))))
    state.apply(b"life", 100 + number, 0, Acquire("lm"[number % 2], number, 500, waits=True))
    state.apply(b"life", 200 + number, 0, AddReplica(number.to_bytes(16, "big"), number, "n", state.copies_since))
state.begin_epoch(7 << 36, {b"life", b"other"})
print(hashlib.sha256(repr(sorted(facts(state)["items"].items())).encode()).hexdigest(), state.digest().hex())
"""


@pytest.mark.slow
def test_applying_operations_is_deterministic_across_processes():
    found = set()
    for seed in ("1", "2"):
        environment = {**os.environ, "PYTHONHASHSEED": seed, "LC_ALL": "C", "TZ": f"UTC{seed}"}
        environment["PYTHONPATH"] = os.pathsep.join(sys.path)
        done = subprocess.run([sys.executable, "-c", SAME], env=environment, check=True, capture_output=True)
        found.add(done.stdout)
    assert len(found) == 1


@given(st.binary(max_size=20), st.integers(0, 3))
def test_large_messages_are_reassembled(tail, parts):
    message = bytes(parts * PART_BYTES) + tail
    joiner = Reassembler()
    found = [joiner.take((1, 1), part) for part in split(message)]
    assert found == [None] * (len(found) - 1) + [message]


@given(st.integers(0, 3 * PART_BYTES), st.data())
def test_a_message_in_two_buffers_splits_the_same(size, data):
    message = Random(size).randbytes(size)
    at = data.draw(st.integers(0, size))
    parts = list(split(message[:at], message[at:]))
    assert parts == list(split(message))
    assert [has_more_fragments(part) for part in parts] == [True] * (len(parts) - 1) + [False]


@given(rounds, numbers, st.lists(st.tuples(numbers, st.binary(max_size=300)), min_size=1))
def test_operations_encoded_in_two_buffers_give_the_same_message(round_, time_ns, numbered):
    message = Submitted(round_, time_ns, tuple(numbered))
    assert b"".join(encode_submitted(message)) == encode_message(message)


def test_fragments_without_their_first_part_are_dropped():
    joiner = Reassembler()
    first, *others = split(bytes(PART_BYTES + 1))
    for after, is_whole in [({(1, 1)}, True), ({(1, 1), (3, 3)}, False)]:
        joiner.take((1, 1), first)
        joiner.keep({(1, 1), (2, 2)}, after)
        assert any(joiner.take((1, 1), other) is not None for other in others) == is_whole
    for wrong in (b"", first[:5], first + bytes(PART_BYTES), b"\0\0\0\5\0\0\0\5x", b"\0\0\0\0\xff\0\0\0x"):
        with pytest.raises(BadPacket):
            joiner.take((1, 1), wrong)
