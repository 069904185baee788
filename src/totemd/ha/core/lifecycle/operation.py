"""What an owner does with its service: it starts it, restarts it, counts its failures, and hands it over."""

from totemd.ha.core.lifecycle import blame, promises, waits
from totemd.ha.core.lifecycle.context import Context
from totemd.ha.core.lifecycle.leaving import Leaving, release
from totemd.ha.core.lifecycle.readdressing import is_on_record, is_readdressing, keeps_former_parts, may_readdress
from totemd.ha.core.local.situation import Situation
from totemd.ha.core.placing.risks import Proof
from totemd.ha.core.ports import Purpose, Stop
from totemd.ownership.rules import (
    AUTOMATIC,
)
from totemd.ownership.states import FOREIGN, INACTIVE, TRANSITIONS, State


class Operation:
    """The owner's decisions, in the order of their priority: leave, restart, start."""

    def __init__(self, context: Context, leaving: Leaving) -> None:
        self._context = context
        self._leaving = leaving
        self.is_queued = False
        """Whether only the other starts on this node hold up this one. Each step finds that out anew."""
        self._is_excused = False
        """Whether a service that this one needs has been down since this one's start."""

    def review(self) -> None:
        """Forget the incidents that are over, or that were not the service's fault."""
        context = self._context
        placement = context.placement
        incidents = context.incidents
        is_running = context.state is State.RUNNING
        self.is_queued = False
        if placement.awaited:
            self._is_excused = True
            incidents.forgive()
        if is_running:
            incidents.recovered()
        runs_elsewhere = placement.standing.runs and context.is_other_node(placement.standing.host)
        if is_running or runs_elsewhere:
            incidents.forget_failed_start()
        incidents.follow_mount(is_away=context.workload.lacks_mount)
        is_to_move = placement.target or placement.eligibility.ban(context.nodeid) or placement.reason_to_move
        if context.is_stopped or (is_running and not (is_to_move or placement.eligibility.plight)):
            incidents.forget_refusal()
        held = context.held_record
        incidents.expire(
            stopped=context.is_stopped,
            moved=held is not None and held.owner.nodeid != context.nodeid,
            can_move=any(map(context.is_other_node, placement.eligibility.candidates)),
        )

    def step(self, situation: Situation) -> None:
        """Start the service, restart it or hand it over, as needed."""
        context = self._context
        assert context.operates(situation)
        stop = self._leaving.reason(situation)
        if stop and context.state in INACTIVE:
            release(context, stop)
            return
        if stop and self._leaving.is_put_off(stop, situation):
            return
        is_sound = not (context.incidents.problem or context.followed.failure or context.is_outdated)
        may_migrate = is_sound and not context.arrival.migration.is_under_way
        stop = context.departure.steer(stop, context.own_record, may_migrate=may_migrate)
        if stop := stop or self._reason_to_restart(situation):
            context.begin_stop(stop)
        elif self._may_start(situation):
            self.is_queued = not self._has_turn()
            if not self.is_queued:
                self._start()
        elif is_readdressing(context) and may_readdress(context):
            context.workload.readdress()

    def _reason_to_restart(self, situation: Situation) -> Stop | None:
        """Return a stop after which the service stays here, unless this has counted one failure too many."""
        context = self._context
        workload = context.workload
        if context.is_outdated and not (is_readdressing(context) or keeps_former_parts(context)):
            return Stop(Purpose.ADMINISTRATOR, "its settings have changed")
        if context.requests.wants_restart(context.definition, context.state) and not context.must_continue:
            return Stop(Purpose.RESTART, "an administrator restarted it")
        if context.state is State.FAILED and workload.is_excused and not workload.abandoned:
            return Stop(Purpose.RESTART, workload.detail)
        if context.state is State.FAILED:
            return self._fail(workload.detail, abandoned=workload.abandoned)
        if context.state in (State.STARTING, State.PAUSED) and context.timer.reached(waits.for_start(context).until):
            return self._fail(f"its start has outlasted its limits by a day: {workload.detail}")
        is_to_run = context.state not in (State.STOPPING, State.BLOCKED) and not context.awaits_others
        if situation.watchdog_error and is_to_run and not promises.is_watchdog_ready(context, situation):
            return self._fail(situation.watchdog_error)
        return None

    def _fail(self, cause: str, *, abandoned: bool = False) -> Stop:
        """Account for a failure, and return the stop that follows it."""
        context = self._context
        is_excused = self._is_excused and context.state is State.FAILED
        if abandoned:
            context.incidents.abandon(cause)
        elif not is_excused:
            has_units = bool(context.definition.resources.units)
            context.incidents.fail(cause, may_restart=has_units, is_start=has_units and not context.copy.has_come_up)
        context.host.note(context.name, "failed", cause)
        context.wake()
        if context.incidents.problem:
            return Stop(Purpose.MOVE, cause)
        return Stop(Purpose.RESTART, cause)

    def _may_start(self, situation: Situation) -> bool:
        context = self._context
        if State.STARTING not in TRANSITIONS[context.state] or context.followed.problem:
            return False
        # An outdated copy is taken over with its former parts, and the objection is to the new ones.
        if context.objection and not context.is_outdated:
            return False
        if context.state in INACTIVE and not is_on_record(context):
            return False
        # OWN-14: the record must first tell other nodes not to take over.
        if context.proof is not Proof.TIME and context.own_record.terms.mode == AUTOMATIC:
            return False
        is_held_back = context.placement.awaited or situation.starts_nothing
        is_active_already = context.state in FOREIGN or context.incidents.refuses_move
        if is_held_back and not (is_active_already or context.must_continue):
            return False
        # The definition that led to the claim may have been outdated, so it is read again first.
        is_current = context.ownership.reread or context.departure.runs_on
        return is_current and context.is_stopped_elsewhere and promises.is_watchdog_ready(context, situation)

    def _has_turn(self) -> bool:
        """Return whether the start may begin now. If not, it has joined the node's queue."""
        context = self._context
        # An address costs nothing to start, nor does a copy that is adopted.
        adds_load = context.state is State.ASSIGNED and bool(context.definition.resources.units)
        if not adds_load or context.migration.is_under_way:
            return True
        return context.process.starts.admits(context.name, context.timer.now)

    def _start(self) -> None:
        context = self._context
        assert context.own_record.owner == context.process.me
        assert context.timer.now < context.ownership.stop_at
        assert context.copy.is_taken_over or not context.is_outdated
        assert not blame.suspension(context), "OWN-30: the service is suspended"
        if context.must_continue:
            # Guests that continue have not had a restart that was requested during their move.
            context.requests.note_restarted(context.migration.request)
        else:
            context.requests.note_restarted(context.definition.restart)
        self._is_excused = False
        context.legacy.note_start()
        context.copy.start(context.ownership.token)
        context.wake()
