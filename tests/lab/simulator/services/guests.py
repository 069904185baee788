"""Models a guest's memory, disk and QEMU processes, and checks the gates of live migration (MIG-12).

The guest's run and note are one register, which a node can use while its store is writable.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Generator, Mapping
from random import Random
from typing import Final

from simulator.services.files import is_writable, read
from simulator.simulation import Daemon, Simulation
from simulator.stores import FileChecker
from simulator.trace import NETWORK
from totemd.ha.core.guests.handover import Commitment, Mention
from totemd.ha.core.model.paths import OWNERS
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ids import NodeId
from totemd.ownership.migration import Phase
from totemd.record import record

AFTERMATH_S: Final = 8.0
"""For how long after its end a fault can still make a node kill its guests."""


class Qemu:
    """A guest's process, or a receiver."""

    def __init__(self, nodeid: NodeId) -> None:
        self.nodeid = nodeid
        self.memory: int | None = None
        """The number of writes that the guest knows to be on its disk; None until all memory is there."""
        self.is_alive = True
        self.has_disk = False
        self.is_confirmed = False
        self.frozen_until = 0.0


@record
class Note:
    """What a run leaves to its successor."""

    run: int = 0
    invited: Qemu | None = None
    holder: Qemu | None = None
    saved: int | None = None
    """The memory in a saved state."""

    def mention(self, receiver: Qemu) -> Mention:
        if receiver is self.holder:
            return Mention.NAMED
        return Mention.INVITED if receiver is self.invited else Mention.NONE


class GuestUnit:
    """What one host's unit of a guest has and does, whichever runner is there."""

    def __init__(self) -> None:
        self.qemu: Qemu | None = None
        self.run = 0
        self.commitment = Commitment.NONE
        self.command: Generator[float] | None = None
        self.is_migrating = False


class Guests:
    """All guests of a simulation, and what their hosts can reach."""

    def __init__(
        self, sim: Simulation, lives: Mapping[NodeId, Daemon], files: FileChecker, answers: Callable[[NodeId], bool]
    ) -> None:
        self.sim = sim
        self.random = Random(f"guests {sim.schedule.seed}")
        self.answers = answers
        """Says whether a node's runner works."""
        self.machines: dict[str, Machine] = {}
        self.units: dict[tuple[NodeId, str], GuestUnit] = {}
        self.counts = Counter[str]()
        self.failing_until = defaultdict[NodeId, float](float)
        """Until when an injected fault of a node excuses the loss of a QEMU there."""
        self._lives = lives
        self._files = files
        self._snapshot: Snapshot | None = None

    def machine(self, name: str) -> Machine:
        if name not in self.machines:
            self.machines[name] = Machine(self, name)
        return self.machines[name]

    def has_store(self, nodeid: NodeId) -> bool:
        store = self._files.stores[nodeid]
        return store.life.alive and is_writable(store) and not store.is_frozen

    def share_ring(self, first: NodeId, second: NodeId) -> bool:
        lives = self._lives[first], self._lives[second]
        return all(life.alive for life in lives) and lives[0].node.ring.ring == lives[1].node.ring.ring

    def _read_consistently(self) -> Snapshot:
        stores = filter(is_writable, self._files.current_stores())
        self._snapshot = read(max(stores, key=lambda store: store.replica.reads.view.version), self._snapshot)
        return self._snapshot

    def is_in_use(self, name: str) -> bool:
        snapshot = self._read_consistently()
        definition = snapshot.definitions.get(name)
        stored = snapshot.owners.get(name)
        is_owned = stored is not None and bool(stored.owner.instance)
        return definition is not None and (definition.started or is_owned)

    def is_owner(self, name: str, token: int) -> bool:
        snapshot = self._read_consistently()
        stored = snapshot.owners.get(name)
        if stored is None or not stored.owner.instance:
            return False
        return token == (stored.token or snapshot.versions[f"{OWNERS}/{name}"])

    def unit_ended(self, nodeid: NodeId, name: str) -> None:
        machine = self.machines.get(name)
        if machine is None:
            return
        for qemu in machine.on_node(nodeid):
            if qemu.has_disk:
                machine.kill(qemu)

    def host_ended(self, nodeid: NodeId) -> None:
        for machine in self.machines.values():
            for qemu in machine.on_node(nodeid):
                machine.kill(qemu)

    def note_fault(self, nodeid: NodeId, seconds: float) -> None:
        self.failing_until[nodeid] = max(self.failing_until[nodeid], self.sim.now + seconds + AFTERMATH_S)


