"""A cluster of production rings over a virtual clock; packets cross it as bytes and may get lost."""

import heapq
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random

import pytest

from totemd.config.model import TotemParameters
from totemd.ids import NodeId
from totemd.totem.api import RingMembership
from totemd.totem.effects import Broadcast, PersistRingSeq, RingEffect, Unicast
from totemd.totem.membership.state import State
from totemd.totem.ring import Ring
from totemd.wire.packets import decode_packet, unbundled

SHORT = TotemParameters(
    token_timeout_s=1.0,
    token_retransmit_timeout_s=0.238,
    token_hold_timeout_s=0.18,
    consensus_timeout_s=1.2,
)


@dataclass
class Member:
    """One node: its ring, and everything the ring delivered."""

    cluster: RingNetwork
    nodeid: NodeId
    stored_seq: int = 0
    log: list[object] = field(default_factory=list)
    synchronize: bool = True
    alive: bool = False
    effects: list[RingEffect] = field(default_factory=list)
    ring: Ring = field(init=False)

    def start(self) -> None:
        """Start a new incarnation from the stored ring sequence number."""
        rng = Random(f"{self.nodeid} {self.cluster.now}")
        self.effects = []
        self.ring = Ring(self.nodeid, self.cluster.parameters, self.stored_seq, self, rng.random, self.effects.append)
        self.log = []
        self.alive = True
        self.ring.start(self.cluster.now)
        self.cluster.perform(self)

    def send(self, payload: bytes, *, safe: bool = False) -> bool:
        """Submit one packet."""
        accepted = self.ring.submit(payload, safe)
        self.cluster.perform(self)
        return accepted

    def packet_delivered(self, sender: NodeId, payload: bytes) -> None:
        self.log.append((sender, payload))

    def members_departing(self, left: tuple[NodeId, ...]) -> None: ...

    def membership_changed(self, change: RingMembership) -> None:
        self.log.append(change)

    def token_received(self) -> None: ...

    def token_sent(self) -> None:
        if self.synchronize and self.ring.state is State.OPERATIONAL and self.ring.core.ordering.waiting_trans_ack:
            self.ring.synchronized()

    def waits_for_token(self) -> bool:
        return self.ring.core.ordering.waiting_trans_ack

    def switch_reassembly(self) -> None: ...

    @property
    def messages(self) -> list[tuple[NodeId, bytes]]:
        """Return the delivered messages, without configuration changes."""
        return [entry for entry in self.log if isinstance(entry, tuple)]


class RingNetwork:
    """Nodes, a clock and a network with seeded random delay and loss."""

    def __init__(self, nodes: int, *, seed: int = 0, loss: float = 0.0, parameters: TotemParameters = SHORT) -> None:
        self.now = 0.0
        self.random = Random(seed)
        self.loss = loss
        self.delays_s = (0.00005, 0.0004)
        self.extra_delay_s: dict[tuple[NodeId, NodeId], float] = {}
        self.duplication = 0.0
        self.on_effect: Callable[[NodeId, RingEffect], None] = lambda source, effect: None
        self.parameters = parameters
        self.component: dict[NodeId, int] = {}
        self.drop: Callable[[NodeId, NodeId, bytes], bool] = lambda source, target, data: False
        self.members = {nodeid: Member(self, nodeid) for nodeid in range(1, nodes + 1)}
        self._queue: list[tuple[float, int, NodeId, NodeId, bytes]] = []
        self._count = 0

    def start(self, *nodes: NodeId) -> None:
        """Start some nodes, or all."""
        for nodeid in nodes or self.members:
            self.members[nodeid].start()

    def crash(self, nodeid: NodeId) -> None:
        """Kill a node."""
        self.members[nodeid].alive = False

    def partition(self, *components: tuple[NodeId, ...]) -> None:
        """Partition the network, or heal it if called without arguments."""
        self.component = {nodeid: index for index, part in enumerate(components) for nodeid in part}

    def perform(self, member: Member) -> None:
        """Carry a node's effects out, in order."""
        effects = member.effects[:]
        member.effects.clear()
        # A node opens bundles before its ring sees them.
        effects = [
            part
            for effect in effects
            for part in (map(Broadcast, unbundled(effect.data)) if isinstance(effect, Broadcast) else [effect])
        ]
        for effect in effects:
            self.on_effect(member.nodeid, effect)
            self._effect(member, effect)

    def _effect(self, member: Member, effect: RingEffect) -> None:
        if isinstance(effect, Broadcast):
            for nodeid in self.members:
                if nodeid != member.nodeid:
                    self._send(member.nodeid, nodeid, effect.data)
        elif isinstance(effect, Unicast):
            self._send(member.nodeid, effect.nodeid, effect.data)
        elif isinstance(effect, PersistRingSeq):
            member.stored_seq = effect.seq

    def _send(self, source: NodeId, target: NodeId, data: bytes) -> None:
        if self.component.get(source, 0) != self.component.get(target, 0):
            return
        if self.random.random() < self.loss or self.drop(source, target, data):
            return
        for _ in range(2 if self.duplication and self.random.random() < self.duplication else 1):
            self._count += 1
            delay = self.random.uniform(*self.delays_s) + self.extra_delay_s.get((source, target), 0.0)
            heapq.heappush(self._queue, (self.now + delay, self._count, source, target, data))

    def run(self, duration_s: float, until: Callable[[], bool] | None = None) -> bool:
        """Advance the clock by at most `duration_s`. Return True as soon as `until` holds."""
        end = self.now + duration_s
        while True:
            if until is not None and until():
                return True
            alive = [member for member in self.members.values() if member.alive]
            deadline, _, nodeid = min(
                ((member.ring.next_deadline(), member.nodeid, member.nodeid) for member in alive),
                default=(end, 0, 0),
            )
            packet_at = self._queue[0][0] if self._queue else end
            if min(deadline, packet_at) >= end:
                self.now = end
                return until is not None and until()
            if deadline <= packet_at:
                self.now = max(self.now, deadline)
                self.members[nodeid].ring.handle_timer(self.now)
                self.perform(self.members[nodeid])
            else:
                at, _, source, target, data = heapq.heappop(self._queue)
                self.now = max(self.now, at)
                member = self.members[target]
                if member.alive:
                    if not member.ring.receive_plain_messages([(data, source)], 0, {source: source}, self.now):
                        member.ring.receive(decode_packet(data), self.now)
                    self.perform(member)

    def formed(self, *nodes: NodeId) -> bool:
        """Return whether these nodes (default: all running nodes) are in one operational ring."""
        wanted = nodes or tuple(nodeid for nodeid, member in self.members.items() if member.alive)
        rings = {self.members[nodeid].ring.ring for nodeid in wanted}
        return len(rings) == 1 and all(
            self.members[nodeid].ring.state is State.OPERATIONAL and self.members[nodeid].ring.members == wanted
            for nodeid in wanted
        )


@pytest.fixture(scope="session")
def make_cluster() -> type[RingNetwork]:
    """The class, for tests that choose size, seed and loss."""
    return RingNetwork
