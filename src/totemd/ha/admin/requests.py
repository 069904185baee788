"""Builds requests to the runners, and tells whether one is possible, pending or done. No IO."""

from typing import Final

from totemd.client.errors import Refused
from totemd.ha.admin.access import Writes
from totemd.ha.admin.moves import is_refused, save_advice
from totemd.ha.admin.order import holdup
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.paths import DEFINITIONS, LOGS, OWNERS
from totemd.ha.status import ServiceStatus, View, failure_logs, problems
from totemd.ids import NodeId
from totemd.naming import abbreviated
from totemd.ownership.migration import Manner
from totemd.ownership.states import State
from totemd.record import replace

_STATES_NEEDING_REPAIR: Final = (State.BLOCKED, State.LOST, State.INVALID)
"""The error states in which a highly available service stays until an administrator repairs it."""


def find_service(view: View, name: str) -> ServiceStatus:
    """Return the state of a service. Raise Refused, listing all services, if there is none of that name."""
    if name not in view.names:
        raise Refused("not_found", f"there is no service {name!r}; known services: {abbreviated(view.names) or 'none'}")
    return view.service(name)


def summary(service: ServiceStatus) -> str:
    """Return a service's state and its reason as one line."""
    where = (
        f" on {service.node}"
        if service.node and service.state in (State.RUNNING, State.STARTING, State.STOPPING)
        else ""
    )
    verb = {State.FAILED: "has", State.UNKNOWN: "is in state"}.get(State(service.state), "is")
    return f"{service.name} {verb} {service.state}{where}: {service.reason}"


def changeable(view: View, name: str, despite: State | None = None) -> Definition:
    """Check that the highly available service `name` may be changed, and return its definition.

    Raise Refused if the service does not exist, or is in one of these states:

    - "blocked": it failed to stop.
    - "lost": its node is gone, and automatic failover is not safe.
    - "invalid": its definition cannot be used.

    Pass "blocked" or "lost" as `despite` to allow that state.
    """
    service = find_service(view, name)
    if service.definition is None or (service.state in _STATES_NEEDING_REPAIR and service.state != despite):
        raise Refused("failed", summary(service))
    return service.definition


def request(
    view: View,
    name: str,
    definition: Definition,
    target: NodeId = 0,
    *,
    restarts: bool = False,
    manner: Manner = Manner.ANY,
) -> Writes:
    """Build the file update that stores a service's `definition` and asks the nodes to act on it.

    The nodes then reset the service's failure counts. If `target` is given, they also move the service to that node.
    """
    found, stored = view.snapshot.owners.get(name), view.snapshot.definitions.get(name)
    new = definition.requested(stored, found.request if found else 0, target, restarts=restarts, manner=manner)
    return {f"{DEFINITIONS}/{name}": new}


def stop_request(view: View, name: str) -> Writes:
    """Return the write that stops a service until it is started again."""
    tolerated = State.LOST
    is_blocked = find_service(view, name).state == State.BLOCKED
    if is_blocked and view.placement(name).standing.has_never_run:
        # Otherwise each cleanup would lead to the next start, which blocks again.
        tolerated = State.BLOCKED
    definition = changeable(view, name, despite=tolerated)
    stopped = replace(definition, started=False, started_since=0, stopped_for_handover=False)
    return {f"{DEFINITIONS}/{name}": stopped} if definition.started or definition.stopped_for_handover else {}


def is_at_rest(view: View, name: str) -> bool:
    """Return whether an administrator has stopped a service, and that stop is complete."""
    is_stopped = view.service(name).state == State.STOPPED and not view.held(name)
    return is_stopped and not why_pending(name, 0, view)


def removal(view: View, name: str) -> Writes:
    """Return the writes that delete a service. Raise Refused if a node has it."""
    if view.held(name):
        raise Refused("invalid", f"only a stopped service can be removed, but {summary(view.service(name))}")
    return deletions(view, name)


