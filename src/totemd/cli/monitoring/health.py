"""`totemctl health`: run all health checks, and report the verdict as a monitoring plugin does."""

from argparse import Namespace

from totemd.admin.monitoring.state import measured
from totemd.client import blocking
from totemd.client.errors import CannotConnect, ConnectionLost, TotemdClientError
from totemd.diagnosis.explanation import grouped, is_consequence
from totemd.diagnosis.finding import Finding, found
from totemd.diagnosis.health.measure import CLIENT_NAME
from totemd.diagnosis.health.registry import evaluate, in_order, verdict, without_daemon
from totemd.diagnosis.names import names_of
from totemd.errors import printable
from totemd.naming import named
from totemd.presentation.findings import check_reports, health_report, health_summary
from totemd.presentation.terminal.command import print_json
lazy from totemd.diagnosis.startup import cannot_start


def health(arguments: Namespace) -> int:
    """Run `totemctl health`."""
    results, names = _results(arguments)
    overall = verdict(results)
    if arguments.json:
        print_json(health_report(results))
        return overall.value
    shown = in_order(results)
    if not arguments.all:
        shown = grouped(shown)
    lines = [f"{overall.name}: {named(health_summary(results), names)}"]
    for result, check in zip(shown, check_reports(shown), strict=True):
        word = check.severity.upper() if result.failed else check.result.replace("_", " ")
        lines.append(f"{word:<15} {check.id:<19} {named(check.evidence, names)}")
        if is_consequence(result):
            lines.append(f"{'':<35} Follows from: {check.caused_by}")
        if check.advice:
            lines.append(f"{'':<35} To do: {named(check.advice, names)}")
    # In the output of a monitoring plugin, "|" starts the performance data.
    print("\n".join(map(printable, lines)).replace("|", "/"))
    return overall.value


def _results(arguments: Namespace) -> tuple[tuple[Finding, ...], dict[int, str]]:
    try:
        with blocking.connect(arguments.socket, name=CLIENT_NAME, timeout_s=arguments.timeout) as client:
            state = measured(client, arguments.socket, arguments.timeout)
            return evaluate(state), names_of(state.nodes)
    except TotemdClientError as error:
        if not isinstance(error, CannotConnect | ConnectionLost) or isinstance(error.__context__, PermissionError):
            return without_daemon(found("unknown.access", text=str(error))), {}
        return without_daemon(cannot_start(arguments.socket) or found("daemon", error=str(error))), {}
