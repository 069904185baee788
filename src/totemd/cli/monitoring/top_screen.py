"""The full-screen display of `totemctl top`, drawn with curses."""

import curses
from collections.abc import Container, Iterator
from contextlib import suppress
from itertools import islice

from totemd.cli.monitoring.top_page import Line
from totemd.presentation.terminal.colours import Colour, are_wanted
from totemd.presentation.terminal.command import CommandError
from totemd.presentation.terminal.terminfo import use_host_terminfo


def show(pages: Iterator[list[Line]], every_s: float, end_keys: Container[int]) -> None:
    """Draw the next screen from `pages` every `every_s` seconds, until the user presses a key in `end_keys`."""
    use_host_terminfo()
    try:
        curses.wrapper(_refresh_loop, pages, every_s, end_keys)
    except curses.error as error:
        raise CommandError(f"this terminal cannot show the live view ({error}): use totemctl top --once") from None


def _refresh_loop(screen: curses.window, pages: Iterator[list[Line]], every_s: float, end_keys: Container[int]) -> None:
    attributes = _attributes()
    with suppress(curses.error):
        # Not every terminal can hide the cursor.
        curses.curs_set(0)
    screen.timeout(round(every_s * 1000))
    key = 0
    while key not in end_keys:
        if key != curses.KEY_RESIZE:
            lines = next(pages)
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
