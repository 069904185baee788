"""Logs stops and kills without ever holding one up [OWN-3]."""

import os
import select
from contextlib import suppress
from typing import Final

from totemd.errors import printable

_STDERR: Final = 2
_LENGTH_MAX: Final = 500
"""A pipe or socket that is writable takes this many characters without blocking."""


def log_kill(victim: str) -> None:
    """Write "killing `victim`" to standard error. Drop the line if the journal is stalled, or memory is short."""
    _log("killing", victim)


def log_stop(victim: str) -> None:
    """Like `log_kill`, for a clean stop."""
    _log("stopping", victim)


def _log(verb: str, victim: str) -> None:
    with suppress(OSError, MemoryError):
        line = f"{verb} {printable(victim)[:_LENGTH_MAX]}\n".encode(errors="replace")
        _, writable, _ = select.select([], [_STDERR], [], 0)
        if writable:
            os.write(_STDERR, line)
