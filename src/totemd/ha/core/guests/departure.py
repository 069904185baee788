"""Decides whether, when and where an owner's guests move live, and what follows if they cannot (MIG-1 to MIG-4)."""

from collections.abc import Callable
from enum import Enum, auto
from typing import Final

from totemd.ha.core.local.incidents import Incidents
from totemd.ha.core.local.local_copy import LocalCopy
from totemd.ha.core.local.situation import Process, Situation
from totemd.ha.core.model.definitions import QEMU_UNIT
from totemd.ha.core.model.memory import format_mib
from totemd.ha.core.placing.layout import Destination
from totemd.ha.core.placing.placement import Placement
from totemd.ha.core.placing.reasons import REASON_LENGTH_MAX
from totemd.ha.core.ports import Purpose, Stop
from totemd.ha.core.timer import Stopwatch, Timer
from totemd.ids import NodeId
from totemd.ownership.migration import NO_MIGRATION, Ending, JobWait, Manner, Migration, Phase
from totemd.ownership.rules import OwnerRecord
from totemd.ownership.states import FOREIGN, INACTIVE, State
from totemd.record import replace

PROGRESS_S: Final = 1.0
"""The least time between two writes of the progress. Each makes all runners plan again."""
READY_S: Final = 10.0
"""How long a migration waits for the end of a start, for the nodes' reports, or for its own record."""
LEAVING_S: Final = 600.0
"""How long a runner that leaves migrates, before it saves the other guests. systemd forces a reboot after 30 min."""

_CANCELLED: Final = "an administrator cancelled the move"
_SAVE_REQUESTED: Final = "an administrator asked for a save"
_NO_NODE: Final = "no other node can run it"
_WORKING: Final = FOREIGN | {State.STARTING, State.RUNNING, State.PAUSED}


def has_guests(placement: Placement) -> bool:
    """Return whether the service has a QEMU guest, among its listed units or those that its owner reports."""
    units = list(placement.definition.resources.units)
    if placement.standing.owner in placement.sightings.fitness:
        units += [unit.name for unit in placement.sightings.fitness[placement.standing.owner].units]
    return any(map(QEMU_UNIT.fullmatch, units))


def why_not_live(placement: Placement, destination: Destination | None, label: Callable[[NodeId], str]) -> str:
    """Return what in the nodes' reports rules out a live move of a running guest, or ""."""
    if destination is None:
        return _NO_NODE
    if destination.fits is False:
        return f"{label(destination.nodeid)} has no room for another {format_mib(placement.memory_mib)} of memory"
    return ""


class _Stage(Enum):
    IDLE = auto()
    WAITING = auto()
    """The guests run on, until it is their turn."""
    ANNOUNCING = auto()
    """The owner record is about to name the target."""
    ORDERED = auto()
    """The host has been told to migrate. That ends with the service HALTED, or stopped."""
    NOT_LIVE = auto()
    """The service leaves by an ordinary stop."""


