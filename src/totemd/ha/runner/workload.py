"""Starts, monitors and stops the systemd units and floating IP addresses of one highly available service."""

import json
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import asdict
from math import inf
from typing import Final

import trio

from totemd.ha.core.documents import InvalidDocument, decode
from totemd.ha.core.model import PORT_TAKEN, Caveat, Definition, Exposure, ManagedUnit, Resources
from totemd.ha.core.ports import Condition, Purpose
from totemd.ha.core.service import REASON_LENGTH_MAX
from totemd.ha.deadlines import Deadline
from totemd.ha.host_files import ServiceFiles, active_services, update
from totemd.ha.mounts import table, users
from totemd.ha.mounts.stack import processes
from totemd.ha.runner import checks, escapes, footprint
from totemd.ha.runner.addresses import Network
from totemd.ha.runner.bus import SILENT
from totemd.ha.runner.deadman import Deadman
from totemd.ha.runner.footprint import Footprint
from totemd.ha.runner.inventory import Inventory
from totemd.ha.runner.monitor import CheckFollower, Findings, HealthCheck
from totemd.ha.runner.review import caveats
from totemd.ha.runner.scope import Scope
from totemd.ha.runner.unit_group import KILL_WAIT_S, RECHECK_S, UnitGroup
from totemd.ha.runner.watchdog import Watchdog
from totemd.host.clock import clock
from totemd.host.processes import process_name
from totemd.host.shortage.failures import SHORTAGES, unless_shortage
from totemd.host.shortage.threads import in_thread
from totemd.ids import NodeId
from totemd.record import record, replace

KILL_AGAIN_S: Final = 0.1
WATCHDOG_RECHECK_S: Final = 5.0
BIND_WAIT_S: Final = 10.0
"""How long a service whose port was taken stays "starting". Its check may reach the other program meanwhile."""
ESCAPE_CHECK_S: Final = 1.0, 300.0
"""The first and the longest interval between searches for processes that have left their unit."""
SEARCH_S: Final = 10.0
"""How long a failed stop waits for the names of a mount's users."""

_EXPIRED: Final = "the service was killed at its deadline, which totemd-services did not renew in time"


@record
class Leftover:
    """What an earlier runner has recorded about a service that may still be active."""

    resources: Resources | None
    footprint: Footprint
    deadline: Deadline | None


def read_leftovers() -> dict[str, Leftover]:
    """Return all of them by service, or raise OSError. A service that was left out could be taken for stopped."""
    found = {}
    for name in active_services():
        files, resources, deadline = ServiceFiles(name), None, None
        with suppress(FileNotFoundError, InvalidDocument):
            resources = decode(Resources, files.resources.read_bytes())
        with unless_shortage():
            deadline = None if files.frozen.exists() else Deadline(files.deadline)
        found[name] = Leftover(resources, footprint.load(name), deadline)
    return found


@record
class Facilities:
    """What all workloads on a host share. The callbacks take the service's name."""

    nodeid: NodeId
    inventory: Inventory
    network: Network
    watchdog: Watchdog
    kill: Callable[[Footprint], object]
    """Kills a service at the end of the runner's current or next step, together with all others that are due."""
    deadman: Deadman
    changed: Callable[[str], object]
    publish_log: Callable[[str, Sequence[str]], object]


def _first(messages: Iterable[str]) -> str:
    return next(filter(None, messages), "")[:REASON_LENGTH_MAX]


