"""`totemctl health`: run all health checks, and report the verdict as a monitoring plugin does."""

from argparse import Namespace

from totemd.cli.command import print_json
from totemd.cli.monitoring.health_state import measured
from totemd.cli.monitoring.why import EVENTS, advice_for_unit
from totemd.client import blocking
from totemd.client.errors import CannotConnect, ConnectionLost, TotemdClientError
from totemd.diagnosis.health.measure import CLIENT_NAME
from totemd.diagnosis.health.model import Observation, Outcome, Result
from totemd.diagnosis.health.registry import concerns, evaluate, verdict, without_daemon
from totemd.errors import printable


def health(arguments: Namespace) -> int:
    """Run `totemctl health`."""
    results = _results(arguments)
    overall, found = verdict(results), concerns(results)
    summary = found[0].observation.evidence if found else "all applicable checks passed"
    if arguments.json:
        print_json({"verdict": overall.name.lower(), "summary": summary, "checks": [*map(_facts, results)]})
        return overall.value
    lines = [f"{overall.name}: {summary}"]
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
        outcome = Outcome.FAILED if down else Outcome.UNKNOWN
        return without_daemon(Observation(outcome, str(error), "run totemctl why as root"))


def _facts(result: Result) -> dict[str, object]:
    seen = result.observation
    return {
        "id": result.id,
        "result": seen.outcome.value,
        "severity": result.severity.value,
        "subject": result.subject,
        "nodes": seen.nodes,
        "evidence": seen.evidence,
        "advice": advice_for_unit(seen.advice),
        "cause": seen.explanation and (seen.explanation.root_cause or seen.explanation.cause),
        "manual": result.manual,
    }
