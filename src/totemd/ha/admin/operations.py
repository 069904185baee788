"""The operations on services, and the wait for their results."""

import time
from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial
from typing import Final

from totemd.client import Files
from totemd.client.blocking import BlockingClient
from totemd.client.errors import CannotConnect, ConnectionLost, Refused
from totemd.ha.admin import moves, own_shell
from totemd.ha.admin.access import (
    WRITES_MAX,
    Access,
    Writes,
    check_not_frozen,
    check_writable,
    fits_one_transaction,
    pause,
)
from totemd.ha.admin.applying import submit_file
from totemd.ha.admin.defining import Proposal, submit
from totemd.ha.admin.file_plan import FilePlan, FileProposal
from totemd.ha.admin.inquiry import assess_all, try_guests
from totemd.ha.admin.moves import PlannedMove
from totemd.ha.admin.order import check_startable, check_unneeded, dependents_first
from totemd.ha.admin.preview import Preview
from totemd.ha.admin.requests import (
    changeable,
    check_movable,
    failure,
    find_service,
    is_at_rest,
    nowhere_to_go,
    obstacle,
    removal,
    request,
    stop_request,
    successor,
    why_pending,
)
from totemd.ha.admin.routes import routes_after_drain
from totemd.ha.core.model.definitions import QEMU_UNIT, Definition, Policy
from totemd.ha.core.model.guards import risk_id
from totemd.ha.core.model.migrations import same_warning
from totemd.ha.core.model.paths import DEFINITIONS, OWNERS, POLICY
from totemd.ha.core.model.templates import payload_of
from totemd.ha.core.model.warning_kinds import (
    ADDRESS_TAKEN,
    DUPLICATE_MAC,
    NOT_LIVE,
    OTHER_IMAGE,
    SHARED_DISK,
    STRAY_COPY,
    is_about_run,
)
from totemd.ha.core.placing.balance import is_movable, rebalance
from totemd.ha.core.placing.layout import Destination
from totemd.ha.core.placing.risks import Reason, reasons_of, warning_id
from totemd.ha.forecast.results import Event, Fate, Forecast
from totemd.ha.status import (
    Overview,
    View,
)
from totemd.ids import NodeId
from totemd.limits import SERVICE_ACKNOWLEDGED_MAX
from totemd.naming import abbreviated
from totemd.ownership.migration import Ending, Manner, Migration
from totemd.ownership.rules import FROZEN, OwnerRecord
from totemd.ownership.states import State
from totemd.record import record, replace

POLL_S: Final = 0.1
REPORTS_S: Final = 10.0
"""Seconds to wait for the members to report whether they can run a new highly available service.

This includes the time that totemd-services may need to start on those nodes.
"""


@record
class Operation:
    """A submitted change to the highly available services, which the nodes may still be carrying out.

    `changed` is False if the request changed nothing.
    """

    changed: bool
    pending: Callable[[View], str] = lambda _: ""
    """A function that describes what the operation is still waiting for, or returns "" if it is complete.

    It raises Refused if the operation has failed.
    """
    preview: Preview | None = None
    plan: tuple[PlannedMove, ...] = ()
    source: NodeId = 0
    """The node that services are to leave; 0 if there are several."""
    forecast: Forecast | None = None
    """What a drain was expected to bring about."""
    warnings: tuple[str, ...] = ()
    """What is expected to go wrong with the moves, such as a lack of memory."""


