"""The health checks of highly available services: TCP, HTTP, HTTPS and shell commands."""

import errno
import os
import re
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import cache, lru_cache, partial
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit
lazy import ssl

import trio

from totemd.ha.core.local.check_times import IoCounters
from totemd.ha.core.model.definitions import Supervision
from totemd.ha.core.model.urls import public_url
from totemd.ha.runner import cgroups
from totemd.host.processes import EXAMINED_MAX, cgroup_processes
from totemd.host.shortage.failures import SHORTAGES
from totemd.host.shortage.tasks import has_free_tasks
from totemd.host.shortage.threads import has_idle_thread, in_thread
from totemd.limits import SERVICES_MAX

OUTPUT_MAX: Final = 2000
"""How many bytes from the end of a failed command's output are logged."""
OUTPUT_LINES_MAX: Final = 5
"""How many of its lines the status shows, beside those of the units."""
LOG_REPEAT_S: Final = 60.0


class NoVerdict(str):
    """The result of a check that could not be tried, and so says nothing about the service."""

    __slots__ = ()


class CommandFailure(str):
    """The result of a command that has failed. Its output may hold secrets, so it is not part of the text."""

    output = ""
    status: int | None = None
    """None if it has not ended by itself."""


NOT_TRIED: Final = NoVerdict("this host is too short of tasks, memory or file descriptors to run the check")

_PIPELINE_TASKS: Final = 8
_STATUS_BYTES: Final = len("HTTP/1.1 200")
_PIPE_BYTES: Final = 1 << 16
_READ_PAUSE_S: Final = 0.005
_THREAD_WAIT_S: Final = 3.0
_REAP_S: Final = 0.1
_LAUNCHES: Final = trio.CapacityLimiter(8)
_IO_READERS: Final = trio.CapacityLimiter(2)
_INHERITED: Final = ("PATH", "LANG")
# The command must not inherit the runner's protection from the OOM killer, or its priority.
_LAUNCHER: Final = '{ echo 0 >/proc/self/oom_score_adj; } 2>/dev/null; exec nice -n "$1" /bin/sh -c -- "$2"'
# All users can read a process's arguments, but not its environment.
_VARIABLE: Final = "TOTEMD_COMMAND"
_EVALUATOR: Final = f'eval "unset {_VARIABLE}; ${_VARIABLE}"'


