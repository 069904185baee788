"""Decides what a node owes to guests whose memory waits in a receiver (MIG-5, MIG-6)."""

from typing import Final

from totemd.ha.core.local.incidents import Incidents
from totemd.ha.core.local.local_copy import LocalCopy
from totemd.ha.core.local.situation import Process, Situation
from totemd.ha.core.placing.placement import Placement
from totemd.ha.core.timer import Stopwatch, Timer
from totemd.ownership.migration import NO_MIGRATION, Ending, Migration, Phase
from totemd.ownership.rules import OwnerRecord
from totemd.ownership.states import State
from totemd.record import replace

URGENT_S: Final = 60.0
"""For how long after the release a resume goes before the administrator's other wishes."""
HOLD_S: Final = 600.0
"""How long a runner that leaves keeps a receiver for an owner that still uses it."""
UNCLAIMED_S: Final = 60.0
"""The same while there is no such owner, or no quorum."""


def resuming(migration: Migration) -> Migration:
    """Return a migration as it is once the source has stopped."""
    return replace(migration, progress=replace(migration.progress, phase=Phase.RESUMING))


class Arrival:
    """One node's part in a migration that another tenure has begun."""

    def __init__(self, process: Process, name: str, copy: LocalCopy, incidents: Incidents, timer: Timer) -> None:
        self._me = process.me
        self._host = process.host
        self._name = name
        self._copy = copy
        self._incidents = incidents
        self.migration = NO_MIGRATION
        """What this node records as the owner, until it begins a move of its own."""
        self.is_urgent = False
        """Whether the guests must continue here, even if the service is then to stop or to move on."""
        self.is_passing_through = False
        """Whether they resume on a host that is leaving, so that maintenance must not keep them here."""
        self.holds_memory = False
        """Whether a runner that is leaving must stay for its receiver."""
        self._result: Migration | None = None
        self._released = Stopwatch(timer)
        self._leaving = Stopwatch(timer)
        self._unclaimed = Stopwatch(timer)

    def note_result(self) -> None:
        """End the migration if the guests run here. This precedes the history's entry about the start."""
        copy = self._copy
        if not (self.migration.is_under_way and copy.has_started):
            return
        transfer = copy.workload.transfer
        has_resumed = transfer.pause_s and not transfer.has_receiver
        if not (has_resumed or copy.workload.state is State.RUNNING):
            return
        is_back = self.migration.source == self._me.nodeid
        if transfer.pause_s:
            self._result = replace(self.migration, target=self._me.nodeid, ending=Ending.LIVE, pause_s=transfer.pause_s)
            self._result = replace(self._result, durations=transfer.durations)
            if phases := transfer.durations.describe():
                copy.start_details = f"; its phases: {phases}"
        else:
            cause = "a failure left no usable copy of its memory"
            self._result = replace(self.migration, ending=Ending.NOT_LIVE, reason=cause)
        copy.placed_reason += f"; {self._result.describe(self._host.label)}"
        if is_back:
            self._incidents.refuse_move(self._name, self._result.describe(self._host.label))

    def end_stay(self) -> None:
        """Take note that the service is not this host's."""
        self._result = None
        self.is_passing_through = False

    def review(self, situation: Situation, placement: Placement, stored: OwnerRecord | None, *, is_able: bool) -> None:
        """Update the attributes. `stored` is the owner record, unless that describes this owner's own move."""
        self.migration = self._result or self._inherited(stored)
        is_under_way = self.migration.is_under_way
        has_receiver = self._copy.workload.transfer.has_receiver

        self._released.run_if(is_under_way and stored is not None and stored.migration == self.migration)
        is_target = has_receiver and self.migration.target == self._me.nodeid
        is_resuming = is_target or self._copy.state is State.STARTING
        is_due = is_resuming and not self._released.reached(URGENT_S)
        # The memory can continue only where it is, so a target resumes it even during its host's shutdown.
        can_start = is_able and (is_target or self._me.nodeid not in situation.going_hosts)
        self.is_urgent = is_under_way and can_start and (is_due or self._must_take_back(situation, placement))
        self.is_passing_through |= self.is_urgent and situation.leaving is not None

        would_abandon = has_receiver and situation.leaving is not None
        is_in_use = is_under_way and placement.standing.host and situation.lease.quorate
        self._leaving.run_if(would_abandon)
        self._unclaimed.run_if(would_abandon and not is_in_use)
        has_waited = self._leaving.reached(HOLD_S) or self._unclaimed.reached(UNCLAIMED_S)
        self.holds_memory = has_receiver and not has_waited

    def _must_take_back(self, situation: Situation, placement: Placement) -> bool:
        """Return whether this is a drained source, without which guests that have lost their memory stay down."""
        target = placement.sightings.fitness.get(self.migration.target)
        if target and target.has_receiver:
            return False
        nodeid = self._me.nodeid
        definition = placement.definition
        if (
            self.migration.source != nodeid
            or not placement.eligibility.is_only_drained(nodeid)
            or placement.eligibility.unnamed
        ):
            return False
        if situation.starts_nothing or situation.maintenance or definition.maintenance or not definition.started:
            return False
        return self._copy.state is State.STARTING or not (placement.eligibility.candidates or placement.heir)

    def _inherited(self, stored: OwnerRecord | None) -> Migration:
        if stored is None:
            return NO_MIGRATION
        if stored.migration.is_under_way:
            return resuming(stored.migration)
        is_failover = stored.owner.instance not in ("", self._me.instance)
        return NO_MIGRATION if is_failover else stored.migration

    def at_release(self, departed: Migration) -> Migration:
        """Return what the next owner must know. `departed` is the last move that this one has tried."""
        last = departed if departed.source else self.migration
        if last.is_under_way:
            return resuming(last)
        return departed if departed.ending is Ending.NOT_LIVE else NO_MIGRATION
