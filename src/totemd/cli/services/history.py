"""`totemctl service history`: who has changed the services, and when they have started, stopped and failed."""

from argparse import Namespace

from totemd.admin.monitoring.state import EVENTS
from totemd.client.records import HistoryEvent
from totemd.diagnosis.changes import changed_services, is_about_services
from totemd.diagnosis.names import names_of
from totemd.errors import printable
from totemd.presentation.events import line
from totemd.presentation.terminal.command import connect, print_json
from totemd.services.history.event import CHANGE_KINDS, SERVICE_KINDS


def history(arguments: Namespace) -> int:
    """Run `totemctl service history`. The name is not looked up, because a removed service has a history too."""
    name = arguments.name
    since = None if arguments.since is None else arguments.since / 10**9
    with connect(arguments) as client:
        names = names_of(client.nodes())
        found = client.history(since, kinds=(*CHANGE_KINDS, *SERVICE_KINDS), limit=EVENTS)
    events = [event for event in found if is_about_services(event, name)]
    if arguments.json:
        print_json({"events": events})
        return 0
    if not events:
        print(f"The history has no events of {'services' if name is None else f'a service {printable(name)}'}.")
    for event in events:
        print(line(event, names))
        if remark := _remark(event, name):
            print(f"    {remark}")
    return 0


def _remark(event: HistoryEvent, name: str | None) -> str:
    """Say what the text of a large change has had to leave out."""
    if not event.details.get("omitted"):
        return ""
    if name in changed_services(event):
        known = f"{name} is among the services. "
    elif name is not None and event.details.get("unnamed_services"):
        known = f"{name} may be among the services. "
    else:
        known = ""
    return printable(f"{known}`journalctl -u totemd-files` on that node has each change.")
