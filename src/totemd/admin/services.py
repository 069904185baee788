"""The operations on highly available services. `totemd.ha.admin` decides and writes; these wait, warn and advise."""

import re
import shlex
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from typing import Annotated, Any, Final, Literal

from totemd.admin.errors import CommandError
from totemd.admin.operation import Declaration, Field, Name, NodeName, operation
from totemd.admin.service_watch import await_definitions
from totemd.admin.session import Session, find_node
from totemd.client.errors import Refused, TotemdClientError
from totemd.errors import printable
from totemd.ha.admin import order, own_shell
from totemd.ha.admin.defining import Proposal
from totemd.ha.admin.moves import PlannedMove, interruptions, outcomes
from totemd.ha.admin.operations import Operation as Change
from totemd.ha.admin.preview import Preview, warning_lines
from totemd.ha.admin.requests import find_service
from totemd.ha.core.lifecycle.failback import FAILBACK_S
from totemd.ha.core.model.payload_names import parse_valid
from totemd.ha.forecast.memory import overcommitted_now
from totemd.ha.forecast.prediction import obstacle_without
from totemd.ha.forecast.results import Event, Forecast
from totemd.ha.host_files import hold_path, start_by_hand
from totemd.ha.settings import BY_KEY, Kind, Settings, canonical
from totemd.ha.status import Overview, View, failure_logs
from totemd.ids import NodeId
from totemd.limits import FEW_SERVICES_MAX
from totemd.ownership.migration import Manner
from totemd.record import record, replace

WAIT_S: Final = 30.0
RISKS_HELP: Final = "The ids of the risks to accept, separated by commas"
Wait = Annotated[float, Field("Seconds to wait for the result; 0 means not at all", 0, 60, in_query=True)]
_Target = Annotated[str | None, Field("Name or id of the node", 1, 255, api_name="nodeid")]
_Show = Annotated[Callable[[Preview], None], Field("Receives the preview before any change", local=True)]
_Live = Annotated[bool, Field("Move virtual machines live or not at all", in_query=True)]
_Save = Annotated[bool, Field("Save and resume virtual machines instead of moving them live", in_query=True)]
_Discard = Annotated[bool, Field("Boot virtual machines whose memory does not load", in_query=True)]
_DryRun = Annotated[bool, Field("Only say how each service would move", in_query=True)]
_Event = Annotated[Literal["failure", "drain"], Field("What happens to the node")]
Risks = Annotated[str | None, Field(RISKS_HELP, in_query=True)]

NODE_ROWS_MAX: Final = 32 * FEW_SERVICES_MAX
"""This bounds the result of a change, which the daemons keep for a repeated request."""

_OUTAGE: Final = "The service is interrupted until it has started again."
_LIVE: Final = "A virtual machine that can move live pauses only briefly."


@record
class ServiceChange:
    """Whether a request changed anything, and the state of all services afterwards.

    `affected` names the services that the request was about. `advice` says what follows from the change.
    In a cluster with more than 100 services, `overview` has only the affected ones, and without their `nodes` if
    those would be more than 3200 together.

    For a move or drain, `plan` is what was expected beforehand, and `outcomes` say how the virtual machines have moved.
    A drain also has the `forecast` on which it was based.
    """

    changed: bool
    overview: Overview
    preview: Preview | None = None
    affected: tuple[str, ...] = ()
    advice: str = ""
    warnings: tuple[str, ...] = ()
    plan: tuple[PlannedMove, ...] = ()
    outcomes: tuple[str, ...] = ()
    forecast: Forecast | None = None


def _declare(title: str, command: str, route: str, audit: str, risk: str = "", *, typed: bool = False) -> Declaration:
    return Declaration(title, command, risk, route, "service_change", audit and f"requested {audit}", destructive=typed)


def _steer(title: str, command: str, route: str, audit: str, risk: str = "") -> Declaration:
    return replace(_declare(title, command, route, audit, risk), right="service_steer")


