"""The list of all health checks, with functions that run them and derive the overall health and a diagnosis."""

from collections.abc import Callable, Sequence
from enum import IntEnum
from typing import Final

from totemd.client.records import HistoryEvent, Node, Status
from totemd.diagnosis.absences import absent_nodes
from totemd.diagnosis.changes import changes_before_trouble
from totemd.diagnosis.explanation import Positions, outages_with_causes, ranked, tier_of, with_causes
from totemd.diagnosis.finding import Finding, Outcome, Severity, passed, unknown
from totemd.diagnosis.health import checks, file_checks, firewall_checks, heavy_users, host_checks, service_checks
from totemd.diagnosis.health.file_checks import of_store
from totemd.diagnosis.health.host_checks import of_hosts
from totemd.diagnosis.health.model import Measured
from totemd.diagnosis.health.service_checks import of_services
from totemd.diagnosis.incidents import host_stalls, recent_past
from totemd.diagnosis.ring import ring_problems
from totemd.record import record, replace


class Verdict(IntEnum):
    """The overall health. The values are the exit statuses of a monitoring plugin."""

    OK = 0
    WARNING = 1
    CRITICAL = 2
    UNKNOWN = 3


@record
class Check:
    """A health check. Its id must never change, because users' scripts and links to the manual contain it."""

    id: str
    severity: Severity
    condition: Callable[[Measured], Finding | list[Finding]]
    """It is not asked if `ring_problems` has a finding for this check."""

    def result(self, finding: Finding) -> Finding:
        """Return `finding` as a result of this check."""
        return replace(finding, check=self.id, severity=self.severity)


def _quorum(state: Measured) -> Finding:
    if state.status.provider is None:
        return checks.NO_PROVIDER
    return passed(f"quorate with {state.status.votes.total} of {state.status.votes.expected} votes")


def _services(state: Measured) -> list[Finding]:
    results, closed = of_services(service_checks.running)(state), firewall_checks.closed(state, "services")
    return closed + [each for each in results if each.failed or not closed]


def _ring_check(name: str, text: str) -> Check:
    return Check(name, Severity.WARNING, lambda _: passed(text))


DAEMON: Final = Check("daemon", Severity.CRITICAL, lambda _: passed("the daemon answers"))
SERVICES: Final = Check("services", Severity.CRITICAL, _services)
FAILOVER: Final = Check("service_failover", Severity.WARNING, service_checks.failover_and_disks)

CHECKS: Final = (
    DAEMON,
    Check("quorum", Severity.CRITICAL, _quorum),
    Check("ring_progress", Severity.CRITICAL, checks.ring_progress),
    Check("files_store", Severity.CRITICAL, lambda state: state.store_reply),
    Check("files_writable", Severity.CRITICAL, file_checks.writable),
    SERVICES,
    _ring_check("members", "all nodes are in the ring"),
    _ring_check("state_disk", "no daemon reports a disk error"),
    _ring_check("configuration_file", "no node has rejected its configuration file"),
    _ring_check("links", "no link is reported down or lossy"),
    _ring_check("daemon_warnings", "the daemon reports no miscellaneous warnings"),
    _ring_check("ring_stability", "no repeated crashes, and no unexplained token loss"),
    Check("restart", Severity.WARNING, of_hosts(host_checks.restart, "the files for the next start are intact")),
    Check("units", Severity.WARNING, of_hosts(host_checks.units, "no unit of totemd is frozen or down")),
    Check("host_resources", Severity.WARNING, host_checks.host_resources),
    Check("quorum_device", Severity.WARNING, checks.quorum_device),
    Check("witness", Severity.WARNING, checks.witness),
    Check("quorum_margin", Severity.WARNING, checks.quorum_margin),
    Check("files_disk", Severity.WARNING, of_store(file_checks.disks)),
    Check("files_replicas", Severity.WARNING, of_store(file_checks.replicas)),
    Check("files_mount", Severity.WARNING, host_checks.mounts),
    Check("latency", Severity.WARNING, host_checks.latency),
    Check("files_space", Severity.WARNING, of_store(file_checks.space)),
    Check("service_work", Severity.WARNING, of_services(service_checks.work)),
    FAILOVER,
    Check("files_secrets", Severity.WARNING, of_store(file_checks.secrets)),
    Check("firewall_rules", Severity.WARNING, firewall_checks.firewall),
    Check("web_certificate", Severity.WARNING, of_hosts(host_checks.certificate, "no certificate expires soon")),
    Check("web_authority", Severity.WARNING, host_checks.authority),
    Check("api_tokens", Severity.WARNING, host_checks.api_tokens),
    Check("connections", Severity.WARNING, host_checks.connections),
    Check("slow_clients", Severity.WARNING, heavy_users.slow_clients),
    Check("locks", Severity.WARNING, of_store(heavy_users.locks)),
    Check("files_wear", Severity.WARNING, of_store(heavy_users.wear)),
    Check("clock_skew", Severity.WARNING, checks.clock_skew),
    Check("versions", Severity.WARNING, checks.versions),
)
"""All checks, the most important first."""


