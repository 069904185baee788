"""Gives an administrator's commands to a guest's QEMU.

They use totemd's own socket, which every guest has. QEMU serves one client at a time, so each command connects anew.
The functions raise OperatorError or OSError.
"""

import json
import os
import re
import signal
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from totemd.errors import OperatorError
from totemd.ha.core.guests.handover import source_may_continue
from totemd.ha.runner.guests.qemu import runtime
from totemd.ha.runner.guests.qemu.process import Qemu
from totemd.host.paths import path_exists
from totemd.record import record

TURN_S: Final = 30.0
JOB_POLL_S: Final = 1.0

_COMPLAINT: Final = re.compile(r'^(Error: |unknown command: |Try "help )', re.MULTILINE)
_REMARK: Final = re.compile(r"OK|warning: .*|Formatting .*|Waiting for gdb .*|")
_QUESTIONS: Final = re.compile(r"(info|help|\?|x|xp|p|print|i|sum|g[pv]a2\w+|qom-list|qom-get|qemu-io)(?![\w-])")
"""The human monitor's commands that print something when they succeed."""


@record
class Answer:
    """QEMU's answer to a command."""

    result: Any
    text: str
    is_refusal: bool = False


def is_qmp(line: str) -> bool:
    """Return whether a line is meant for the machine protocol, and not for the human monitor."""
    return line.startswith("{")


def execute(directory: Path, line: str) -> Answer:
    """Run one line for the guest with this runtime directory."""
    if is_qmp(line):
        result = _ask(directory, *_parse(line))
        return Answer(result, json.dumps(result))
    text = str(_ask(directory, "human-monitor-command", {"command-line": line})).replace("\r\n", "\n").rstrip("\n")
    return Answer(text, text, is_refusal(line, text))


def is_refusal(line: str, output: str) -> bool:
    """Judge a command of the human monitor, which has no status. An action that succeeds prints next to nothing."""
    if _COMPLAINT.search(output):
        return True
    if _QUESTIONS.match(line):
        return False
    return not all(map(_REMARK.fullmatch, output.splitlines()))


def run_job(directory: Path, line: str) -> Answer:
    """Start a block job by QMP, and wait for its end. An interrupt cancels it."""
    command, arguments = _parse(line)
    ident = arguments.setdefault("job-id", f"totemctl-{os.urandom(4).hex()}")
    # Otherwise only an event would tell the result, and it would go to whoever is connected then.
    arguments["auto-dismiss"] = False
    _ask(directory, command, arguments)
    try:
        error = _await_job(directory, ident)
    except KeyboardInterrupt:
        with suppress(OperatorError, OSError):
            _ask(directory, "job-cancel", {"id": ident})
            _await_job(directory, ident)
        raise
    if error:
        raise OperatorError(f"the job has failed: {error}")
    return Answer({}, "The job has finished.")


def _await_job(directory: Path, ident: str) -> str:
    """Return why the job has failed, or ""."""
    while True:
        with suppress(_Busy), _connected(directory) as qemu:
            jobs = {job["id"]: job for job in qemu.ask("query-jobs")}
            if ident not in jobs:
                return "it was removed before its result was known"
            if jobs[ident]["status"] == "concluded":
                qemu.ask("job-dismiss", {"id": ident})
                return str(jobs[ident].get("error", ""))
        time.sleep(JOB_POLL_S)


def _parse(line: str) -> tuple[str, dict[str, Any]]:
    try:
        request = json.loads(line)
    except (ValueError, RecursionError) as error:
        raise OperatorError(f"the command is not valid JSON: {error}") from None
    command = request.pop("execute", None)
    arguments = request.pop("arguments", {})
    if request or not isinstance(command, str) or not isinstance(arguments, dict):
        raise OperatorError('a QMP command has the form {"execute": "NAME", "arguments": {...}}')
    return command, arguments


def _ask(directory: Path, command: str, arguments: dict[str, Any]) -> Any:
    with _connected(directory) as qemu:
        return qemu.ask(command, arguments)


class _Busy(OperatorError):
    """Another operation has the guest's turn."""


@contextmanager
def _connected(directory: Path) -> Iterator[Qemu]:
    # After Ctrl-Z, this process would keep every stop and move from its turn.
    blocked = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTSTP])
    try:
        with runtime.turn_within(directory, TURN_S):
            pid = runtime.read_pid(directory)
            if not pid or path_exists(directory / "left"):
                raise OperatorError(f"{directory.name} has stopped, or has left this node")
            if not source_may_continue(runtime.read_commitment(directory), is_revoked=False):
                raise _Busy(f"another node may have its memory, so {directory.name} takes no command for now")
            with closing(Qemu(directory, pid)) as qemu:
                yield qemu
    except BlockingIOError:
        raise _Busy(f"{directory.name} is starting, moving or stopping; try again afterwards") from None
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, blocked)
