"""A small deterministic cluster, of bare rings or of whole nodes with one group member each.

Every packet takes the same time, arrives in order, and is lost only by an explicit rule.
"""

import heapq
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import lru_cache
from itertools import count
from math import inf
from random import Random

from simulator.render import configuration_line, datagram_line
from totemd.config import load
from totemd.config.model import Configuration
from totemd.ids import NodeId
from totemd.node import Node
from totemd.node.effects import Exit, NodeEffect, PersistFile
from totemd.services.cpg import CpgDelivered, EndpointState
from totemd.services.quorum import MODEL_NOTIFICATION, QuorumNotification
from totemd.totem.api import RingMembership
from totemd.totem.core import Core
from totemd.totem.effects import Broadcast, PersistRingSeq, Unicast
from totemd.totem.membership.state import State
from totemd.totem.ring import Ring
from totemd.wire.packets import Mcast, PacketType, decode_packet, unbundled

HOP_S = 0.0005
GROUP = b"scenario"

WORDS = {
    "token": PacketType.ORF_TOKEN,
    "mcast": PacketType.MCAST,
    "merge": PacketType.MERGE_DETECT,
    "join": PacketType.JOIN,
    "commit": PacketType.COMMIT_TOKEN,
    "cancel": PacketType.HOLD_CANCEL,
}
"""Kinds of packets, as transcripts name them."""


def address(nodeid: NodeId) -> str:
    return f"10.0.0.{nodeid}"


@lru_cache(maxsize=64)
def configuration(nodeid: NodeId, nodes: int, quorum: str, totem: str) -> Configuration:
    """Node `nodeid` of `nodes`; token timeout 1 s, consensus 1.2 s."""
    listed = "".join(f"node {{\n ring0_addr: {address(i)}\n nodeid: {i}\n}}\n" for i in range(1, nodes + 1))
    text = (
        f"totem {{\n version: 2\n cluster_name: s\n transport: udp\n token: 1000\n token_coefficient: 0\n"
        f" direct_token: no\n silence: 0\n{totem}\n}}\n"
        f"nodelist {{\n{listed}}}\nquorum {{\n provider: corosync_votequorum\n{quorum}\n}}\n"
    )
    return load(text, file="scenario", resolve=lambda name, version: [], local_addresses=[address(nodeid)])


@dataclass
class Loss:
    """A rule that drops matching packets: the next `left` of them, or all."""

    kind: str
    source: NodeId | None
    target: NodeId | None
    seq: int | None
    left: float = inf

    def takes(self, source: NodeId, target: NodeId, data: bytes) -> bool:
        if self.left <= 0 or self.source not in (None, source) or self.target not in (None, target):
            return False
        if self.kind != "all" and data[3] != WORDS[self.kind]:
            return False
        if self.seq is not None:
            packet = decode_packet(data)
            if not isinstance(packet, Mcast) or packet.seq != self.seq:
                return False
        self.left -= 1
        return True


class Member(ABC):
    """One incarnation of a node, which writes its events to the transcript."""

    core: Core

    def __init__(self, cluster: ScenarioWorld, nodeid: NodeId) -> None:
        self.cluster = cluster
        self.nodeid = nodeid
        self.alive = True
        self.effects: list[NodeEffect] = []
        self.delivered: list[str] = []

    @abstractmethod
    def start(self) -> None:
        """Start the node."""

    @abstractmethod
    def receive(self, data: bytes, source: NodeId) -> None:
        """Handle a datagram from node `source`."""

    @abstractmethod
    def handle_timer(self) -> None:
        """Run the timers that are due."""

    @abstractmethod
    def next_deadline(self) -> float:
        """Return when the next timer is due."""

    @abstractmethod
    def send(self, text: str, *, safe: bool) -> None:
        """Multicast; ServiceError if that is refused."""

    @abstractmethod
    def leave(self) -> None:
        """Stop cleanly, with a leave message."""

    @property
    def whole_node(self) -> Node | None:
        """Return the full Node, or None for a bare ring."""
        return None

    def say(self, text: str) -> None:
        self.cluster.say(f"n{self.nodeid} {text}")

    @abstractmethod
    def settled_down(self) -> None:
        """Act after the node has processed an input."""

    def heard(self, sender: NodeId, data: bytes) -> None:
        text = data.decode("utf-8", "replace")
        self.delivered.append(f"{sender}:{text}")
        self.say(f"delivered {sender}:{text}")


