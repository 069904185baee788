"""The state of the highly available services as one node sees it, with the reason for each state."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Final

from totemd.client.records import sees_peer
from totemd.errors import printable
from totemd.ha.core.guests.departure import has_guests
from totemd.ha.core.model.conditions import Condition, Effect
from totemd.ha.core.model.contradictions import idle_setting
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.job_runs import INTERRUPTED, RUNNING
from totemd.ha.core.model.observation import (
    Ability,
    Activity,
    Observation,
)
from totemd.ha.core.model.paths import DEFINITIONS, OWNERS, ROOT
from totemd.ha.core.model.reports import Caveat, Fitness, ManagedUnit
from totemd.ha.core.model.warning_kinds import FOLLOWED_CHECK, NO_GUARD, OUTDATED_DISK, UNLOADABLE_STATE
from totemd.ha.core.placing.eligibility import TOO_OLD
from totemd.ha.core.placing.layout import Destination, partners_of
from totemd.ha.core.placing.plan import destinations
from totemd.ha.core.placing.reasons import in_retrospect
from totemd.ha.core.placing.risks import Machine, Proof, is_accepted, required_proof, unfenced_units, warning_about
from totemd.ha.core.placing.suspension import why_no_reset, why_spared, why_suspended
from totemd.ha.core.power.switching import why_no_switch
from totemd.ha.forecast.cluster import Cluster
from totemd.ha.forecast.memory import overcommitted_now, shortage_in
from totemd.ha.forecast.prediction import forecast, obstacle_without
from totemd.ha.forecast.results import Event, Fate, Forecast, MemoryShortage, Obstacle, Overcommitment, ServiceForecast
from totemd.ha.forecast.takeover import why_no_proof, why_not_freed
from totemd.ha.logs import decode_log, log_path
from totemd.ids import NodeId
from totemd.naming import NAMES_MAX, abbreviated, join_texts, phrase
from totemd.ownership.migration import NO_MIGRATION, Migration
from totemd.ownership.rules import FROZEN, RESERVED, OwnerRecord
from totemd.ownership.states import State, parse_published
from totemd.record import record, replace

_HANDING_OVER: Final = (
    "`service apply` or `service rename` has stopped it for a handover; if that command has ended, run it again"
)
STATES: Final = {
    State.RUNNING: "the service's units and addresses are active on the node that owns it",
    State.STARTING: "the node that owns the service is starting or restarting it",
    State.STOPPING: "the node that owns the service is stopping it",
    State.STOPPED: "an administrator stopped it",
    State.WAITING: "the service cannot start yet, as during a failover, or someone has stopped one of its units",
    State.FAILED: "no node can run the service, it is suspended, or it failed while maintenance mode was on",
    State.BLOCKED: "the service failed to stop, so no other node may start it",
    State.LOST: "the node that owns the service is gone, and only an administrator can allow a takeover",
    State.INVALID: "the service's definition in the shared files is malformed or has unsafe permissions",
    State.UNKNOWN: "this node lacks quorum or writable shared files, or the owner cannot confirm the service's state",
}
"""The meaning of each state of a service."""

EXPOSED: Final = f"users other than root can write the file: run `chown -R root` and `chmod -R go-w` on {ROOT}"
"""The error message for a file that totemd-services does not trust, because non-root users can write it."""


_NO_GUARD: Final = "the node has no guard for the service's new units or payloads, and may start them at its boot"
_DISK_FAILS: Final = "its replica of the shared files cannot write to its disk, so it could not record a takeover"


@record
class ServiceWarning:
    """A warning about a service on one node. Once it is acknowledged, it no longer affects the cluster's health."""

    id: str
    text: str
    acknowledged: bool


@record
class NodeCondition:
    """A `Condition` of a service on one node."""

    id: str
    kind: str
    subject: str
    effect: str
    """A value of `Effect`."""
    evidence: str
    remedy: str
    text: str
    is_warning: bool
    """Whether it can be acknowledged."""
    acknowledged: bool
    harms_clients: bool
    is_problem: bool
    """Whether the node's `problem` is this condition."""


@record
class NodeObservation:
    """What one node's host shows of one service."""

    activity: str = Activity.UNKNOWN.value
    """One of "present", "absent" or "unknown"."""
    evidence: str = ""
    ability: str = Ability.UNKNOWN.value
    """One of "able", "unable" or "unknown"."""
    obstacle: str = ""
    max_age_s: int | None = None
    """The node has confirmed this within so many seconds; None if it does not say."""

    def __str__(self) -> str:
        evidence = f" ({self.evidence})" if self.evidence else ""
        age = f", at most {self.max_age_s} s ago" if self.max_age_s else ""
        return f"{self.activity}{evidence}{age}"


