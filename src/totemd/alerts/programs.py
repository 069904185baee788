"""Discovery and execution of the alert handler programs.

Anyone who can modify a handler or a directory on its path could run arbitrary code, so all of these must belong to
root.
"""

import os
import re
import signal
import stat
import subprocess
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from totemd.errors import OperatorError, printable
from totemd.host.portability import anonymous_file
from totemd.record import record

DIRECTORY: Final = Path("/etc/totemd/alerts.d")

PROGRAMS_MAX: Final = 20

TIME_MAX_S: Final = 30.0
"""The time limit for each handler."""

OUTPUT_MAX: Final = 64 * 1024
"""The maximum number of bytes that an alert handler may print. A handler that prints more is killed."""

SHOWN_MAX: Final = 2000
"""The number of bytes kept from the end of a handler's output."""

ENVIRONMENT: Final = {
    "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "LANG": "C.UTF-8",
}

_NAME: Final = re.compile(r"[A-Za-z0-9_-]+")
_URL: Final = re.compile(r"://(?:[^\s/]*@)?(?P<host>[^\s/?]*)\S*")


@record
class Program:
    """A file in the alert handler directory. If the file cannot be run, `problem` says why."""

    name: str
    path: str
    """The handler's file path, with symbolic links resolved."""
    problem: str = ""
    """The reason why this alert handler is skipped, such as unsafe permissions; empty if it can be run."""


@record
class Outcome:
    """The result of running one alert handler, a program that passes an alert on."""

    program: str
    problem: str
    """A description of how the handler failed, or an empty string if it succeeded."""
    seconds: float
    output: str


def programs(directory: Path = DIRECTORY, owner: int = 0) -> tuple[Program, ...]:
    """Return all files in the handler directory, sorted by name.

    Raise OperatorError if the directory is unreadable or cannot be trusted. `owner` is a uid that is trusted in
    addition to root.
    """
    owners = (0, owner)
    try:
        names = sorted(os.listdir(directory))
        problem = _permission_problem(directory.resolve(strict=True), owners)
    except FileNotFoundError:
        raise OperatorError(
            f"the alert handler directory {directory} does not exist: create it with install -d {directory}"
        ) from None
    except OSError as error:
        raise OperatorError(f"cannot read {directory}: {error.strerror}") from None
    if problem:
        raise OperatorError(
            f"refusing to run the alert handlers in {directory}, because the directory is unsafe: {problem}"
        )
    found: list[Program] = []
    for name in names:
        program = _program(directory / name, owners)
        if not program.problem and sum(not each.problem for each in found) == PROGRAMS_MAX:
            program = Program(name, program.path, f"too many alert handlers: only the first {PROGRAMS_MAX} are run")
        found.append(program)
    return tuple(found)


def _program(file: Path, owners: Collection[int]) -> Program:
    name, path = file.name, str(file)
    try:
        path = str(file.resolve(strict=True))
        mode = os.stat(path).st_mode
        problem = _permission_problem(Path(path), owners)
    except (OSError, RuntimeError) as error:
        return Program(name, path, getattr(error, "strerror", None) or "the handler is a symbolic link to itself")
    if not _NAME.fullmatch(name):
        problem = "a handler's name may contain only letters, digits, _ and -, so that backup files are not run"
    elif not stat.S_ISREG(mode):
        problem = "the handler is not a regular file"
    elif not mode & 0o111:
        problem = f"the handler is not executable: chmod +x {path}"
    return Program(name, path, problem)


def _permission_problem(path: Path, owners: Collection[int]) -> str:
    """Return how an untrusted user could modify `path` and how to fix that, or an empty string if it is safe."""
    for part in (path, *path.parents):
        status = os.stat(part)
        if status.st_uid not in owners:
            return f"{part} is not owned by root: chown root {part}"
        # In a sticky directory other users can add files, but cannot replace this one.
        shared = part != path and status.st_mode & stat.S_ISVTX
        if status.st_mode & 0o022 and not shared:
            return f"{part} is writable by users other than root: chmod go-w {part}"
    return ""


async def run_all(found: Collection[Program], document: bytes) -> tuple[Outcome, ...]:
    """Run the alert handlers concurrently, each with the JSON `document` on standard input, and return their
    results."""
    outcomes: dict[str, Outcome] = {}

    async def run(program: Program) -> None:
        outcomes[program.name] = await _run(program, document)

    async with trio.open_nursery() as nursery:
        for program in found:
            nursery.start_soon(run, program)
    return tuple(outcomes[program.name] for program in found)


async def _run(program: Program, document: bytes) -> Outcome:
    begun = trio.current_time()
    output = bytearray()
    # Use a file rather than a pipe, because a handler need not read its input.
    input_file = anonymous_file("alert")
    try:
        os.write(input_file, document)
        os.lseek(input_file, 0, os.SEEK_SET)
        process = await trio.lowlevel.open_process(
            [program.path],
            stdin=input_file,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env=ENVIRONMENT,
            cwd="/",
            start_new_session=True,
        )
    except OSError as error:
        return Outcome(program.name, f"cannot be run: {error.strerror}", 0.0, "")
    finally:
        os.close(input_file)
    problem = await _wait_for_exit(process, output)
    text = output[-SHOWN_MAX:].decode(errors="replace")
    return Outcome(program.name, problem, round(trio.current_time() - begun, 3), text)


async def _wait_for_exit(process: trio.Process, output: bytearray) -> str:
    """Wait for an alert handler to exit, killing it if it runs too long or prints too much.

    Returns a description of its failure, or "" if it succeeded.
    """
    stdout = process.stdout
    assert stdout is not None

    async def read() -> None:
        async for data in stdout:
            output.extend(data)
            if len(output) > OUTPUT_MAX:
                ended.cancel()

    try:
        with trio.move_on_after(TIME_MAX_S) as ended:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(read)
                await process.wait()
                # A background process left by the handler may keep the output pipe open.
                nursery.cancel_scope.deadline = trio.current_time() + 0.1
        status = process.returncode
    finally:
        if process.returncode is None:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            with trio.CancelScope(shield=True):
                await process.wait()
    await stdout.aclose()
    if status is None:
        if len(output) > OUTPUT_MAX:
            return f"was killed: it printed more than {OUTPUT_MAX // 1024} KiB"
        return f"was killed: it took longer than {TIME_MAX_S:.0f} s"
    if status < 0:
        return f"was killed by signal {-status}"
    return f"failed with exit status {status}" if status else ""


def outcome_lines(outcomes: Collection[Outcome]) -> Iterator[str]:
    """Yield one line of text per alert handler, saying whether it succeeded and how long it ran."""
    for outcome in outcomes:
        last = next((line for line in reversed(outcome.output.splitlines()) if line.strip()), "")
        # A webhook's URL is its password, and this line is logged.
        last = _URL.sub(r"://\g<host>/***", last)
        detail = f": {printable(last.strip())[:200]}" if last and outcome.problem else ""
        yield f"{outcome.program} {outcome.problem or 'succeeded'} ({outcome.seconds:.1f} s){detail}"
