"""The wire format in which a node tells the others its nodelist (protocol/, chapter "Nodelists").

This is a totemd extension. The nodelist is sent in Totem join messages and in a service message. Nodes that do not
support the extension ignore the extra data.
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

# Reload results, pause announcements and readmit requests share this id.
SERVICE_NODELISTS: Final = 33
"""The service id of the messages in which nodes announce their nodelists."""
STATEMENT_FUNCTION: Final = 0

FORMAT: Final = 1
DIGEST_SIZE: Final = 8

FLAG_QUORATE: Final = 1
FLAG_UNCONFIRMED: Final = 2
RING_MASK: Final = 0xFFFF

DECODE_CACHE_SIZE: Final = 64
"""Number of decoded nodelists that are cached. Members send the same few nodelists repeatedly."""

_HEAD: Final = Struct(f"<BBBxHHQ{DIGEST_SIZE}s")
_NODE: Final = Struct("<II")
_SIZES: Final = {4: 4, 6: 16}


@record
class StatedNode:
    """A node's id, votes and address, as listed in the nodelist that one node sends to its peers."""

    nodeid: NodeId
    votes: int
    address: str


@lru_cache(4 * PROCESSOR_COUNT_MAX)
def stated_node(nodeid: NodeId, votes: int, address: str) -> StatedNode:
    """Return an interned `StatedNode`. Equal entries then share one object, which makes comparing nodelists fast."""
    return StatedNode(nodeid, votes, address)


@record
class Nodelist:
    """A nodelist as sent to peers, so that they can detect differences from their own.

    `digest` is a hash of the nodelist and quorum options in the sender's corosync.conf. `nodes` is either the list in
    that file, or a list that the sender has adopted from another node.
    """

    transport: int
    """The numeric code of the sender's transport (udp, udpu or knet)."""
    version: int
    """The totem.config_version in the sender's configuration file."""
    digest: bytes
    nodes: tuple[StatedNode, ...]
    """The nodes, in ascending order of id."""
    quorate: bool = False
    """Whether the sender's ring has quorum and runs with this nodelist."""
    ring: int = 0
    """The low 16 bits of the sequence number of the Totem ring that uses this nodelist; 0 if unspecified."""
    unconfirmed: bool = False
    """True until the sender knows that every configured node has the same nodelist and quorum options as it has."""

    def stated(self, *, unconfirmed: bool) -> Nodelist:
        """Return a copy of this nodelist for sending to peers, with its `unconfirmed` flag set as given.

        The flag means that the sender does not know yet whether all nodes have the same nodelist and quorum options.
        """
        return Nodelist(self.transport, self.version, self.digest, self.nodes, self.quorate, self.ring, unconfirmed)

    def lists(self, nodeid: NodeId) -> bool:
        """Return whether this nodelist contains node `nodeid`."""
        return any(node.nodeid == nodeid for node in self.nodes)


def fnv1a(data: bytes) -> bytes:
    """Return the 64-bit FNV-1a hash of `data`, little-endian."""
    # A cryptographic hash is not needed, and importing hashlib would load OpenSSL.
    value = 0xCBF29CE484222325
    for byte in data:
        value = (value ^ byte) * 0x100000001B3 & 0xFFFFFFFFFFFFFFFF
    return value.to_bytes(DIGEST_SIZE, "little")


@lru_cache(PROCESSOR_COUNT_MAX)
def _encode_address(address: str) -> bytes:
    """Encode an address, prefixed by its IP version."""
    one = ip_address(address)
    return bytes((one.version,)) + one.packed


def encode_nodelist(nodelist: Nodelist) -> bytes:
    """Encode a nodelist in the format that `decode_nodelist` reads."""
    flags = (FLAG_QUORATE if nodelist.quorate else 0) | (FLAG_UNCONFIRMED if nodelist.unconfirmed else 0)
    count, version = len(nodelist.nodes), nodelist.version
    parts = [_HEAD.pack(FORMAT, flags, nodelist.transport, count, nodelist.ring, version, nodelist.digest)]
    for node in nodelist.nodes:
        parts.append(_NODE.pack(node.nodeid, node.votes) + _encode_address(node.address))
    return b"".join(parts)


@lru_cache(DECODE_CACHE_SIZE)
def decode_nodelist(data: bytes) -> Nodelist:
    """Decode the nodelist at the start of `data`. Raise BadPacket if it is missing or malformed."""
    if len(data) < _HEAD.size or data[0] != FORMAT:
        raise BadPacket(
            "nodelist of an unknown form",
            text=f"cannot decode a peer's nodelist of {len(data)} bytes: "
            f"expected format version {FORMAT} and at least {_HEAD.size} bytes",
        )
    _, flags, transport, count, ring, version, digest = _HEAD.unpack_from(data)
    if not 1 <= count <= PROCESSOR_COUNT_MAX:
        raise BadPacket(
            "nodelist too long", f"a peer's nodelist has {count} nodes, expected 1 to {PROCESSOR_COUNT_MAX}"
        )
    nodes: list[StatedNode] = []
    at = _HEAD.size
    for _ in range(count):
        if len(data) <= at + _NODE.size:
            raise BadPacket(
                "nodelist truncated",
                f"a peer's nodelist of {len(data)} bytes does not contain the {count} nodes that it declares",
            )
        nodeid, votes = _NODE.unpack_from(data, at)
        at += _NODE.size + 1
        end = at + _SIZES.get(data[at - 1], 0)
        if end == at or len(data) < end:
            raise BadPacket(
                "nodelist truncated",
                f"a peer's nodelist of {len(data)} bytes does not contain the {count} nodes that it declares",
            )
        if nodeid <= (nodes[-1].nodeid if nodes else 0):
            raise BadPacket(
                "nodelist not ascending",
                f"node {nodeid} is out of order in a peer's nodelist, which must be sorted by id",
            )
        nodes.append(stated_node(nodeid, votes, str(ip_address(data[at:end]))))
        at = end
    quorate, unconfirmed = bool(flags & FLAG_QUORATE), bool(flags & FLAG_UNCONFIRMED)
    return Nodelist(transport, version, digest, tuple(nodes), quorate, ring, unconfirmed)


def encode_statement(nodelist: Nodelist) -> bytes:
    """Encode the service message that advertises the nodelist of this node's configuration file to the ring."""
    body = encode_nodelist(nodelist)
    return encode_service_header(SERVICE_NODELISTS, STATEMENT_FUNCTION, SERVICE_HEADER_SIZE + len(body)) + body


def decode_statement(message: bytes) -> Nodelist:
    """Decode the service message in which a node advertises its nodelist. Raise BadPacket if it is malformed."""
    return decode_nodelist(message[SERVICE_HEADER_SIZE:])