@record
class NodeFitness:
    """Whether one node can run one service. `problem` says why not, and is empty if it can."""

    nodeid: NodeId
    name: str
    problem: str
    warning: str = ""
    """The unacknowledged warnings in one line."""
    failures: int = 0
    last_failure: str = ""
    warnings: tuple[ServiceWarning, ...] = ()
    units: tuple[ManagedUnit, ...] = ()
    log: tuple[str, ...] = ()
    """The last log lines of a recent failure. Only root and admin tokens get them."""
    check_fails: bool = False
    """Whether `problem` is only that the followed check fails, which is normal on a standby."""
    reaches_gateway: bool = False
    """Whether it cannot reach the service, but reaches the gateway of that network."""
    observation: NodeObservation = NodeObservation()
    ready: bool = False
    """Whether it is an allowed standby on which the service is absent, and able to start."""
    has_copy: bool = False
    """Whether parts of the service are active although the node is not the owner."""
    last_resort: bool = False
    """Whether `problem` is only a forecast: the node tries a start if it is asked to, or if no node is ready."""
    conditions: tuple[NodeCondition, ...] = ()
    """All that the node reports, the gravest first. `warnings` repeats those that can be acknowledged."""


@record
class TimerStatus:
    """The last run of the job that one of a service's timers starts, on whichever node."""

    name: str
    job: str = ""
    last_run: float | None = None
    """When it began, in seconds since 1970; None if no node knows of a run."""
    result: str = ""
    """Is "success", "running", "skipped", "postponed", "interrupted", or systemd's word for a failure."""
    exit_status: int = 0


@record
class ServiceStatus:
    """The status of one highly available service.

    `state` is a key of STATES, and `reason` explains the state. All texts are safe to print.
    """

    name: str
    state: str
    reason: str
    nodeid: NodeId | None
    """The id of the node that was last known to own the service; None if the service has no owner."""
    node: str | None
    token: int | None
    """The fencing token of the node that owns the service."""
    no_takeover: str
    """Why no node would take over automatically if the owner failed now; empty if one would."""
    definition: Definition | None
    nodes: tuple[NodeFitness, ...]
    shares_node_with: tuple[str, ...] = ()
    """The services on the same node from which this one should be kept apart."""
    waits_for: tuple[str, ...] = ()
    """If the service is waiting, those that it starts after and that do not run."""
    lack: str = ""
    """The keyword for `no_takeover`: "safety", "voters" (the cluster has too few), "votes" or "replicas" (too few are
    present), "node", or "service" (one that it starts after)."""
    has_guests: bool = False
    """Whether the service has a QEMU guest."""
    migration: Migration | None = None
    """The current or last planned move of its guests."""
    failing_disks: tuple[NodeId, ...] = ()
    """If `lack` is "replicas" only because the disks of some fail, their nodes."""
    timers: tuple[TimerStatus, ...] = ()

    @property
    def unloadable(self) -> NodeCondition | None:
        """The finding about a guest's memory that has failed to load, once no node is left to try."""
        found = None
        for node in self.nodes:
            failure = next((one for one in node.conditions if one.kind == UNLOADABLE_STATE), None)
            if not (failure or node.problem):
                return None
            found = found or failure
        return None if self.state == State.RUNNING else found


@record
class DeviceStatus:
    """A node's fence device. `problem` names the nodes on which its last test has failed, and why."""

    nodeid: NodeId
    name: str
    agent: str
    timeout_s: float
    tested: bool
    problem: str


@record
class FaultySettings:
    """Settings that are in force, although a command would have refused them."""

    name: str
    text: str


@record
class Overview:
    """The state of all highly available services.

    Services are configured through shared files. `invalid` holds an error message for each such file that is unusable,
    by path.
    """

    services: tuple[ServiceStatus, ...]
    maintenance: bool
    drained: tuple[NodeId, ...]
    invalid: Mapping[str, str]
    fence_devices: tuple[DeviceStatus, ...] = ()
    memory_shortages: tuple[MemoryShortage, ...] = ()
    """The nodes whose services would not fit on the others."""
    overcommitted: tuple[Overcommitment, ...] = ()
    """The nodes that lack memory now."""
    faulty_settings: tuple[FaultySettings, ...] = ()


