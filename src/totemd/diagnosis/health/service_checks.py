"""The health checks of the highly available services. They evaluate collected data and do no I/O."""

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Final

from totemd.diagnosis.finding import Finding, found, not_applicable, passed, unknown
from totemd.diagnosis.health.file_checks import without_store
from totemd.diagnosis.health.model import Measured
from totemd.ha.admin.requests import summary
from totemd.ha.core.model.memory import format_mib
from totemd.ha.core.model.warning_kinds import (
    ADDRESS_CONFLICT,
    CUT_OFF,
    DEAD_FILES,
    DIFFERING_DISKS,
    DRBD_SETTINGS,
    DUPLICATE_MAC,
    FROZEN_DISK,
    FROZEN_UNIT,
    JOB_FAILED,
    LOW_SPACE,
    MISJUDGED_DISK,
    MISSING,
    NO_ANSWER,
    NO_GATEWAY,
    NO_UPLINK,
    NOT_LISTENING,
    ONE_RUN,
    OUTDATED_DISK,
    OVERWRITTEN_DISK,
    PACKET_SIZE,
    PAUSED_GUEST,
    PORT_TAKEN,
    REPLACED_IMAGE,
    REPLICATION,
    SHARED_DISK,
    STALLED_DISK,
    STALLED_STANDBY,
    STRAY_COPY,
    UNFENCED,
    UNLOADABLE_STATE,
    UNOBSERVED,
    UNREACHABLE,
    UNSTARTABLE,
    UNVERIFIED,
)
from totemd.ha.forecast.results import Overcommitment
from totemd.ha.status import NodeCondition, NodeFitness, Overview, ServiceStatus, marked_texts
from totemd.ownership.states import State
from totemd.record import replace

NAMED_MAX: Final = 5
"""The maximum number of services that a passed health check lists by name. The rest appear as "and N more"."""

# The kinds of warning that have rules of their own. The first affect clients now.
_HARMS: Final = {
    FROZEN_UNIT: "services.frozen",
    FROZEN_DISK: "services.frozen_disk",
    STALLED_DISK: "services.stalled_disk",
    PAUSED_GUEST: "services.paused",
    REPLACED_IMAGE: "services.replaced_image",
    SHARED_DISK: "services.shared",
    DUPLICATE_MAC: "services.shared",
    ADDRESS_CONFLICT: "services.address_conflict",
    DIFFERING_DISKS: "services.differences",
    OVERWRITTEN_DISK: "services.overwritten",
    MISJUDGED_DISK: "services.misjudged_disk",
    NOT_LISTENING: "services.not_listening",
    NO_UPLINK: "services.no_uplink",
}
_DOUBTS: Final = {UNVERIFIED: "unknown.listeners"}
_WORK: Final = {JOB_FAILED: "service_work.job", DEAD_FILES: "service_work.dead_files", LOW_SPACE: "service_work.space"}
_LACKS: Final = {
    MISSING: "service_failover.missing",
    REPLICATION: "service_failover.replication",
    DRBD_SETTINGS: "service_failover.drbd_settings",
    STALLED_STANDBY: "service_failover.stalled_disk",
    PORT_TAKEN: "service_failover.port_taken",
    CUT_OFF: "service_failover.cut_off",
    NO_UPLINK: "service_failover.cut_off",
    NO_GATEWAY: "service_failover.no_gateway",
}
_EXPLAINING: Final = {*_LACKS, UNOBSERVED} - {REPLICATION}
_NO_TAKEOVER: Final = {lack: f"service_failover.{lack}" for lack in ("voters", "votes", "replicas", "node")}
# These are about the path between a standby and the owner.
_PATHS: Final = {
    UNREACHABLE: "service_failover.unreachable",
    PACKET_SIZE: "service_failover.packet_size",
    NO_ANSWER: "service_failover.no_answer",
}
_OUTAGES: Final = {UNREACHABLE: "services.unreachable", NO_ANSWER: "services.no_answer"}


def of_services(check: Callable[[Overview], list[Finding]]) -> Callable[[Measured], list[Finding]]:
    """Wrap a health check so that it runs only if highly available services are defined and their state is known."""

    def condition(state: Measured) -> list[Finding]:
        if state.store is None:
            return [without_store(state)]
        if state.services_error:
            return [unknown(state.services_error)]
        if state.services is None or not state.services.services:
            return [not_applicable("no highly available service is defined")]
        results = check(state.services)
        unclear = [unknown(summary(each)) for each in state.services.services if each.state == State.UNKNOWN]
        return [each for each in results if each.failed] + unclear[:1] or results

    return condition


