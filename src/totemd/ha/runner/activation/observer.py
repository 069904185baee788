"""Makes one observation of a service from its parts and its sources (OWN-31)."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from totemd.ha.core.model.conditions import Condition, Effect, first, if_any
from totemd.ha.core.model.observation import UNEXAMINED, Observation, combine, unseen
from totemd.ha.core.model.warning_kinds import NO_GUARD, STALLED_DISK
from totemd.ha.runner import review
from totemd.ha.runner.activation.parts import Parts, WorkloadView
from totemd.ha.runner.bus import SILENT
from totemd.ha.runner.guests.qemu.attendant import Attendant
from totemd.ha.runner.monitor import Findings
from totemd.ha.runner.scope import Scope
from totemd.ha.runner.sources.source import Exposed, Source, Watched
from totemd.ha.runner.watches.drbd_watch import DrbdWatch
from totemd.ha.runner.watches.mount_watch import MountWatch
from totemd.ha.runner.watches.outside_work import OutsideWork
from totemd.ha.runner.watches.payloads import PROBE_VALID_S
from totemd.ha.runner.watches.stall_watch import StallWatch
from totemd.ha.runner.watches.used_disks import UsedDisks
from totemd.host.paths import path_exists
from totemd.ownership.states import State

_AGE: Final = Observation(max_age_s=int(Source.valid_s))
_AGE_WITH_PROBES: Final = Observation(max_age_s=PROBE_VALID_S)


class Observer:
    """Has one service's own sources, and reads their results beside those of the parts that follow events."""

    def __init__(self, service: WorkloadView, parts: Parts, results_changed: Callable[[], object]) -> None:
        self._service = service
        self._parts = parts
        host = parts.host
        changed = partial(host.changed, parts.name)
        self.exposed = Exposed(changed)
        self.stalls = StallWatch(parts.presence.files, partial(host.partner, parts.name), parts.log)
        self.mounts = MountWatch(self._mounts_changed)
        self.drbd = DrbdWatch(lambda: self.stalls.resources, host.log, partial(host.note, parts.name, "damaged"))
        self.guests = Attendant(
            host.nodeid, lambda: service.definition, lambda: service.state is State.STOPPED, changed
        )
        self.outside_work = OutsideWork(results_changed)
        self.used_disks = UsedDisks(results_changed, lambda: parts.units.supervised.tracker.listing.active())
        # Of two failures, the earlier source's is reported.
        own = self.stalls, self.mounts, self.drbd, self.guests, parts.units.payloads, parts.units.supervised
        self._board = host.scheduler.board((*own, self.outside_work, self.used_disks), results_changed)
        self._reports = partial(host.reports, parts.name)
        self._has_scope = False
        self._used_mounts: tuple[set[str], set[str]] = set(), set()
        """This node's and the reported ones, as the sources have last been asked about them."""
        self.seen = UNEXAMINED
        """The last look at the service's parts."""
        self._blindness = ""
        """Why that look cannot be confirmed now."""
        self._of_events = Observation()
        self._inputs: list[Observation] = []
        self._combined = UNEXAMINED
        """What `_inputs` amount to."""

    # Input

    def follow(self, scope: Scope) -> None:
        """Take the service's new scope, which the units have already."""
        self._has_scope = True
        self.guests.follow(scope)
        self.drbd.follow(scope.members)
        if not self.guests.units:
            self.exposed.update(qemu_version=(), unloadable_runs=())
        self.show()

    def show(self) -> None:
        """Tell the sources the service's present state."""
        if not self._has_scope:
            return
        service = self._service
        parts = self._parts
        units = parts.units
        self._board.show(
            Watched(
                parts.name,
                service.definition,
                service.state,
                units.scope,
                units.states,
                parts.systemd,
                self.exposed,
                self._reports,
            )
        )

    def reconsider(self) -> None:
        self._board.reconsider()

    def follow_used_mounts(self) -> bool:
        """Tell the sources of the disks that any node has only observed. Return whether there was news."""
        found = {unit.used_mount for unit in self._service.units if unit.used_mount}
        # The next owner is chosen after the stop, so only another run takes a finding back.
        if found or self._service.state is State.RUNNING:
            self.exposed.update(used_mounts=tuple(sorted(found)))
        own = set(self.exposed.exposure.used_mounts)
        reported = {path for report in self._reports() for path in report.exposure.used_mounts}
        if (own, reported) == self._used_mounts:
            return False
        self._used_mounts = own, reported
        self.reconsider()
        return True

    def refresh(self, others: Sequence[Condition], error: str = "") -> None:
        """Read the parts that follow events. `error` says why the last look has failed."""
        self._of_events = Observation(conditions=(*self._bars(), *self._warnings(), *others))
        self._blindness = self._why_blind(error)
        self.exposed.update(ruled_out=self._parts.addresses.ruled_out)

    def close(self) -> None:
        self.drbd.follow(())
        self._board.close()

    async def watch_mounts(self, *, is_active: bool = True) -> None:
        await self.mounts.follow(self._parts.presence.footprint().mounts, is_active=is_active)

    def _mounts_changed(self) -> None:
        # A unit may take long to start, and the dead man's switch must know its disk by then.
        if self._service.state not in (State.UNKNOWN, State.STOPPING, State.BLOCKED, State.STOPPED):
            with suppress(OSError):
                self._parts.presence.record()
        self._parts.units.wake()

    # Results

    @property
    def observation(self) -> Observation:
        units = self._parts.units
        is_stopped = self._service.state is State.STOPPED
        inputs = [self._of_events, unseen(self._blindness, self.seen) if self._blindness else self.seen]
        if conditions := self._parts.jobs.conditions:
            inputs.append(Observation(conditions=conditions))
        for source, result in self._board.results.items():
            if is_stopped or source not in (units.payloads, self.outside_work):
                inputs.append(result)
        if is_stopped:
            inputs.append(units.suspicion())
        inputs.append(_AGE_WITH_PROBES if units.payloads.units else _AGE)
        # A step of the runner reads this a dozen times.
        if inputs != self._inputs:
            self._inputs = inputs
            self._combined = combine(*inputs)
        return self._combined

    @property
    def failure(self) -> Condition | None:
        """Why a source counts the running service as failed."""
        return first(self.observation.conditions, Effect.FAILS)

    @property
    def stall(self) -> Condition | None:
        """That failure, if it is a disk on which nothing can be stopped in order."""
        failure = self.failure
        return failure if failure and failure.kind == STALLED_DISK else None

    def _bars(self) -> Iterator[Condition]:
        parts = self._parts
        for problem in parts.units.scope.problems:
            yield from if_any(NO_GUARD if parts.units.scope.lacks_guard else "unit", problem, Effect.BARS)
        for conflict in parts.units.scope.conflicts:
            yield from if_any("unit-conflict", conflict, Effect.BARS)
        yield from if_any("address", parts.addresses.problem, Effect.BARS)
        yield from if_any("dead-man", parts.host.deadman.problem, Effect.BARS)
        yield from parts.mount_need.observe().conditions

    def _warnings(self) -> Iterator[Condition]:
        units = self._parts.units
        yield from review.caveats(units.scope)
        yield from self._parts.addresses.warnings

    def _why_blind(self, error: str) -> str:
        parts = self._parts
        if parts.systemd.silent_s and parts.units.scope.members:
            return SILENT
        # During maintenance, a new runner goes on publishing the state in which the previous one left the service.
        if not error and self._service.state is State.STRAY and path_exists(parts.presence.files.owner):
            findings = Findings(parts.units.scope, parts.units.states)
            if down := findings.failed or findings.stopped:
                return f"{down[0]} is not active"
        return error
