"""The supervisor of `totemctl lock`, which stops the command and all its descendants before the lease expires.

It is a separate program in its own process group, so that it survives whatever kills or suspends the `totemctl`
processes. It reads JSON lines from a pipe: first a `Job`, then the lease's expiry time (CLOCK_BOOTTIME) after each
renewal, or null to stop the command. If the pipe is closed, it kills the command immediately. It exits with the
command's status, and writes any `Failure` to a second pipe.
"""

import fcntl
import json
import os
import signal
import sys
import time
from contextlib import suppress
from math import inf
from typing import Final, TypedDict

from totemd.cli.files import cgroups, descendants

TERM_SHARE: Final = 0.25
"""The fraction of the lock's lease that is left when the command is sent SIGTERM, if no renewal has arrived."""

KILL_SHARE: Final = 0.05
"""The fraction of the lock's lease that is left when the command is sent SIGKILL, if no renewal has arrived."""

GRACE_S: Final = 5.0
"""How long the command and its leftover processes get to exit after SIGTERM while the lock is still held."""

POLL_S: Final = 0.03
"""The polling interval while waiting for processes to exit."""

SLEEP_MAX_S: Final = 1.0
"""The longest time that the supervisor sleeps between checks of the lock's lease.

The limit is needed because timeouts do not advance while the host is suspended, but the lease does.
"""

PASSED_ON: Final = (signal.SIGTERM, signal.SIGHUP)
"""The signals that the processes of `totemctl lock` forward to their children until they reach the user's command."""

TERMINALS: Final = (signal.SIGINT, signal.SIGQUIT, signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU)
"""Signals that a terminal sends to the whole job, so the command receives them directly."""

WAITED: Final = frozenset({signal.SIGCHLD, signal.SIGIO, *PASSED_ON})
BLOCKED: Final = WAITED.union(TERMINALS)
"""The supervisor is started with these signals blocked."""


class Job(TypedDict):
    """The command to run, with its environment, lease and isolation settings."""

    command: list[str]
    environment: dict[str, str]
    """The variables to add to the command's environment."""
    blocked: list[int]
    """The command's signal mask."""
    lease_s: float
    until: float
    cgroup: bool
    pid_namespace: bool


class Failure(TypedDict):
    """The reason why the command did not run to completion."""

    step: str
    """The step that failed: "namespace" or "exec" (with `errno`), or "lease" if the lock's lease ran out."""
    errno: int


class Supervisor:
    """The supervisor of one command under `totemctl lock`, which starts it and stops it before the lease expires."""

    def __init__(self, control_pipe: int, failures: int) -> None:
        self._control_pipe = control_pipe
        self._failures = failures
        self._unread = b""
        self._job: Job | None = None
        self._until = 0.0
        self._stop_by = inf
        """The time at which a command that is being stopped is killed, even if the lock's lease lasts longer."""
        self._init = 0

    def run(self) -> int:
        """Read the command from the pipe, run it, kill its leftover processes, and return its exit status."""
        descendants.become_subreaper()
        while self._job is None and self._stop_by == inf:
            self._read()
        job = self._job
        if job is None:
            return 1
        fcntl.fcntl(self._control_pipe, fcntl.F_SETOWN, os.getpid())
        fcntl.fcntl(self._control_pipe, fcntl.F_SETFL, os.O_NONBLOCK | os.O_ASYNC)
        cgroups.destroy_abandoned()
        cgroup = cgroups.create() if job["cgroup"] else None
        try:
            status = self._run(job, cgroup)
            self._terminate(job)
            return status
        finally:
            if cgroup is not None:
                cgroup.destroy()
            descendants.kill_all()

    def _read(self) -> None:
        try:
            data = os.read(self._control_pipe, 1 << 16)
        except BlockingIOError:
            return
        if not data:
            self._stop_by = -inf
        *lines, self._unread = (self._unread + data).split(b"\n")
        for message in map(json.loads, lines):
            if message is None:
                self._stop_by = min(self._stop_by, _now() + GRACE_S)
            elif self._job is None:
                self._job, self._until = message, message["until"]
            else:
                self._until = message

    def _left_s(self, job: Job, share: float) -> float:
        """Return the seconds until only the fraction `share` of the lock's lease is left, after reading any
        renewals."""
        self._read()
        return self._until - share * job["lease_s"] - _now()

    def _run(self, job: Job, cgroup: cgroups.Cgroup | None) -> int:
        """Start the command and wait for it to exit, and return its exit status.

        Return 1 without waiting further if the lease is about to expire, a stop is requested, or the command cannot
        start.
        """
        try:
            self._init = descendants.start_pid_namespace() if job["pid_namespace"] else 0
        except OSError as error:
            return self._fail("namespace", error.errno)
        command = 0
        while (left_s := self._left_s(job, TERM_SHARE)) > 0:
            if self._stop_by != inf:
                return 1
            command = command or self._start(job, cgroup)
            received = signal.sigtimedwait(WAITED, min(left_s, SLEEP_MAX_S))
            if received is not None and received.si_signo in PASSED_ON:
                with suppress(PermissionError):
                    os.kill(command, received.si_signo)
            if (status := descendants.reap().get(command)) is not None:
                return status
        return self._fail("lease", 0)

    def _start(self, job: Job, cgroup: cgroups.Cgroup | None) -> int:
        command = os.fork()
        if command:
            # The command stays in the terminal's job.
            os.setpgid(0, 0)
            return command
        step = "namespace"
        try:
            descendants.die_with_parent(signal.SIGKILL)
            if cgroup is not None:
                cgroup.enter()
            if job["pid_namespace"]:
                descendants.mount_own_proc()
            step = "exec"
            # Python ignores these, and the command would inherit that.
            for number in (signal.SIGPIPE, signal.SIGXFSZ):
                signal.signal(number, signal.SIG_DFL)
            signal.pthread_sigmask(signal.SIG_SETMASK, job["blocked"])
            os.execvpe(job["command"][0], job["command"], {**os.environ, **job["environment"]})
        except OSError as error:
            self._fail(step, error.errno)
        finally:
            os._exit(1)

    def _fail(self, step: str, errno: int | None) -> int:
        with suppress(BrokenPipeError):
            os.write(self._failures, json.dumps(Failure(step=step, errno=errno or 0)).encode() + b"\n")
        return 1

    def _terminate(self, job: Job) -> None:
        """Send SIGTERM to the command's processes, and wait until they exit or the grace period or lease ends."""
        if self._stop_by == -inf:
            return
        if self._left_s(job, TERM_SHARE) > 0:
            self._stop_by = min(self._stop_by, _now() + GRACE_S)
        else:
            self._stop_by = min(self._stop_by, self._until)
        descendants.signal_all(signal.SIGTERM)
        # A stopped process handles SIGTERM only after it is continued.
        descendants.signal_all(signal.SIGCONT)
        while self._left_s(job, KILL_SHARE) > 0 and _now() < self._stop_by and set(descendants.find()) - {self._init}:
            time.sleep(POLL_S)


def _now() -> float:
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", 7))


def main() -> int:
    """Run the supervisor. The command-line arguments are the file descriptors of the two pipes."""
    control_pipe, failures = map(int, sys.argv[1:])
    os.set_inheritable(control_pipe, False)
    os.set_inheritable(failures, False)
    return Supervisor(control_pipe, failures).run()


if __name__ == "__main__":
    sys.exit(main())
