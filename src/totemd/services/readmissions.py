"""Lets an operator end a node's quarantine, its temporary exclusion for bad links (protocol/, chapter "Quarantine")."""

from struct import Struct
from typing import Final, Protocol

from totemd.errors import BadPacket, Code, ServiceError
from totemd.ids import NodeId
from totemd.services.base import Host, ServiceId
from totemd.wire.service import SERVICE_HEADER_SIZE, encode_service_header

READMIT_FUNCTION: Final = 3
_NODEID: Final = Struct("<I")


class QuarantiningRing(Protocol):
    """The ring operations for querying and ending a node's quarantine, its temporary exclusion for bad links."""

    def is_quarantined(self, nodeid: NodeId) -> bool:
        """Return whether the node is temporarily excluded from the ring because of its bad links."""

    def readmit(self, nodeid: NodeId, now: float) -> None:
        """Let a node that is temporarily excluded for bad links try to rejoin now, instead of after its waiting
        time.
        """


class Readmissions:
    """Multicasts an operator's request to end a node's quarantine, its temporary exclusion for bad links.

    All members must be told, because each keeps its own list of quarantined nodes.
    """

    def __init__(self, host: Host, ring: QuarantiningRing) -> None:
        self._host = host
        self._ring = ring

    def request(self, nodeid: NodeId) -> None:
        """Ask all members to let node `nodeid`, which is quarantined for bad links, try to rejoin now.

        Raise ServiceError if the node is not quarantined (NOT_EXIST) or the request cannot be sent now (TRY_AGAIN).
        """
        if not self._ring.is_quarantined(nodeid):
            raise ServiceError(
                Code.NOT_EXIST, f"node {nodeid} is not quarantined by this ring, so it needs no readmission"
            )
        header = encode_service_header(ServiceId.NODELISTS, READMIT_FUNCTION, SERVICE_HEADER_SIZE + _NODEID.size)
        if self._host.sync_in_progress or not self._host.multicast(header + _NODEID.pack(nodeid)):
            raise ServiceError(
                Code.TRY_AGAIN,
                f"cannot readmit node {nodeid} now: the ring is synchronizing, or the send queue is full; try again",
            )

    def receive(self, sender: NodeId, message: bytes) -> None:
        """Handle a multicast in which an operator lets a node that was excluded for bad links try to rejoin now."""
        if len(message) < SERVICE_HEADER_SIZE + _NODEID.size:
            raise BadPacket("readmission truncated", f"{len(message)} bytes")
        (nodeid,) = _NODEID.unpack_from(message, SERVICE_HEADER_SIZE)
        self._host.log("notice", f"an operator on node {sender} allowed quarantined node {nodeid} to try rejoining now")
        self._ring.readmit(nodeid, self._host.now)
