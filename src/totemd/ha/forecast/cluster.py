"""All that one node knows about the services and their cluster. The forecast and the status both start from it."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property

from totemd.client.records import Node, Status, WitnessStatus
from totemd.client.versions import version_in
from totemd.errors import printable
from totemd.ha.core.model.guards import risk_id, shows_guards
from totemd.ha.core.model.inquiries import Assessment
from totemd.ha.core.model.migrations import as_judged_by
from totemd.ha.core.model.observation import Observation, combine, maybe_present, maybe_unable
from totemd.ha.core.model.paths import DEFINITIONS
from totemd.ha.core.model.reports import ManagedUnit
from totemd.ha.core.model.signals import Signals
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.core.model.warning_kinds import FOLLOWED_CHECK, UNOBSERVED
from totemd.ha.core.placing.eligibility import CANNOT_REPORT, TOO_OLD
from totemd.ha.core.placing.placement import Placement
from totemd.ha.core.placing.plan import plan
from totemd.ha.core.placing.risks import Machine, why_unfenced
from totemd.ha.core.power.switching import why_no_switch, with_switches
from totemd.ha.forecast.voters import Replica, Voters
from totemd.ids import NodeId
from totemd.naming import abbreviated, in_ranges
from totemd.ownership.rules import OwnerRecord
from totemd.releases import PREVIOUS, Part


class Cluster:
    """The shared files, the ring and the replicas at one moment. Nothing in it changes."""

    def __init__(
        self,
        snapshot: Snapshot,
        ring: Status,
        nodes: Sequence[Node],
        present: Mapping[str, NodeId],
        read_only: str,
        replicas: Sequence[Replica] = (),
        logs: Mapping[str, bytes] | None = None,
        entries: Iterable[bytes] = (),
        witness_views: Mapping[NodeId, WitnessStatus] | None = None,
    ) -> None:
        """`witness_views` are those of the other members."""
        self.snapshot = snapshot
        self.ring = ring
        self.nodes = nodes
        self.present = present
        """The node of each connected runner, by the runner's id."""
        self.read_only = read_only
        """Why the shared files cannot be written; empty if they can."""
        self.replicas = replicas
        self.witness_views = witness_views
        self.logs = logs or {}
        """The failure logs, by path."""
        self.entries = tuple(entries)
        """The runners' entries in the member records."""
        self.announced = Signals(present, self.entries)
        self.members = {member.nodeid for member in ring.members}
        self.labels = {node.nodeid: printable(node.name) for node in nodes}
        self.version = version_in(ring)
        """The cluster version."""
        self.too_old = self._find_too_old()
        """The nodes whose runner or daemon is, or last was, older than the previous release (OWN-27)."""
        self.fenceable = with_switches(snapshot.fence_devices) - self.too_old
        self.absent_stores = {one.nodeid for one in replicas} - {one.nodeid for one in replicas if one.here}
        """The nodes that can neither report nor claim."""
        self.voters = Voters(ring, witness_views or {}, self.label, replicas, read_only)
        paths = (path.rpartition("/") for path in snapshot.invalid)
        self.names = sorted({*snapshot.definitions, *(name for above, _, name in paths if above == DEFINITIONS)})
        """The names of all services, including those with an invalid definition."""

    def _find_too_old(self) -> set[NodeId]:
        too_old = set()
        for program in self.version.programs:
            # A node that no member remembers has no version.
            if program.part in (Part.DAEMON, Part.RUNNER) and program.version and program.release < PREVIOUS:
                too_old.add(program.nodeid)
        for nodeid, report in self.snapshot.reports.items():
            # An upgraded member keeps its old report for as long as there is no service.
            is_latest = report.instance in self.present or nodeid not in self.members
            if report.is_too_old and is_latest:
                too_old.add(nodeid)
        return too_old

    def label(self, *nodeids: NodeId) -> str:
        """Return the names of all the given nodes. A long list has ranges."""
        return in_ranges(map(self.node_name, nodeids))

    def short_label(self, *nodeids: NodeId) -> str:
        """Name the nodes in a progress message, which may omit some."""
        return abbreviated(map(self.node_name, nodeids))

    def node_name(self, nodeid: NodeId) -> str:
        return self.labels.get(nodeid) or f"node {nodeid}"

    # The services

    def held(self, name: str) -> OwnerRecord | None:
        """Return the record of which node owns service `name`, or None if no node does."""
        found = self.snapshot.owners.get(name)
        return found if found is not None and found.owner.instance else None

    def owned_by(self, nodeid: NodeId) -> list[str]:
        """Return the names of the services that a node owns."""
        return list(self._owned.get(nodeid, ()))

    @cached_property
    def _owned(self) -> Mapping[NodeId, list[str]]:
        owned = defaultdict[NodeId, list[str]](list)
        for name in self.names:
            if held := self.held(name):
                owned[held.owner.nodeid].append(name)
        return owned

    def in_maintenance(self, name: str) -> bool:
        """Return whether maintenance is on for the service `name`, or for all services."""
        definition = self.snapshot.definitions.get(name)
        return self.snapshot.policy.maintenance or (definition is not None and definition.maintenance)

    def placement(self, name: str) -> Placement:
        """Work out which nodes can run service `name`. The service must have a valid definition."""
        return self.placements[name]

    @cached_property
    def placements(self) -> Mapping[str, Placement]:
        """The planned placement of each service that has a valid definition."""
        placements = {}
        for name, definition in self.snapshot.definitions.items():
            placements[name] = Placement(self.snapshot, self.present, name, definition, self.announced)
        plan(placements, {})
        return placements

    def involving(self, nodeid: NodeId) -> Sequence[str]:
        """Return the services to which a node is more than a standby."""
        return self._involved.get(nodeid, ())

    @cached_property
    def _involved(self) -> Mapping[NodeId, list[str]]:
        involved = defaultdict[NodeId, list[str]](list)
        for name, placement in self.placements.items():
            sightings = placement.sightings
            nodeids = {placement.standing.owner, placement.target, placement.heir}
            for nodeid in nodeids.union(sightings.strays, sightings.unobserved):
                involved[nodeid].append(name)
        return involved

    @cached_property
    def starting(self) -> Sequence[str]:
        """The services that do not run, but whose owner means to start them."""
        standings = ((name, placement.standing) for name, placement in self.placements.items())
        return [name for name, one in standings if one.is_wanted and one.can_stop and not one.runs]

    def why_held_back(self, name: str, placement: Placement | None = None) -> str:
        """Say which objection or copies, seen or possible, keep every node from taking the service; or nothing."""
        placement = placement or self.placement(name)
        for nodeid, objection in placement.sightings.objections.items():
            return f"{self.label(nodeid)} objects to its imported or restored definition: {printable(objection.text)}"
        nodeids = placement.sightings.strays or placement.sightings.unobserved
        if not nodeids:
            return self._why_unguarded(name, placement)
        where = self.label(*nodeids)
        evidence = printable(placement.eligibility.observation(nodeids[0]).evidence)
        if placement.sightings.strays:
            return f"some of its units or addresses are still active on {where} ({evidence})"
        ids = " ".join(f"{UNOBSERVED}:{nodeid}" for nodeid in nodeids)
        return (
            f"it may be active on {where} ({evidence}); fix that, or make sure that it is not active there and run "
            f"`totemctl service acknowledge {name} {ids}`"
        )

    def unguarded(self, placement: Placement) -> list[NodeId]:
        """Return the nodes that lack a service's guards, and are not about to write them (OWN-45)."""
        lacking = placement.sightings.unguarded(self.labels)
        if not lacking:
            return []
        working = set(self.present.values()) - self.absent_stores - placement.sightings.refused
        return [nodeid for nodeid in lacking if nodeid not in working or nodeid in placement.sightings.fitness]

    def unguarded_on(self, nodeid: NodeId) -> list[str]:
        """Return the services whose guards a node's present runner has not reported. Its id may have been another's."""
        report = self.snapshot.reports.get(nodeid)
        entries = self.snapshot.fitness[nodeid] if report and report.instance in self.present else {}
        with_units = {name: one for name, one in self.snapshot.definitions.items() if one.resources.units}
        return sorted(name for name, one in with_units.items() if not shows_guards(entries.get(name), one))

    def _why_unguarded(self, name: str, placement: Placement) -> str:
        nodeids = self.unguarded(placement)
        if not nodeids:
            return ""
        return (
            f"its new units or payloads have no guard on {self.label(*nodeids)}, and may start there at a boot; "
            "bring that node back or repair it, or make sure that it cannot start them and run "
            f"`totemctl service acknowledge {name} {' '.join(map(risk_id, nodeids))}`"
        )

    def why_preceded(self, name: str) -> str:
        """Say which other service may still have the service's units or addresses (OWN-41); empty if none."""
        for other, record in self.placement(name).predecessors.items():
            where = self.label(record.owner.nodeid)
            text = f"{other}, whose definition has changed or is gone, may have its units or addresses on {where}"
            if record.owner.nodeid in self.present.values():
                return text
            if self.ring.quorum_overlap or not record.terms.allows_takeover:
                return f"{text}; if {where} is powered off, run `totemctl service takeover {other}`"
        return ""

    # The standbys

    def observation(self, placement: Placement, nodeid: NodeId) -> Observation:
        """Return a node's observation, which is unknown unless the node could report a change (OWN-34)."""
        if nodeid in placement.sightings.strays:
            return placement.eligibility.observation(nodeid)
        if nodeid not in self.members:
            cause = "the node is down or unreachable"
        elif nodeid not in self.present.values():
            cause = "totemd-services is not running on the node"
        elif nodeid in self.absent_stores:
            cause = "the node cannot report, because its replica of the shared files is offline"
        else:
            return placement.eligibility.observation(nodeid)
        return combine(maybe_present(cause), maybe_unable(cause))

    def has_copy(self, placement: Placement, nodeid: NodeId) -> bool:
        """Return whether a standby has seen parts of the service on its host."""
        report = placement.sightings.fitness.get(nodeid)
        is_only_suspected = report is not None and report.unobserved
        sightings = placement.sightings
        return nodeid in sightings.strays and not (is_only_suspected or nodeid in sightings.objections)

    def why_unready(self, placement: Placement, nodeid: NodeId) -> str:
        """Return why a standby cannot be counted on to start a service, or "" if it can."""
        if nodeid in placement.sightings.refused and not placement.eligibility.ban(nodeid):
            return CANNOT_REPORT
        if placement.eligibility.lacks_runner(nodeid):
            is_too_old = nodeid in self.too_old and nodeid in self.members
            return TOO_OLD if is_too_old else self.observation(placement, nodeid).obstacle
        if obstacle := placement.eligibility.obstacle(nodeid):
            return obstacle
        seen = self.observation(placement, nodeid)
        if self.has_copy(placement, nodeid):
            return f"it has a copy of the service: {seen.evidence}"
        return seen.obstacle

    def awaits_only_check(self, placement: Placement, nodeid: NodeId) -> bool:
        """Return whether a node would start a service as soon as its followed check passed there."""
        report = placement.sightings.fitness.get(nodeid)
        if report is None or not report.check_fails or nodeid in self.absent_stores:
            return False
        cause = placement.eligibility.cause(nodeid)
        if cause is None or cause.kind != FOLLOWED_CHECK:
            return False
        return not placement.eligibility.forecast(nodeid).obstacle

    # Fencing

    def machine(self, nodeid: NodeId, answer: Assessment | None = None) -> Machine:
        """Return what matters about a node's host. A node that has no service yet has said so only in its `answer`."""
        report = self.snapshot.reports.get(nodeid)
        is_virtual = any(source.is_virtual for source in (report, answer) if source)
        if report and report.release <= PREVIOUS:
            # A host that has yet to be upgraded is probably like those that have been.
            is_virtual = self._has_virtual_host
        return Machine(nodeid in self.snapshot.fence_devices, is_virtual)

    @cached_property
    def _has_virtual_host(self) -> bool:
        return any(report.is_virtual for report in self.snapshot.reports.values())

    def units_on(self, name: str, nodeid: NodeId) -> tuple[ManagedUnit, ...]:
        """Return a service's units as a node has last reported them, however long ago."""
        report = self.snapshot.fitness.get(nodeid, {}).get(name)
        if report is None:
            return ()
        if self.snapshot.reports[nodeid].release > PREVIOUS:
            return report.units
        upgraded = (other for other, one in self.snapshot.reports.items() if one.release > PREVIOUS)
        return as_judged_by((unit for other in upgraded for unit in self.units_on(name, other)), report.units)

    def why_unfenced(self, name: str, nodeid: NodeId) -> str:
        """Return which of a service's units prevents an automatic takeover from a node, and the remedy; or ""."""
        definition = self.snapshot.definitions.get(name)
        if definition is None:
            return ""
        return printable(why_unfenced(name, definition, self.units_on(name, nodeid), self.machine(nodeid)))

    def why_device_fails(self, nodeid: NodeId) -> str:
        """Return why a node's fence device would not power it off; "" if it would, or if there is none."""
        device = self.snapshot.fence_devices.get(nodeid)
        if device and (reason := why_no_switch(device.agent)):
            return f"{reason}; give {self.label(nodeid)} another device with `totemctl fence set`"
        reports = self.snapshot.device_reports(nodeid, self.present).values()
        if reports and (all(one.problem for one in reports) or any(one.lies for one in reports)):
            return f"the fence device of {self.label(nodeid)} is broken"
        return ""

    def why_unfenceable(self, name: str, nodeid: NodeId) -> str:
        """Return why a node cannot be powered off for a service that needs that, or ""."""
        if cause := self.why_device_fails(nodeid):
            return cause
        if nodeid in self.fenceable:
            return ""
        return (
            "the service needs fencing, and its node has no device "
            f"(see `totemctl fence set`, and --fencing of `totemctl service set {name}`)"
        )