class RingMember(Member):
    """A bare ring without services, which counts as synchronized once it is installed."""

    def __init__(self, cluster: ScenarioWorld, nodeid: NodeId) -> None:
        super().__init__(cluster, nodeid)
        totem = configuration(nodeid, cluster.nodes, "", cluster.totem).totem
        stored = cluster.disk.get(nodeid, 0)
        self.ring = Ring(nodeid, totem, stored, self, Random(nodeid).random, self.effects.append)
        self.core = self.ring.core

    def start(self) -> None:
        self.ring.start(self.cluster.now)

    def receive(self, data: bytes, source: NodeId) -> None:
        for packet in unbundled(data):
            self.ring.receive(decode_packet(packet), self.cluster.now)

    def handle_timer(self) -> None:
        self.ring.handle_timer(self.cluster.now)

    def next_deadline(self) -> float:
        return self.ring.next_deadline()

    def send(self, text: str, *, safe: bool) -> None:
        if not self.ring.submit(text.encode(), safe):
            self.say("the send queue is full")

    def leave(self) -> None:
        self.ring.leave(self.cluster.now)
        self.alive = False

    def settled_down(self) -> None: ...

    # Ring callbacks

    def packet_delivered(self, sender: NodeId, payload: bytes) -> None:
        self.heard(sender, payload)

    def members_departing(self, left: tuple[NodeId, ...]) -> None: ...

    def membership_changed(self, change: RingMembership) -> None:
        self.say(configuration_line(change))

    def token_received(self) -> None: ...

    def token_sent(self) -> None:
        if self.ring.state is State.OPERATIONAL and self.core.ordering.waiting_trans_ack:
            self.ring.synchronized()

    def waits_for_token(self) -> bool:
        return self.ring.core.ordering.waiting_trans_ack

    def switch_reassembly(self) -> None: ...


class NodeMember(Member):
    """A whole node with a process in a group."""

    def __init__(self, cluster: ScenarioWorld, nodeid: NodeId) -> None:
        super().__init__(cluster, nodeid)
        self.node = Node(
            configuration(nodeid, cluster.nodes, cluster.quorum, cluster.totem),
            stored_ring_seq=cluster.disk.get(nodeid, 0),
            load_file=lambda name: cluster.files.get((nodeid, name)),
            incarnation="s",
            own_uid=0,
            random=Random(nodeid).random,
            emit=self.effects.append,
            now=cluster.now,
        )
        self.core = self.node.ring.core
        self._verdict: QuorumNotification | None = None

    @property
    def whole_node(self) -> Node:
        return self.node

    def start(self) -> None:
        self.node.subscribe_membership(self)
        self.node.quorum.track_start(self, MODEL_NOTIFICATION, current=False, changes=True)
        self.node.start(self.cluster.now)

    def receive(self, data: bytes, source: NodeId) -> None:
        self.node.receive_datagrams([(data, address(source))], self.cluster.now)

    def handle_timer(self) -> None:
        self.node.handle_timer(self.cluster.now)

    def next_deadline(self) -> float:
        return self.node.next_deadline()

    def send(self, text: str, *, safe: bool) -> None:
        self.node.now = self.cluster.now
        self.node.cpg.multicast(self, text.encode(), safe=safe)

    def leave(self) -> None:
        self.node.leave(self.cluster.now)

    def settled_down(self) -> None:
        """Join the group as soon as possible, unless the node is stopping and has removed its processes."""
        if self.node.stopping or self.node.sync_in_progress:
            return
        if self.node.cpg.state(self) is EndpointState.UNJOINED:
            self.node.now = self.cluster.now
            self.node.cpg.join(self, GROUP, self.nodeid)

    def push(self, event: object) -> None:
        """Write a client event to the transcript."""
        if isinstance(event, RingMembership):
            self.say(configuration_line(event))
        elif isinstance(event, CpgDelivered):
            self.heard(event.nodeid, event.data)
        elif isinstance(event, QuorumNotification) and event != self._verdict:
            self._verdict = event
            members = ",".join(map(str, event.members))
            self.say(f"{'quorate' if event.quorate else 'not quorate'} members={members}")


