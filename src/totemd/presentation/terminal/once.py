"""Runs a command under a change id. A repeat prints the first run's output, and has its exit status."""

import os
import re
import sys
import time
from argparse import Namespace
from collections.abc import Callable, Sequence
from contextlib import ExitStack, redirect_stdout, suppress
from functools import cached_property
from typing import Any, Final
lazy import json
lazy from hashlib import file_digest

from totemd.errors import TotemdError, printable
lazy from totemd.admin.errors import NOT_APPLIED, CommandError, NoQuorumError
lazy from totemd.admin.files.source_bounds import LARGEST
lazy from totemd.admin.tasks import POLL_S, Task
lazy from totemd.client import blocking
lazy from totemd.client.errors import CannotConnect
lazy from totemd.presentation.render import jsonable
lazy from totemd.presentation.terminal.command import progress

FRESH_S: Final = 1.0
"""How long a command waits for the daemon to note an id that nobody can have used before."""
OUTPUT_MAX: Final = 16 * 1024 * 1024
INPUT_BYTES_MAX: Final = 16 * 1024 * 1024
"""No command accepts a larger file, unless it sets `reads_archive`."""
_SECRET: Final = r"totemd[a-z]?1-"
"""The prefix of tokens and tickets."""


class _Copy:
    """Stands in for standard output, and keeps what is written."""

    def __init__(self) -> None:
        self._stream, self.kept = sys.stdout, bytearray()

    def write(self, text: str) -> int:
        if len(self.kept) < OUTPUT_MAX:
            self.kept += text.encode(errors="replace")
        return self._stream.write(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


def _request(words: Sequence[str], wrapped: Sequence[str]) -> list[str]:
    """Return the words without totemctl's options that may differ in a repeat.

    `wrapped` are the last words, if they are the command line of another program.
    """
    skipped = ("--socket", "--files-socket", "--change-id")
    own = words[: len(words) - len(wrapped)]
    pairs = zip(["", *own], own, strict=False)
    kept = [word for before, word in pairs if before not in skipped and word.partition("=")[0] not in skipped]
    return [*kept, *wrapped]


def _input_digest(arguments: Namespace) -> list[str]:
    """Return the digest of the file in the argument that `reads` names. A pipe cannot be read twice, so it has none."""
    path = vars(arguments).get(vars(arguments).get("reads", ""))
    if path and path != "-" and os.path.isfile(path):
        # The command reports an unreadable file.
        with suppress(OSError), open(path, "rb") as file:
            size = os.fstat(file.fileno()).st_size
            # The command refuses a larger file, whatever is in it.
            return [file_digest(file, "sha256").hexdigest() if size <= _bytes_max(arguments) else str(size)]
    return []


def _bytes_max(arguments: Namespace) -> int:
    if not vars(arguments).get("reads_archive"):
        return INPUT_BYTES_MAX
    return LARGEST.packed_bytes


class Once(ExitStack):
    """The `Observer` of a command's operations. Without --change-id, it makes up an id at the first change."""

    def __init__(self, arguments: Namespace, words: Sequence[str]) -> None:
        super().__init__()
        self._arguments = arguments
        self._words = _request(words, vars(arguments).get("command", ()))
        self._task: Task | None = None
        self._output = _Copy()
        self._needs_id = arguments.change_id is None
        self._shows_id = self._needs_id and not arguments.json and sys.stderr.isatty()
        self._socket_is_store = arguments.first_word in ("files", "lock")

    @cached_property
    def _request(self) -> list[str]:
        # Not computed earlier, so that a command can refuse its input without it being read.
        return self._words + _input_digest(self._arguments)

    def run(self, command: Callable[[], int]) -> int:
        """Run the command unless it is a repeat, and return its exit status."""
        with self:
            if not self._needs_id and (status := self._repeat()) is not None:
                return status
            try:
                status = command()
            except TotemdError as error:
                self._finish(getattr(error, "exit_status", 1), error)
                raise
            self._finish(status, None)
        return status

    def _open(self, ident: str, **options: Any) -> Task:
        socket = None if self._socket_is_store else self._arguments.socket
        return Task(self.enter_context(blocking.connect(socket, name="totemctl", **options)), ident)

    def _own(self, task: Task) -> None:
        self._task = task
        self.enter_context(task.acting())
        self.enter_context(redirect_stdout(self._output))

    def _repeat(self) -> int | None:
        """Claim the id and return None, or else wait for the first run and repeat its result."""
        task, shown = self._open(self._arguments.change_id), None
        while (earlier := task.begin(self._request)) and earlier.state == "running":
            if earlier.progress != shown:
                shown = earlier.progress
                progress(self._arguments, f"this change is running already: {printable(shown) or 'waiting'}")
            time.sleep(POLL_S)
        if earlier is None:
            self._own(task)
            return None
        status, output, text = task.result_of(earlier)
        progress(self._arguments, "this change has run already; repeating its result")
        sys.stdout.write(output)
        if text:
            error = CommandError(text)
            error.exit_status = status
            raise error
        return int(status)

    def _finish(self, status: int, error: TotemdError | None) -> None:
        if self._task:
            is_void = isinstance(error, CannotConnect) or getattr(error, "code", "") in NOT_APPLIED
            # Some commands print their refusal themselves.
            is_void |= error is None and status == NoQuorumError.exit_status
            output, text = self._output.kept.decode(), str(error or "")
            # An id that a person has chosen may be guessed.
            if self._arguments.change_id and re.search(_SECRET, output) and not self._task.has_private_ring():
                status, output, text = (
                    1,
                    "",
                    "this change was made, but only an encrypted, managed cluster keeps its secret",
                )
            self._task.finish([status, output, text], is_void=is_void)

    def changing(self) -> None:
        # The daemon that belongs to another store's socket is not known.
        if self._needs_id and not (self._socket_is_store and self._arguments.socket):
            self._needs_id = False
            # Repairs must work without a daemon or a ring.
            with suppress(TotemdError):
                task = self._open(os.urandom(16).hex(), timeout_s=FRESH_S)
                task.begin(self._request, is_fresh=True)
                self._own(task)

    def report(self, progress: str) -> None:
        if self._task:
            self._task.report(progress)
            if self._shows_id:
                self._shows_id = False
                print(f"totemctl: this is --change-id {self._task.ident}", file=sys.stderr)

    def exiting(self, result: object, warnings: list[str]) -> None:
        if self._task:
            facts = {"changed": True, **jsonable(result), "warnings": warnings}
            self._task.promise([0, f"{json.dumps(facts) if self._arguments.json else result}\n", ""])
