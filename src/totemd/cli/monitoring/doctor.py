"""`totemctl doctor`: check that this node and the network to the other nodes are fit for a cluster."""

from argparse import Namespace
from contextlib import suppress

from totemd.admin.configuration.links import by_number
from totemd.admin.monitoring.doctor import HostOptions, run_network_test
from totemd.client.errors import TotemdClientError
from totemd.diagnosis.doctor.report import PROBLEM, summary
from totemd.host.core_files import disable_core_dumps
from totemd.presentation.terminal.command import print_json
from totemd.presentation.terminal.command_line import EXIT_ERROR, EXIT_OK
from totemd.presentation.terminal.operations import local_session


def doctor(arguments: Namespace) -> int:
    """Run `totemctl doctor`."""
    disable_core_dumps()
    host = HostOptions(arguments.config, arguments.state_dir, arguments.keyfile, arguments.node)
    with local_session(arguments) as session:
        lines = run_network_test(
            session, arguments.seconds, arguments.port, host, lambda line: arguments.json or print(line, flush=True)
        ).findings
        if arguments.json:
            # The key has the format of `cluster link --json`. It is absent if no daemon reports links.
            links = {}
            with suppress(TotemdClientError):
                if networks := by_number((node, link) for node in session.daemon.nodes() for link in node.links):
                    links["links"] = networks
            print_json({"findings": lines, **links})
        else:
            print(summary(lines))
    return EXIT_ERROR if any(line.verdict == PROBLEM for line in lines) else EXIT_OK
