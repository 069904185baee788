"""The nodelist that a node appends to its joins and sends to its ring (protocol/, chapter "Nodelists").

Peers without this feature ignore both the bytes after a join and the messages of an unknown service.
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
"""The service id of nodelist announcements. Reload results, pause announcements and readmit requests use it too."""
STATEMENT_FUNCTION: Final = 0

FORMAT: Final = 1
DIGEST_SIZE: Final = 8

FLAG_QUORATE: Final = 1
FLAG_UNCONFIRMED: Final = 2
RING_MASK: Final = 0xFFFF

DECODE_CACHE_SIZE: Final = 64
"""Size of the decoding cache. All members send the same few lists repeatedly."""

_HEAD: Final = Struct(f"<BBBxHHQ{DIGEST_SIZE}s")
_NODE: Final = Struct("<II")
_SIZES: Final = {4: 4, 6: 16}


@record
class StatedNode:
    """One node of an advertised nodelist."""

    nodeid: NodeId
    votes: int
    address: str


@lru_cache(4 * PROCESSOR_COUNT_MAX)
def stated_node(nodeid: NodeId, votes: int, address: str) -> StatedNode:
    """Return an interned StatedNode. Lists are compared often, and identical objects compare instantly."""
    return StatedNode(nodeid, votes, address)


@record
class Nodelist:
    """A nodelist as advertised by a node.

    `digest` covers the nodelist and quorum options in the sender's own file, even if the sender follows another list.
    """

    transport: int
    """The sender's transport, as a code from `TRANSPORTS`."""
    version: int
    """config_version of the sender's file."""
    digest: bytes
    nodes: tuple[StatedNode, ...]
    """The nodes, in ascending order of id."""
    quorate: bool = False
    """Whether this is the list of a quorate ring to which the sender belongs."""
    ring: int = 0
    """The low bits (`RING_MASK`) of the ring's sequence number, if this is the nodelist that a ring uses."""
    unconfirmed: bool = False
    """Whether some node listed in the sender's configuration file has not yet advertised the same nodelist and
    quorum options as that file.
    """

    def stated(self, *, unconfirmed: bool) -> "Nodelist":
        """Return a copy with `unconfirmed` set as given."""
        return Nodelist(self.transport, self.version, self.digest, self.nodes, self.quorate, self.ring, unconfirmed)

    def lists(self, nodeid: NodeId) -> bool:
        """Return whether the list contains the node."""
        return any(node.nodeid == nodeid for node in self.nodes)


def fnv1a(data: bytes) -> bytes:
    """Return the 64-bit FNV-1a hash, low byte first. Nothing here is secret, and it avoids loading OpenSSL."""
    value = 0xCBF29CE484222325
    for byte in data:
        value = (value ^ byte) * 0x100000001B3 & 0xFFFFFFFFFFFFFFFF
    return value.to_bytes(DIGEST_SIZE, "little")


@lru_cache(PROCESSOR_COUNT_MAX)
def _packed(address: str) -> bytes:
    """Encode an address, prefixed by its IP version."""
    one = ip_address(address)
    return bytes((one.version,)) + one.packed


def encode_nodelist(nodelist: Nodelist) -> bytes:
    """Encode a nodelist in the format that `decode_nodelist` reads."""
    flags = (FLAG_QUORATE if nodelist.quorate else 0) | (FLAG_UNCONFIRMED if nodelist.unconfirmed else 0)
    count, version = len(nodelist.nodes), nodelist.version
    parts = [_HEAD.pack(FORMAT, flags, nodelist.transport, count, nodelist.ring, version, nodelist.digest)]
    for node in nodelist.nodes:
        parts.append(_NODE.pack(node.nodeid, node.votes) + _packed(node.address))
    return b"".join(parts)


@lru_cache(DECODE_CACHE_SIZE)
def decode_nodelist(data: bytes) -> Nodelist:
    """Decode the nodelist at the start of `data`. Raise BadPacket if it is missing or malformed."""
    if len(data) < _HEAD.size or data[0] != FORMAT:
        raise BadPacket(
            "nodelist of an unknown form", f"{len(data)} bytes, expected format {FORMAT} and at least {_HEAD.size}"
        )
    _, flags, transport, count, ring, version, digest = _HEAD.unpack_from(data)
    if not 1 <= count <= PROCESSOR_COUNT_MAX:
        raise BadPacket("nodelist too long", f"{count} nodes, expected 1 to {PROCESSOR_COUNT_MAX}")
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
    """Encode the service message that tells the ring about the nodelist in this node's file."""
    body = encode_nodelist(nodelist)
    return encode_service_header(SERVICE_NODELISTS, STATEMENT_FUNCTION, SERVICE_HEADER_SIZE + len(body)) + body


def decode_statement(message: bytes) -> Nodelist:
    """Decode the service message in which a node advertises its nodelist. Raise BadPacket if it is malformed."""
    return decode_nodelist(message[SERVICE_HEADER_SIZE:])
