"""Steps one highly available service on one node: takes the inputs, and lets each part decide in its turn."""

from math import inf
from typing import Final

from totemd.documents import encode
from totemd.ha.core.lifecycle import blame, promises, publishing, report, waits
from totemd.ha.core.lifecycle.contention import UNASSIGNED, Candidacy, stand_by
from totemd.ha.core.lifecycle.context import Context, Role
from totemd.ha.core.lifecycle.examination import Examination
from totemd.ha.core.lifecycle.inheritance import adoption_wait, hold_unseen, inherit
from totemd.ha.core.lifecycle.late_stop import warn_of_overlap
from totemd.ha.core.lifecycle.leaving import Leaving
from totemd.ha.core.lifecycle.operation import Operation
from totemd.ha.core.lifecycle.succession import Succession
from totemd.ha.core.lifecycle.waits import Wait
from totemd.ha.core.local.situation import Process, Situation
from totemd.ha.core.local.stalls import Partner
from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.definitions import Definition, same_resources
from totemd.ha.core.model.paths import OWNERS
from totemd.ha.core.model.reports import Fitness
from totemd.ha.core.model.signals import Signal
from totemd.ha.core.model.warning_kinds import STRAY_COPY
from totemd.ha.core.placing.placement import Placement
from totemd.ha.core.ports import Purpose, Stop, Workload
from totemd.ownership.rules import (
    Done,
    LeaseState,
    OwnerRecord,
)
from totemd.ownership.states import IDLE, INACTIVE, SUPERVISED, State

KILL_LEAD_S: Final = 0.1
"""A service that is still running is killed this many seconds before its stop deadline.

At the deadline itself, the host kills it without the runner's help.
"""

RETRY_AFTER_BUG_S: Final = 1.0

_UNSEEN: Final = (State.STOPPED, State.UNKNOWN)
_NO_QUORUM: Final = Stop(
    Purpose.DEADLINE, "the service had to stop because its node could not confirm quorum within the grace period"
)