class View(Cluster):
    """Derives the status of each highly available service from the shared files, ring membership and quorum."""

    @cached_property
    def _node_rows(self) -> dict[str, tuple[NodeFitness, ...]]:
        return {}

    @cached_property
    def _forecasts(self) -> dict[tuple[NodeId, Event], Forecast]:
        return {}

    @cached_property
    def _fates(self) -> dict[NodeId, dict[str, ServiceForecast]]:
        """The services in the forecast of each node's failure, by name."""
        return {}

    def with_definitions(self, definitions: Mapping[str, Definition]) -> View:
        """Return a copy of this view with only these services, for checks and placement."""
        snapshot = self.snapshot.with_definitions(definitions)
        parts = self.ring, self.nodes, self.present, self.read_only, self.replicas
        return View(snapshot, *parts, entries=self.entries, witness_views=self.witness_views)

    def forecast(self, nodeid: NodeId, event: Event = Event.FAILURE) -> Forecast:
        """Return what happens if a node fails or is drained now."""
        if (nodeid, event) not in self._forecasts:
            self._forecasts[nodeid, event] = forecast(self, nodeid, event)
        return self._forecasts[nodeid, event]

    def migration(self, name: str) -> Migration:
        """Return the current or last planned move of a service's guests, in printable form."""
        stored = self.snapshot.owners.get(name)
        if stored is None or not stored.migration.source:
            return NO_MIGRATION
        definition = self.snapshot.definitions.get(name)
        is_stopped = not stored.owner.instance and not (definition and definition.started)
        if is_stopped:
            return NO_MIGRATION
        return replace(stored.migration, reason=printable(stored.migration.reason))

    def destinations(self, names: Collection[str], target: NodeId = 0) -> dict[str, Destination]:
        """Return where these services would go if they left their nodes together, and whether they fit there."""
        return destinations(self.placements, names, target)

    def overview(self, names: Iterable[str] | None = None) -> Overview:
        """Return the state of all services, or of those in `names`, which must exist."""
        policy = self.snapshot.policy
        drained = tuple(node.nodeid for node in self.nodes if node.nodeid in policy.drained)
        invalid = {printable(path): printable(error) for path, error in self.snapshot.invalid.items()}
        return Overview(
            tuple(map(self.service, self.names if names is None else names)),
            policy.maintenance,
            drained,
            invalid,
            self.fence_devices(),
            self._memory_shortages(),
            overcommitted_now(self),
            tuple(self._faulty_settings()),
        )

    def _faulty_settings(self) -> Iterator[FaultySettings]:
        for name, definition in sorted(self.snapshot.definitions.items()):
            if text := self.snapshot.contradictions.get(name) or idle_setting(name, definition):
                yield FaultySettings(name, text)
            elif definition.allow and self.labels.keys().isdisjoint(definition.allow):
                yield FaultySettings(name, "none of the nodes in --allow is in this cluster")

    def _memory_shortages(self) -> tuple[MemoryShortage, ...]:
        placements = self.placements.values()
        hosts = {placement.standing.host for placement in placements if placement.memory_mib}
        return tuple(filter(None, map(self._shortage_without, sorted(hosts - {0}))))

    def _shortage_without(self, nodeid: NodeId) -> MemoryShortage | None:
        failure = self.forecast(nodeid)
        if not any(row.outcome is Fate.DOWN and row.source == nodeid for row in failure.services):
            return shortage_in(failure)
        # Once an administrator has let the others take over, the services go where a drain would put them.
        return shortage_in(self.forecast(nodeid, Event.DRAIN))

    def fence_devices(self) -> tuple[DeviceStatus, ...]:
        """Return the state of all fence devices."""
        rows = []
        for nodeid, device in sorted(self.snapshot.fence_devices.items()):
            reports = self.snapshot.device_reports(nodeid, self.present)
            problem = "; ".join(
                by_text(((self.label(tester), printable(one.problem)) for tester, one in reports.items()), ", ".join)
            )
            if not problem and (reason := why_no_switch(device.agent)):
                problem = f"all nodes: {reason}"
            tested = any(one.tested for one in reports.values())
            rows.append(
                DeviceStatus(nodeid, self.label(nodeid), printable(device.agent), device.timeout_s, tested, problem)
            )
        return tuple(rows)

    def relies_on_device(self, name: str, nodeid: NodeId) -> bool:
        """Return whether a node may run a service that only fence devices protect."""
        definition = self.snapshot.definitions[name]
        if nodeid not in (definition.allow or [node.nodeid for node in self.nodes]):
            return False
        # A node may have yet to examine the service.
        units = self.units_on(name, nodeid) or [unit for one in self.snapshot.reports_on(name) for unit in one.units]
        return required_proof(definition, units, self.machine(nodeid)) is Proof.POWER_OFF

    def _fencing(self, name: str, found: OwnerRecord) -> str:
        """Say how far the fencing of a blocked or lost owner is; empty if none is to be expected."""
        nodeid, owner = found.owner.nodeid, self.label(found.owner.nodeid)
        if nodeid not in self.fenceable or not self.placement(name).may_fence(nodeid) or self.ring.quorum_overlap:
            return ""
        if not self.placement(name).gains_without(nodeid):
            others = (one for one in self._fitness(name, self.snapshot.definitions[name]) if one.nodeid != nodeid)
            return f"{owner} is not fenced, because no other node can run the service ({problems(others)})"
        reports = self.snapshot.device_reports(nodeid, self.present).values()
        holdups = "; ".join(dict.fromkeys(one.holdup for one in reports if one.holdup))
        return f"the service waits for the fencing of {owner}" + (holdups and f", which fails because {holdups}")

    def state(self, name: str) -> tuple[State, str]:
        """Return a service's state and the reason, which is not yet printable. This costs much less than `service`."""
        definition = self.snapshot.definitions.get(name)
        held = self.held(name)
        if definition is None:
            path = f"{DEFINITIONS}/{name}"
            error = self.snapshot.invalid[path]
            if path in self.snapshot.exposed:
                return State.INVALID, error
            return State.INVALID, f"{error}; correct the definition with `totemctl service add {name} --replace`"
        if self.read_only or not self.ring.quorate:
            return State.UNKNOWN, self._why_unknown(held)
        if held is None:
            return self._without_owner(name, self._fitness(name, definition))
        if held.owner.instance == RESERVED and held.owner.nodeid in self.members:
            owner = self.label(held.owner.nodeid)
            return State.WAITING, f"totemd-services on {owner} has yet to adopt the units that run there"
        if held.owner.instance in self.present:
            return self._with_owner(name, held)
        return self._with_absent_owner(name, held, self._fitness(name, definition))

    def owner_name(self, name: str) -> str | None:
        """Return the name of the node that owns a service."""
        held = self.held(name)
        return self.label(held.owner.nodeid) if held else None

    def service(self, name: str) -> ServiceStatus:
        """Return the status of the highly available service `name`, which must exist."""
        definition, found = self.snapshot.definitions.get(name), self.held(name)
        is_current = self.ring.quorate and not self.read_only
        nodes = self._fitness(name, definition) if definition and is_current else ()
        state, reason = self.state(name)
        nodeid = found.owner.nodeid if found else None
        obstacle = self._obstacle(name, nodes) or Obstacle("", "")
        token = (found.token or self.snapshot.versions[f"{OWNERS}/{name}"]) if found else None
        node = self.label(nodeid) if nodeid else None
        beside = self._unwanted_neighbours(name, nodeid) if definition and nodeid else ()
        is_due = state == State.WAITING and definition and definition.started
        awaited = tuple(self.placement(name).awaited) if is_due else ()
        reason = printable(reason)
        migration = self.migration(name)
        return ServiceStatus(
            name,
            state.value,
            reason,
            nodeid,
            node,
            token,
            obstacle.text,
            definition,
            nodes,
            beside,
            awaited,
            obstacle.lack,
            has_guests=definition is not None and has_guests(self.placement(name)),
            migration=migration if migration.source else None,
            failing_disks=self._failing_disks(name) if obstacle.lack == "replicas" else (),
            timers=tuple(self._timers(name, nodeid or self.ring.nodeid)),
        )

    def _timers(self, name: str, nodeid: NodeId) -> Iterator[TimerStatus]:
        """Yield the timers that a service has on a node."""
        report = self.snapshot.fitness.get(nodeid, {}).get(name)
        timers = [unit.name for unit in report.units if unit.name.endswith(".timer")] if report else []
        held = self.held(name)
        for timer in timers:
            stored = next((one for one in self.snapshot.jobs.jobs if timer in one.timers and one.last.result), None)
            if stored is None:
                yield TimerStatus(printable(timer))
                continue
            run = stored.last
            is_left_behind = run.result == RUNNING and not (held and held.owner.nodeid == run.nodeid)
            result = INTERRUPTED if is_left_behind else printable(run.result)
            yield TimerStatus(printable(timer), printable(stored.job), run.started_us / 1e6, result, run.exit_status)

    def _obstacle(self, name: str, nodes: Sequence[NodeFitness]) -> Obstacle | None:
        """Return why no node would take over if the owner failed now."""
        held = self.held(name)
        owner = held.owner.nodeid if held else None
        if owner and name in self.placements and (fate := self._fate(owner, name)):
            return Obstacle(fate.lack, fate.reason) if fate.reason else None
        # The service is not meant to run now, or has yet to get an owner.
        if cause := why_not_freed(self, name) or (self.why_held_back(name) if nodes else ""):
            return Obstacle("safety", cause)
        able = [one.nodeid for one in nodes if one.ready or self.awaits_only_check(self.placement(name), one.nodeid)]
        return obstacle_without(self, owner, able)

    def _fate(self, owner: NodeId, name: str) -> ServiceForecast | None:
        if owner not in self._fates:
            self._fates[owner] = {row.name: row for row in self.forecast(owner).services}
        return self._fates[owner].get(name)

    def _failing_disks(self, name: str) -> tuple[NodeId, ...]:
        """Return the nodes whose disks would keep every node from claiming the service if its owner failed."""
        held = self.held(name)
        if held is None:
            return ()
        return self.voters.after_failure(held.owner.nodeid).failing_disks

    @cached_property
    def _partners(self) -> dict[str, set[str]]:
        return partners_of(self.placements)

    def _unwanted_neighbours(self, name: str, nodeid: NodeId) -> tuple[str, ...]:
        related = self._partners.get(name, ())
        return tuple(sorted(one for one in related if (found := self.held(one)) and found.owner.nodeid == nodeid))

    def awaits_check(self, name: str) -> bool:
        """Return whether the service has no owner only because its followed check passes on no eligible node."""
        placement = self.placement(name)
        if self.held(name) or placement.eligibility.candidates or self.read_only or not self.ring.quorate:
            return False
        reports = placement.sightings.fitness
        is_undecided = any(map(placement.eligibility.is_undecided, self.members))
        return not is_undecided and any(
            one.check_fails and not placement.eligibility.ban(node) for node, one in reports.items()
        )

    def _fitness(self, name: str, definition: Definition) -> tuple[NodeFitness, ...]:
        if name not in self._node_rows:
            self._node_rows[name] = tuple(self._examine_nodes(name, definition))
        return self._node_rows[name]

    def _examine_nodes(self, name: str, definition: Definition) -> Iterator[NodeFitness]:
        placement = self.placement(name)
        held = self.held(name)
        # The row of such a standby follows from its report alone, and most of them report the same.
        standbys = self.members.intersection(placement.eligibility.candidates).difference(
            self.absent_stores, placement.sightings.strays
        )
        if held is not None:
            standbys -= {held.owner.nodeid, *self._failing_disks(name)}
        model: NodeFitness | None = None
        model_report: Fitness | None = None
        for nodeid in sorted(self.labels):
            report = placement.sightings.fitness[nodeid] if nodeid in standbys else None
            is_alike = model is not None and self.machine(nodeid) == self.machine(model.nodeid)
            if model is not None and is_alike and (report is model_report or report == model_report):
                yield replace(model, nodeid=nodeid, name=self.node_name(nodeid))
                continue
            row = self._examine_node(name, definition, nodeid)
            # A failure comes with the node's own log.
            if report is not None and not (report.failures or report.check_fails):
                model = row
                model_report = report
            yield row

    def _examine_node(self, name: str, definition: Definition, nodeid: NodeId) -> NodeFitness:
        placement = self.placement(name)
        found = self.held(name)
        report = placement.sightings.fitness.get(nodeid) or Fitness("")
        seen = self.observation(placement, nodeid)
        is_owner = found is not None and found.owner.nodeid == nodeid
        has_copy = not is_owner and self.has_copy(placement, nodeid)
        if is_owner and not placement.eligibility.lacks_runner(nodeid):
            problem = placement.eligibility.obstacle(nodeid)
        else:
            problem = self.why_unready(placement, nodeid)
        if not problem and nodeid in self._failing_disks(name):
            problem = _DISK_FAILS
        cause = placement.eligibility.cause(nodeid)
        # A copy is named before a forecast, and so is a node that cannot report.
        if cause and cause.effect is not Effect.BARS and (is_owner or has_copy or nodeid in self.absent_stores):
            cause = None
        reported = list(map(self._with_safe_advice, report.conditions))
        if nodeid in self.unguarded(placement):
            reported.append(Condition(NO_GUARD, str(nodeid), _NO_GUARD))
        conditions = shown_conditions(reported, definition.acknowledged, cause)
        if placement.eligibility.is_allowed(nodeid) and report.name:
            conditions += shown_unfenced(name, definition, self.units_on(name, nodeid), self.machine(nodeid))
        warnings = tuple(ServiceWarning(one.id, one.text, one.acknowledged) for one in conditions if one.is_warning)
        texts = [one.text for one in warnings if not one.acknowledged]
        has_failed = report.failures or (found and (found.owner.nodeid, found.state) == (nodeid, State.FAILED))
        is_starting = found and found.owner.nodeid == nodeid and found.state in (State.STARTING, State.WAITING)
        awaits_command = definition.supervision.check_command and (is_starting or report.check_fails)
        log = decode_log(self.logs.get(log_path(name, nodeid), b"")) if has_failed or awaits_command else ()
        return NodeFitness(
            nodeid,
            self.label(nodeid),
            printable(problem),
            "; ".join(texts),
            report.failures,
            printable(report.last_failure),
            warnings,
            shown_units(report.units),
            log,
            report.check_fails and cause is not None and cause.kind == FOLLOWED_CHECK,
            report.exposure.reaches_gateway,
            _shown_observation(seen),
            ready=seen.is_absent and not (problem or is_owner),
            has_copy=has_copy,
            last_resort=nodeid in placement.eligibility.last_resorts and not is_owner,
            conditions=conditions,
        )

    def _with_safe_advice(self, condition: Condition) -> Condition:
        """Replace a runner's advice to accept a loss of data, if both servers run. The runner cannot know that."""
        if condition.kind != OUTDATED_DISK or not condition.is_warning or not sees_peer(self.ring):
            return condition
        advice = "the witness sees both servers running, so check the replication link and the other server's disk"
        return replace(condition, evidence=f"DRBD resource {condition.subject} cannot be promoted", remedy=advice)

    def _why_unknown(self, found: OwnerRecord | None) -> str:
        if found:
            last = f"the service's last known state is '{found.state}' on {self.label(found.owner.nodeid)}"
        else:
            last = "this node's possibly outdated records show the service as not assigned to any node"
        if self.ring.quorate:
            return f"services cannot start or move while the shared files are read-only ({self.read_only}); {last}"
        if found is not None and found.terms.mode == FROZEN:
            return f"this node has no quorum, but maintenance mode leaves services where they are; {last}"
        return f"this node has no quorum, and services run only where there is quorum; {last}"

    def _without_owner(self, name: str, nodes: Sequence[NodeFitness]) -> tuple[State, str]:
        placement = self.placement(name)
        copies = self.why_held_back(name)
        has_strays = any(nodeid not in placement.sightings.objections for nodeid in placement.sightings.strays)
        if not (placement.definition.started or has_strays):
            cause = _HANDING_OVER if placement.definition.stopped_for_handover else STATES[State.STOPPED]
            return State.STOPPED, cause + (copies and f", but {copies}")
        if placement.standing.blame and placement.standing.is_suspended and placement.definition.started:
            return State.FAILED, why_suspended(name, placement.standing.blame, self.label)
        if copies := self.why_preceded(name) or copies:
            return State.WAITING, f"the service cannot start while {copies}"
        if self.in_maintenance(name):
            scope = "" if self.snapshot.policy.maintenance else f" {name}"
            return State.WAITING, f"the service starts once you run `totemctl service maintenance off{scope}`"
        if placement.eligibility.candidates and placement.awaited:
            return State.WAITING, placement.why_waiting()
        if placement.eligibility.candidates and (unexamined := placement.sightings.unexamined(sorted(self.members))):
            return State.WAITING, f"the service has not yet been examined on {self.short_label(*unexamined)}"
        if (last := self.snapshot.owners.get(name)) and last.fencer.instance and placement.eligibility.candidates:
            return State.WAITING, f"an attempt to fence {self.label(last.owner.nodeid)} has yet to end"
        if placement.eligibility.candidates:
            return (
                State.WAITING,
                f"{self.label(placement.chosen or placement.eligibility.candidates[0])} is about to start the service",
            )
        if self.awaits_check(name):
            role = "runs the service" if placement.definition.resources.units else "holds the addresses"
            return State.WAITING, f"no node {role} until the followed check passes ({problems(nodes)})"
        reports = [one for one in self.snapshot.reports.values() if one.instance in self.present]
        if reports and all(one.leaving for one in reports):
            return State.WAITING, f"the service starts again after the shutdown ({problems(nodes)})"
        runners = set(self.present.values()) - self.too_old
        undecided = not self.present or any(
            placement.eligibility.is_undecided(nodeid) or placement.eligibility.lacks_runner(nodeid)
            for nodeid in runners
        )
        return State.WAITING if undecided else State.FAILED, f"no node can run the service ({problems(nodes)})"

    def _with_owner(self, name: str, found: OwnerRecord) -> tuple[State, str]:
        # Runners know other nodes only by id.
        reason = in_retrospect(found.reason)
        owner, placement = self.label(found.owner.nodeid), self.placement(name)
        # A signal says only that a write is late, which is normal on a slow host.
        cannot_write = found.owner.nodeid in self.absent_stores
        if placement.standing.released:
            obstacle = ", but cannot write the shared files" if cannot_write else ""
            return State.WAITING, f"{owner} has stopped the service and given it up{obstacle}"
        if (state := placement.standing.signalled_state) and cannot_write:
            found, reason = replace(found, state=state), f"{owner} cannot write the details to the shared files"
        elif state and state != found.state:
            found, reason = replace(found, state=state), f"{owner} has not reported the details yet"
        if placement.standing.blame and placement.standing.has_cost_host:
            reason = f"{reason}; {why_no_reset(name, placement.standing.blame, self.label)}"
        if found.state == State.BLOCKED:
            if not (found.terms.watchdog_s or placement.standing.spares_host) and (
                fencing := self._fencing(name, found)
            ):
                reason = f"{reason}; {fencing}"
            if (
                placement.standing.has_never_run
                and placement.definition.started
                and not placement.standing.has_cost_host
            ):
                reason = f"{reason}; {why_spared(name)}"
            return State.BLOCKED, (
                f"the service did not stop on {owner}: {reason}; "
                "clean up its remaining units and addresses on that node and run `systemctl reset-failed`, "
                f"or power {owner} off and run `totemctl service takeover {name}`"
            )
        if cannot_write and found.owner.nodeid in self.too_old:
            return State.UNKNOWN, f"{owner} cannot report on the service, last known as '{found.state}'; {TOO_OLD}"
        awaits_answer = (
            placement.sightings.unobserved and placement.eligibility.observation(found.owner.nodeid).is_absent
        )
        if found.state == State.STARTING and (predecessor := self.why_preceded(name)):
            return State.WAITING, f"the service cannot start while {predecessor}"
        if found.state == State.STARTING and (placement.sightings.strays or awaits_answer or self.unguarded(placement)):
            return State.WAITING, f"the service cannot start while {self.why_held_back(name)}"
        if found.state == State.FAILED and not self.in_maintenance(name):
            return State.STOPPING, reason
        return parse_published(found.state), reason

    def _with_absent_owner(self, name: str, found: OwnerRecord, nodes: Sequence[NodeFitness]) -> tuple[State, str]:
        owner, in_ring = self.label(found.owner.nodeid), found.owner.nodeid in self.members
        gone = f"totemd-services on {owner} has disconnected" if in_ring else f"{owner} is down or unreachable"
        if self.in_maintenance(name):
            return (
                State.WAITING,
                f"{gone}; the service might still be running there, and maintenance mode prevents a failover",
            )
        if not found.terms.allows_takeover and (fencing := self._fencing(name, found)):
            return (
                State.WAITING,
                f"{gone}; {fencing}; if {owner} is powered off, run `totemctl service takeover {name}`",
            )
        if self.ring.quorum_overlap or not found.terms.allows_takeover:
            cause = self.ring.quorum_overlap or f"{owner} might still run the service in a second quorate partition"
            if found.state == State.BLOCKED:
                cause = f"the last attempt to stop the service on {owner} failed"
            elif found.terms.mode == FROZEN:
                cause = f"{owner} was lost during maintenance, and might still run the service"
            elif found.owner.instance == RESERVED:
                cause = f"the units were running on {owner} when the service was added"
            elif no_proof := why_no_proof(self, name, found):
                cause = no_proof
            elif found.power_fenced:
                cause = self.why_unfenceable(name, found.owner.nodeid) or f"nothing has confirmed that {owner} is off"
            return State.LOST, (
                f"{gone}, and there is no automatic takeover because {cause}; "
                f"if {owner} is powered off, run `totemctl service takeover {name}`"
            )
        if self.snapshot.definitions[name].started and (copies := self.why_preceded(name) or self.why_held_back(name)):
            return State.WAITING, f"{gone}, and the service cannot start while {copies}"
        if self.snapshot.definitions[name].started and not self.placement(name).eligibility.candidates:
            return State.FAILED, f"{gone}, and no other node can run the service ({problems(nodes)})"
        if self.snapshot.definitions[name].started and self.placement(name).awaited:
            return State.WAITING, f"{gone}, and {self.placement(name).why_waiting()}"
        return (
            State.WAITING,
            f"{gone}; the other nodes wait {found.terms.takeover_s:.1f} s for the service to stop on {owner}",
        )


