"""The list of all health checks, with functions that run them and derive the overall health and a diagnosis."""

from collections.abc import Callable, Sequence
from enum import IntEnum
from typing import Final

from totemd.client.records import HistoryEvent, Node, Status
from totemd.diagnosis.explanation import (
    Explanation,
    current_problems,
    explain,
    host_stalls,
    is_measured,
    problems_by_area,
    ruled_out_for,
)
from totemd.diagnosis.health import checks, file_checks, service_checks
from totemd.diagnosis.health.file_checks import of_store
from totemd.diagnosis.health.model import Measured, Observation, Outcome, Result, Severity
from totemd.diagnosis.health.service_checks import of_services
from totemd.record import record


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
    condition: Callable[[Measured], Observation | list[Observation]]

    def result(self, observation: Observation) -> Result:
        """Return a `Result` that combines the outcome `observation` with this health check's id and severity."""
        return Result(self.id, self.severity, f"health.md#{self.id}", observation)


def _failure(problem: Explanation) -> Observation:
    return Observation(Outcome.FAILED, problem.sentence, problem.remedy, problem.nodes, problem)


def _quorum(state: Measured) -> Observation:
    status = state.status
    if not status.quorate:
        return _failure(current_problems(status, state.nodes, state.events, state.time)[0])
    if status.provider is None:
        return Observation(Outcome.NOT_APPLICABLE, "no quorum provider is configured")
    return Observation(Outcome.PASSED, f"quorate with {status.votes.total} of {status.votes.expected} votes")


def _ring_progress(state: Measured) -> Observation:
    seen = checks.ring_progress(state)
    if seen.outcome is not Outcome.FAILED:
        return seen
    ruled_out = ruled_out_for(state.status)
    return _failure(Explanation("ring_progress", seen.evidence, seen.advice, "", seen.nodes, (), "unknown", ruled_out))


def _area_check(area: str, passed: str) -> Check:
    """Build a health check that reports the problems that `totemctl why` finds in one `area`, such as "links".

    Each problem is a separate failure. `passed` is the text to show if there are none.
    """

    def condition(state: Measured) -> list[Observation]:
        problems = problems_by_area(state.status, state.nodes, state.events, state.time)[area]
        return [*map(_failure, problems)] or [Observation(Outcome.PASSED, passed)]

    return Check(area, Severity.WARNING, condition)


DAEMON: Final = Check("daemon", Severity.CRITICAL, lambda _: Observation(Outcome.PASSED, "the daemon answers"))
SERVICES: Final = Check("services", Severity.CRITICAL, of_services(service_checks.running))
FAILOVER: Final = Check("service_failover", Severity.WARNING, of_services(service_checks.failover))

CHECKS: Final = (
    DAEMON,
    Check("quorum", Severity.CRITICAL, _quorum),
    Check("ring_progress", Severity.CRITICAL, _ring_progress),
    Check("files_store", Severity.CRITICAL, lambda state: state.store_reply),
    Check("files_writable", Severity.CRITICAL, file_checks.writable),
    SERVICES,
    _area_check("members", "all nodes are in the ring"),
    _area_check("state_disk", "no daemon reports a disk error"),
    _area_check("configuration_file", "no node has rejected its configuration file"),
    _area_check("links", "no link is reported down or lossy"),
    _area_check("daemon_warnings", "the daemon reports no miscellaneous warnings"),
    _area_check("ring_stability", "no repeated crashes, and no unexplained token loss"),
    Check("quorum_device", Severity.WARNING, checks.quorum_device),
    Check("witness", Severity.WARNING, checks.witness),
    Check("quorum_margin", Severity.WARNING, checks.quorum_margin),
    Check("files_disk", Severity.WARNING, of_store(file_checks.disks)),
    Check("files_replicas", Severity.WARNING, of_store(file_checks.replicas)),
    Check("files_space", Severity.WARNING, of_store(file_checks.space)),
    FAILOVER,
    Check("slow_clients", Severity.WARNING, checks.slow_clients),
    Check("clock_skew", Severity.WARNING, checks.clock_skew),
    Check("versions", Severity.WARNING, checks.versions),
)
"""All checks, the most important first."""


