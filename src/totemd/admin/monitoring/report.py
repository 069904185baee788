"""Collects the data of a support report."""

import subprocess
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Final

from totemd.admin.operation import Declaration, Field, operation
from totemd.admin.service_units import FILES_UNIT, daemon_unit
from totemd.admin.session import Session
from totemd.client.blocking import BlockingClient
from totemd.client.errors import CannotConnect, Refused
from totemd.client.records import HistoryEvent
from totemd.host.configuration import DEFAULT_FILE
from totemd.record import record

LOG_LINES: Final = 5000
COMMAND_S: Final = 20.0
# A longer file keeps its start, and longer command output keeps its end.
OUTPUT_MAX: Final = 4 * 1024 * 1024
"""The maximum number of bytes that `totemctl report` includes from one file or from one command's output."""

PAGE: Final = 1000

# The names of totemd's systemd units are appended to the journalctl and systemctl commands when they are run.
_HOST_COMMANDS: Final[Mapping[str, tuple[str, ...]]] = {
    "log.txt": ("journalctl", "--no-pager", "-o", "short-iso-precise", "-n", str(LOG_LINES)),
    "addresses.txt": ("ip", "-s", "address"),
    "sockets.txt": ("ss", "-uanm"),
    "disks.txt": ("df", "-h"),
    "units.txt": ("systemctl", "status", "--no-pager", "-l"),
}
"""The system commands whose output `totemctl report` collects, keyed by file name in the report."""

_FILES: Final = ("/proc/loadavg", "/proc/meminfo", "/proc/pressure/cpu", "/proc/pressure/memory", "/proc/pressure/io")


@record
class Report:
    """The files of a support report by name: texts, and for "*.json" any data. `nodeid` is 0 without a daemon."""

    nodeid: int
    parts: dict[str, object]


@operation(Declaration("Download a support report", "report", route="GET /report", right="status"))
def download_report(session: Session, config: Annotated[str, Field("File", local=True)] = DEFAULT_FILE) -> Report:
    """Collect this node's state, history and configuration, and for a user of this host also its logs."""
    try:
        nodeid, parts = session.daemon.welcome.nodeid, daemon_data(session.daemon)
    except CannotConnect as error:
        if not session.is_local:
            raise
        nodeid, parts = 0, {"daemon.txt": str(error)}
    if session.is_local:
        parts["corosync.conf"] = _read(Path(config))
        parts |= {name: _command_output(name, command) for name, command in _HOST_COMMANDS.items()}
        parts["machine.txt"] = "".join(f"== {name}\n{_read(Path(name))}" for name in _FILES)
    else:
        with suppress(Refused):
            parts["corosync.conf"] = session.daemon.config_show().text or ""
    return Report(nodeid, parts)


def daemon_data(client: BlockingClient) -> dict[str, object]:
    """Query the daemon for the diagnostic archive, and return a map from file name to data.

    There is one file each for the status, nodes, counters, recent token activity, event history and cmap. If the
    daemon rejects a query, the file holds the error instead.
    """
    asked: Mapping[str, Callable[[], object]] = {
        "status.json": client.status,
        "nodes.json": client.nodes,
        "stats.json": client.stats,
        "token.json": client.flight_record,
        "history.json": lambda: _all_events(client),
        "cmap.json": lambda: {entry.key: entry.value for entry in client.cmap_list()},
    }
    found: dict[str, object] = {}
    for name, ask in asked.items():
        try:
            found[name] = ask()
        except Refused as refusal:
            found[name] = {"refused": str(refusal)}
    return found


def _all_events(client: BlockingClient) -> list[HistoryEvent]:
    """Fetch the cluster's whole event history from the daemon, page by page."""
    found: dict[tuple[int, int], HistoryEvent] = {}
    until = None
    while True:
        page = client.history(limit=PAGE, until=until)
        new = {(event.node, event.number): event for event in page} | found
        if len(new) == len(found):
            return sorted(found.values(), key=lambda event: event.time)
        found, until = new, page[0].time


def _read(path: Path) -> str:
    try:
        with path.open("rb") as file:
            return file.read(OUTPUT_MAX).decode(errors="backslashreplace")
    except OSError as error:
        return f"cannot be read: {error.strerror}\n"


def _command_output(name: str, command: tuple[str, ...]) -> str:
    """Return a command's output, or an error message if the command is missing or hangs."""
    units = (daemon_unit(), FILES_UNIT)
    more = [f"--unit={unit}" for unit in units] if name == "log.txt" else units if name == "units.txt" else ()
    try:
        done = subprocess.run(
            [*command, *more],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=COMMAND_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        return f"{command[0]}: {error}\n"
    return done.stdout[-OUTPUT_MAX:].decode(errors="backslashreplace")
