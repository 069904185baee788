"""A fork server that starts totemd's programs without importing them each time.

Imports dominate startup time, and tests start thousands of programs. So a server process imports each program once and
forks a copy for each start. The copy has its own process id, environment, directory, priority and namespaces,
and exits with the process that requested it.

Copies share their server's hash seed and memory, and skip the lazy imports. So only the tests with the marker
`forked` use them (`enabled`). For all others, and for the benchmarks, programs start as ordinary processes.
"""

import ctypes
import gc
import json
import os
import select
import signal
import socket
import subprocess
import sys
import tempfile
import time
import weakref
from collections.abc import Mapping, Sequence
from contextlib import suppress
from importlib import import_module
from threading import Lock
from typing import IO, Any, Final

PROGRAMS: Final = {
    "totemd.cli.daemon": (
        "cli.running daemon.main daemon.last_will daemon.managed.tasks daemon.net.encryption daemon.net.knet "
        "daemon.net.knet_transport shell.main"
    ),
    "totemd.cli.ctl": (
        "cli.commands_ring cli.cluster.status cli.cluster.change cli.cluster.create cli.cluster.join "
        "cli.cluster.members cli.cluster.parsers"
    ),
    "totemd.cli.files_daemon": "cli.files.serve files.store.server files.store.store",
}
"""The supported programs, each with the modules below `totemd` that it imports lazily in some release."""

ENTRY_POINTS: Final = {
    "totemd.cli.daemon": "totemd",
    "totemd.cli.ctl": "totemctl",
    "totemd.cli.files_daemon": "totemd_files",
}
"""The functions in `totemd.cli.entry` that the installed commands call."""

SETTINGS: Final = ("PYTHON", "LANG", "LC_", "LD_PRELOAD")
"""Prefixes of the environment variables that are read only at startup."""

REQUEST_MAX: Final = 1 << 17
DESCRIPTORS_MAX: Final = 4096
PR_SET_PDEATHSIG: Final = 1
SYS_PIDFD_OPEN: Final = 434

enabled = False


class Copy:
    """A program started by the fork server."""

    def __init__(self, pid: int, end: int) -> None:
        """`end`: the descriptor from which its exit status can be read."""
        self.pid = pid
        self._end = end
        self._status: int | None = None
        self._lock = Lock()
        weakref.finalize(self, os.close, end)

    def poll(self) -> int | None:
        """Return the exit status as `subprocess` does, or None if still running."""
        return self._read_status(0)

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the exit status. Raises TimeoutExpired."""
        status = self._read_status(None if timeout is None else int(timeout * 1000))
        if status is None:
            raise subprocess.TimeoutExpired(f"process {self.pid}", timeout or 0)
        return status

    def _read_status(self, timeout_ms: int | None) -> int | None:
        if self._status is None:
            watched = select.poll()
            watched.register(self._end, select.POLLIN)
            if watched.poll(timeout_ms):
                with self._lock:
                    if self._status is None:
                        # No status arrives if the fork server has exited, which also kills the copy.
                        self._status = int(os.read(self._end, 16) or -signal.SIGKILL)
        return self._status

    def send_signal(self, sig: int) -> None:
        """Send a signal, unless the process has exited."""
        if self.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, sig)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


class ForkServer:
    """The fork server for one program."""

    def __init__(self, python: str, program: str) -> None:
        self.settings = settings_of(os.environ)
        self._lock = Lock()
        self._channel, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            command = [python, "-P", __file__, str(theirs.fileno()), program]
            # The server exits when the other end of the channel is closed.
            self._process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                pass_fds=[theirs.fileno()],
            )

    def copy(self, request: dict[str, object], streams: Sequence[int]) -> Copy:
        """Fork a copy that runs `request` with these standard streams."""
        end, theirs = os.pipe()
        try:
            with self._lock:
                socket.send_fds(self._channel, [json.dumps(request).encode()], [*streams, theirs])
                pid = self._channel.recv(16)
                if not pid:
                    raise RuntimeError("the fork server has exited; see its standard error")
        except BaseException:
            os.close(end)
            raise
        finally:
            os.close(theirs)
        return Copy(int(pid), end)


_servers: dict[tuple[str, str, str], ForkServer] = {}
_making = Lock()


def settings_of(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the environment variables that must be equal in a copy and its fork server."""
    return {name: value for name, value in environment.items() if name.startswith(SETTINGS)}


def run(
    command: Sequence[str], *, timeout_s: float, text_in: str = "", environment: Mapping[str, str] = os.environ
) -> subprocess.CompletedProcess[str]:
    """Run `command` to completion and capture its output. Raises TimeoutExpired."""
    return run_forked(command, timeout_s, text_in, environment) or subprocess.run(
        command, input=text_in, capture_output=True, text=True, timeout=timeout_s, check=False, env=environment
    )


def _is_supported(command: Sequence[str]) -> bool:
    return enabled and len(command) >= 3 and command[1] == "-m" and command[2] in PROGRAMS


