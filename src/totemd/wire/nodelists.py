"""What a node says of its nodelist: after its joins, and to the members of its ring (protocol/, chapter "Nodelists").

Peers that know nothing of it ignore what follows a join, and messages of a service that they do not have.
"""

from functools import lru_cache
from ipaddress import ip_address
from struct import Struct
from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.limits import PROCESSOR_COUNT_MAX
from totemd.record import record
from totemd.wire.service import SERVICE_HEADER_SIZE, encode_service_header

SERVICE_NODELISTS: Final = 33
STATEMENT_FUNCTION: Final = 0

FORMAT: Final = 1
DIGEST_SIZE: Final = 8

FLAG_QUORATE: Final = 1
FLAG_UNCONFIRMED: Final = 2
RING_MASK: Final = 0xFFFF

REMEMBERED: Final = 64
"""All members state the same few lists again and again: so many are read once."""

_HEAD: Final = Struct(f"<BBBxHHQ{DIGEST_SIZE}s")
_NODE: Final = Struct("<II")
_SIZES: Final = {4: 4, 6: 16}


@record
class StatedNode:
    """One node of a stated nodelist."""

    nodeid: NodeId
    votes: int
    address: str


@lru_cache(4 * PROCESSOR_COUNT_MAX)
def stated_node(nodeid: NodeId, votes: int, address: str) -> StatedNode:
    """The same object for the same node: lists are compared all the time, and so that takes no time."""
    return StatedNode(nodeid, votes, address)


@record
class Nodelist:
    """A nodelist as its sender states it. `digest` is of its own file's nodelist and quorum options, also where it
    follows another list than its file's."""

    transport: int
    """The sender's: `TRANSPORTS`."""
    version: int
    """config_version of the sender's file."""
    digest: bytes
    nodes: tuple[StatedNode, ...]
    """Ascending by id."""
    quorate: bool = False
    """The list is that of a ring with quorum, to which the sender belongs."""
    ring: int = 0
    """In a statement of a ring's list: the low bits (`RING_MASK`) of the ring's number."""
    unconfirmed: bool = False
    """Not all nodes that the sender's file lists have stated its digest since that changed."""

    def stated(self, *, unconfirmed: bool) -> "Nodelist":
        """The same, with what its sender knows of the others at present."""
        return Nodelist(self.transport, self.version, self.digest, self.nodes, self.quorate, self.ring, unconfirmed)

    def lists(self, nodeid: NodeId) -> bool:
        """Whether the node is in it."""
        return any(node.nodeid == nodeid for node in self.nodes)


def fnv1a(data: bytes) -> bytes:
    """The 64-bit FNV-1a hash, low byte first: nothing is secret here, and the daemon need not load OpenSSL for it."""
    value = 0xCBF29CE484222325
    for byte in data:
        value = (value ^ byte) * 0x100000001B3 & 0xFFFFFFFFFFFFFFFF
    return value.to_bytes(DIGEST_SIZE, "little")


@lru_cache(PROCESSOR_COUNT_MAX)
def _packed(address: str) -> bytes:
    """An address, behind its family."""
    one = ip_address(address)
    return bytes((one.version,)) + one.packed


def encode_nodelist(nodelist: Nodelist) -> bytes:
    """The bytes that `decode_nodelist` reads."""
    flags = (FLAG_QUORATE if nodelist.quorate else 0) | (FLAG_UNCONFIRMED if nodelist.unconfirmed else 0)
    count, version = len(nodelist.nodes), nodelist.version
    parts = [_HEAD.pack(FORMAT, flags, nodelist.transport, count, nodelist.ring, version, nodelist.digest)]
    for node in nodelist.nodes:
        parts.append(_NODE.pack(node.nodeid, node.votes) + _packed(node.address))
    return b"".join(parts)


@lru_cache(REMEMBERED)
def decode_nodelist(data: bytes) -> Nodelist:
    """The nodelist at the front of `data`. BadPacket: there is none, or one that cannot be."""
    if len(data) < _HEAD.size or data[0] != FORMAT:
        raise BadPacket("nodelist of an unknown form", f"{len(data)} bytes")
    _, flags, transport, count, ring, version, digest = _HEAD.unpack_from(data)
    if not 1 <= count <= PROCESSOR_COUNT_MAX:
        raise BadPacket("nodelist too long", f"{count} nodes")
    nodes: list[StatedNode] = []
    at = _HEAD.size
    for _ in range(count):
        if len(data) <= at + _NODE.size:
            raise BadPacket("nodelist truncated", f"{len(data)} bytes, {count} nodes")
        nodeid, votes = _NODE.unpack_from(data, at)
        at += _NODE.size + 1
        end = at + _SIZES.get(data[at - 1], 0)
        if end == at or len(data) < end:
            raise BadPacket("nodelist truncated", f"{len(data)} bytes, {count} nodes")
        if nodeid <= (nodes[-1].nodeid if nodes else 0):
            raise BadPacket("nodelist not ascending", f"node {nodeid}")
        nodes.append(stated_node(nodeid, votes, str(ip_address(data[at:end]))))
        at = end
    quorate, unconfirmed = bool(flags & FLAG_QUORATE), bool(flags & FLAG_UNCONFIRMED)
    return Nodelist(transport, version, digest, tuple(nodes), quorate, ring, unconfirmed)


def encode_statement(nodelist: Nodelist) -> bytes:
    """The service message by which a member tells its ring what its file has now."""
    body = encode_nodelist(nodelist)
    return encode_service_header(SERVICE_NODELISTS, STATEMENT_FUNCTION, SERVICE_HEADER_SIZE + len(body)) + body


def decode_statement(message: bytes) -> Nodelist:
    """The nodelist in such a message. BadPacket: there is none."""
    return decode_nodelist(message[SERVICE_HEADER_SIZE:])
