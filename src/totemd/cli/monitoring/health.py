"""`totemctl health`: run all health checks, and report the verdict as a monitoring plugin does."""

from argparse import Namespace
from collections.abc import Sequence

from totemd.admin.service_units import advice_for_unit
from totemd.cli.monitoring.health_state import measured
from totemd.cli.monitoring.start_failure import cannot_start
from totemd.cli.monitoring.why import EVENTS
from totemd.client import blocking
from totemd.client.errors import CannotConnect, ConnectionLost, TotemdClientError
from totemd.diagnosis.health.measure import CLIENT_NAME
from totemd.diagnosis.health.model import Observation, Outcome, Result
from totemd.diagnosis.health.registry import concerns, evaluate, verdict, without_daemon
from totemd.errors import printable
from totemd.ids import NodeId
from totemd.presentation.render import jsonable
from totemd.presentation.terminal.command import print_json
from totemd.record import record


@record
class CheckReport:
    """One result of a health check. `result` is passed, failed, not_applicable or unknown."""

    id: str
    result: str
    severity: str
    subject: str
    nodes: tuple[NodeId, ...]
    evidence: str
    advice: str
    cause: str | None
    manual: str


@record
class HealthReport:
    """The results of all health checks. `verdict` is ok, warning, critical or unknown."""

    verdict: str
    summary: str
    checks: tuple[CheckReport, ...]


def health(arguments: Namespace) -> int:
    """Run `totemctl health`."""
    results = _results(arguments)
    overall, report = verdict(results), health_report(results)
    if arguments.json:
        print_json(jsonable(report))
        return overall.value
    lines = [f"{overall.name}: {report.summary}"]
    for result in results:
        seen = result.observation
        word = result.severity.upper() if seen.outcome is Outcome.FAILED else seen.outcome.replace("_", " ")
        lines.append(f"{word:<15} {result.id:<19} {seen.evidence}")
        if seen.advice:
            lines.append(f"{'':<35} To do: {advice_for_unit(seen.advice)}")
    # In the output of a monitoring plugin, "|" starts the performance data.
    print("\n".join(map(printable, lines)).replace("|", "/"))
    return overall.value


def _results(arguments: Namespace) -> tuple[Result, ...]:
    try:
        with blocking.connect(arguments.socket, name=CLIENT_NAME, timeout_s=arguments.timeout) as client:
            return evaluate(measured(client, arguments, EVENTS, arguments.timeout))
    except TotemdClientError as error:
        down = isinstance(error, CannotConnect | ConnectionLost) and not isinstance(error.__context__, PermissionError)
        if down and (fault := cannot_start(arguments)) is not None:
            return without_daemon(Observation(Outcome.FAILED, fault.sentence, fault.remedy, explanation=fault))
        outcome = Outcome.FAILED if down else Outcome.UNKNOWN
        return without_daemon(Observation(outcome, str(error), "run `totemctl why` as root"))


def health_report(results: Sequence[Result]) -> HealthReport:
    """Summarize the results of the health checks for `--json` and the HTTP API."""
    found = concerns(results)
    summary = found[0].observation.evidence if found else "all applicable checks passed"
    return HealthReport(verdict(results).name.lower(), summary, tuple(map(_check_report, results)))


def _check_report(result: Result) -> CheckReport:
    seen = result.observation
    return CheckReport(
        id=result.id,
        result=seen.outcome.value,
        severity=result.severity.value,
        subject=result.subject,
        nodes=seen.nodes,
        evidence=seen.evidence,
        advice=advice_for_unit(seen.advice),
        cause=None if seen.explanation is None else seen.explanation.root_cause or seen.explanation.cause,
        manual=result.manual,
    )