def is_down(service: ServiceStatus) -> bool:
    """Return whether a highly available service is not running when it should be, or cannot be stopped."""
    if service.definition is None:
        # An owner keeps running the service with the last valid definition.
        return service.nodeid is None
    if not (service.definition.started or service.definition.stopped_for_handover):
        return service.state in (State.BLOCKED, State.LOST)
    return service.state not in (State.RUNNING, State.UNKNOWN)


def _and_more(count: int) -> str:
    """Return the end of a list that names the first NAMED_MAX of `count` services."""
    return f" and {count - NAMED_MAX} more" if count > NAMED_MAX else ""


def _first_awaited(service: ServiceStatus, by_name: Mapping[str, ServiceStatus]) -> ServiceStatus:
    """Follow a chain of waiting services to its end. Definitions that were edited by hand may have a cycle."""
    visited = {service.name}
    while service.waits_for and service.waits_for[0] in by_name and service.waits_for[0] not in visited:
        service = by_name[service.waits_for[0]]
        visited.add(service.name)
    return service


def _down(service: ServiceStatus, by_name: Mapping[str, ServiceStatus]) -> Finding:
    if (cause := _first_awaited(service, by_name)) is not service:
        return found("services.waiting", service=service.name, needed=cause.name, summary=summary(cause))
    if condition := service.unloadable:
        return found("services.unloadable", service=service.name, text=condition.evidence, warning=condition.id)
    allowed = service.definition.allow if service.definition else ()
    involves = (service.nodeid,) if service.nodeid else tuple(allowed or (node.nodeid for node in service.nodes))
    code = "services.stranded" if involves and service.state in (State.WAITING, State.LOST) else "services"
    return found(code, service=service.name, state=service.state, summary=summary(service), involves=involves)


def _open_warnings(node: NodeFitness) -> list[NodeCondition]:
    return [one for one in node.conditions if one.is_warning and not one.acknowledged]


def _about(service: ServiceStatus, node: NodeFitness, condition: NodeCondition, code: str) -> Finding:
    what = condition.subject.partition(ONE_RUN)[0] if condition.kind == JOB_FAILED else condition.subject
    facts = {"text": condition.text, "what": what, "warning": condition.id}
    return found(code, (node.nodeid,), (), service.name, **facts)


def _warnings(service: ServiceStatus, node: NodeFitness, codes: Mapping[str, str]) -> Iterator[Finding]:
    """Yield a node's unacknowledged warnings of the kinds in `codes`."""
    for warning in _open_warnings(node):
        if warning.kind in codes and not warning.harms_clients:
            yield _about(service, node, warning, codes[warning.kind])


def _harms(service: ServiceStatus, node: NodeFitness) -> Iterator[Finding]:
    """Yield what affects clients now. A kind needs no rule of its own."""
    for condition in node.conditions:
        if condition.harms_clients and not condition.acknowledged:
            yield _about(service, node, condition, _HARMS.get(condition.kind, "services.condition"))


def _path_faults(service: ServiceStatus, check: str) -> Iterator[Finding]:
    """Yield one finding for each fault that standbys see on their way to the owner, if it belongs to `check`."""
    if service.definition is None or service.nodeid is None or service.state != State.RUNNING:
        return
    standbys = [node for node in service.nodes if node.nodeid != service.nodeid]
    # A standby that only lacks a file, for example, still tests its path to the owner.
    testing = [node for node in standbys if not node.problem or _is_explained(node)]
    reported = {one.id: one for node in standbys for one in _open_warnings(node)}
    for warning, condition in reported.items():
        kind = condition.kind
        text = condition.text
        if kind not in _PATHS:
            continue
        seeing = [node for node in standbys if any(one.id == warning for one in node.warnings)]
        failures = {f"{each}:{condition.subject}" for each in (*_OUTAGES, CUT_OFF)}
        is_reached = any(failures.isdisjoint(one.id for one in node.warnings) for node in testing)
        target = min(seeing, key=lambda node: (not node.reaches_gateway, bool(node.problem)))
        # With UNREACHABLE, the owner itself has answered the standby's ARP or NDP probe.
        is_on_network = target.reaches_gateway or kind == UNREACHABLE
        code = _OUTAGES[kind] if kind in _OUTAGES and is_on_network and not is_reached else _PATHS[kind]
        if code.partition(".")[0] == check:
            # With failback, a mere move would be undone.
            step = "step.drain" if service.definition.failback else "step.move"
            move = None if target.problem else found(step, service=service.name, owner=service.nodeid, to=target.nodeid)
            facts = {"owner": service.nodeid, "text": text, "warning": warning, "involves": (service.nodeid,)}
            if kind == UNREACHABLE:
                facts["ports"] = unreachable_ports(text)
            made = found(code, tuple(node.nodeid for node in seeing), (), service.name, **facts)
            yield replace(made, facts={**facts, "move": move}) if kind == NO_ANSWER else made


