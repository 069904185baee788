"""`totemctl lock`: run a command while a lock is held, and have it end before another node can have the lock.

    totemctl           waits, and ends whatever is left
      keeper           has the lock, renews it, and ends the command in time
        COMMAND ...

Whichever of the two is killed, the other one ends the command. The keeper goes on while the terminal has stopped its
job, so that the command still has the lock when it goes on.
"""

import os
import signal
import sys
import time
from argparse import Namespace
from typing import Final

from totemd.cli.command import CommandError
from totemd.cli.command_line import Parser, WrongUsage, common_options
from totemd.cli.files import descendants
from totemd.cli.files.command import connected
from totemd.cli.files.lock_parser import add_lock_options
from totemd.client import Lease, LockLost
from totemd.client.errors import Refused

TAKEN: Final = 75
"""EX_TEMPFAIL of sysexits.h."""

LOST: Final = 124
"""As timeout(1) has it for a command that it has ended."""

CANNOT_RUN: Final = 126
NOT_FOUND: Final = 127

TERM_SHARE: Final = 0.25
"""Of the lease: so long before its end the command is told to end."""

KILL_SHARE: Final = 0.05
"""So long before its end it is killed."""

GRACE_S: Final = 5.0
"""How long the command, or what it has left, may take to end when nothing presses."""

PASSED_ON: Final = (signal.SIGTERM, signal.SIGHUP)
"""Whoever gets one of these passes it on to the command, and waits for its end."""

TERMINALS: Final = (signal.SIGINT, signal.SIGQUIT)
"""All processes of a terminal's job get these, so the command has heard already."""

STOPPING: Final = (signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU)

WAITED: Final = frozenset({signal.SIGCHLD, *PASSED_ON})
"""What the keeper waits for, besides the lease's end."""

TOKEN: Final = "TOTEMD_LOCK_TOKEN"
"""In the command's environment: larger than that of whoever had the lock before."""


class TakenError(CommandError):
    """Somebody else has the lock."""

    exit_status = TAKEN


class LostError(CommandError):
    """The lock was lost, and the command was ended."""

    exit_status = LOST


class CannotRunError(CommandError):
    """There is no such command, or it cannot be run."""

    def __init__(self, command: str, error: OSError) -> None:
        super().__init__(f"cannot run {command!r}: {error.strerror}")
        self.exit_status = NOT_FOUND if isinstance(error, FileNotFoundError) else CANNOT_RUN


def lock(arguments: Namespace) -> int:
    """`totemctl lock NAME -- COMMAND`."""
    command = _command(arguments)
    sys.stdout.flush()
    descendants.adopt()
    own = os.getpid()
    keeper = os.fork()
    if keeper:
        return _watch(keeper)
    descendants.die_with_parent(signal.SIGTERM)
    return _keep(arguments, command, own) if os.getppid() == own else 1


def _command(arguments: Namespace) -> list[str]:
    """What is to be run. Options may stand behind the lock's name as well, up to `--`."""
    words: list[str] = arguments.command
    if words and words[0] != "--" and words[0].startswith("-"):
        if "--" not in words:
            raise WrongUsage("write -- before the command")
        parser = Parser(prog="totemctl lock", parents=[common_options(default=False)], add_help=False)
        add_lock_options(parser, default=False)
        parser.parse_args(words[: words.index("--")], arguments)
        words = words[words.index("--") :]
    words = words[1:] if words[:1] == ["--"] else words
    if not words or not words[0]:
        raise WrongUsage("the command to run is missing: totemctl lock NAME -- COMMAND")
    return words


def _watch(keeper: int) -> int:
    """Wait for the keeper, and hand on its exit status."""
    for number in TERMINALS:
        signal.signal(number, signal.SIG_IGN)
    for number in PASSED_ON:
        signal.signal(number, lambda number, _: os.kill(keeper, number))
    status = _status(os.waitpid(keeper, 0)[1])
    # Something is left if somebody has killed the keeper.
    while descendants.tell(signal.SIGKILL):
        time.sleep(descendants.LOOK_S)
    return status


