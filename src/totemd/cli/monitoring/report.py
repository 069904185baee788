"""`totemctl report`: collect diagnostic data into one archive, with secrets removed."""

import io
import json
import os
import platform
import subprocess
import tarfile
import time
from argparse import Namespace
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from totemd.admin.secrets import without_secrets
from totemd.admin.service_units import FILES_UNIT, daemon_unit
from totemd.cli.monitoring.why import reason
from totemd.client.blocking import BlockingClient
from totemd.client.errors import CannotConnect, Refused
from totemd.client.records import HistoryEvent
from totemd.presentation.render import jsonable
from totemd.presentation.terminal.command import CommandError, connect, print_result, progress
from totemd.presentation.terminal.command_line import version_line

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


def report(arguments: Namespace) -> int:
    """Run `totemctl report`."""
    progress(arguments, "collecting data from the daemon and this host")
    parts = {"about.txt": about()}
    parts["why.json"] = as_json(reason(arguments))
    try:
        with connect(arguments) as client:
            node = client.welcome.nodeid
            parts |= daemon_data(client)
    except CannotConnect as error:
        node, parts["daemon.txt"] = 0, str(error)
    parts["corosync.conf"] = _read(Path(arguments.config))
    parts |= {name: _command_output(name, command) for name, command in _HOST_COMMANDS.items()}
    parts["machine.txt"] = "".join(f"== {name}\n{_read(Path(name))}" for name in _FILES)
    when = time.strftime("%Y%m%d-%H%M%S")
    name = f"totemd-report-{node or platform.node()}-{when}"
    path = Path(arguments.output or f"{name}.tar.gz")
    _write(path, pack(name, parts))
    text = f"Wrote {path}. It contains node names and addresses, but no secrets (keys or join tickets)."
    print_result(arguments, text, file=str(path), parts=sorted(parts))
    return 0


def about() -> str:
    lines = (version_line("totemctl"), platform.platform(), f"Python {platform.python_version()}", platform.node())
    return "\n".join([*lines, time.strftime("%Y-%m-%d %H:%M:%S %z"), ""])


def daemon_data(client: BlockingClient) -> dict[str, str]:
    """Query the daemon for the diagnostic archive, and return a map from file name to JSON text.

    There is one file each for the status, nodes, counters, recent token activity, event history and cmap. If an older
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
    found = {}
    for name, ask in asked.items():
        try:
            found[name] = as_json(ask())
        except Refused as refusal:
            found[name] = as_json({"refused": str(refusal)})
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


def as_json(value: object) -> str:
    return json.dumps(jsonable(value), indent=1) + "\n"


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


def pack(directory: str, parts: Mapping[str, str]) -> bytes:
    """Return the diagnostic report as a tar.gz archive. `parts` maps file names to their texts.

    The files are placed under `directory`. Secrets, such as encryption keys and tickets for joining the cluster, are
    masked.
    """
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as archive:
        for name, text in sorted(parts.items()):
            data = without_secrets(text).encode(errors="backslashreplace")
            entry = tarfile.TarInfo(f"{directory}/{name}")
            entry.size, entry.mtime, entry.mode = len(data), int(time.time()), 0o600
            archive.addfile(entry, io.BytesIO(data))
    return packed.getvalue()


def _write(path: Path, archive: bytes) -> None:
    """Write the archive to a new file that only its owner can read. Raise CommandError on failure."""
    try:
        with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600), "wb") as file:
            file.write(archive)
    except OSError as error:
        raise CommandError(f"cannot write {path}: {error.strerror}; choose another path with --output FILE") from None
