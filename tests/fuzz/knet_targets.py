"""Fuzz targets for knet input: from any sender if unencrypted, from a faulty member if encrypted."""

import contextlib
import hmac
from functools import partial
from random import Random
from typing import Final

from chunking import chunk, chunks
from totemd.config.model import Configuration, KnetSettings, LinkMode
from totemd.errors import BadPacket
from totemd.knet import Knet
from totemd.knet.cipher import CIPHERS, HASHES, OPEN, Protection, make_cipher
from totemd.knet.compression import MODELS, Expander, clamp_level, load
from totemd.knet.link import Link
from totemd.knet.packets import (
    FRAGMENTS_MAX,
    PACKET_SIZE_MAX,
    PING,
    PROBE,
    encode_pong,
    encode_probe_answer,
    probe_size,
)
from totemd.knet.peer import UNFINISHED_MAX, Peer
from totemd.node import Node
from totemd.wire.heartbeat import STALLED
from totemd.wire.packets import PacketType
from totemd_protocol import knet as definitions
from totemd_protocol.describe import describe, jsonable
from worlds.knet_world import address, configure, make_knet

KEY: Final = bytes(range(256))
PROTECTIONS: Final = (
    OPEN,
    *(Protection(cipher, hash_name, KEY) for hash_name in HASHES for cipher in CIPHERS if hash_name != "none"),
)


def knet_datagrams(data: bytes) -> None:
    """Fuzz an unencrypted datagram. A complete packet in it must match the reference definitions' result."""
    opened = make_knet(2).open(data, address(1, 0), 0, 0.0)
    jsonable(describe(data))
    if opened is not None:
        packet, sender = opened
        fields = definitions.DATA.parse(data)
        assert sender == fields.nodeid
        expanded = definitions.expand(fields.payload, fields.compression) if fields.compression else fields.payload
        assert expanded in (None, packet)


def knet_encryption(data: bytes) -> None:
    """Fuzz the cipher that the first byte selects.

    The rest of the input is used as a raw datagram, as a datagram with a valid HMAC appended, and as plaintext.
    """
    protection = PROTECTIONS[data[0] % len(PROTECTIONS)] if data else OPEN
    cipher = make_cipher(protection, Random(1).randbytes)
    data = data[1:]
    cipher.open(data)
    if protection.hash != "none":
        authenticated = data + hmac.digest(KEY, data, protection.hash)
        plain = cipher.open(authenticated)
        found = definitions.uncover(authenticated, [KEY])
        assert found is not None
        assert found[0] != protection.cipher or found[2] == plain
    closed = cipher.close(data)
    assert cipher.open(closed) == data
    assert cipher.room(len(closed)) >= len(data) > cipher.room(len(closed) - 1)


WHOLE, PART, BEGINS, SAYS = range(4)
"""Events for a peer's sequence numbers: a message, a fragment, a restart, a report of its last number."""


def knet_fragments(data: bytes) -> None:
    """Fuzz reassembly with fragments in any order and with arbitrary headers."""
    peer = Peer(2)
    for kind, piece in chunks(data):
        number = int.from_bytes(piece[:2], "little")
        if kind % 4 == WHOLE:
            peer.take(number)
            assert not peer.take(number)
        elif kind % 4 == BEGINS:
            peer.note_restart()
        elif kind % 4 == SAYS:
            peer.has_sent(number)
        elif len(piece) >= 4:
            with contextlib.suppress(ValueError):
                whole = peer.add_fragment(number, piece[2], piece[3], piece[4:] * (1 + kind))
                assert whole is None or len(whole) <= PACKET_SIZE_MAX
        assert len(peer._unfinished) <= UNFINISHED_MAX


def knet_compression(data: bytes) -> None:
    """The first byte selects a compression model; the rest is used as compressed data, then as plain data."""
    model = data[0] % len(MODELS) if data else 0
    data = data[1:]
    expanded = None
    with contextlib.suppress(BadPacket):
        expanded = Expander().expand(data, model)
        assert len(expanded) <= PACKET_SIZE_MAX
    try:
        also = definitions.expand(data, model)
    except ValueError:
        assert expanded is None
    else:
        assert also in (None, expanded)
    if model:
        with contextlib.suppress(ImportError):
            name = MODELS[model]
            assert Expander().expand(load(name).compress(data, clamp_level(name, 0)), model) == data


RAW, MEMBER, ANSWER, WAIT, SEND, CARRIES, REKEY, CONFIGURE = range(8)
"""Events for a node.

In order: a raw datagram; a datagram encrypted by a member; replies to its requests, except to probes above a given
size; time passes; it sends; its interface changes; the peers switch to another key that it knows; its settings change.
"""


