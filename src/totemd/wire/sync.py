"""The two service synchronization messages, BARRIER and SERVICE_BUILD (protocol/, chapter "Synchronization").

They are sent in the Totem group "sync". They have the usual service message header, with the ids 0 and 1.
"""

from struct import Struct
from typing import Final

from totemd.errors import BadPacket
from totemd.ids import RingId
from totemd.limits import SYNC_SERVICES_MAX
from totemd.record import record

_BARRIER_ID: Final = 0
_SERVICE_BUILD_ID: Final = 1

_IDENT: Final = Struct("<i")
# id, size, ring (rep and seq unaligned)
_HEAD: Final = Struct("<i4xi4xIQ4x")
_SERVICES: Final = Struct(f"<i4x{SYNC_SERVICES_MAX}i")
_FLAGS: Final = Struct("<I")
"""The layout of the flags field that totemd appends to a SERVICE_BUILD message. Nodes that do not support it ignore
it.
"""
_AT_ONCE: Final = 1

BARRIER_SIZE: Final = _HEAD.size
SERVICE_BUILD_SIZE: Final = _HEAD.size + _SERVICES.size


@record
class ServiceBuild:
    """The list of services that the sender has to synchronize in `ring`."""

    ring: RingId
    services: tuple[int, ...]
    at_once: bool = False
    """Whether the sender synchronizes its services together, instead of one after another as corosync does.

    If so, it does not wait for the other members' service lists. Right after this message it starts to send its
    services' state, followed by a BARRIER message that marks the end of that state.
    """


@record
class Barrier:
    """The notice that the sender has finished sending its state for the current step of service synchronization."""

    ring: RingId


def encode_service_build(message: ServiceBuild) -> bytes:
    """Encode a SERVICE_BUILD. Raise ValueError if there are more services than the message can list."""
    count = len(message.services)
    if count > SYNC_SERVICES_MAX:
        raise ValueError(
            f"too many services for a SERVICE_BUILD message: {count}, expected at most {SYNC_SERVICES_MAX}"
        )
    ring = message.ring
    unused = (0,) * (SYNC_SERVICES_MAX - count)
    head = _HEAD.pack(_SERVICE_BUILD_ID, SERVICE_BUILD_SIZE, ring.rep, ring.seq)
    services = _SERVICES.pack(count, *message.services, *unused)
    return head + services + (_FLAGS.pack(_AT_ONCE) if message.at_once else b"")


def decode_service_build(body: bytes) -> ServiceBuild:
    """Decode a SERVICE_BUILD message, in which a member lists the services that it will synchronize.

    totemd appends a flags field that corosync does not send. Any further bytes are ignored, as in corosync.
    """
    ring = _decode_head(body, _SERVICE_BUILD_ID, SERVICE_BUILD_SIZE)
    count, *services = _SERVICES.unpack_from(body, _HEAD.size)
    if not 0 <= count <= SYNC_SERVICES_MAX:
        raise BadPacket(
            "service build count",
            text=f"a SERVICE_BUILD message lists {count} services, expected 0 to {SYNC_SERVICES_MAX}",
        )
    has_flags = len(body) >= SERVICE_BUILD_SIZE + _FLAGS.size
    flags = _FLAGS.unpack_from(body, SERVICE_BUILD_SIZE)[0] if has_flags else 0
    return ServiceBuild(ring, tuple(services[:count]), bool(flags & _AT_ONCE))


def encode_barrier(message: Barrier) -> bytes:
    """Encode the BARRIER message, with which a node ends a step of service synchronization."""
    return _HEAD.pack(_BARRIER_ID, BARRIER_SIZE, message.ring.rep, message.ring.seq)


def decode_barrier(body: bytes) -> Barrier:
    """Decode a BARRIER. Like corosync, ignore trailing bytes."""
    return Barrier(_decode_head(body, _BARRIER_ID, BARRIER_SIZE))


def decode_sync(body: bytes) -> ServiceBuild | Barrier:
    """Decode a SERVICE_BUILD or a BARRIER. Raise BadPacket if the message is neither."""
    (ident,) = _IDENT.unpack_from(body) if len(body) >= _IDENT.size else (_BARRIER_ID,)
    return decode_service_build(body) if ident == _SERVICE_BUILD_ID else decode_barrier(body)


def _decode_head(body: bytes, ident: int, size: int) -> RingId:
    if len(body) < size:
        raise BadPacket(
            "sync message truncated",
            text=f"a service synchronization message is truncated: it has {len(body)} bytes, expected at least {size}",
        )
    found, _, rep, seq = _HEAD.unpack_from(body)
    if found != ident:
        raise BadPacket(
            "sync message id", text=f"a service synchronization message has type {found}, expected type {ident}"
        )
    return RingId(rep, seq)
