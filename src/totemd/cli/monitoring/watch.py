"""`totemctl watch`: print ring events line by line, continuing across daemon restarts."""

import sys
import time
from argparse import Namespace
from collections.abc import Iterable, Mapping
from typing import Final

from totemd.client.blocking import BlockingClient
from totemd.client.errors import CannotConnect, ConnectionLost, Refused
from totemd.client.records import ExpectedVotes, Membership, QuorumStatus, Synchronized
from totemd.diagnosis.names import names_of, node_label
from totemd.errors import printable
from totemd.naming import abbreviated
from totemd.presentation import render
from totemd.presentation.events import reason_text
from totemd.presentation.terminal.colours import Colour, Painter
from totemd.presentation.terminal.command import connect, print_json

RECONNECT_S: Final = 0.5
"""The interval between attempts to reconnect to the daemon."""

type TrackedEvent = Membership | QuorumStatus | ExpectedVotes | Synchronized

_EVENT_NAMES: Final[dict[type, str]] = {
    Membership: "membership",
    QuorumStatus: "quorum",
    ExpectedVotes: "expected_votes",
    Synchronized: "synchronized",
}
"""The JSON name of each event type."""


def watch(arguments: Namespace) -> int:
    """Run `totemctl watch`: print membership and quorum events until Ctrl-C.

    Fail if the daemon is unreachable at the start, but reconnect if it is lost later.
    """
    printer = _EventPrinter(as_json=arguments.json)
    client = connect(arguments)
    while True:
        with client:
            try:
                _follow(client, printer)
            except ConnectionLost as error:
                printer.lost(str(error))
        before = client.welcome.incarnation
        client = _connect_again(arguments)
        printer.back(restarted=client.welcome.incarnation != before)


def _connect_again(arguments: Namespace) -> BlockingClient:
    while True:
        time.sleep(RECONNECT_S)
        try:
            return connect(arguments)
        except CannotConnect:
            continue
        except Refused as refusal:
            # Retry if the connection limit is reached because other clients reconnected first.
            if refusal.code != "no_resources":
                raise


def _follow(client: BlockingClient, printer: _EventPrinter) -> None:
    with client.track() as tracker:
        names = names_of(client.nodes())
        quorate: bool | None = None
        for event in tracker:
            if isinstance(event, Membership) and not names.keys() >= set(event.members):
                names = names_of(client.nodes())
            printer.print_event(event, names, quorate)
            if isinstance(event, QuorumStatus):
                quorate = event.quorate


class _EventPrinter:
    """Prints the membership and quorum events of `totemctl watch`, as text or JSON."""

    def __init__(self, *, as_json: bool) -> None:
        self._as_json = as_json
        self._paint = Painter(sys.stdout)

    def print_event(self, event: TrackedEvent, names: Mapping[int, str], was_quorate: bool | None) -> None:
        if self._as_json:
            print_json({"time": time.time(), "event": _EVENT_NAMES[type(event)], **render.jsonable(event)})
        else:
            self._line(*describe(event, names, was_quorate))

    def lost(self, reason: str) -> None:
        """Report that the connection to the daemon was lost."""
        if self._as_json:
            print_json({"time": time.time(), "event": "daemon_lost", "reason": reason})
        else:
            self._line("daemon", f"lost: {reason}; reconnecting", Colour.BAD)

    def back(self, *, restarted: bool) -> None:
        """Print that the connection to the daemon is restored, and whether the daemon was restarted in the meantime."""
        if self._as_json:
            print_json({"time": time.time(), "event": "daemon_back", "restarted": restarted})
        else:
            self._line("daemon", "back: it was restarted" if restarted else "back: it kept running", Colour.GOOD)

    def _line(self, what: str, text: str, colour: Colour) -> None:
        print(f"{time.strftime('%H:%M:%S')} {self._paint(f'{what:<9}', colour)} {printable(text)}", flush=True)


def describe(event: TrackedEvent, names: Mapping[int, str], was_quorate: bool | None) -> tuple[str, str, Colour]:
    """Return the label (such as "quorum"), text and colour with which `totemctl watch` prints an event."""
    if isinstance(event, Membership):
        return _describe_membership(event, names)
    if isinstance(event, QuorumStatus):
        return _describe_quorum(event, was_quorate)
    if isinstance(event, ExpectedVotes):
        return "expected", f"{event.expected_votes} votes are expected now", Colour.PLAIN
    return "ready", f"ring {event.ring}: all members are synchronized and can send messages", Colour.PLAIN


def _describe_membership(event: Membership, names: Mapping[int, str]) -> tuple[str, str, Colour]:
    def listed(nodeids: Iterable[int]) -> str:
        return abbreviated(node_label(nodeid, names) for nodeid in nodeids)

    if event.kind == "transitional":
        how = "continues alone" if len(event.members) == 1 else "continue together"
        return "changing", f"{listed(event.members)} {how}", Colour.PLAIN
    parts = [f"ring {event.ring}: {listed(event.members)}"]
    if event.joined:
        parts.append(f"joined: {listed(event.joined)}")
    if event.left:
        parts.append(f"left: {listed(event.left)}")
    if event.reason:
        parts.append(f"reason: {reason_text(event.reason, names, event.summary, event.mentions)}")
    return "members", "; ".join(parts), Colour.CARE if event.left else Colour.PLAIN


def _describe_quorum(event: QuorumStatus, was_quorate: bool | None) -> tuple[str, str, Colour]:
    if was_quorate is None:
        word = "quorate" if event.quorate else "NOT quorate"
    elif was_quorate == event.quorate:
        word = "still quorate" if event.quorate else "still NOT quorate"
    else:
        word = "gained" if event.quorate else "LOST"
    if not event.quorate and not event.nodes:
        # The client makes this event itself, and knows no votes.
        return "quorum", f"{word}: the daemon does not answer", Colour.BAD
    votes = f"{event.total_votes} of {event.expected_votes} votes, {event.quorum} needed"
    return "quorum", f"{word}: {votes}", Colour.GOOD if event.quorate else Colour.BAD
