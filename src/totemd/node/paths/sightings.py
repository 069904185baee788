"""Tracks packets that claim to be from a node in the nodelist, but have the wrong address, session or encryption.

They help to diagnose mistakes such as a changed IP address, or two daemons with the same node id.
"""

from enum import Enum, auto
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.node.context import NodeContext
from totemd.record import record

EXPIRES_S: Final = 20.0
LASTING_S: Final = 5.0
"""Seconds for which two daemons must be seen using one node id before it is reported as a duplicate.

A shorter overlap can occur when a daemon restarts.
"""


class Anomaly(Enum):
    """The kinds of mismatch between a received packet and the node that it claims to come from.

    For example, the packet's source address may differ from that node's address in the nodelist.
    """

    OTHER_ADDRESS = auto()
    OTHER_DAEMON = auto()
    OTHER_SESSION = auto()
    UNENCRYPTED = auto()
    ENCRYPTED = auto()


@record
class Sighting:
    """The first and last arrival time of a series of unexpected packets from one source (an address or session id)."""

    first_at: float
    last_at: float
    source: str


class Sightings:
    """Tracks suspicious packets that claim to come from nodes in the nodelist.

    Examples are a source address that differs from the nodelist, a wrong encryption setting, or signs of a second
    daemon with the same node id.
    """

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self._seen: dict[tuple[NodeId, Anomaly], Sighting] = {}
        self._duplicate_at: dict[NodeId, float] = {}

    def note(self, nodeid: NodeId, anomaly: Anomaly, source: str = "") -> None:
        """Record a packet that claims to be from node `nodeid` but has a mismatch (`anomaly`), such as a wrong address.

        Nodes outside the nodelist are ignored, which bounds memory use.
        """
        if self._context.configuration.node(nodeid) is None:
            return
        now, before = self._context.now, self.current(nodeid, anomaly)
        first_at = before.first_at if before and before.source == source else now
        self._seen[nodeid, anomaly] = Sighting(first_at, now, source)
        # Another address or session shows a second daemon only while the first one is in the ring.
        beside_member = anomaly in (Anomaly.OTHER_ADDRESS, Anomaly.OTHER_SESSION) and self._context.in_ring(nodeid)
        if now - first_at >= LASTING_S and (beside_member or anomaly is Anomaly.OTHER_DAEMON):
            self._duplicate_at[nodeid] = now

    def note_source(self, source: str, anomaly: Anomaly) -> None:
        """Record that a packet from the address `source` contradicts this node's configuration.

        `anomaly` says how: for example, the packet was unencrypted although encryption is on.
        """
        for node in self._context.configuration.nodes:
            if node.address == source:
                self.note(node.nodeid, anomaly, source)

    def forget(self, nodeid: NodeId) -> None:
        """Clear the address and encryption mismatches recorded for a node. Called when the node joins the ring."""
        for anomaly in (Anomaly.OTHER_ADDRESS, Anomaly.UNENCRYPTED, Anomaly.ENCRYPTED):
            self._seen.pop((nodeid, anomaly), None)

    def latest(self, nodeid: NodeId, anomaly: Anomaly) -> Sighting | None:
        return self._seen.get((nodeid, anomaly))

    def current(self, nodeid: NodeId, anomaly: Anomaly) -> Sighting | None:
        """Return the record of recent packets from node `nodeid` with the fault `anomaly`, such as a wrong address.

        Return None if no such packet has arrived in the last EXPIRES_S seconds.
        """
        found = self.latest(nodeid, anomaly)
        return found if found and self._context.now - found.last_at <= EXPIRES_S else None

    def is_duplicate(self, nodeid: NodeId) -> bool:
        """Return whether two daemons have recently used the node's id at the same time."""
        return self._context.now - self._duplicate_at.get(nodeid, -inf) <= EXPIRES_S