def _shown_observation(seen: Observation) -> NodeObservation:
    evidence = printable(seen.evidence)
    obstacle = printable(seen.obstacle)
    return NodeObservation(seen.activity.value, evidence, seen.ability.value, obstacle, seen.max_age_s or None)


def shown_conditions(
    conditions: Iterable[Condition], acknowledged: Collection[str], problem: Condition | None = None
) -> tuple[NodeCondition, ...]:
    """Return a node's conditions in printable form."""
    shown = []
    for condition in conditions:
        ident = printable(condition.id)
        row = NodeCondition(
            id=ident,
            kind=printable(condition.kind),
            subject=printable(condition.subject),
            effect=condition.effect.value,
            evidence=printable(condition.evidence),
            remedy=printable(condition.remedy),
            text=printable(condition.text),
            is_warning=condition.is_warning,
            acknowledged=condition.is_warning and ident in acknowledged,
            harms_clients=condition.harms_clients,
            is_problem=condition is problem,
        )
        shown.append(row)
    return tuple(shown)


def shown_unfenced(
    name: str, definition: Definition, units: Collection[ManagedUnit], machine: Machine
) -> tuple[NodeCondition, ...]:
    """Return a node's warnings about fencing. They follow from its units, so a node of release 0.6 has them too."""
    warnings = {
        unit: warning_about(unit, name, definition, machine) for unit in unfenced_units(definition, units, machine)
    }
    accepted = [printable(one.id) for unit, one in warnings.items() if is_accepted(unit, definition, machine)]
    return shown_conditions(warnings.values(), accepted)


