"""Reads and writes the shared files that control highly available services in a simulation.

A simulated administrator edits these files to add, start, stop and remove services.
"""

from collections.abc import Callable
from typing import Final

from simulator.simulation import Simulation
from simulator.stores import FileChecker, SimulatedStore
from totemd.documents import encode
from totemd.files.core.operations import Change
from totemd.files.core.steps import MakeDirectory, Put, Remove, Step
from totemd.ha.core.model.definitions import Definition, FenceDevice, Fencing, Resources
from totemd.ha.core.model.guards import risk_id, with_guard_wait
from totemd.ha.core.model.paths import DEFINITIONS, FENCE_DEVICES, NODES, OWNERS, POLICY, ROOT
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ids import NodeId
from totemd.ownership.migration import Manner
from totemd.ownership.rules import OwnerRecord, Terms, reservation
from totemd.record import replace

RETRY_S: Final = 0.5


def is_writable(store: SimulatedStore) -> bool:
    """Return whether a simulated totemd-files process is running and accepts writes."""
    replica = store.replica
    return store.alive and not (replica.reason or replica.behind or replica.reads.view.is_far_behind)


def read(store: SimulatedStore, previous: Snapshot | None = None) -> Snapshot:
    """Read the definitions and state of all highly available services from one node's replica of the shared files."""
    tree = store.replica.reads.view.tree
    root = tree.find(ROOT)
    entries = () if root is None else tree.below(root)
    return Snapshot({tree.path_of(entry): (entry.version, entry.data) for entry in entries if entry.data}, previous)


def _put(snapshot: Snapshot, path: str, document: object) -> list[Step]:
    return [Put(path, encode(document), snapshot.versions.get(path, 0))]


