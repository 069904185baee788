"""The input filter in front of the ring: validates datagrams and counts those it drops.

A datagram must be a valid packet and come from an address in the nodelist. The sender that it names must own that
address or, in an encrypted ring, be the authenticated sender. Without encryption, these checks stop accidents and
foreign nodes, but not an attacker who uses a listed address.

In addition, every node id in a packet must be in the nodelist. An unlisted node has no known address, so the token
could not be sent to it, and a ring that included it could never form (protocol/, chapter "Membership").
"""

from collections import Counter
from collections.abc import Callable, Collection
from typing import Final

from totemd.config.model import Configuration
from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.node.links.envelope import Sender
from totemd.totem.membership.state import RING_SEQ_MAX
from totemd.wire.echo import Echo
from totemd.wire.packets import Beat, CommitToken, Join, Mcast, MergeDetect, Packet, UnorderedUnicast, decode_packet
from totemd.wire.routes import MARKED_TYPES

_TYPE_OFFSET: Final = 3

UNLISTED_SOURCE = "source address is not in the nodelist"


# Duplicated here so that an unencrypted ring need not import the encryption package.
SEALED = b"tSD\x01"
"""The magic bytes that start every encrypted datagram."""

# These drops are only counted. The difference between the nodelists is logged instead.
KEPT_OUT = "node is kept out while the nodelists differ"
"""The reason recorded when a packet is dropped because only some nodes have its sender in their nodelist."""


