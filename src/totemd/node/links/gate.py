"""The input filter in front of the ring: validates datagrams and counts those it drops.

An unencrypted ring is not authenticated, so the filter stops accidents and foreign nodes, not attackers with a listed
address. A datagram must come from an address in the nodelist, be a valid packet, name only listed nodes, and claim to
be from the node that owns its source address (in an encrypted ring: from the authenticated sender). An unlisted node
could never be sent the token, as nobody knows its address, so admitting it would keep the whole ring from forming
(protocol/, chapter "Membership").
"""

from collections import Counter
from collections.abc import Callable, Collection

from totemd.config.model import Configuration
from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.node.links.envelope import Sender
from totemd.totem.core import RING_SEQ_MAX
from totemd.wire.packets import Beat, CommitToken, Join, Mcast, MergeDetect, Packet, UnorderedUnicast, decode_packet

UNLISTED_SOURCE = "source address is not in the nodelist"

_ORIGINATED = (Mcast, MergeDetect, Join)
"""Packet types whose node id is checked in the originator field (`system_from`). Other packet types name only the node
that forwarded them last."""

_WITH_NODELIST = (Join, MergeDetect)
"""Packet types that may carry a nodelist."""

SEALED = b"tSD\x01"
"""Magic prefix of encrypted datagrams, repeated here because an unencrypted ring does not import that code."""

KEPT_OUT = "node is kept out while the nodelists differ"
"""Drop reason for packets from a node that some known nodelist contains, but that is excluded from the ring while the
nodelists differ. Such drops are logged separately."""


def _no_node(sender: Sender) -> NodeId | None:
    return None


