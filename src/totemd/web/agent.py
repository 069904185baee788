"""What is chosen on the page and changes something: `totemctl web login --act` carries it out.

The page's process may only look, and passes the choice on to that command, which stays for as long as its user wants.
It runs nothing but what is on the page's own list, and has the rights of whoever has typed it: the daemon checks
them as ever.
"""

import json
import subprocess
import sys
import time
from collections.abc import Mapping
from typing import Any, Final

import trio

from totemd.client.errors import ConnectionLost
from totemd.errors import printable
from totemd.web.actions import words_of

LINE_BYTES_MAX: Final = 256 * 1024

OUTPUT_MAX: Final = 64 * 1024
"""Characters of what a command has printed."""

COMMAND_S: Final = 90.0
"""How long one may take."""

ANSWER_S: Final = COMMAND_S + 10.0
"""How long its answer may take. After Ctrl-Z there is none."""


class Lines:
    """What comes in on a connection, line by line."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream
        self._buffer = b""

    async def take(self) -> bytes:
        """The next one; empty: there is none any more, or it is too long."""
        while b"\n" not in self._buffer:
            piece = await self._stream.receive_some(4096) if len(self._buffer) < LINE_BYTES_MAX else b""
            if not piece:
                return b""
            self._buffer += piece
        line, _, self._buffer = self._buffer.partition(b"\n")
        return line


class Agent:
    """The command, for the page's process."""

    def __init__(self, stream: trio.SocketStream, lines: Lines) -> None:
        self._stream = stream
        self._lines = lines
        self._turn = trio.Lock()
        self._number = 0
        self._told, self._answers = trio.open_memory_channel[bytes](1)
        self.is_there = True

    async def serve(self) -> None:
        """Take its answers until it has ended."""
        try:
            while line := await self._lines.take():
                await self._told.send(line)
        finally:
            self.is_there = False
            self._told.close()

    async def run(self, command: str, nodeid: object) -> str:
        """What the command has printed. ConnectionLost: there is nobody any more who runs it."""
        async with self._turn:
            self._number += 1
            request = {"number": self._number, "command": command, "nodeid": nodeid}
            try:
                with trio.fail_after(ANSWER_S):
                    await self._stream.send_all(json.dumps(request).encode() + b"\n")
                    while True:
                        answer = json.loads(await self._answers.receive())
                        # Of an earlier one nobody may have waited for the end.
                        if answer["number"] == self._number:
                            return str(answer["text"])
            except trio.TooSlowError:
                raise ConnectionLost("totemctl web login --act does not answer: does it stand still?") from None
            except (trio.BrokenResourceError, trio.ClosedResourceError, trio.EndOfChannel):
                raise ConnectionLost("totemctl web login --act has ended") from None
            except (ValueError, KeyError, TypeError) as error:
                raise ConnectionLost(f"totemctl web login --act gives no answer that can be read: {error}") from None


def carry_out(request: Mapping[str, Any]) -> Mapping[str, object]:
    """For the command: run what the page's process asks for, if it is on the list."""
    words = words_of(request.get("command"), request.get("nodeid"))
    if words is None:
        return {"number": request.get("number"), "text": "That is not on the list of what the page may have done."}
    print(f"{time.strftime('%H:%M:%S')} totemctl {' '.join(words)}", flush=True)
    # -P: nothing of the present directory is taken for a module.
    argv = [sys.executable, "-P", "-m", "totemd.cli.ctl", *words]
    try:
        done = subprocess.run(
            argv,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=COMMAND_S,
            check=False,
        )
    except subprocess.TimeoutExpired:
        text = f"It was ended, as it took more than {COMMAND_S:g} s."
    else:
        text = done.stdout.decode(errors="replace")[:OUTPUT_MAX]
        text += f"\nExit status {done.returncode}" if done.returncode else ""
    print("".join(f"  {printable(line)}\n" for line in text.splitlines()), end="", flush=True)
    return {"number": request.get("number"), "text": text or "Done."}
