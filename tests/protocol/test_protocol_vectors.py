"""Codec, definition and golden vector agree for every kind of packet and message (protocol/vectors/).

The definitions and the daemon's codecs were written independently. The vectors were captured from real nodes.
"""

import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from construct import ConstructError

from totemd.cli.developer.decode import has_error
from totemd.errors import BadPacket
from totemd.ids import RingId
from totemd.ipc.native.frames import FrameDecoder, encode_frame
from totemd.node import timeout_changes
from totemd.seal import ADMITTED, Credentials, Key, Reason, Verdict
from totemd.seal import messages as seal_messages
from totemd.seal.datagram import HEADER_SIZE, NONCE_AT, OVERHEAD_BYTES, Header, Kind, decode_header, encode_header
from totemd.seal.suite import Suite
from totemd.services.pauses import Pauses
from totemd.services.readmissions import Readmissions
from totemd.wire import (
    cfg,
    changes,
    cmap,
    cpg,
    groups,
    heartbeat,
    nodelists,
    packets,
    sequencing,
    service,
    sync,
    votequorum,
)
from totemd_protocol import knet
from totemd_protocol.catalogue import DEFINITIONS, from_json
from totemd_protocol.describe import describe, plain

VECTORS = Path(__file__).parents[2] / "protocol" / "vectors"
PACKETS = frozenset({"orf_token", "mcast", "merge_detect", "join", "commit_token", "hold_cancel"}) | {
    "gap",
    "beat",
    "whisper",
    "heartbeat",
    "probe",
    "submission",
    "refusal",
    "progress",
    "bundle",
}

Fields = dict[str, Any]


@dataclass(frozen=True)
class Vector:
    """A parsed golden vector."""

    kind: str
    name: str
    data: bytes
    fields: Fields
    ignored: tuple[tuple[int, int], ...]

    def masked(self, data: bytes) -> bytes:
        """Return `data` with the ignored bytes set to zero."""
        result = bytearray(data)
        for offset, size in self.ignored:
            result[offset : offset + size] = bytes(size)
        return bytes(result)


def _load() -> Iterator[Vector]:
    for path in sorted(VECTORS.glob("*.json")):
        collection = json.loads(path.read_text())
        for entry in collection["vectors"]:
            yield Vector(
                collection["kind"],
                entry["name"],
                bytes.fromhex(entry["hex"]),
                from_json(entry["fields"]),
                tuple((offset, size) for offset, size in entry["ignored"]),
            )


ALL = list(_load())
APART = {"native_frame"} | {kind for kind, _ in knet.DATAGRAMS.values()}
"""Kinds without an entry in CODECS. They are tested below and in test_protocol_knet.py."""
CODED = [vector for vector in ALL if vector.kind not in APART]


def _name(vector: Vector) -> str:
    return f"{vector.kind}: {vector.name}"


@dataclass(frozen=True)
class Codec:
    """The daemon's codec for one kind, and a function that builds the expected record from a vector's fields."""

    decode: Callable[[bytes], Any]
    encode: Callable[[Any], bytes]
    record: Callable[[Fields, bytes], Any]


def _ring(fields: Fields) -> RingId:
    return RingId(fields["rep"], fields["seq"])


def _token(f: Fields, _: bytes) -> packets.OrfToken:
    header = f["header"]
    requests = tuple((_ring(request["ring"]), request["seq"]) for request in f["rtr_list"])
    return packets.OrfToken(
        header["nodeid"], header["target_nodeid"], f["seq"], f["token_seq"], f["aru"], f["aru_addr"], _ring(f["ring"]),
        f["backlog"], f["fcc"], f["retrans_flg"], requests,
    )  # fmt: skip


def _mcast(f: Fields, data: bytes) -> packets.Mcast:
    header = f["header"]
    return packets.Mcast(
        header["nodeid"], header["encapsulated"], f["system_from"], f["seq"], f["this_seqno"], _ring(f["ring"]),
        f["guarantee"], data,
    )  # fmt: skip


