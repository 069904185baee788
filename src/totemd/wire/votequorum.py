"""Messages of the votequorum service, including the 16-byte service header (protocol/, chapter "Services").

Names are NUL-terminated byte strings of at most 254 bytes; anything after the NUL is ignored. As in corosync, bytes
beyond the defined length of a message are ignored.
"""

from struct import Struct
from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.record import record
from totemd.wire.service import SERVICE_HEADER_SIZE, encode_service_header

SERVICE_VOTEQUORUM: Final = 5

FUNCTION_NODEINFO: Final = 0
FUNCTION_RECONFIGURE: Final = 1
FUNCTION_QDEVICE_REG: Final = 2
FUNCTION_QDEVICE_RECONFIGURE: Final = 3

DEVICE_NODEID: Final[NodeId] = 0
"""The node id that stands for the quorum device in messages."""

# Flags of a node in NODEINFO.
NODE_QUORATE: Final = 1
NODE_LEAVING: Final = 2
NODE_WAITING_FOR_ALL: Final = 4
NODE_FIRST: Final = 8
NODE_QDEVICE_REGISTERED: Final = 16
NODE_QDEVICE_ALIVE: Final = 32
NODE_QDEVICE_CAST_VOTE: Final = 64
NODE_QDEVICE_MASTER_WINS: Final = 128

# The parameters that a RECONFIGURE can change.
RECONFIGURE_EXPECTED_VOTES: Final = 1
RECONFIGURE_NODE_VOTES: Final = 2
RECONFIGURE_CANCEL_WAIT_FOR_ALL: Final = 3
RECONFIGURE_FORCED: Final = 4
"""The RECONFIGURE `param` that overrides expected_votes for `value` seconds. corosync ignores this totemd extension.

The `nodeid` field does not hold a node id here, but the new expected_votes. 0 means the sender's own number of votes.
"""
RECONFIGURE_WINDOW_OVER: Final = 5
"""The RECONFIGURE `param` with which a node announces that its last_man_standing_window has expired.

`value` holds the low 32 bits of its ring sequence number at that time. This is a totemd extension.
"""
RECONFIGURE_RULE_STORED: Final = 6
"""The RECONFIGURE `param` with which a node reports that it has stored the ring's proposal of a tie breaker.

`nodeid` holds the proposal's checksum, and `value` the low 32 bits of the ring sequence number. A totemd extension.
"""

# Operations of QDEVICE_REG.
QDEVICE_UNREGISTER: Final = 0
QDEVICE_REGISTER: Final = 1

DEVICE_NAME_SIZE: Final = 255
"""Size in bytes of the quorum device's name field, including the terminating NUL."""

U32_MAX: Final = 0xFFFF_FFFF

_NODEINFO: Final = Struct("<IIII")
_NODEINFO_OF_RING: Final = Struct("<IIIIQ")
_RECONFIGURE: Final = Struct("<IIB7x")
_QDEVICE_REG: Final = Struct(f"<I{DEVICE_NAME_SIZE}s5x")
_QDEVICE_RECONFIGURE: Final = Struct(f"<{DEVICE_NAME_SIZE}s{DEVICE_NAME_SIZE}s2x")


@record
class NodeInfo:
    """The votes and flags of a node or, if `nodeid` is 0, of its quorum device."""

    nodeid: NodeId
    votes: int
    expected_votes: int
    flags: int
    ring_seq: int = 0
    """The sequence number of the ring in which these votes and flags apply; 0 if not given. corosync lacks this
    field.
    """


@record
class Reconfigure:
    """A message that changes a votequorum setting, such as the expected votes, on all nodes.

    `param` selects the setting. The meaning of `nodeid` and `value` depends on it.
    """

    nodeid: NodeId
    value: int
    param: int


@record
class QdeviceReg:
    """The votequorum message that registers or unregisters the quorum device `name`."""

    operation: int
    name: bytes


@record
class QdeviceReconfigure:
    """The votequorum message that renames the quorum device from `old_name` to `new_name`."""

    old_name: bytes
    new_name: bytes


