"""Concludes from the nodes' answers what a definition would do, and whether to refuse it. No IO."""

from collections.abc import Iterable, Iterator, Mapping, Sequence

from totemd.errors import printable
from totemd.ha.admin.judgement import has_run
from totemd.ha.admin.order import holdup
from totemd.ha.admin.settings import has_new_check, has_new_followed_check, keeps_running, same_parts
from totemd.ha.core.local.check_times import detection_s, short_startup_s
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.inquiries import Assessment
from totemd.ha.core.model.reports import ManagedUnit
from totemd.ha.core.model.templates import Payload, payload_of
from totemd.ha.core.placing.eligibility import TOO_OLD
from totemd.ha.core.placing.risks import (
    IF_UNNAMEABLE,
    Proof,
    Reason,
    accepts,
    required_proof,
    unaccepted_units,
    warning_about,
    warning_id,
)
from totemd.ha.forecast.prediction import obstacle_without
from totemd.ha.settings import BLANK
from totemd.ha.status import (
    NodeFitness,
    ServiceWarning,
    View,
    by_text,
    shown_unfenced,
    shown_units,
    shown_warnings,
)
from totemd.ha.storage.drbd.core import resources_of
from totemd.ids import NodeId
from totemd.record import record, replace


@record
class NodePreview:
    """What a proposed definition would do on one node. All texts are safe to print."""

    nodeid: NodeId
    name: str
    unchecked: str
    """Why the node has not answered; empty if it has."""
    allowed: bool
    problem: str
    warnings: tuple[ServiceWarning, ...]
    units: tuple[ManagedUnit, ...]
    stops: tuple[str, ...]
    """The active units that would be stopped."""
    stopped_payloads: tuple[str, ...] = ()
    """The running containers and guests that would be stopped, each as KIND:NAME."""


@record
class Preview:
    """What a proposed definition would do. `refusals` are the reasons for storing it only by force."""

    nodes: tuple[NodePreview, ...]
    addresses: tuple[str, ...]
    adopt: NodeId | None
    """The node on which the units already run, and keep running."""
    refusals: tuple[str, ...]
    failover: str = ""
    """A sentence on how long a failover would take, or why there would be none."""
    failed_check: tuple[str, ...] = ()
    """For each of the service's checks, a sentence on the outage after it fails."""
    check_warnings: tuple[str, ...] = ()
    """Where a new check cannot be run, if that is no reason to refuse it, and where it could not be tried."""


def warning_lines(nodes: Iterable[NodeFitness | NodePreview], *, acknowledged: bool = True) -> list[str]:
    """Return "NODES: TEXT [ID]" for each warning, with or without the acknowledged ones."""
    texts = []
    for node in nodes:
        for one in node.warnings:
            if acknowledged or not one.acknowledged:
                texts.append((node.name, f"{one.text} [{one.id}{', acknowledged' if one.acknowledged else ''}]"))
    return by_text(texts)


def conclude(view: View, name: str, new: Definition, answers: Mapping[NodeId, Assessment]) -> Preview:
    """Return the effects of giving the service `name` the definition `new`."""
    old, found = view.snapshot.definitions.get(name), view.held(name)
    nodes = [
        _on_node(view, name, new, nodeid, answers.get(nodeid)) for nodeid in sorted(one.nodeid for one in view.nodes)
    ]
    able = [node.nodeid for node in nodes if node.allowed and not (node.unchecked or node.problem)]
    adopt = None
    if name not in view.names and not found:
        adopt = next((nodeid for nodeid in (*new.prefer, *able) if nodeid in able and answers[nodeid].running), None)
    for index, node in enumerate(nodes):
        if node.nodeid == adopt:
            nodes[index] = _undisturbed(node)
        elif old and found and found.owner.nodeid == node.nodeid:
            stays = node.allowed and keeps_running(view, name, old, new)
            nodes[index] = _undisturbed(node) if stays else _with_present_parts(view, name, old, node)
    refusals = list(_refusals(view, nodes, answers))
    refusals += _unnamed(view, new, nodes)
    units = (*new.resources.units, *(unit.name for node in nodes for unit in node.units))
    if len(nodes) == 2 and not view.ring.witness and resources_of(units):
        refusals.append("DRBD would freeze whenever one of the two nodes fails: add a witness first")
    trials = {node.nodeid: answers[node.nodeid] for node in nodes if node.nodeid in able}
    doubts = list(_untried(view, old, new, trials))
    is_running = bool(found or adopt) or has_run(view, name, new)
    for text, is_certain in _mistakes(view, name, new, trials) if has_new_check(old, new) else ():
        (refusals if is_running and is_certain else doubts).append(text)
    if is_running and has_new_followed_check(old or BLANK, new):
        refusals += _passing_nowhere(view, trials)
    if found and old and view.placement(name).standing.runs and (cause := holdup(view, new)):
        is_banned = new.allow and found.owner.nodeid not in new.allow
        if is_banned or not keeps_running(view, name, old, new):
            refusals.append(f"{name} would stop, and cannot start again without {cause}")
    proofs = [required_proof(new, answers[nodeid].units, view.machine(nodeid, answers[nodeid])) for nodeid in able]
    failover = _failover(new) + (", by powering it off" if Proof.POWER_OFF in proofs else "")
    first = (found.owner.nodeid if found else adopt, *new.prefer)
    owner = next((nodeid for nodeid in first if nodeid in able), None)
    if obstacle := obstacle_without(view, owner, able):
        failover = f"Failover: not automatic, because {obstacle.text}"
    for nodeid in [owner] if owner else able:
        if cause := _why_no_takeover(view, name, new, nodeid, answers[nodeid]):
            failover = f"Failover: not automatic, because {cause}"
    failed_check = tuple(_failed_check(new, can_move=len(able) > 1))
    return Preview(tuple(nodes), new.resources.addresses, adopt, tuple(refusals), failover, failed_check, tuple(doubts))


