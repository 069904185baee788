"""The transport layer ("envelope") between the sockets and the ring: unencrypted, encrypted or knet.

It turns a received datagram into a ring packet and its sender, and wraps outgoing packets as the last step before
sending. It may also have timers, and send its own traffic with `SendNow`.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import replace
from math import inf
from typing import Protocol

from totemd.config.model import Configuration, KnetSettings, TotemParameters
from totemd.groups.layer import Groups
from totemd.ids import NodeId
from totemd.node.keys import publish_knet_defaults
from totemd.node.links.cluster_keys import ClusterKeys
from totemd.node.nodelist.report import RingWarning
from totemd.services.cfg import Cfg
from totemd.services.cmap import Cmap, Statistics
from totemd.services.links import Network
from totemd.totem.ring import Ring
lazy from totemd.knet.link import Link
lazy from totemd.seal.verdict import Verdict

type Sender = NodeId | str
"""The sender of a datagram: its node id if the transport authenticates senders, otherwise the numeric source
address."""

type Datagram = tuple[bytes, Sender]
"""A received ring packet, with any encryption or knet framing removed, and its sender."""


class MonitoredLinks(Protocol):
    """The link status of a transport that pings its links: knet, or totemd's encrypted udp or udpu with several
    links.
    """

    def report(self, nodeid: NodeId) -> list[dict[str, object]]:
        """Return the status of each link to node `nodeid`. Given the local node's id, return its own address on each
        link.
        """

    def links_to(self, nodeid: NodeId) -> Collection[Link]: ...

    def warnings(self) -> Iterator[RingWarning]:
        """Return warnings for links that are down while another link to the same node is up."""


class Envelope:
    """Base class of the transport layer between the sockets and the ring, which adds encryption, knet framing or
    nothing. The default methods implement unencrypted udp and udpu."""

    def __init__(self) -> None:
        self.overhead_bytes = 0
        """The number of bytes to reserve in each ring packet for the transport's headers."""
        self.fragments = False
        """Whether the transport itself splits packets that exceed the MTU."""
        self.keys = ClusterKeys()
        self.refusals: dict[NodeId, Verdict] = {}
        """Why other nodes refuse to admit this one: the latest reason and suggested fix, by the refusing node's id."""

    # Setup

    def ring_parameters(self, totem: TotemParameters) -> TotemParameters:
        """Return the ring parameters with netmtu reduced by the transport's overhead."""
        return replace(totem, netmtu_bytes=totem.netmtu_bytes - self.overhead_bytes)

    def network(self, single_link: Network) -> Network:
        """Return the object from which the cfg service reads link status for corosync-cfgtool.

        A transport that does not monitor its links returns `single_link`, which describes one plain udp or udpu link.
        """
        return single_link

    def attach(self, ring: Ring, groups: Groups, cfg: Cfg) -> None:
        """Connect the transport to the layers above it: the ring, `groups` (corosync's totempg) and the cfg service."""
        # The transport needs them to change encryption keys. They are created after it, so the constructor cannot take
        # them.

    def publish_defaults(self, cmap: Cmap, token_ms: int) -> None:
        """Write the default values of the knet options to the cmap. corosync does this whichever transport is in
        use.
        """
        publish_knet_defaults(cmap, token_ms)

    def add_statistics(self, statistics: Statistics) -> None:
        """Register the transport's own keys, if it has any, in the cmap statistics map."""

    # Startup and timers

    def start(self, now: float) -> None:
        """Start the transport layer's discovery of other nodes, or restart it."""

    def start_ring_when_ready(self, start_ring: Callable[[float], None], now: float) -> None:
        """Call `start_ring` with the current time as soon as the transport can carry ring packets."""
        start_ring(now)

    def delays_ring_start(self) -> bool:
        """Return whether the transport is delaying the start of the ring while its links come up."""
        return False

    def next_deadline(self) -> float:
        """Return when the transport's next timer is due; inf if none is set."""
        return inf

    def handle_timer(self, now: float) -> None:
        """Run the transport's expired timers."""

    # Changes of membership and configuration

    def ring_formed(self) -> None:
        """Tell the transport that a new ring has been installed."""

    def synchronized(self) -> None:
        """Tell the transport that the services have synchronized in a new ring."""

    def left(self, nodeid: NodeId) -> None:
        """Tell the transport that a node has left the ring cleanly."""

    def configure(self, configuration: Configuration) -> None:
        """Update the transport's peers from the nodelist in `configuration`."""

    def set_configuration_digest(self, digest: bytes) -> None:
        """Give the transport the hash of the cluster-wide corosync.conf.

        Nodes exchange this hash in the encryption handshake, to detect that their copies conflict.
        """

    def version_changed(self) -> None:
        """Handle a new version of corosync.conf. The default is to do nothing.

        Encrypted udp and udpu override this to retry the handshake with nodes that rejected the previous version.
        """

    def key_found(self, settings: KnetSettings, now: float) -> list[Datagram]:
        """Apply the knet key in `settings`, which was reread from disk after some datagrams failed to decrypt.

        Retry those datagrams, and return the ones that now decrypt. Transports other than knet do nothing.
        """
        return []

    def open_from_side_port(self, data: bytes, source: str, now: float) -> Datagram | None:
        """Authenticate and decode a datagram from the diagnostic UDP port ("side port"); None if it is rejected.

        Unlike a datagram on the ring's port, it starts no handshake and changes no link state.
        """
        return data, source

    # Status

    def monitored_links(self) -> MonitoredLinks | None:
        """Return an object for querying which links are up; None if the transport does not monitor its links."""
        return None

    def reaches(self, nodeid: NodeId, link_numbers: Collection[int]) -> bool:
        """Return whether ring member `nodeid` is reachable over any of the links in `link_numbers`."""
        # An unencrypted ring uses only its first link and does not monitor it, so every member counts as reachable.
        return True

    def statistics(self) -> Mapping[str, int] | None:
        """Return the transport's counters of accepted and dropped datagrams, by name; None if this transport keeps
        no counters.
        """
        return None


class OneLink(Protocol):
    """Converts between ring packets and datagrams, one to one, encrypting them if configured. Used for udp and udpu."""

    def open(self, data: bytes, source: str, now: float, /) -> Datagram | None:
        """Return the ring packet in a received datagram, and the sender. Decrypt the packet if necessary.

        Return None if the datagram contains no ring packet.
        """

    def wrap(self, data: bytes, nodeid: NodeId | None, /) -> bytes:
        """Return the datagram to send for a ring packet, encrypting the packet if encryption is on.

        The second argument is the receiver's node id, or None for all nodes.
        """

    def wrap_will(self, data: bytes, /) -> bytes:
        """Prepare the "last will": the datagram that a helper process sends to all nodes if this daemon crashes.

        The datagram must not be sent while the daemon can still send packets of its own.
        """


class Plain(Envelope):
    """The transport layer of an unencrypted ring. It passes packets through unchanged, so callers may bypass it."""

    def open(self, data: bytes, source: str, now: float) -> Datagram:
        return data, source

    def wrap(self, data: bytes, nodeid: NodeId | None) -> bytes:
        return data

    def wrap_will(self, data: bytes) -> bytes:
        return data
