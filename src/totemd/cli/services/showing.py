"""`totemctl service list` and `status`, and the connections that all service commands use."""

from argparse import Namespace
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from totemd.admin.session import Session
from totemd.cli.files.command import reporting_refusals
from totemd.diagnosis.names import counted
from totemd.errors import printable
from totemd.ha.admin.preview import NodePreview, warning_lines
from totemd.ha.admin.requests import find_service, summary
from totemd.ha.core.model.warning_kinds import PENDING_EDIT
from totemd.ha.settings import status_rows
from totemd.ha.status import NodeFitness, Overview, ServiceStatus, View, by_text, failure_logs
from totemd.naming import NAMES_MAX, abbreviated
from totemd.ownership.states import State
from totemd.presentation.service_timers import timer_rows
from totemd.presentation.table import Table
from totemd.presentation.terminal.command import NOT_QUORATE, print_json, print_warning
from totemd.presentation.terminal.command_line import EXIT_OK
from totemd.presentation.terminal.operations import local_session
from totemd.presentation.terminal.progress_line import progress_line

NOT_RUNNING: Final = 3
"""The exit status of `totemctl service status` for a service that is not running, as with systemctl."""

_TABLE: Final = Table({"Service": "<16", "State": "<9", "Node": "<12", "Reason": ""})


@contextmanager
def open_session(arguments: Namespace) -> Iterator[Session]:
    """Yield the session of a service command. Requests rejected inside the `with` block raise CommandError."""
    with local_session(arguments) as session, reporting_refusals(), progress_line() as show:
        if not arguments.json:
            session.on_progress = show
        yield session


def unit_lines(nodes: Iterable[NodeFitness | NodePreview]) -> list[str]:
    """Return "NODES: UNIT (ORIGIN)" for each unit that a service manages."""
    return by_text(
        (node.name, f"{unit.name} ({unit.origin})" if unit.origin else unit.name)
        for node in nodes
        for unit in node.units
    )


def list_services(arguments: Namespace) -> int:
    """Run `totemctl service list`."""
    with open_session(arguments) as session:
        view = session.services.view()
    if arguments.json:
        print_json(view.overview())
        return EXIT_OK
    rows = []
    for name in view.names:
        state, reason = view.state(name)
        rows.append(_TABLE.row(name, state.value, view.owner_name(name) or "-", printable(reason)))
    _print(view, view.overview(()), view.names, "\n".join([_TABLE.header(), *rows]))
    return EXIT_OK


def status(arguments: Namespace) -> int:
    """Run `totemctl service status`."""
    with open_session(arguments) as session:
        view = session.services.view()
        names = view.names
        good = {State.RUNNING, State.STOPPED}
        if arguments.name is not None:
            names = [find_service(view, arguments.name).name]
            good = {State.RUNNING}
    overview = view.overview(names)
    if arguments.json:
        print_json(overview)
    else:
        _print(view, overview, names, "\n\n".join(_details(view, service) for service in overview.services))
    if not view.ring.quorate:
        return NOT_QUORATE
    if any(service.definition and service.definition.stopped_for_handover for service in overview.services):
        return NOT_RUNNING
    return EXIT_OK if all(service.state in good for service in overview.services) else NOT_RUNNING


def _print(view: View, overview: Overview, names: list[str], text: str) -> None:
    print(text if names else "No services are defined. See `totemctl service add --help`.")
    if overview.maintenance:
        print("\nMaintenance is on: nothing is started, stopped or moved until `totemctl service maintenance off`.")
    definitions = view.snapshot.definitions
    frozen = [name for name in names if name in definitions and definitions[name].maintenance]
    if len(frozen) > NAMES_MAX:
        print(f"\nMaintenance is on for {abbreviated(frozen)} until `totemctl service maintenance off NAME`.")
    else:
        for name in frozen:
            print(f"\nMaintenance is on for {name} until `totemctl service maintenance off {name}`.")
    if overview.drained:
        print(f"\nDrained nodes: {view.label(*overview.drained)}")
    for path, error in overview.invalid.items():
        print_warning(f"{path} is ignored: {error}")


def _details(view: View, service: ServiceStatus) -> str:
    rows = [("Fencing token", str(service.token or ""))]
    if service.migration and not service.migration.is_under_way:
        rows.append(("Last move", service.migration.describe(view.label)))
    if definition := service.definition:
        parts, terms, times = definition.resources, definition.terms, definition.supervision
        checking = (
            f"every {times.check_interval_s:g} s, timeout {times.check_timeout_s:g} s, "
            f"fails after {counted(times.check_failures, 'failure')}"
        )
        if definition.has_health_check:
            checking += f", startup time {times.startup_s:g} s" + ("" if times.has_written_startup else " (adaptive)")
        waits = f"restart wait {times.restart_wait_s:g} s, stop limit {times.stop_limit_s:g} s"
        beside = ", ".join(service.shares_node_with)
        watchdog = f"watchdog {terms.watchdog_s} s" if terms.watchdog_s else "no watchdog"
        automatic = f"automatic, {terms.takeover_s:.1f} s after the service's node is found to have failed"
        if service.nodeid and view.relies_on_device(service.name, service.nodeid):
            automatic += ", by powering it off"
        rows += [
            *status_rows(definition, view.names, view.label),
            *(("Manages", f"on {line}") for line in unit_lines(service.nodes)),
            *timer_rows(service),
            ("Checked", checking if definition.follow or parts.check or times.check_command else ""),
            ("Planned stops", waits if parts.units else ""),
            (
                "Preferred",
                ", ".join(map(view.label, definition.prefer)) + (" (with failback)" if definition.failback else ""),
            ),
            ("Not apart", f"shares {service.node} with {beside}" if beside else ""),
            (
                "Without quorum",
                f"the service keeps running for {terms.grace_s:g} s, then stops within {terms.stop_s:g} s; {watchdog}",
            ),
            ("Takeover", f"not automatic, because {service.no_takeover}" if service.no_takeover else automatic),
        ]
    roles = []
    for node in service.nodes:
        notes = ["owner"] if node.nodeid == service.nodeid else ["ready"] if node.ready else []
        if node.problem:
            notes.append(f"{'not eligible' if node.check_fails else 'unavailable'}: {node.problem}")
        elif node.failures:
            notes.append(f"{counted(node.failures, 'recent failure')}: {node.last_failure}")
        roles.append((node.name, "; ".join(notes) or "stopping"))
    if len(roles) > NAMES_MAX:
        rows += [("Nodes", line) for line in by_text(roles)]
    else:
        rows += [(f"On {name}", role) for name, role in roles]
    rows += [
        ("Observed", f"on {line}") for line in by_text((node.name, str(node.observation)) for node in service.nodes)
    ]
    rows += [("Pending", one.text) for node in service.nodes for one in node.conditions if one.kind == PENDING_EDIT]
    rows += [("Warning", f"on {line}") for line in warning_lines(service.nodes)]
    lines = [f"{f'{title}:':<15} {text}" for title, text in rows if text]
    if any(node.warning and node.warnings for node in service.nodes):
        lines.append(f"To accept a warning: totemctl service acknowledge {service.name} ID")
    return "\n  ".join([summary(service), *lines, *failure_logs(service.nodes)])