def evaluate(state: Measured) -> tuple[Result, ...]:
    """Run all health checks on the collected `state`. Each check contributes at least one result."""
    results: list[Result] = []
    for check in CHECKS:
        found = check.condition(state)
        results += map(check.result, found if isinstance(found, list) else [found])
    return tuple(results)


def without_probes(
    status: Status, nodes: Sequence[Node], events: Sequence[HistoryEvent], now: float
) -> tuple[Result, ...]:
    """Run the health checks on the daemon's status, node list and history alone.

    Checks that need a test of message delivery or data from totemd-files are reported as unknown.
    """
    unknown = Observation(Outcome.UNKNOWN, "not measured")
    return evaluate(Measured(now, status, tuple(nodes), tuple(events), unknown, unknown))


def without_daemon(reason: Observation) -> tuple[Result, ...]:
    """Return the health check results to report when the daemon is unreachable.

    The check named "daemon" gets the outcome `reason`. All other checks are reported as unknown.
    """
    unknown = Observation(Outcome.UNKNOWN, "the daemon's status is unavailable")
    return tuple(check.result(reason if check is DAEMON else unknown) for check in CHECKS)


def concerns(results: Sequence[Result]) -> list[Result]:
    """Return the results of the failed health checks, with likely causes before their symptoms.

    If none failed, return the results of the checks that could not be evaluated.
    """
    failed = [each for each in results if each.observation.outcome is Outcome.FAILED]
    failed.sort(key=_rank)
    if failed and failed[0].id == "files_writable" and not failed[0].observation.nodes:
        # A slow disk explains stalled writes that nothing else does.
        failed.sort(key=lambda each: each.id != "files_disk")
    return failed or [each for each in results if each.observation.outcome is Outcome.UNKNOWN]


def _rank(result: Result) -> tuple[bool, bool, bool]:
    # The explanation of lost quorum names its cause. A stalled ring and read-only files are often just symptoms.
    found = result.observation.explanation
    is_cause = found is not None and (result.id == "members" or is_measured(found))
    # A node that left cleanly does not disturb the others, so any fault matters more.
    return result.id != "quorum", not is_cause, found is not None and found.cause == "left"


def verdict(results: Sequence[Result]) -> Verdict:
    """Return the overall health, which is OK only if every applicable check passed."""
    found = concerns(results)
    if not found:
        return Verdict.OK
    if found[0].observation.outcome is Outcome.UNKNOWN:
        return Verdict.UNKNOWN
    return Verdict.CRITICAL if any(each.severity is Severity.CRITICAL for each in found) else Verdict.WARNING


def is_ready(results: Sequence[Result]) -> bool:
    """Return whether this node is ready to serve clients, meaning that its critical health checks have passed.

    The check of the highly available services is ignored. Otherwise, one failed service would take every node out of a
    load balancer.
    """
    return not concerns([each for each in results if each.severity is Severity.CRITICAL and each.id != SERVICES.id])


def diagnose(state: Measured, results: Sequence[Result]) -> tuple[Explanation, ...]:
    """Convert health check results to the explanations that `totemctl why` prints, the most important first.

    If no check failed, the first explanation describes the most recent change in the cluster.
    """
    ordered = concerns(results)
    found = [explanation_of(each) for each in ordered]
    if verdict(results) in (Verdict.OK, Verdict.UNKNOWN):
        return (*explain(state.status, state.nodes, state.events, state.time, all_checked=not found), *found)
    # The explanation of lost quorum includes the problems that caused it, separated by semicolons.
    first, *others = found
    others = [each for each in others if f"{each.sentence};" not in f"{first.sentence};"]
    return (first, *others, *host_stalls(state.events, state.time))


def explanation_of(result: Result) -> Explanation:
    """Return the explanation that `totemctl why` prints for a health check that failed or could not be evaluated."""
    seen = result.observation
    if seen.outcome is Outcome.UNKNOWN:
        return Explanation("unknown", f"check {result.id} could not be evaluated: {seen.evidence}", seen.advice)
    return seen.explanation or Explanation(result.id, seen.evidence, seen.advice, "", seen.nodes)
