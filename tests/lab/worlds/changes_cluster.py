"""The "changes" service on several nodes, with in-memory ordering and disks that can stall or be lost."""

from collections.abc import Callable
from types import SimpleNamespace

from totemd.config import load
from totemd.config.model import Configuration
from totemd.config.reload import compare
from totemd.errors import ConfigError
from totemd.ids import NodeId
from totemd.managed.change import Change
from totemd.managed.text import digest
from totemd.services.base import ServiceId
from totemd.services.changes import Outcome, ReplicatedConfiguration
from totemd.services.changes.ledger import WriteOrder
from totemd.services.changes.majorities import lacks_own_majority, voting_rights
from totemd.services.questions.service import Questions
from totemd.totem.causes import Cause
from totemd.wire.service import decode_service_header
from totemd.wire.votequorum import DEVICE_NODEID
from worlds.service_cluster import ClusterNode, FakeHost, ServiceCluster


def cluster_text(votes: dict[NodeId, int], version: int = 1, **totem: str) -> str:
    """Return the configuration text of a managed cluster."""
    nodes = "".join(
        f"    node {{\n        nodeid: {i}\n        ring0_addr: 10.0.0.{i}\n        quorum_votes: {n}\n    }}\n"
        for i, n in votes.items()
    )
    lines = "".join(f"    {key}: {value}\n" for key, value in totem.items())
    return (
        f"totem {{\n    version: 2\n    config_version: {version}\n    cluster_name: sea\n    transport: udp\n"
        f"    cluster_id: {'a0' * 16}\n    crypto_cipher: none\n{lines}}}\nnodelist {{\n{nodes}}}\n"
        "quorum {\n    provider: corosync_votequorum\n}\n"
    )


def first_change(text: str) -> Change:
    """Return the initial change that all nodes start from."""
    return Change(digest(text), "create", 1, 1, text, "test")


class Disk:
    """The state that survives a crash. No write becomes durable while `held` is set."""

    def __init__(self, text: str) -> None:
        self.files = {"committed": first_change(text).encode()}
        self.waiting: list[tuple[str, bytes, bytes]] = []
        self.held = False
        self.refuses = ""
        self.order = WriteOrder()

    def write(self, name: str, data: bytes) -> str | None:
        """Write a file; return an error message, or None on success."""
        error = self.refuses or self.order.objection(name)
        self.order.written(name, stored=not error)
        if error:
            return error
        self.files[name] = data
        return None


class FakeEnvironment:
    """A fake `services.changes.Environment` for one node. Texts are parsed when `answer` is called."""

    def __init__(
        self,
        nodeid: NodeId,
        host: FakeHost,
        disk: Disk,
        quorate: Callable[[NodeId], bool],
        members: Callable[[NodeId], tuple[NodeId, ...]],
    ) -> None:
        self.nodeid = nodeid
        self.host = host
        self.disk = disk
        self.service: ReplicatedConfiguration
        self.active: Configuration
        self.in_force: list[int] = []
        self.questions: list[tuple[bytes, str]] = []
        self.refuses: str | None = None
        """If set, the node rejects every configuration text with this reason."""
        self.written: list[str] = []
        self.rings_wanted = 0
        self.keys = b"the first keys"
        self._quorate = quorate
        self.members = members

    def parse(self, text: str) -> Configuration | str | None:
        address = f"10.0.0.{self.nodeid}"
        try:
            return load(text, file="test", resolve=lambda name, version: [name], local_addresses=[address])
        except ConfigError as error:
            return str(error)

    def check(self, ident: bytes, text: str) -> None:
        self.questions.append((ident, text))

    def store(self, name: str, data: bytes, ident: bytes) -> None:
        self.disk.waiting.append((name, data, ident))

    def write(self, text: str, key_ring: bytes | None) -> None:
        self.written.append(text)

    def objections(self, configuration: Configuration) -> tuple[str, ...]:
        return tuple(str(error) for error in compare(self.active, configuration).errors)

    def activate(self, configuration: Configuration) -> str | None:
        plan = compare(self.active, configuration)
        if plan.errors:
            return str(plan.errors[0])
        self.active = plan.configuration
        self.in_force.append(self.active.config_version)
        return None

    def configuration(self) -> Configuration:
        return self.active

    def taken_out(self) -> None:
        pass

    def form_ring(self, cause: Cause) -> None:
        self.rings_wanted += 1

    def quorate(self) -> bool:
        return self._quorate(self.nodeid)

    def obstacle(self) -> str:
        if not self.quorate():
            return "there is no quorum"
        if self.active.quorum.device_model is None:
            return ""
        return lacks_own_majority(self.active, self.members(self.nodeid))

    def unix_time(self) -> int:
        return 1_000_000

    def open_box(self, change: Change) -> bytes | None:
        return change.boxes.get(self.nodeid)

    def has_keys(self, key_ring: bytes) -> bool:
        return key_ring == self.keys

    def accept_keys(self, key_ring: bytes) -> None:
        pass

    def switch_keys(self, key_ring: bytes) -> None:
        self.keys = key_ring

    def answer(self) -> bool:
        """Complete the pending checks and writes; return False if there were none."""
        busy = False
        while self.questions:
            ident, text = self.questions.pop(0)
            meaning = self.refuses if self.refuses is not None else self.parse(text)
            self.service.configuration_checked(ident, meaning)
            busy = True
        while self.disk.waiting and not self.disk.held:
            name, data, ident = self.disk.waiting.pop(0)
            self.service.change_stored(ident, self.disk.write(name, data))
            busy = True
        return busy


