"""`totemctl why`: explain what is wrong with the cluster and how to fix it or, if it is healthy, what changed last."""

from argparse import Namespace
from collections.abc import Mapping

from totemd.admin.monitoring.state import measured
from totemd.client.errors import CannotConnect
from totemd.diagnosis.finding import Finding, found
from totemd.diagnosis.health.registry import diagnose, evaluate
from totemd.diagnosis.names import names_of
from totemd.presentation.findings import explanation_lines, explanations
from totemd.presentation.render import jsonable
from totemd.presentation.terminal.command import connect, print_json
from totemd.presentation.terminal.command_line import EXIT_ERROR, EXIT_OK


def why(arguments: Namespace) -> int:
    """Run `totemctl why`."""
    findings, names = _diagnose(arguments)
    if arguments.json:
        first, *others = jsonable(explanations(findings))
        print_json({**first, "others": others})
    else:
        print("\n".join(explanation_lines(findings, names)))
    return EXIT_OK if names else EXIT_ERROR


def reason(arguments: Namespace) -> list[dict[str, object]]:
    """Return the diagnosis of `totemctl why` as a list of JSON objects, most important first."""
    return [*map(jsonable, explanations(_diagnose(arguments)[0]))]


def _diagnose(arguments: Namespace) -> tuple[tuple[Finding, ...], Mapping[int, str]]:
    """Return the findings, and the names of the nodes. Without a daemon, there are no names."""
    try:
        with connect(arguments) as client:
            state = measured(client, arguments.socket)
        return diagnose(state, evaluate(state)), names_of(state.nodes)
    except CannotConnect as error:
        if isinstance(error.__context__, PermissionError):
            # The daemon may well be running; this user just has no access to it.
            raise
        if isinstance(error.__context__, TimeoutError):
            return (found("hang.local"),), {}
        # Imported here, because the command must start quickly if the daemon runs.
        from totemd.diagnosis.startup import why_not_running

        return (why_not_running(error, arguments.config, arguments.state_dir),), {}
