"""`totemctl lock`: run a command under a cluster lock, and stop the command before anyone else can get the lock.

Three processes are involved, each the parent of the next:

    totemctl             waits for its child to exit
      holder             holds and renews the lock, even while totemctl is suspended (Ctrl-Z)
        supervisor       stops the command if the lock is about to expire (`supervisor.py`)
          COMMAND ...

If one or two of the three are killed, a surviving process kills COMMAND and everything that COMMAND started.
"""

import json
import os
import signal
import sys
from argparse import Namespace
from contextlib import suppress
from typing import Final

from totemd.cli.files import cgroups, descendants, supervisor
from totemd.cli.files.command import connected
from totemd.cli.files.supervisor import KILL_SHARE, PASSED_ON, TERM_SHARE, TERMINALS, Failure, Job
from totemd.client import Lease, LockLost
from totemd.client.errors import Refused
from totemd.host.clock import sleep_s
from totemd.presentation.terminal.command import CommandError
from totemd.presentation.terminal.command_line import WrongUsage

TAKEN: Final = 75
"""The exit status of `totemctl lock` if another client holds the lock (EX_TEMPFAIL from sysexits.h)."""

# timeout(1) exits with the same status when it stops a command.
LOST: Final = 124
"""The exit status of `totemctl lock` if it lost the lock and therefore stopped the user's command."""

CANNOT_RUN: Final = 126
NOT_FOUND: Final = 127

# With a long lease, the check still runs at least once per second.
LOOK_SHARE: Final = 0.05
"""How often `totemctl lock` checks that its lock has been renewed, as a fraction of the --lease time.

It checks at least once per second.
"""

TOKEN: Final = "TOTEMD_LOCK_TOKEN"
"""The environment variable that passes the fencing token to the command run by `totemctl lock`.

The fencing token is a number that increases with each new holder of the lock.
"""


class TakenError(CommandError):
    """Another client holds the cluster lock that `totemctl lock` asked for."""

    exit_status = TAKEN


class LostError(CommandError):
    """`totemctl lock NAME -- COMMAND` lost the cluster lock, and therefore stopped COMMAND."""

    exit_status = LOST


class CannotRunError(CommandError):
    """The command given to `totemctl lock` does not exist or cannot be executed."""

    def __init__(self, command: str, error: OSError) -> None:
        super().__init__(f"cannot run {command!r}: {error.strerror}")
        self.exit_status = NOT_FOUND if isinstance(error, FileNotFoundError) else CANNOT_RUN


def lock(arguments: Namespace) -> int:
    """Run `totemctl lock NAME -- COMMAND`."""
    command = _command(arguments)
    sys.stdout.flush()
    descendants.become_subreaper()
    own = os.getpid()
    holder = os.fork()
    if holder:
        return _wait_for_holder(holder)
    descendants.die_with_parent(signal.SIGTERM)
    return _hold_lock(arguments, command, own) if os.getppid() == own else 1


def _command(arguments: Namespace) -> list[str]:
    """Return the COMMAND of `totemctl lock NAME [OPTIONS] -- COMMAND`."""
    words: list[str] = arguments.command
    words = words[1:] if words[:1] == ["--"] else words
    if not words or not words[0]:
        raise WrongUsage("the command to run is missing: totemctl lock NAME -- COMMAND")
    return words


def _wait_for_holder(holder: int) -> int:
    """Wait for the child process that holds the lock and return its exit status. Forward SIGTERM and SIGHUP to it."""
    for number in (signal.SIGINT, signal.SIGQUIT):
        signal.signal(number, signal.SIG_IGN)
    for number in PASSED_ON:
        signal.signal(number, lambda number, _: os.kill(holder, number))
    status = descendants.exit_status(os.waitpid(holder, 0)[1])
    for number in PASSED_ON:
        signal.signal(number, signal.SIG_IGN)
    _kill_leftovers()
    return status


def _kill_leftovers() -> None:
    """Kill any processes that the COMMAND of `totemctl lock NAME -- COMMAND` has left running."""
    # The supervisor normally does this, but it may have died first.
    descendants.kill_all()
    cgroups.destroy_abandoned()