class Administrator:
    """A simulated administrator who manages highly available services.

    Commands run on any node whose shared files are writable, and are retried until they succeed.
    """

    def __init__(self, sim: Simulation, files: FileChecker) -> None:
        self._sim = sim
        self._files = files
        self.adopters: dict[str, NodeId] = {}
        """The node that is to adopt a service when it is first added, by name."""
        """Whether the nodes tell `service add` that the units have a disk."""
        self.find_down: Callable[[], list[NodeId]] | None = None
        """Returns the nodes that are down. Without it, definitions are written as by release 0.6."""
        self.accepted: dict[str, set[NodeId]] = {}
        """For each unit that has to wait for guards, the nodes whose risk was accepted."""
        self.pending = 0
        """The number of unfinished commands."""

    def snapshot(self) -> Snapshot | None:
        """Read the highly available services' files from any writable replica. Return None if there is none."""
        return next(map(read, filter(is_writable, self._files.current_stores())), None)

    def _change(self, plan: Callable[[Snapshot], list[Step]]) -> None:
        versions: list[int] = []

        def attempt() -> None:
            store = next(filter(is_writable, self._files.current_stores()), None)
            steps = None if store is None else tuple(plan(read(store)))
            if any(versions) or steps == ():
                self.pending -= 1
                return
            if store is not None and steps:
                store.change(Change(steps), versions.append)
            self._sim.at(self._sim.now + RETRY_S, attempt)

        self.pending += 1
        attempt()

    def add(self, name: str, grace_s: float, stop_s: float, watchdog_s: float, prefer: float, failback: float) -> None:
        """Define a highly available service, or replace its settings. `prefer` is the id of its preferred node."""
        # The unit name includes `prefer`, so a new preferred node also changes the service's resources.
        resources, terms = Resources((f"{name}-{prefer:g}.service",)), Terms(grace_s, stop_s, int(watchdog_s))
        new = Definition(resources, terms, (int(prefer),), failback=bool(failback), adopt=self.adopters.pop(name, 0))

        def plan(snapshot: Snapshot) -> list[Step]:
            old = snapshot.definitions.get(name, new)
            stored = replace(new, revision=old.revision + 1, request=old.request)
            put = _put(snapshot, f"{DEFINITIONS}/{name}", self._with_guard_wait(snapshot, name, stored))
            if new.adopt and name not in snapshot.owners:
                put += _put(snapshot, f"{OWNERS}/{name}", reservation(new.adopt, terms))
            return [*(MakeDirectory(path, may_exist=True) for path in (ROOT, DEFINITIONS, OWNERS, NODES)), *put]

        self._change(plan)

    def _with_guard_wait(self, snapshot: Snapshot, name: str, new: Definition) -> Definition:
        if self.find_down is None:
            return new
        old = snapshot.definitions.get(name)
        accepted = self.find_down()[:1]
        self.accepted.setdefault(new.resources.units[0], set()).update(accepted)
        revision = max(snapshot.versions.values(), default=0) + 1
        new = replace(new, revision=revision, acknowledged=old.acknowledged if old else ())
        return with_guard_wait(old, new, snapshot.owners.get(name), map(risk_id, accepted))

    def accept(self, name: str, nodes: list[NodeId]) -> None:
        """Accept that these nodes have no guards for a service."""

        def edit(old: Definition) -> Definition:
            for unit in self.accepted.keys() & old.resources.units:
                self.accepted[unit].update(nodes)
            return replace(old, acknowledged=tuple(sorted({*old.acknowledged, *map(risk_id, nodes)})))

        if nodes and self.find_down:
            self._edit(name, edit)

    def _edit(self, name: str, edit: Callable[[Definition], Definition]) -> None:
        def plan(snapshot: Snapshot) -> list[Step]:
            old = snapshot.definitions.get(name)
            return [] if old is None else _put(snapshot, f"{DEFINITIONS}/{name}", edit(old))

        self._change(plan)

    def start(self, name: str, target: float = 0) -> None:
        """Request a start of the simulated highly available service `name`, on node `target` unless that is 0."""

        def edit(old: Definition) -> Definition:
            requested = replace(old, request=old.request + 1, target=int(target), manner=Manner.ANY)
            return replace(requested, started=True, maintenance=False)

        self._edit(name, edit)

    def cancel_move(self, name: str) -> None:
        """Ask the owner of service `name` to end its migration."""
        self._edit(name, lambda old: old.requested(old, 0, 0, restarts=False, manner=Manner.CANCEL))

    def restart(self, name: str) -> None:
        """Request a restart of service `name` on its node."""
        self._edit(name, lambda old: replace(old, request=old.request + 1, restart=old.request + 1, target=0))

    def demand_fencing(self, name: str) -> None:
        """Let service `name` fail over only after a power-off."""
        self._edit(name, lambda old: replace(old, fencing=Fencing.POWER.value))

    def freeze(self, name: str) -> None:
        """Turn maintenance on for service `name`, until it is next started."""
        self._edit(name, lambda old: replace(old, maintenance=True))

    def follow(self, name: str) -> None:
        """Replace the unit of service `name` with an address that follows a check."""
        address = Resources(addresses=(f"192.0.2.{int(name[1:]) + 1}/24",))
        self._edit(name, lambda old: replace(old, resources=address, follow="tcp://[::1]:1", revision=old.revision + 1))

    def stop(self, name: str) -> None:
        """Request a stop of the simulated highly available service `name`."""
        self._edit(name, lambda old: replace(old, started=False))

    def remove(self, name: str) -> None:
        """Delete a service's definition and ownership record. Do nothing if a node still owns the service."""

        def plan(snapshot: Snapshot) -> list[Step]:
            found, paths = snapshot.owners.get(name), (f"{DEFINITIONS}/{name}", f"{OWNERS}/{name}")
            if found is None or found.owner.instance:
                return []
            return [Remove(path, if_version=snapshot.versions[path]) for path in paths if path in snapshot.versions]

        self._change(plan)

    def delete(self, name: str) -> None:
        """Delete a service's definition without stopping it first."""
        self._change(lambda snapshot: [Remove(f"{DEFINITIONS}/{name}")] if name in snapshot.definitions else [])

    def erase(self, name: str) -> None:
        """Delete the file that records which node owns a service, as an administrator might by mistake."""
        self._change(lambda snapshot: [Remove(f"{OWNERS}/{name}")] if name in snapshot.owners else [])

    def take_over(self, name: str) -> None:
        """If the node that owns a service is powered off, clear its ownership so that another node can take over."""

        def plan(snapshot: Snapshot) -> list[Step]:
            found, path = snapshot.owners.get(name), f"{OWNERS}/{name}"
            if found is None or not found.owner.instance or self._sim.hosts[found.owner.nodeid].is_on:
                return []
            released = OwnerRecord(replace(found.owner, instance=""), found.terms, snapshot.versions[path])
            released = replace(released, ran_on=found.ran_on, ran_with=found.ran_with, migration=found.migration)
            return _put(snapshot, path, replace(released, fencer=found.fencer, fencer_s=found.fencer_s))

        self._change(plan)

    def set_device(self, nodeid: NodeId, timeout_s: float) -> None:
        """Give a node a fence device."""
        put = Put(f"{FENCE_DEVICES}/{nodeid}", encode(FenceDevice("fence_simulated", timeout_s)))
        self._change(lambda _: [*(MakeDirectory(path, may_exist=True) for path in (ROOT, FENCE_DEVICES)), put])

    def set_policy(self, maintenance: float, drained: float) -> None:
        """Turn maintenance mode on or off, and set the one node that services must stay off (`drained`; 0 for none)."""
        nodes: tuple[NodeId, ...] = (int(drained),) if drained else ()

        def plan(snapshot: Snapshot) -> list[Step]:
            policy = replace(snapshot.policy, maintenance=bool(maintenance), drained=nodes)
            return [MakeDirectory(ROOT, may_exist=True), *_put(snapshot, POLICY, policy)]

        self._change(plan)