def _encode_mcast(mcast: packets.Mcast) -> bytes:
    assert mcast.sender == mcast.system_from
    return packets.encode_mcast(
        mcast.sender, mcast.encapsulated, mcast.seq, mcast.this_seqno, mcast.ring, mcast.guarantee, mcast.payload,
        packets.clock_of(mcast.raw),
    )  # fmt: skip


def _commit(f: Fields, _: bytes) -> packets.CommitToken:
    entries = tuple(
        packets.CommitEntry(_ring(e["ring"]), e["aru"], e["high_delivered"], e["received_flg"]) for e in f["memb_list"]
    )
    lists = tuple(f["addr"]), entries, tuple(f.get("leases", ()))
    return packets.CommitToken(f["header"]["nodeid"], f["token_seq"], _ring(f["ring"]), f["memb_index"], *lists)


def _heartbeat(f: Fields, _: bytes) -> heartbeat.Heartbeat:
    header, reports = f["header"], tuple(heartbeat.PeerReport(**report) for report in f["reports"])
    flags, kbit = header["encapsulated"] & 0xFF, f.get("inbound_kbit") or 0
    return heartbeat.Heartbeat(header["nodeid"], flags, _ring(f["ring"]), f["number"], reports, kbit)


def _read_pause(data: bytes) -> int:
    ring = Mock()
    Pauses(Mock(), ring).receive(1, data)
    return ring.expect_silence.call_args.args[1]


def _read_readmit(data: bytes) -> int:
    ring = Mock()
    Readmissions(Mock(), ring).receive(1, data)
    return ring.readmit.call_args.args[0]


def _multicast_by(request: Callable[[Mock], None]) -> bytes:
    """Return the message that a service without a separate codec sends for a request."""
    host = Mock(sync_in_progress=False)
    request(host)
    return host.multicast.call_args.args[0]


def _join(f: Fields, data: bytes) -> packets.Join:
    lists = tuple(f["proc_list"]), tuple(f["failed_list"])
    told = packets.FEATURE_NODELIST | packets.FEATURE_HEARING
    features = f["announcement"]["features"] & ~told if "announcement" in f else 0
    nodelist, _ = _tail(f, data, 33 + 4 * len(lists[0] + lists[1]), 0)
    flags = f["header"]["encapsulated"] if features else 0
    return packets.Join(
        f["header"]["nodeid"], f["system_from"], f["ring_seq"], *lists, features, nodelist, False, flags
    )


def _submission(f: Fields, _: bytes) -> sequencing.Submission:
    header = f["header"]
    numbers = header["target_nodeid"], f["index"], f["stamp"], f["this_seqno"]
    flags = bool(header["encapsulated"] & 1), bool(header["encapsulated"] & 2)
    needs_confirmation = not header["encapsulated"] & 4
    return sequencing.Submission(header["nodeid"], _ring(f["ring"]), *numbers, *flags, f["payload"], needs_confirmation)


def _refusal(f: Fields, _: bytes) -> sequencing.Refusal:
    return sequencing.Refusal(f["header"]["nodeid"], _ring(f["ring"]), f["term"], f["index"], f["stamp"])


def _read_bundle(data: bytes) -> list[bytes]:
    messages = packets.unbundled(data)
    for message in messages:
        packets.decode_packet(message)
    return messages


def _progress(f: Fields, _: bytes) -> sequencing.Progress:
    sender, asks = f["header"]["nodeid"], bool(f["header"]["encapsulated"] & 1)
    return sequencing.Progress(sender, _ring(f["ring"]), f["aru"], f["safe_up_to"], asks)


def _cmap_values(f: Fields, _: bytes) -> cmap.CmapValues:
    items = tuple(cmap.CmapItem(item["name"], item["type"], item["value"]) for item in f["items"])
    return cmap.CmapValues(f["reason"], items)


def _proc_change(f: Fields, _: bytes) -> cpg.ProcChange:
    return cpg.ProcChange(f["group"], f["pid"], f["reason"])


def _partial(f: Fields, _: bytes) -> cpg.PartialMcast:
    source = f["source"]
    return cpg.PartialMcast(
        f["group"], f["pid"], f["type"], f["msglen"], source["nodeid"], source["connection"], f["data"]
    )