def _status(ended: int) -> int:
    """An exit status as shells have it."""
    code = os.waitstatus_to_exitcode(ended)
    return 128 - code if code < 0 else code


def _keep(arguments: Namespace, command: list[str], parent: int) -> int:
    """Have the lock, and the command running meanwhile; its exit status."""
    descendants.adopt()
    starter = _Starter(command)
    with connected(arguments, at_once=False) as files:
        try:
            with files.lock(arguments.name, lease_s=arguments.lease, wait_s=arguments.wait) as held:
                return _Run(held.lease, parent).until_end(starter)
        except LockLost as error:
            raise LostError(f"{error}; {command[0]} was ended") from None
        except Refused as error:
            if error.code != "locked":
                raise
            raise TakenError(error.message) from None


class _Starter:
    """A process that becomes the command when it is told to. It is made before there are threads, which no process can
    be copied with."""

    def __init__(self, command: list[str]) -> None:
        self._command = command
        ready, self._go = os.pipe()
        self._failed, failed = os.pipe()
        self.pid = os.fork()
        if self.pid:
            os.close(ready)
            os.close(failed)
            return
        status = NOT_FOUND
        try:
            os.close(self._go)
            # Nobody ends it with the others if they are killed together.
            descendants.die_with_parent(signal.SIGKILL)
            token = os.read(ready, 100)
            if token:
                # Python ignores these, and the command would inherit that.
                for number in (signal.SIGPIPE, signal.SIGXFSZ):
                    signal.signal(number, signal.SIG_DFL)
                os.execvpe(command[0], command, {**os.environ, TOKEN: token.decode()})
        except OSError as error:
            os.write(failed, str(error.errno).encode())
        finally:
            os._exit(status)

    def start(self, token: int) -> int:
        """Have the command run: its process. CannotRunError."""
        os.write(self._go, str(token).encode())
        os.close(self._go)
        with os.fdopen(self._failed, "rb") as failed:
            said = failed.read()
        if said:
            raise CannotRunError(self._command[0], OSError(int(said), os.strerror(int(said))))
        return self.pid


class _Run:
    """The command while the lock is held, from the keeper's side."""

    def __init__(self, lease: Lease, parent: int) -> None:
        self._lease = lease
        self._parent = parent

    def until_end(self, starter: _Starter) -> int:
        """The command's exit status. LockLost: it was ended, as the lock could not be renewed."""
        for number in (*TERMINALS, *STOPPING):
            # The lock is kept while the terminal has stopped the command.
            signal.signal(number, signal.SIG_IGN)
        signal.pthread_sigmask(signal.SIG_BLOCK, WAITED)
        try:
            status = self._wait(starter.start(self._lease.token))
            # What it has left behind would go on without the lock.
            self._end_all(GRACE_S)
            return status
        finally:
            # Whatever has gone wrong here.
            self._end_all(0.0)

    def _wait(self, command: int) -> int:
        lease = self._lease
        while (status := _ended(command)) is None:
            left_s = lease.left_s - TERM_SHARE * lease.lease_s
            if left_s <= 0:
                self._end_all(lease.left_s)
                lease.lost = lease.lost or f"it could not be renewed for {lease.lease_s * (1 - TERM_SHARE):g} s"
                raise LockLost(f"lock {lease.name!r} is lost: {lease.lost}")
            if os.getppid() != self._parent:
                # It was killed, and so is the command.
                self._end_all(GRACE_S)
                return 1
            told = signal.sigtimedwait(WAITED, left_s)
            if told is not None and told.si_signo in PASSED_ON:
                os.kill(command, told.si_signo)
        return status

    def _end_all(self, within_s: float) -> None:
        end = time.monotonic() + within_s
        margin_s = KILL_SHARE * self._lease.lease_s
        descendants.end(lambda: min(end - time.monotonic(), self._lease.left_s) - margin_s)


def _ended(command: int) -> int | None:
    """The command's exit status, once it has ended. Others that came back to this process are let go."""
    while True:
        pid, status = os.waitpid(-1, os.WNOHANG)
        if not pid:
            return None
        if pid == command:
            return _status(status)