class ScenarioWorld:
    """The nodes, their disks and the network between them."""

    def __init__(self, nodes: int, *, rings: bool, quorum: str, totem: str, say: Callable[[str], None]) -> None:
        self.nodes = nodes
        self.rings = rings
        self.quorum = quorum
        self.totem = totem
        self.say = say
        self.now = 0.0
        self.trace = False
        self.members: dict[NodeId, Member] = {}
        self.disk: dict[NodeId, int] = {}
        self.files: dict[tuple[NodeId, str], bytes] = {}
        self.component: dict[NodeId, int] = {}
        self.losses: list[Loss] = []
        self.paused: set[NodeId] = set()
        self._flying: list[tuple[float, int, NodeId, NodeId, bytes]] = []
        self._numbers: Iterator[int] = count()

    def start(self, nodeid: NodeId) -> None:
        member: Member = RingMember(self, nodeid) if self.rings else NodeMember(self, nodeid)
        self.members[nodeid] = member
        member.start()
        self.perform(member)

    def living(self) -> list[Member]:
        return [member for _, member in sorted(self.members.items()) if member.alive]

    def perform(self, member: Member) -> list[NodeEffect]:
        """Carry out a node's pending effects, and return them."""
        if member.alive:
            member.settled_down()
        effects, member.effects[:] = member.effects[:], []
        for effect in effects:
            if isinstance(effect, Broadcast):
                for target in range(1, self.nodes + 1):
                    if target != member.nodeid:
                        self._send(member.nodeid, target, effect.data)
            elif isinstance(effect, Unicast):
                self._send(member.nodeid, effect.nodeid, effect.data)
            elif isinstance(effect, PersistRingSeq):
                self.disk[member.nodeid] = effect.seq
            elif isinstance(effect, PersistFile):
                self.files[member.nodeid, effect.name] = effect.data
            elif isinstance(effect, Exit):
                member.alive = False
                member.say(f"exit {effect.status}: {effect.reason}")
        return effects

    def _send(self, source: NodeId, target: NodeId, data: bytes) -> None:
        heapq.heappush(self._flying, (self.now + HOP_S, next(self._numbers), source, target, data))

    def step(self, end: float = inf) -> bool:
        """Process the next packet or timer, if it is due before `end`."""
        awake = [member for member in self.living() if member.nodeid not in self.paused]
        deadline, nodeid = min(((each.next_deadline(), each.nodeid) for each in awake), default=(inf, 0))
        packet_at = self._flying[0][0] if self._flying else inf
        if min(deadline, packet_at) >= end:
            self.now = max(self.now, end)
            return False
        if deadline < packet_at:
            self.now = max(self.now, deadline)
            self.members[nodeid].handle_timer()
            self.perform(self.members[nodeid])
        else:
            at, _, source, target, data = heapq.heappop(self._flying)
            self.now = max(self.now, at)
            self._arrive(source, target, data)
        return True

    def _arrive(self, source: NodeId, target: NodeId, data: bytes) -> None:
        member = self.members.get(target)
        if member is None or not member.alive or target in self.paused:
            return
        if self.component.get(source, 0) != self.component.get(target, 0):
            return
        lost = any(loss.takes(source, target, data) for loss in self.losses)
        if self.trace:
            self.say(f"{source}>{target} {'LOST ' if lost else ''}{datagram_line(data)}")
        if not lost:
            member.receive(data, source)
            self.perform(member)

    def run(self, duration_s: float, until: Callable[[], bool]) -> bool:
        """Let time pass; True as soon as `until` holds."""
        end = self.now + duration_s
        while not until():
            if not self.step(end):
                return until()
        return True

    def formed(self, nodes: tuple[NodeId, ...]) -> bool:
        """Whether these nodes are one ring, installed by all and synchronized."""
        members = [self.members[nodeid] for nodeid in nodes if nodeid in self.members]
        return len(members) == len(nodes) and all(self._is_in(member, nodes) for member in members)

    def _is_in(self, member: Member, nodes: tuple[NodeId, ...]) -> bool:
        core, node = member.core, member.whole_node
        if (
            core.membership.state is not State.OPERATIONAL
            or core.membership.memb != nodes
            or not core.membership.settled
        ):
            return False
        if core.membership.ring != self.members[nodes[0]].core.membership.ring:
            return False
        return not core.ordering.waiting_trans_ack if node is None else not node.synchronizing
