"""Helpers shared by `totemctl` commands: connecting to the daemon, and printing results as text or JSON."""

import json
import sys
import time
from argparse import Namespace
from typing import Final

from totemd.admin.errors import CommandError as CommandError
from totemd.admin.errors import NoQuorumError as NoQuorumError
from totemd.admin.session import find_node as find_node
from totemd.client import blocking
from totemd.client.blocking import BlockingClient
from totemd.client.records import ForcedVotes, Status
from totemd.presentation import render

QUORATE: Final = 0
NOT_QUORATE: Final = 2

REMIND_S: Final = 60.0
"""The interval at which a waiting command repeats its status message."""


def connect(arguments: Namespace) -> BlockingClient:
    """Connect to the daemon at the socket given by the arguments or the environment."""
    return blocking.connect(arguments.socket, name="totemctl")


def print_json(value: object) -> None:
    """Print `value` as one line of JSON and flush the output."""
    print(json.dumps(render.jsonable(value)), flush=True)


def print_result(arguments: Namespace, text: str, **facts: object) -> None:
    """Print a command's result: the string `text`, or with --json the keyword arguments as a JSON object."""
    if arguments.json:
        print_json(facts)
    else:
        print(text, flush=True)


def print_warning(text: str) -> None:
    """Print a warning on standard error."""
    print(f"totemctl: warning: {text}", file=sys.stderr, flush=True)


def progress(arguments: Namespace, text: str) -> None:
    """Report a step of a long operation on standard error, except with --json."""
    if not arguments.json:
        print(f"totemctl: {text} ...", file=sys.stderr, flush=True)


class Reminder:
    """Prints "still waiting" messages on standard error, repeating the same message at most once a minute."""

    def __init__(self) -> None:
        self._last = ""
        self._printed_at = 0.0

    def __call__(self, text: str) -> None:
        now = time.monotonic()
        if text != self._last or now - self._printed_at >= REMIND_S:
            print(f"totemctl: {text}", file=sys.stderr, flush=True)
            self._last, self._printed_at = text, now


def ask_yes_no(question: str, *, default: bool = False) -> bool:
    """Ask a yes/no question on the terminal, and return True for yes.

    An empty answer returns `default`. If standard input is not a terminal, return False without asking.
    """
    if not sys.stdin.isatty():
        return False
    print(question, end="", file=sys.stderr, flush=True)
    answer = sys.stdin.readline()
    if not answer:
        # End of input (Ctrl-D) counts as "no".
        print(file=sys.stderr)
        return False
    answer = answer.strip().lower()
    return default if not answer else answer.startswith("y")


def forced_text(forced: ForcedVotes) -> str:
    """Return the status text for an operator's override of expected_votes: the new and normal values, and the time
    left.
    """
    text = f"expected votes forced to {forced.votes} instead of {forced.configured}"
    return f"{text}, for at most {forced.seconds_left:.0f} s more" if forced.timed else f"{text}, without a time limit"


def configured_votes(status: Status) -> int:
    """Return the cluster's expected votes as they would be without an operator's override."""
    return status.forced.configured if status.forced is not None else status.votes.expected