def knet_node(data: bytes) -> None:
    """Fuzz a node with links to two peers. The first byte selects the cipher and hash.

    The node must raise nothing, stay within its bounds, answer a datagram with at most three, and keep a route to each
    peer.
    """
    protection = PROTECTIONS[sum(data[:1]) % len(PROTECTIONS)]
    knet = make_knet(1, protection=protection)
    cipher = make_cipher(protection, Random(2).randbytes)
    now = 0.0
    asked: list[tuple[Link, bytes]] = []
    for kind, piece in chunks(data[1:], 128):
        what, sender, link, number = kind % 8, 2 + (kind >> 3) % 2, (kind >> 4) % 2, int.from_bytes(piece[:2], "little")
        if what in (RAW, MEMBER):
            knet.open(piece if what == RAW else cipher.close(piece), address(sender, link), link, now)
            assert len(knet.outbox) <= 3
        elif what == ANSWER:
            now += sum(piece[2:3]) / 500
            for each, question in asked:
                answer = _answer(each.nodeid, cipher.open(question) or b"", number or 65535)
                if answer:
                    knet.open(cipher.close(answer), each.address, each.number, now)
            asked = []
        elif what == WAIT:
            now = _wait(knet, now, min(number, 5000) / 1000)
        elif what == SEND:
            _send(knet, piece, sender if kind >> 6 else None, now)
            assert len(knet.wrap_will(bytes(41), link)) == 2
        elif what == CARRIES:
            knet.interface_carries(link, max(number, 576), now)
        elif what == REKEY:
            protection = PROTECTIONS[number % len(PROTECTIONS)]
            cipher = make_cipher(protection, Random(kind).randbytes)
            knet.receive_also(protection)
            knet.on_next = partial(_follow, knet, protection)
        else:
            _configure(knet, piece, now)
        _wait(knet, now, 0)
        asked = (asked + knet.outbox)[-40:]
        knet.outbox.clear()
        _check(knet)


def _answer(nodeid: int, question: bytes, size_max: int) -> bytes:
    """Return the peer's reply over a link that carries at most `size_max` bytes."""
    if question[1:2] == bytes((PING,)):
        return encode_pong(nodeid, question)
    if question[1:2] == bytes((PROBE,)) and probe_size(question) <= size_max:
        return encode_probe_answer(nodeid, question)
    return b""


def _send(knet: Knet, piece: bytes, nodeid: int | None, now: float) -> None:
    """Send a packet of arbitrary length, with the type that the first byte selects."""
    kind = PacketType.HEARTBEAT if piece[:1] == b"\xff" else sum(piece[:1]) % 6
    size = 14 + int.from_bytes(piece[1:3], "little") % (PACKET_SIZE_MAX - 14)
    flags = STALLED if kind == PacketType.HEARTBEAT else 0x55
    datagrams = knet.wrap(bytes((0x70, 0xC0, 3, kind, flags)).ljust(size, b"\x55"), nodeid, now)
    assert 1 <= len(datagrams) <= FRAGMENTS_MAX
    ways = [way for peer in knet.others() if peer.reachable for way in peer.ways]
    assert all(len(datagram) + way.headers_bytes <= way.mtu_bytes for datagram in datagrams for way in ways)


def _configure(knet: Knet, piece: bytes, now: float) -> None:
    mode, links, nodes, compression, mtu = piece.ljust(5, b"\0")[:5]
    configure(
        knet,
        now,
        nodes=2 + nodes % 3,
        links=1 + links % 3,
        mode=list(LinkMode)[mode % 3],
        compression=("none", "zlib")[compression % 2],
        mtu_bytes=mtu and 576 + 16 * mtu,
    )


def _follow(knet: Knet, protection: Protection, nodeid: int) -> None:
    """Switch to the key that a peer has begun to use."""
    knet.send_with(protection)


def _wait(knet: Knet, now: float, seconds: float) -> float:
    """Advance time, firing each timer at its deadline."""
    until = now + seconds
    for _ in range(1000):
        if knet.next_deadline > until:
            return until
        now = max(now, knet.next_deadline)
        knet.handle_timer(now)
    raise AssertionError("it is never done")


def _check(knet: Knet) -> None:
    assert len(knet.dropped) < 20
    for peer in knet.others():
        assert knet.ways(peer.nodeid)
        assert len(peer._unfinished) <= UNFINISHED_MAX
        for link in peer.links.values():
            assert 576 <= link.mtu_bytes <= 65535


