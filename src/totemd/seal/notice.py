"""The evidence that comes with a rejection as removed (protocol/, chapter "Identity")."""

from struct import Struct
from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.record import record, replace
from totemd.seal.messages import Credentials, decode_credentials, encode_credentials

NODES_MAX: Final = 128
"""Maximum number of node ids in a notice, so that a ruling fits into one datagram."""

_HEAD: Final = Struct("<QB")
_NODEID: Final = Struct("<I")


@record
class Notice:
    """A statement by the node `origin`: the hosts that had the ids `nodes` up to configuration `version` are out."""

    origin: Credentials
    version: int
    nodes: tuple[NodeId, ...]

    def covers(self, shown: Credentials) -> bool:
        """Return whether the host with these credentials is one of those that are out."""
        return shown.nodeid in self.nodes and shown.config_version <= self.version

    def encode(self) -> bytes:
        nodes = self.nodes[:NODES_MAX]
        origin = encode_credentials(replace(self.origin, name=""))
        return _HEAD.pack(self.version, len(nodes)) + b"".join(map(_NODEID.pack, nodes)) + origin

    @staticmethod
    def decode(data: bytes) -> Notice:
        """Parse a notice. Raise BadPacket if it is malformed."""
        if len(data) < _HEAD.size:
            raise BadPacket("removal notice truncated", f"{len(data)} bytes, expected at least {_HEAD.size}")
        version, count = _HEAD.unpack_from(data)
        end = _HEAD.size + count * _NODEID.size
        origin = decode_credentials(data[end:])
        return Notice(origin, version, tuple(nodeid for (nodeid,) in _NODEID.iter_unpack(data[_HEAD.size : end])))