def encode_nodeinfo(info: NodeInfo) -> bytes:
    """Encode NODEINFO. Vote counts are capped at the largest 32-bit number."""
    fields = info.nodeid, min(info.votes, U32_MAX), min(info.expected_votes, U32_MAX), info.flags
    if info.ring_seq:
        return _header(FUNCTION_NODEINFO, _NODEINFO_OF_RING) + _NODEINFO_OF_RING.pack(*fields, info.ring_seq)
    return _header(FUNCTION_NODEINFO, _NODEINFO) + _NODEINFO.pack(*fields)


def decode_nodeinfo(message: bytes) -> NodeInfo:
    """Decode NODEINFO. Raise BadPacket if it is truncated."""
    _check(message, _NODEINFO, "nodeinfo")
    body = _NODEINFO_OF_RING if len(message) == SERVICE_HEADER_SIZE + _NODEINFO_OF_RING.size else _NODEINFO
    return NodeInfo(*body.unpack_from(message, SERVICE_HEADER_SIZE))


def encode_reconfigure(change: Reconfigure) -> bytes:
    """Encode a votequorum RECONFIGURE message. The caller must ensure that the values fit their fixed-width fields."""
    return _header(FUNCTION_RECONFIGURE, _RECONFIGURE) + _RECONFIGURE.pack(change.nodeid, change.value, change.param)


def decode_reconfigure(message: bytes) -> Reconfigure:
    """Decode RECONFIGURE without validating `param`. Raise BadPacket if it is truncated."""
    _check(message, _RECONFIGURE, "reconfigure")
    return Reconfigure(*_RECONFIGURE.unpack_from(message, SERVICE_HEADER_SIZE))


def encode_qdevice_reg(request: QdeviceReg) -> bytes:
    """Encode QDEVICE_REG. Raise ValueError if the name does not fit."""
    body = _QDEVICE_REG.pack(request.operation, check_device_name(request.name))
    return _header(FUNCTION_QDEVICE_REG, _QDEVICE_REG) + body


def decode_qdevice_reg(message: bytes) -> QdeviceReg:
    """Decode QDEVICE_REG without validating `operation`. Raise BadPacket if it is truncated or the name lacks a NUL."""
    _check(message, _QDEVICE_REG, "qdevice_reg")
    operation, name = _QDEVICE_REG.unpack_from(message, SERVICE_HEADER_SIZE)
    return QdeviceReg(operation, _name(name))


def encode_qdevice_reconfigure(change: QdeviceReconfigure) -> bytes:
    """Encode QDEVICE_RECONFIGURE. Raise ValueError if a name does not fit."""
    body = _QDEVICE_RECONFIGURE.pack(check_device_name(change.old_name), check_device_name(change.new_name))
    return _header(FUNCTION_QDEVICE_RECONFIGURE, _QDEVICE_RECONFIGURE) + body


def decode_qdevice_reconfigure(message: bytes) -> QdeviceReconfigure:
    """Decode QDEVICE_RECONFIGURE. Raise BadPacket if it is truncated or a name lacks a NUL."""
    _check(message, _QDEVICE_RECONFIGURE, "qdevice_reconfigure")
    old_name, new_name = _QDEVICE_RECONFIGURE.unpack_from(message, SERVICE_HEADER_SIZE)
    return QdeviceReconfigure(_name(old_name), _name(new_name))


def check_device_name(name: bytes) -> bytes:
    """Return `name` if it is a valid quorum device name (at most 254 bytes, no NUL); otherwise raise ValueError."""
    if len(name) >= DEVICE_NAME_SIZE or b"\0" in name:
        raise ValueError(f"invalid quorum device name: expected at most {DEVICE_NAME_SIZE - 1} bytes and no NUL")
    return name


def _header(function: int, body: Struct) -> bytes:
    return encode_service_header(SERVICE_VOTEQUORUM, function, SERVICE_HEADER_SIZE + body.size)


def _check(message: bytes, body: Struct, message_type: str) -> None:
    if len(message) < SERVICE_HEADER_SIZE + body.size:
        raise BadPacket(
            f"votequorum {message_type} truncated",
            f"{len(message)} bytes, expected at least {SERVICE_HEADER_SIZE + body.size}",
        )


def _name(field: bytes) -> bytes:
    name, end, _ = field.partition(b"\0")
    if not end:
        raise BadPacket(
            "votequorum name without end",
            text="invalid votequorum message: the quorum device name is not NUL-terminated",
        )
    return name