def _finish(
    session: Session,
    change: Change,
    wait_s: float,
    affected: Iterable[str],
    advice: str = "",
    warnings: Callable[[View], Iterable[str]] = lambda _: (),
    before: View | None = None,
    wait: Callable[[], View] | None = None,
) -> ServiceChange:
    """Wait up to `wait_s` for the nodes to carry out `change`, or call `wait`. `warnings` gets the state afterwards."""
    admin = session.services
    affected = tuple(affected)
    interrupted: set[str] = set()

    def pending(view: View) -> str:
        # A later run that succeeds clears the record.
        interrupted.update(interruptions(before, view, affected) if before else ())
        return change.pending(view)

    warn_of_fallbacks(session, change)
    try:
        if wait_s and wait:
            view = wait()
        elif wait_s:
            view = admin.wait(replace(change, pending=pending), wait_s, session.progress, is_patient=session.is_patient)
        else:
            view = admin.view()
    except TotemdClientError as error:
        if isinstance(error, Refused) and error.code in ("failed", "timeout"):
            raise
        # Other errors would tell the caller that nothing was changed.
        text = f"the change was saved, but it is not known whether the nodes have carried it out: {error}"
        raise Refused("open", text) from None
    for text in (*warnings(view), *waiting_warnings(view, affected)):
        session.warn(text)
    if interrupted:
        advice = "all moves are complete; read the log of each such job, and run it by hand if it has not finished"
        raise Refused("failed", "\n".join([*sorted(interrupted), advice]))
    moved = tuple(outcomes(before, view, affected)) if before else ()
    return ServiceChange(
        change.changed,
        bounded_overview(view, affected),
        change.preview,
        affected,
        advice,
        tuple(session.warnings),
        change.plan,
        moved,
        change.forecast,
    )


def _manner(*, live: bool, save: bool) -> Manner:
    if live and save:
        raise CommandError("choose either a live move or a save, not both", "invalid")
    if live:
        return Manner.LIVE
    return Manner.SAVE if save else Manner.ANY


def _rehearsed(session: Session, view: View, change: Change, affected: Sequence[str]) -> ServiceChange:
    for text in change.warnings:
        session.warn(text)
    return ServiceChange(
        change.changed,
        bounded_overview(view, affected),
        affected=tuple(affected),
        warnings=tuple(session.warnings),
        plan=change.plan,
        forecast=change.forecast,
    )


def warn_of_fallbacks(session: Session, change: Change) -> None:
    """Say which guests are not expected to move live, and what else is expected to go wrong."""
    for move in change.plan:
        if move.reason:
            session.warn(move.text)
    for text in change.warnings:
        session.warn(text)


def bounded_overview(view: View, affected: Iterable[str]) -> Overview:
    """Return the overview that `ServiceChange` describes."""
    if len(view.names) <= FEW_SERVICES_MAX:
        return view.overview()
    overview = view.overview(sorted(set(affected).intersection(view.names)))
    if len(overview.services) * len(view.nodes) <= NODE_ROWS_MAX:
        return overview
    return replace(overview, services=tuple(replace(service, nodes=()) for service in overview.services))


def waiting_warnings(view: View, names: Iterable[str]) -> Iterator[str]:
    """Say which of these services depend on one that cannot start."""
    for name in names:
        found = view.snapshot.definitions.get(name)
        if found and found.started and (cause := order.holdup(view, found)):
            effect = "could not restart or fail over without" if view.placement(name).standing.runs else "waits for"
            yield f"{name} {effect} {cause}"


def _nodeid(view: View, node: int | str, code: str = "invalid") -> NodeId:
    """Resolve a node's name or id. A number passes as it is."""
    try:
        return node if isinstance(node, int) else find_node(view.nodes, node).nodeid
    except CommandError as error:
        raise CommandError(error.message, code) from None


@operation(_declare("Add a service", "service add NAME", "PUT /services/{name}", "the definition of service {name}"))
def put_service(
    session: Session,
    name: Name,
    settings: Settings,
    replaces: bool = True,
    force: bool = False,
    dry_run: bool = False,
    wait_s: Wait = WAIT_S,
    show: _Show = lambda _: None,
    acknowledge: Risks = None,
) -> ServiceChange:
    """Define and start a service, or replace its settings. Nothing is changed if the nodes object."""
    proposal = Proposal(name, settings, True, replaces, force, dry_run, risk_ids(acknowledge))
    return _define(session, proposal, wait_s, show)


@operation(_declare("Edit", "service set NAME", "PATCH /services/{name}", "new settings for service {name}"))
def set_service(
    session: Session,
    name: Name,
    settings: Settings,
    force: bool = False,
    dry_run: bool = False,
    wait_s: Wait = WAIT_S,
    show: _Show = lambda _: None,
    acknowledge: Risks = None,
) -> ServiceChange:
    """Change some settings of a service, and keep the others. New units or addresses restart it."""
    proposal = Proposal(name, settings, False, True, force, dry_run, risk_ids(acknowledge))
    return _define(session, proposal, wait_s, show)


