"""Runs agents and storage tools, which may hang."""

import os
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from threading import Event
from typing import BinaryIO, Final, NamedTuple

from totemd.errors import OperatorError
from totemd.host.portability import anonymous_file, stop_growth
from totemd.host.shortage.failures import lacking

OUTPUT_BYTES_MAX: Final = 1 << 20
_ENVIRONMENT: Final = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C.UTF-8"}
_REAP_S: Final = 1.0
_POLL_S: Final = 0.02


class Outcome(NamedTuple):
    status: int
    output: str
    errors: str


class Late(OperatorError):
    """A program was killed at its timeout, after it had written `output`."""

    def __init__(self, message: str, output: str) -> None:
        super().__init__(message)
        self.output = output


def _text(file: BinaryIO) -> str:
    return os.pread(file.fileno(), OUTPUT_BYTES_MAX, 0).decode(errors="replace")


@contextmanager
def _capture() -> Iterator[BinaryIO]:
    """Yield a file in memory. A daemon that the program leaves would keep a pipe open, and must not fill this."""
    with open(anonymous_file("output", sealable=True), "rb") as file:
        try:
            yield file
        finally:
            stop_growth(file.fileno())


def _wait(process: subprocess.Popen[bytes], timeout_s: float, stop: Event | None) -> int:
    deadline = time.monotonic() + timeout_s
    while stop and process.poll() is None and time.monotonic() < deadline:
        if stop.wait(_POLL_S):
            process.terminate()
            break
    return process.wait(max(0, deadline - time.monotonic()))


def path_of(program: str) -> str:
    """Return where a program is installed, or ""."""
    return shutil.which(program, path=_ENVIRONMENT["PATH"]) or ""


def is_installed(program: str) -> bool:
    return bool(path_of(program))


def run(
    words: Sequence[str],
    timeout_s: float,
    environment: Mapping[str, str] | None = None,
    *,
    text_in: str = "",
    stop: Event | None = None,
) -> Outcome:
    """Run a program in a clean environment. Raise OperatorError if it cannot start or is late, or OSError.

    The program gets SIGTERM once `stop` is set.
    """
    with _capture() as output, _capture() as errors, _capture() as given:
        os.pwrite(given.fileno(), text_in.encode(), 0)
        try:
            process = subprocess.Popen(
                words,
                stdin=given if text_in else subprocess.DEVNULL,
                stdout=output,
                stderr=errors,
                env={**_ENVIRONMENT, **(environment or {})},
                process_group=0,
            )
        except OSError as error:
            if lacking(error):
                raise
            raise OperatorError(f"cannot run {words[0]}: {error.strerror}") from None
        try:
            status = _wait(process, timeout_s, stop)
        except subprocess.TimeoutExpired:
            raise Late(
                f"`{' '.join(words[:2])}` did not finish within {timeout_s:g} s", _text(output) + _text(errors)
            ) from None
        finally:
            if process.returncode is None:
                # A process that waits for a dead disk outlasts SIGKILL.
                with suppress(ProcessLookupError, subprocess.TimeoutExpired):
                    os.killpg(process.pid, signal.SIGKILL)
                    process.wait(_REAP_S)
        return Outcome(status, _text(output), _text(errors))