class Machine:
    """One guest, on all hosts."""

    def __init__(self, guests: Guests, name: str) -> None:
        self._guests = guests
        self._sim = guests.sim
        self._name = name
        self.run = 0
        self.note = Note()
        self.qemus: list[Qemu] = []
        """Those that are alive."""
        self.running: Qemu | None = None
        """The one that has last executed the guest."""
        self.paused_at = 0.0
        self.on_phase: Callable[[Phase, NodeId], None] = lambda _phase, _target: None
        self._writes = 0
        self._may_boot = True
        """Whether the guest has shut down, or a fault has destroyed its only memory."""

    def trace(self, text: str) -> None:
        if self._sim.trace is not None:
            self._sim.trace.line(self._sim.now, NETWORK, f"guest {self._name}: {text}")

    def _violated(self, promise: str, text: str) -> None:
        self._sim.violated(promise, "MIG-12", f"guest {self._name} {text}")

    @property
    def state(self) -> Note:
        """The note, if it is that of the latest run."""
        return self.note if self.note.run == self.run else Note(self.run)

    def on_node(self, nodeid: NodeId) -> list[Qemu]:
        return [qemu for qemu in self.qemus if qemu.nodeid == nodeid]

    def launch(self, nodeid: NodeId) -> Qemu:
        self.qemus.append(Qemu(nodeid))
        return self.qemus[-1]

    def end(self, qemu: Qemu) -> None:
        """End a process on purpose, which excuses no loss."""
        if qemu.is_alive:
            qemu.is_alive = False
            self.qemus.remove(qemu)

    def kill(self, qemu: Qemu) -> None:
        """End a process together with its unit or host, or by a fault."""
        self.trace(f"a QEMU is killed on node {qemu.nodeid}")
        self._excuse(qemu)
        self.end(qemu)

    def _excuse(self, qemu: Qemu) -> None:
        has_failed = self._sim.now < self._guests.failing_until[qemu.nodeid]
        # The source cannot know that a receiver has died since its confirmation.
        is_relied_on = qemu.is_confirmed and qemu is self.state.invited
        self._may_boot |= has_failed and (is_relied_on or qemu is (self.state.holder or self.running))

    def shut_down(self, qemu: Qemu) -> None:
        self._may_boot |= qemu.is_alive
        self.end(qemu)

    def boot(self, qemu: Qemu) -> None:
        """Give a new process the memory that a cold boot reads from the disk."""
        holder = self.state.holder
        if holder and holder.is_alive and not self._guests.share_ring(holder.nodeid, qemu.nodeid):
            self._excuse(holder)
        self.trace(f"boots cold on node {qemu.nodeid}")
        if not self._may_boot:
            self._violated("a guest keeps its memory", f"booted cold on node {qemu.nodeid} without such a failure")
        qemu.memory = self._writes

    def execute(self, qemu: Qemu) -> None:
        """Let the guest continue. It verifies its disk, and then writes to it."""
        assert qemu.is_alive
        assert qemu.has_disk
        where = f"continued on node {qemu.nodeid}"
        self.trace(where)
        for other in self.qemus:
            if other is not qemu and other.has_disk:
                self._violated("one guest", f"{where} while its disk was open on node {other.nodeid}")
        if qemu.memory != self._writes:
            self._violated("memory meets its disk", f"{where} with the memory of write {qemu.memory} of {self._writes}")
        self._writes += 1
        qemu.memory = self._writes
        self.running = qemu
        self._may_boot = False

    @property
    def receivers(self) -> list[Qemu]:
        return [qemu for qemu in self.qemus if not qemu.has_disk]

    def expect_no_receiver(self, within_s: float) -> None:
        self._sim.run_until(self._sim.now + within_s, lambda: not self.receivers)
        for receiver in self.receivers:
            self._violated("no receiver is left", f"still has a receiver on node {receiver.nodeid}")