def _nodelist(f: Fields) -> nodelists.Nodelist:
    nodes = tuple(
        nodelists.StatedNode(node["nodeid"], node["votes"], str(ip_address(node["address"]))) for node in f["nodes"]
    )
    return nodelists.Nodelist(f["transport"], f["config_version"], f["digest"], nodes, bool(f["flags"]), f["ring"])


def _tail(f: Fields, data: bytes, packet_size: int, hearing_size: int) -> tuple[bytes, bytes]:
    """Return the nodelist and reachability bytes. Wire order: packet, announcement, reachability, nodelist."""
    end = packet_size + 8 + (hearing_size if "hearing" in f else 0)
    return data[end:] if "nodelist" in f else b"", data[packet_size + 8 : end]


def _sealed(data: bytes) -> tuple[Header, bytes]:
    header = decode_header(data)
    return header, data[HEADER_SIZE:]


def _sealed_record(f: Fields, _: bytes) -> tuple[Header, bytes]:
    return Header(Kind(f["content"]), f["key"], f["nodeid"], f["session"], f["counter"]), f["sealed"]


def _seal_response(f: Fields, _: bytes) -> seal_messages.Response:
    c = f["credentials"]
    credentials = Credentials(
        c["cluster_id"], c["uuid"], c["nodeid"], c["name"].decode(), c["config_version"], c["config_digest"],
        c["features"],
    )  # fmt: skip
    return seal_messages.Response(f["nonce"], credentials)


def _seal_ruling(f: Fields, _: bytes) -> seal_messages.Ruling:
    verdict = ADMITTED
    if f["reason"]:
        verdict = Verdict(list(Reason)[f["reason"] - 1], f["text"].decode(), f["remedy"].decode())
    return seal_messages.Ruling(f["session"], f["nonce"], verdict)


def _seal_message(record: Callable[[Fields, bytes], Any]) -> Codec:
    return Codec(seal_messages.decode_message, seal_messages.encode_message, record)


def _constant(data: bytes) -> Callable[[None], bytes]:
    return lambda _: data


OLD_DOWN_LIST = next(vector.data for vector in ALL if vector.kind == "cpg_downlist_old")


def _changes(function: changes.ChangesFunction, record: Callable[[Fields], changes.ChangesMessage]) -> Codec:
    return Codec(lambda data: changes.decode_changes(function, data), changes.encode_changes, lambda f, _: record(f))


def _state(f: Fields) -> changes.State:
    accepted = (f["accepted_seq"], f["accepted_number"], f["accepted_version"], f["accepted_ident"])
    known = (f["version"], f["ident"], f["digest"], f["flags"], f["highest"])
    return changes.State(_ring(f["ring"]), *known, *accepted, tuple(f["accepted_members"]))


_CHANGES = {
    f"changes_{function.name.lower()}": _changes(function, record)
    for function, record in (
        (changes.ChangesFunction.STATE, _state),
        (changes.ChangesFunction.RECORD, lambda f: changes.Record(_ring(f["ring"]), f["data"])),
        (changes.ChangesFunction.PROPOSE, lambda f: changes.Propose(_ring(f["ring"]), f["data"])),
        (changes.ChangesFunction.PREPARED, lambda f: changes.Prepared(_ring(f["ring"]), f["number"])),
        (
            changes.ChangesFunction.REJECTED,
            lambda f: changes.Rejected(_ring(f["ring"]), f["number"], f["reason"].decode()),
        ),
        (changes.ChangesFunction.COMMIT, lambda f: changes.Commit(_ring(f["ring"]), f["number"])),
        (
            changes.ChangesFunction.WITHDRAW,
            lambda f: changes.Withdraw(_ring(f["ring"]), f["number"], f["reason"].decode()),
        ),
        (changes.ChangesFunction.CONFIRM, lambda f: changes.Confirm(_ring(f["ring"]), f["version"], f["ident"])),
        (changes.ChangesFunction.REVERT, lambda f: changes.Revert(_ring(f["ring"]), f["version"], f["ident"])),
    )
}