class Admin:
    """A client for inspecting and changing the cluster's highly available services.

    It talks to the local totemd and totemd-files. The operations are idempotent, except for `restart` and a
    `move` without a node. With `logs`, results include the failure logs that the user may read. With `in_shell`,
    a change is refused if it would unmount a file system that this process or its ancestors use.
    """

    def __init__(self, daemon: BlockingClient, files: Files, *, logs: bool = False, in_shell: bool = False) -> None:
        self._access = Access(daemon, files, logs=logs)
        if in_shell:
            self._access.review = own_shell.check_writes

    def require(self, precondition: Callable[[View], None]) -> None:
        """Make later changes also depend on `precondition`, which raises Refused. It is atomic with the change."""
        self._access.preconditions.append(precondition)

    def written_version(self, name: str) -> int:
        """Return the version that this client last gave the definition of a service, or 0 if it has not written it."""
        return self._access.written.get(f"{DEFINITIONS}/{name}", 0)

    @property
    def has_written(self) -> bool:
        """Whether this client has changed anything."""
        return bool(self._access.written)

    # Reading

    def overview(self) -> Overview:
        """Return the state of all services. This also works without quorum."""
        return self.view().overview()

    def view(self) -> View:
        """Return a snapshot of the highly available services, together with the ring's membership and quorum."""
        return self._access.view()

    def view_for_forecast(self) -> View:
        """Like `view`, but wait the few seconds that it takes to tell that a store hangs."""
        self._access.await_stores()
        return self.view()

    def wait(
        self,
        operation: Operation,
        timeout_s: float,
        report: Callable[[str], None] = lambda _: None,
        *,
        is_patient: bool = False,
    ) -> View:
        """Wait until the nodes have carried out `operation`. `report` receives progress messages.

        With `is_patient`, the time begins again whenever a live move progresses, and while a move waits for a job.
        The owner limits each of those.
        """
        deadline = time.monotonic() + timeout_s
        migrations: dict[str, Migration] = {}
        while True:
            polled_at = time.monotonic()
            try:
                view = self.view()
                if not (pending := operation.pending(view)):
                    return view
                if is_patient and (latest := moves.under_way(view, operation.source)) != migrations:
                    migrations = latest
                    deadline = time.monotonic() + timeout_s
                if is_patient and any(held.awaits_job for held in map(view.held, view.names) if held):
                    deadline = time.monotonic() + timeout_s
            except (CannotConnect, ConnectionLost) as error:
                # The store's client reconnects by itself. If the daemon is gone instead, this raises the error again.
                self._access.daemon.status()
                pending = str(error)
            if time.monotonic() >= deadline:
                raise Refused(
                    "timeout", f"not finished after {timeout_s:g} s, but the nodes will keep trying: {pending}"
                )
            report(pending)
            pause(polled_at, POLL_S)

    # Operations

    def define(
        self,
        proposal: Proposal,
        show: Callable[[Preview], None] = lambda _: None,
        report: Callable[[str], None] = lambda _: None,
    ) -> Operation:
        """Define and start a service, or change its settings. A stopped service stays stopped.

        `show` gets the preview before anything changes, and `report` gets progress messages.
        """
        done = submit(self._access, proposal, show, report)
        if proposal.dry_run:
            return Operation(done.changes, preview=done.preview)
        pending = partial(_why_not_in_effect, proposal.name, done.version, time.monotonic() + REPORTS_S)
        return Operation(done.changes, pending, done.preview)

    def apply(
        self,
        proposal: FileProposal,
        connect: Callable[[], BlockingClient],
        show: Callable[[FilePlan], None],
        report: Callable[[str], None],
        stop_timeout_s: float,
    ) -> tuple[FilePlan, Operation]:
        """Like `define`, for all services of a file. The caller passes `FilePlan.stopping` to `remove_once_stopped`."""

        def wait(stopping: Callable[[View], str]) -> None:
            self.wait(Operation(True, stopping), stop_timeout_s, report)

        ask = partial(assess_all, self._access, connect, report)
        plan, version = submit_file(self._access, proposal, ask, show, wait)
        until = time.monotonic() + REPORTS_S

        def pending(view: View) -> str:
            failures = []
            for name in plan.requested():
                try:
                    if text := _why_not_in_effect(name, version, until, view):
                        return text
                except Refused as error:
                    failures.append(error.message)
            if failures:
                raise Refused("failed", "\n".join(failures))
            return ""

        return plan, Operation(bool(plan.changed or plan.pruned), pending)

    def remove_once_stopped(self, names: Collection[str], timeout_s: float, report: Callable[[str], None]) -> None:
        """Wait for the requested stop of these services, and delete them."""

        def remaining(view: View) -> list[str]:
            return [name for name in names if name in view.names]

        def pending(view: View) -> str:
            causes = (why_pending(name, 0, view) for name in remaining(view))
            return next(filter(None, causes), "")

        def decide(view: View) -> Writes:
            writes: Writes = {}
            for name in remaining(view):
                if not is_at_rest(view, name):
                    raise failure(view.service(name))
                check_unneeded(view, name, names)
                extended = {**writes, **removal(view, name)}
                if len(extended) > WRITES_MAX:
                    break
                writes = extended
            return writes

        if names:
            self.wait(Operation(True, pending), timeout_s, report)
        # Each transaction removes at least one.
        for _ in names:
            if not self._access.write(decide):
                break

    def start(self, name: str) -> Operation:
        """Start a stopped or suspended service, and reset its failure counts on all nodes."""

        def decide(view: View) -> Writes:
            definition = changeable(view, name)
            nodes = view.service(name).nodes
            had_copy = any(warning.id == f"{STRAY_COPY}:{name}" for node in nodes for warning in node.warnings)
            is_started = definition.started and not view.placement(name).standing.blame
            if is_started and not had_copy and not any(node.failures for node in nodes):
                return {}
            return request(view, name, replace(definition, started=True))

        return self._settle(name, decide)

    def start_without_memory(self, name: str) -> Operation:
        """Start a service, and boot those of its guests whose memory a node has failed to load."""

        def is_unreported(view: View) -> bool:
            changeable(view, name)
            return view.service(name).has_guests and not (view.placement(name).standing.runs or _unloadable(view, name))

        def decide(view: View) -> Writes:
            definition = changeable(view, name)
            if not (discarded := _unloadable(view, name)):
                text = f"nothing was changed: no node has failed to load the memory of a guest of {name}"
                raise Refused("invalid", f"{text}; leave out --discard-memory")
            return request(view, name, replace(definition, started=True, discarded_runs=discarded))

        # A report follows the failed start by a few seconds.
        self._wait_while(is_unreported, REPORTS_S)
        version = self._access.write(decide)
        return Operation(bool(version), partial(_why_not_booted, name, version))

    def restart(self, name: str) -> Operation:
        """Stop a service and start it again on the same node."""

        def decide(view: View) -> Writes:
            definition = changeable(view, name)
            if not definition.started:
                raise Refused("invalid", f"{name} is stopped: run `totemctl service start {name}` instead")
            check_startable(view, name)
            placement = view.placement(name)
            # An owner that keeps its former units has no entry in its report.
            if view.unguarded(placement) and placement.standing.owner not in placement.sightings.fitness:
                raise Refused("invalid", f"{name} would not start again while {view.why_held_back(name)}")
            return request(view, name, definition, restarts=True)

        return self._settle(name, decide)

    def acknowledge(self, name: str, ids: Collection[str] = (), *, undo: bool = False) -> Operation:
        """Accept the warnings with these ids. With `undo`, take that back; without ids, for all."""

        def decide(view: View) -> Writes:
            definition, nodes = _valid_definition(view, name), view.service(name).nodes
            before = set(definition.acknowledged)
            current = {one.id for node in nodes for one in node.warnings}
            current.update(one.id for one in view.placement(name).eligibility.unnamed)
            current.update(map(risk_id, view.placement(name).sightings.unguarded(view.labels)))
            known = ", ".join(sorted(current)) or "none"
            if not (ids or undo):
                raise Refused("invalid", f"name the warnings to accept by their ids; those of {name}: {known}")
            # A refused boot names these before any node has reported them.
            units = {*definition.resources.units, *(unit.name for node in nodes for unit in node.units)}
            guests = (match[1] for match in map(QEMU_UNIT.fullmatch, units) if match)
            kinds = (SHARED_DISK, DUPLICATE_MAC, OTHER_IMAGE, NOT_LIVE)
            foreseen = {f"{kind}:{guest}" for guest in guests for kind in kinds}
            # An owner whose new addresses wait has no entry in its node's report.
            ips = definition.resources.exclusive.difference(definition.resources.units)
            foreseen.update(f"{ADDRESS_TAKEN}:{ip}" for ip in ips if definition.is_unchecked)
            # This risk may be accepted before the fencing is removed.
            foreseen.update(warning_id(unit) for unit in units if payload_of(unit) or unit.endswith(".mount"))
            needing_fencing = (unit for node in nodes for unit in node.units if reasons_of(unit))
            foreseen.update(warning_id(unit.name, *reasons_of(unit)) for unit in needing_fencing)
            # A payload without autostart is no reason to accept a lack of fencing too.
            returning = (unit for node in nodes for unit in node.units if unit.may_return)
            foreseen.update(warning_id(unit.name, Reason.ENGINE) for unit in returning)
            if unknown := sorted(set(ids) - current - foreseen - before):
                raise Refused("not_found", f"{name} has no warning {unknown[0]!r}; its warnings: {known}")
            # An acknowledged run is forgotten, and its id would only count against the limit.
            after = {one for one in before if one in current or not is_about_run(one)}.union(ids)
            if undo:
                taken_back = set(map(same_warning, ids or before))
                after = {one for one in before if same_warning(one) not in taken_back}
            if len(after) > SERVICE_ACKNOWLEDGED_MAX:
                raise Refused("invalid", f"a service can have at most {SERVICE_ACKNOWLEDGED_MAX} acknowledged warnings")
            if after != before:
                return {f"{DEFINITIONS}/{name}": replace(definition, acknowledged=tuple(sorted(after)))}
            return {}

        return Operation(bool(self._access.write(decide, despite_maintenance=True)))

    def stop(self, name: str) -> Operation:
        """Stop a service until it is started again."""
        return self._settle(name, partial(stop_request, name=name))

    def move(self, name: str, nodeid: NodeId = 0, *, manner: Manner = Manner.ANY, dry_run: bool = False) -> Operation:
        """Move a service to a node, by default to the best other one. This does not pin the service to that node."""
        target = nodeid
        source = 0
        plan: list[PlannedMove] = []
        warnings: list[str] = []
        self._wait_for_report(name, nodeid)
        answers = try_guests(self._access, self.view(), [name], nodeid).get(name, {})

        def decide(view: View) -> Writes:
            nonlocal source, target
            definition, service, placement = changeable(view, name), view.service(name), view.placement(name)
            if not definition.started:
                raise Refused("invalid", f"{name} is stopped: run `totemctl service start {name}` first")
            if manner is Manner.LIVE and not service.has_guests:
                raise Refused("invalid", f"{name} cannot move live, because it has no unit ha-qemu@NAME.service")
            source = placement.standing.owner
            target = nodeid or successor(view, name)
            plan.clear()
            warnings.clear()
            has_arrived = target == service.nodeid and placement.target in (0, target)
            is_requested = target == placement.target and manner is definition.manner
            if has_arrived or is_requested:
                return {}
            check_movable(view, name)
            if target not in placement.eligibility.candidates:
                raise Refused("invalid", f"cannot move {name} to {obstacle(service, target)}")
            check_startable(view, name)
            if destination := view.destinations([name], target).get(name):
                plan.append(moves.forecast(view, name, destination, answers, manner))
                if destination.fits is False:
                    warnings.append(f"{view.label(target)} has too little memory for {name} and its other services")
            moves.check_now(plan, answers)
            if manner is Manner.LIVE:
                moves.check_live(plan)
            return request(view, name, definition, target, manner=manner)

        if dry_run:
            return Operation(self._access.rehearse(decide), plan=tuple(plan), warnings=tuple(warnings))
        version = self._access.write(decide)
        pending = partial(_why_not_moved, name, target, version)
        return Operation(bool(version), pending, plan=tuple(plan), source=source, warnings=tuple(warnings))

    def rebalance(self, *, manner: Manner = Manner.ANY, dry_run: bool = False) -> Operation:
        """Move the services that would be better placed elsewhere, and no others."""
        self._access.await_stores()
        view = self._access.current_view()
        check_writable(view, ())
        destinations = rebalance(view.placements, view.absent_stores)
        answers = try_guests(self._access, view, destinations)
        if answers:
            # The trials may have ruled out nodes.
            view = self._access.current_view()
            destinations = rebalance(view.placements, view.absent_stores)
        for name, destination in destinations.items():
            moves.check_save(view, name, destination, answers.get(name, {}), manner)
        plan = tuple(moves.forecast(view, name, to, answers.get(name, {}), manner) for name, to in destinations.items())
        if manner is Manner.LIVE:
            moves.check_live(plan)
        # A service cannot be asked to move once one that it needs has begun to, in an earlier transaction.
        by_name = {move.name: move for move in plan}
        ordered = [by_name[name] for name in dependents_first(view, by_name)]
        if dry_run:
            changes = self._access.rehearse(partial(_requests_for_rebalance, ordered, manner))
            return Operation(changes, plan=plan)

        versions: dict[str, int] = {}
        # A transaction has room for a few hundred services.
        for _ in plan:
            remaining = [move for move in ordered if move.name not in versions]
            if not remaining:
                break
            version = self._access.write(partial(_requests_for_rebalance, remaining, manner))
            versions |= {move.name: version for move in remaining if self.written_version(move.name) == version}
        return Operation(bool(plan), partial(_why_not_spread, plan, versions), plan=plan)

    def cancel_move(self, name: str) -> Operation:
        """End a live move, so that the guests run on where they are."""
        source = 0

        def decide(view: View) -> Writes:
            nonlocal source
            definition = changeable(view, name)
            source = view.placement(name).standing.owner
            if not moves.has_move_to_cancel(view, name):
                return {}
            return request(view, name, definition, manner=Manner.CANCEL)

        def pending(view: View) -> str:
            definition = changeable(view, name)
            held = view.held(name)
            if held is None or held.owner.nodeid != source:
                raise moves.too_late(name)
            has_ended = held.request == definition.request and not held.migration.is_under_way
            if has_ended and held.state == State.RUNNING:
                return ""
            return f"waiting for {view.label(source)} to cancel the move of {name}"

        return Operation(True, pending) if self._access.write(decide) else Operation(False)

    def remove(self, name: str) -> Operation:
        """Delete a stopped service. Do nothing if there is no service of that name."""

        def decide(view: View) -> Writes:
            if name not in view.names:
                return {}
            check_unneeded(view, name)
            return removal(view, name)

        return Operation(bool(self._access.write(decide)))

    def takeover(self, name: str, nodeid: NodeId) -> Operation:
        """Let other nodes take over a highly available service from the failed node `nodeid`.

        The caller must make sure that the service is no longer running on that node.
        """

        def decide(view: View) -> Writes:
            found, path = view.held(name), f"{OWNERS}/{name}"
            if found is None or found.owner.nodeid != nodeid:
                return {}
            if nodeid in view.present.values():
                changeable(view, name)
                return {}
            owner, reason = (
                replace(found.owner, instance=""),
                f"{view.label(nodeid)} was declared powered off by an administrator",
            )
            previous = view.snapshot.versions[path]
            released = OwnerRecord(owner, found.terms, previous, reason=reason, request=found.request)
            released = replace(released, examined=found.examined)
            released = replace(released, ran_on=found.ran_on, ran_with=found.ran_with, migration=found.migration)
            released = replace(released, payloads=tuple(one for one in found.payloads if one.is_confirmed))
            # OWN-24: an agent may still be running.
            return {path: replace(released, fencer=found.fencer, fencer_s=found.fencer_s)}

        def pending(view: View) -> str:
            # The record of a deleted service can still hold up its successor (OWN-41).
            return why_pending(name, 0, view) if name in view.names else ""

        return Operation(bool(self._access.write(decide)), pending)

    def drain(self, nodeid: NodeId, *, manner: Manner = Manner.ANY, dry_run: bool = False) -> Operation:
        """Move all services off a node, and keep them off. Raise Refused if a service could run nowhere else.

        A repeat tries the moves again that the node has given up.
        """
        before = self.view_for_forecast()
        moved = before.owned_by(nodeid)
        plan: list[PlannedMove] = []
        answers = try_guests(self._access, before, moved)
        forecasts: list[Forecast] = []

        def decide(view: View) -> Writes:
            moved[:] = view.owned_by(nodeid)
            forecasts[:] = [view.forecast(nodeid, Event.DRAIN)]
            plan.clear()
            defined = sorted(view.snapshot.definitions.keys() & moved)
            requests = _requests_for_drain(view, defined, manner)
            policy = view.snapshot.policy.with_drains(view.snapshot.policy.drains() | {nodeid: manner})
            if policy == view.snapshot.policy and not requests:
                return {}
            destinations = _destinations_of_drain(view, forecasts[0])
            for name, destination in destinations.items():
                moves.check_save(view, name, destination, answers.get(name, {}), manner)
                plan.append(moves.forecast(view, name, destination, answers.get(name, {}), manner))
            if manner is Manner.LIVE:
                moves.check_live(plan)
            routes = routes_after_drain(view, nodeid, destinations, requests)
            return {POLICY: replace(policy, routes=routes), **requests}

        changed = self._access.rehearse(decide) if dry_run else bool(self._access.write(decide))
        (forecast,) = forecasts
        pending = partial(_why_not_empty, nodeid, moved)
        warnings = tuple(_warnings_of_drain(forecast)) if changed else ()
        warnings += tuple(
            f"{move.name} leaves by itself once its block job has ended"
            for move in plan
            if moves.awaits_job(answers.get(move.name, {}))
        )
        return Operation(changed, pending, plan=tuple(plan), source=nodeid, forecast=forecast, warnings=warnings)

    def undrain(self, nodeid: NodeId) -> Operation:
        """Let a drained node run services again. A service moves there only for failback, or to be apart."""

        def decide(view: View) -> Writes:
            drains = view.snapshot.policy.drains()
            drains.pop(nodeid, None)
            policy = view.snapshot.policy.with_drains(drains)
            return {} if policy == view.snapshot.policy else {POLICY: policy}

        return Operation(bool(self._access.write(decide)))

    def maintenance(self, name: str | None = None, *, on: bool) -> Operation:
        """Turn maintenance on or off for one service or for all. They then stay where they are, even without quorum."""

        def decide(view: View) -> Writes:
            if name is not None:
                definition = _valid_definition(view, name)
                return (
                    {}
                    if definition.maintenance == on
                    else {f"{DEFINITIONS}/{name}": replace(definition, maintenance=on)}
                )
            policy = view.snapshot.policy
            same = policy.maintenance == on and POLICY not in view.snapshot.invalid
            return {} if same else {POLICY: replace(policy, maintenance=on)}

        def pending(view: View) -> str:
            if not view.ring.quorate:
                return "waiting for quorum"
            # A member's runner may be reconnecting, and its service is not safe until it is frozen.
            awaited = view.members if on else set(view.present.values())
            for one in view.names if name is None else [name]:
                found, frozen = view.held(one), on or view.in_maintenance(one)
                if found and found.owner.nodeid in awaited and (found.terms.mode == FROZEN) != frozen:
                    return f"waiting for {view.label(found.owner.nodeid)} to {'freeze' if frozen else 'resume'} {one}"
            return ""

        return Operation(bool(self._access.write(decide, despite_maintenance=True)), pending)

    def _wait_for_report(self, name: str, nodeid: NodeId) -> None:
        """Wait up to REPORTS_S seconds for member `nodeid` to report whether it can run service `name`.

        The report may still be missing if the node has just booted.
        """

        def is_missing(view: View) -> bool:
            expected = view.ring.quorate and nodeid in view.members and name in view.snapshot.definitions
            return expected and nodeid not in view.placement(name).sightings.fitness

        self._wait_while(is_missing, REPORTS_S)

    def _wait_while(self, holds: Callable[[View], bool], limit_s: float) -> None:
        until = time.monotonic() + limit_s
        while time.monotonic() < until:
            polled_at = time.monotonic()
            if not holds(self.view()):
                return
            pause(polled_at, POLL_S)

    def _settle(self, name: str, decide: Callable[[View], Writes]) -> Operation:
        """Submit a change to service `name`. The callback `decide` computes the files to write.

        The returned operation completes when the service is in its requested state, running or stopped.
        """
        version = self._access.write(decide)
        return Operation(bool(version), partial(why_pending, name, version))


