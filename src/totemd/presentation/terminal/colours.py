"""Coloured terminal output, unless the user has disabled it (NO_COLOR, see no-color.org)."""

import os
from enum import Enum
from typing import TextIO


class Colour(Enum):
    """The text styles of totemctl's output, named by purpose (good, bad, heading ...). Values are ANSI SGR codes."""

    PLAIN = ""
    BAD = "1;31"
    CARE = "33"
    GOOD = "32"
    HEADING = "1"


def are_wanted() -> bool:
    """Return whether the environment allows colour: NO_COLOR is empty or unset, and TERM is not "dumb"."""
    return not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"


class Painter:
    """A callable that colours text if the output stream is a terminal and colour is allowed."""

    def __init__(self, stream: TextIO) -> None:
        self._paints = are_wanted() and stream.isatty()

    def __call__(self, text: str, colour: Colour) -> str:
        return f"\x1b[{colour.value}m{text}\x1b[0m" if self._paints and colour.value else text
