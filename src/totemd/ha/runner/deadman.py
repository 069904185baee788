"""The runner's end of the dead man's switch, a child process that ends the services in time [OWN-3].

`enforcer` is that process, and outlives the runner. In case both have died, the unit's ExecStopPost= starts another.
trio is imported late here, so that the child and that command stay small.
"""

import gc
import json
import os
import signal
import socket
import sys
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from math import inf
from typing import Final, NamedTuple

lazy import trio

from totemd.admin.service_units import RUNNER_UNIT
from totemd.ha.deadlines import Pulse
from totemd.ha.runner import cgroups
from totemd.ha.runner.enforcer import PACKET_BYTES, STATUS_BYTES, Enforcer, Status, feed_systemd, other_processes
from totemd.ha.runner.footprint import Footprint, Killer, load_all
from totemd.host.clock import clock
from totemd.host.shortage.failures import RETRY_S

HANG_S: Final = 30.0
"""A runner without a deadline is restarted if it hangs this long."""
LAST_CHANCE_S: Final = 1.0
"""Any other is restarted this long after its last deadline."""
WATCHDOG_SHARE: Final = 0.8
"""One that holds the watchdog is killed after this share of its timeout, which may spare the host a reset."""
RENEW_S: Final = 0.7
DISTANT_S: Final = 4.0
FORK_AGAIN_S: Final = 1.0
ANSWER_S: Final = 10.0
"""A child that leaves a request unanswered for this long is replaced."""
KILL_ANSWER_S: Final = 0.15
CONFIRM_TRIES: Final = 30
EXIT_WAIT_S: Final = 0.5
"""How long to wait for killed predecessors, which may hold the watchdog."""


class _Kill(NamedTuple):
    """A request that the child has yet to answer."""

    number: int
    at: float


def replace_switch() -> None:
    """Start a switch for the services of a runner that has ended, and kill whatever else is left in its unit.

    Return at once, so that the next runner can start. If the host lacks the means, return only after the deadlines.
    """
    with suppress(OSError):
        reader, writer = os.pipe()
        caller = os.getpid()
        if not os.fork():
            _succeed(caller, writer)
        os.close(writer)
        if os.read(reader, 1):
            return
    Enforcer().outlast()


def _succeed(caller: int, done: int) -> None:
    with _as_switch():
        footprints = load_all()
        enforcer = Enforcer(footprints, {one.name for one in footprints})
        if enforcer.get_ready():
            enforcer.predecessors = other_processes() - {caller}
            for cgroup in cgroups.find([RUNNER_UNIT]):
                cgroups.kill_each(cgroup, spared=[caller])
            if enforcer.has_deadlines:
                os.write(done, b"1")
        enforcer.outlast()