def risk_ids(acknowledge: str | None) -> tuple[str, ...]:
    """Split the argument `acknowledge`. Raise CommandError if a part cannot be the id of a warning."""
    ids = tuple(word.strip() for word in acknowledge.split(",")) if acknowledge else ()
    for one in ids:
        if not re.fullmatch(r"[a-z-]{1,40}:[!-~]{1,300}", one):
            raise CommandError(f"--acknowledge takes the id of a warning, like unfenced:UNIT, not {one!r}", "invalid")
    return ids


def _define(session: Session, proposal: Proposal, wait_s: float, show: Callable[[Preview], None]) -> ServiceChange:
    name, admin = proposal.name, session.services
    before = admin.view()

    def previewed(preview: Preview) -> None:
        nonlocal before
        # What has happened during the inquiry is not the change's doing.
        before = admin.view()
        show(preview)
        review_preview(session, before, name, preview, settings.get("shared") or (), forced=proposal.force)
        if "payloads" in settings:
            warn_of_held_payloads(session, before, name, settings["payloads"] or ())

    settings = {key: spelled_out(before, key, value) for key, value in proposal.settings.items()}
    change = admin.define(replace(proposal, settings=settings), previewed, session.progress)
    if proposal.dry_run:
        return _finish(session, change, 0, [name])
    wait = partial(await_definitions, session, change, wait_s, before, [name], ()) if change.changed else None
    warnings = partial(final_warnings, name=name, waited=wait_s > 0)
    return _finish(session, change, wait_s, [name], warnings=warnings, wait=wait)


def review_preview(
    session: Session,
    view: View,
    name: str,
    preview: Preview,
    shared: Iterable[str],
    *,
    forced: bool,
    prefix: str = "",
    taken: Collection[str] = (),
) -> None:
    """Give a preview's warnings, after `prefix`. Raise Refused if the change would end the caller's shell.

    `taken` are the units that services have after the change.
    """
    for text in _preview_warnings(name, preview, forced=forced):
        session.warn(prefix + text)
    kept = {unit.name for node in preview.nodes for unit in node.units}.union(shared)
    if not all(node.unchecked for node in preview.nodes):
        units = dict.fromkeys((*_units(view, name), *sorted(_mounts(view, name))))
        if leaving := [unit for unit in units if unit not in kept and unit not in taken]:
            advice = _unit_advice(name, "Units that leave a service", leaving)
            session.warn("\n  ".join([f"{name} no longer manages {', '.join(leaving)}:", *advice]))
    for node in preview.nodes:
        if session.is_local and node.nodeid == view.ring.nodeid:
            own_shell.check(name, node.stops)


def warn_of_held_payloads(session: Session, view: View, name: str, named: Iterable[str]) -> None:
    """Say what becomes of a service's payloads that are not among those that are `named` after a change."""
    definition = view.snapshot.definitions.get(name)
    kept = list(parse_valid(named))
    former = definition.named_payloads if definition else ()
    if dropped := [str(payload) for payload in former if not any(one.covers(payload) for one in kept)]:
        session.warn(
            f"{name} no longer names {', '.join(dropped)}:\n"
            "  On every node, restart policies and autostart stay without effect for these, and guests cannot start.\n"
            f"  To end that on one node: rm -f {hold_path(name)}"
        )


def _units(view: View, name: str) -> tuple[str, ...]:
    definition = view.snapshot.definitions.get(name)
    return definition.resources.units if definition else ()


def _unit_advice(name: str, subject: str, units: Sequence[str]) -> list[str]:
    """Say what becomes of units that no service manages any more."""
    return [
        f"{subject} stay stopped. Named payloads, and units that a node would start by itself, stay blocked.",
        f"To run them by hand, on one node: {start_by_hand(name, units)}",
    ]


def _mounts(view: View, name: str) -> set[str]:
    units = {unit.name for node in view.snapshot.fitness.values() if name in node for unit in node[name].units}
    if definition := view.snapshot.definitions.get(name):
        units.update(definition.resources.units)
    return {printable(unit) for unit in units if unit.endswith(".mount")}