def fork(
    command: Sequence[str], streams: Sequence[IO[Any]], environment: Mapping[str, str], namespaces: Sequence[str] = ()
) -> Copy | None:
    """Fork `command` with these files as standard input, output and error. `namespaces` are paths in /proc to enter.

    Return None, without starting anything, if the command must be started normally.
    """
    if not _is_supported(command):
        return None
    key = command[0], command[2], os.environ.get("LD_PRELOAD", "")
    with _making:
        server = _servers.get(key)
        if server is None:
            server = _servers[key] = ForkServer(command[0], command[2])
    if server.settings != settings_of(environment):
        return None
    request = {
        "arguments": list(map(str, command[2:])),
        "environment": dict(environment),
        "directory": os.getcwd(),
        "priority": os.getpriority(os.PRIO_PROCESS, 0),
        "namespaces": namespaces,
    }
    return server.copy(request, [stream.fileno() for stream in streams])


def run_forked(
    command: Sequence[str],
    timeout_s: float,
    text_in: str,
    environment: Mapping[str, str],
    namespaces: Sequence[str] = (),
) -> subprocess.CompletedProcess[str] | None:
    """Fork `command` and run it to completion. Return None if `fork` does. Raises TimeoutExpired."""
    if not _is_supported(command):
        return None
    with (
        tempfile.TemporaryFile("w+") as given,
        tempfile.TemporaryFile("w+") as out,
        tempfile.TemporaryFile("w+") as errors,
    ):
        given.write(text_in)
        given.seek(0)
        copy = fork(command, (given, out, errors), environment, namespaces)
        if copy is None:
            return None
        try:
            status = copy.wait(timeout_s)
        except BaseException:
            copy.kill()
            copy.wait()
            raise
        # The file offsets are shared with the copy.
        out.seek(0)
        errors.seek(0)
        return subprocess.CompletedProcess(command, status, out.read(), errors.read())


# The server process


def main() -> int:
    """Run the fork server. In a forked copy, run the program and return its exit status."""
    channel, name = socket.socket(fileno=int(sys.argv[1])), sys.argv[2]
    import_module(name)
    for further in PROGRAMS[name].split():
        # A released totemd may lack the module.
        with suppress(ModuleNotFoundError):
            import_module(f"totemd.{further}")
    gc.freeze()
    request = _serve(channel)
    if request is None:
        return 0
    _become(request)
    status: int = getattr(import_module("totemd.cli.entry"), ENTRY_POINTS[name])()
    return status


def _serve(channel: socket.socket) -> dict[str, Any] | None:
    """Fork copies on request, and report their exit statuses.

    In a copy, return its request. In the server, return None once the channel is closed.
    """
    watched = select.poll()
    watched.register(channel, select.POLLIN)
    copies: dict[int, tuple[int, int]] = {}
    while True:
        for ready, _ in watched.poll():
            if ready == channel.fileno():
                data, given, _, _ = socket.recv_fds(channel, REQUEST_MAX, 4)
                if not data:
                    return None
                *streams, end = given
                pid = os.fork()
                if not pid:
                    for number, stream in enumerate(streams):
                        os.dup2(stream, number)
                    # Otherwise the descriptor would be closed later, after its number has been reused.
                    channel.detach()
                    os.closerange(3, DESCRIPTORS_MAX)
                    request: dict[str, Any] = json.loads(data)
                    return request
                for stream in streams:
                    os.close(stream)
                handle = _pidfd_open(pid)
                watched.register(handle, select.POLLIN)
                copies[handle] = pid, end
                channel.send(b"%d" % pid)
            else:
                watched.unregister(ready)
                os.close(ready)
                pid, end = copies.pop(ready)
                _, status = os.waitpid(pid, 0)
                # The requester may have closed the pipe.
                with suppress(BrokenPipeError):
                    os.write(end, b"%d" % os.waitstatus_to_exitcode(status))
                os.close(end)


def _pidfd_open(pid: int) -> int:
    """Call the kernel directly: not every Python has `os.pidfd_open`."""
    handle: int = ctypes.CDLL(None, use_errno=True).syscall(SYS_PIDFD_OPEN, pid, 0)
    if handle < 0:
        raise OSError(ctypes.get_errno(), "pidfd_open")
    return handle


def enter_namespace(path: str) -> None:
    """Move the calling thread into a namespace, such as /proc/PID/ns/net."""
    with open(path) as namespace:
        if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), 0):
            raise OSError(ctypes.get_errno(), "setns", path)


def _become(request: dict[str, Any]) -> None:
    """Adopt the requested directory, priority, environment and arguments, in a new session."""
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    os.chdir(request["directory"])
    for path in request["namespaces"]:
        enter_namespace(path)
    if os.getpriority(os.PRIO_PROCESS, 0) != request["priority"]:
        os.setpriority(os.PRIO_PROCESS, 0, request["priority"])
    os.environ.clear()
    os.environ.update(request["environment"])
    time.tzset()
    sys.argv = request["arguments"]


if __name__ == "__main__":
    sys.exit(main())