def deletions(view: View, name: str) -> Writes:
    """Like `removal`, without the check."""
    paths = view.snapshot.versions.keys() & {f"{DEFINITIONS}/{name}", f"{OWNERS}/{name}"}
    return {**dict.fromkeys(paths), **log_removals(view, name)}


def check_movable(view: View, name: str) -> None:
    """Raise Refused if a possible copy would keep every other node from taking the service (OWN-33)."""
    if view.placement(name).sightings.unobserved or view.unguarded(view.placement(name)):
        raise Refused("invalid", f"{name} cannot move while {view.why_held_back(name)}")


def successor(view: View, name: str) -> NodeId:
    """Return the best node to move service `name` to. Raise Refused if no other node can run it."""
    check_movable(view, name)
    # The last resorts count too, because a forecast may be wrong (OWN-32).
    if destination := view.destinations([name]).get(name):
        return destination.nodeid
    raise nowhere_to_go(view, name)


def nowhere_to_go(view: View, name: str) -> Refused:
    """Return the error for a service that no other node can run."""
    service = view.service(name)
    causes = problems(service.nodes) or "the cluster has only one node"
    if any(node.check_fails for node in service.nodes):
        causes += "; first make the followed check pass on another node"
    return Refused(
        "invalid", f"no other node can run {name} ({causes}); to stop it instead: totemctl service stop {name}"
    )


def obstacle(service: ServiceStatus, nodeid: NodeId) -> str:
    """Return "NODE: REASON" for an error message that explains why a service is not running on that node."""
    for node in service.nodes:
        if node.nodeid == nodeid:
            hint = f"; `totemctl service start {service.name}` resets the failure counts" if node.failures else ""
            return f"{node.name}: {node.problem or 'it did not take the service over'}{hint}"
    return f"node {nodeid}: it is not known whether that node can run the service"


def why_pending(name: str, written: int, view: View) -> str:
    """Return why service `name` has not reached its requested state (running or stopped); "" once it has.

    `written` is the replicated file system's version just after the request was stored.
    """
    definition, service, found = changeable(view, name), view.service(name), view.held(name)
    if not definition.started:
        if service.state != State.STOPPED:
            return summary(service)
        # MIG-5: the guest may yet resume in order to shut down, and so write to its disks.
        has_receiver = any(report.has_receiver for report in view.placement(name).sightings.fitness.values())
        return f"waiting for the live move of {name} to end" if has_receiver else ""
    if any(node.failures and view.snapshot.report_versions[node.nodeid] < written for node in service.nodes):
        return f"waiting for the nodes to reset the failure counts of {name}"
    if view.awaits_check(name) or (service.waits_for and holdup(view, definition)):
        return ""
    if service.state == State.FAILED:
        raise failure(service)
    if service.migration and service.migration.is_under_way and service.state == State.RUNNING:
        return f"{name} to {view.label(service.migration.target)}: {service.migration.progress.describe()}"
    if found is None or service.state != State.RUNNING or found.awaits_job:
        return summary(service)
    placement, owner = view.placement(name), found.owner.nodeid
    done = found.request == definition.request and owner in placement.sightings.fitness
    if done and placement.eligibility.ban(owner):
        if is_refused(view, name):
            raise failure(service, f"; `totemctl service move {name}` tries again{save_advice(view, name)}")
        done = False
    # Until the owner has given up the addresses, a check that fails there has not had its effect.
    done = done and not placement.sightings.fitness[owner].check_fails
    return "" if done else f"waiting for {service.node} to act on the request for service {name}"


def failure(service: ServiceStatus, remark: str = "") -> Refused:
    """Return the error for a service that did not start, with the logs of its failures."""
    return Refused("failed", "\n".join([summary(service) + remark, *failure_logs(service.nodes)]))


def log_removals(view: View, name: str) -> Writes:
    """Return the writes that delete the failure logs of the service `name`."""
    return dict.fromkeys(path for path in view.snapshot.versions if path.startswith(f"{LOGS}/{name}."))
