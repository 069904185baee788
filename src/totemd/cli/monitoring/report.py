"""`totemctl report`: collect diagnostic data into one archive, with secrets removed."""

from argparse import Namespace

from totemd.admin.monitoring.report import download_report
from totemd.admin.monitoring.state import diagnosed
from totemd.presentation.report import save, saved_text
from totemd.presentation.terminal.command import print_result
from totemd.presentation.terminal.operations import local_session


def report(arguments: Namespace) -> int:
    """Run `totemctl report`."""
    with local_session(arguments) as session:
        session.progress("collecting data from the daemon and this host")
        findings, _ = diagnosed(arguments.socket, arguments.config, arguments.state_dir)
        path, parts = save(download_report(session, arguments.config), findings, arguments.output)
    print_result(arguments, saved_text(path), file=str(path), parts=parts)
    return 0