class Departure:
    """The owner's part in moving one service's guests. Each step calls `review`, and the owner's also `steer`."""

    _situation: Situation
    _placement: Placement
    """Both as of the last `review`."""

    def __init__(self, process: Process, name: str, copy: LocalCopy, incidents: Incidents, timer: Timer) -> None:
        self._process = process
        self._name = name
        self._copy = copy
        self._incidents = incidents
        self._timer = timer
        self._stage = _Stage.IDLE
        self.migration = NO_MIGRATION
        """The last move that this node has tried since it got the service."""
        self.runs_on = False
        """Whether the service is HALTED only because a copy has ended early, and is to be started again."""
        self._stop: Stop | None = None
        """The stop for which the host was told to migrate."""
        self._interruption = ""
        self._awaits_job = False
        """Whether the last refusal is due to a block job, and ends with it."""
        self._drain_manner = Manner.ANY
        self._phase = Phase.PREPARING
        """As of the last step. `migration` follows with a delay."""
        self._progress_due_at = 0.0
        self._unready = Stopwatch(timer)
        self._leaving = Stopwatch(timer)

    @property
    def is_active(self) -> bool:
        """Whether a live move waits for its turn, or has begun."""
        return self._stage in (_Stage.WAITING, _Stage.ANNOUNCING, _Stage.ORDERED)

    @property
    def delays_maintenance(self) -> bool:
        """Whether a move of guests has begun, live or not. A failed stop may need the maintenance for its repair."""
        is_blocked = self._stage is _Stage.ORDERED and self._copy.state is State.BLOCKED
        return self._stage is not _Stage.IDLE and not is_blocked

    @property
    def completed_stop(self) -> Stop | None:
        """Why the service must be released, whatever has changed meanwhile: its memory may be on the target."""
        has_stopped = self._stage is _Stage.ORDERED and self._copy.state in INACTIVE
        return self._stop if has_stopped else None

    @property
    def remark(self) -> str:
        """What the status says while the guests still run for their users; otherwise empty."""
        copy = self._copy
        if self._stage is _Stage.WAITING and copy.state is State.RUNNING:
            return "it waits for its turn to move live"
        is_copying = copy.state is State.STOPPING and copy.stop is not None and copy.stop.purpose is Purpose.MOVE
        is_serving = copy.state is State.RUNNING or is_copying
        if is_serving and self.migration.is_under_way and self.migration.progress.phase is not Phase.RELEASING:
            return self.migration.describe(self._process.host.label)
        return ""

    def _enter(self, stage: _Stage) -> None:
        self._stage = stage
        self._unready.reset()
        if stage not in (_Stage.ANNOUNCING, _Stage.ORDERED):
            self._process.migrations.leave(self._name)

    def end_stay(self) -> None:
        """Take note that the service is not this host's."""
        if self._stage is not _Stage.IDLE:
            self._enter(_Stage.IDLE)
        self.migration = NO_MIGRATION

    # What has happened

    def review(self, situation: Situation, placement: Placement) -> None:
        """Follow the host's progress, and deal with a stop for a move that has left the service here."""
        if placement.drain_manner not in (self._drain_manner, Manner.LIVE):
            self._incidents.forget_refusal()
        self._drain_manner = placement.drain_manner
        self._situation = situation
        self._placement = placement
        self._leaving.run_if(situation.leaving)
        copy = self._copy
        self.runs_on &= copy.state is State.HALTED
        job = copy.workload.transfer.job
        # Only once the refusal is recorded, or a `service move` would be carried out after it has failed.
        if self._awaits_job and job is JobWait.ENDED and not placement.standing.is_requested:
            self._awaits_job = False
            self._incidents.forget_refusal()
        if copy.has_refused_move and self._stage is _Stage.ORDERED:
            self._account_for_halt()
        elif copy.has_refused_move:
            copy.give_up_move(copy.workload.detail)
            self._refuse(copy.workload.detail)
            self._awaits_job = job is not JobWait.NONE
        elif self._stage is _Stage.ORDERED:
            self._follow_progress()

    def _account_for_halt(self) -> None:
        workload = self._copy.workload
        cause = self._interruption or workload.detail
        self.runs_on = self._process.me.nodeid not in self._situation.going_hosts
        self._copy.give_up_move(cause)
        if self._interruption and self.runs_on:
            self._end(Ending.STAYED, cause)
            self._enter(_Stage.WAITING)
        elif workload.transfer.job is not JobWait.NONE:
            self._give_up(cause, may_save=False)
            self._awaits_job = True
        else:
            self._give_up(cause, may_save=workload.transfer.is_impossible or self._placement.manner is Manner.SAVE)
            self.migration = replace(self.migration, save_may_help=self.migration.ending is Ending.STAYED)

    def _follow_progress(self) -> None:
        progress = self._copy.workload.transfer.progress
        now = self._timer.now
        if progress.phase is not self._phase:
            self._phase = progress.phase
            # A write during the pause would hold up the release.
            self._progress_due_at = now if progress.phase is Phase.COPYING else now + PROGRESS_S
        if progress != self.migration.progress and self._timer.reached(self._progress_due_at):
            self.migration = replace(self.migration, progress=progress)
            self._progress_due_at = now + PROGRESS_S
        if self._copy.state is not State.STOPPING:
            self._process.migrations.leave(self._name)

    # Endings

    def _end(self, ending: Ending, cause: str) -> None:
        begun = self.migration if self.migration.is_under_way else self._new_migration(self._placement.target)
        self.migration = replace(begun, ending=ending, reason=cause[:REASON_LENGTH_MAX])

    def _new_migration(self, target: NodeId) -> Migration:
        return Migration(self._process.me.nodeid, target, self._placement.definition.request)

    def _refuse(self, cause: str) -> None:
        self._awaits_job = False
        self._end(Ending.STAYED, cause)
        self._enter(_Stage.IDLE)
        self._copy.note_refusal(cause)
        self._incidents.refuse_move(self._name, self._copy.placed_reason)
        self._timer.step_again()

    @property
    def _must_leave(self) -> bool:
        situation = self._situation
        return bool(situation.leaving) or situation.is_ending or self._process.me.nodeid in situation.going_hosts

    def _give_up(self, cause: str, *, may_save: bool) -> None:
        """Keep the guests here, or let an ordinary stop move them (MIG-4)."""
        if self._must_leave or (may_save and self._placement.manner is not Manner.LIVE):
            self._end(Ending.NOT_LIVE, cause)
            self._enter(_Stage.NOT_LIVE)
        else:
            self._refuse(cause)

    # What to do

    def steer(self, stop: Stop | None, stored: OwnerRecord, *, may_migrate: bool) -> Stop | None:
        """Carry out `stop` as a live move if possible. Return the ordinary stop to begin instead, if any."""
        definition = self._placement.definition
        is_cancelled = definition.manner is Manner.CANCEL and definition.request != stored.request
        is_in_maintenance = self._situation.maintenance or definition.maintenance
        # Maintenance calls a move off, unless the host would then go down with the guests.
        if is_in_maintenance and not self._situation.leaving:
            stop = None
        if self.runs_on or (stop is None and self._stage is _Stage.IDLE):
            return stop
        is_move = stop is not None and stop.purpose in (Purpose.MOVE, Purpose.SHUTDOWN)
        is_wanted = is_move and may_migrate

        if self._stage is _Stage.ORDERED:
            self._interrupt(_CANCELLED if is_cancelled else self._change(stop, is_wanted=is_wanted))
            # A part may become active again between the stop and the release.
            return self._stop if self._copy.state in FOREIGN else None
        if self._stage is not _Stage.NOT_LIVE:
            is_wanted = is_wanted and self._copy.state in _WORKING and (self.is_active or has_guests(self._placement))
        if stop is None or not is_wanted:
            self._withdraw(_CANCELLED if is_cancelled else self._change(stop, is_wanted=False))
            return stop
        if self._stage is not _Stage.NOT_LIVE:
            self._advance(stop, stored, is_cancelled=is_cancelled)
        if self._stage is _Stage.NOT_LIVE:
            return replace(stop, reason=f"{stop.reason}; {self.migration.describe(self._process.host.label)}")
        return None

    def _interrupt(self, cause: str) -> None:
        if cause and not self._interruption and self._copy.state is State.STOPPING:
            self._interruption = cause
            self._copy.workload.interrupt_migration()

    def _withdraw(self, cause: str) -> None:
        if self._stage in (_Stage.ANNOUNCING, _Stage.NOT_LIVE):
            self._end(Ending.STAYED, cause)
        self._enter(_Stage.IDLE)

    def _change(self, stop: Stop | None, *, is_wanted: bool) -> str:
        """Return why the migration must not go on to its target, or "" (MIG-3)."""
        placement = self._placement
        label = self._process.host.label
        target = self.migration.target
        if placement.target not in (0, target):
            return f"an administrator moved it to {label(placement.target)} instead"
        if hurry := self._hurry():
            return hurry
        if target and target not in placement.eligibility.candidates and not placement.eligibility.is_undecided(target):
            is_member = target in self._situation.lease.members
            obstacle = placement.eligibility.obstacle(target) if is_member else "it has left the ring"
            return f"{label(target)} can no longer take it: {obstacle}"
        if stop is None:
            return "the move was called off"
        if not is_wanted:
            return stop.reason
        return _SAVE_REQUESTED if placement.manner is Manner.SAVE else ""

    def _hurry(self) -> str:
        """Return why a runner that is leaving cannot wait for a migration, or ""."""
        situation = self._situation
        if situation.is_ending:
            return "the cluster is shutting down"
        if situation.leaving and not situation.going:
            return "its node has no quorum"
        if self._leaving.reached(LEAVING_S):
            return f"its node could wait no longer than {LEAVING_S / 60:g} min"
        return ""

    def _advance(self, stop: Stop, stored: OwnerRecord, *, is_cancelled: bool) -> None:
        state = self._copy.state
        if is_cancelled:
            self._give_up(_CANCELLED, may_save=False)
        elif self._placement.manner is Manner.SAVE:
            self._give_up(_SAVE_REQUESTED, may_save=True)
        elif hurry := self._hurry():
            self._give_up(hurry, may_save=True)
        elif state is State.STARTING:
            self._wait("it has not finished starting")
        elif state is not State.RUNNING:
            self._give_up("not all of its units run under this totemd-services", may_save=True)
        elif self._stage is _Stage.ANNOUNCING and not self._change(stop, is_wanted=True):
            self._order(stop, stored)
        elif self._process.migrations.admits(self._name):
            self._announce()
        else:
            self._stage = _Stage.WAITING
            self._unready.reset()

    def _wait(self, cause: str) -> None:
        if self._stage is _Stage.IDLE:
            self._stage = _Stage.WAITING
        self._unready.run_if(cause)
        if self._unready.reached(READY_S):
            self._give_up(cause, may_save=True)

    def _announce(self) -> None:
        """Choose the target (MIG-1)."""
        placement = self._placement
        better_node = placement.chosen if placement.reason_to_move else 0
        destination = self._process.destination(self._name, placement.target or better_node)
        if destination is None and any(map(placement.eligibility.is_undecided, self._situation.lease.members)):
            self._wait(_NO_NODE)
        elif obstacle := why_not_live(placement, destination, self._process.host.label):
            has_lost_target = destination is None and self.is_active
            self._give_up(obstacle, may_save=not has_lost_target)
        else:
            assert destination is not None
            self.migration = self._new_migration(destination.nodeid)
            self._enter(_Stage.ANNOUNCING)
            self._timer.step_again()

    def _order(self, stop: Stop, stored: OwnerRecord) -> None:
        # MIG-2: the target learns of its duties from the record, and the next choice of a target counts this one.
        if not stored.migration == self._placement.standing.migration == self.migration:
            self._wait("the shared files could not be written")
            return
        self._enter(_Stage.ORDERED)
        self._stop = stop
        self._interruption = ""
        self._phase = Phase.PREPARING
        self._process.migrations.note_recorded(self._name)
        self._copy.begin_migration(stop.reason, self.migration.target, must_leave=self._must_leave)
        self._timer.step_again()
