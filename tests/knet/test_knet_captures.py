"""Captured knet traffic from corosync: totemd decodes all of it and produces identical datagrams."""

import pytest

from totemd.cli.developer.pcap import read_datagrams
from totemd.knet import packets
from totemd.knet.cipher import OPEN, Protection, make_cipher
from worlds.knet_paths import Network, cipher_with_salt, packet
from worlds.knet_world import CAPTURES

KEY = (CAPTURES / "knet.key").read_bytes()
AES256 = Protection("aes256", "sha256", KEY)
AES128 = Protection("aes128", "sha1", (CAPTURES / "knet-2.key").read_bytes())
FILES = {"knet-clear": OPEN, "knet-zlib": OPEN, "knet-hash": Protection("none", "sha1", KEY)}
FIRST_ROOMS = (482, 462)
"""libknet's payload bytes per datagram before path MTU discovery: unprotected, and with SHA-1."""

PING = "018100010000004b0400000000000058f8b02600000000000001"
SEALED_PING = (
    "86ee1e24d4bf786c83a296474b063734af1084d80039e3ba42bcc86d3276f6656733938f0897b8faf98dac4201284f18"
    "19a15b783b056f92521d372e9cdfd935a3bb32913565889370fe747b012f3b23"
)


def captured(name):
    return list(read_datagrams(str(CAPTURES / f"{name}.pcap.gz")))


def test_a_ping_of_a_real_node():
    plain, datagram = bytes.fromhex(PING), bytes.fromhex(SEALED_PING)
    assert make_cipher(AES256, bytes).open(datagram) == plain
    assert cipher_with_salt(AES256, datagram[:16]).close(plain) == datagram
    assert packets.encode_ping(1, 0, plain[7:23], 0, regular=True) == plain


@pytest.mark.parametrize(("name", "protection"), FILES.items())
def test_each_captured_datagram_decrypts_and_reencodes_identically(name, protection):
    cipher = make_cipher(protection, bytes)
    kinds = set()
    for captured_datagram in captured(name):
        plain = cipher.open(captured_datagram.payload)
        assert cipher.close(plain) == captured_datagram.payload
        kind, sender = plain[1], int.from_bytes(plain[2:4], "big")
        kinds.add(kind)
        if kind == packets.PING:
            _, _, _, link, clock, last, regular = packets.PING_BODY.unpack(plain)
            assert packets.encode_ping(sender, link, clock, last, regular=regular) == plain
        elif kind == packets.PONG:
            assert packets.encode_pong(sender, plain) == plain
        elif kind == packets.PROBE:
            assert packets.encode_probe(sender, plain[6], packets.probe_size(plain), len(plain)) == plain
            assert cipher.room(packets.probe_size(plain) - 28) == len(plain)
        elif kind == packets.PROBE_ANSWER:
            assert packets.encode_probe_answer(sender, plain) == plain
        else:
            assert packets.DATA_HEAD.pack(*packets.DATA_HEAD.unpack_from(plain)) == plain[: packets.DATA_HEAD_SIZE]
    assert kinds >= {packets.DATA, packets.PING, packets.PONG}


def messages(name, protection, sender):
    """Map each sequence number to the recipient and the datagrams of its first transmission."""
    cipher, found = make_cipher(protection, bytes), {}
    for captured_datagram in captured(name):
        plain = cipher.open(captured_datagram.payload)
        if plain[1] == packets.DATA and plain[3] == sender:
            to = int(captured_datagram.destination[-1])
            parts = found.setdefault(int.from_bytes(plain[6:8], "big"), (to, []))[1]
            if plain not in parts:
                parts.append(plain)
    return {number: found[number] for number in sorted(found)}


@pytest.mark.parametrize("sender", [1, 2])
@pytest.mark.parametrize(("name", "protection"), [item for item in FILES.items() if item[0] != "knet-zlib"])
def test_the_same_packets_become_the_same_datagrams(name, protection, sender):
    """Fragments match too, except those sent before the sender had discovered the path MTU."""
    network = Network(3, protection=protection)
    knet, cipher = network.nodes[sender].knet, make_cipher(protection, bytes)
    number = compared = 0
    for wanted, (to, parts) in messages(name, protection, sender).items():
        if len(parts) != parts[0][11] or (len(parts) > 1 and len(parts[0]) - packets.DATA_HEAD_SIZE in FIRST_ROOMS):
            continue
        whole = b"".join(part[packets.DATA_HEAD_SIZE :] for part in parts)
        while number < wanted - 1:
            knet.wrap(packet(b"to somebody else"), None, network.now)
            number += 1
        datagrams = knet.wrap(whole, None if parts[0][10] else to, network.now)
        number += 1
        assert [cipher.open(datagram) for datagram in datagrams] == parts
        compared += 1
    assert compared > 10


@pytest.mark.parametrize(("name", "protection"), FILES.items())
def test_a_node_that_listens_gets_each_message_once(name, protection):
    network = Network(3, links=2, protection=protection, start=False)
    for nodeid in (1, 2, 3):
        node = network.nodes[nodeid]
        ours = [datagram for datagram in captured(name) if datagram.destination[-1] == str(nodeid)]
        for datagram in ours:
            number = datagram.destination_port - 5405
            source = network.address(int(datagram.source[-1]), number)
            node.knet.open(datagram.payload, source, number, network.now)
            opened = node.knet.open(datagram.payload, source, number, network.now)
            assert opened is None, "the same again"
        assert not node.knet.dropped


def test_a_node_follows_a_key_rotation():
    """Like the captured ring, the node accepts both keys, then sends with the new one, then drops the old one."""
    datagrams = captured("knet-rekey")
    network = Network(3, protection=AES256, start=False)
    node = network.nodes[3]
    node.knet.receive_also(AES128)
    heard = 0
    for count, datagram in enumerate(datagrams):
        if count == len(datagrams) // 6:
            node.knet.send_with(AES128)
        if count == len(datagrams) // 2:
            node.knet.receive_also(None)
        if datagram.destination[-1] == "3":
            source = network.address(int(datagram.source[-1]), 0)
            heard += node.knet.open(datagram.payload, source, 0, network.now) is not None
    assert heard > 20
    assert not node.knet.dropped