def _other_warnings(node: NodeFitness) -> str:
    # An outdated disk or a failed trial is the node's problem already.
    known = (*_LACKS, *_PATHS, *_DOUBTS, *_WORK, OUTDATED_DISK, UNSTARTABLE, STRAY_COPY, UNOBSERVED)
    # That kind is out of date once the service runs.
    others = (one for one in _open_warnings(node) if one.kind not in (*known, UNFENCED, UNLOADABLE_STATE))
    return "; ".join(one.text for one in others if not (one.harms_clients or one.is_problem))


def _copies(service: ServiceStatus) -> Iterator[Finding]:
    """Yield the copies on other nodes than the owner. One that was stopped at once would escape a periodic check."""
    for node in service.nodes:
        if node.has_copy:
            yield found("services.copy", (node.nodeid,), (), service.name, text=node.observation.evidence)
        elif service.definition is not None and service.definition.started:
            yield from _warnings(service, node, {STRAY_COPY: "services.stopped_copy"})


def _is_explained(node: NodeFitness) -> bool:
    """Return whether the node's problem is a warning that has a rule of its own."""
    kinds = {warning.kind for warning in _open_warnings(node)} & _EXPLAINING
    return any(condition.is_problem and condition.kind in kinds for condition in node.conditions)


def running(overview: Overview) -> list[Finding]:
    """Check that every service is running, except those that an administrator has stopped."""
    services = overview.services
    named = [f"{each.name} {each.state}{f' on {each.node}' if each.node else ''}" for each in services[:NAMED_MAX]]
    more = _and_more(len(services))
    by_name = {service.name: service for service in services}
    failures = [_down(each, by_name) for each in services if is_down(each)]
    failures += [fault for each in services for node in each.nodes for fault in _harms(each, node)]
    failures += [fault for each in services for fault in _path_faults(each, "services")]
    failures += [fault for service in services for fault in _copies(service)]
    return failures or _all_warnings(overview, _DOUBTS) or [passed(", ".join(named) + more)]


def work(overview: Overview) -> list[Finding]:
    """Check that the running services do the work that their units' states do not show."""
    return _all_warnings(overview, _WORK) or [
        passed("no job has failed, no mount is nearly full, and no program has lost its shared files")
    ]


def _all_warnings(overview: Overview, codes: Mapping[str, str]) -> list[Finding]:
    findings: list[Finding] = []
    for service in overview.services:
        for node in service.nodes:
            findings += _warnings(service, node, codes)
    return findings


def failover(overview: Overview) -> list[Finding]:
    """Check that each running highly available service could fail over to another node."""
    risks = [found("service_failover.invalid", path=path, error=error) for path, error in overview.invalid.items()]
    risks += [found("service_failover.settings", service=one.name, text=one.text) for one in overview.faulty_settings]
    broken = (one for one in overview.fence_devices if one.problem)
    risks += [found("service_failover.fence_device", (one.nodeid,), text=one.problem, id=one.nodeid) for one in broken]
    risks += map(_overcommitted, overview.overcommitted)
    # Also during maintenance, in which an upgrade takes place.
    risks += [finding for service in overview.services for finding in _unfenced(service)]
    if overview.maintenance:
        return [*risks, found("service_failover.maintenance")]
    stopped = {service.name for service in overview.services if service.state == State.STOPPED}
    risks += [
        replace(each, service=service.name)
        for service in overview.services
        for each in _risks(service, overview, stopped)
    ]
    risks += _memory(overview)
    return risks or [passed("nothing prevents the failover of a running service")]


def _unfenced(service: ServiceStatus) -> Iterator[Finding]:
    """Yield the units that prevent an automatic takeover, each once for all nodes."""
    definition = service.definition
    # A service that is confined to one node is not meant to fail over.
    if definition is None or not definition.started or len(definition.allow or service.nodes) < 2:
        return
    nodeids: dict[str, list[int]] = {}
    for node in service.nodes:
        for warning in _open_warnings(node):
            if warning.kind == UNFENCED:
                nodeids.setdefault(warning.text, []).append(node.nodeid)
    for text, alike in nodeids.items():
        yield found("service_failover.unfenced", tuple(alike), (), service.name, text=text)