def _untried(view: View, old: Definition | None, new: Definition, trials: Mapping[NodeId, Assessment]) -> Iterator[str]:
    if not has_new_check(old, new):
        return
    text = "it is unknown whether the new check works: it could not be tried in time"
    untried = [(view.label(nodeid), text) for nodeid, answer in trials.items() if not answer.has_tried_checks]
    yield from (f"on {line}" for line in by_text(untried))


def _mistakes(
    view: View, name: str, new: Definition, trials: Mapping[NodeId, Assessment]
) -> Iterator[tuple[str, bool]]:
    """Yield where a check cannot be run, and whether it is sure to stay that way once the service is there."""
    found = view.held(name)
    old = view.snapshot.definitions.get(name)
    keeper = found.owner.nodeid if found and old and same_parts(old, new) else 0
    certain = []
    likely: list[tuple[str, str]] = []
    for nodeid, answer in trials.items():
        label = view.label(nodeid)
        if answer.followed_mistake:
            certain.append((label, f"the followed check cannot be run, because {printable(answer.followed_mistake)}"))
        if answer.health_mistake:
            text = f"the check cannot be run, because {printable(answer.health_mistake)}"
            # The program may lie on a file system that only the owner has.
            may_come = nodeid != keeper and any(unit.name.endswith(".mount") for unit in answer.units)
            (likely if may_come else certain).append((label, text))
    yield from ((f"on {line}", True) for line in by_text(certain))
    yield from ((f"on {line}, unless a mount of the service brings it", False) for line in by_text(likely))


def _passing_nowhere(view: View, trials: Mapping[NodeId, Assessment]) -> Iterator[str]:
    has_verdict = any(not answer.followed_mistake for answer in trials.values())
    if has_verdict and all(answer.check_failure for answer in trials.values()):
        causes = by_text((view.label(nodeid), printable(answer.check_failure)) for nodeid, answer in trials.items())
        yield f"no node would run the service, because the check passes on none ({'; '.join(causes)})"


def _unnamed(view: View, new: Definition, nodes: Sequence[NodePreview]) -> Iterator[str]:
    """Refuse the units that use an engine without a name, also those that have shown it in another service (OWN-42)."""
    if new.payloads:
        return
    seen = {unit for record in view.snapshot.owners.values() for unit in record.pinned_by}
    texts = []
    for node in nodes:
        for unit in node.units if node.allowed else ():
            if (unit.may_return or unit.name in seen) and not accepts(new, unit.name, Reason.ENGINE):
                use = printable(unit.engine_use) or "uses docker, podman or libvirt"
                otherwise = f"{IF_UNNAMEABLE} and add --acknowledge {warning_id(unit.name, Reason.ENGINE)}"
                texts.append((node.name, f"{unit.name} needs --payload KIND:NAME, because it {use}; {otherwise}"))
    yield from (f"on {line}" for line in by_text(texts))


def _undisturbed(node: NodePreview) -> NodePreview:
    return replace(node, stops=(), stopped_payloads=())