class ChangesWithQuestions(ReplicatedConfiguration):
    """The service together with the questions of its dry runs, because a `ServiceCluster` runs only one service."""

    def __init__(self, host, environment, stored, configuration):
        self.questions = Questions(host, SimpleNamespace(has=lambda nodeid, capability: True))
        super().__init__(host, environment, stored, configuration, self.questions)

    def membership_changed(self, change):
        self.questions.membership_changed(change)

    def retry_pending(self):
        self.questions.retry_pending()
        return super().retry_pending()

    def receive(self, function, sender, message):
        if decode_service_header(message).service == ServiceId.QUESTIONS:
            self.questions.receive(function, sender, message)
        else:
            super().receive(function, sender, message)


class ChangesCluster:
    """A simulated cluster with the nodes and votes given in `votes`."""

    def __init__(self, votes: dict[NodeId, int], text: str | None = None) -> None:
        self.text = cluster_text(votes) if text is None else text
        self.disks = {nodeid: Disk(self.text) for nodeid in votes}
        self.device_votes_for: set[NodeId] = set()
        """The nodes that get the quorum device's vote, if a device is configured."""
        self.environment: dict[NodeId, FakeEnvironment] = {}
        self.ring = ServiceCluster[ReplicatedConfiguration](max(votes), self._make)
        self.outcomes: dict[bytes, Outcome] = {}
        self._idents = 0

    def _make(self, host: FakeHost) -> ReplicatedConfiguration:
        nodeid = host.nodeid
        disk = self.disks.setdefault(nodeid, Disk(self.text))
        disk.waiting = []
        environment = FakeEnvironment(
            nodeid, host, disk, self._quorate, lambda nodeid: tuple(self.ring.nodes[nodeid].members)
        )
        active = Change.decode(disk.files["committed"])
        meaning = environment.parse(active.text)
        assert isinstance(meaning, Configuration), meaning
        environment.active = meaning
        environment.in_force = [meaning.config_version]
        environment.service = ChangesWithQuestions(host, environment, disk.files, meaning)
        self.environment[nodeid] = environment
        return environment.service

    def _quorate(self, nodeid: NodeId) -> bool:
        needed = voting_rights(self.environment[nodeid].active)
        device = {DEVICE_NODEID} if nodeid in self.device_votes_for else set()
        return needed.present({*self.ring.nodes[nodeid].members, *device}) >= needed.quorum

    def node(self, nodeid: NodeId) -> ClusterNode[ReplicatedConfiguration]:
        return self.ring.nodes[nodeid]

    def service(self, nodeid: NodeId) -> ReplicatedConfiguration:
        return self.ring.nodes[nodeid].service

    def crash(self, nodeid: NodeId) -> None:
        """Crash the node and restart it from its disk."""
        self.ring.restart(nodeid)

    def change(self, nodeid: NodeId, text: str | None = None, **totem: str) -> Change:
        """Build a change based on the node's current configuration."""
        base = self.service(nodeid).current()
        if text is None:
            lines = "".join(f"    {key}: {value}\n" for key, value in totem.items())
            text = base.text.replace("    cluster_name: sea\n", "    cluster_name: sea\n" + lines, 1)
        self._idents += 1
        return Change(self._idents.to_bytes(16, "big"), "edit", base.version, 0, text, "root", 1, "a test")

    def propose(self, nodeid: NodeId, change: Change) -> bytes:
        """Propose a change from a node. Its outcome is stored in `outcomes`."""
        self.service(nodeid).propose(change, lambda outcome: self.outcomes.__setitem__(change.ident, outcome))
        return change.ident

    def step(self, nodeid: NodeId) -> bool:
        """Run one pending action of the node; return whether there was one."""
        if self.ring.nodes[nodeid].host.shutdowns:
            return False
        return self.environment[nodeid].answer() or self.ring.turn(nodeid)

    def settle(self) -> None:
        """Run until no node can make progress."""
        for _ in range(20_000):
            busy = [self.step(nodeid) for nodeid in self.ring.nodes]
            if not any(busy):
                return
            if all(self._stuck(nodeid) for nodeid in self.ring.nodes):
                return
        raise AssertionError("no end")

    def _stuck(self, nodeid: NodeId) -> bool:
        """Whether the node is blocked in synchronization with nothing left to process."""
        node, environment = self.ring.nodes[nodeid], self.environment[nodeid]
        idle = not node.host.queue and not node.host.sync_queue and not environment.questions
        waits = not environment.disk.waiting or environment.disk.held
        return idle and waits and node.host.syncing and not node.processed and self._blocked(nodeid)

    def _blocked(self, nodeid: NodeId) -> bool:
        members = self.ring.nodes[nodeid].members
        return any(
            self.environment[other].disk.held or self.ring.nodes[other].ring != self.ring.nodes[nodeid].ring
            for other in members
        )

    def pass_time(self, seconds: float) -> None:
        """Advance all clocks and fire the timers, without processing anything else."""
        for node in self.ring.nodes.values():
            node.host.now += seconds
            for name in list(node.host.timers):
                node.host.fire(name)

    def wait(self, seconds: float) -> None:
        """Advance time in small steps, settling after each one."""
        for _ in range(round(seconds / 0.5)):
            self.pass_time(0.5)
            self.settle()

    def versions(self, *nodes: NodeId) -> list[int]:
        """Return the active configuration version of each node."""
        return [self.environment[nodeid].in_force[-1] for nodeid in nodes or sorted(self.environment)]