CODECS: dict[str, Codec] = {
    "orf_token": Codec(packets.decode_packet, packets.encode_orf_token, _token),
    "mcast": Codec(packets.decode_packet, _encode_mcast, _mcast),
    "merge_detect": Codec(
        packets.decode_packet,
        packets.encode_merge_detect,
        lambda f, data: packets.MergeDetect(
            f["header"]["nodeid"],
            f["system_from"],
            _ring(f["ring"]),
            *_tail(f, data, 29, 2 + 4 * len(f["hearing"]["nodes"]) if "hearing" in f else 0),
        ),
    ),
    "join": Codec(packets.decode_packet, packets.encode_join, _join),
    "commit_token": Codec(packets.decode_packet, packets.encode_commit_token, _commit),
    "hold_cancel": Codec(
        packets.decode_packet,
        packets.encode_hold_cancel,
        lambda f, _: packets.HoldCancel(f["header"]["nodeid"], _ring(f["ring"])),
    ),
    "submission": Codec(packets.decode_packet, packets.encode_submission, _submission),
    "refusal": Codec(packets.decode_packet, packets.encode_refusal, _refusal),
    "progress": Codec(packets.decode_packet, packets.encode_progress, _progress),
    "bundle": Codec(_read_bundle, lambda messages: packets.bundled(1, messages, 1500)[0], lambda f, _: f["messages"]),
    "gap": Codec(
        packets.decode_packet,
        packets.encode_gap,
        lambda f, _: packets.Gap(f["header"]["nodeid"], _ring(f["ring"]), f["first"], f["packets"]),
    ),
    "beat": Codec(
        packets.decode_packet,
        packets.encode_beat,
        lambda f, _: packets.Beat(
            f["header"]["nodeid"],
            _ring(f["ring"]),
            f["number"],
            f["asked_again"],
            tuple((member["number"], member["held_us"], member["lost"]) for member in f["members"]),
            tuple(f.get("round_trips_us") or ()),
            f.get("wall_clock_us") or 0,
        ),
    ),
    "whisper": Codec(
        packets.decode_packet,
        packets.encode_unordered_unicast,
        lambda f, _: packets.UnorderedUnicast(f["header"]["nodeid"], _ring(f["ring"]), f["pid"], f["group"], f["data"]),
    ),
    "heartbeat": Codec(packets.decode_packet, packets.encode_heartbeat, _heartbeat),
    "probe": Codec(
        packets.decode_packet,
        packets.encode_probe,
        lambda f, _: heartbeat.Probe(f["header"]["nodeid"], f["number"], len(f["padding"])),
    ),
    "echo": Codec(
        packets.decode_packet,
        packets.encode_echo,
        lambda f, _: packets.Echo(
            f["header"]["nodeid"],
            *(f[name] for name in ("target", "round", "slot", "is_reply", "instance", "side_port", "stall_ms")),
            len(f["padding"]),
        ),
    ),
    "pause": Codec(
        _read_pause,
        lambda seconds: _multicast_by(lambda host: Pauses(host, Mock()).announce(seconds, Mock())),
        lambda f, _: f["seconds"],
    ),
    "readmit": Codec(
        _read_readmit,
        lambda nodeid: _multicast_by(lambda host: Readmissions(host, Mock()).request(nodeid)),
        lambda f, _: f["nodeid"],
    ),
    "timeout_wanted": Codec(
        timeout_changes.decode_step,
        lambda step: timeout_changes.encode_step(timeout_changes.TIMEOUT_WANTED_FUNCTION, *step),
        lambda f, _: (f["ring_seq"], f["timeout_ms"]),
    ),
    "timeout_ready": Codec(
        timeout_changes.decode_step,
        lambda step: timeout_changes.encode_step(timeout_changes.TIMEOUT_READY_FUNCTION, *step),
        lambda f, _: (f["ring_seq"], f["round"]),
    ),
    "announcement": Codec(packets.decode_announcement, packets.encode_announcement, lambda f, _: f["features"]),
    "nodelist": Codec(nodelists.decode_nodelist, nodelists.encode_nodelist, lambda f, _: _nodelist(f)),
    "nodelist_statement": Codec(
        nodelists.decode_statement, nodelists.encode_statement, lambda f, _: _nodelist(f["nodelist"])
    ),
    "packed": Codec(
        groups.decode_group_packet,
        lambda packet: groups.encode_group_packet(packet.fragmented, packet.continuation, packet.pieces),
        lambda f, _: groups.GroupPacket(f["fragmented"], f["continuation"], f["pieces"]),
    ),
    "group_message": Codec(
        groups.decode_group_message,
        lambda message: groups.encode_group_message(message[0][0], message[1]),
        lambda f, _: (tuple(f["groups"]), f["body"]),
    ),
    "barrier": Codec(sync.decode_sync, sync.encode_barrier, lambda f, _: sync.Barrier(_ring(f["ring"]))),
    "service_build": Codec(
        sync.decode_sync,
        sync.encode_service_build,
        lambda f, _: sync.ServiceBuild(_ring(f["ring"]), tuple(f["services"])),
    ),
    "cmap_mcast": Codec(cmap.decode_cmap_values, cmap.encode_cmap_values, _cmap_values),
    "cfg_ringreenable": Codec(
        cfg.decode_ring_reenable,
        cfg.encode_ring_reenable,
        lambda f, _: cfg.RingReenable(f["source"]["nodeid"], f["source"]["connection"]),
    ),
    "cfg_killnode": Codec(
        cfg.decode_kill_node,
        cfg.encode_kill_node,
        lambda f, _: cfg.KillNode(f["nodeid"], f["reason"].rstrip(b"\0").decode()),
    ),
    "cfg_shutdown": Codec(cfg.decode_shutdown, lambda _: cfg.encode_shutdown(), lambda f, _: None),
    "cfg_reload_config": Codec(
        cfg.decode_reload_config,
        cfg.encode_reload_config,
        lambda f, _: cfg.ReloadConfig(f["source"]["nodeid"], f["source"]["connection"]),
    ),
    "cfg_crypto_reconfig": Codec(
        cfg.decode_crypto_reconfig, cfg.encode_crypto_reconfig, lambda f, _: cfg.CryptoReconfig(f["phase"])
    ),
    "cpg_procjoin": Codec(cpg.decode_proc_join, cpg.encode_proc_join, _proc_change),
    "cpg_procleave": Codec(cpg.decode_proc_leave, cpg.encode_proc_leave, _proc_change),
    "cpg_joinlist": Codec(
        cpg.decode_join_list,
        cpg.encode_join_list,
        lambda f, _: cpg.JoinList(tuple(cpg.JoinListEntry(e["pid"], e["group"]) for e in f["entries"])),
    ),
    "cpg_mcast": Codec(
        cpg.decode_mcast,
        cpg.encode_mcast,
        lambda f, _: cpg.Mcast(f["group"], f["pid"], f["source"]["nodeid"], f["source"]["connection"], f["data"]),
    ),
    # read for its length only, never sent
    "cpg_downlist_old": Codec(cpg.decode_down_list_old, _constant(OLD_DOWN_LIST), lambda f, _: None),
    "cpg_downlist": Codec(
        cpg.decode_down_list, cpg.encode_down_list, lambda f, _: cpg.DownList(f["old_members"], tuple(f["left"]))
    ),
    "cpg_partial_mcast": Codec(cpg.decode_partial_mcast, cpg.encode_partial_mcast, _partial),
    "votequorum_nodeinfo": Codec(
        votequorum.decode_nodeinfo,
        votequorum.encode_nodeinfo,
        lambda f, _: votequorum.NodeInfo(f["nodeid"], f["votes"], f["expected_votes"], f["flags"]),
    ),
    "votequorum_reconfigure": Codec(
        votequorum.decode_reconfigure,
        votequorum.encode_reconfigure,
        lambda f, _: votequorum.Reconfigure(f["nodeid"], f["value"], f["param"]),
    ),
    "votequorum_qdevice_reg": Codec(
        votequorum.decode_qdevice_reg,
        votequorum.encode_qdevice_reg,
        lambda f, _: votequorum.QdeviceReg(f["operation"], f["name"]),
    ),
    **_CHANGES,
    "sealed": Codec(_sealed, lambda sealed: encode_header(sealed[0]) + sealed[1], _sealed_record),
    "seal_hello": _seal_message(lambda f, _: seal_messages.Hello()),
    "seal_challenge": _seal_message(lambda f, _: seal_messages.Challenge(f["nonce"])),
    "seal_response": _seal_message(_seal_response),
    "seal_ruling": _seal_message(_seal_ruling),
    "seal_body": _seal_message(lambda f, _: seal_messages.Body(f["data"])),
    "votequorum_qdevice_reconfigure": Codec(
        votequorum.decode_qdevice_reconfigure,
        votequorum.encode_qdevice_reconfigure,
        lambda f, _: votequorum.QdeviceReconfigure(f["old_name"], f["new_name"]),
    ),
}