async def check(url: str, supervision: Supervision, environment: Mapping[str, str]) -> str:
    """Request `url` and run the check command, where they are set. Return an error message, or "" if they pass.

    All users can read the message, so it contains neither the command nor its output.
    """
    if url and (cause := await _check_url(url, supervision.check_timeout_s)):
        return cause if isinstance(cause, NoVerdict) else f"the check of {public_url(url)} failed: {cause}"
    if not supervision.check_command:
        return ""
    output = bytearray()
    cause, status = await _check_command(supervision, environment, output)
    if not cause or isinstance(cause, NoVerdict):
        return cause
    failure = CommandFailure(f"the check command failed: {cause}")
    failure.status = status
    failure.output = output.decode(errors="replace").strip()
    if failure.output:
        _log_once(environment.get("TOTEMD_SERVICE", "service"), failure.output, trio.current_time() // LOG_REPEAT_S)
    return failure


def output_of(result: str) -> tuple[str, ...]:
    """Return the lines that a result of `check` adds to the failure log."""
    if not isinstance(result, CommandFailure):
        return ()
    return tuple(f"check command: {line}" for line in result.output.splitlines()[-OUTPUT_LINES_MAX:])


async def io_counters(units: Collection[str]) -> IoCounters:
    """Return what the processes of these units have read and written. Raises OSError."""
    totals: Counter[str] = Counter()

    def add_up() -> None:
        # The cgroup's own counters need IOAccounting=, and miss network file systems and cached files.
        for cgroup in cgroups.find(units):
            for pid in sorted(cgroup_processes(cgroup))[:EXAMINED_MAX]:
                with suppress(FileNotFoundError, ProcessLookupError):
                    for line in Path(f"/proc/{pid}/io").read_text().splitlines():
                        name, _, value = line.partition(":")
                        totals[name] += int(value)

    # A process that hangs in exec blocks the read, which must not delay the service's stop.
    with trio.move_on_after(_THREAD_WAIT_S):
        await in_thread(add_up, abandon_on_cancel=True, limiter=_IO_READERS)
        return IoCounters(totals["rchar"], totals["wchar"], totals["read_bytes"], totals["write_bytes"])
    raise TimeoutError("the IO counters could not be read in time")


async def _check_url(url: str, timeout_s: float) -> str:
    with trio.move_on_after(timeout_s):
        try:
            return await _request(url)
        except (OSError, ValueError, MemoryError, trio.BrokenResourceError) as error:
            return NOT_TRIED if SHORTAGES.explain(error) else _describe(error)
    return NOT_TRIED if _may_lack_a_thread(url) else f"no reply within {timeout_s:g} s"


def _may_lack_a_thread(url: str) -> bool:
    """Return whether the lookup of the URL's host may never have begun."""
    try:
        ip_address(urlsplit(url).hostname or "")
    except ValueError:
        return not has_idle_thread()
    return False


def _describe(error: BaseException) -> str:
    if inner := error.exceptions[0] if isinstance(error, BaseExceptionGroup) else error.__cause__:
        return _describe(inner)
    if type(error).__module__ == "ssl":
        # Its errno is a code of OpenSSL.
        reason = getattr(error, "reason", None) or "connection closed"
        return f"TLS error: {reason.lower().replace('_', ' ')}"
    number = getattr(error, "errno", None) or 0
    return os.strerror(number) if number > 0 else str(error)


async def _request(url: str) -> str:
    parts = urlsplit(url)
    host, port = (parts.hostname or "").encode(), parts.port or (443 if parts.scheme == "https" else 80)
    stream: trio.abc.Stream
    async with await trio.open_tcp_stream(host, port) as stream:
        if parts.scheme == "tcp":
            return ""
        if parts.scheme == "https":
            stream = trio.SSLStream(stream, _tls_context(), server_hostname=host, https_compatible=True)
        target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
        headers = f"Host: {parts.netloc}\r\nUser-Agent: totemd-services\r\nConnection: close\r\n"
        await stream.send_all(f"GET {target} HTTP/1.1\r\n{headers}\r\n".encode())
        reply = b""
        while len(reply) < _STATUS_BYTES and (data := await stream.receive_some()):
            reply += data
    status = re.match(rb"HTTP/1\.\d (\d{3})", reply)
    if status is None:
        return "the reply to the health check is not an HTTP/1.x response"
    return "" if 200 <= int(status[1]) < 400 else f"HTTP status {int(status[1])}"


@cache
def _tls_context() -> ssl.SSLContext:
    # The check sends no secret, and neither a restart nor a move would repair a certificate.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


async def _check_command(
    supervision: Supervision, environment: Mapping[str, str], output: bytearray
) -> tuple[str, int | None]:
    """Return why the command has failed, or "", and its exit status."""
    try:
        status = await run_command(supervision.check_command, environment, supervision.check_timeout_s, output)
        # The shell may have got the last task, and failed to fork.
        if status != 0 and not await _launch(partial(has_free_tasks, _PIPELINE_TASKS)):
            return NOT_TRIED, None
    except (OSError, ValueError, MemoryError) as error:
        cause = NOT_TRIED if SHORTAGES.explain(error) else f"cannot run it: {_describe(error)}"
        return cause, None
    if status == 0:
        return "", status
    if status is None:
        return f"it did not end within {supervision.check_timeout_s:g} s", None
    cause = f"exit status {status}" if status > 0 else f"killed by signal {-status}"
    return cause, status


async def _launch[T](function: Callable[[], T]) -> T:
    """Run `function` to its end in a thread. Raise OSError if none is to be had in time."""
    async with _LAUNCHES:
        with trio.move_on_after(_THREAD_WAIT_S):
            return await in_thread(function, essential=True)
    raise OSError(errno.EAGAIN, "no thread became free")


@lru_cache(SERVICES_MAX)
def _log_once(name: str, output: str, _period: float) -> None:
    with suppress(OSError):
        print(f"{name}: output of the failed check command: {output!r}", file=sys.stderr, flush=True)


async def run_command(
    command: str,
    environment: Mapping[str, str],
    timeout_s: float,
    output: bytearray,
    on_output: Callable[[], object] = lambda: None,
) -> int | None:
    """Return a command's exit status, or None after the timeout. Its process group is killed in any case."""
    inherited = {name: os.environ[name] for name in _INHERITED if name in os.environ}
    reader, writer = os.pipe()
    with open(reader, "rb", buffering=0), open(writer, "wb", buffering=0):
        os.set_blocking(reader, False)
        launch = partial(
            subprocess.Popen,
            ["/bin/sh", "-c", _LAUNCHER, "sh", str(max(0, -os.nice(0))), _EVALUATOR],
            stdin=subprocess.DEVNULL,
            stdout=writer,
            stderr=writer,
            cwd="/",
            env={**inherited, **environment, _VARIABLE: command},
            start_new_session=True,
        )
        process = await _launch(launch)
        try:
            with trio.move_on_after(timeout_s) as waiting:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(_collect, reader, output, on_output)
                    await _wait(process)
                    waiting.cancel()
            _read_tail(reader, output)
            return process.poll()
        finally:
            with suppress(OSError):
                os.killpg(process.pid, signal.SIGKILL)
            # A process that hangs in disk IO must not delay the service's stop. The subprocess module reaps it later.
            with trio.CancelScope(deadline=trio.current_time() + _REAP_S, shield=True):
                await _wait(process)


async def _wait(process: subprocess.Popen[Any]) -> None:
    # trio's own wait needs a descriptor or a thread, and ends the program if it gets neither.
    pause_s = _READ_PAUSE_S
    while process.poll() is None:
        await trio.sleep(pause_s)
        pause_s = min(2 * pause_s, _REAP_S)


async def _collect(reader: int, output: bytearray, on_output: Callable[[], object]) -> None:
    while True:
        await trio.lowlevel.wait_readable(reader)
        _read_tail(reader, output)
        on_output()
        # Endless output must not keep the runner busy.
        await trio.sleep(_READ_PAUSE_S)


def _read_tail(reader: int, output: bytearray) -> None:
    with suppress(BlockingIOError):
        output += os.read(reader, _PIPE_BYTES)
        del output[:-OUTPUT_MAX]
