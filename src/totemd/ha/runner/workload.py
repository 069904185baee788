"""Starts, monitors and stops the systemd units and floating IP addresses of one highly available service."""

from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final

import trio

from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.definitions import Definition, Resources, same_resources
from totemd.ha.core.model.observation import CLEAR, Observation, combine, present
from totemd.ha.core.model.reports import Exposure, ManagedUnit
from totemd.ha.core.placing.reasons import REASON_LENGTH_MAX
from totemd.ha.core.ports import Purpose, RunningJob
from totemd.ha.runner import escapes
from totemd.ha.runner.activation.observer import Observer
from totemd.ha.runner.activation.parts import OUTCOMES, PHASES, Parts, Phase
from totemd.ha.runner.activation.presence import Leftover, why_killed
from totemd.ha.runner.activation.readdressing import Readdresser
from totemd.ha.runner.activation.standing_by import Standby
from totemd.ha.runner.activation.starting import Starter
from totemd.ha.runner.activation.stopping import Stopper
from totemd.ha.runner.activation.supervising import Overseer
from totemd.ha.runner.activation.vetting import Vetting
from totemd.ha.runner.boundary import contained, keep_running
from totemd.ha.runner.facilities import Facilities
from totemd.ha.runner.footprint import Footprint
from totemd.ha.runner.monitor import CheckFollower
from totemd.ha.runner.scope import Scope
from totemd.ha.runner.unit_group import RECHECK_S
from totemd.ha.runner.watches import drivers
from totemd.ha.runner.watches.used_disks import with_mount
from totemd.host.shortage.failures import SHORTAGES
from totemd.ids import NodeId
from totemd.ownership.migration import Transfer
from totemd.ownership.rules import OwnerRecord
from totemd.ownership.states import State
from totemd.record import replace

_STARTED: Final = present("the cluster has started it")
_ALIVE: Final = (State.STARTING, State.RUNNING, State.PAUSED)