def _with_present_parts(view: View, name: str, old: Definition, owner: NodePreview) -> NodePreview:
    """Add what the owner stops of the present definition. Its answer is only about the new one."""
    service = view.service(name)
    current = [unit.name for node in service.nodes if node.nodeid == owner.nodeid for unit in node.units]
    stops = dict.fromkeys((*(current or old.resources.units), *owner.stops))
    payloads = dict.fromkeys((*old.payloads, *owner.stopped_payloads))
    return replace(owner, stops=tuple(stops), stopped_payloads=tuple(payloads))


def _why_no_takeover(view: View, name: str, new: Definition, nodeid: NodeId, answer: Assessment) -> str:
    machine = view.machine(nodeid, answer)
    if required_proof(new, answer.units, machine) is Proof.POWER_OFF:
        return view.why_unfenceable(name, nodeid)
    # The warning has the remedy.
    warnings = (warning_about(unit, name, new, machine) for unit in unaccepted_units(new, answer.units, machine))
    return next((printable(one.evidence) for one in warnings), "")


def _failed_check(new: Definition, *, can_move: bool) -> Iterator[str]:
    def within(*, is_followed: bool) -> str:
        prompt_s = detection_s(new, is_followed=is_followed, hangs=False)
        hanging_s = detection_s(new, is_followed=is_followed, hangs=True)
        return f"after {prompt_s:g} s ({hanging_s:g} s if the check hangs)"

    units = new.resources.units
    leaves = "moves" if can_move else "stops"
    if new.follow:
        condition = "; the units start only where the check passes without them" if units else ""
        yield f"Failed followed check: {leaves} {within(is_followed=True)}{condition}"
    if not new.has_health_check:
        return
    delay = within(is_followed=False)
    if not can_move:
        yield f"Failed check: restarts {delay}; no other node can take the service"
    elif not units:
        yield f"Failed check: moves {delay}"
    else:
        has_guest = any(payload_of(unit) is Payload.GUEST for unit in units)
        wait_s = new.supervision.startup_s if has_guest else short_startup_s(new)
        proviso = "" if new.supervision.has_written_startup else " (slow starters get longer)"
        yield f"Failed check: restarts {delay}; if that does not help, moves about {wait_s:g} s later{proviso}"


def _failover(new: Definition) -> str:
    terms = new.terms
    watchdog = f", watchdog {terms.watchdog_s} s" if terms.watchdog_s else ""
    return (
        f"Failover: starts {terms.takeover_s:.1f} s after the owner is found to have failed "
        f"(grace {terms.grace_s:g} s, stop timeout {terms.stop_s:g} s{watchdog})"
    )


def _on_node(view: View, name: str, new: Definition, nodeid: NodeId, answer: Assessment | None) -> NodePreview:
    unchecked = "" if answer else _why_unchecked(view, nodeid)
    unfenced = shown_unfenced(name, new, answer.units, view.machine(nodeid, answer)) if answer else ()
    answer = answer or Assessment()
    return NodePreview(
        nodeid,
        view.label(nodeid),
        unchecked,
        allowed=not new.allow or nodeid in new.allow,
        problem="the node is drained" if nodeid in view.snapshot.policy.drained else printable(answer.problem),
        warnings=(
            *shown_warnings(answer.warnings, new),
            *(ServiceWarning(one.id, one.text, one.acknowledged) for one in unfenced),
        ),
        units=shown_units(answer.units),
        stops=tuple(dict.fromkeys(map(printable, (*answer.active, *answer.dependents)))),
        stopped_payloads=tuple(map(printable, answer.payloads)),
    )


def _why_unchecked(view: View, nodeid: NodeId) -> str:
    if nodeid not in view.members:
        return "the node is down or unreachable"
    if nodeid in view.too_old:
        return TOO_OLD
    if nodeid in view.present.values():
        return "its totemd-services did not answer in time"
    return "totemd-services is not running on the node"


def _refusals(view: View, nodes: Sequence[NodePreview], answers: Mapping[NodeId, Assessment]) -> Iterator[str]:
    harms = []
    for node in nodes:
        answer = answers.get(node.nodeid, Assessment())
        harms += [(node.name, printable(text)) for text in answer.objections + (answer.hazards if node.allowed else ())]
    yield from (f"on {line}" for line in by_text(harms))
    allowed = [node for node in nodes if node.allowed]
    disks = {one.name: ", ".join(answers.get(one.nodeid, Assessment()).shared_disks) for one in allowed}
    if len(set(disks.values()) - {""}) > 1:
        yield f"the nodes see different disks under one name ({printable('; '.join(by_text(disks.items())))})"
    if all(node.unchecked or node.problem for node in allowed):
        causes = "; ".join(by_text((node.name, node.problem or node.unchecked) for node in allowed))
        yield f"no node can run the service ({causes})"