def spelled_out(view: View, key: str, value: Any) -> Any:
    """Return a setting's value with full unit names, and with node ids instead of names."""
    if value is None:
        return None
    if BY_KEY[key].kind in (Kind.RANKING, Kind.NODES):
        value = [_nodeid(view, node) for node in value]
    return canonical(key, value)


def _preview_warnings(name: str, preview: Preview, *, forced: bool) -> Iterator[str]:
    allowed = [node for node in preview.nodes if node.allowed]
    yield from preview.check_warnings
    if forced or not preview.refusals:
        yield from (f"despite this: {text}" for text in preview.refusals)
        yield from (f"{node.name} cannot run {name}: {node.problem}" for node in allowed if node.problem)
        yield from (f"on {line}" for line in warning_lines(allowed, acknowledged=False))


def final_warnings(view: View, name: str, *, waited: bool) -> Iterator[str]:
    """Yield the warnings about a service whose definition was just stored."""
    service = find_service(view, name)
    allow = service.definition.allow if service.definition else ()
    allowed = [node for node in service.nodes if waited and (not allow or node.nodeid in allow)]
    for node in allowed:
        if node.problem and not node.check_fails:
            yield "\n".join([f"{node.name} cannot run {name}: {node.problem}", *failure_logs([node])])
    yield from (f"on {line}" for line in warning_lines(allowed, acknowledged=False))
    if waited and service.definition and service.definition.started and view.awaits_check(name):
        yield f"the followed check of {name} passes on no node, so none holds its addresses yet"
    # Without the wait, the nodes have yet to say whether they can run it.
    expected = obstacle_without(view, service.nodeid, allow or view.members)
    cause = service.no_takeover if waited else expected and expected.text
    # Such a unit's warning says so already.
    if cause and not (waited and service.nodeid and view.why_unfenced(name, service.nodeid)):
        yield f"no automatic takeover because {cause}"


@operation(_declare("Start", "service start NAME", "POST /services/{name}/start", ""))
def start_service(
    session: Session, name: Name, wait_s: Wait = WAIT_S, discard_memory: _Discard = False
) -> ServiceChange:
    """Start a service, and reset its failure counts."""
    manner = ", without the memory that it could not load" if discard_memory else ""
    session.announce("service_change", f"requested the start of service {name}{manner}")
    start = session.services.start_without_memory if discard_memory else session.services.start
    return _finish(session, start(name), wait_s, [name])


@operation(_declare("Stop", "service stop NAME", "POST /services/{name}/stop", "the stop of service {name}", _OUTAGE))
def stop_service(session: Session, name: Name, wait_s: Wait = WAIT_S) -> ServiceChange:
    """Stop a service until it is started again."""
    change = session.services.stop(name)
    return _finish(
        session, change, wait_s, [name], "", lambda view: waiting_warnings(view, order.dependents(view, name))
    )


@operation(
    _steer("Restart", "service restart NAME", "POST /services/{name}/restart", "a restart of service {name}", _OUTAGE)
)
def restart_service(session: Session, name: Name, wait_s: Wait = WAIT_S) -> ServiceChange:
    """Stop a service, and start it again on the same node."""
    return _finish(session, session.services.restart(name), wait_s, [name])


@operation(_steer("Move", "service move NAME NODE", "POST /services/{name}/move", "", f"{_OUTAGE} {_LIVE}"))
def move_service(
    session: Session,
    name: Name,
    node: _Target = None,
    wait_s: Wait = WAIT_S,
    live: _Live = False,
    save: _Save = False,
    dry_run: _DryRun = False,
) -> ServiceChange:
    """Move a service to another node: by default the most suitable one."""
    if not dry_run:
        target = "another node" if node is None else session.label(node)
        session.announce("service_steer", f"requested a move of service {name} to {target}")
    before = session.services.view()
    nodeid = 0 if node is None else _nodeid(before, node)
    change = session.services.move(name, nodeid, manner=_manner(live=live, save=save), dry_run=dry_run)
    if dry_run:
        return _rehearsed(session, before, change, [name])

    def warnings(view: View) -> Iterator[str]:
        found = view.snapshot.definitions.get(name)
        if found and found.failback and found.target not in (0, *found.prefer[:1]):
            yield (
                f"service {name} has failback enabled, so it will move to a more preferred node "
                f"once that node has been available for {FAILBACK_S:g} s"
            )
        if found and (partners := view.service(name).shares_node_with):
            yield (
                f"service {name} should be apart from {', '.join(partners)}, so one of them will move "
                f"once a better node has been available for {FAILBACK_S:g} s"
            )

    return _finish(session, change, wait_s, [name], "", warnings, before)