class Deadman:
    """Starts the child, and talks to it. Create it early, while the process is small."""

    def __init__(self) -> None:
        self.pulse = Pulse()
        self._deadline, self._sent_at = inf, -inf
        self._footprints = {footprint.name: footprint for footprint in load_all()}
        self._inherited = set(self._footprints)
        """The services of an earlier runner, until this one has attended to them."""
        self._predecessors = other_processes()
        self._unreleased: dict[str, int] = {}
        """The services that the child may act on, each with the number of the last request about it."""
        self._kills: dict[str, _Kill] = {}
        self._releasing = set[str]()
        self._killer = Killer()
        self._number = 0
        self._waiting: list[Callable[[], None]] = []
        self._channel: int | None = None
        """A bare descriptor: a socket object would be closed before this process has exited."""
        self._fork()

    @property
    def failure(self) -> str:
        """Why the deadlines of running services are not sure to hold; empty if they are."""
        return self._status.failure and self.problem

    @property
    def problem(self) -> str:
        """Why no service may start on this host; empty if one may."""
        cause = self._status.failure or self._status.shortage
        return cause and f"the dead man's switch is not ready: {cause}"

    def set(self, *deadlines: float, watchdog_s: int = 0) -> None:
        """Show a sign of life. `deadlines` are those of the services that the runner has not killed."""
        now, finite = clock(), [deadline for deadline in deadlines if deadline < inf]
        hangs_at = max(now, *finite) + LAST_CHANCE_S if finite else now + HANG_S
        self.pulse.hangs_at = min(hangs_at, now + WATCHDOG_SHARE * watchdog_s) if watchdog_s else hangs_at
        self.pulse.seen_at, deadline = now, min(finite, default=inf)
        if deadline < self._deadline:
            self._send("wake", None)
        self._flush()
        # Each message wakes systemd, so a distant deadline is not moved at every poll.
        can_wait = deadline == self._deadline or deadline > self._deadline > now + DISTANT_S
        if not (can_wait and now < self._sent_at + RENEW_S):
            self._deadline, self._sent_at = deadline, now
            feed_systemd(min(deadline, self.pulse.hangs_at))

    def watch(self, footprint: Footprint, *, is_new: bool = True) -> None:
        """Have a service killed at the time in its `Deadline`. `is_new` says that this file has just been created."""
        if is_new or footprint.name in self._inherited or footprint != self._footprints.get(footprint.name):
            self._inherited.discard(footprint.name)
            self._footprints[footprint.name] = footprint
            self._unreleased[footprint.name] = self._send("watch" if is_new else "update", footprint)
            self._killer.reserve(sum(one.can_block for one in self._footprints.values()))

    async def confirm(self) -> None:
        """Wait until the child has all that it needs for the watched services. Raise OSError if it has not."""
        for _ in range(CONFIRM_TRIES):
            await self._answered(self._send("wake", None))
            if not self.problem:
                return
            await trio.sleep(RETRY_S)
        raise OSError(self.problem or "the dead man's switch was not ready in time")

    async def take_over(self) -> None:
        """Kill the earlier switch once this one is ready. Otherwise it ends by itself, after the last deadline."""
        while self._has_predecessors():
            with suppress(OSError):
                await self.confirm()
                break
        for pid in self._predecessors & other_processes():
            # A switch leads a group with its systemctl.
            cgroups.kill_processes([-pid, pid])
        with trio.move_on_after(EXIT_WAIT_S):
            while self._has_predecessors():
                await trio.sleep(0.01)

    def _has_predecessors(self) -> bool:
        # A listing without this process's own switch has failed.
        if self._predecessors and (others := other_processes()):
            self._predecessors &= others
        return bool(self._predecessors)

    def kill(self, footprints: Collection[Footprint]) -> None:
        """Have these services killed now. If the child is missing or has not answered, a repeated call does it here."""
        now, wanted = clock(), [one for one in footprints if one.name not in self._releasing]
        self._kills = {name: kill for name, kill in self._kills.items() if kill.number > self._status.number}
        if new := [one for one in wanted if one.name not in self._kills]:
            number = self._send("kill", new)
            for one in new:
                self._unreleased[one.name], self._kills[one.name] = number, _Kill(number, now)
        if late := [one for one in wanted if self._channel is None or now > self._kills[one.name].at + KILL_ANSWER_S]:
            self._killer.kill(late)

    async def release(self, name: str) -> bool:
        """Withdraw a service of which nothing is left. Return False if a kill of it is still under way."""
        # An unmount outlasts the entry in the mount table, and also the kill of the process that has begun it.
        if name in self._footprints and self._footprints[name].mounts and self._has_predecessors():
            return False
        self._footprints.pop(name, None)
        self._inherited.discard(name)
        if name in self._unreleased:
            self._releasing.add(name)
            try:
                await self._answered(self._send("release", name))
            finally:
                self._releasing.discard(name)
        return (name not in self._unreleased or self._channel is None) and not self._killer.is_busy(name)

    async def run(self, changed: Callable[[], None]) -> None:
        """Read the child's answers, and replace it if it dies. Call `changed` when `problem` has changed."""
        self._killer.reserve(1)
        problem = ""
        while True:
            if self.problem != problem:
                problem = self.problem
                changed()
            if self._channel is None:
                await trio.sleep(FORK_AGAIN_S)
                self._fork()
            else:
                await trio.lowlevel.wait_readable(self._channel)
                self._receive(self._channel)
            while self._waiting:
                self._waiting.pop()()

    async def _answered(self, number: int) -> None:
        while self._channel is not None and self._status.number < number:
            news, child = trio.Event(), self._child
            self._waiting.append(news.set)
            # In steps, so that a pause of this process does not count against the child.
            for _ in range(int(ANSWER_S)):
                with trio.move_on_after(1):
                    await news.wait()
                    break
            if not news.is_set():
                cgroups.kill_processes([child])

    def _receive(self, channel: int) -> None:
        data = b""
        with suppress(ConnectionError):
            data = os.read(channel, STATUS_BYTES)
        if data:
            status = self._status = Status(*json.loads(data))
            names = set(status.names)
            known = self._unreleased.items()
            self._unreleased = {name: last for name, last in known if last > status.number or name in names}
            self._flush()
            return
        # The channel closes only when all of the child's threads have ended.
        os.close(channel)
        os.waitpid(self._child, 0)
        self._channel = None
        if self._status.number:
            self._fork()
        else:
            self._status = Status(failure="its process has ended right after its start")

    def _send(self, verb: str, argument: object) -> int:
        self._number += 1
        self._unsent += f"{json.dumps([self._number, verb, argument])}\n".encode()
        self._flush()
        return self._number

    def _flush(self) -> None:
        # `run` notices a dead child, and the next answer of a slow one leads here again.
        with suppress(OSError):
            while self._unsent and self._channel is not None:
                del self._unsent[: os.write(self._channel, self._unsent[:PACKET_BYTES])]

    def _fork(self) -> None:
        runner, self._unsent = os.getpid(), bytearray()
        try:
            ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
            with ours, theirs:
                self._child = os.fork()
                if not self._child:
                    _stand_by(theirs.fileno(), runner, self.pulse, self._footprints.values(), self._inherited)
                ours.setblocking(False)
                self._channel, self._status = ours.detach(), Status()
        except OSError as error:
            self._status = Status(failure=f"cannot start its process ({error.strerror})")
            return
        self._unreleased |= dict.fromkeys(self._footprints, self._send("wake", None))


def _stand_by(
    channel: int, runner: int, pulse: Pulse, footprints: Collection[Footprint], inherited: Collection[str]
) -> None:
    with _as_switch():
        os.closerange(3, channel)
        os.closerange(channel + 1, max(map(int, os.listdir("/proc/self/fd"))) + 1)
        enforcer, requests = Enforcer(footprints, inherited), socket.socket(fileno=channel)
        if inherited:
            enforcer.predecessors = other_processes() - {runner}
        try:
            enforcer.serve(requests, pulse)
        finally:
            if os.getppid() == runner:
                cgroups.kill_processes([runner])
            enforcer.outlast()


@contextmanager
def _as_switch() -> Iterator[None]:
    """Enclose the whole life of a forked switch."""
    try:
        # The parent's garbage would close descriptors whose numbers are in use again.
        gc.freeze()
        os.setpgid(0, 0)
        signal.set_wakeup_fd(-1)
        # `systemctl kill` and a host's shutdown send these to all of the unit's processes.
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGALRM):
            signal.signal(number, lambda *_: None)
        yield
    except Exception as error:
        sys.excepthook(type(error), error, error.__traceback__)
    finally:
        os._exit(0)