def _hold_lock(arguments: Namespace, command: list[str], parent: int) -> int:
    """Run the command given to `totemctl lock` while holding the cluster lock. Return the exit status."""
    descendants.become_subreaper()
    run = _SupervisorHandle(command, parent, pid_namespace=arguments.pid_namespace)
    with connected(arguments, at_once=False) as files:
        try:
            with files.lock(arguments.name, lease_s=arguments.lease, wait_s=arguments.wait) as held:
                return run.run_command(held.lease)
        except LockLost as error:
            raise LostError(f"{error}; {command[0]} was terminated") from None
        except Refused as error:
            if error.code != "locked":
                raise
            raise TakenError(error.message) from None


class _SupervisorHandle:
    """A handle on the supervisor, the child process that runs the user's command for `totemctl lock`.

    Creating the handle starts the supervisor. The supervisor receives the command only after the lock is acquired, and
    stops the command if the lock is about to expire.
    """

    def __init__(self, command: list[str], parent: int, *, pid_namespace: bool) -> None:
        self._command = command
        self._parent = parent
        self._pid_namespace = pid_namespace
        self._blocked = signal.pthread_sigmask(signal.SIG_BLOCK, ())
        control_pipe, self._control_pipe = os.pipe()
        self._failures, failures = os.pipe()
        os.set_inheritable(control_pipe, True)
        os.set_inheritable(failures, True)
        words = [sys.executable, "-P", "-m", supervisor.__name__, str(control_pipe), str(failures)]
        self._pid = os.posix_spawn(sys.executable, words, os.environ, setsigmask=supervisor.BLOCKED)
        os.close(control_pipe)
        os.close(failures)

    def run_command(self, lease: Lease) -> int:
        """Run the command given to `totemctl lock` while a cluster lock (`lease`) is held, and return its exit status.

        Raise LockLost if the command had to be stopped because the lock could not be renewed in time.
        """
        for number in TERMINALS:
            signal.signal(number, signal.SIG_IGN)
        signal.pthread_sigmask(signal.SIG_BLOCK, supervisor.WAITED)
        try:
            status = self._wait(lease)
        finally:
            _kill_leftovers()
        os.set_blocking(self._failures, False)
        with suppress(BlockingIOError):
            if report := os.read(self._failures, 4096):
                raise self._error(json.loads(report.splitlines()[0]), lease)
        if status is None:
            raise self._error(Failure(step="lease", errno=0), lease)
        return status

    def _wait(self, lease: Lease) -> int | None:
        """Run the user's command through the supervisor, a child process, and return the supervisor's exit status.

        While waiting, tell the supervisor about each renewal of the cluster lock (`lease`). If the lock is about to
        expire, return None at once; the caller must then kill the command.
        """
        until = lease._expires_at
        self._send(
            Job(
                command=self._command,
                environment={TOKEN: str(lease.token)},
                blocked=sorted(self._blocked),
                lease_s=lease.lease_s,
                until=until,
                # When the main process of a service ends, systemd kills the service's cgroup.
                cgroup=os.environ.get("SYSTEMD_EXEC_PID") != str(self._parent),
                pid_namespace=self._pid_namespace,
            )
        )
        is_stopping = False
        while (status := descendants.reap().get(self._pid)) is None:
            left_s = lease.left_s - KILL_SHARE / 2 * lease.lease_s
            if left_s <= 0:
                return None
            if lease._expires_at != until:
                self._send(until := lease._expires_at)
            if os.getppid() != self._parent and not is_stopping:
                is_stopping = True
                self._send(None)
            received = signal.sigtimedwait(supervisor.WAITED, min(sleep_s(left_s), LOOK_SHARE * lease.lease_s, 1.0))
            if received is not None and received.si_signo in PASSED_ON and os.getppid() == self._parent:
                os.kill(self._pid, received.si_signo)
        return status

    def _send(self, message: Job | float | None) -> None:
        # Ignore a closed pipe: the supervisor's exit is detected when it is reaped.
        with suppress(BrokenPipeError), open(self._control_pipe, "wb", closefd=False) as pipe:
            pipe.write(json.dumps(message).encode() + b"\n")

    def _error(self, failure: Failure, lease: Lease) -> Exception:
        error = OSError(failure["errno"], os.strerror(failure["errno"]))
        if failure["step"] == "exec":
            return CannotRunError(self._command[0], error)
        if failure["step"] == "namespace":
            return CommandError(
                f"cannot create a PID namespace: {error.strerror}; run as root, or omit --pid-namespace"
            )
        lease.lost = (
            lease.lost or f"the lock's lease could not be renewed within {lease.lease_s * (1 - TERM_SHARE):g} s"
        )
        return LockLost(f"lock {lease.name!r} is lost: {lease.lost}")
