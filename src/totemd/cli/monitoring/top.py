"""`totemctl top`: a continuously updated, one-page view of the cluster."""

import curses
import sys
import time
from argparse import Namespace
from contextlib import suppress
from itertools import islice
from typing import Final

from totemd.cli.colours import Colour, Painter, are_wanted
from totemd.cli.command import CommandError, connect, print_json
from totemd.cli.monitoring.top_page import Line, Sample, page, rates
from totemd.client.blocking import BlockingClient
from totemd.client.errors import CannotConnect, ConnectionLost
from totemd.errors import printable

COUNTED_S: Final = 1.0
"""The time between the two samples from which `totemctl top --once` computes its per-second rates."""

END_KEYS: Final = (ord("q"), ord("Q"))


def top(arguments: Namespace) -> int:
    """Run `totemctl top`."""
    if arguments.json and not arguments.once:
        return _stream_json(arguments)
    if arguments.once or not sys.stdout.isatty():
        return _once(arguments)
    try:
        curses.wrapper(_live, arguments)
    except curses.error as error:
        raise CommandError(f"this terminal cannot show the live view ({error}): use totemctl top --once") from None
    return 0


def _sample(client: BlockingClient) -> Sample:
    return Sample(time.time(), time.monotonic(), client.status(), client.nodes(), client.stats())


def _once(arguments: Namespace) -> int:
    with connect(arguments) as client:
        before = _sample(client)
        time.sleep(min(COUNTED_S, arguments.every))
        now = _sample(client)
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
    return {"time": now.time, "status": now.status, "nodes": now.nodes, "rates": rates(now, before)}


class _Source:
    """A reader of the daemon's status, nodes and counters for `totemctl top`. It reconnects after a restart."""

    def __init__(self, arguments: Namespace) -> None:
        self._arguments = arguments
        self._client: BlockingClient | None = connect(arguments)

    def take(self) -> Sample | str:
        """Return the daemon's current status, nodes and counters, or an error message if it is unreachable."""
        try:
            self._client = self._client or connect(self._arguments)
            return _sample(self._client)
        except (CannotConnect, ConnectionLost) as error:
            self._client = None
            return str(error)


def _live(screen: curses.window, arguments: Namespace) -> None:
    source = _Source(arguments)
    before: Sample | None = None
    attributes = _attributes()
    with suppress(curses.error):
        # Not every terminal can hide the cursor.
        curses.curs_set(0)
    screen.timeout(round(arguments.every * 1000))
    key = 0
    while key not in END_KEYS:
        if key != curses.KEY_RESIZE:
            now = source.take()
            if isinstance(now, Sample):
                lines, before = page(now, before), now
            else:
                lines = [[(printable(now), Colour.BAD)], [("Reconnecting ...", Colour.PLAIN)]]
        _draw(screen, lines, attributes)
        key = screen.getch()


def _attributes() -> dict[Colour, int]:
    """Return the curses attributes for each colour on this terminal."""
    found = {Colour.BAD: curses.A_BOLD, Colour.HEADING: curses.A_BOLD}
    if are_wanted() and curses.has_colors():
        curses.use_default_colors()
        for number, colour, shown in (
            (1, Colour.BAD, curses.COLOR_RED),
            (2, Colour.CARE, curses.COLOR_YELLOW),
            (3, Colour.GOOD, curses.COLOR_GREEN),
        ):
            curses.init_pair(number, shown, -1)
            found[colour] = found.get(colour, 0) | curses.color_pair(number)
    return found


def _draw(screen: curses.window, lines: list[Line], attributes: dict[Colour, int]) -> None:
    """Draw as much of `lines` as fits on the screen."""
    height, width = screen.getmaxyx()
    screen.erase()
    for row, line in enumerate(islice(lines, height)):
        column = 0
        for text, colour in line:
            # curses cannot write to the last cell of the last row.
            room = width - 1 - column
            if room > 0:
                screen.addnstr(row, column, text, room, attributes.get(colour, 0))
            column += len(text)
    screen.refresh()
