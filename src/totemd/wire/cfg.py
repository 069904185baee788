"""Messages between the cfg services of the nodes (protocol/, chapter "Services", section cfg).

The functions encode and decode whole messages, including the 16-byte service header.
"""

from enum import IntEnum
from struct import Struct
from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.record import record

_SERVICE: Final = 1 << 16
RELOAD_ERROR_MAX: Final = 1000
"""Maximum length in bytes of the reason why a reload was rejected."""

KILL_REASON_MAX: Final = 255
"""Maximum length in bytes of a kill reason, excluding the terminating NUL."""


class CfgFunction(IntEnum):
    """The message types that corosync's cfg service sends between nodes, such as "kill node"."""

    RING_REENABLE = 0
    KILL_NODE = 1
    SHUTDOWN = 2
    RELOAD_CONFIG = 3
    CRYPTO_RECONFIG = 4


@record
class KillNode:
    """The cfg service's message that tells the daemon on node `nodeid` to log `reason` and exit at once."""

    nodeid: NodeId
    reason: str


@record
class RingReenable:
    """corosync's obsolete request to re-enable a faulty redundant ring. Nodes no longer send it or act on it."""

    nodeid: NodeId
    cookie: int


@record
class ReloadConfig:
    """A request that all nodes reload their configuration. The sending node uses `cookie` to find the client that
    asked.
    """

    nodeid: NodeId
    cookie: int


@record
class CryptoReconfig:
    """The cfg service's message that tells the nodes to switch to a new encryption key.

    Phase 1 activates the new key. Phase 2 drops the old key. `mark` is a fingerprint of the new key, or 0 if the sender
    runs corosync.
    """

    phase: int
    mark: int = 0


_HEADER: Final = Struct("<i4xi4x")
_SOURCE: Final = Struct("<i4xi4xI4xQ")
_KILL_NODE: Final = Struct("<i4xi4xI4xH6x256s")
_CRYPTO: Final = Struct("<i4xi4xII")


def encode_kill_node(kill: KillNode) -> bytes:
    """Encode a kill request. The reason is truncated to KILL_REASON_MAX bytes."""
    # The length on the wire includes the terminating NUL, as in corosync's tools.
    reason = kill.reason.encode("utf-8", "replace")[:KILL_REASON_MAX] + b"\0"
    return _KILL_NODE.pack(_SERVICE | CfgFunction.KILL_NODE, _KILL_NODE.size, kill.nodeid, len(reason), reason)


def decode_kill_node(data: bytes) -> KillNode:
    """Decode a kill request, replacing invalid UTF-8 in the reason. Raise BadPacket if it is malformed."""
    if len(data) < _KILL_NODE.size:
        raise BadPacket(
            "cfg kill truncated", f"a request to kill a node has {len(data)} bytes, expected at least {_KILL_NODE.size}"
        )
    _, _, nodeid, length, reason = _KILL_NODE.unpack_from(data)
    if length > KILL_REASON_MAX + 1:
        raise BadPacket(
            "cfg kill reason too long",
            text=f"the reason in a request to kill a node has {length} bytes, expected at most {KILL_REASON_MAX + 1}",
        )
    return KillNode(nodeid, reason[:length].split(b"\0", 1)[0].decode("utf-8", "replace"))


def encode_shutdown() -> bytes:
    """Encode the notice that this node is about to leave the cluster."""
    return _HEADER.pack(_SERVICE | CfgFunction.SHUTDOWN, _HEADER.size)


def decode_shutdown(data: bytes) -> None:
    """Check a shutdown message, which consists only of its header. Raise BadPacket if it is truncated."""
    if len(data) < _HEADER.size:
        raise BadPacket(
            "cfg shutdown truncated", f"a shutdown notice has {len(data)} bytes, expected at least {_HEADER.size}"
        )


def _decode_source(data: bytes) -> tuple[NodeId, int]:
    if len(data) < _SOURCE.size:
        raise BadPacket("cfg message truncated", f"{len(data)} bytes, expected at least {_SOURCE.size}")
    _, _, nodeid, cookie = _SOURCE.unpack_from(data)
    return nodeid, cookie


def encode_reload_config(reload: ReloadConfig) -> bytes:
    """Encode a request that all nodes reload their configuration."""
    return _SOURCE.pack(_SERVICE | CfgFunction.RELOAD_CONFIG, _SOURCE.size, reload.nodeid, reload.cookie)


def decode_reload_config(data: bytes) -> ReloadConfig:
    """Decode a reload request. Raise BadPacket if it is malformed."""
    return ReloadConfig(*_decode_source(data))


def encode_ring_reenable(reenable: RingReenable) -> bytes:
    """Encode the obsolete ring re-enable message."""
    return _SOURCE.pack(_SERVICE | CfgFunction.RING_REENABLE, _SOURCE.size, reenable.nodeid, reenable.cookie)


def decode_ring_reenable(data: bytes) -> RingReenable:
    """Decode corosync's obsolete request to re-enable a redundant ring. Raise BadPacket if it is malformed."""
    return RingReenable(*_decode_source(data))


def encode_crypto_reconfig(reconfig: CryptoReconfig) -> bytes:
    """Encode the cfg message that announces a step in changing the encryption key."""
    return _CRYPTO.pack(_SERVICE | CfgFunction.CRYPTO_RECONFIG, _CRYPTO.size, reconfig.phase, reconfig.mark)


def decode_crypto_reconfig(data: bytes) -> CryptoReconfig:
    """Decode the cfg message that announces a step in changing the encryption key. Raise BadPacket if it is
    malformed.
    """
    if len(data) < _CRYPTO.size:
        raise BadPacket(
            "cfg crypto reconfig truncated",
            f"a key rotation message has {len(data)} bytes, expected at least {_CRYPTO.size}",
        )
    _, _, phase, mark = _CRYPTO.unpack_from(data)
    return CryptoReconfig(phase, mark)