@operation(
    _steer(
        "Cancel the move",
        "service move NAME --cancel",
        "DELETE /services/{name}/move",
        "that the move of service {name} be cancelled",
    )
)
def cancel_move(session: Session, name: Name, wait_s: Wait = WAIT_S) -> ServiceChange:
    """End the live move of a virtual machine, which then runs on where it is."""
    change = session.services.cancel_move(name)
    return _finish(session, change, wait_s, [name], "" if change.changed else f"{name} is not moving.")


@operation(
    _declare(
        "Accept warnings",
        "service acknowledge NAME ID",
        "POST /services/{name}/acknowledge",
        "a change of the accepted warnings of service {name}",
    )
)
def acknowledge_warnings(session: Session, name: Name, ids: tuple[str, ...] = (), undo: bool = False) -> ServiceChange:
    """Accept a service's warnings, so that they no longer affect the cluster's health.

    `ids` names them. `undo` takes their acknowledgement back, or without `ids` all of them.
    """
    return _finish(session, session.services.acknowledge(name, ids, undo=undo), 0, [name])


@operation(
    _declare(
        "Remove",
        "service remove NAME",
        "DELETE /services/{name}",
        "the removal of service {name}",
        "Its units stay stopped on all nodes. Enabled ones stay blocked, also at boot.",
        typed=True,
    )
)
def remove_service(session: Session, name: Name, stop: bool = False, wait_s: Wait = WAIT_S) -> ServiceChange:
    """Remove a service. It must not be running, unless `stop` is set."""
    admin = session.services
    view = admin.view()
    definition = view.snapshot.definitions.get(name)
    if definition and stop:
        order.check_unneeded(view, name)
        try:
            admin.wait(admin.stop(name), wait_s, session.progress)
        except Refused as error:
            error.message = f"{name} was not removed, because it must stop first: {error.message}"
            raise
    removal = admin.remove(name)
    advice = f"Removed service {name}." if removal.changed else f"There is no service {name!r}."
    return _finish(session, removal, 0, (), "\n".join([advice, *removal_advice(view, name)]))


def removal_advice(view: View, name: str) -> list[str]:
    """Say what becomes of a service's units once it is removed."""
    units = _units(view, name)
    return _unit_advice(name, "Its units", units) if units else []


@operation(
    Declaration(
        "Take over",
        "service takeover NAME",
        risk="If the service still runs on its node, it then runs on two, which can destroy shared data.",
        local="Only someone who has made sure that the other host is off may override the cluster's proof.",
    )
)
def take_over_service(session: Session, name: Name, nodeid: NodeId, wait_s: Wait = WAIT_S) -> ServiceChange:
    """Let another node start a service whose node is powered off."""
    return _finish(session, session.services.takeover(name, nodeid), wait_s, [name])


_FROZEN: Final = "Nothing is restarted or moved meanwhile, even after a failure."


@operation(
    _declare("Begin maintenance", "service maintenance on", "PUT /maintenance", "maintenance for all services", _FROZEN)
)
def begin_maintenance(session: Session, wait_s: Wait = WAIT_S) -> ServiceChange:
    """Turn on maintenance mode: highly available services stay where they are, even if quorum is lost."""
    return _maintenance(session, None, wait_s, on=True)


@operation(
    _declare(
        "End maintenance", "service maintenance off", "DELETE /maintenance", "the end of maintenance for all services"
    )
)
def end_maintenance(session: Session, wait_s: Wait = WAIT_S) -> ServiceChange:
    """Turn off maintenance mode, so that highly available services are restarted and moved again."""
    return _maintenance(session, None, wait_s, on=False)


@operation(
    _declare(
        "Begin maintenance",
        "service maintenance on NAME",
        "PUT /services/{name}/maintenance",
        "maintenance for service {name}",
        _FROZEN,
    )
)
def begin_service_maintenance(session: Session, name: Name, wait_s: Wait = WAIT_S) -> ServiceChange:
    """Turn on maintenance for one service."""
    return _maintenance(session, name, wait_s, on=True)


@operation(
    _declare(
        "End maintenance",
        "service maintenance off NAME",
        "DELETE /services/{name}/maintenance",
        "the end of maintenance for service {name}",
    )
)
def end_service_maintenance(session: Session, name: Name, wait_s: Wait = WAIT_S) -> ServiceChange:
    """Turn off maintenance for one service."""
    return _maintenance(session, name, wait_s, on=False)


