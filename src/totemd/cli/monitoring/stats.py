"""`totemctl stats`: the daemon's counters as text, as JSON or in Prometheus format."""

import sys
from argparse import Namespace
from pathlib import Path

from totemd.client.errors import CannotConnect, ConnectionLost
from totemd.presentation import render
from totemd.presentation.terminal.command import connect, print_json
from totemd.presentation.terminal.command_line import WrongUsage
lazy from totemd.admin.monitoring.state import observed
lazy from totemd.client import prometheus
lazy from totemd.diagnosis.health.metrics import metrics_text
lazy from totemd.host.state import replace_file


def stats(arguments: Namespace) -> int:
    """Run `totemctl stats`."""
    if arguments.prometheus or arguments.textfile is not None:
        return _for_prometheus(arguments)
    with connect(arguments) as client:
        found = client.stats()
    if arguments.json:
        print_json(found)
    else:
        for key, value in render.flattened(found):
            print(f"{key} = {render.escape(value) if isinstance(value, bytes) else value}")
    return 0


def _for_prometheus(arguments: Namespace) -> int:
    if arguments.json:
        raise WrongUsage("--json cannot be combined with --prometheus or --textfile")
    try:
        with connect(arguments) as client:
            text = metrics_text(observed(client, client.status(), arguments.socket, routine=True), client.metrics())
    except CannotConnect, ConnectionLost:
        # Report that the daemon is down, so that monitoring does not keep using stale values.
        _put(arguments, prometheus.text(None))
        if arguments.textfile is None:
            raise
    else:
        _put(arguments, text)
    return 0


def _put(arguments: Namespace, text: bytes) -> None:
    if arguments.textfile is None:
        # Write bytes, so that the terminal's encoding has no effect.
        sys.stdout.buffer.write(text)
        return
    # The file must be readable by the exporter, which runs as a separate user.
    replace_file(Path(arguments.textfile), text, 0o644)
