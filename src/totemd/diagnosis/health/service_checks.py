"""The health checks of the highly available services. They evaluate collected data and do no I/O."""

from collections.abc import Callable, Iterator
from typing import Final

from totemd.diagnosis.health.file_checks import without_store
from totemd.diagnosis.health.model import Measured, Observation, Outcome
from totemd.ha.admin import summary
from totemd.ha.status import Overview, ServiceStatus, problems
from totemd.record import replace

NAMED_MAX: Final = 5
"""The maximum number of services that a passed health check lists by name. The rest appear as "and N more"."""


def of_services(check: Callable[[Overview], list[Observation]]) -> Callable[[Measured], list[Observation]]:
    """Wrap a health check so that it runs only if highly available services are defined and their state is known."""

    def condition(state: Measured) -> list[Observation]:
        if state.store is None:
            return [without_store(state)]
        if state.services_error:
            return [Observation(Outcome.UNKNOWN, state.services_error)]
        if state.services is None or not state.services.services:
            return [Observation(Outcome.NOT_APPLICABLE, "no highly available service is defined")]
        found = check(state.services)
        unknown = [
            Observation(Outcome.UNKNOWN, summary(each)) for each in state.services.services if each.state == "unknown"
        ]
        return [each for each in found if each.outcome is Outcome.FAILED] + unknown[:1] or found

    return condition


def is_down(service: ServiceStatus) -> bool:
    """Return whether a highly available service is not running when it should be, or cannot be stopped."""
    if service.definition is None:
        # An owner keeps running the service with the last valid definition.
        return service.nodeid is None
    if not service.definition.started:
        return service.state in ("blocked", "lost")
    return service.state not in ("running", "unknown")


def _failure(service: ServiceStatus, text: str) -> Observation:
    advice = f"see totemctl service status {service.name}"
    return Observation(Outcome.FAILED, f"service {text}", advice, service=service.name)


def running(overview: Overview) -> list[Observation]:
    """Check that every service is running, except those that an administrator has stopped."""
    services = overview.services
    named = [f"{each.name} {each.state}{f' on {each.node}' if each.node else ''}" for each in services[:NAMED_MAX]]
    more = f" and {len(services) - NAMED_MAX} more" if len(services) > NAMED_MAX else ""
    failures = [_failure(each, summary(each)) for each in services if is_down(each)]
    return failures or [Observation(Outcome.PASSED, ", ".join(named) + more)]


def failover(overview: Overview) -> list[Observation]:
    """Check that each running highly available service could fail over to another node."""
    found = [
        Observation(Outcome.FAILED, f"the shared file {path} is invalid: {error}", "see totemctl service status")
        for path, error in overview.invalid.items()
    ]
    if overview.maintenance:
        text = "maintenance is on, so no highly available service is restarted or moved"
        return [*found, Observation(Outcome.FAILED, text, "to end maintenance, run totemctl service maintenance off")]
    for service in overview.services:
        if service.definition and service.definition.maintenance:
            text = f"service {service.name} is in maintenance, so it is not restarted or moved"
            advice = f"to end maintenance, run totemctl service maintenance off {service.name}"
            found.append(Observation(Outcome.FAILED, text, advice, service=service.name))
        elif risks := "; ".join(_risks(service, overview)):
            found.append(_failure(service, risks))
    return found or [Observation(Outcome.PASSED, "nothing prevents the failover of a running service")]


def _risks(service: ServiceStatus, overview: Overview) -> Iterator[str]:
    if service.definition is None or service.state != "running":
        return
    allow = service.definition.allow
    allowed = [node for node in service.nodes if not allow or node.nodeid in allow]
    usable = [node for node in allowed if node.nodeid not in overview.drained]
    if service.no_takeover and len(allowed) > 1:
        yield f"{service.name} has no automatic takeover because {service.no_takeover}"
    if obstacles := problems(usable):
        yield f"{service.name} cannot run on {obstacles}"
    for node in usable:
        if node.failures and not node.problem:
            yield f"{service.name} failed recently on {node.name}: {node.last_failure}"
    if warnings := problems(replace(node, problem=node.warning) for node in usable):
        yield f"{service.name} has a warning on {warnings}"