def evaluate(state: Measured) -> tuple[Finding, ...]:
    """Run all health checks on the collected `state`. Each check contributes at least one result."""
    problems = ring_problems(state.status, state.nodes, state.events, state.time, state.host_facts)
    results: list[Finding] = []
    for check in CHECKS:
        found = [each for each in problems if each.check == check.id] or check.condition(state)
        results += map(check.result, found if isinstance(found, list) else [found])
    return tuple(with_causes(results, absent_nodes(state.status, state.nodes)))


def without_probes(
    status: Status, nodes: Sequence[Node], events: Sequence[HistoryEvent], now: float
) -> tuple[Finding, ...]:
    """Run the checks on the daemon's status, node list and history alone. Those that need more are unknown."""
    untested = unknown("not measured")
    return evaluate(Measured(now, status, tuple(nodes), tuple(events), untested, untested, hosts=None))


def without_daemon(reason: Finding) -> tuple[Finding, ...]:
    """Return the results if the daemon is unreachable: `reason` for the check "daemon", and unknown for the others."""
    others = unknown("the daemon's status is unavailable")
    return tuple(check.result(reason if check is DAEMON else others) for check in CHECKS)


def concerns(results: Sequence[Finding]) -> list[Finding]:
    """Return the problems, the most important first; if there are none, the unknown results."""
    failed = ranked(results)
    return failed or [each for each in results if each.outcome is Outcome.UNKNOWN]


def headlines(results: Sequence[Finding]) -> list[Finding]:
    """Return `concerns` as people are told them, with the known cause of an outage in the same sentence."""
    return outages_with_causes(concerns(results))


def in_order(results: Sequence[Finding]) -> list[Finding]:
    """Return all results: the failures in the order of `concerns`, and then the rest."""
    problems = ranked(results)
    places = Positions(problems)
    # A failure is unranked if the sentence of a root cause includes it.
    failed = sorted([*problems, *(each for each in results if each.failed and each not in places)], key=tier_of)
    return [*failed, *(each for each in results if not each.failed)]


def further_failures(results: Sequence[Finding]) -> list[Finding]:
    """Return the failed checks, except lost quorum and what the daemon's status already warns of."""
    return [each for each in in_order(results) if each.failed and each.check != "quorum" and not each.rule.in_status]


def verdict(results: Sequence[Finding]) -> Verdict:
    """Return the overall health, which is OK only if every applicable check passed."""
    if failed := {each.severity for each in results if each.failed}:
        return Verdict.CRITICAL if Severity.CRITICAL in failed else Verdict.WARNING
    return Verdict.UNKNOWN if any(each.outcome is Outcome.UNKNOWN for each in results) else Verdict.OK


def is_ready(results: Sequence[Finding]) -> bool:
    """Return whether this node is ready to serve clients, meaning that its critical health checks have passed.

    The check of the highly available services is ignored. Otherwise, one failed service would take every node out of a
    load balancer.
    """
    critical = [each for each in results if each.severity is Severity.CRITICAL and each.check != SERVICES.id]
    return verdict(critical) is Verdict.OK


def diagnose(state: Measured, results: Sequence[Finding]) -> tuple[Finding, ...]:
    """Return the findings of `totemctl why`, the most important first. If no check failed, that is the last change."""
    found = headlines(results)
    down = {each.service for each in results if each.failed and each.check == SERVICES.id}
    changes = changes_before_trouble(state.events, down, state.time)
    if any(each.failed for each in found):
        return (*found, *changes, *host_stalls(state.events, state.time))
    return (*recent_past(state.events, state.time, all_checked=not found), *changes, *found)