SERVICE_KINDS: dict[tuple[int, int], str] = {
    (0, 0): "cmap_mcast",
    (1, 0): "cfg_ringreenable",
    (1, 1): "cfg_killnode",
    (1, 2): "cfg_shutdown",
    (1, 3): "cfg_reload_config",
    (1, 4): "cfg_crypto_reconfig",
    (2, 0): "cpg_procjoin",
    (2, 1): "cpg_procleave",
    (2, 2): "cpg_joinlist",
    (2, 3): "cpg_mcast",
    (2, 4): "cpg_downlist_old",
    (2, 5): "cpg_downlist",
    (2, 6): "cpg_partial_mcast",
    (5, 0): "votequorum_nodeinfo",
    (5, 1): "votequorum_reconfigure",
    (5, 2): "votequorum_qdevice_reg",
    (5, 3): "votequorum_qdevice_reconfigure",
    (33, 0): "nodelist_statement",
    (33, 2): "pause",
    (33, 3): "readmit",
    (33, 4): "timeout_wanted",
    (33, 5): "timeout_ready",
    **{(32, function): f"changes_{function.name.lower()}" for function in changes.ChangesFunction},
}


def _decode_whole(kind: str, data: bytes) -> None:
    """Decode as deep as a receiver does: a packet's payload and a message's body too."""
    decoded = CODECS[kind].decode(data)
    if isinstance(decoded, packets.Mcast) and decoded.encapsulated == packets.ENCAPSULATED:
        _decode_whole("mcast", decoded.payload)
    elif kind in ("mcast", "submission"):
        groups.decode_group_packet(decoded.payload)
    elif kind == "group_message":
        names, body = decoded
        if names == (groups.SYNC_GROUP,):
            sync.decode_sync(body)
        else:
            header = service.decode_service_header(body)
            _decode_whole(SERVICE_KINDS[header.service, header.function], body)


