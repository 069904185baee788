"""The exchange of member records while a ring forms (protocol/, chapter "Member records").

Each member sends its record in recovery messages. No node installs a ring before it has all of them, so all derive the
same records. The inner packets carry the id of the new ring, which is nobody's old ring: corosync passes them on
and then discards them, like the messages of another partition.
"""

from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.totem.capabilities import CAPABILITIES
from totemd.totem.core import Core
from totemd.totem.records import MemberRecord
from totemd.wire.member_records import (
    GUARANTEE_RECORD,
    Introduction,
    decode_introduction,
    encode_introduction,
)
from totemd.wire.packets import ENCAPSULATED, ORDINARY, Mcast, encode_mcast, unwrap

PART_BYTES_MAX: Final = 384
"""A part fits the smallest IPv4 MTU. A path that drops large packets must not keep the whole ring from forming."""


def introduce(core: Core) -> list[bytes]:
    """Fix this node's record for the ring being formed. Return the packets to send as recovery messages."""
    membership, records = core.membership, core.records
    data = encode_introduction(Introduction(records.revision, records.own_entries()), len(membership.new_memb))
    membership.recovery.introduction = data
    if len(membership.new_memb) == 1:
        return []
    size = min(core.payload_size, PART_BYTES_MAX)
    parts = [data[start : start + size] for start in range(0, len(data), size)]
    return [encode_mcast(core.me, ORDINARY, 0, 0, membership.ring, GUARANTEE_RECORD, part) for part in parts]


def agreed_records(core: Core) -> dict[NodeId, MemberRecord]:
    """Return the records of all members, at the end of RECOVERY. They depend only on what all members have received."""
    members = core.membership.new_memb
    introductions: dict[NodeId, Introduction] = {}
    for nodeid, data in _received(core).items():
        try:
            introductions[nodeid] = decode_introduction(data)
        except BadPacket as error:
            core.log("warning", f"ignoring the member record of node {nodeid}: {error}")
    records = {}
    for nodeid in members:
        own = introductions.get(nodeid)
        if own is None:
            records[nodeid] = MemberRecord(frozenset(), {})
        else:
            names = own.entries.pop(CAPABILITIES, b"").decode("latin-1").split()
            records[nodeid] = MemberRecord(frozenset(names), own.entries, own.revision)
    return records


def _received(core: Core) -> dict[NodeId, bytes]:
    membership = core.membership
    if len(membership.new_memb) == 1:
        return {core.me: membership.recovery.introduction}
    parts: dict[NodeId, list[bytes]] = {}
    for _, message in core.ordering.recovery_window.held(0, core.ordering.aru):
        inner = unwrap(message) if message.encapsulated == ENCAPSULATED else None
        if isinstance(inner, Mcast) and inner.guarantee == GUARANTEE_RECORD and inner.ring == membership.ring:
            parts.setdefault(message.sender, []).append(inner.payload)
    return {nodeid: b"".join(parts[nodeid]) for nodeid in membership.new_memb if nodeid in parts}
