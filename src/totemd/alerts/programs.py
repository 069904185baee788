"""The programs that are told of alerts: which there are, and running them.

Whoever can change one of them, or what is on the way to it, could have anything run. So all of that has to be root's.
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
"""For each program."""

OUTPUT_MAX: Final = 64 * 1024
"""Who prints more is ended."""

SHOWN_MAX: Final = 2000
"""Characters of the output's end that are kept."""

ENVIRONMENT: Final = {
    "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "LANG": "C.UTF-8",
}

_NAME: Final = re.compile(r"[A-Za-z0-9_-]+")


@record
class Program:
    """A file in the directory."""

    name: str
    path: str
    """Without symbolic links."""
    problem: str = ""
    """Why it is not run."""


@record
class Outcome:
    """What became of one run."""

    program: str
    problem: str
    """Empty: it did its work."""
    seconds: float
    output: str


def programs(directory: Path = DIRECTORY, owner: int = 0) -> tuple[Program, ...]:
    """All files there, in the order of their names. OperatorError if none of them can be trusted. `owner`: whose they
    have to be, but for root."""
    owners = (0, owner)
    try:
        names = sorted(os.listdir(directory))
        problem = _danger(directory.resolve(strict=True), owners)
    except FileNotFoundError:
        raise OperatorError(f"there is no directory {directory}: install -d {directory}") from None
    except OSError as error:
        raise OperatorError(f"cannot read {directory}: {error.strerror}") from None
    if problem:
        raise OperatorError(f"no program in {directory} is run: {problem}")
    found: list[Program] = []
    for name in names:
        program = _program(directory / name, owners)
        if not program.problem and sum(not each.problem for each in found) == PROGRAMS_MAX:
            program = Program(name, program.path, f"there are {PROGRAMS_MAX} others, the most allowed")
        found.append(program)
    return tuple(found)


def _program(file: Path, owners: Collection[int]) -> Program:
    name, path = file.name, str(file)
    try:
        path = str(file.resolve(strict=True))
        mode = os.stat(path).st_mode
        problem = _danger(Path(path), owners)
    except (OSError, RuntimeError) as error:
        return Program(name, path, getattr(error, "strerror", None) or "it is a symbolic link to itself")
    if not _NAME.fullmatch(name):
        problem = "its name has other characters than letters, digits, _ and -, as copies of editors and packages do"
    elif not stat.S_ISREG(mode):
        problem = "it is no file"
    elif not mode & 0o111:
        problem = f"it is not executable: chmod +x {path}"
    return Program(name, path, problem)


def _danger(path: Path, owners: Collection[int]) -> str:
    """How others than root could change what is there, and what to do about it."""
    for part in (path, *path.parents):
        status = os.stat(part)
        if status.st_uid not in owners:
            return f"{part} is not root's: chown root {part}"
        # Where the sticky bit is, others can add files, but not replace this one.
        shared = part != path and status.st_mode & stat.S_ISVTX
        if status.st_mode & 0o022 and not shared:
            return f"others than root may write {part}: chmod go-w {part}"
    return ""


async def run_all(found: Collection[Program], document: bytes) -> tuple[Outcome, ...]:
    """Have all of them told, each for itself and at the same time."""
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
    # Not a pipe: a program need not read what it is told.
    told = anonymous_file("alert")
    try:
        os.write(told, document)
        os.lseek(told, 0, os.SEEK_SET)
        process = await trio.lowlevel.open_process(
            [program.path],
            stdin=told,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env=ENVIRONMENT,
            cwd="/",
            start_new_session=True,
        )
    except OSError as error:
        return Outcome(program.name, f"cannot be run: {error.strerror}", 0.0, "")
    finally:
        os.close(told)
    problem = await _finished(process, output)
    text = output[-SHOWN_MAX:].decode(errors="replace")
    return Outcome(program.name, problem, round(trio.current_time() - begun, 3), text)


async def _finished(process: trio.Process, output: bytearray) -> str:
    """Wait until it has ended, or end it; what was wrong."""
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
                # What it has left running may keep its output open.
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
        much = len(output) > OUTPUT_MAX
        why = f"it printed more than {OUTPUT_MAX // 1024} KiB" if much else f"it took longer than {TIME_MAX_S:.0f} s"
        return f"was ended: {why}"
    if status < 0:
        return f"was ended by signal {-status}"
    return f"failed with exit status {status}" if status else ""


def told(outcomes: Collection[Outcome]) -> Iterator[str]:
    """A line for each program."""
    for outcome in outcomes:
        last = next((line for line in reversed(outcome.output.splitlines()) if line.strip()), "")
        said = f": {printable(last.strip())[:200]}" if last and outcome.problem else ""
        yield f"{outcome.program} {outcome.problem or 'has done it'} ({outcome.seconds:.1f} s){said}"