class Gate:
    """A node's input filter: decodes received datagrams, and rejects those that are malformed or come from outside
    the nodelist.
    """

    def __init__(self, nodeid: NodeId, configuration: Configuration) -> None:
        self.dropped: Counter[str] = Counter()
        # Includes nodes outside the ring.
        self.known: dict[str, NodeId] = {}
        """IP address -> node id, merged from the local nodelist and those that other nodes have sent."""
        # The callback may change the set of nodes whose packets are accepted.
        self.on_nodelist: Callable[[NodeId, bytes], None] = _ignore
        """Callback that gets the sender's id and nodelist when a join or merge detect packet carries a nodelist."""
        # Called only for senders that some other known nodelist has.
        self.on_kept_out: Callable[[NodeId], None] = _ignore
        """A callback for packets that are dropped because only some nodes have the sender in their nodelist.

        It gets the sender's node id.
        """
        # The message is dropped afterwards. But this node may have leased its vote to the removed node, and the message
        # can end that lease.
        self.on_unlisted_join: Callable[[Join], None] = _ignore
        """Called with a Totem join or leave packet whose sender is known, but may no longer join the ring."""
        self.on_beat: Callable[[Beat], None] = _ignore
        """Callback for received link quality probes, the periodic packets that measure loss and latency between
        members.
        """
        self.on_whisper: Callable[[UnorderedUnicast], None] = _ignore
        """Called for each whisper: a client's message that is unicast to this node, and so is not totally ordered."""
        self.on_echo: Callable[[Echo], None] = _ignore
        self.accepts_broadcast: Callable[[NodeId, bytes], bool] = _accept
        """Sees each valid packet of the MARKED_TYPES with its sender, and says whether to process it."""
        self._shut = False
        self._isolated_by: set[str] = set()
        self._me = nodeid
        self._senders: dict[Sender, NodeId] = {}
        """Maps a packet's sender to its id in the nodelist. The key is an IP address or an authenticated node id."""
        # Unlike `_senders`, this includes members that were removed from the nodelist, until the next ring forms.
        self._accepted: dict[Sender, NodeId] = {}
        """The ids of the nodes whose packets are accepted now, keyed both by IP address and by id."""
        self.configure(configuration)

    def configure(self, configuration: Configuration, members: Collection[NodeId] = ()) -> None:
        """Update the packet filter for a new nodelist. `members` are the current ring's members."""
        # Packets from members that the new list omits stay accepted until the next ring forms, so that the current ring
        # ends cleanly. Only their join messages are rejected at once.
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
        """Stop accepting packets from nodes that were removed from the nodelist, now that a new ring has formed."""
        if len(self._accepted) != len(self._senders):
            self._accept_from(self._senders)

    @property
    def shut(self) -> bool:
        """Whether all incoming packets are dropped. This keeps the node out of the ring, e.g. if its MTU is too low."""
        return self._shut

    @shut.setter
    def shut(self, shut: bool) -> None:
        self._shut = shut
        self._accept_from(self._senders)

    def isolate(self, reason: str, applies: bool) -> None:
        """Add or withdraw one reason to shut the gate. It stays shut while any reason applies."""
        if applies:
            self._isolated_by.add(reason)
        else:
            self._isolated_by.discard(reason)
        self.shut = bool(self._isolated_by)

    def _accept_from(self, senders: dict[Sender, NodeId]) -> None:
        self._accepted = senders
        # With no known senders, no packet can bypass `admit`.
        self.senders = {} if self._shut else senders
        self._listed = frozenset(senders.values())

    def node_of(self, sender: Sender) -> NodeId | None:
        """Return the node id of a packet's sender, or None if packets from that sender are rejected.

        `sender` is a source address or an authenticated node id.
        """
        return self.senders.get(sender)

    def admit(self, data: bytes, sender: Sender) -> Packet | None:
        """Decode and validate a datagram. Raise BadPacket if it is rejected.

        Return the decoded packet, or None if the ring protocol has nothing to process.
        """
        # None results from this node's own multicasts, from link quality probes and unordered unicasts (which go to
        # callbacks), and from any input while the gate is shut.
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
                raise BadPacket(
                    "sealed, but the ring is open here (secauth, crypto_cipher)",
                    text="the packet is encrypted, but this node has encryption off; use the same "
                    "settings on all nodes",
                ) from None
            raise
        # These types name their original sender. The others name only the node that last forwarded them.
        claimed = packet.system_from if isinstance(packet, (Mcast, MergeDetect, Join)) else packet.sender
        # A sequencer multicasts the messages of other nodes, so only the source shows that one has looped back.
        if node == self._me if isinstance(packet, Mcast) else claimed == self._me and node in (self._me, None):
            return None
        if isinstance(packet, Join) and known == claimed and claimed not in self._may_join:
            self.on_unlisted_join(packet)
        if isinstance(packet, (Join, MergeDetect)) and packet.nodelist and known in (claimed, None):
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
        if data[_TYPE_OFFSET] in MARKED_TYPES and not self.accepts_broadcast(claimed, data):
            return None
        if isinstance(packet, Beat):
            self.on_beat(packet)
            return None
        if isinstance(packet, Echo):
            self.on_echo(packet)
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
        """Return a copy of a join message without the nodes that this node does not allow in its ring."""
        # The sender needs no reply: this node's own joins show which nodes it excludes.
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
            True,
            join.flags,
        )

    def _check(self, packet: Packet, claimed: NodeId) -> None:
        if claimed not in self._listed or (isinstance(packet, Join) and claimed not in self._may_join):
            raise BadPacket(
                "node is not in the nodelist",
                f"the packet names node {claimed} as its sender, but that node is not in the active nodelist",
            )
        if isinstance(packet, Mcast):
            if packet.sender != packet.system_from:
                raise BadPacket(
                    "message with two senders",
                    f"the message's header names node {packet.sender}, "
                    f"but its system_from field names node {packet.system_from}",
                )
        elif isinstance(packet, Join):
            self._check_join(packet)
        elif isinstance(packet, CommitToken):
            if packet.ring.seq >= RING_SEQ_MAX:
                raise BadPacket("absurd ring number", str(packet.ring.seq))
            self._check_nodes(packet.members)

    def _check_join(self, join: Join) -> None:
        if join.sender not in (0, join.system_from):
            raise BadPacket(
                "join with two senders",
                f"the join's header names node {join.sender}, but its system_from field names node {join.system_from}",
            )
        if join.ring_seq >= RING_SEQ_MAX:
            raise BadPacket("absurd ring number", str(join.ring_seq))
        if not join.is_leave and join.system_from not in join.proc_list:
            raise BadPacket(
                "join without its sender", f"node {join.system_from} is missing from the proc_list of its own join"
            )
        self._check_nodes(join.proc_list)

    def _check_nodes(self, nodes: tuple[NodeId, ...]) -> None:
        unlisted = [nodeid for nodeid in nodes if nodeid not in self._listed]
        if unlisted:
            raise BadPacket(
                "names a node that is not in the nodelist",
                text=f"the packet lists node {unlisted[0]}, which is unknown to this node; "
                "use the same nodelist on this node and on the sender",
            )


def _accept(sender: NodeId, data: bytes) -> bool:
    return True


def _ignore(*_: object) -> None:
    """Do nothing (the default callback)."""
