"""The daemon handles knet datagrams as the protocol definitions specify, and replies as corosync did."""

import json
from collections import Counter
from pathlib import Path

import pytest
from construct import ConstructError

from totemd.knet.cipher import Protection
from totemd.knet.packets import encode_ping, encode_pong, encode_probe, encode_probe_answer
from totemd.wire.packets import decode_packet
from totemd_protocol import knet as definitions
from totemd_protocol.catalogue import from_json
from totemd_protocol.describe import describe, plain
from worlds.knet_paths import cipher_with_salt
from worlds.knet_world import CAPTURES, address, heard, make_knet

VECTORS = Path(__file__).parents[2] / "protocol" / "vectors"
KEYS = [path.read_bytes() for path in sorted(CAPTURES.glob("*.key"))]
CLEAR = ["knet-clear", "knet-zlib"]
CLOSED = ["knet-hash", "knet-rekey"]


def _vectors(kind):
    for vector in json.loads((VECTORS / f"{kind}.json").read_text())["vectors"]:
        yield bytes.fromhex(vector["hex"]), from_json(vector["fields"])


def test_link_control_packets_match_the_vectors():
    said = Counter()
    for data, f in _vectors("knet_ping"):
        said[encode_ping(f["nodeid"], f["link"], f["clock"], f["seq"], regular=f["regular"]) == data] += 1
    for data, f in _vectors("knet_pong"):
        ping = definitions.PING.build({**f, "type": definitions.PING_TYPE, "nodeid": 7})
        said[encode_pong(f["nodeid"], ping) == data] += 1
    for data, f in _vectors("knet_probe"):
        said[encode_probe(f["nodeid"], f["link"], f["size"], len(data)) == data] += 1
    for data, f in _vectors("knet_probe_answer"):
        probe = encode_probe(7, f["link"], f["size"], f["size"])
        said[encode_probe_answer(f["nodeid"], probe) == data] += 1
    assert said == {True: 6}


def test_data_packets_match_the_vectors():
    """Fragments are excluded, because the sender chooses their size."""
    whole = [(data, f) for data, f in _vectors("knet_data") if f["fragments"] == 1 and not f["compression"]]
    assert len(whole) == 2
    for data, f in whole:
        sender = make_knet(f["nodeid"])
        packet = f["payload"]
        receiver = None if f["to_all"] else packet[9]
        for _ in range(f["seq"] - 1):
            sender.wrap(packet, None, 0.0)
        assert sender.wrap(packet[:9] + bytes(4) + packet[13:], receiver, 0.0) == [data]


@pytest.mark.parametrize("compression", ["none", "zlib", "lzma", "bzip2"])
def test_the_definitions_read_what_the_daemon_sends(compression):
    sender, receiver = make_knet(1, compression=compression), make_knet(2)
    packet = next(f["payload"] for _, f in _vectors("knet_data") if f["to_all"]) + bytes(range(256)) * 9
    datagrams = sender.wrap(packet, None, 0.0)
    parts = [plain(definitions.DATA.parse(datagram)) for datagram in datagrams]
    assert [part["fragment"] for part in parts] == ([0] if len(parts) == 1 else list(range(1, len(parts) + 1)))
    assert {(part["fragments"], part["seq"]) for part in parts} == {(len(parts), 1)}
    joined = b"".join(part["payload"] for part in parts)
    assert (definitions.expand(joined, parts[0]["compression"]) if parts[0]["compression"] else joined) == packet
    opened = [receiver.open(datagram, address(1, 0), 0, 0.0) for datagram in reversed(datagrams)]
    assert opened == [None] * (len(parts) - 1) + [(packet, 1)]


@pytest.mark.parametrize("capture", CLEAR)
def test_pings_and_probes_are_answered_as_by_corosync(capture):
    asked, answered = Counter(), Counter()
    nodes = {nodeid: make_knet(nodeid) for nodeid in (1, 2, 3)}
    for each in heard(capture):
        if each.data[1] in (definitions.PONG_TYPE, definitions.PROBE_ANSWER_TYPE):
            answered[each.data] += 1
        elif each.data[1] in (definitions.PING_TYPE, definitions.PROBE_TYPE):
            node = nodes[each.receiver]
            node.open(each.data, each.source, each.link, each.time_s)
            ((to, answer),) = [(link.address, data) for link, data in node.outbox if data[1] == each.data[1] + 1]
            node.outbox.clear()
            assert to == each.source
            asked[answer] += 1
    assert sum(answered.values()) >= 10
    assert answered <= asked


@pytest.mark.parametrize("capture", CLEAR)
def test_corosync_packets_are_delivered_once(capture):
    """Packets are reassembled and decompressed, and unicast packets carry their target's node id."""
    nodes = {nodeid: make_knet(nodeid) for nodeid in (1, 2, 3)}
    kinds = Counter()
    for each in heard(capture):
        opened = nodes[each.receiver].open(each.data, each.source, each.link, each.time_s)
        if opened is None:
            continue
        packet, sender = opened
        assert each.source == address(sender, each.link)
        decode_packet(packet)
        described = describe(packet)
        assert described["target_nodeid"] in (0, each.receiver)
        kinds[described["kind"], described["target_nodeid"] != 0] += 1
        assert nodes[each.receiver].open(each.data, each.source, each.link, each.time_s) is None
    assert {kind for kind, _ in kinds} == {"orf_token", "commit_token", "join", "mcast", "merge_detect"}
    assert all(named == kind.endswith("token") for kind, named in kinds)


@pytest.mark.parametrize("capture", CLOSED)
def test_the_daemon_decrypts_and_encrypts_like_corosync(capture):
    """The protocol definitions determine each datagram's cipher, hash and key."""
    met = Counter()
    for each in heard(capture):
        cipher, hash_name, content = definitions.uncover(each.data, KEYS)
        for key in KEYS:
            daemons = cipher_with_salt(Protection(cipher, hash_name, key), each.data[:16])
            assert daemons.open(each.data) in (None, content)
            met[cipher, hash_name, daemons.close(content) == each.data] += 1
    count = len(list(heard(capture)))
    assert sum(number for (_, _, same), number in met.items() if same) == count > 100
    expected = {"knet-hash": {("none", "sha1")}, "knet-rekey": {("aes256", "sha256"), ("aes128", "sha1")}}
    assert {(cipher, hash_name) for cipher, hash_name, _ in met} == expected[capture]


@pytest.mark.parametrize("kind", [name for name, _ in definitions.DATAGRAMS.values()])
def test_truncated_datagrams_are_rejected(kind):
    """Only headers are truncated: a fragment may have any length, and packets are checked after reassembly."""
    definition = dict(definitions.DATAGRAMS.values())[kind]
    node = make_knet(1)
    for data, fields in _vectors(kind):
        size = len(data) - len(fields.get("payload", fields.get("filling", b"")))
        link = fields.get("link", 0)
        for end in range(size):
            with pytest.raises(ConstructError):
                definition.parse(data[:end])
            assert node.open(data[:end], address(fields["nodeid"], link), link, 0.0) is None
            assert node.outbox == []