def shown_warnings(caveats: Iterable[Caveat], definition: Definition) -> tuple[ServiceWarning, ...]:
    """Return a node's warnings in printable form, with those marked that `definition` acknowledges."""
    texts = ((printable(one.id), printable(one.text)) for one in caveats)
    return tuple(ServiceWarning(ident, text, ident in definition.acknowledged) for ident, text in texts)


def shown_units(units: Iterable[ManagedUnit]) -> tuple[ManagedUnit, ...]:
    """Return a node's managed units in printable form."""
    return tuple(
        replace(one, name=printable(one.name), origin=printable(one.origin), used_mount=printable(one.used_mount))
        for one in units
    )


def by_text(texts: Iterable[tuple[str, str]], listing: Callable[[list[str]], str] = abbreviated) -> list[str]:
    """Turn (node name, text) pairs into one "NODES: TEXT" for each different text that is not empty."""
    grouped: dict[str, list[str]] = {}
    for name, text in texts:
        grouped.setdefault(text, []).append(name)
    return [f"{listing(names)}: {text}" for text, names in grouped.items() if text]


def problems(nodes: Iterable[NodeFitness]) -> str:
    """Return in one line why these nodes cannot run a service. Nodes with the same problem are named together."""
    return "; ".join(by_text((node.name, node.problem) for node in nodes))


def marked_texts(texts: Iterable[tuple[NodeFitness, str]]) -> str:
    """Join the nodes' texts like `problems`, but name every node. `named` abbreviates the result for people."""
    groups: dict[str, list[NodeFitness]] = {}
    for node, text in texts:
        if text:
            groups.setdefault(text, []).append(node)
    parts = []
    for text, nodes in groups.items():
        names = ", ".join(node.name for node in nodes)
        if len(nodes) > NAMES_MAX:
            names = phrase(names, [(0, len(names), *(node.nodeid for node in nodes))])
        parts.append(join_texts(": ", [names, text]))
    return join_texts("; ", parts)


def failure_logs(nodes: Iterable[NodeFitness]) -> list[str]:
    """Return the lines that show the logs of these nodes' recent failures."""
    lines = []
    for node in nodes:
        if node.log:
            lines += [f"Log of the last failure on {node.name}:", *(f"  {line}" for line in node.log)]
    return lines