def _unloadable(view: View, name: str) -> tuple[str, ...]:
    """Return the runs whose memory a node has failed to load, unless the service has started since."""
    placement = view.placement(name)
    if placement.standing.runs:
        return ()
    reports = placement.sightings.fitness.values()
    return tuple(sorted({run for report in reports for run in report.exposure.unloadable_runs}))


def _why_not_booted(name: str, version: int, view: View) -> str:
    """Like `why_pending`, but a drained source counts too: it boots the guest if the target of its move cannot."""
    changeable(view, name)
    placement = view.placement(name)
    eligibility = placement.eligibility
    if placement.standing.runs and eligibility.is_only_drained(placement.standing.owner):
        return ""
    migration = view.migration(name)
    goes_back = migration.is_under_way and eligibility.is_only_drained(migration.source) and not eligibility.unnamed
    service = view.service(name)
    has_failed_there = any(node.nodeid == migration.source and node.failures for node in service.nodes)
    can_try = migration.source in placement.sightings.fitness and not has_failed_there
    if goes_back and can_try and service.state == State.FAILED:
        return f"waiting for the drained node {view.label(migration.source)} to take {name} back"
    return why_pending(name, version, view)


def _why_not_in_effect(name: str, version: int, until: float, view: View) -> str:
    """Return what a new definition waits for. The members have `until` to report on it."""
    changeable(view, name)
    silent = sorted(view.members - view.placement(name).sightings.fitness.keys())
    if version and silent and time.monotonic() < until:
        return f"waiting for {view.short_label(*silent)} to examine {name}"
    return why_pending(name, version, view)


