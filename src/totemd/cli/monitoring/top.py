"""`totemctl top`: a continuously updated, one-page view of the cluster."""

import sys
import time
from argparse import Namespace
from collections.abc import Iterator
from typing import Final

from totemd.admin.monitoring.state import quick_results
from totemd.cli.monitoring.top_page import Line, Sample, page, rates
from totemd.client.blocking import BlockingClient
from totemd.client.errors import CannotConnect, ConnectionLost
from totemd.errors import printable
from totemd.presentation.health_summary import verdict_facts
from totemd.presentation.terminal.colours import Colour, Painter
from totemd.presentation.terminal.command import connect, print_json
lazy from totemd.cli.monitoring.top_screen import show

SAMPLE_INTERVAL_S: Final = 1.0
"""The time between the two samples from which `totemctl top --once` computes its per-second rates."""

END_KEYS: Final = (ord("q"), ord("Q"))


def top(arguments: Namespace) -> int:
    """Run `totemctl top`."""
    if arguments.json and not arguments.once:
        return _stream_json(arguments)
    if arguments.once or not sys.stdout.isatty():
        return _once(arguments)
    show(_pages(arguments), arguments.every, END_KEYS)
    return 0


def _sample(client: BlockingClient, socket: str | None) -> Sample:
    status = client.status()
    results = quick_results(client, status, socket, routine=True)
    return Sample(time.time(), time.monotonic(), status, client.nodes(), client.stats(), results)


def _once(arguments: Namespace) -> int:
    with connect(arguments) as client:
        before = _sample(client, arguments.socket)
        time.sleep(min(SAMPLE_INTERVAL_S, arguments.every))
        now = _sample(client, arguments.socket)
    if arguments.json:
        print_json(_facts(now, before))
        return 0
    paint = Painter(sys.stdout)
    for line in page(now, before):
        print("".join(paint(text, colour) for text, colour in line).rstrip())
    return 0


def _stream_json(arguments: Namespace) -> int:
    source = _Source(arguments)
    before: Sample | None = None
    while True:
        now = source.take()
        if isinstance(now, Sample):
            print_json(_facts(now, before))
            before = now
        else:
            print_json({"time": time.time(), "error": now})
        time.sleep(arguments.every)


def _facts(now: Sample, before: Sample | None) -> dict[str, object]:
    return {
        "time": now.time,
        "status": now.status,
        "nodes": now.nodes,
        "rates": rates(now, before),
        "health": verdict_facts(now.results),
    }


class _Source:
    """The connection through which `totemctl top` polls the daemon. It reconnects if the daemon restarts."""

    def __init__(self, arguments: Namespace) -> None:
        self._arguments = arguments
        self._client: BlockingClient | None = connect(arguments)

    def take(self) -> Sample | str:
        """Return the daemon's current status, nodes and counters, or an error message if it is unreachable."""
        try:
            self._client = self._client or connect(self._arguments)
            return _sample(self._client, self._arguments.socket)
        except (CannotConnect, ConnectionLost) as error:
            self._client = None
            return str(error)


def _pages(arguments: Namespace) -> Iterator[list[Line]]:
    """Yield the screen contents for each refresh of `totemctl top`, or an error message while the daemon is
    unreachable.
    """
    source = _Source(arguments)
    before: Sample | None = None
    while True:
        now = source.take()
        if isinstance(now, Sample):
            yield page(now, before)
            before = now
        else:
            yield [[(printable(now), Colour.BAD)], [("Reconnecting ...", Colour.PLAIN)]]
