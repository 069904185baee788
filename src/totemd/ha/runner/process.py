"""The event loop of totemd-services, the process that runs highly available services on this node.

The loop connects the failover logic (`Runner`) to the daemon, the shared files and systemd.
"""

import os
import signal
import sys
from collections.abc import Mapping
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Final

import trio

from totemd.client import open_client
from totemd.client._contending import Follower, poll_lease
from totemd.client._plans import clock
from totemd.client.errors import TotemdClientError
from totemd.client.files import DEFAULT_SOCKET
from totemd.errors import printable
from totemd.ha import host_files
from totemd.ha.core.model import DEFINITIONS, ROOT, RUNNERS, Resources, Snapshot
from totemd.ha.core.ownership import Contender, Done, LeaseState
from totemd.ha.core.ports import Condition
from totemd.ha.core.runner import Runner
from totemd.ha.flag import FLAG
from totemd.ha.runner.systemd import Systemd
from totemd.ha.runner.watchdog import Watchdog
from totemd.ha.runner.workload import SystemdWorkload
from totemd.ha.trust import root_only
from totemd.host.service_manager import notify_service_manager, one_line

HOST_ID: Final = Path("/var/lib/totemd-services/host-id")
"""A random id of this host. /etc/machine-id would not do: hosts that were cloned from one image often share it."""

POLL_TIMEOUT_S: Final = 5.0
WITHDRAW_S: Final = 1.0
CONNECT_RETRY_S: Final = 0.5
RELEASE_S: Final = 5.0
"""How long an exiting runner tries to record that its services have stopped."""
NOTE_TIMEOUT_S: Final = 2.0
HANG_S: Final = 30.0
"""The systemd watchdog timeout of totemd-services, in seconds. A process that hangs this long is restarted.

If a running service must be stopped by a certain time, that time is used instead.
"""
TIMER_SLACK_S: Final = 0.25
"""The accuracy of systemd's WatchdogSec= timer, which can fire this many seconds late."""
STEP_GAP_S: Final = 0.4
"""The seconds that the main loop is allowed between two resets of systemd's watchdog when time is short.

The watchdog can fire late, so its timeout is shortened to compensate, but never to less than this value.
"""
LOG_REPEAT_S: Final = 60.0

_EVENTS: Final = {
    "started": "started service {}",
    "stopped": "stopped service {}",
    "failed": "saw service {} fail",
    "blocked": "could not stop service {}",
}


def _log(text: str) -> None:
    print(printable(text), file=sys.stderr, flush=True)


def _set_kill_timer(left_s: float) -> None:
    """Arm or reset the watchdog timer that kills this totemd-services process in `left_s` seconds.

    The timer fires only if the process fails to reset it in time, as in a hang. systemd then kills this node's highly
    available services too, so that another node can safely take them over.
    """
    left_s = max(left_s, 0.001)
    timeout_s = max(left_s - TIMER_SLACK_S, min(left_s, STEP_GAP_S))
    notify_service_manager(f"WATCHDOG_USEC={int(timeout_s * 1e6)}", "WATCHDOG=1", wait_s=0)
    # systemd cancels its watchdog when it begins to stop the runner. The default action of SIGALRM covers that.
    signal.setitimer(signal.ITIMER_REAL, left_s + TIMER_SLACK_S / 2)


async def serve(watchdog: Watchdog) -> None:
    """Run this node's highly available services.

    Return when the cluster has no services left, or when this node has given up its services after a SIGTERM.
    """
    if not (HOST_ID.exists() and HOST_ID.read_text()):
        with HOST_ID.open("w") as file:
            print(os.urandom(16).hex(), file=file, flush=True)
            os.fsync(file)
    notify_service_manager("READY=1", "STATUS=waiting for totemd")
    me = Contender(os.urandom(8).hex(), await _wait_for_nodeid(), HOST_ID.read_text().strip())
    # History notes have their own nursery, so that the last ones are still sent.
    async with trio.open_nursery() as notes, trio.open_nursery() as tasks:
        await RunnerProcess(me, watchdog, tasks, notes).run()
        tasks.cancel_scope.cancel()