def test_every_definition_has_a_vector_and_every_vector_a_codec() -> None:
    assert {vector.kind for vector in ALL} == set(DEFINITIONS) == set(CODECS) | APART


@pytest.mark.parametrize("vector", ALL, ids=_name)
def test_definition_matches_vector(vector: Vector) -> None:
    definition = DEFINITIONS[vector.kind]
    assert plain(definition.parse(vector.data)) == vector.fields
    assert vector.masked(definition.build(vector.fields)) == vector.masked(vector.data)


@pytest.mark.parametrize("vector", CODED, ids=_name)
def test_codec_matches_vector(vector: Vector) -> None:
    codec = CODECS[vector.kind]
    record = codec.record(vector.fields, vector.data)
    assert codec.decode(vector.data) == record
    assert vector.masked(codec.encode(record)) == vector.masked(vector.data)


def _shortest(vector: Vector) -> int:
    """Return the length below which a decoder without a key must detect truncation."""
    if vector.kind in PACKETS and "announcement" in vector.fields:
        # A packet's trailer is optional, and may hold other data.
        return vector.data.index(b"tot:")
    if "leases" in vector.fields:
        return vector.data.index(b"tot;")
    if vector.fields.get("guarantee") == packets.GUARANTEE_APPOINTMENT:
        # It has a place in the order, so it is accepted whatever its payload.
        return len(vector.data) - len(vector.fields["payload"])
    if vector.kind in ("whisper", "probe"):
        # The last field extends to the end of the datagram.
        return len(vector.data) - len(vector.fields["data" if vector.kind == "whisper" else "padding"])
    return OVERHEAD_BYTES if vector.kind == "sealed" else len(vector.data)


