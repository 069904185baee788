"""The sans-IO client protocol of the native socket: chunks, replies, events, and invalid daemon output."""

from typing import Any

import msgpack
import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from fake_daemon import STATUS
from totemd.client import requests
from totemd.client.errors import ConnectionLost, CutOff, ProtocolError, Refused, TotemdClientError, TryAgain
from totemd.client.protocol import ClientProtocol, Incoming, Pushed, Ready, Reply
from totemd.client.records import (
    Cause,
    CmapChanged,
    CmapValue,
    Delivered,
    GroupChange,
    GroupMember,
    MembersChanged,
    Membership,
    QuorumStatus,
    Synchronized,
    Welcome,
    decode_current,
    decode_status,
)
from totemd.ids import RingId
from totemd.ipc.native.frames import FrameDecoder, encode_frame
from totemd.limits import FRAME_SIZE_MAX

pytestmark = [pytest.mark.realtime, pytest.mark.libraries, pytest.mark.compiled]

HELLO = {
    "hello": {"protocol": 1, "server": "totemd", "version": "1", "nodeid": 7, "cluster_name": "c", "incarnation": "f"}
}
RING = {"rep": 1, "seq": 9, "id": "1.9"}


def take_all(protocol: ClientProtocol) -> list[Incoming]:
    taken = []
    while (incoming := protocol.take()) is not None:
        taken.append(incoming)
    return taken


def greeted() -> ClientProtocol:
    protocol = ClientProtocol("test")
    protocol.append(encode_frame(HELLO))
    assert take_all(protocol) == [Welcome("1", 7, "c", "f")]
    return protocol


def pushed(name: str, data: dict[str, Any]) -> object:
    protocol = greeted()
    protocol.append(encode_frame({"event": name, "of": 3, "data": data}))
    [incoming] = take_all(protocol)
    assert isinstance(incoming, Pushed)
    assert incoming.of == 3
    return incoming.event


def test_hello_names_protocol_and_client() -> None:
    [frame] = FrameDecoder().feed(ClientProtocol("me").hello())
    assert frame == {"hello": {"protocol": 1, "client": "me"}}


def test_daemon_shutdown_before_the_hello_reply_is_reported() -> None:
    protocol = ClientProtocol("me")
    protocol.append(encode_frame({"event": "closing", "data": {"reason": "the daemon ends"}}))
    with pytest.raises(CutOff, match="the daemon ends"):
        protocol.take()


def test_requests_have_fresh_ids_and_their_arguments() -> None:
    protocol = greeted()
    sent = [protocol.request(request) for request in (requests.status(), requests.expected(3))]
    assert [FrameDecoder().feed(frame)[0] for _, frame in sent] == [
        {"id": sent[0][0], "do": "status", "with": {}},
        {"id": sent[1][0], "do": "expected", "with": {"votes": 3}},
    ]
    assert sent[0][0] != sent[1][0]


def test_too_large_request_is_refused_here() -> None:
    with pytest.raises(Refused) as caught:
        greeted().request(requests.cpg_multicast(b"g", bytes(FRAME_SIZE_MAX), safe=False))
    assert caught.value.code == "too_big"


def test_unencodable_number_is_rejected_locally() -> None:
    with pytest.raises(Refused) as caught:
        greeted().request(requests.expected(2**70))
    assert caught.value.code == "bad_request"


@given(st.lists(st.integers(1, 40), max_size=30))
def test_pieces_of_any_size_make_the_same_frames(sizes: list[int]) -> None:
    data = encode_frame({"id": 1, "ok": 5}) + encode_frame({"event": "ready", "of": 0, "data": {}})
    data += encode_frame({"id": 2, "error": {"code": "exist", "message": "there"}})
    protocol, taken = greeted(), []
    for size in [*sizes, len(data)]:
        protocol.append(data[:size])
        data = data[size:]
        taken += take_all(protocol)
    ok, ready, refused = taken
    assert ok == Reply(1, 5, None)
    assert ready == Ready()
    assert isinstance(refused, Reply)
    assert isinstance(refused.error, Refused)
    assert refused.error.code == "exist"


def test_try_again_has_its_own_class() -> None:
    protocol = greeted()
    protocol.append(encode_frame({"id": 1, "error": {"code": "try_again", "message": "full"}}))
    [reply] = take_all(protocol)
    assert isinstance(reply, Reply)
    assert isinstance(reply.error, TryAgain)


def test_events_are_records() -> None:
    members = [{"nodeid": 1, "pid": 10}]
    assert pushed("deliver", {"group": b"g", "nodeid": 1, "pid": 10, "data": b"x"}) == Delivered(b"g", 1, 10, b"x")
    assert pushed(
        "members",
        {"group": b"g", "members": members, "joined": [{"nodeid": 1, "pid": 10, "reason": "join"}], "left": []},
    ) == MembersChanged(b"g", (GroupMember(1, 10),), (GroupChange(1, 10, "join"),), ())
    assert pushed(
        "membership",
        {"kind": "transitional", "ring": RING, "members": [1], "joined": [], "left": [2], "reason": "token lost"},
    ) == Membership("transitional", RingId(1, 9), (1,), (), (2,), "token lost")
    assert pushed("synchronized", {"ring": RING}) == Synchronized(RingId(1, 9))
    assert pushed(
        "cmap", {"event": "add", "key": "a.b", "new": {"type": "u8", "value": 1}, "old": None}
    ) == CmapChanged("add", "a.b", CmapValue("a.b", "u8", 1), None)


