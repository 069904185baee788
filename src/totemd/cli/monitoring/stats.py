"""`totemctl stats`: the daemon's counters, for people, for programs, and for Prometheus."""

import sys
from argparse import Namespace
from pathlib import Path

from totemd.cli import render
from totemd.cli.command import connect, print_json
from totemd.cli.command_line import WrongUsage
from totemd.client.blocking import BlockingClient
from totemd.client.errors import CannotConnect, ConnectionLost, Refused
from totemd.client.metrics import Metric


def stats(arguments: Namespace) -> int:
    """`totemctl stats`."""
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
        raise WrongUsage("--json does not go with --prometheus and --textfile, whose format is Prometheus' own")
    # Here, as its library takes a while to load.
    from totemd.client import prometheus

    try:
        with connect(arguments) as client:
            text = prometheus.text(client.status(), _metrics(client), client.nodes())
    except (CannotConnect, ConnectionLost):
        # Monitoring has to learn that, and not to go on with what was there before.
        _put(arguments, prometheus.text(None))
        if arguments.textfile is None:
            raise
    else:
        _put(arguments, text)
    return 0


def _put(arguments: Namespace, text: bytes) -> None:
    if arguments.textfile is None:
        # Whatever the terminal's encoding is.
        sys.stdout.buffer.write(text)
        return
    from totemd.host.state import replace_file

    # Readable for the exporter, which runs as a user of its own.
    replace_file(Path(arguments.textfile), text, 0o644)


def _metrics(client: BlockingClient) -> tuple[Metric, ...]:
    """None of a daemon that was started before an update of totemd, and does not know the request: what it says of the
    ring is worth having all the same."""
    try:
        return client.metrics()
    except Refused as refusal:
        if refusal.code != "bad_request":
            raise
        return ()