def knet_configured(configuration: Configuration) -> None:
    """Run a node with a configuration that passed validation."""
    settings = configuration.transport.knet
    assert isinstance(settings, KnetSettings)
    effects: list[object] = []
    with contextlib.suppress(ImportError):
        node = Node(
            configuration,
            stored_ring_seq=0,
            incarnation="f",
            own_uid=0,
            random=Random(1).random,
            emit=effects.append,
            now=0.0,
            knet=lambda nodeid, changed: Knet(nodeid, OPEN, Random(1).randbytes, changed),
        )
        node.start(0.0)
        node.handle_timer(1.0)
        assert effects


def datagram_seeds(vectors: dict[str, bytes], nodeid: int = 1) -> dict[str, bytes]:
    """Return the golden datagram `vectors` with their sender changed to a node that the target knows."""
    return {name: data[:2] + nodeid.to_bytes(2, "big") + data[4:] for name, data in vectors.items()}


def encryption_seeds(vectors: dict[str, bytes]) -> dict[str, bytes]:
    """Return a ping for each combination of cipher and hash."""
    ping = next(data for name, data in vectors.items() if name.startswith("knet_ping"))
    return {f"{each.cipher} {each.hash}": bytes((number,)) + ping for number, each in enumerate(PROTECTIONS)}


def fragment_seeds() -> dict[str, bytes]:
    """Return seeds with ordered, reordered, duplicated, restarted, oversized and too many messages."""

    def part(number: int, count: int, position: int, repeat: int = 0) -> bytes:
        return chunk(PART + 4 * repeat, number.to_bytes(2, "little") + bytes((count, position)) + b"part")

    def word(kind: int, number: int) -> bytes:
        return chunk(kind, number.to_bytes(2, "little"))

    return {
        "in order": part(1, 2, 1) + part(1, 2, 2) + part(1, 2, 2),
        "turned round": part(65535, 3, 3) + part(65535, 3, 1) + part(65535, 3, 2),
        "other counts": part(7, 2, 1) + part(7, 3, 2) + part(7, 0, 0) + part(7, 2, 3),
        "many": b"".join(part(number, 2, 1) for number in range(1, 40)) + part(3, 2, 2) + part(30, 2, 2),
        "long": b"".join(part(5, 255, position, 62) for position in range(1, 200)),
        "numbers": word(WHOLE, 1) + word(SAYS, 40000) + word(WHOLE, 40001) + word(BEGINS, 0) + word(WHOLE, 1),
    }


def compression_seeds() -> dict[str, bytes]:
    """Return compressed samples for each available model."""
    seeds = {"none": b"\0nothing"}
    for number, name in enumerate(MODELS[1:], 1):
        with contextlib.suppress(ImportError):
            made = load(name).compress(b"the ring's packet " * 20, clamp_level(name, 0))
            seeds[name] = bytes((number,)) + made
            seeds[f"{name}, cut off"] = bytes((number,)) + made[:-3]
            seeds[f"{name}, long"] = bytes((number,)) + load(name).compress(bytes(70000), clamp_level(name, 0))
    return seeds


def node_seeds(vectors: dict[str, bytes]) -> dict[str, bytes]:
    """Return seeds in which links come up, carry messages, become suspect and fail.

    They cover each link mode and several ciphers.
    """
    up = (chunk(WAIT, b"") + chunk(ANSWER, b"") + chunk(WAIT, b"\xc8\0")) * 6
    narrow = (chunk(WAIT, b"\xc8\0") + chunk(ANSWER, b"\xe8\3")) * 12
    sent = chunk(SEND, b"\1\0\1") + chunk(SEND + 64, b"\0\x30\0") + chunk(SEND, b"\xff\0\1") + chunk(SEND, b"\1\0\xc0")
    doubted = chunk(WAIT, b"\x20\3") + sent + chunk(ANSWER, b"")
    down = chunk(WAIT, b"\xb8\x0b") + sent
    datagrams = [data[:400] for data in datagram_seeds(vectors, 2).values()]
    said = b"".join(chunk(kind + link, data) for kind in (MEMBER, RAW) for link in (0, 16) for data in datagrams)
    changed = (
        chunk(REKEY, b"\5")
        + chunk(MEMBER, datagrams[-1])
        + chunk(CARRIES, b"\x20\3")
        + sent
        + chunk(CONFIGURE, b"\1\0\0\1\x20")
        + up
        + sent
    )
    seeds = {"quiet": b"\0" + down, "said": b"\0" + up + said, "said under a key": b"\5" + up + said}
    for mode in range(3):
        configured = chunk(CONFIGURE, bytes((mode, 1, 1, mode)))
        seeds[f"mode {mode}"] = bytes((6 * mode,)) + configured + up + sent + doubted + down + up + changed
        seeds[f"mode {mode}, narrow"] = bytes((6 * mode,)) + configured + up + narrow + sent + down
    return seeds