def _overcommitted(short: Overcommitment) -> Finding:
    """Name a node that lacks memory now, and the cure."""
    if not short.relief:
        cure = found("step.add_memory")
    elif len(short.relief) == 1:
        cure = found("step.relieve", service=short.relief[0].name, to=short.relief[0].nodeid)
    else:
        names = [move.name for move in short.relief]
        cure = found("step.rebalance", what=", ".join(names[:NAMED_MAX]) + _and_more(len(names)))
    return found(
        "service_failover.overcommitted",
        (short.nodeid,),
        missing=format_mib(short.missing_mib),
        needed=format_mib(short.needed_mib),
        capacity=format_mib(short.capacity_mib),
        cure=cure,
    )


def _memory(overview: Overview) -> Iterator[Finding]:
    """Yield the worst shortage. In a full cluster, every node has one."""
    shortages = overview.memory_shortages
    if not shortages:
        return
    worst = max(shortages, key=lambda shortage: shortage.missing_mib)
    names = ", ".join(worst.services[:NAMED_MAX]) + _and_more(len(worst.services))
    others = f" (the worst of {len(shortages)} such nodes)" if len(shortages) > 1 else ""
    missing = format_mib(worst.missing_mib)
    yield found("service_failover.memory", (worst.nodeid,), missing=missing, what=names, others=others)


def failover_and_disks(state: Measured) -> list[Finding]:
    """Check `failover`, and add what no runner reports: this host's outdated disks."""
    results = of_services(failover)(state)
    faults = [found("service_failover.outdated", (state.status.nodeid,), what=disk) for disk in state.outdated_disks]
    return faults + [result for result in results if result.failed or not faults]


def _risks(service: ServiceStatus, overview: Overview, all_stopped: set[str]) -> Iterator[Finding]:
    if service.definition is not None and service.definition.maintenance:
        yield found("service_failover.unmanaged")
    for node in service.nodes:
        yield from _warnings(service, node, {UNOBSERVED: "service_failover.unobserved"})
    if service.definition is None or service.definition.maintenance or service.state != State.RUNNING:
        # The data are on one disk, whether or not they are in use.
        for node in service.nodes:
            yield from _warnings(service, node, {REPLICATION: _LACKS[REPLICATION]})
        return
    stopped = sorted(all_stopped.intersection(service.definition.after))
    yield from (found("service_failover.needs", needed=name) for name in stopped)
    allow = service.definition.allow
    allowed = [node for node in service.nodes if not allow or node.nodeid in allow]
    usable = [node for node in allowed if node.nodeid not in (*overview.drained, *service.failing_disks)]
    unfit = [node for node in usable if node.problem and not (node.check_fails or node.has_copy or _is_explained(node))]
    for problem in dict.fromkeys(node.problem for node in unfit):
        same = [node for node in usable if node.problem == problem]
        obstacles = marked_texts((node, problem) for node in same)
        yield found("service_failover.obstacle", obstacles=obstacles, involves=tuple(node.nodeid for node in same))
    for node in usable:
        if node.failures and (not node.problem or _is_explained(node)):
            yield found("service_failover.failed", node=node.name, failure=node.last_failure)
        yield from _warnings(service, node, _LACKS)
    yield from _path_faults(service, "service_failover")
    if warnings := marked_texts((node, _other_warnings(node)) for node in usable if node.conditions):
        yield found("service_failover.warning", warnings=warnings)
    # `_unfenced` has said so already.
    if service.lack == "safety" and any(service.nodeid in finding.nodes for finding in _unfenced(service)):
        return
    # A service that is confined to one node is not meant to fail over.
    if service.failing_disks:
        yield found("service_failover.disks", service.failing_disks)
    elif service.no_takeover and len(allow or allowed) > 1 and not (stopped and service.lack == "service"):
        code = "service_failover.removed" if len(allowed) == 1 else _NO_TAKEOVER.get(service.lack)
        standbys = tuple(node.nodeid for node in usable if node.nodeid != service.nodeid)
        involves = (standbys or (service.nodeid,)) if service.lack == "node" else ()
        yield found(code or "service_failover.no_takeover", reason=service.no_takeover, involves=involves)


def unreachable_ports(text: str) -> list[int] | None:
    """Return the ports that a runner's warning `unreachable` names."""
    ports = re.search(r"TCP port (\d{1,5}(?:, \d{1,5})*)", text)
    return [int(port) for port in ports[1].split(", ")] if ports else None
