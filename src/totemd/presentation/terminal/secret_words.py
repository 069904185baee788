"""Handling of secrets: prompting, reading from standard input, and hiding from the process list."""

import getpass
import os
import sys
from collections.abc import Callable
from contextlib import suppress

from totemd.errors import OperatorError
from totemd.host.processes import process_stat
from totemd.presentation.terminal.command import CommandError


def read_secret(given: str | None, name: str, size_max: int, parse: Callable[[str], object] | None = None) -> str:
    """Return a secret, such as a join ticket, from the command-line argument `given` or from standard input.

    If `given` is "-" or None, read standard input. If `given` is None and the input is a terminal, prompt for `name`;
    Ctrl-D then raises CommandError.

    The optional function `parse` lets reading stop before end of file. It must raise OperatorError while the secret is
    incomplete.
    """
    if given not in (None, "-"):
        hide_argument(given)
        return given
    if given == "-" or not sys.stdin.isatty():
        # Waiting for end of file could deadlock: the program that writes to the pipe may be waiting for this command.
        return sys.stdin.read(size_max) if parse is None else _read_until(parse, size_max)
    try:
        return getpass.getpass(f"{name} (input is hidden): ")
    except EOFError:
        raise CommandError(f"no {name.lower()} was given") from None


def _read_until(parse: Callable[[str], object], size_max: int) -> str:
    text = ""
    while len(text) < size_max and (line := sys.stdin.readline(size_max - len(text))):
        text += line
        with suppress(OperatorError):
            parse(text)
            break
    return text


def hide_argument(secret: str) -> None:
    """Overwrite `secret` with asterisks in this process's command line, as shown by ps.

    The secret is visible until this call, and stays visible in the arguments of a parent such as sudo.
    """
    word = os.fsencode(secret)
    try:
        addresses = process_stat("self").arguments
        with open("/proc/self/mem", "r+b", buffering=0) as memory:
            memory.seek(addresses.start)
            at = memory.read(len(addresses)).find(word)
            if word and at >= 0:
                memory.seek(addresses.start + at)
                memory.write(b"*" * len(word))
    except OSError, ValueError:
        # /proc is missing or access is denied, so the argument stays visible.
        return