def test_current_state_of_track_reads_as_events() -> None:
    membership = {"ring": RING, "members": [1, 2]}
    quorum = {"quorate": True, "ring": RING, "expected_votes": 2, "total_votes": 2, "quorum": 2, "nodes": []}
    assert decode_current({"membership": membership, "quorum": quorum}) == (
        Membership("regular", RingId(1, 9), (1, 2), (), (), ""),
        QuorumStatus(True, RingId(1, 9), 2, 2, 2, ()),
    )
    assert decode_current({"membership": None, "quorum": None}) == ()


def test_unknown_events_and_keys_are_ignored() -> None:
    protocol = greeted()
    protocol.append(
        encode_frame({"event": "novelty", "of": 3, "data": {}}) + encode_frame({"id": 1, "ok": 0, "new": 1})
    )
    assert take_all(protocol) == [Reply(1, 0, None)]


def test_disconnect_with_and_without_a_reason() -> None:
    protocol = greeted()
    lost = protocol.ended()
    assert isinstance(lost, ConnectionLost)
    assert not isinstance(lost, CutOff)
    protocol.append(encode_frame({"event": "closing", "of": 0, "data": {"reason": "client does not read"}}))
    assert take_all(protocol) == []
    lost = protocol.ended()
    assert isinstance(lost, CutOff)
    assert lost.reason == "client does not read"


def test_error_without_an_id_ends_the_connection() -> None:
    protocol = greeted()
    protocol.append(encode_frame({"error": {"code": "bad_frame", "message": "no map"}}))
    with pytest.raises(CutOff, match="no map"):
        protocol.take()


@pytest.mark.parametrize(
    ("answer", "expected"),
    [
        ({"error": {"code": "protocol", "message": "speak 2", "supported": [2]}}, ProtocolError),
        ({"error": {"code": "access", "message": "uid 5 may not"}}, Refused),
        ({"id": 1, "ok": {}}, ProtocolError),
        ({"hello": 5}, ProtocolError),
        ({"hello": {"version": "1"}}, ProtocolError),
    ],
)
def test_bad_answers_to_hello(answer: dict[str, Any], expected: type[TotemdClientError]) -> None:
    protocol = ClientProtocol("test")
    protocol.append(encode_frame(answer))
    with pytest.raises(expected):
        protocol.take()


no_frames = st.one_of(
    st.binary(max_size=200).map(lambda body: b"\xc1" + body),
    st.binary(min_size=1, max_size=200).map(lambda rest: msgpack.packb({"id": 1}) + rest),
    st.integers(0, 8).map(lambda size: msgpack.packb({"id": 1, "ok": 2})[:size]),
    (st.none() | st.integers(0, 1000) | st.text() | st.lists(st.booleans())).map(msgpack.packb),
)
"""An unused type, trailing bytes, a truncated map, and values that are no map."""


@given(
    no_frames.map(lambda body: len(body).to_bytes(4) + body)
    | st.integers(FRAME_SIZE_MAX + 1, 2**32 - 1).map(lambda length: length.to_bytes(4))
)
def test_garbage_is_a_protocol_error(data: bytes) -> None:
    protocol = greeted()
    protocol.append(data)
    with pytest.raises(ProtocolError):
        take_all(protocol)


values = st.recursive(
    st.none() | st.booleans() | st.integers(-1, 9) | st.text(max_size=3) | st.binary(max_size=3),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.sampled_from(["rep", "seq", "total"]), inner),
    max_leaves=5,
)


@given(st.sampled_from(sorted(STATUS)), values)
def test_malformed_status_is_a_protocol_error(key: str, value: object) -> None:
    # An empty value can stand for an absent field.
    assume(value and type(value) is not type(STATUS[key]))
    with pytest.raises(ProtocolError):
        decode_status({**STATUS, key: value})


def test_status_is_a_record() -> None:
    status = decode_status(STATUS)
    assert status.ring == RingId(1, 9)
    assert status.votes.quorum == 2
    assert [member.name for member in status.members] == ["n1", "n2", "n3"]
    assert status.last_change is not None
    assert status.last_change.reason == "n3 joined"
    assert status.last_change.cause is None


def test_a_change_has_its_cause() -> None:
    change = {**STATUS["last_change"], "cause": {"kind": "joins", "nodes": [3], "more": 1}}
    status = decode_status({**STATUS, "last_change": change})
    assert status.last_change is not None
    assert status.last_change.cause == Cause("joins", (3,))
