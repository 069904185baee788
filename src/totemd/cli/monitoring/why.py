"""`totemctl why`: explain what is wrong with the cluster and how to fix it or, if it is healthy, what changed last."""

from argparse import Namespace

from totemd.admin.monitoring.state import diagnosed
from totemd.presentation.findings import explanation_lines, explanations
from totemd.presentation.render import jsonable
from totemd.presentation.terminal.command import print_json
from totemd.presentation.terminal.command_line import EXIT_ERROR, EXIT_OK


def why(arguments: Namespace) -> int:
    """Run `totemctl why`."""
    findings, names = diagnosed(arguments.socket, arguments.config, arguments.state_dir)
    if arguments.json:
        first, *others = jsonable(explanations(findings))
        print_json({**first, "others": others})
    else:
        print("\n".join(explanation_lines(findings, names)))
    return EXIT_OK if names else EXIT_ERROR
