"""`totemctl cluster wait-quorum`: wait for quorum, however long it takes, then optionally run a command."""

import os
import signal
import sys
import time
from argparse import Namespace
from collections.abc import Callable
from typing import Final

from totemd.client import blocking
from totemd.client.blocking import ANSWER_TIMEOUT_S
from totemd.client.errors import CannotConnect, ConnectionLost, ProtocolError, Refused
from totemd.client.records import QuorumStatus
from totemd.diagnosis.detector_messages import lease_text
from totemd.presentation.terminal.command import NOT_QUORATE, QUORATE, REMIND_S, CommandError, Reminder, print_json
from totemd.presentation.terminal.command_line import WrongUsage

RETRY_S: Final = 0.5
"""The interval between attempts to reach a daemon that is not running."""
ANSWER_MIN_S: Final = 0.5
"""The minimum time that `totemctl cluster wait-quorum` gives the daemon to reply, even if --timeout is shorter."""


def wait_quorum(arguments: Namespace) -> int:
    """Run `totemctl cluster wait-quorum [--timeout S] [-- CMD...]`."""
    command = arguments.command[1:] if arguments.command[:1] == ["--"] else arguments.command
    if command and not command[0]:
        # This is typically an empty shell variable. Report it now rather than after waiting for quorum.
        raise WrongUsage("the command to run is empty: give a command after --, or omit it to only wait for quorum")
    deadline = None if arguments.timeout is None else time.monotonic() + arguments.timeout
    quorate = _wait(arguments, deadline)
    if arguments.json and not (quorate and command):
        print_json({"quorate": quorate})
    if not quorate:
        print(f"totemctl: no quorum within {arguments.timeout:g} s", file=sys.stderr)
        return NOT_QUORATE
    if not command:
        return QUORATE
    sys.stdout.flush()
    # Python ignores these signals, and the command would inherit that.
    before = {number: signal.signal(number, signal.SIG_DFL) for number in (signal.SIGPIPE, signal.SIGXFSZ)}
    try:
        os.execvp(command[0], command)
    except OSError as error:
        for number, handler in before.items():
            signal.signal(number, handler)
        raise CommandError(f"cannot run {command[0]!r}: {error.strerror}") from None


def _wait(arguments: Namespace, deadline: float | None) -> bool:
    """Wait until this node has quorum and return True, or return False at the deadline.

    Keep waiting if the daemon is not running, because it may be restarting.
    """
    say = Reminder()
    while True:
        try:
            if _wait_with_daemon(arguments, deadline, say):
                return True
        except (CannotConnect, ConnectionLost) as error:
            say(f"waiting for the daemon: {error}")
        except (ProtocolError, Refused) as error:
            # Waiting would not help: the socket belongs to another program, or access is denied.
            raise CommandError(f"cannot wait for quorum: {error}") from None
        if _remaining_s(deadline) == 0.0:
            return False
        time.sleep(min(RETRY_S, _remaining_s(deadline, RETRY_S)))


def _wait_with_daemon(arguments: Namespace, deadline: float | None, say: Callable[[str], None]) -> bool:
    answer_s = min(ANSWER_TIMEOUT_S, max(ANSWER_MIN_S, _remaining_s(deadline, ANSWER_TIMEOUT_S)))
    with (
        blocking.connect(arguments.socket, name="totemctl", timeout_s=answer_s) as client,
        client.track() as tracker,
    ):
        while True:
            # Until the ring is synchronized, the quorum flag may still be that of the previous ring.
            status = client.status()
            if status.quorate and not status.syncing:
                return True
            votes = status.votes
            if lease_problem := lease_text(status):
                say(f"waiting for quorum: {votes.total} of {votes.expected} votes are present, but {lease_problem}")
            else:
                say(
                    f"waiting for quorum: {votes.total} of {votes.expected} votes are present, "
                    f"{votes.quorum} are needed"
                )
            while True:
                left_s = _remaining_s(deadline, REMIND_S)
                if left_s == 0.0:
                    return False
                event = tracker.next_event(min(left_s, REMIND_S))
                if event is None or not isinstance(event, QuorumStatus) or event.quorate:
                    break


def _remaining_s(deadline: float | None, without: float = 1.0) -> float:
    return without if deadline is None else max(0.0, deadline - time.monotonic())
