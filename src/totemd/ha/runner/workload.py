"""Starts, monitors and stops the systemd units and floating IP addresses of one highly available service."""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from math import inf
from typing import Final

import trio

from totemd.ha.core.local.check_times import Standbys, StartHistory
from totemd.ha.core.local.stalls import Partner
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.observation import (
    CLEAR,
    PENDING,
    UNEXAMINED,
    Ability,
    Observation,
    combine,
    present,
    unable,
    unlikely,
    unseen,
)
from totemd.ha.core.model.reports import Caveat, Exposure, ManagedUnit
from totemd.ha.core.model.templates import Payload, payload_of
from totemd.ha.core.model.warning_kinds import PORT_TAKEN
from totemd.ha.core.placing.reasons import REASON_LENGTH_MAX
from totemd.ha.core.ports import Purpose
from totemd.ha.host_files import update
from totemd.ha.runner import checks, escapes
from totemd.ha.runner.activation.presence import Leftover, Presence
from totemd.ha.runner.activation.stopping import Stopper
from totemd.ha.runner.activation.timers import SharedStamps, Timers
from totemd.ha.runner.addresses import Network
from totemd.ha.runner.audits.audit import Audit
from totemd.ha.runner.bus import SILENT
from totemd.ha.runner.deadman import Deadman
from totemd.ha.runner.footprint import Footprint
from totemd.ha.runner.guests.qemu.attendant import Attendant
from totemd.ha.runner.inventory import Inventory
from totemd.ha.runner.monitor import CheckContext, CheckFollower, Findings, HealthCheck
from totemd.ha.runner.review import caveats
from totemd.ha.runner.scope import Scope
from totemd.ha.runner.unit_group import RECHECK_S, UnitGroup
from totemd.ha.runner.watchdog import Watchdog
from totemd.ha.runner.watches import drivers
from totemd.ha.runner.watches.mount_watch import MountWatch
from totemd.ha.runner.watches.payloads import PROBE_VALID_S
from totemd.ha.runner.watches.reading import Reading
from totemd.ha.runner.watches.shared_mount import MountNeed
from totemd.ha.runner.watches.stall_watch import StallContext, StallWatch
from totemd.ha.storage.drbd.watch import ServiceWatch
from totemd.host.clock import clock
from totemd.host.shortage.failures import SHORTAGES
from totemd.ids import NodeId
from totemd.ownership.migration import Transfer
from totemd.ownership.states import State
from totemd.record import record, replace

PAYLOAD_POLL_S: Final = 5.0
BIND_WAIT_S: Final = 10.0
"""How long a service whose port was taken stays "starting". Its check may reach the other program meanwhile."""
ESCAPE_CHECK_S: Final = 1.0, 300.0
"""The first and the longest interval between searches for processes that have left their unit."""
FIRST_AUDIT_S: Final = 10.0
"""How long the node's first report waits for the audit of what a start needs."""
AUDIT_VALID_S: Final = 60

_STARTED: Final = present("the cluster has started it")
_UNAUDITED: Final = unlikely("the search for the files and users that a start needs does not end", Ability.UNKNOWN)
_ALIVE: Final = (State.STARTING, State.RUNNING, State.PAUSED)
_MOVING: Final = "TOTEMD_MOVING=1\n"
_EXPIRED: Final = "the service was killed at its deadline, which totemd-services did not renew in time"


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
    stamps: SharedStamps
    changed: Callable[[str], object]
    publish_log: Callable[[str, Sequence[str]], object]
    standbys: Callable[[str], Standbys]
    log: Callable[[str], object] = print
    note: Callable[[str, str, str], object] = print
    """Records an event and its text in the history."""
    partner: Callable[[str], Partner] = lambda _name: Partner()


def _first(messages: Iterable[str]) -> str:
    return next(filter(None, messages), "")[:REASON_LENGTH_MAX]