class SystemdWorkload:
    """One highly available service on this host. Implements `ports.Workload` and `inventory.Subscriber`."""

    def __init__(self, name: str, definition: Definition, host: Facilities, leftover: Leftover | None) -> None:
        self._name = name
        self._definition = definition
        self._host = host
        self._systemd = host.inventory.systemd
        self._files = ServiceFiles(name)
        # What an earlier runner has started must be stopped first. The core then replaces this workload.
        leftover = leftover or Leftover(None, Footprint(name), None)
        self.resources = leftover.resources or definition.resources
        self._recorded = leftover.footprint
        self._group = UnitGroup(self._systemd)
        self._addresses = host.network.group(self.resources.addresses, self.resources.interface, self._group.wake)
        self._follower = CheckFollower(name, host.nodeid, definition, lambda: host.changed(name))

        self.condition = Condition.UNKNOWN
        self.detail = self.problem = self.unconfirmed = ""
        self.warnings: tuple[Caveat, ...] = ()
        self.units: tuple[ManagedUnit, ...] = ()
        self.exposure = Exposure()
        self.abandoned = self.closed = False

        self._scoped = trio.Event()
        self._activity = trio.CancelScope()
        self._environment: dict[str, str] = {}
        self._has_deadline, self._deadline = False, inf
        self._shared = leftover.deadline
        """The deadline as the dead man's switch sees it; None while the service is stopped."""
        self.overdue_s = 0.0
        self._is_killed = False
        self._broken: Sequence[str] = ()
        self._audited: tuple[Caveat, ...] = ()
        self._surveyed: tuple[Caveat, ...] = ()
        self._taken_port = ""
        host.inventory.subscribe(name, self)

    def wake(self) -> None:
        """Look at the host again."""
        self._group.wake()

    @property
    def deadline(self) -> float:
        """The time at which the dead man's switch must kill the service, if the runner has not done so."""
        return inf if self._is_killed or self.condition is Condition.STOPPED else self._deadline

    # The interface `Workload`

    @property
    def check_result(self) -> str | None:
        return self._follower.result

    def configure(self, definition: Definition) -> None:
        self._follower.configure(definition)
        if definition.revision != self.revision:
            self._host.inventory.forget(())
        self._definition = definition
        self._update_attributes()
        self._group.wake()

    def start(self, token: int) -> None:
        self._environment = {"TOTEMD_SERVICE": self._name, "TOTEMD_FENCING_TOKEN": str(token)}
        self.condition, self.abandoned = Condition.STARTING, False
        self._surveyed = ()
        self._activity.cancel()

    def stop(self, purpose: Purpose) -> None:
        if self.condition is Condition.STOPPING:
            return
        moving = purpose in (Purpose.MOVE, Purpose.SHUTDOWN) and self.condition is Condition.RUNNING
        self.condition = Condition.STOPPING
        if moving:
            # systemd reads the file again for each stop command.
            with suppress(OSError):
                update(self._files.environment, f"{self._files.environment.read_text()}TOTEMD_MOVING=1\n")
        with suppress(FileNotFoundError):
            self._files.owner.unlink()
            # So the dead man's switch has not acted. It may be as late as this process.
            if self._shared:
                self._shared.note_active()
        self._activity.cancel()

    def kill(self) -> None:
        if not self._is_killed:
            self._is_killed = True
            self._host.kill(self._footprint())
            self._activity.cancel()

    def expire_at(self, deadline: float | None) -> None:
        toggles, self._has_deadline = self._has_deadline == (deadline is None), deadline is not None
        deadline = inf if deadline is None else deadline
        if deadline == self._deadline:
            return
        self._deadline = deadline
        if self._shared and not self._shared.move(deadline):
            self.kill()
        if not self._is_killed:
            self._addresses.expire_at(deadline)
        if toggles and self.condition is not Condition.STOPPED:
            self._mark_frozen()

    def close(self) -> None:
        self.closed = True
        self._host.inventory.unsubscribe(self._name)
        self._group.follow(Scope())
        self._addresses.close()
        self._follower.close()
        self._activity.cancel()

    async def try_check(self, definition: Definition) -> str:
        """Return why the running service would fail the new URL check of an otherwise equal definition, or ""."""
        url = definition.resources.check
        is_new = url not in ("", self._definition.resources.check)
        if (
            is_new
            and self.condition is Condition.RUNNING
            and replace(self.resources, check=url) == definition.resources
        ):
            # Not the command, because API tokens can ask too.
            return await checks.check(url, replace(definition.supervision, check_command=""), self._environment)
        return ""

    def surveyed(self, exposure: Exposure, caveats: tuple[Caveat, ...], *, is_standby: bool) -> None:
        """Take the result of the latest survey."""
        # The warning ends when the owner stops, but it matters for the start that follows.
        if is_standby:
            unaccepted = (one for one in caveats if one.id not in self._definition.acknowledged)
            self._taken_port = _first(one.text for one in unaccepted if one.id.partition(":")[0] == PORT_TAKEN)
        if (exposure, caveats) != (self.exposure, self._surveyed):
            self.exposure, self._surveyed = exposure, caveats
            self._group.wake()

    # The interface `Subscriber`

    @property
    def revision(self) -> int:
        return self._definition.revision

    @property
    def started_units(self) -> Collection[str]:
        return self._recorded.units

    def rescoped(self, scope: Scope) -> None:
        is_new = vars(scope) != vars(self._group.scope)
        self._scoped.set()
        if is_new:
            self._group.follow(scope)
            self._group.wake()
            if self.condition not in (Condition.UNKNOWN, Condition.STOPPED):
                self._record()

    def audited(self, caveats: tuple[Caveat, ...]) -> None:
        if caveats != self._audited:
            self._audited = caveats
            self._group.wake()

    # State

    def _footprint(self) -> Footprint:
        group = self._group
        escaped = {(pid, started) for pid, started in self._recorded.escaped}
        with suppress(OSError):
            alive = self._recorded.escaped_pids()
            escaped = {process for process in escaped if process[0] in alive}
        escaped.update(process for found in group.escaped.values() for process in found.items())
        units, ips = list(group.scope.members), list(self._addresses.ips)
        return Footprint(self._name, units, ips, group.needing_stop_command(), sorted(escaped), self._recorded.disks)

    def _record(self) -> None:
        """Tell the dead man's switch and any later runner what may be active."""
        if self._shared is None:
            self._files.deadline.unlink(missing_ok=True)
            self._shared = Deadline(self._files.deadline)
            self._shared.at = max(self._deadline, clock())
            self._host.deadman.watch(self._footprint())
        self._mark_frozen()
        current = self._footprint()
        current = current._replace(disks=sorted({*current.disks, *table.disks(current.mounts)}))
        self._host.deadman.watch(current, is_new=False)
        update(self._files.resources, json.dumps(asdict(self.resources) | {"footprint": current._asdict()}))
        self._recorded = current

    def _mark_frozen(self) -> None:
        if (self._shared.at if self._shared else self._deadline) < inf:
            self._files.frozen.unlink(missing_ok=True)
        else:
            with suppress(OSError):
                self._files.frozen.touch()

    def _update_attributes(self, error: str = "") -> None:
        scope, has_watchdog = self._group.scope, bool(self._definition.terms.watchdog_s)
        watchdog = self._host.watchdog.problem() if has_watchdog else ""
        of_host = watchdog or self._host.deadman.problem
        self.problem = _first([*scope.problems, *scope.conflicts, self._addresses.problem, of_host, error])
        self.unconfirmed = SILENT if self._systemd.silent_s and scope.members else error
        # During maintenance, a new runner goes on publishing the state in which the previous one left the service.
        if self.condition is Condition.STRAY and self._files.owner.exists():
            findings = Findings(scope, self._group.states)
            down = (f"{name} is not active" for name in (*findings.failed, *findings.stopped))
            self.unconfirmed = _first([self.unconfirmed, *down])
        self.units = scope.managed
        found = [
            *(escapes.caveat(name, escapes.OBSERVED) for name in self._group.escaped if not has_watchdog),
            *caveats(scope, has_watchdog=has_watchdog),
            *(Caveat(f"failed:{name}", f"the optional unit {name} has failed to start") for name in self._broken),
            *self._addresses.warnings,
            *self._audited,
            *self._surveyed,
        ]
        self.warnings = tuple({caveat.id: caveat for caveat in found}.values())

    async def _enter(self, condition: Condition, detail: str = "") -> None:
        # A call of `start`, `stop` or `kill` during the last await has made this finding obsolete.
        await trio.lowlevel.checkpoint_if_cancelled()
        if condition is Condition.STOPPED and self.condition is not condition:
            self._addresses.remove()
            self._files.remove()
            self.overdue_s, self._shared = self._shared.overdue_s if self._shared else 0.0, None
            self._is_killed, self._broken, self._recorded = False, (), Footprint(self._name)
            self._group.escaped.clear()
            self.exposure = replace(self.exposure, listeners=())
            if self._group.scope.has_former_members:
                self._host.inventory.forget(())
        self.condition, self.detail = condition, _first([detail])
        self._update_attributes()
        self._host.changed(self._name)

    # Activities

    async def run(self) -> None:
        """Manage the service until `close` is called."""
        async with trio.open_nursery() as tasks:
            tasks.start_soon(self._follower.run)
            await self._manage()

    async def _manage(self) -> None:
        activities = {
            Condition.STARTING: self._start,
            Condition.STOPPING: self._stop,
            **dict.fromkeys((Condition.RUNNING, Condition.PAUSED, Condition.FAILED), self._supervise),
        }
        while not self.closed:
            with trio.CancelScope() as self._activity:
                await self._scoped.wait()
                try:
                    await activities.get(self.condition, self._stand_by)()
                except* (OSError, MemoryError) as errors:
                    SHORTAGES.explain(errors)
                    # A failed query says nothing about the service, so try again.
                    self._update_attributes(_first([f"cannot examine the service: {errors.exceptions[0]}"]))
                    self._host.changed(self._name)
                    await trio.sleep(RECHECK_S)

    async def _remains(self) -> str:
        """Describe a part of the service that is still active, or return ""."""
        found = await self._group.remains()
        if found and self._shared and self._recorded.spared:
            # The dead man's switch cannot see what a stop command has yet to end.
            self._shared.note_active()
        if found := found or self._footprint().remains() or self._addresses.remains():
            return found
        return "" if await self._host.deadman.release(self._name) else "an unmount or kill has not finished"

    async def _stand_by(self) -> None:
        """Watch a service that this process has not started, or could not stop."""
        if not (remains := await self._remains()):
            await self._enter(Condition.STOPPED)
            await self._group.wait(WATCHDOG_RECHECK_S if self._definition.terms.watchdog_s else inf)
        elif self.condition is Condition.BLOCKED:
            await self._enter(Condition.BLOCKED, remains + await self._name_mount_users())
            # The obstacle may go away, as when a shell leaves a mounted directory.
            self._end_remains()
            await trio.sleep(RECHECK_S)
        else:
            await self._enter(Condition.STRAY, remains.replace(" still ", " "))
            self._record()
            await self._group.wait(RECHECK_S)

    async def _name_mount_users(self) -> str:
        with trio.move_on_after(SEARCH_S):
            for path in self._recorded.mounted():
                if pids := await in_thread(users.using, [path], processes(), abandon_on_cancel=True):
                    return f"; {path} is used by " + ", ".join(f"{process_name(pid)} (pid {pid})" for pid in pids[:3])
        return ""

    async def _start(self) -> None:
        try:
            # systemd reads an inactive unit's file anew at its start, so the scope must be as new.
            if self.resources.units:
                await self._host.inventory.rescan(self._group.scope.members)
            await trio.lowlevel.checkpoint_if_cancelled()
            if conflict := _first(self._group.scope.conflicts):
                raise OSError(conflict)
            self._record()
            update(self._files.environment, "".join(f"{key}={value}\n" for key, value in self._environment.items()))
            await self._host.deadman.confirm()
            await trio.lowlevel.checkpoint_if_cancelled()
            with self._host.deadman.pulse.acting():
                if self._is_killed or clock() >= self._deadline:
                    raise OSError(_EXPIRED)
                update(self._files.owner, "")
                self._addresses.add(self._deadline)
            await self._group.start()
            with SHORTAGES.tolerated():
                self._record()
        except OSError as error:
            await self._enter(Condition.FAILED, str(error))
            await trio.sleep_forever()
        await self._supervise()

    async def _supervise(self) -> None:
        group, check, checked, pause = self._group, None, None, _Pause()
        async with trio.open_nursery() as tasks:
            tasks.start_soon(self._track_escapes)
            if self._taken_port:
                tasks.start_soon(self._wait_for_bind)
            while True:
                responds = await group.refresh()
                findings, definition = Findings(group.scope, group.states), self._definition
                is_down = bool(findings.stopped or findings.starting or self._addresses.interruption)
                # After a restart of a unit, or with a new check, the start-up time begins again.
                checks_now = definition.resources.check, definition.supervision.check_command, definition.follow
                subject = is_down, group.starts, checks_now
                if check is None or subject != checked:
                    if check is not None:
                        check.cancel_scope.cancel()
                    check, checked = HealthCheck(lambda: self._definition, self._environment, group.wake), subject
                    if not is_down:
                        tasks.start_soon(check.run)
                returned = pause.update(findings)
                wait_s = pause.since + definition.supervision.restart_wait_s - clock()
                await self._judge(findings, check, responds=responds, is_overdue=wait_s <= 0)
                if returned and self._has_deadline:
                    await group.start_dependents(findings.stopped, returned)
                await group.wait(RECHECK_S if not responds or wait_s <= 0 else wait_s)

    async def _judge(self, findings: Findings, check: HealthCheck, *, responds: bool, is_overdue: bool) -> None:
        group, limit_s = self._group, self._definition.supervision.restart_wait_s
        self._broken = findings.broken
        failure = _first([*group.scope.conflicts, self._addresses.failure, check.failure, self._host.deadman.failure])
        culprits = findings.failed if responds else group.without_processes()
        if self._is_killed:
            failure = _EXPIRED
        elif culprits:
            failure = await group.describe_failure(culprits[0])
        elif findings.stopped and responds and not failure:
            failure = await group.lost_binding(findings)
        waiting = Condition.STARTING if self.condition is Condition.STARTING else Condition.PAUSED
        if failure:
            if self.condition is not Condition.FAILED and (logged := culprits[:1] or list(group.states)):
                self._host.publish_log(self._name, await self._systemd.log(logged))
            self.abandoned = False
            await self._enter(Condition.FAILED, failure)
        elif findings.stopped and is_overdue:
            self.abandoned = True
            await self._enter(
                Condition.FAILED, f"{findings.stopped[0]} was stopped, and not started within {limit_s:g} s"
            )
        elif findings.stopped:
            text = (
                f"{findings.stopped[0]} was stopped on request; the service moves unless it starts within {limit_s:g} s"
            )
            await self._enter(Condition.PAUSED, text)
        elif findings.starting:
            await self._enter(waiting, f"{findings.starting[0]} is starting")
        elif check.is_pending:
            await self._enter(waiting, self._addresses.interruption or "the service has yet to pass its check")
        elif self._taken_port:
            await self._enter(waiting, f"the service may yet fail, because {self._taken_port}")
        else:
            await self._enter(Condition.RUNNING)

    async def _wait_for_bind(self) -> None:
        await trio.sleep(BIND_WAIT_S)
        self._taken_port = ""
        self._group.wake()

    async def _track_escapes(self) -> None:
        pause_s, longest_s = ESCAPE_CHECK_S
        while True:
            await trio.sleep(pause_s)
            before, longer_s, pause_s = dict(self._group.escaped), min(4 * pause_s, longest_s), ESCAPE_CHECK_S[0]
            with SHORTAGES.tolerated():
                await self._group.track_escapes()
                # This also makes up for an earlier attempt that a shortage has prevented.
                self._record()
                pause_s = longer_s
            if self._group.escaped != before:
                self._group.wake()
                pause_s = ESCAPE_CHECK_S[0]

    async def _stop(self) -> None:
        group, limit_s = self._group, self._definition.supervision.stop_limit_s
        if not self._is_killed:
            # A shortage puts the stop off, because a process that has escaped is found only while its parent lives.
            await group.track_escapes()
            # What is left decides whether the stop has worked, not an error on the way.
            with suppress(OSError):
                self._record()
            with suppress(OSError):
                await group.stop(limit_s)
        self._addresses.remove()
        group.stop_all()
        async with trio.open_nursery() as tasks:
            tasks.start_soon(self._keep_killing)
            began = progress_at = clock()
            while (remains := await self._remains()) and clock() < progress_at + KILL_WAIT_S:
                is_busy = any(state.has_job for state in group.states.values()) and not self._systemd.silent_s
                if is_busy and clock() < began + limit_s:
                    progress_at = clock()
                await group.wait(RECHECK_S if is_busy else KILL_AGAIN_S)
            tasks.cancel_scope.cancel()
        if remains:
            await self._enter(Condition.BLOCKED, remains + await self._name_mount_users())
        else:
            await self._enter(Condition.STOPPED)

    async def _keep_killing(self) -> None:
        """Kill the commands that systemd goes on to run, such as the next ExecStop=."""
        while True:
            await trio.sleep(KILL_AGAIN_S - clock() % KILL_AGAIN_S)
            self._kill_remains()

    def _kill_remains(self) -> None:
        found = self._footprint()
        if not (self._is_killed or self._systemd.silent_s):
            # Without a deadline there is no reason to kill other programs that use a mount.
            found = found._replace(units=[name for name in found.units if not name.endswith(".mount")], disks=())
        self._host.kill(found)

    def _end_remains(self) -> None:
        if self._footprint().remains():
            self._kill_remains()
        if not self._systemd.silent_s and not all(state.is_down for state in self._group.states.values()):
            self._group.stop_all()


class _Pause:
    """The time for which units have been stopped on request."""

    def __init__(self) -> None:
        self.since = inf
        self._down: set[str] = set()

    def update(self, findings: Findings) -> set[str]:
        """Return the units that have come back."""
        before, self._down = self._down, {*findings.stopped, *findings.starting}
        self.since = min(self.since, clock()) if findings.stopped else inf
        return before - self._down
