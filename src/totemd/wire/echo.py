"""Encoding of the bodies of echo packets, the diagnostic pings between nodes (protocol/, "Path probes")."""

from struct import Struct
from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.record import record
from totemd.wire.heartbeat import incompressible

_BODY: Final = Struct("<IIBBIHH")
ECHO_SIZE: Final = _BODY.size


@record
class Echo:
    """A request or reply that tests the network path to a node, for diagnosis only."""

    sender: NodeId
    target: NodeId
    round: int
    slot: int
    """The index of this ping within a series of test pings. It determines the ping's size and route."""
    is_reply: bool
    instance: int
    """A number that differs between runs of the sender's daemon."""
    side_port: int
    """A second UDP port on which the sender answers probes if the ring's port is blocked; 0 if it has none."""
    stall_ms: int
    """The length of the latest stall of the sender's event loop, in ms. It is 0 unless the stalls keep recurring."""
    padding: int = 0


def pack_echo(echo: Echo) -> bytes:
    """Encode the body of a diagnostic ping or its reply."""
    body = _BODY.pack(echo.target, echo.round, echo.slot, echo.is_reply, echo.instance, echo.side_port, echo.stall_ms)
    return body + incompressible(echo.padding)


def unpack_echo(sender: NodeId, body: bytes) -> Echo:
    """Decode the body of a diagnostic ping or its reply. Raise BadPacket if it is truncated."""
    if len(body) < ECHO_SIZE:
        raise BadPacket(
            "echo truncated", f"the diagnostic ping's body has {len(body)} bytes, expected at least {ECHO_SIZE}"
        )
    target, number, slot, is_reply, instance, side_port, stall_ms = _BODY.unpack_from(body)
    return Echo(sender, target, number, slot, bool(is_reply), instance, side_port, stall_ms, len(body) - ECHO_SIZE)