class SystemdWorkload:
    """One highly available service on this host. Implements `ports.Workload` and `inventory.Subscriber`."""

    def __init__(self, name: str, definition: Definition, host: Facilities, leftover: Leftover | None) -> None:
        self._name = name
        self._definition = definition
        self._host = host
        self._systemd = host.inventory.systemd
        # What an earlier runner has started must be stopped first. The core then replaces this workload.
        leftover = leftover or Leftover(None, Footprint(name), None)
        self.resources = leftover.resources or definition.resources
        self._group = UnitGroup(self._systemd)
        self._addresses = host.network.group(self.resources.addresses, self.resources.interface, self._group.wake)
        self._presence = Presence(self.resources, leftover, self._group, self._addresses, host.deadman)
        self._files = self._presence.files
        self._watch = MountWatch(self._mounts_changed)
        self._stopper = Stopper(
            self._presence, self._systemd, self._watch, host.kill, lambda text: host.log(f"service {name}: {text}")
        )
        self._mount_need = MountNeed(host.inventory.shared_mount, self._group)
        self._timers = Timers(name, self._systemd, host.stamps, host.log)
        self._drbd = ServiceWatch(self._drbd_changed, host.log, lambda text: host.note(name, "damaged", text))
        self._stalls = StallWatch(
            StallContext(
                files=self._files,
                is_active=lambda: self.condition not in (State.UNKNOWN, State.STOPPED),
                timeout_s=lambda: self._definition.supervision.stall_timeout_s,
                partner=partial(host.partner, name),
                changed=self._stalls_changed,
                log=lambda text: host.log(f"service {name}: {text}"),
            )
        )
        self._unit_log: Sequence[str] = ()
        """What the units had logged at their last failure, until the service runs again."""
        self._follower = CheckFollower(
            name,
            host.nodeid,
            definition,
            lambda: host.changed(name),
            self._publish_log,
            lambda: self._stalls.held_up_at,
        )
        self._starts = StartHistory()
        self._check_context = CheckContext(
            definition=lambda: self._definition,
            scope=lambda: self._group.scope,
            standbys=partial(host.standbys, name),
            history=self._starts,
            changed=self._group.wake,
            show_output=self._publish_log,
            held_up_at=lambda: self._stalls.held_up_at,
        )
        self.guests = Attendant(
            host.nodeid, lambda: self._definition, lambda: self.condition is State.STOPPED, self._guests_changed
        )

        self.condition = State.UNKNOWN
        self.detail = ""
        self._seen = UNEXAMINED
        """The last look at the service's parts."""
        self._blindness = ""
        """Why that look cannot be confirmed now."""
        self._error = ""
        self._of_host = CLEAR
        self._sources: tuple[Observation, ...] = ()
        self._combined = UNEXAMINED
        self.watchdog_problem = ""
        self._audit = Reading(PENDING, lambda _: _UNAUDITED, lambda: host.changed(name))
        self.warnings: tuple[Caveat, ...] = ()
        self.units: tuple[ManagedUnit, ...] = ()
        self.exposure = Exposure()
        self.abandoned = self.closed = False
        self.is_excused = False
        self.started_versions: tuple[int, ...] = ()

        self._scoped = trio.Event()
        self._activity = trio.CancelScope()
        self._environment: dict[str, str] = {}
        self._has_deadline = self._has_new_token = self._owes_addresses = False
        self._is_migrating = False
        """Whether the latest stop has begun with a migration."""
        self.overdue_s = 0.0
        self._culprits: Sequence[str] = ()
        """The units that have made the service FAILED."""
        self._broken: Sequence[str] = ()
        self._audited: tuple[Caveat, ...] = ()
        self._surveyed: tuple[Caveat, ...] = ()
        self._taken_port = ""

    def wake(self) -> None:
        """Look at the host again."""
        self._group.wake()

    @property
    def deadline(self) -> float:
        """The time at which the dead man's switch must kill the service, if the runner has not done so."""
        return inf if self._presence.is_killed or self.condition is State.STOPPED else self._presence.deadline

    # The interface `Workload`

    @property
    def observation(self) -> Observation:
        payloads = self._group.payloads
        parts = unseen(self._blindness, self._seen) if self._blindness else self._seen
        probed = payloads.probed.observation if self.condition is State.STOPPED else CLEAR
        suspected = self._group.supervised.suspicion() if self.condition is State.STOPPED else CLEAR
        age = Observation(max_age_s=PROBE_VALID_S if payloads.units else AUDIT_VALID_S)
        sources = self._of_host, parts, probed, suspected, self._audit.observation, age
        # A step of the runner reads this a dozen times.
        if sources != self._sources:
            self._sources = sources
            self._combined = combine(*sources)
        return self._combined

    @property
    def lacks_mount(self) -> bool:
        return self._mount_need.is_lacking

    @property
    def check_result(self) -> str | None:
        return self._follower.result

    @property
    def transfer(self) -> Transfer:
        return self.guests.transfer

    def configure(self, definition: Definition) -> None:
        self._follower.configure(definition)
        if definition.revision != self.revision:
            self._host.inventory.forget(())
        self._definition = definition
        self._update_attributes()
        self._group.wake()

    def start(self, token: int) -> None:
        environment = {"TOTEMD_SERVICE": self._name, "TOTEMD_FENCING_TOKEN": str(token)}
        self._has_new_token, self._environment = environment != self._environment, environment
        self._classify_start()
        self.guests.note_starting()
        self._culprits = ()
        self.condition, self.abandoned = State.STARTING, False
        self.detail = ""
        self._seen = _STARTED
        self._group.payloads.note_started()
        self._surveyed = ()
        self._stalls.wake()
        self._activity.cancel()

    def _classify_start(self) -> None:
        states = self._group.states
        # A guest that has resumed in a second may need minutes to boot.
        has_guest = any(payload_of(name) is Payload.GUEST for name in states)
        was_killed = any(state.ran and state.active == "failed" for state in states.values())
        if self._has_new_token or has_guest:
            self._starts.distrust_durations()
        elif self._culprits or was_killed:
            self._starts.crashed()

    def stop(self, purpose: Purpose) -> None:
        self._stopper.purpose = purpose
        if self.condition is State.STOPPING:
            if purpose is Purpose.DEADLINE and self._is_migrating:
                self._mark_moving(False)
                self.guests.interrupt()
            return
        # After a migration that has halted, the guests still run.
        is_alive = self.condition in _ALIVE or (self.condition is State.HALTED and self._is_migrating)
        self._is_migrating = False
        self._stopper.target = 0
        self._stopper.kept = self._group.scope.kept_in_restart(self._culprits)
        moving = purpose in (Purpose.MOVE, Purpose.SHUTDOWN) and (is_alive or self._inherit_start())
        if is_alive or self.condition is not State.HALTED:
            self._stopper.may_refuse = moving
            self._mark_moving(moving)
        self.condition = State.STOPPING
        self._presence.close_guards()
        self._activity.cancel()
        self._stopper.stall = ""
        self._kill_if_stalled()

    def _mark_moving(self, is_moving: bool) -> None:
        # systemd reads the file again for each stop command.
        with suppress(OSError):
            text = self._files.environment.read_text().replace(_MOVING, "")
            update(self._files.environment, text + _MOVING if is_moving else text)

    def migrate(self, target: NodeId) -> None:
        self.stop(Purpose.MOVE)
        self._is_migrating = True
        self._stopper.target = target
        self.guests.expect_migration()

    def interrupt_migration(self) -> None:
        self.guests.interrupt()

    def _kill_if_stalled(self) -> None:
        """An orderly stop would wait out the timeouts of all units before the host is fenced."""
        if self.condition is State.STOPPING and self._stalls.report.failure:
            self._stopper.stall = self._stalls.report.failure
            self.kill()

    def _inherit_start(self) -> bool:
        """Return whether an earlier runner has left the service running in maintenance, and take its environment."""
        with suppress(OSError, ValueError):
            if self.condition is State.STRAY and self._files.owner.exists():
                self._environment = dict(line.split("=", 1) for line in self._files.environment.read_text().split())
                return True
        return False

    def kill(self) -> None:
        if not self._presence.is_killed:
            self._presence.is_killed = True
            self._host.kill(self._presence.footprint())
            self._activity.cancel()

    def expire_at(self, deadline: float | None) -> None:
        toggles, self._has_deadline = self._has_deadline == (deadline is None), deadline is not None
        deadline = inf if deadline is None else deadline
        if deadline == self._presence.deadline:
            return
        if not self._presence.move_deadline(deadline):
            self.kill()
        if not self._presence.is_killed:
            self._addresses.expire_at(deadline)
        if toggles and self.condition is not State.STOPPED:
            self._presence.mark_frozen()

    def close(self) -> None:
        self.closed = True
        self._scoped.set()
        self._host.inventory.unsubscribe(self._name)
        self._group.follow(Scope())
        self._timers.follow(Scope())
        self._drbd.follow(())
        self._addresses.close()
        self._follower.close()
        self.guests.close()
        self._activity.cancel()

    async def try_check(self, definition: Definition) -> str:
        """Return why the running service would fail the new URL check of an otherwise equal definition, or ""."""
        url = definition.resources.check
        is_new = url not in ("", self._definition.resources.check)
        if is_new and self.condition is State.RUNNING and replace(self.resources, check=url) == definition.resources:
            # Not the command, because API tokens can ask too.
            return await checks.check(url, replace(definition.supervision, check_command=""), self._environment)
        return ""

    def surveyed(self, exposure: Exposure, caveats: tuple[Caveat, ...], *, is_standby: bool) -> None:
        """Take the result of the latest survey."""
        # The warning ends when the owner stops, but it matters for the start that follows.
        if is_standby:
            self._starts.runs()
            unaccepted = (one for one in caveats if one.id not in self._definition.acknowledged)
            self._taken_port = _first(one.text for one in unaccepted if one.id.partition(":")[0] == PORT_TAKEN)
        exposure = replace(
            exposure,
            qemu_version=self.guests.qemu_version,
            exceeded_startup_s=self._starts.exceeded_s,
            mirrors=self._drbd.mirrors,
            memory_mib=self.exposure.memory_mib,
        )
        if (exposure, caveats) != (self.exposure, self._surveyed):
            self.exposure, self._surveyed = exposure, caveats
            self._group.wake()

    # The interface `Subscriber`

    @property
    def revision(self) -> int:
        return self._definition.revision

    @property
    def started_units(self) -> Collection[str]:
        return self._presence.recorded.units

    def rescoped(self, scope: Scope) -> None:
        is_new = vars(scope) != vars(self._group.scope)
        if not self._scoped.is_set():
            self._audit.renew(PENDING, FIRST_AUDIT_S)
            self._host.inventory.audit_soon(self._name)
        self._scoped.set()
        if is_new:
            self._group.follow(scope)
            self._timers.follow(scope)
            self.guests.follow(scope)
            self._stalls.follow(scope.members)
            self._drbd.follow(scope.members)
            self._group.wake()
            if self.condition not in (State.UNKNOWN, State.STOPPED):
                self._presence.record()

    def mount_changed(self) -> None:
        self._mount_need.update(is_active=self.condition not in (State.UNKNOWN, State.STOPPED))
        self._group.wake()

    def audited(self, result: Audit) -> None:
        if result.memory_mib is not None and result.memory_mib != self.exposure.memory_mib:
            self.exposure = replace(self.exposure, memory_mib=result.memory_mib)
            self._host.changed(self._name)
        if result.caveats != self._audited:
            self._audited = result.caveats
            # The warnings must not lag behind the news that the audit is done.
            self._update_attributes(self._error)
            self._host.changed(self._name)
        self._audit.renew(CLEAR, AUDIT_VALID_S)

    # State

    def _guests_changed(self) -> None:
        self.exposure = replace(self.exposure, qemu_version=self.guests.qemu_version)
        self._update_attributes()
        self._host.changed(self._name)

    def _drbd_changed(self) -> None:
        self._group.wake()
        self._update_attributes()
        self._host.changed(self._name)

    def _stalls_changed(self) -> None:
        self._drbd.stalled = self._stalls.report.resources
        self._kill_if_stalled()
        self._drbd_changed()

    def _mounts_changed(self) -> None:
        # A unit may take long to start, and the dead man's switch must know its disk by then.
        if self.condition not in (State.UNKNOWN, State.STOPPING, State.BLOCKED, State.STOPPED):
            with suppress(OSError):
                self._presence.record()
        self._group.wake()

    async def _watch_mounts(self, *, is_active: bool = True) -> None:
        await self._watch.follow(self._presence.footprint().mounts, is_active=is_active)

    async def _examine_mount_need(self) -> None:
        is_active = self.condition not in (State.UNKNOWN, State.STOPPED)
        await self._mount_need.examine(self._definition.supervision.check_command, is_active=is_active)

    def _observe_host(self) -> Observation:
        """Observe what a start needs from the host."""
        scope = self._group.scope
        self.watchdog_problem = self._host.watchdog.problem() if self._definition.terms.watchdog_s else ""
        return combine(
            *map(unable, (*scope.problems, *scope.conflicts)),
            unable(self._addresses.problem),
            unable(self.watchdog_problem),
            unable(self._host.deadman.problem),
            unable(self._stalls.report.problem),
            unable(self._drbd.problem),
            self._mount_need.observe(),
        )

    def _update_attributes(self, error: str = "") -> None:
        scope, has_watchdog = self._group.scope, bool(self._definition.terms.watchdog_s)
        self._error = error
        self._of_host = self._observe_host()
        self._blindness = SILENT if self._systemd.silent_s and scope.members else error
        # During maintenance, a new runner goes on publishing the state in which the previous one left the service.
        if self.condition is State.STRAY and self._files.owner.exists():
            findings = Findings(scope, self._group.states)
            down = (f"{name} is not active" for name in (*findings.failed, *findings.stopped))
            self._blindness = _first([self._blindness, *down])
        self.units = tuple(self._group.managed())
        self.exposure = replace(self.exposure, exceeded_startup_s=self._starts.exceeded_s, mirrors=self._drbd.mirrors)
        found = [
            *self._stalls.report.warnings,
            *(escapes.caveat(name, escapes.OBSERVED) for name in self._group.escaped if not has_watchdog),
            *caveats(scope, has_watchdog=has_watchdog),
            *(Caveat(f"failed:{name}", f"the optional unit {name} has failed to start") for name in self._broken),
            *self._group.supervision_warnings(),
            *self._addresses.warnings,
            *self._watch.warnings,
            *self.guests.warnings,
            *self._drbd.warnings,
            *self._audited,
            *self._surveyed,
        ]
        self.warnings = tuple({caveat.id: caveat for caveat in found}.values())

    async def _enter(self, condition: State, detail: str = "", seen: Observation | None = None) -> None:
        if condition is State.STOPPED:
            await self._watch_mounts(is_active=False)
            await self._drbd.wait_for_result()
        # A call of `start`, `stop` or `kill` during the last await has made this finding obsolete.
        await trio.lowlevel.checkpoint_if_cancelled()
        if condition is State.STOPPED and self.condition is not condition:
            self.overdue_s, self._broken, self._culprits = self._presence.clear(), (), ()
            self.exposure = replace(self.exposure, listeners=())
            if self._group.scope.has_former_members:
                self._host.inventory.forget(())
            if self.condition is not State.UNKNOWN:
                self._group.payloads.note_stopped()
        if condition is State.FAILED and self.condition is not condition:
            self.is_excused = self._mount_need.excuse_failure(was_running=self.condition is State.RUNNING)
        if condition in (State.STARTING, State.PAUSED, State.FAILED):
            detail = self._mount_need.explain(detail)
        if condition in (State.RUNNING, State.BLOCKED, State.STRAY):
            with SHORTAGES.tolerated():
                self.started_versions = drivers.started_versions(self._group.payloads.units)
        if condition is not self.condition:
            self._stalls.wake()
        self.condition, self.detail = condition, _first([detail])
        self._seen = seen or self._seen
        self._update_attributes()
        self._host.changed(self._name)

    # Activities

    async def wait_for_scope(self) -> None:
        """Wait until the service's units are known, and it is its turn."""
        await self._scoped.wait()
        await self._take_turn()

    async def _take_turn(self) -> None:
        has_active_unit = any(state.is_up or state.has_job for state in self._group.states.values())
        await self._host.inventory.take_turn(is_urgent=self._presence.is_recorded or has_active_unit)

    async def run(self) -> None:
        """Manage the service until `close` is called. Follows `wait_for_scope`."""
        async with trio.open_nursery() as tasks:
            tasks.start_soon(self._follower.run)
            tasks.start_soon(self.guests.run)
            tasks.start_soon(self._watch.run)
            tasks.start_soon(self._drbd.run)
            tasks.start_soon(self._stalls.run)
            tasks.start_soon(self._timers.run)
            tasks.start_soon(self._group.supervised.run)
            tasks.start_soon(self._audit.run)
            tasks.start_soon(self._group.payloads.probed.run)
            await self._manage()
            tasks.cancel_scope.cancel()

    async def _manage(self) -> None:
        activities = {
            State.STARTING: self._start,
            State.STOPPING: self._stop,
            State.HALTED: self._stay_halted,
            **dict.fromkeys((State.RUNNING, State.PAUSED, State.FAILED), self._supervise),
        }
        while not self.closed:
            with trio.CancelScope() as self._activity:
                await trio.lowlevel.checkpoint()
                try:
                    await activities.get(self.condition, self._stand_by)()
                except* (OSError, MemoryError) as errors:
                    SHORTAGES.explain(errors)
                    # A failed query says nothing about the service, so try again.
                    self._update_attributes(_first([f"cannot examine the service: {errors.exceptions[0]}"]))
                    self._host.changed(self._name)
                    await trio.sleep(RECHECK_S)

    async def _stand_by(self) -> None:
        """Watch a service that this process has not started, or could not stop."""
        if self.condition is State.UNKNOWN:
            await self._timers.settle()
            await self._group.payloads.probe(self._definition)
        async with trio.open_nursery() as tasks:
            tasks.start_soon(self._group.payloads.keep_probing, lambda: self._definition)
            while True:
                await self._look()

    async def _look(self) -> None:
        await self._take_turn()
        await self._examine_mount_need()
        seen = await self._stopper.observe()
        was_present = self.condition in (State.STRAY, State.BLOCKED) or self._presence.is_recorded
        awaits_cleanup = not combine(*self._group.payloads.look().values()).is_absent
        # OWN-33: without a sign of a copy there is nothing to stop, and the observation carries the doubt.
        if seen.is_absent or not (seen.is_present or was_present or awaits_cleanup):
            await self._enter(State.STOPPED, seen=seen)
            await self._wait_for_news(seen)
        elif self.condition is State.BLOCKED:
            await self._enter(State.BLOCKED, seen.evidence + await self._stopper.name_mount_users(), seen)
            # The obstacle may go away, as when a disk answers again.
            self._stopper.try_again()
            await trio.sleep(RECHECK_S)
        else:
            evidence = seen.evidence.replace(" still ", " ")
            await self._enter(State.STRAY, evidence, replace(seen, evidence=evidence))
            self._presence.record()
            await self._group.wait(RECHECK_S)

    async def _wait_for_news(self, seen: Observation) -> None:
        """Wait while the service stays stopped. Units and addresses cause events, but payloads do not."""
        payloads = self._group.payloads
        must_poll = payloads.units or not seen.is_absent
        while not await self._group.wait(PAYLOAD_POLL_S if must_poll else inf):
            if combine(seen, *payloads.look().values()) != CLEAR:
                return

    async def _start(self) -> None:
        async with trio.open_nursery() as tasks:
            tasks.start_soon(self._name_slow_unit)
            await self._activate()
            tasks.cancel_scope.cancel()
        await self._supervise()

    async def _name_slow_unit(self) -> None:
        while self.condition is State.STARTING:
            if starting := Findings(self._group.scope, self._group.states).starting:
                detail = self._mount_need.explain(f"{starting[0]} is starting")
                if detail != self.detail:
                    self.detail = detail
                    self._host.changed(self._name)
            await trio.sleep(RECHECK_S)

    async def _wait_for_mount(self) -> None:
        """Wait until the start has the mount of the shared files, if it needs it. Raise OSError to give up."""
        await self._examine_mount_need()
        while awaited := self._mount_need.try_start():
            await self._enter(State.STARTING, awaited)
            await self._group.wait(RECHECK_S)
            await self._examine_mount_need()
            if self._mount_need.observe().veto:
                raise OSError(awaited)
        self.detail = ""

    async def _activate(self) -> None:
        try:
            await self._wait_for_mount()
            # systemd reads an inactive unit's file anew at its start, so the scope must be as new.
            if self.resources.units:
                await self._host.inventory.rescan(self._name, self._group.scope.members)
            await trio.lowlevel.checkpoint_if_cancelled()
            if conflict := _first(self._group.scope.conflicts):
                raise OSError(conflict)
            if self._stopper.kept and self._has_new_token:
                # A unit learns the token only at its start.
                self._stopper.kept = self._group.scope.kept_in_restart(())
                if not await self._stopper.halt(self._definition):
                    raise OSError("the units with the previous fencing token did not stop")
            await self._timers.restore()
            await trio.lowlevel.checkpoint_if_cancelled()
            self._presence.record()
            update(self._files.environment, "".join(f"{key}={value}\n" for key, value in self._environment.items()))
            await self._host.deadman.confirm()
            await trio.lowlevel.checkpoint_if_cancelled()
            with self._before_deadline():
                update(self._files.owner, "")
            # An address that is adopted would expire without its renewals.
            self._owes_addresses = self._definition.address_last and not self._addresses.remains()
            if not self._owes_addresses:
                self._add_addresses()
            # A guest's memory would end with this host, and only a guest that has resumed can be saved.
            if self.transfer.has_receiver and await self._systemd.is_shutting_down():
                await self._group.start_despite_shutdown(self._watch_mounts)
            else:
                await self._group.start(self._stopper.kept, self._watch_mounts)
            self.guests.note_started()
            with SHORTAGES.tolerated():
                self._presence.record()
        except OSError as error:
            await self._enter(State.FAILED, str(error))
            await trio.sleep_forever()

    @contextmanager
    def _before_deadline(self) -> Iterator[None]:
        with self._host.deadman.pulse.acting():
            if self._presence.is_killed or clock() >= self._presence.deadline:
                raise OSError(_EXPIRED)
            yield

    def _add_addresses(self) -> None:
        with self._before_deadline():
            self._addresses.add(self._presence.deadline)
        self._owes_addresses = False

    def _add_last_addresses(self, findings: Findings, check: HealthCheck) -> str:
        """Add the addresses that come last, if it is time. Return why that has failed, or ""."""
        is_up = not (findings.failed or findings.stopped or findings.starting or check.failure)
        if self._owes_addresses and is_up and not (check.is_pending and check.is_local):
            try:
                self._add_addresses()
            except OSError as error:
                return str(error)
        return ""

    async def _supervise(self) -> None:
        group, check, checked, pause = self._group, None, None, _Pause()
        async with trio.open_nursery() as tasks:
            tasks.start_soon(self._track_escapes)
            if self._taken_port:
                tasks.start_soon(self._wait_for_bind)
            while True:
                await self._examine_mount_need()
                responds = await group.refresh()
                findings, definition = Findings(group.scope, group.states), self._definition
                is_down = bool(findings.stopped or findings.starting or self._addresses.interruption)
                # After a restart of a unit, or with a new check, the start-up time begins again.
                checks_now = definition.resources.check, definition.supervision.check_command, definition.follow
                subject = is_down, group.starts, checks_now
                if check is None or subject != checked:
                    if check is not None:
                        check.cancel_scope.cancel()
                    check, checked = HealthCheck(self._check_context, self._environment), subject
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
        await trio.lowlevel.checkpoint_if_cancelled()
        failure, self._culprits = failure or self._add_last_addresses(findings, check), culprits
        if self._presence.is_killed:
            failure = _EXPIRED
        elif of_disk := self._stalls.report.failure or self._watch.failure or self._drbd.failure:
            failure = of_disk
        elif interruption := self._mount_need.interruption(is_up=not (findings.stopped or findings.starting)):
            failure = interruption
            # Units that are up may lack their configuration too.
            self._culprits = ()
        elif culprits:
            failure = await group.describe_failure(culprits[0])
        elif findings.stopped and responds and not failure:
            failure = await group.lost_binding(findings)
        waiting = State.STARTING if self.condition is State.STARTING else State.PAUSED
        if failure:
            if self.condition is not State.FAILED:
                logged = culprits[:1] or list(group.states)
                self._unit_log = await self._systemd.log(logged) if logged else ()
                self._publish_log(checks.output_of(check.failure))
            self.abandoned = failure == self._stalls.report.failure
            await self._enter(State.FAILED, failure)
        elif findings.stopped and is_overdue:
            self.abandoned = True
            await self._enter(State.FAILED, f"{findings.stopped[0]} was stopped, and not started within {limit_s:g} s")
        elif findings.stopped:
            text = (
                f"{findings.stopped[0]} was stopped on request; the service moves unless it starts within {limit_s:g} s"
            )
            await self._enter(State.PAUSED, text)
        elif findings.starting:
            await self._enter(waiting, f"{findings.starting[0]} is starting")
        elif check.is_pending:
            cause = f": {check.last_failure}" if check.last_failure else ""
            await self._enter(waiting, self._addresses.interruption or f"the service has yet to pass its check{cause}")
        elif self._taken_port:
            await self._enter(waiting, f"the service may yet fail, because {self._taken_port}")
        else:
            self._unit_log = ()
            await self._enter(State.RUNNING)

    def _publish_log(self, check_output: Sequence[str]) -> None:
        self._host.publish_log(self._name, (*self._unit_log, *check_output))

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
                self._presence.record()
                pause_s = longer_s
            if self._group.escaped != before:
                self._group.wake()
                pause_s = ESCAPE_CHECK_S[0]

    async def _stop(self) -> None:
        if not (self._stopper.purpose is Purpose.DEADLINE or self._presence.is_killed):
            await self._timers.settle()
        condition, detail = await self._stopper.run(self._definition, self.guests, self._environment)
        await self._enter(condition, detail, CLEAR if condition is State.STOPPED else None)

    async def _stay_halted(self) -> None:
        await self._group.wait()
        await self._enter(State.HALTED, self.detail)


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