class Service:
    """The controller of one highly available service, which runs the service here while this node owns it.

    A step has two halves. `review` accounts for what has happened, and `step` acts as this node's `Role` demands.
    Between them, the runner collects `fitness` for the node's report.

    It is stepped only at `due_at`. So each input must call `wake`, and each wait must go through the timer.
    """

    def __init__(self, process: Process, name: str, definition: Definition, placement: Placement) -> None:
        self._context = Context(process, name, definition, placement, self._write, self.wake)
        self._leaving = Leaving(self._context)
        self._operation = Operation(self._context, self._leaving)
        self._candidacy = Candidacy(self._context)
        self._stop_wait = waits.StopWait(self._context)
        self.name = name
        self.ownership = self._context.ownership
        self.signal: Signal | None = None
        """What other nodes must learn although the owner record cannot be written (OWN-10)."""
        self.due_at = -inf
        """When the next step is needed."""
        self.wait: Wait | None = None
        """What the service waits for here, as of the last step."""
        self.has_bug = False
        """Whether the last step has ended with an exception."""
        self.place(placement)

    def _write(self, new: OwnerRecord, done: Done) -> None:
        def finished(version: int, now: float) -> None:
            done(version, now)
            if version:
                self._leaving.note_write()
            self.wake()

        # OWN-7: the write may shorten the deadline, and this process may hang right after it.
        self._pass_deadline()
        self._context.host.write(f"{OWNERS}/{self.name}", encode(new), new.previous, finished)

    def _pass_deadline(self) -> None:
        if self.ownership.has_deadline:
            self.workload.expire_at(self.ownership.stopped_by)
        elif self.ownership.token or self.stopped:
            # OWN-52: otherwise an earlier runner's deadline still binds what is active.
            self.workload.expire_at(None)

    # Input

    def wake(self) -> None:
        """Ask for a step at once."""
        self.due_at = -inf
        self._context.timer.step_again()
        self._context.process.woken(self.name)

    def define(self, definition: Definition, now: float, *, removed: bool) -> None:
        """Take note of the stored definition."""
        context = self._context
        old = context.definition
        context.definition = definition
        is_back = context.removed and not removed
        context.removed = removed
        if definition.request != old.request:
            context.requests.note_arrival(now)
            context.incidents.reset()
            context.data_warnings.dismiss([f"{STRAY_COPY}:{self.name}"])
        has_new_parts = not same_resources(old.resources, definition.resources)
        if has_new_parts:
            context.examination = Examination(context.nodeid, context.timer)
        # This node may have missed the definitions in between, in which another service had the parts.
        if has_new_parts or is_back or definition.revision != old.revision:
            context.succession = Succession(context.process.me, context.timer)
        if definition != old:
            context.workload.configure(definition)
        self.wake()

    def place(self, placement: Placement) -> None:
        """Take note of what the nodes report and signal."""
        self._context.placement = placement
        self._candidacy.note_placement()
        self.ownership.ended_elsewhere = placement.sightings.ended
        self.wake()

    def polled(self, lease: LeaseState, sent_at: float, now: float) -> None:
        """Take note of the daemon's reply. This is all the work that an idle service needs."""
        ownership = self.ownership
        was_overdue = now >= ownership.stop_at
        has_news = ownership.polled(lease, sent_at, now)
        has_news |= self._context.succession.polled(lease, sent_at, now)
        if has_news or was_overdue:
            self.wake()
        elif ownership.has_deadline:
            self._pass_deadline()
            self.due_at = min(self._context.timer.next_at, ownership.stop_at)

    def note_bug(self, warning: Condition, now: float) -> None:
        """Show an unexpected exception about the service."""
        context = self._context
        context.timer.begin(now)
        context.incidents.warn(warning)
        self.wake()

    def put_off_step(self, now: float) -> None:
        """Try a step that has raised again after a pause. The deadline does not depend on steps (OWN-53)."""
        context = self._context
        self.has_bug = True
        # A service that this node cannot start may work on another.
        if context.is_owner and self.stopped and not context.incidents.problem:
            context.incidents.fail("totemd-services has met an internal error")
        context.timer.begin(now)
        context.timer.reached(now + RETRY_AFTER_BUG_S)
        self.due_at = context.timer.next_at

    def close(self) -> None:
        """Forget a service that has been removed."""
        self.workload.close()
        self._context.data_warnings.clear()

    # Queries

    @property
    def definition(self) -> Definition:
        """The last valid definition."""
        return self._context.definition

    @property
    def removed(self) -> bool:
        """Whether the definition has been deleted."""
        return self._context.removed

    @property
    def placement(self) -> Placement:
        return self._context.placement

    @property
    def workload(self) -> Workload:
        """The service's units and addresses on this host."""
        return self._context.copy.workload

    @property
    def state(self) -> State:
        """The service's state on this node, as of the last step."""
        return self._context.copy.state

    @property
    def stopped(self) -> bool:
        """Whether it is verified that no part of the service is active on this node."""
        return self._context.is_stopped

    @property
    def is_engaged(self) -> bool:
        """Whether this node has claimed the service or has seen a part of it, so that a step must not be put off."""
        ownership = self.ownership
        has_duty = ownership.claims or ownership.has_deadline or self.signal
        return bool(has_duty) or self.workload.state not in _UNSEEN or self.state not in _UNSEEN

    def is_bystander(self, lease: LeaseState) -> bool:
        """Return whether this node knows no part of the service here, and no cause to claim it or to fence for it."""
        if self.is_engaged or not self._context.succession.is_over:
            return False
        held = self._context.held_record
        if held is None:
            return not (self.definition.started and self.stopped)
        is_blocked = State.BLOCKED in (held.state, self.placement.standing.signalled_state)
        is_present = lease.present is None or held.owner.instance in lease.present
        return is_present and held.owner.nodeid != self._context.nodeid and not is_blocked

    def may_be_stray(self, now: float) -> bool:
        """Return whether a part may be active here although the owner record does not name this host."""
        return not (self.stopped or self.ownership.may_inherit(now))

    def is_managed(self, situation: Situation, now: float) -> bool:
        """Return whether this host owns the service, and has not frozen it."""
        context = self._context
        is_frozen = context.in_maintenance(situation) and context.was_frozen(now)
        return self.ownership.may_inherit(now) and (self.ownership.has_deadline or not is_frozen)

    def has_yet_to_stop(self, situation: Situation) -> bool:
        """Return whether a runner that is leaving still has work here. A blocked or frozen service gives it none."""
        # The next runner may get further. Without one, the deadline ends the service.
        if self.has_bug:
            return False
        if self.state is State.STOPPING or self._context.arrival.holds_memory:
            return True
        is_active = self.state in SUPERVISED or self.state is State.HALTED
        return is_active and not self._context.in_maintenance(situation)

    @property
    def is_fenced(self) -> bool:
        """Whether other nodes rely on this host's watchdog for the service, or may be about to."""
        return bool(self.ownership.watchdog_s or self.definition.terms.watchdog_s)

    def watchdog_s(self, situation: Situation) -> int:
        """Return the watchdog timeout that the service currently requires, or 0 if it needs no watchdog."""
        return promises.watchdog_s(self._context, situation)

    def needs_reset(self, now: float) -> bool:
        """Return whether to let the watchdog reset this host, because the service should have stopped but has not."""
        return blame.needs_reset(self._context, now)

    def partner(self) -> Partner:
        """Return what decides whether a stalled disk leads to a failover, or to the drop of a standby."""
        return blame.partner(self._context)

    def fitness(self, situation: Situation, now: float) -> Fitness | None:
        """Report whether this node can run the service. Return None if the service has not been examined here yet."""
        return report.fitness(self._context, situation, now)

    # The first half of a step: what has happened

    def review(self, situation: Situation, now: float) -> None:
        """Begin a step: account for what has happened, so that `fitness` is current."""
        context = self._context
        context.timer.begin(now)
        if situation.lease.members:
            context.nodes = (*situation.lease.listed, *situation.lease.members)
        self._observe_copy()
        context.departure.review(situation, context.placement)
        context.followed.update(context.workload.check_result)
        context.data_warnings.dismiss(context.definition.acknowledged)
        context.succession.step(context.placement.predecessors)
        self._candidacy.review(situation)
        self._leaving.review(situation)
        self._operation.review()
        self._review_arrival(situation)
        if context.is_stopped:
            context.ownership.stopped()
            if context.is_outdated:
                context.copy.replace_workload(context.definition)
                self.wake()

    def _observe_copy(self) -> None:
        context = self._context
        was_inactive = context.state in INACTIVE
        context.arrival.note_result()
        context.copy.observe(is_owner=context.is_owner)
        if context.role(context.timer.now) is Role.CONTENDER:
            context.copy.end_stay()
            context.legacy.end_stay()
            context.departure.end_stay()
            context.arrival.end_stay()
        if context.copy.has_refused_move:
            self._leaving.note_refusal()
        elif context.state in INACTIVE and not was_inactive:
            warn_of_overlap(context)
            context.legacy.note_stop()

    def _review_arrival(self, situation: Situation) -> None:
        context = self._context
        stored = None if context.departure.migration.source else context.ownership.record
        has_problem = report.problem(context) or context.followed.problem
        is_able = not (context.removed or context.placement.standing.is_suspended or has_problem)
        context.arrival.review(situation, context.placement, stored, is_able=is_able)

    # The second half: what to do

    def step(self, situation: Situation, now: float) -> None:
        """Claim, start, stop or release the service, as the node's current situation requires. Follows `review`."""
        context = self._context
        assert context.timer.now == now
        self._pass_deadline()
        self._leaving.wait_for_jobs(situation)
        if now >= self.ownership.stop_at:
            context.begin_stop(_NO_QUORUM if context.is_owner else UNASSIGNED)
        elif context.operates(situation):
            self._operation.step(situation)
        is_overdue = now >= self.ownership.stop_at
        assert not (is_overdue and context.state in SUPERVISED), "the service runs beyond its grace period"
        context.copy.note_pressure(is_forced=is_overdue or situation.is_shutting_down)
        if not (self._operation.is_queued or context.workload.state is State.STARTING):
            context.process.starts.leave(self.name)

        self._leaving.end_idle_tenure(situation, is_queued=self._operation.is_queued)
        self._attend_to_record(situation)
        self._candidacy.step(situation)
        self.signal = publishing.signal(context)
        self._time_wait(situation)
        self._plan_next_step(is_overdue=is_overdue)
        self.has_bug = False

    def _attend_to_record(self, situation: Situation) -> None:
        context = self._context
        match context.role(context.timer.now):
            case Role.OWNER if context.state is State.UNKNOWN and context.copy.has_started:
                hold_unseen(context)
            case Role.HEIR if context.state is State.UNKNOWN:
                hold_unseen(context)
            case Role.OWNER:
                publishing.publish(context, situation)
            case _ if context.state is State.UNKNOWN:
                pass
            case Role.HEIR:
                inherit(context, situation, self._leaving)
            case Role.CONTENDER:
                stand_by(context, situation)

    def _time_wait(self, situation: Situation) -> None:
        """Make sure that a step comes at the end of the present wait (OWN-39)."""
        context = self._context
        self.wait = self._present_wait(situation)
        is_responsible = context.state is State.STOPPING or (context.operates(situation) and situation.lease.quorate)
        assert self.wait or not (is_responsible and context.state in waits.WAITING), "OWN-39: a wait has no deadline"
        if self.wait is None:
            return
        assert self.wait.until < inf, "OWN-39: a wait has no deadline"
        context.timer.reached(self.wait.until)

    def _present_wait(self, situation: Situation) -> Wait | None:
        context = self._context
        if context.state is State.STOPPING:
            return self._stop_wait.step()
        if context.state is State.ADOPTING and context.role(context.timer.now) is Role.HEIR:
            return adoption_wait(context)
        if not context.operates(situation):
            return None
        if context.state in (State.STARTING, State.PAUSED):
            return waits.for_start(context)
        if context.state in IDLE and situation.lease.quorate:
            return self._leaving.idle_wait(is_queued=self._operation.is_queued)
        if context.state is State.UNKNOWN and context.timer.now < waits.for_look(context).until:
            return waits.for_look(context)
        return None

    def _plan_next_step(self, *, is_overdue: bool) -> None:
        timer = self._context.timer
        ownership = self.ownership
        for moment in ownership.moments():
            timer.reached(moment)
        if is_overdue:
            self._context.copy.kill_at(ownership.stopped_by - KILL_LEAD_S)
            self.due_at = timer.next_at
        else:
            self.due_at = min(timer.next_at, ownership.stop_at)
