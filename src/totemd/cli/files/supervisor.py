"""The supervisor process of `totemctl lock`: runs the user's command, and stops it before the lock expires.

The supervisor has its own Unix process group, so it keeps running if totemctl is killed or suspended. It stops the
command's descendants too, and exits with the command's status.

totemctl sends JSON lines to the supervisor through a pipe. The first line describes the command. Each later line is
either the lock's new expiry time (on `clock`), or null to stop the command. If the pipe closes, the supervisor
kills the command at once. Failures are reported to totemctl through a second pipe.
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
from totemd.host.clock import clock
from totemd.host.shortage.deadline import Reserve, lock_used_code

TERM_SHARE: Final = 0.25
"""How long before its cluster lock expires `totemctl lock` sends SIGTERM to the command that it runs.

The value is a fraction of --lease, the time for which the lock stays valid without renewal.
"""

KILL_SHARE: Final = 0.05
"""How long before its cluster lock expires `totemctl lock` sends SIGKILL to the command that it runs.

The value is a fraction of --lease, the time for which the lock stays valid without renewal.
"""

# If the lock is about to expire, KILL_SHARE determines the time of SIGKILL instead.
GRACE_S: Final = 5.0
"""The time between SIGTERM and SIGKILL when `totemctl lock` stops the user's command."""

POLL_S: Final = 0.03
"""The polling interval while waiting for processes to exit."""

PASSED_ON: Final = (signal.SIGTERM, signal.SIGHUP)
"""The signals that `totemctl lock` forwards to the command that it runs."""

# `totemctl lock` does not forward these, because the user's command gets them from the terminal directly.
TERMINALS: Final = (signal.SIGINT, signal.SIGQUIT, signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU)
"""The signals that a terminal sends to its foreground processes, such as SIGINT for Ctrl-C."""

WAITED: Final = frozenset({signal.SIGCHLD, signal.SIGIO, signal.SIGCONT, *PASSED_ON})
BLOCKED: Final = WAITED.union(TERMINALS)
"""The signals that are blocked in the supervisor process of `totemctl lock` from its start."""


class Job(TypedDict):
    """A request from `totemctl lock` to its supervisor process: run this command while the lock is held."""

    command: list[str]
    environment: dict[str, str]
    """The variables to add to the command's environment."""
    blocked: list[int]
    """The numbers of the signals to block in the command that `totemctl lock` runs."""
    lease_s: float
    until: float
    cgroup: bool
    pid_namespace: bool


class Failure(TypedDict):
    """An error report that `totemctl lock` receives from the child process that supervises the user's program."""

    step: str
    """The step at which `totemctl lock` failed to run the user's command under a cluster lock.

    It is "namespace" (creating a PID namespace), "exec" (starting the command) or "lease" (renewing the lock). The
    `errno` field applies only to the first two.
    """
    errno: int


class Supervisor:
    """The process that runs the user's command for `totemctl lock`, and stops the command before the lock expires."""

    def __init__(self, control_pipe: int, failures: int) -> None:
        self._control_pipe = control_pipe
        self._failures = failures
        self._unread = b""
        self._job: Job | None = None
        self._until = 0.0
        self._stop_by = inf
        """The deadline by which the command run by `totemctl lock` must exit, or else be killed with SIGKILL.

        It is infinity until there is a request to stop the command.
        """
        self._init = 0
        self._reserve = Reserve()
        self._known: list[int] = []
        """The command's processes at the last look. A search of a crowded host can take longer than the time left."""

    def run(self) -> int:
        """Receive the user's command from `totemctl lock`, run it, and return its exit status.

        Any processes that the command leaves behind are killed.
        """
        descendants.become_subreaper()
        if self._reserve.fill():
            # Use the code that the deadline needs.
            descendants.signal_all(0, [os.getpid(), *descendants.find(clock() + POLL_S)])
            time.sleep(0.001)
            signal.sigtimedwait((), 0)
            lock_used_code()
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
            self._reserve.open_up()
            descendants.signal_all(signal.SIGKILL, self._known)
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
                self._stop_by = min(self._stop_by, clock() + GRACE_S)
            elif self._job is None:
                self._job, self._until = message, message["until"]
            else:
                self._until = message

    def _remaining_s(self, job: Job, share: float) -> float:
        """Return the seconds until the cluster lock held by `totemctl lock` expires, minus a safety margin.

        The margin is `share` times the lock's timeout, which the option --lease sets.
        """
        # A renewal of the lock may be waiting in the pipe.
        self._read()
        return self._until - share * job["lease_s"] - clock()

    def _run(self, job: Job, cgroup: cgroups.Cgroup | None) -> int:
        """Start the user's command, wait for it to exit, and return its exit status.

        Return 1 at once if the command cannot start, the lock is about to expire, or `totemctl lock` asks to stop.
        """
        try:
            self._init = descendants.start_pid_namespace() if job["pid_namespace"] else 0
        except OSError as error:
            return self._fail("namespace", error.errno)
        command = 0
        while (left_s := self._remaining_s(job, TERM_SHARE)) > 0:
            if self._stop_by != inf:
                return 1
            command = command or self._start(job, cgroup)
            received = signal.sigtimedwait(WAITED, self._reserve.timeout_s(left_s))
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
        """Send SIGTERM to all processes of the user's command, and wait for them to exit.

        Stop waiting when the grace period ends or the lock is about to expire.
        """
        if self._stop_by == -inf:
            return
        if self._remaining_s(job, TERM_SHARE) > 0:
            self._stop_by = min(self._stop_by, clock() + GRACE_S)
        else:
            self._stop_by = min(self._stop_by, self._until)
        self._reserve.open_up()
        self._known = descendants.find(clock() + max(self._time_to_exit_s(job) / 2, POLL_S))
        descendants.signal_all(signal.SIGTERM, self._known)
        # A stopped process handles SIGTERM only after it is continued.
        descendants.signal_all(signal.SIGCONT, self._known)
        while set(self._known) - {self._init} and (left_s := self._time_to_exit_s(job)) > 0:
            until = clock() + left_s
            time.sleep(self._reserve.timeout_s(min(POLL_S, left_s)))
            found = descendants.find(until)
            self._known = found if clock() < until else self._known

    def _time_to_exit_s(self, job: Job) -> float:
        return min(self._remaining_s(job, KILL_SHARE), self._stop_by - clock())


def main() -> int:
    """Run the supervisor process of `totemctl lock`.

    Its two command-line arguments are file descriptors: a pipe for receiving instructions, and one for reporting
    failures.
    """
    control_pipe, failures = map(int, sys.argv[1:])
    os.set_inheritable(control_pipe, False)
    os.set_inheritable(failures, False)
    return Supervisor(control_pipe, failures).run()


if __name__ == "__main__":
    sys.exit(main())
