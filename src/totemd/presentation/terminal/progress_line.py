"""Shows what a command waits for: as one line on a terminal, and as a few lines elsewhere."""

import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from math import inf
from typing import Final, TextIO, cast

from totemd.errors import printable
from totemd.presentation.terminal.command import Reminder

PROMPT_LINES: Final = 5
"""So many changes are printed at once without a terminal. Later ones are INTERVAL_S apart."""
INTERVAL_S: Final = 5.0
_ERASE: Final = "\r\x1b[K"


@contextmanager
def progress_line() -> Iterator[Callable[[str], None]]:
    """Yield a function that shows the latest progress. Call it repeatedly, because it may skip a text."""
    if not sys.stderr.isatty() or os.environ.get("TERM", "dumb") == "dumb":
        yield _Log().show
        return
    line = _Line(sys.stderr)
    output = cast(TextIO, _Erasing(sys.stdout, line))
    errors = cast(TextIO, _Erasing(sys.stderr, line))
    try:
        with redirect_stdout(output), redirect_stderr(errors):
            yield line.show
    finally:
        line.erase()


class _Log:
    def __init__(self) -> None:
        self._remind = Reminder()
        self._text = ""
        self._changes = 0
        self._changed_at = -inf

    def show(self, text: str) -> None:
        if text != self._text:
            now = time.monotonic()
            if self._changes >= PROMPT_LINES and now < self._changed_at + INTERVAL_S:
                return
            self._text = text
            self._changes += 1
            self._changed_at = now
        self._remind(text)


class _Line:
    def __init__(self, terminal: TextIO) -> None:
        self._terminal = terminal
        self._shown = ""

    def show(self, text: str) -> None:
        # A line that wraps cannot be erased.
        width = (os.get_terminal_size(self._terminal.fileno()).columns or 80) - 1
        line = f"totemctl: {printable(text)}"
        if len(line) > width:
            line = f"{line[: width - 3]}..."
        self._replace(line)

    def erase(self) -> None:
        self._replace("")

    def _replace(self, line: str) -> None:
        if line != self._shown:
            self._shown = line
            print(_ERASE + line, end="", file=self._terminal, flush=True)


class _Erasing:
    """A stream whose output takes the place of the progress line."""

    def __init__(self, stream: TextIO, line: _Line) -> None:
        self._stream = stream
        self._line = line

    def write(self, text: str) -> int:
        self._line.erase()
        return self._stream.write(text)

    def __getattr__(self, name: str) -> object:
        return getattr(self._stream, name)
