"""Nodes that consist only of their encryption layer, on a network controlled by the test."""

from collections.abc import Callable
from random import Random

from totemd.ids import NodeId
from totemd.seal import ADMITTED, Credentials, Key, KeyRing, Seal, Verdict

CLUSTER_ID = bytes(range(16))
KEY = Key.of(b"the key of the cluster, 32 bytes")


def accept_all(shown: Credentials) -> Verdict:
    """An admission policy that accepts every node."""
    return ADMITTED


class SealedNode:
    """One incarnation of a node. `version` is the configuration version that it presents."""

    def __init__(
        self,
        nodeid: NodeId,
        random: Random,
        *,
        keys: KeyRing | None = None,
        suite: str = "aes256",
        cluster_id: bytes = CLUSTER_ID,
        judge: Callable[[Credentials], Verdict] = accept_all,
    ) -> None:
        self.nodeid = nodeid
        self.version = 1
        self.judge = judge
        self.session = random.randbytes(16)
        self.cluster_id = cluster_id
        self.logged: list[tuple[str, str]] = []
        self.heard: list[tuple[NodeId, bytes]] = []
        """Received ring packets, each with its authenticated sender."""
        self.bodies: list[tuple[NodeId, bytes]] = []
        self.seal = Seal(
            keys=keys or KeyRing(KEY),
            suite=suite,
            cluster_id=cluster_id,
            nodeid=nodeid,
            session=self.session,
            credentials=self.credentials,
            judge=lambda shown: self.judge(shown),
            random_bytes=random.randbytes,
            log=lambda level, text: self.logged.append((level, text)),
        )
        self.seal.on_control = lambda nodeid, body, _: self.bodies.append((nodeid, body))

    def credentials(self) -> Credentials:
        """Return the credentials that the node presents."""
        uuid = self.nodeid.to_bytes(16, "big")
        return Credentials(self.cluster_id, uuid, self.nodeid, f"n{self.nodeid}", self.version, bytes(16), 0)

    def put_back(self, random: Random) -> None:
        """Simulate restoring the host from a memory snapshot taken at startup. The node is notified."""
        self.seal._counter = 0
        sessions = [random.randbytes(16)]
        self.seal.renewal = lambda: sessions.pop() if sessions else None

    def receive(self, data: bytes, now: float) -> bool:
        """Process a datagram, and return whether it was accepted as a ring packet."""
        opened = self.seal.open(data, now)
        if opened is not None:
            self.heard.append(opened)
        return opened is not None

    def take(self) -> list[tuple[NodeId | None, bytes]]:
        """Drain the outbox."""
        sent, self.seal.outbox = self.seal.outbox, []
        return sent

    @property
    def dropped(self) -> int:
        """Return the number of dropped datagrams."""
        return sum(count for reason, count in self.seal.counters.items() if not reason.startswith("refused"))


class Air:
    """A network without delay or loss that records all datagrams."""

    def __init__(self, seed: int = 0) -> None:
        self.random = Random(seed)
        self.now = 0.0
        self.nodes: list[SealedNode] = []
        self.sent: list[bytes] = []

    def add(self, node: SealedNode, *, start: bool = True) -> SealedNode:
        """Attach a node and, by default, start it."""
        self.nodes.append(node)
        if start:
            node.seal.start(self.now)
            self.settle()
        return node

    def node(
        self,
        nodeid: NodeId,
        *,
        keys: KeyRing | None = None,
        judge: Callable[[Credentials], Verdict] = accept_all,
        start: bool = True,
    ) -> SealedNode:
        """Create and add a new incarnation of a node."""
        return self.add(SealedNode(nodeid, self.random, keys=keys, judge=judge), start=start)

    def settle(self) -> None:
        """Deliver datagrams until all outboxes are empty."""
        for _ in range(100):
            if not any(node.seal.outbox for node in self.nodes):
                return
            for sender in self.nodes:
                for target, data in sender.take():
                    self.sent.append(data)
                    self.deliver(sender, target, data)
        raise AssertionError("they talk for ever")

    def deliver(self, sender: SealedNode, target: NodeId | None, data: bytes) -> None:
        """Deliver a datagram to every other node with id `target`, or to all others if it is None."""
        for node in self.nodes:
            if node is not sender and target in (None, node.nodeid):
                node.receive(data, self.now)

    def say(self, sender: SealedNode, data: bytes) -> bytes:
        """Broadcast a ring packet, and return the encrypted datagram."""
        datagram = sender.seal.seal(data)
        self.sent.append(datagram)
        self.deliver(sender, None, datagram)
        self.settle()
        return datagram

    def wait(self, seconds: float) -> None:
        """Advance the clock, firing timers at their deadlines."""
        until = self.now + seconds
        while True:
            at = min((node.seal.next_deadline() for node in self.nodes), default=until)
            if at > until:
                break
            self.now = max(self.now, at)
            for node in self.nodes:
                if node.seal.next_deadline() <= self.now:
                    node.seal.handle_timer(self.now)
            self.settle()
        self.now = until


def pair(seed: int = 0, *, suite: str = "aes256") -> tuple[Air, SealedNode, SealedNode]:
    """Two nodes that have admitted each other."""
    air = Air(seed)
    first = air.add(SealedNode(1, air.random, suite=suite))
    second = air.add(SealedNode(2, air.random, suite=suite))
    assert first.seal.admitted(2)
    assert second.seal.admitted(1)
    return air, first, second
