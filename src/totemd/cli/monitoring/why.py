"""`totemctl why`: explain what is wrong with the cluster and how to fix it or, if it is healthy, what changed last."""

from argparse import Namespace
from collections.abc import Collection
from contextlib import suppress

from totemd.admin.monitoring.state import diagnosed
from totemd.diagnosis.explanation import grouped
from totemd.errors import TotemdError
from totemd.presentation.findings import explanation_lines, explanations
from totemd.presentation.render import jsonable
from totemd.presentation.terminal.command import print_json
from totemd.presentation.terminal.command_line import EXIT_ERROR, EXIT_OK
lazy from totemd.ha.status import failure_logs
lazy from totemd.presentation.terminal.operations import local_session


def why(arguments: Namespace) -> int:
    """Run `totemctl why`."""
    findings, names = diagnosed(arguments.socket, arguments.config, arguments.state_dir)
    if arguments.json:
        first, *others = jsonable(explanations(findings))
        print_json({**first, "others": others})
    else:
        print("\n".join(explanation_lines(findings, names)))
        if services := {finding.service for finding in grouped(findings) if finding.service}:
            with suppress(TotemdError):
                _print_failure_logs(arguments, services)
    return EXIT_OK if names else EXIT_ERROR


def _print_failure_logs(arguments: Namespace, names: Collection[str]) -> None:
    """Print the logs that this user may read. They are not in the findings, which alerts send to others."""
    with local_session(arguments) as session:
        view = session.services.view()
    for name in view.names:
        if name in names and (lines := failure_logs(view.service(name).nodes)):
            print("\n  ".join([f"\nService {name}:", *lines]))