class Gate:
    """Decodes and checks datagrams; one per node."""

    def __init__(self, nodeid: NodeId, configuration: Configuration) -> None:
        self.dropped: Counter[str] = Counter()
        self.known: dict[str, NodeId] = {}
        """Node ids by address, for every node in any known nodelist, whether or not it is a member."""
        self.on_nodelist: Callable[[NodeId, bytes], None] = _ignore
        """Callback for a nodelist announced by a known node. It may change which nodes are admitted."""
        self.on_kept_out: Callable[[NodeId], None] = _ignore
        """Callback for a packet from a node that some known nodelist contains, but that is excluded from the ring."""
        self.on_unlisted_join: Callable[[Join], None] = _ignore
        """Callback for joins and leaves from a node that was removed from the nodelist. It runs before they are
        dropped, because they may release quorum lease grants."""
        self.on_beat: Callable[[Beat], None] = _ignore
        """Callback for received beats (periodic packets that measure loss and latency), which bypass the ring."""
        self.on_whisper: Callable[[UnorderedUnicast], None] = _ignore
        """Callback for unordered unicasts, which bypass the ring."""
        self._shut = False
        self._me = nodeid
        self._senders: dict[Sender, NodeId] = {}
        """The listed nodes, keyed both by address and by id."""
        self._accepted: dict[Sender, NodeId] = {}
        """The nodes whose packets are accepted, by address and by id: the listed nodes, plus current members that were
        removed from the nodelist."""
        self.configure(configuration)

    def configure(self, configuration: Configuration, members: Collection[NodeId] = ()) -> None:
        """Apply a new nodelist.

        Unlisted `members` remain valid as senders and in packets until `ring_formed`, so that the ring in which they
        were removed ends cleanly. Their joins are rejected.
        """
        senders: dict[Sender, NodeId] = {}
        for node in configuration.nodes:
            senders[node.address] = senders[node.nodeid] = node.nodeid
        listed = frozenset(senders.values())
        leaving = {a: n for a, n in self._accepted.items() if n in members and n not in listed and a not in senders}
        self._senders = senders
        self._may_join = listed
        self._check_source = configuration.transport.block_unlisted_ips
        self._accept_from({**senders, **leaving})

    def ring_formed(self) -> None:
        """Stop accepting packets from members that were removed during the previous ring."""
        if len(self._accepted) != len(self._senders):
            self._accept_from(self._senders)

    @property
    def shut(self) -> bool:
        """Whether all incoming packets are ignored."""
        return self._shut

    @shut.setter
    def shut(self, shut: bool) -> None:
        self._shut = shut
        self._accept_from(self._senders)

    def _accept_from(self, senders: dict[Sender, NodeId]) -> None:
        self._accepted = senders
        # With no known senders, no packet can bypass `admit`.
        self.node_of = _no_node if self._shut else senders.get
        self._listed = frozenset(senders.values())

    def admit(self, data: bytes, sender: Sender) -> Packet | None:
        """Decode and validate a datagram; raise BadPacket if it is rejected.

        Return None if the ring need not see it: this node's own multicast, a link quality probe, an unordered unicast,
        or any packet while all input is ignored (`shut`).
        """
        if self._shut:
            return None
        node = self.node_of(sender)
        known = self._known(sender) if node is None else node
        if known is None and self._check_source:
            raise BadPacket(UNLISTED_SOURCE, str(sender))
        try:
            packet = decode_packet(data)
        except BadPacket:
            if data[: len(SEALED)] == SEALED:
                raise BadPacket("sealed, but the ring is open here (secauth, crypto_cipher)") from None
            raise
        claimed = packet.system_from if isinstance(packet, _ORIGINATED) else packet.sender
        if claimed == self._me and node in (self._me, None):
            return None
        if isinstance(packet, Join) and known == claimed and claimed not in self._may_join:
            self.on_unlisted_join(packet)
        if isinstance(packet, _WITH_NODELIST) and packet.nodelist and known in (claimed, None):
            self.on_nodelist(claimed, packet.nodelist)
            node = self.node_of(sender)
        if node is None and known is not None:
            self.on_kept_out(known)
            raise BadPacket(KEPT_OUT, f"node {known}")
        if isinstance(packet, Join) and packet.nodelist:
            packet = self._without_unlisted(packet)
        self._check(packet, claimed)
        # Any member may retransmit a message unchanged; other packets must come from the node they name.
        if node is not None and node != claimed and not isinstance(packet, Mcast):
            raise BadPacket("node id does not belong to the source address", f"{sender} claims to be node {claimed}")
        if isinstance(packet, Beat):
            self.on_beat(packet)
            return None
        if isinstance(packet, UnorderedUnicast):
            self.on_whisper(packet)
            return None
        return packet

    def _known(self, sender: Sender) -> NodeId | None:
        if isinstance(sender, str):
            return self.known.get(sender)
        return sender if sender in self.known.values() else None

    def _without_unlisted(self, join: Join) -> Join:
        """Return a copy of a join message without the nodes that this node does not allow in its ring. The sender
        learns of their exclusion from this node's own joins."""
        if self._may_join.issuperset(join.proc_list) and self._may_join.issuperset(join.failed_list):
            return join
        proc = tuple(nodeid for nodeid in join.proc_list if nodeid in self._may_join)
        failed = tuple(nodeid for nodeid in join.failed_list if nodeid in self._may_join)
        return Join(
            join.sender,
            join.system_from,
            join.ring_seq,
            proc,
            failed,
            join.features,
            join.nodelist,
            b"",
            True,
            join.flags,
        )

    def _check(self, packet: Packet, claimed: NodeId) -> None:
        if claimed not in self._listed or (isinstance(packet, Join) and claimed not in self._may_join):
            raise BadPacket("node is not in the nodelist", f"node {claimed}")
        if isinstance(packet, Mcast):
            if packet.sender != packet.system_from:
                raise BadPacket("message with two senders", f"{packet.sender} and {packet.system_from}")
        elif isinstance(packet, Join):
            self._check_join(packet)
        elif isinstance(packet, CommitToken):
            if packet.ring.seq >= RING_SEQ_MAX:
                raise BadPacket("absurd ring number", str(packet.ring.seq))
            self._check_nodes(packet.members)

    def _check_join(self, join: Join) -> None:
        if join.sender not in (0, join.system_from):
            raise BadPacket("join with two senders", f"{join.sender} and {join.system_from}")
        if join.ring_seq >= RING_SEQ_MAX:
            raise BadPacket("absurd ring number", str(join.ring_seq))
        if not join.is_leave and join.system_from not in join.proc_list:
            raise BadPacket("join without its sender", f"node {join.system_from}")
        self._check_nodes(join.proc_list)

    def _check_nodes(self, nodes: tuple[NodeId, ...]) -> None:
        unlisted = [nodeid for nodeid in nodes if nodeid not in self._listed]
        if unlisted:
            raise BadPacket(
                "names a node that is not in the nodelist",
                f"node {unlisted[0]}: add it to the nodelist here, or remove it from the sender's",
            )


def _ignore(*_: object) -> None:
    """Do nothing (the default callback)."""