def _maintenance(session: Session, name: str | None, wait_s: float, *, on: bool) -> ServiceChange:
    change = session.services.maintenance(name, on=on)
    names = [name] if name else session.services.view().names

    def warnings(view: View) -> Iterator[str]:
        for one in () if on else filter(view.in_maintenance, names):
            yield f"{one} stays in maintenance until `totemctl service maintenance off{'' if name else f' {one}'}`"

    advice = f"Maintenance is {'on' if on else 'off'}{f' for {name}' if name else ''}."
    return _finish(session, change, wait_s, names, advice, warnings)


@operation(
    _steer(
        "Drain",
        "node drain NODE",
        "POST /nodes/{nodeid}/drain",
        "that {node} be drained",
        f"Its services are interrupted while they move. {_LIVE}",
    )
)
def drain_node(
    session: Session,
    node: NodeName,
    wait_s: Wait = WAIT_S,
    live: _Live = False,
    save: _Save = False,
    dry_run: _DryRun = False,
) -> ServiceChange:
    """Move all services off a node, and keep them off."""
    view = session.services.view()
    nodeid = _nodeid(view, node, "not_found")
    change = session.services.drain(nodeid, manner=_manner(live=live, save=save), dry_run=dry_run)
    if dry_run:
        return _rehearsed(session, view, change, view.owned_by(nodeid))
    advice = (
        f"{view.label(nodeid)} was drained. `totemctl node undrain {shlex.quote(node)}` lets it run services again."
    )
    return _finish(session, change, wait_s, view.owned_by(nodeid), advice, before=view)


@operation(_steer("Undrain", "node undrain NODE", "POST /nodes/{nodeid}/undrain", "that {node} be undrained"))
def undrain_node(session: Session, node: NodeName) -> ServiceChange:
    """Let a drained node run services again. This cancels the drain's live moves."""
    view = session.services.view()
    # A node may have been removed while it was drained.
    is_listed = node in map(str, view.snapshot.policy.drained)
    nodeid = int(node) if is_listed else _nodeid(view, node, "not_found")
    advice = f"{view.label(nodeid)} was undrained. `totemctl service rebalance` spreads the services again."
    return _finish(session, session.services.undrain(nodeid), 0, view.owned_by(nodeid), advice)


@operation(
    _steer(
        "Rebalance the services",
        "service rebalance",
        "POST /rebalance",
        "that the services be rebalanced",
        f"Each service that moves is interrupted until it has started again. {_LIVE}",
    )
)
def rebalance_services(
    session: Session, wait_s: Wait = WAIT_S, live: _Live = False, save: _Save = False, dry_run: _DryRun = False
) -> ServiceChange:
    """Spread the services over the nodes again: by memory, by their settings, and evenly. Move no more than needed."""
    before = session.services.view()
    change = session.services.rebalance(manner=_manner(live=live, save=save), dry_run=dry_run)
    affected = [move.name for move in change.plan]
    if dry_run:
        return _rehearsed(session, before, change, affected)

    def warnings(view: View) -> Iterator[str]:
        if wait_s:
            yield from (short.text for short in overcommitted_now(view))

    advice = "" if change.changed else "No move would improve the placement."
    return _finish(session, change, wait_s, affected, advice, warnings, before)


@record
class NodeForecast:
    """The forecast alone, under the same key as in the result of a drain."""

    forecast: Forecast


@operation(
    Declaration(
        "Forecast a node's failure",
        "node drain NODE --dry-run --as-failure",
        route="GET /nodes/{nodeid}/forecast",
        right="status",
    )
)
def forecast_node(session: Session, node: NodeName, event: _Event = "failure") -> NodeForecast:
    """Say what would happen to quorum, the shared files and the services if a node failed or were drained now."""
    return NodeForecast(forecast_in(session.services.view_for_forecast(), node, Event(event)))


def forecast_in(view: View, node: str, event: Event) -> Forecast:
    """Return the forecast for the node of this name or id. Raise Refused if the view may be outdated."""
    nodeid = _nodeid(view, node, "not_found")
    if not view.ring.quorate:
        raise Refused("no_quorum", "this node has no quorum, so it cannot tell where the services run")
    return view.forecast(nodeid, event)
