"""Secrets that people hand to a command: asked for, read from standard input, or taken out of the list of processes;
and those that a text must not give away."""

import getpass
import os
import re
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from totemd.cli.command import CommandError
from totemd.errors import OperatorError

_ARGUMENTS_AT: Final = 45
"""In /proc/self/stat, of what follows the program's name: where the arguments begin in memory; then where they end."""

_NAMES: Final = r"(?:(?:private_?|secret_?|pre_?shared_?)?key|secret|pass(?:word|phrase)?)"
_SECRETS: Final = (
    # A path to a key is none.
    (re.compile(rf"(?im)((?:^|[\s.{{,]){_NAMES}\s*[:=][ \t]*)[^\n]+"), "***"),
    (re.compile(rf"""(?i)(["'.]{_NAMES}["']\s*:\s*)("(?:[^"\\\n]|\\.)*"|[^\s,}}]+)"""), '"***"'),
    # A ticket lets a machine into the cluster.
    (re.compile(r"(totemd[0-9]+-)[A-Za-z0-9_-]{20,}"), "***"),
    (re.compile(r"(-----BEGIN [A-Z ]*PRIVATE KEY-----)[^-]*"), "***"),
)
"""How they are written, and what stands in their place: in configuration files and logs, in JSON ..."""


def without_secrets(text: str) -> str:
    """The text with stars in place of keys, passwords and tickets."""
    for secret, stars in _SECRETS:
        text = secret.sub(rf"\1{stars}", text)
    return text


def secret_word(given: str | None, name: str, size_max: int, parse: Callable[[str], object] | None = None) -> str:
    """The secret `name`: `given`, if it is neither None nor "-"; else it is asked for, or read from standard input if
    that one is no terminal. CommandError if there is none. Reading ends as soon as `parse` raises no OperatorError,
    because the command that writes into the pipe may be waiting for this one."""
    if given not in (None, "-"):
        hide_argument(given)
        return given
    if given == "-" or not sys.stdin.isatty():
        return sys.stdin.read(size_max) if parse is None else _read_until(parse, size_max)
    try:
        return getpass.getpass(f"{name} (it is not shown): ")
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
    """Have stars in its place wherever this process's arguments are shown. Who looked before has seen it, and it stands
    in those of whoever started this program, sudo say."""
    word = os.fsencode(secret)
    try:
        with open("/proc/self/stat", "rb") as stat:
            begin, end = map(int, stat.read().rpartition(b")")[2].split()[_ARGUMENTS_AT : _ARGUMENTS_AT + 2])
        with open("/proc/self/mem", "r+b", buffering=0) as memory:
            memory.seek(begin)
            at = memory.read(end - begin).find(word)
            if word and at >= 0:
                memory.seek(begin + at)
                memory.write(b"*" * len(word))
    except (OSError, ValueError):
        # No /proc, or it is forbidden there: it stays as visible as it was.
        return
