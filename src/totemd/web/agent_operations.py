"""The operations that the web server can ask of `totemctl web login --act`. It chooses no argument but a node id."""

from typing import Any, Final

from totemd.admin.configuration.proposals import Change
from totemd.admin.configuration.versions import roll_back_configuration, rotate_key
from totemd.admin.errors import CommandError
from totemd.admin.monitoring.doctor import DoctorReport, run_network_test
from totemd.admin.monitoring.report import Report, download_report
from totemd.admin.monitoring.state import diagnosed
from totemd.admin.nodes import daemons, nodelist, tickets
from totemd.admin.operation import Operation
from totemd.admin.session import Session
from totemd.diagnosis.doctor.report import PROBLEM, summary
from totemd.diagnosis.names import names_of
from totemd.host.configuration import DEFAULT_FILE
from totemd.presentation import outcomes, report
from totemd.presentation.render import pending_restart_lines

OPERATIONS: Final[dict[str, tuple[Operation[..., Any], dict[str, object]]]] = {
    "totemctl cluster invite": (tickets.invite, {}),
    "totemctl report": (download_report, {}),
    "totemctl cluster rotate-key": (rotate_key, {}),
    "totemctl reload": (daemons.reload, {}),
    "totemctl cluster config rollback": (roll_back_configuration, {"version": None}),
    "totemctl doctor": (run_network_test, {}),
    "totemctl node kill NODE": (daemons.kill_node, {"reason": "totemctl node kill"}),
    "totemctl node readmit NODE": (daemons.readmit_node, {}),
    "totemctl node remove NODE": (nodelist.remove_node, {}),
    "totemctl node shutdown": (daemons.shut_down, {}),
    "totemctl node pause 15": (daemons.pause, {"seconds": 15}),
    "totemctl cluster leave": (nodelist.leave, {}),
}
"""Each request's operation and fixed arguments. NODE stands for a node id."""

SENT_AS: Final = {
    "totemctl doctor": "totemctl cluster doctor",
    "totemctl node kill NODE": "totemctl kill NODE",
    "totemctl node readmit NODE": "totemctl cluster readmit NODE",
    "totemctl node remove NODE": "totemctl cluster remove NODE",
    "totemctl node shutdown": "totemctl shutdown",
    "totemctl node pause 15": "totemctl pause 15",
}
"""The names by which the server and the agent of release 0.6 know some of the requests."""

CONFIGURATION_CHANGES: Final = (rotate_key, roll_back_configuration, nodelist.remove_node, nodelist.leave)


def perform(session: Session, command: str, nodeid: object) -> str:
    """Run one of OPERATIONS, and return its result as text. Raise CommandError if it succeeded only in part."""
    operation, fixed = OPERATIONS[command]
    result = operation(session, **fixed, **({"node": str(nodeid)} if "NODE" in command else {}))
    is_complete = True
    match result:
        case tickets.NewTicket():
            lines = [outcomes.invitation(result)]
        case nodelist.Departure():
            lines, is_complete = [outcomes.departure(result)], result.ended
        case nodelist.Removal():
            lines = [outcomes.removal(result)]
        case Change(confirmed=False):
            raise CommandError(f"Version {result.version} is not confirmed.", "no_quorum")
        case Change():
            lines = [outcomes.CONFIRMED if result.changed else f"Version {result.version}."]
            lines += [outcomes.restart_notice(result.after_restart)] if result.after_restart else []
        case daemons.Reloaded():
            names = names_of(session.daemon.nodes())
            waiting = list(pending_restart_lines(session.daemon.status().configuration))
            lines = [outcomes.reload(result, waiting, names), *outcomes.reload_refusals(result, names)]
            is_complete = not result.refused
        case DoctorReport():
            lines = [*map(str, result.findings), summary(result.findings)]
            is_complete = all(line.verdict != PROBLEM for line in result.findings)
        case Report():
            path, _ = report.save(result, diagnosed(session.socket, DEFAULT_FILE, None)[0])
            lines = [report.saved_text(path)]
        case _:
            lines = [str(result)]
    if not is_complete:
        raise CommandError("\n".join(lines))
    return "\n".join(lines)