async def _wait_for_nodeid() -> int:
    while True:
        _set_kill_timer(HANG_S)
        with suppress(TotemdClientError):
            async with open_client(name="services") as client:
                return client.welcome.nodeid
        await trio.sleep(CONNECT_RETRY_S)


class RunnerProcess:
    """The event loop of totemd-services, the process that runs highly available services on this node.

    The class `Runner` makes the failover decisions. This class passes events to `Runner` and does its IO, by
    implementing `totemd.ha.core.ports.Host`.
    """

    def __init__(self, me: Contender, watchdog: Watchdog, tasks: trio.Nursery, notes: trio.Nursery) -> None:
        self._me = me
        self._watchdog = watchdog
        self._tasks = tasks
        self._notes = notes
        self._note_order = trio.Lock()
        self._runner = Runner(me, self)
        self._systemd = Systemd(tasks)
        self._files = Follower(DEFAULT_SOCKET, ROOT, self._observe, self._log_rate_limited, root_only)
        self._workloads: dict[str, SystemdWorkload] = {}
        self._snapshot: Snapshot | None = None
        self._members: tuple[int, ...] = ()
        self._polling = trio.CancelScope()
        self._due = trio.Event()
        self._leaving = False
        self._idle_since = inf
        self._swept: object = None
        self._status = ""
        self._complaints: dict[str, float] = {}

    async def run(self) -> None:
        """Run the main loop: call `Runner.step` after each event or timer, until the process may exit."""
        for task in (self._files.run, self._poll, self._wait_for_signal):
            self._tasks.start_soon(task)
        while True:
            self._due = trio.Event()
            next_at = self._runner.step(clock())
            self._workloads = {name: one for name, one in self._workloads.items() if not one.closed}
            deadline = min((one.deadline for one in self._workloads.values()), default=inf)
            # This precedes the starts and writes that the step has begun, because they run in other tasks (OWN-3).
            _set_kill_timer(HANG_S if deadline == inf else deadline - clock())
            self._remove_stale_drop_ins()
            self._show_status()
            if self._may_exit(clock()):
                break
            with trio.move_on_after(max(0, next_at - clock())):
                await self._due.wait()
        if all(one.stopped for one in self._runner.services.values() if one.ownership.watchdog_s):
            self._watchdog.disarm()
        if not self._leaving:
            await self._reload()

    def _wake(self) -> None:
        self._due.set()

    def _may_exit(self, now: float) -> bool:
        if not self._leaving:
            # While the flag or a drop-in exists, totemd-services.path would start the runner again.
            return not (self._workloads or Path(DEFAULT_SOCKET).with_name(FLAG).exists() or host_files.drop_ins())
        if any(one.condition is Condition.STOPPING for one in self._workloads.values()):
            self._idle_since = inf
            return False
        self._idle_since = min(self._idle_since, now)
        return not self._runner.owned(now) or now >= self._idle_since + RELEASE_S

    def _remove_stale_drop_ins(self) -> None:
        if self._snapshot is None:
            return
        units = {unit for one in self._workloads.values() for unit in one.resources.units}
        # A service with an invalid definition may still be running on another node.
        unreadable = {path.removeprefix(f"{DEFINITIONS}/") for path in self._snapshot.invalid}
        if self._swept != (units, unreadable):
            try:
                if host_files.remove_drop_ins(units, unreadable):
                    self._tasks.start_soon(self._reload)
                self._swept = units, unreadable
            except OSError as error:
                self._log_rate_limited(
                    f"cannot remove the systemd drop-in of a unit that is no longer managed: {error}"
                )

    async def _reload(self) -> None:
        try:
            await self._systemd.reload()
        except OSError as error:
            self._log_rate_limited(error)

    def _show_status(self) -> None:
        states = ", ".join(f"{name} {one.condition.value}" for name, one in self._workloads.items())
        if self._snapshot is None:
            status = "waiting for the shared files to become writable"
        else:
            status = f"on this node: {states or 'none'}"
        if status != self._status:
            self._status = status
            notify_service_manager(f"STATUS={one_line(status)}", wait_s=0)

    def _log_rate_limited(self, error: object) -> None:
        """Log an error that recurs with every retry, at most once per LOG_REPEAT_S."""
        self._complaints = {text: at for text, at in self._complaints.items() if clock() < at + LOG_REPEAT_S}
        if str(error) not in self._complaints:
            self._complaints[str(error)] = clock()
            _log(str(error))

    # Events

    async def _wait_for_signal(self) -> None:
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            async for _ in signals:
                self._leave()

    def _leave(self) -> None:
        self._leaving = True
        self._runner.leave()
        self._wake()

    def _observe(self, files: Mapping[str, tuple[int, bytes]], read_at: float, now: float) -> None:
        self._snapshot = Snapshot(files)
        for path, error in self._snapshot.invalid.items():
            if files[path][1]:
                self._log_rate_limited(f"ignoring the shared file {path}: {error}")
            else:
                self._log_rate_limited(
                    f"ignoring the shared file {path}: it is empty, or users other than root can change it"
                )
        self._runner.observe(self._snapshot, read_at, now)
        self._wake()

    async def _poll(self) -> None:
        runner, me = self._runner, self._me.instance
        while True:
            with trio.CancelScope() as self._polling:
                await poll_lease(
                    None, RUNNERS, me, lambda: runner.poll_s, POLL_TIMEOUT_S, self._polled, self._log_rate_limited
                )
            self._polled(LeaseState(), clock(), clock())
            await trio.sleep(WITHDRAW_S)

    def _polled(self, lease: LeaseState, sent_at: float, now: float) -> None:
        if (lease.present or {}).get(self._me.instance, self._me.nodeid) != self._me.nodeid:
            self._log_rate_limited("this host's node id has changed: restarting totemd-services")
            self._leave()
        if lease.quorate and lease.members != self._members:
            # Neighbours that were in another partition may have missed the earlier announcements.
            for workload in self._workloads.values():
                for address in workload.addresses:
                    address.announce(now)
        self._members = lease.members if lease.quorate else ()
        self._runner.polled(lease, sent_at, now)
        self._wake()

    # The interface `Host`

    def workload(self, name: str, resources: Resources) -> SystemdWorkload:
        def watchdog() -> Watchdog | None:
            service = self._runner.services.get(name)
            return self._watchdog if service and service.definition.terms.watchdog_s else None

        self._workloads[name] = SystemdWorkload(name, resources, self._systemd, self._wake, watchdog)
        self._tasks.start_soon(self._workloads[name].run)
        return self._workloads[name]

    def write(self, path: str, data: bytes, if_version: int | None, done: Done) -> None:
        def finish(version: int, now: float) -> None:
            done(version, now)
            self._wake()

        self._files.write(path, data, if_version, finish)

    def feed_watchdog(self, timeout_s: int) -> str:
        return self._watchdog.feed(timeout_s)

    def withdraw(self) -> None:
        self._log_rate_limited(
            "this node's services have stopped, but that cannot be recorded in the shared files: "
            "disconnecting from totemd so that the other nodes consider this process dead and take the services over"
        )
        self._polling.cancel()

    def note(self, name: str, event: str, text: str) -> None:
        message = _EVENTS[event].format(name) + (text and f": {text}")
        _log(message)
        self._notes.start_soon(self._add_to_history, f"service_{event}", message)

    async def _add_to_history(self, kind: str, text: str) -> None:
        with trio.move_on_after(NOTE_TIMEOUT_S), suppress(TotemdClientError):
            async with self._note_order, open_client(name="services") as client:
                await client.history_note(kind, text)
