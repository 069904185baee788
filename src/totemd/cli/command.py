"""What the commands of `totemctl` share: the way to the daemon, and how they tell people and programs what happened."""

import json
import sys
import time
from argparse import Namespace
from collections.abc import Iterable
from typing import Final

from totemd.cli import render
from totemd.client import blocking
from totemd.client.blocking import BlockingClient
from totemd.client.errors import TotemdClientError
from totemd.client.records import ForcedVotes, Member, Node, Status

QUORATE: Final = 0
NOT_QUORATE: Final = 2

REMIND_S: Final = 60.0
"""How often a waiting command repeats what it waits for."""


class CommandError(TotemdClientError):
    """The command cannot do what was asked; the text is for the person at the terminal."""

    exit_status = 1


class NoQuorumError(CommandError):
    """It cannot because there is no quorum."""

    exit_status = NOT_QUORATE


def connect(arguments: Namespace) -> BlockingClient:
    """The daemon that the arguments, or the environment, name."""
    return blocking.connect(arguments.socket, name="totemctl")


def print_json(value: object) -> None:
    """One object on one line, at once."""
    print(json.dumps(render.jsonable(value)), flush=True)


def say(arguments: Namespace, text: str, **facts: object) -> None:
    """What happened: `text` for people, `facts` for programs."""
    if arguments.json:
        print_json(facts)
    else:
        print(text, flush=True)


def progress(arguments: Namespace, text: str) -> None:
    """A step of something that takes long, for who waits at a terminal or reads a log; not for programs."""
    if not arguments.json:
        print(f"totemctl: {text} ...", file=sys.stderr, flush=True)


class Reminder:
    """Prints a text on standard error when it is new, and again every REMIND_S."""

    def __init__(self) -> None:
        self._last = ""
        self._said_at = 0.0

    def __call__(self, text: str) -> None:
        now = time.monotonic()
        if text != self._last or now - self._said_at >= REMIND_S:
            print(f"totemctl: {text}", file=sys.stderr, flush=True)
            self._last, self._said_at = text, now


def asked(question: str, *, default: bool = False) -> bool:
    """What the person answers; without a terminal nobody can, and it is no."""
    if not sys.stdin.isatty():
        return False
    print(question, end="", file=sys.stderr, flush=True)
    answer = sys.stdin.readline()
    if not answer:
        # Ctrl-D: nobody answers any more.
        print(file=sys.stderr)
        return False
    answer = answer.strip().lower()
    return default if not answer else answer.startswith("y")


def counted(number: int, noun: str, many: str = "") -> str:
    """`1 vote`, `2 votes`; `many`: where that is no s more."""
    return f"{number} {noun if number == 1 else many or noun + 's'}"


def forced_text(forced: ForcedVotes) -> str:
    """Describe forced expected votes, and how they end."""
    left = f"for {forced.seconds_left:.0f} s more at most" if forced.timed else "without a time limit"
    return f"by force: {counted(forced.votes, 'vote')} expected instead of {forced.configured}, {left}"


def configured_votes(status: Status) -> int:
    """Return the votes that are expected without force."""
    return status.forced.configured if status.forced is not None else status.votes.expected


def names_of(nodes: Iterable[Node | Member]) -> dict[int, str]:
    """What to call each node."""
    return {node.nodeid: node.name or node.address for node in nodes}


def find_node(nodes: Iterable[Node], wanted: str) -> Node:
    """The node with the name or the id `wanted`; CommandError that lists all when there is none, or two."""
    known = list(nodes)
    try:
        nodeid = int(wanted, 0)
    except ValueError:
        nodeid = -1
    found = [node for node in known if node.name == wanted or node.nodeid == nodeid]
    if len(found) == 1:
        return found[0]
    problem = "could be more than one node, by name or id" if found else "is no node of this cluster"
    listed = ", ".join(render.node_label(node.nodeid, names_of(known)) for node in known)
    raise CommandError(f"{wanted!r} {problem}; there are: {listed or 'none'}")