def _why_not_moved(name: str, target: NodeId, version: int, view: View) -> str:
    """Return what a move waits for. Raise Refused if the service has come to rest on another node than `target`."""
    if text := why_pending(name, version, view):
        return text
    service = view.service(name)
    if service.nodeid == target:
        return ""
    migration = view.migration(name)
    has_stayed = migration.ending is Ending.STAYED and migration.target == target
    advice = moves.save_advice(view, name, target)
    if has_stayed and migration.reason in service.reason:
        raise failure(service, advice)
    if has_stayed:
        raise failure(service, f"; it has not moved to {view.label(target)}, because {migration.reason}{advice}")
    raise failure(service, f"; it is not on {obstacle(service, target)}")


def _requests_for_rebalance(plan: Collection[PlannedMove], manner: Manner, view: View) -> Writes:
    """Return the requests for as many of the moves as one transaction holds. Raise Refused if one is outdated."""
    requests: list[tuple[str, Definition | Policy | OwnerRecord | None]] = []
    for move in plan:
        placement = view.placements.get(move.name)
        if placement is None or not is_movable(placement) or move.nodeid not in placement.eligibility.candidates:
            raise Refused("failed", f"the state of {move.name} has changed meanwhile: run the command again")
        requests += request(view, move.name, placement.definition, move.nodeid, manner=manner).items()
    while len(requests) > 1 and not fits_one_transaction(dict(requests)):
        del requests[len(requests) // 2 :]
    return dict(requests)


def _why_not_spread(plan: Collection[PlannedMove], versions: Mapping[str, int], view: View) -> str:
    """Return what a rebalance waits for. A move that has failed is reported once the others have ended."""
    texts = []
    failures = []
    for move in plan:
        try:
            if text := _why_not_moved(move.name, move.nodeid, versions[move.name], view):
                texts.append(text)
        except Refused as error:
            failures.append(error.message)
    if len(texts) > 1:
        return f"{len(texts)} of {len(plan)} services have yet to move; {texts[0]}"
    if failures and not texts:
        raise Refused("failed", "\n".join(failures))
    return "".join(texts)


def _destinations_of_drain(view: View, forecast: Forecast) -> dict[str, Destination]:
    """Return where the drained node's services go. Raise Refused if one could not leave, or not start again."""
    rows = {row.name: row for row in forecast.services}
    destinations = {}
    for name in view.owned_by(forecast.nodeid):
        check_not_frozen(view, name)
        if changeable(view, name).started:
            check_movable(view, name)
            # The drain outlasts whatever keeps a service on the node for now.
            if set(view.placement(name).eligibility.candidates) <= {forecast.nodeid, *view.absent_stores}:
                raise nowhere_to_go(view, name)
        if view.placement(name).standing.runs:
            check_startable(view, name)
        row = rows.get(name)
        if row is not None and row.nodeid is not None:
            destinations[name] = Destination(row.nodeid, row.fits)
    return destinations


def _warnings_of_drain(forecast: Forecast) -> Iterator[str]:
    """Say what a drain does beyond moving the node's services to nodes that are ready for them."""
    for row in forecast.services:
        if row.outcome is not Fate.MOVES or row.source != forecast.nodeid:
            yield row.text
    destinations = {row.nodeid for row in forecast.services}
    for short in forecast.memory:
        if short.nodeid in destinations:
            yield f"after the drain, {short.text}"


def _requests_for_drain(view: View, names: Collection[str], manner: Manner) -> Writes:
    """Return the requests that retry refused moves, and that give the drain's manner to moves under way."""
    writes: Writes = {}
    for name in names:
        placement = view.placement(name)
        is_moving = placement.target not in (0, placement.standing.owner) and placement.definition.started
        if moves.is_refused(view, name):
            writes = {**writes, **request(view, name, changeable(view, name))}
        elif is_moving and manner not in (Manner.ANY, placement.manner):
            writes = {**writes, **request(view, name, changeable(view, name), placement.target, manner=manner)}
    return writes


def _why_not_empty(nodeid: NodeId, moved: Collection[str], view: View) -> str:
    """Return what a drain waits for."""
    left = view.owned_by(nodeid)
    names = sorted({*moved, *left}.intersection(view.names))
    if copies := [name for name in moves.under_way(view, nodeid) if name in left]:
        progress = "; ".join(why_pending(name, 0, view) for name in copies)
        waiting = len(left) - len(copies)
        return f"{progress}; {waiting} more to move" if waiting else progress
    if left and nodeid not in view.snapshot.policy.drained:
        raise Refused("failed", f"{view.label(nodeid)} was undrained, and keeps {abbreviated(left)}")
    # A guest that stays is reported last, because the caller may then end the drain or the node.
    refused = [name for name in left if name in view.snapshot.definitions and moves.is_refused(view, name)]
    texts = [text for name in names if name not in refused and (text := why_pending(name, 0, view))]
    if not texts:
        texts = [text for name in refused if (text := why_pending(name, 0, view))]
    if len(texts) > 1:
        return f"{len(texts)} of {len(names)} services have yet to move; {texts[0]}"
    return next(iter(texts), f"waiting for {abbreviated(left)} to move" if left else "")


def _valid_definition(view: View, name: str) -> Definition:
    service = find_service(view, name)
    if service.definition is None:
        raise failure(service)
    return service.definition
