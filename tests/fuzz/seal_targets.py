"""Fuzz targets for encrypted input from an unknown sender, a holder of an old key, or a faulty member."""

import contextlib
from random import Random
from typing import Final

from chunking import chunk, chunks
from totemd.errors import OperatorError
from totemd.seal import OVERHEAD_BYTES, Credentials, Key, KeyRing, Reason, Verdict
from totemd.seal.datagram import HEADER_SIZE, NONCE_AT, Header, Kind, decode_header, encode_header
from totemd.seal.keys import KEYS_MAX
from totemd.seal.messages import (
    Challenge,
    Hello,
    MessageType,
    Response,
    encode_message,
)
from totemd.seal.peers import PEERS_MAX
from totemd.seal.suite import Suite
from worlds.sealed_nodes import CLUSTER_ID, KEY, Air, SealedNode

OLD_KEY: Final = Key.of(bytes(range(32)))
RAW, CHANGED, MEMBER, STRANGER, FORMER, WAIT = range(6)
"""Event kinds.

In order: a raw datagram; a sent datagram with some bytes changed; a control message or packet encrypted by a member;
one encrypted by an unknown session; the same under a retired key; time passes.
"""


def key_file(data: bytes) -> None:
    """Fuzz the key file parser."""
    with contextlib.suppress(OperatorError):
        ring = KeyRing.parse(data)
        assert 1 <= len(ring.all()) <= KEYS_MAX
        assert KeyRing.parse(ring.to_bytes()) == ring


def sealed_datagrams(data: bytes) -> None:
    """Send arbitrary datagrams to a node in a ring of three.

    The node must raise nothing, answer each datagram with at most three, forget no peer and stay within its bounds.
    """
    air = Air(1)
    keys = KeyRing(KEY, (), (OLD_KEY,))
    nodes = [air.node(nodeid, keys=keys, judge=_judge) for nodeid in (1, 2, 3)]
    victim, member = nodes[0], nodes[1]
    sender = _Sender(member, victim)
    packets = len(victim.heard)
    for kind, piece in chunks(data, 64):
        if kind % 6 == WAIT:
            _wait(air, victim, min(int.from_bytes(piece[:2], "little"), 3000) / 1000)
            continue
        victim.receive(sender.make(kind, piece, air.sent), air.now)
        sent = victim.take()
        assert len(sent) <= 3
        for _, datagram in sent:
            decode_header(datagram)
            air.sent.append(datagram)
    assert len(victim.heard) <= packets + 64
    assert len(victim.seal._handshake.peers) <= PEERS_MAX
    assert len(victim.seal.counters) < 50
    assert len(victim.logged) < 200
    assert all(line.isprintable() for _, line in victim.logged)


def _judge(shown: Credentials) -> Verdict:
    """Choose the verdict by the node's name, so that the fuzzer can reach every verdict."""
    reason = next((reason for reason in Reason if reason.value == shown.name), None)
    return Verdict(reason, shown.name, shown.name)


def _wait(air: Air, victim: SealedNode, seconds: float) -> None:
    air.now += seconds
    for _ in range(100):
        if victim.seal.next_deadline() > air.now:
            break
        victim.seal.handle_timer(air.now)
        victim.take()
    assert victim.seal.next_deadline() > air.now


class _Sender:
    """Builds datagrams from the fuzzer's input."""

    def __init__(self, member: SealedNode, victim: SealedNode) -> None:
        self._member = member
        self._victim = victim
        self._counter = 1000
        self._suite = Suite("aes256", member.cluster_id)

    def make(self, kind: int, piece: bytes, sent: list[bytes]) -> bytes:
        if kind % 6 == RAW:
            return piece
        if kind % 6 == CHANGED:
            original = bytearray(sent[piece[0] % len(sent)] if piece else sent[0])
            for place, value in zip(piece[1::2], piece[2::2], strict=False):
                original[place % len(original)] ^= value
            return bytes(original)
        piece = self._fitting(piece, retired=kind % 6 == FORMER)
        key = OLD_KEY if kind % 6 == FORMER else KEY
        session = self._member.session if kind % 6 == MEMBER else bytes([kind // 12]) * 16
        self._counter += 1
        to_one = kind // 12 % 2 == 1
        content = (Kind.RING_TO_ONE if to_one else Kind.RING) if kind // 6 % 2 else Kind.CONTROL
        header = encode_header(Header(content, key.ident, self._member.nodeid, session, self._counter))
        aead = self._suite.session(key, self._member.nodeid, session, 1 if content.to_one else 0)
        return header + aead.encrypt(header[NONCE_AT:HEADER_SIZE], piece, header)

    def _fitting(self, piece: bytes, *, retired: bool) -> bytes:
        """Insert the expected nonce and session into a response or ruling, as no fuzzer would guess them."""
        peer = self._victim.seal._handshake.peers.get(self._member.nodeid)
        if peer is None:
            return piece
        dealings = peer.dealings[retired]
        if piece[:1] == bytes((MessageType.RESPONSE,)) and dealings.nonce is not None:
            return piece[:1] + dealings.nonce + piece[17:]
        if piece[:1] == bytes((MessageType.RULING,)) and dealings.answered:
            return piece[:1] + self._victim.session + dealings.answered[-1] + piece[33:]
        return piece


def seal_seeds(messages: dict[str, bytes]) -> dict[str, bytes]:
    """Return seeds built from `messages`, the golden vectors of control datagram payloads."""
    seeds = {
        name: b"".join(chunk(kind, data) for kind in (MEMBER, STRANGER, FORMER)) for name, data in messages.items()
    }
    for reason in ("pike", *Reason):
        shown = Credentials(CLUSTER_ID, bytes(16), 2, reason, 1, bytes(16), 0)
        response = encode_message(Response(bytes(16), shown))
        for kind in (MEMBER, STRANGER, FORMER):
            hello = chunk(kind, encode_message(Hello())) + chunk(kind, encode_message(Challenge(bytes(16))))
            again = chunk(WAIT, b"\xff\x02") + chunk(kind + 6, b"packet")
            seeds[f"{reason} {kind}"] = hello + chunk(kind, response) + again + chunk(MEMBER, response) + again
    seeds["ring packets"] = b"".join(chunk(kind + 6, b"packet") for kind in (MEMBER, STRANGER, FORMER))
    seeds["changed"] = b"".join(chunk(CHANGED, bytes((number, number, 1))) for number in range(12))
    seeds["raw"] = chunk(RAW, bytes(OVERHEAD_BYTES)) + chunk(RAW, b"tSD\x01" + bytes(60))
    seeds["wait"] = chunk(STRANGER + 6, b"packet") + chunk(WAIT, b"\x2c\x01") + chunk(STRANGER + 6, b"packet")
    return seeds


def key_file_seeds() -> dict[str, bytes]:
    random = Random(1)
    ring = KeyRing(KEY, (Key.of(random.randbytes(40)),), (OLD_KEY,))
    return {"raw": random.randbytes(64), "short": b"key", "text": ring.to_bytes()}
