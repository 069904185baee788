"""The agent, a process that runs management operations on behalf of the web UI.

A user starts the agent with `totemctl web login --act` and leaves it running. The web server then forwards the user's
actions to the agent. The agent runs only those in OPERATIONS. They run with that user's privileges, which the daemon
checks as usual.

This is an alternative to logging in with `totemctl web login --role`.
"""

import io
import json
import signal
import time
from argparse import Namespace
from collections.abc import Mapping
from contextlib import nullcontext, redirect_stderr, redirect_stdout
from typing import Any, Final

import trio

from totemd.client.errors import ConnectionLost
from totemd.errors import TotemdError, printable
from totemd.presentation.terminal.interrupted import report_pending_change
from totemd.presentation.terminal.once import Once
from totemd.presentation.terminal.operations import local_session
from totemd.web.agent_operations import CONFIGURATION_CHANGES, OPERATIONS, SENT_AS, perform

ALLOWED_COMMANDS: Final = tuple(OPERATIONS)

LINE_BYTES_MAX: Final = 256 * 1024

OUTPUT_MAX: Final = 64 * 1024
"""The maximum number of characters kept of a command's output."""

COMMAND_S: Final = 90.0
"""The time after which the agent abandons an operation."""

# That process never replies while it is suspended with Ctrl-Z.
ANSWER_S: Final = COMMAND_S + 10.0
"""Seconds that the web server waits for a result from the process that runs the web UI's commands."""


class Lines:
    """Reads newline-terminated lines from a trio socket stream, with a limit on line length."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream
        self._buffer = b""

    async def take(self) -> bytes:
        """Read and return the next line. Return b"" if the stream has ended or the line is too long."""
        while b"\n" not in self._buffer:
            piece = await self._stream.receive_some(4096) if len(self._buffer) < LINE_BYTES_MAX else b""
            if not piece:
                return b""
            self._buffer += piece
        line, _, self._buffer = self._buffer.partition(b"\n")
        return line


class Agent:
    """The web server's connection to a `totemctl web login --act` process, which runs the web UI's commands."""

    def __init__(self, stream: trio.SocketStream, lines: Lines) -> None:
        self._stream = stream
        self._lines = lines
        self._lock = trio.Lock()
        self._number = 0
        self._send_answer, self._answers = trio.open_memory_channel[bytes](1)
        self.is_there = True

    async def serve(self) -> None:
        """Read command output from the helper process that runs the web UI's commands, until the helper disconnects."""
        try:
            while line := await self._lines.take():
                await self._send_answer.send(line)
        finally:
            self.is_there = False
            self._send_answer.close()

    async def run(self, command: str, nodeid: object) -> str:
        """Run a command chosen in the web UI, and return its output.

        The command is sent to a helper process that has the user's privileges. The user starts this helper with
        `totemctl web login --act`. Raise ConnectionLost if no valid reply arrives.
        """
        async with self._lock:
            self._number += 1
            # Release 0.6 reads this; it goes with the next release.
            sent = SENT_AS.get(command, command)
            request = {"number": self._number, "command": sent, "nodeid": nodeid}
            try:
                with trio.fail_after(ANSWER_S):
                    await self._stream.send_all(json.dumps(request).encode() + b"\n")
                    while True:
                        answer = json.loads(await self._answers.receive())
                        # Skip late replies to earlier requests that were abandoned.
                        if answer["number"] == self._number:
                            return str(answer["text"])
            except trio.TooSlowError:
                raise ConnectionLost(
                    "the `totemctl web login --act` process, which runs the web UI's commands, does not answer: "
                    "check whether that process is suspended"
                ) from None
            except trio.BrokenResourceError, trio.ClosedResourceError, trio.EndOfChannel:
                raise ConnectionLost(
                    "`totemctl web login --act` has exited: run it again to use commands in the web UI"
                ) from None
            except (ValueError, KeyError, TypeError) as error:
                raise ConnectionLost(
                    f"the helper process that runs the web UI's commands sent an invalid reply ({error}); "
                    "restart the helper with: totemctl web login --act"
                ) from None


def arguments_for(entry: object, nodeid: object) -> list[str] | None:
    """Return totemctl's arguments for one of ALLOWED_COMMANDS; None for any other, or if the node id is missing."""
    if entry not in ALLOWED_COMMANDS or ("NODE" in str(entry) and type(nodeid) is not int):
        return None
    return [str(nodeid) if word == "NODE" else word for word in str(entry).split()[1:]]


def carry_out(request: Mapping[str, Any]) -> Mapping[str, object]:
    """Run an operation chosen in the web UI, if it is allowed, and return a reply with its output."""
    for command, sent in SENT_AS.items():
        if request.get("command") == sent:
            request = {**request, "command": command}
    words = arguments_for(request.get("command"), request.get("nodeid"))
    if words is None:
        return {"number": request.get("number"), "text": "The web UI is not allowed to run this command."}
    print(f"{time.strftime('%H:%M:%S')} totemctl {' '.join(words)}", flush=True)
    output = io.StringIO()
    try:
        with redirect_stdout(output), redirect_stderr(output):
            _run(request, words)
    except _TooSlow:
        print(f"The command was abandoned after {COMMAND_S:g} s. It may still take effect.", file=output)
    except (TotemdError, OSError) as error:
        print(f"totemctl: {error}\nExit status {getattr(error, 'exit_status', 1)}", file=output)
    except Exception as error:
        # An upgrade may have replaced the modules that an operation imports.
        print(f"totemctl: {error!r}; start `totemctl web login --act` again\nExit status 1", file=output)
    finally:
        text = output.getvalue()[:OUTPUT_MAX]
        print("".join(f"  {printable(line)}\n" for line in text.splitlines()), end="", flush=True)
    return {"number": request.get("number"), "text": text}


class _TooSlow(KeyboardInterrupt):
    """Unwinds an operation as Ctrl-C would, so that no later request waits behind it and then runs unexpectedly."""


def _run(request: Mapping[str, Any], words: list[str]) -> None:
    """Run an allowed request as a task of this user, and print its progress and result."""
    options = Namespace(socket=None, json=False, change_id=None, first_word=words[0])
    once = options.observer = Once(options, words)

    def command() -> int:
        changes_cluster = OPERATIONS[request["command"]][0] in CONFIGURATION_CHANGES
        with report_pending_change(options) if changes_cluster else nullcontext(), local_session(options) as session:
            session.on_progress = print
            print(perform(session, request["command"], request.get("nodeid")))
        return 0

    def abandon(*_: object) -> None:
        raise _TooSlow

    before = signal.signal(signal.SIGALRM, abandon)
    # The alarm repeats, because the clean-up may wait for the same hung daemon.
    signal.setitimer(signal.ITIMER_REAL, COMMAND_S, (ANSWER_S - COMMAND_S) / 4)
    try:
        once.run(command)
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)
