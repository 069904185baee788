"""The gate in front of the ring: which datagrams are let in, and counts of those that are not.

The wire of an open ring is not authenticated, so this keeps out accidents and strangers rather than attackers with the
right address: a datagram must come from an address of the nodelist, be a valid packet, name only nodes of the nodelist,
and claim to be from the node whose address it came from (in a sealed ring, from the node that sealed it). An
unlisted node that were let in could never get a token (nobody knows where to send it) and would keep the whole ring
from forming (protocol/, chapter "Membership").
"""

from collections import Counter
from collections.abc import Callable, Collection

from totemd.config.model import Configuration
from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.node.links.envelope import Sender
from totemd.totem.core import RING_SEQ_MAX
from totemd.wire.packets import Beat, CommitToken, Join, Mcast, MergeDetect, Packet, Whisper, decode_packet

UNLISTED_SOURCE = "source address is not in the nodelist"

_ORIGINATED = (Mcast, MergeDetect, Join)
"""Packets that name their originator; the others name the node of this hop."""

_STATING = (Join, MergeDetect)
"""Packets that may state a nodelist."""

SEALED = b"tSD\x01"
"""What sealed datagrams begin with; an open ring does not load what could tell more of them."""

KEPT_OUT = "node is kept out while the nodelists differ"
"""The reason for which a node is refused that somebody lists; the log tells of it in another way."""


def _no_node(sender: Sender) -> NodeId | None:
    return None


class Gate:
    """Decodes and checks datagrams; one per node."""

    def __init__(self, nodeid: NodeId, configuration: Configuration) -> None:
        self.dropped: Counter[str] = Counter()
        self.known: dict[str, NodeId] = {}
        """Where nodes are that somebody lists, in the ring or not."""
        self.on_nodelist: Callable[[NodeId, bytes], None] = _nobody
        """Told what a known node states of its nodelist, which may change who is let in."""
        self.on_kept_out: Callable[[NodeId], None] = _nobody
        """Told of a known node that is not let in."""
        self.on_unlisted_join: Callable[[Join], None] = _nobody
        """Gets the joins and leaves of a node that was taken out, before they are dropped: they may release grants."""
        self.on_beat: Callable[[Beat], None] = _nobody
        """Gets the beats, which the ring knows nothing of."""
        self.on_whisper: Callable[[Whisper], None] = _nobody
        """And the whispers."""
        self._shut = False
        self._me = nodeid
        self._senders: dict[Sender, NodeId] = {}
        """The nodes of the list, by their addresses and by their ids."""
        self._heard: dict[Sender, NodeId] = {}
        """Those, and members that were taken out."""
        self.configure(configuration)

    def configure(self, configuration: Configuration, members: Collection[NodeId] = ()) -> None:
        """Take the (new) nodelist. Nodes that it lacks and that are `members` of the ring are heard, and may be named,
        until `ring_formed`: the ring in which they were taken out has to end in good order. Their joins are not."""
        senders: dict[Sender, NodeId] = {}
        for node in configuration.nodes:
            senders[node.address] = senders[node.nodeid] = node.nodeid
        listed = frozenset(senders.values())
        leaving = {a: n for a, n in self._heard.items() if n in members and n not in listed and a not in senders}
        self._senders = senders
        self._may_join = listed
        self._check_source = configuration.transport.block_unlisted_ips
        self._let_in({**senders, **leaving})

    def ring_formed(self) -> None:
        """The ring of those who were taken out is over."""
        if len(self._heard) != len(self._senders):
            self._let_in(self._senders)

    @property
    def shut(self) -> bool:
        """Whether nobody is heard."""
        return self._shut

    @shut.setter
    def shut(self, shut: bool) -> None:
        self._shut = shut
        self._let_in(self._senders)

    def _let_in(self, senders: dict[Sender, NodeId]) -> None:
        self._heard = senders
        # Without a known sender nothing goes past `admit`.
        self.node_of = _no_node if self._shut else senders.get
        self._listed = frozenset(senders.values())

    def admit(self, data: bytes, sender: Sender) -> Packet | None:
        """The packet, or None if there is nothing for the ring: one's own echo, a beat, a whisper, or nobody is heard.
        BadPacket says why a datagram is refused."""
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
        if isinstance(packet, _STATING) and packet.nodelist and known in (claimed, None):
            self.on_nodelist(claimed, packet.nodelist)
            node = self.node_of(sender)
        if node is None and known is not None:
            self.on_kept_out(known)
            raise BadPacket(KEPT_OUT, f"node {known}")
        if isinstance(packet, Join) and packet.nodelist:
            packet = self._without_unlisted(packet)
        self._check(packet, claimed)
        # Anybody may re-send a message unchanged; all else comes from the node that it names.
        if node is not None and node != claimed and not isinstance(packet, Mcast):
            raise BadPacket("node id does not belong to the source address", f"{sender} claims to be node {claimed}")
        if isinstance(packet, Beat):
            self.on_beat(packet)
            return None
        if isinstance(packet, Whisper):
            self.on_whisper(packet)
            return None
        return packet

    def _known(self, sender: Sender) -> NodeId | None:
        if isinstance(sender, str):
            return self.known.get(sender)
        return sender if sender in self.known.values() else None

    def _without_unlisted(self, join: Join) -> Join:
        """The join without the nodes that may not be in this node's ring: its sender learns of that from our joins."""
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
                f"node {unlisted[0]}: add it to the nodelist here, or take it out of the sender's",
            )


def _nobody(*_: object) -> None:
    """Nobody wants to know."""