class SystemdWorkload:
    """One highly available service on this host. Implements `ports.Workload` and `inventory.Subscriber`.

    It owns the state, and runs the `Phase` that belongs to it. `Observer` has the conditions.
    """

    def __init__(self, name: str, definition: Definition, host: Facilities, leftover: Leftover | None) -> None:
        self._name = name
        self._host = host
        self.definition = definition
        # This workload manages what an earlier runner has started. If that is outdated, the core replaces it later.
        leftover = leftover or Leftover(None, Footprint(name), None)

        self.state = State.UNKNOWN
        self.detail = ""
        self.is_excused = False
        self.started_versions: tuple[int, ...] = ()
        self.overdue_s = 0.0
        self.closed = False
        self._is_migrating = False
        """Whether the latest stop has begun with a migration."""
        self._start_failure = ""
        """Names an exception that has ended the present start."""
        self._scoped = trio.Event()
        self._phase_scope = trio.CancelScope()
        """Cancelled to begin the phase of the present state anew."""
        self._record: OwnerRecord | None = None

        parts = Parts(name, leftover.resources or definition.resources, host, leftover)
        observer = Observer(self, parts, self._results_changed)
        self._parts = parts
        self._observer = observer
        self._vetting = Vetting(self, parts, self._vetted)
        self._name_payloads()
        parts.units.supervised.notify(self._engine_noticed)
        self.guests = observer.guests
        self.exposed = observer.exposed
        self._stopper = Stopper(parts.presence, parts.systemd, observer.mounts, host.kill, parts.log)
        self._standby = Standby(self, parts, self._stopper)
        self._starter = Starter(self, parts, observer, self._stopper)
        self._readdresser = Readdresser(parts, self._starter, self._readdressed)
        self._overseer = Overseer(self, parts, observer, self._starter, self._readdresser)
        self._follower = CheckFollower(
            name, host.nodeid, definition, self._changed, self._overseer.publish_log, lambda: observer.stalls.held_up_at
        )
        if parts.presence.is_intact and parts.addresses.remains():
            # The addresses would expire before the core has decided. A failure here comes up again in the start.
            with suppress(OSError):
                self._starter.add_addresses()

    def wake(self) -> None:
        """Look at the host again."""
        self._parts.units.wake()

    @property
    def is_active(self) -> bool:
        return self.state not in (State.UNKNOWN, State.STOPPED)

    @property
    def deadline(self) -> float:
        """The time at which the dead man's switch must kill the service, if the runner has not done so."""
        presence = self._parts.presence
        if presence.is_killed or self.state is State.STOPPED:
            return inf
        return presence.deadline

    # The interface `Workload`

    @property
    def resources(self) -> Resources:
        return self._parts.resources

    @property
    def units(self) -> tuple[ManagedUnit, ...]:
        return self._parts.presence.units

    @property
    def observation(self) -> Observation:
        seen = self._observer.observation
        if conditions := self._vetting.conditions:
            return combine(seen, Observation(conditions=conditions))
        return seen

    @property
    def exposure(self) -> Exposure:
        return replace(self.exposed.exposure, exceeded_startup_s=self._overseer.history.exceeded_s)

    @property
    def is_recorded(self) -> bool:
        return self._parts.presence.is_recorded

    @property
    def is_intact(self) -> bool:
        return self._parts.presence.is_intact

    @property
    def abandoned(self) -> bool:
        return self._overseer.abandoned

    @property
    def start_timeouts_s(self) -> float:
        return self._parts.units.start_timeouts_s

    @property
    def stop_ends_by(self) -> float:
        return self._parts.units.patience.ends_by

    @property
    def lacks_mount(self) -> bool:
        return self._parts.mount_need.is_lacking

    @property
    def check_result(self) -> str | None:
        return self._follower.result

    @property
    def transfer(self) -> Transfer:
        return self.guests.transfer

    @property
    def running_job(self) -> RunningJob | None:
        return self._parts.jobs.running

    def hold_jobs(self, *, is_held: bool) -> None:
        self._parts.jobs.hold(is_held=is_held)

    def configure(self, definition: Definition) -> None:
        self._follower.configure(definition)
        if definition.revision != self.revision:
            self._host.inventory.forget(())
        if definition.resources != self.definition.resources:
            self._readdresser.wanted = None
        self.definition = definition
        self._parts.jobs.wake()
        self._vetting.update()
        self._name_payloads()
        self._recall_payloads()
        self._observer.show()
        self._refresh()
        self.wake()

    def readdress(self) -> None:
        if self._readdresser.wanted is None and self.state in (State.RUNNING, State.PAUSED):
            self._readdresser.wanted = self.definition.resources
            self.wake()

    def start(self, token: int) -> None:
        assert self.state in (State.STOPPED, State.STRAY, State.HALTED)
        self._starter.takes_over = self.state is State.STRAY and self.is_intact
        self._parts.environment.set_token(token)
        self._parts.units.payloads.note_started()
        self._overseer.note_start()
        self.guests.note_starting()
        self.detail = self._start_failure = ""
        self._observer.seen = _STARTED
        self._interrupt(State.STARTING)

    def stop(self, purpose: Purpose) -> None:
        stopper = self._stopper
        environment = self._parts.environment
        stopper.purpose = purpose
        if self.state is State.STOPPING:
            if purpose is Purpose.DEADLINE and self._is_migrating:
                environment.mark_moving(is_moving=False)
                self.guests.interrupt()
            return
        # After a migration that has halted, the guests still run.
        is_alive = self.state in _ALIVE or (self.state is State.HALTED and self._is_migrating)
        self._is_migrating = False
        stopper.target = 0
        stopper.stall = ""
        stopper.kept = self._parts.units.scope.kept_in_restart(self._overseer.culprits)
        is_moving = False
        if purpose in (Purpose.MOVE, Purpose.SHUTDOWN):
            is_moving = is_alive or (self.state is State.STRAY and environment.inherit())
        if is_alive or self.state is not State.HALTED:
            stopper.may_refuse = is_moving
            environment.mark_moving(is_moving=is_moving)
        self._parts.units.patience.begin()
        self._interrupt(State.STOPPING)
        self._parts.presence.close_guards()
        self._kill_if_stalled()

    def migrate(self, target: NodeId, *, must_leave: bool = False) -> None:
        self.stop(Purpose.MOVE)
        self._is_migrating = True
        self._stopper.target = target
        self.guests.expect_migration(must_leave=must_leave)

    def interrupt_migration(self) -> None:
        self.guests.interrupt()

    def kill(self) -> None:
        presence = self._parts.presence
        if not presence.is_killed:
            presence.note_kill()
            self._host.kill(presence.footprint())
            self._phase_scope.cancel()

    def expire_at(self, deadline: float | None) -> None:
        presence = self._parts.presence
        if deadline is None:
            deadline = inf
        if deadline == presence.deadline:
            return
        freezes_or_thaws = inf in (deadline, presence.deadline)
        if not presence.move_deadline(deadline):
            self.kill()
        if not presence.is_killed:
            self._parts.addresses.expire_at(deadline)
        if freezes_or_thaws and self.state is not State.STOPPED:
            presence.mark_frozen()

    def close(self) -> None:
        assert not self.closed
        self.closed = True
        self._scoped.set()
        self._vetting.close()
        self._host.inventory.unsubscribe(self._name)
        self._observer.close()
        self._parts.units.follow(Scope())
        self._parts.jobs.follow(Scope())
        self._parts.addresses.close()
        self._follower.close()
        self._phase_scope.cancel()

    def environment_for(self, definition: Definition) -> Mapping[str, str] | None:
        """Return the variables of the health check if the service runs here with the parts of `definition`."""
        is_kept = self.state is State.RUNNING and same_resources(self.resources, definition.resources)
        return self._parts.environment.variables if is_kept else None

    def note_exit(self) -> None:
        """Take note that the runner has been told to exit."""
        self._parts.units.note_exit()

    def note_standby(self, conditions: Iterable[Condition]) -> None:
        """Take the survey's conditions that are in force while the service runs on another node."""
        self._overseer.note_standby(conditions)

    def note_record(self, record: OwnerRecord | None) -> None:
        """Take the owner record, as the shared files have it."""
        self._vetting.note_record(record)
        self._starter.note_record(record)
        self._record = record
        self._recall_payloads()
        if self._observer.follow_used_mounts():
            self._changed()

    def _recall_payloads(self) -> None:
        if self._record and self._parts.units.supervised.recall(self._record, self.definition, self._host.nodeid):
            self._observer.reconsider()
            self.wake()

    # The interface `Subscriber`

    @property
    def revision(self) -> int:
        return self.definition.revision

    @property
    def started_units(self) -> Collection[str]:
        return self._parts.presence.recorded.units

    @property
    def is_stopping(self) -> bool:
        return self.state in (State.STOPPING, State.BLOCKED)

    @property
    def is_withheld(self) -> bool:
        return self._vetting.withholds

    def rescoped(self, scope: Scope) -> None:
        with contained(self.note_bug):
            if self._vetting.note_scope():
                # A look that began without the units says nothing about them.
                self._phase_scope.cancel()
            self._follow(scope)

    def _follow(self, scope: Scope) -> None:
        parts = self._parts
        is_new = not self._scoped.is_set() or vars(scope) != vars(parts.units.scope)
        self._scoped.set()
        if not is_new:
            return
        parts.units.follow(scope)
        parts.jobs.follow(scope)
        self._observer.follow(scope)
        self._describe_units()
        self._changed()
        self.wake()
        if self.is_active:
            parts.presence.record()

    def note_bug(self, error: Exception) -> None:
        self._host.note_bug(self._name, error)

    def mount_changed(self) -> None:
        with contained(self.note_bug):
            self._parts.mount_need.update(is_active=self.is_active)
        self.wake()

    # The state

    def _changed(self) -> None:
        self._host.changed(self._name)

    def _name_payloads(self) -> None:
        self._parts.units.supervised.name(() if self.is_withheld else self.definition.named_payloads)

    def _engine_noticed(self) -> None:
        self._describe_units()
        self._changed()

    def _vetted(self) -> None:
        self._name_payloads()
        if self.is_withheld:
            # Without units it counts as stopped, so it can report the objection, and be corrected or removed.
            self._follow(Scope())
        self._changed()

    def _readdressed(self) -> None:
        self._host.inventory.forget(())
        self._changed()

    def _results_changed(self) -> None:
        with contained(self.note_bug):
            self._kill_if_stalled()
            self._describe_units()
        # A look at a standby asks systemd, and only a payload can have come or gone without an event.
        if self.is_active or self._parts.units.payloads.units:
            self.wake()
        self._changed()

    def _kill_if_stalled(self) -> None:
        """An orderly stop would wait out the timeouts of all units before the host is fenced."""
        if self.state is State.STOPPING and (stall := self._observer.stall):
            self._stopper.stall = stall.text
            self.kill()

    def _refresh(self, error: str = "") -> None:
        self._describe_units()
        self._observer.refresh(self._overseer.conditions, error)

    def _describe_units(self) -> None:
        """Work out `units`, which decide whether a takeover needs fencing (OWN-14)."""
        presence = self._parts.presence
        inherited = presence.inherited_units
        started = inherited | {unit.name: unit for unit in self.units if self.is_active}
        evidence = {name: unit.outside_work for name, unit in inherited.items()} | self._observer.outside_work.evidence
        used_mounts = self._observer.used_disks.found if self.is_active else {}
        described = []
        for unit in self._parts.units.managed():
            # An edit of its file does not undo what a unit has set up.
            before = started.get(unit.name, unit)
            needs_stop_command = unit.needs_stop_command or before.needs_stop_command
            current = replace(unit, disk=unit.disk or before.disk, needs_stop_command=needs_stop_command)
            current = with_mount(current, before.used_mount or used_mounts.get(unit.name, ""))
            described.append(escapes.with_evidence(current, evidence.get(unit.name, "")))
        is_news = tuple(described) != presence.units
        presence.units = tuple(described)
        self._observer.follow_used_mounts()
        if is_news and self.state in _ALIVE:
            with suppress(OSError):
                presence.record()

    def _interrupt(self, state: State) -> None:
        """End the present phase at the core's request."""
        assert state in (State.STARTING, State.STOPPING)
        self.state = state
        self._parts.jobs.wake()
        self._readdresser.wanted = None
        self._observer.show()
        self._phase_scope.cancel()

    def explain_start(self, detail: str) -> None:
        if detail:
            detail = self._parts.mount_need.explain(detail)
        if self.state is State.STARTING and detail != self.detail:
            self.detail = detail
            self._changed()

    async def enter(self, state: State, detail: str = "", seen: Observation | None = None) -> None:
        parts = self._parts
        if state is State.STOPPED:
            await self._observer.watch_mounts(is_active=False)
            await self._observer.drbd.wait_for_result()
        # A call of `start`, `stop` or `kill` during the last await has made this finding obsolete.
        await trio.lowlevel.checkpoint_if_cancelled()
        assert state in OUTCOMES[PHASES[self.state]]
        if state is State.STOPPED and self.state is not state:
            self._note_stopped()
        if state is State.FAILED and self.state is not state:
            self.is_excused = parts.mount_need.excuse_failure(was_running=self.state is State.RUNNING)
        if state in (State.STARTING, State.PAUSED, State.FAILED):
            detail = parts.mount_need.explain(detail)
        if state is State.FAILED:
            self.guests.note_failed_start(detail[:REASON_LENGTH_MAX])
        if state in (State.RUNNING, State.BLOCKED, State.STRAY):
            with SHORTAGES.tolerated():
                self.started_versions = drivers.started_versions(parts.units.payloads.units)
        self._vetting.note_look()
        if state is not self.state:
            parts.jobs.wake()
        self.state = state
        self.detail = detail[:REASON_LENGTH_MAX]
        if seen is not None:
            self._observer.seen = seen
        assert not (state is State.STOPPED and self._observer.seen.is_present), "OWN-6: the stop is not verified"
        self._observer.show()
        self._refresh()
        self._changed()

    def _note_stopped(self) -> None:
        units = self._parts.units
        presence = self._parts.presence
        self.overdue_s = presence.clear()
        if presence.expired_at is not None:
            self._host.note(self._name, "killed", why_killed(presence.expired_at))
            presence.expired_at = None
        self._overseer.note_stopped()
        self.exposed.update(listeners=())
        if units.scope.has_former_members:
            self._host.inventory.forget(())
        if self.state is not State.UNKNOWN:
            units.payloads.note_stopped()

    # The phases

    async def wait_for_scope(self) -> None:
        """Wait until the service's units are known, and it is its turn."""
        await self._scoped.wait()
        await self._parts.take_turn()

    async def run(self) -> None:
        """Manage the service until `close` is called. Follows `wait_for_scope`."""
        try:
            async with trio.open_nursery() as tasks:
                run_jobs = partial(self._parts.jobs.run, lambda: (self.definition, self.state), self._parts.log)
                for task in (self._follower.run, run_jobs, self._parts.units.supervised.tracker.kill_on_request):
                    tasks.start_soon(keep_running, task, self.note_bug)
                while not self.closed:
                    with trio.CancelScope() as self._phase_scope:
                        await keep_running(self._try_phase, self._phase_failed)
                tasks.cancel_scope.cancel()
        finally:
            await self._observer.drbd.close()

    def _phase_failed(self, error: Exception) -> None:
        self.note_bug(error)
        # A start that fails in the same way each time must not keep the service from the other nodes.
        if self.state is State.STARTING:
            self._start_failure = f"totemd-services has met an internal error ({type(error).__name__})"

    async def _try_phase(self) -> None:
        await trio.lowlevel.checkpoint()
        try:
            await self._run_phase(PHASES[self.state])
        except* (OSError, MemoryError) as errors:
            SHORTAGES.explain(errors)
            # A failed query says nothing about the service, so try again.
            self._refresh(f"cannot examine the service: {errors.exceptions[0]}"[:REASON_LENGTH_MAX])
            self._changed()
            await trio.sleep(RECHECK_S)

    async def _run_phase(self, phase: Phase) -> None:
        match phase:
            case Phase.STANDING_BY:
                await self._standby.run()
            case Phase.STARTING:
                if failure := self._start_failure or await self._starter.run():
                    await self.enter(State.FAILED, failure)
                    # A look at the units must not overrule this. The core answers with a stop.
                    await trio.sleep_forever()
                await self._overseer.run()
            case Phase.SUPERVISING:
                await self._overseer.run()
            case Phase.STOPPING:
                await self._stop()
            case Phase.HALTED:
                await self._parts.units.wait()
                await self.enter(State.HALTED, self.detail)

    async def _stop(self) -> None:
        parts = self._parts
        if not (self._stopper.purpose is Purpose.DEADLINE or parts.presence.is_killed):
            await parts.jobs.settle()
        state, detail = await self._stopper.run(self.definition, self.guests, parts.environment.variables)
        await self.enter(state, detail, CLEAR if state is State.STOPPED else None)