@pytest.mark.parametrize("vector", CODED, ids=_name)
def test_every_truncation_is_a_bad_packet(vector: Vector) -> None:
    for size in range(_shortest(vector)):
        with pytest.raises(BadPacket):
            _decode_whole(vector.kind, vector.data[:size])


@pytest.mark.parametrize("vector", CODED, ids=_name)
def test_truncation_is_an_error_of_the_definition_too(vector: Vector) -> None:
    stride = 1 if len(vector.data) < 100 else 41
    for size in range(0, _shortest(vector), stride):
        if vector.kind in PACKETS:
            assert has_error(describe(vector.data[:size])), size
        elif vector.kind != "group_message":
            with pytest.raises(ConstructError):
                DEFINITIONS[vector.kind].parse(vector.data[:size])


@pytest.mark.parametrize("vector", [vector for vector in ALL if vector.kind == "native_frame"], ids=_name)
def test_native_frame_matches_vector(vector: Vector) -> None:
    assert FrameDecoder().feed(vector.data) == [vector.fields["body"]]
    assert encode_frame(vector.fields["body"]) == vector.data
    for size in range(len(vector.data)):
        assert FrameDecoder().feed(vector.data[:size]) == []


def _named(name: str) -> bytes:
    return next(vector.data for vector in ALL if _name(vector) == name)


def test_the_sequencers_packets_are_described() -> None:
    assert describe(_named("mcast: appointment of node 1"))["sequencer"] == 1
    submission = describe(_named("submission: safe"))
    assert (submission["term"], submission["flags"]) == (77, 1)
    assert submission["packed"]["pieces"][0]["body"] == b"done"
    assert describe(_named("mcast: recovery of a submission"))["inner"] == describe(_named("submission: agreed"))


def test_the_lower_half_of_the_clock_is_in_the_header() -> None:
    assert packets.clock_of(_named("mcast: with the sequencer's clock")) == (1 << 32) + 1750


def test_the_stamp_of_a_refusal_has_62_bits() -> None:
    head = _named("refusal: of an overtaken submission")[:-8]
    highest, absurd = (head + stamp.to_bytes(8, "little") for stamp in (2**62 - 1, 2**62))
    assert packets.decode_packet(highest) == _refusal(DEFINITIONS["refusal"].parse(highest), highest)
    assert has_error(describe(absurd))
    with pytest.raises(BadPacket, match="absurd stamp"):
        packets.decode_packet(absurd)


SEALED = [vector for vector in ALL if vector.kind == "sealed"]


@pytest.mark.parametrize("vector", SEALED, ids=_name)
def test_cipher_suite_matches_vector(vector: Vector) -> None:
    """The vector's bytes were made without the daemon's code (totemd_protocol.sealed)."""
    key = Key.of(bytes(range(100, 132)))
    header = decode_header(vector.data)
    assert header.key_ident == key.ident
    aead = Suite(vector.name.split()[0], bytes(range(16))).session(
        key, header.sender, header.session, 1 if header.kind.to_one else 0
    )
    front = vector.data[:HEADER_SIZE]
    plain = aead.decrypt(front[NONCE_AT:], vector.data[HEADER_SIZE:], front)
    assert front + aead.encrypt(front[NONCE_AT:], plain, front) == vector.data
    if not header.kind.is_control:
        assert describe(plain)["kind"] == "hold_cancel"
    else:
        expected = seal_messages.Challenge if header.kind.to_one else seal_messages.Hello
        assert isinstance(seal_messages.decode_message(plain), expected)
    assert describe(vector.data)["kind"] == "sealed"
