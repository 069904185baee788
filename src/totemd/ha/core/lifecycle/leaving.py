"""Decides whether and when an owner gives a service up, and writes the release."""

from typing import Final

from totemd.ha.core.lifecycle import blame, publishing, report
from totemd.ha.core.lifecycle.context import Context
from totemd.ha.core.lifecycle.retreat import Retreat
from totemd.ha.core.lifecycle.waits import Awaited, Wait
from totemd.ha.core.local.situation import Situation
from totemd.ha.core.placing import reasons
from totemd.ha.core.placing.reasons import REASON_LENGTH_MAX
from totemd.ha.core.placing.suspension import (
    after_loss,
)
from totemd.ha.core.ports import Purpose, Stop
from totemd.ha.core.timer import Stopwatch
from totemd.ownership.states import IDLE, INACTIVE, SUPERVISED, State
from totemd.record import replace

IDLE_TENURE_S: Final = 15.0
"""How long an owner keeps a service that it cannot start, when nothing shows whether its store still works."""
AWAIT_S: Final = 120.0
"""How long an owner keeps a service that waits for another. Its view of that one may have stood still."""
DEPENDENTS_S: Final = 600.0
"""How long a stop for a shutdown waits for the services that start after this one."""

STOPPED_BY_ADMINISTRATOR: Final = Stop(Purpose.ADMINISTRATOR, "an administrator stopped it")


def release(context: Context, stop: Stop) -> None:
    """Mark a stopped service as free, once the other nodes know of any doubt about its stop."""
    stored = context.ownership.record
    assert context.state in INACTIVE, "OWN-6: the stop is not verified"
    assert stored is not None
    if not report.may_give_up(context):
        return
    is_own = stored.owner == context.process.me or context.ownership.may_inherit(context.timer.now)
    last_blame = blame.as_owner(context) if is_own else after_loss(blame.standing(context))
    migration = context.arrival.at_release(context.departure.migration)
    last = replace(context.failback.counted(stored), blame=last_blame, migration=migration)
    # OWN-42: a unit may have used an engine since the last write. Another node's evidence must stay.
    if is_own and stored.pinned_to in (0, context.nodeid):
        last = publishing.with_payloads(context, last)
    is_shutdown = stop.purpose is Purpose.SHUTDOWN
    context.ownership.release(stop.reason[:REASON_LENGTH_MAX], context.timer.now, last, for_shutdown=is_shutdown)


class Leaving:
    """The reasons for which a service leaves this node, and the waits that lead to them."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._resignation: Stop | None = None
        """Why this owner has given up waiting for a start. It holds until the tenure ends."""
        self._retreat = Retreat(context.timer)
        self._shutdown = Stopwatch(context.timer)
        """Runs while this node is shutting down."""
        self._idle = Stopwatch(context.timer)
        """Runs while this node may hold the service, but neither starts it nor gets a write acknowledged."""

    def note_write(self) -> None:
        """Take note of an acknowledged write, which shows that the store works."""
        self._idle.reset()

    def review(self, situation: Situation) -> None:
        """Time the waits after which an owner lets the service go."""
        context = self._context
        operates = context.operates(situation)
        is_running = context.state is State.RUNNING
        context.failback.update(context.ownership.record, context.placement, is_owner=operates, is_running=is_running)
        self._review_retreat(operates=operates)
        self._shutdown.run_if(situation.is_shutting_down)
        if not operates:
            self._resignation = None
        elif context.awaits_others and context.timer.reached(context.copy.entered_at + AWAIT_S):
            self._resignation = Stop(Purpose.MOVE, f"the service had to wait for {context.placement.awaited[0]}")

    def _review_retreat(self, *, operates: bool) -> None:
        context = self._context
        placement = context.placement
        # Elsewhere it could not start before the services that it needs.
        is_free = not (context.is_pinned or placement.awaited or context.incidents.refuses_move)
        # Right after a claim, the placement still tells of the former owner.
        is_current = placement.standing.owner == context.nodeid
        plight = placement.eligibility.plight if is_free and is_current else None
        is_stopping = context.state is State.STOPPING or context.state in INACTIVE
        self._retreat.update(plight, is_owner=operates, is_stopping=is_stopping)

    def note_refusal(self) -> None:
        """Take note that a stop for a move has left the service here."""
        self._resignation = None

    def reason(self, situation: Situation) -> Stop | None:
        """Return a stop after which this node gives the service up."""
        context = self._context
        suspension = blame.suspension(context)
        if context.must_continue and not suspension:
            return None
        if completed := context.departure.completed_stop:
            return completed
        if context.removed or not context.definition.started:
            return STOPPED_BY_ADMINISTRATOR
        if suspension:
            return suspension
        if context.incidents.refuses_move and not context.incidents.problem:
            return self._despite_refusal(situation)
        return self._wish_to_move(situation)

    def _because(self, purpose: Purpose, cause: str) -> Stop:
        context = self._context
        return Stop(purpose, f"{context.host.label(context.nodeid)} released the service because {cause}")

    def _despite_refusal(self, situation: Situation) -> Stop | None:
        """Return why a service leaves although it has refused a move. A shutdown cannot be refused."""
        # Nothing can stay without a runner.
        if situation.leaving:
            return self._because(Purpose.SHUTDOWN, situation.leaving.reason)
        # Nor can a guest stay where it may not start again.
        if failure := self._context.followed.failure:
            return self._because(Purpose.SHUTDOWN, failure)
        return self._resignation

    def _wish_to_move(self, situation: Situation) -> Stop | None:
        context = self._context
        is_pinned = context.is_pinned
        if context.is_other_node(context.placement.target) and not is_pinned:
            return Stop(Purpose.MOVE, reasons.MOVED, is_planned=True)
        if situation.leaving:
            return self._because(situation.leaving.purpose, situation.leaving.reason)
        # A running service stays where it is while, for example, a package upgrade replaces its unit file.
        problem = report.problem(context) if context.state in IDLE else context.incidents.problem
        ban = "" if is_pinned else context.placement.eligibility.ban(context.nodeid)
        if obstacle := ban or problem or context.followed.failure:
            return replace(self._because(Purpose.MOVE, obstacle), is_planned=obstacle == ban)
        if self._resignation or is_pinned:
            return self._resignation
        if flight := self.flight(situation):
            return flight
        if self._retreat.due:
            return self._because(Purpose.MOVE, self._retreat.due.evidence)
        return context.failback.due

    def flight(self, situation: Situation) -> Stop | None:
        """Return a stop if the service is to leave because the runners of this node keep crashing (OWN-52)."""
        context = self._context
        if not (context.legacy.is_inherited and context.is_on_unstable_node()):
            return None
        eligibility = context.placement.eligibility
        # A bug that hits all nodes alike must stop nothing.
        has_better_node = set(eligibility.candidates) - eligibility.last_resorts - {context.nodeid}
        if not has_better_node or context.is_pinned or context.in_maintenance(situation):
            return None
        return self._because(Purpose.MOVE, reasons.KEEPS_CRASHING)

    def wait_for_jobs(self, situation: Situation) -> None:
        context = self._context
        works = context.state is State.RUNNING and not (context.incidents.problem or context.followed.failure)
        # A runner that is told to exit may have little time.
        may_wait = works and context.operates(situation) and not situation.leaving
        context.job_wait.update(context.workload, self.reason(situation) if may_wait else None)

    def is_put_off(self, stop: Stop, situation: Situation) -> bool:
        """Return whether a stop waits: for a job, for other hosts to follow, or for a service that needs this one."""
        context = self._context
        if context.job_wait.remark and not context.departure.is_active:
            return True
        if stop.purpose is not Purpose.SHUTDOWN or context.departure.is_active:
            return False
        dependents = context.placement.dependents
        is_costly_to_move = dependents or any(unit.is_stateful for unit in context.workload.units)
        if situation.lingers and is_costly_to_move and context.state is State.RUNNING:
            return True
        is_needed = context.state in SUPERVISED and not dependents.isdisjoint(situation.going)
        return is_needed and not self._shutdown.reached(DEPENDENTS_S)

    def idle_wait(self, *, is_queued: bool) -> Wait:
        """Return what keeps an idle service from its start or its release.

        It `is_queued` if only the other starts on this node hold it up.
        """
        context = self._context
        now = context.timer.now
        if context.ownership.is_locked(now):
            return Wait(Awaited.INTENT, context.ownership.locked_until)
        if not context.examination.complete:
            return Wait(Awaited.OTHER_NODES, context.examination.ends_by)
        if context.awaits_others and not self._resignation:
            return Wait(Awaited.OTHER_SERVICE, context.copy.entered_at + AWAIT_S)
        if is_queued:
            return Wait(Awaited.TURN, now + context.process.starts.longest_wait_s)
        return Wait(Awaited.OWN_ACTION, self._idle.reaches_at(IDLE_TENURE_S))

    def end_idle_tenure(self, situation: Situation, *, is_queued: bool) -> None:
        """Give up a stopped service that this process can neither start nor release (OWN-10)."""
        context = self._context
        ownership = context.ownership
        now = context.timer.now
        may_be_named = context.is_owner or ownership.unrecorded_since is not None
        is_idle = context.state in IDLE and not ownership.is_locked(now)
        could_move = situation.lease.quorate and not context.in_maintenance(situation)
        if not (is_idle and may_be_named and could_move):
            self._idle.reset()
            return
        self._idle.run_if(self.idle_wait(is_queued=is_queued).awaited is Awaited.OWN_ACTION)
        wants_release = context.is_owner and self.reason(situation) is not None
        is_stuck = (ownership.write_failed or wants_release) and publishing.is_write_late(context)
        if not (is_stuck or self._idle.reached(IDLE_TENURE_S)):
            return
        self._idle.reset()
        if context.state is State.HALTED:
            reason = f"{context.host.label(context.nodeid)} could not start the service again"
            self._resignation = Stop(Purpose.MOVE, reason)
            context.begin_stop(self._resignation)
        elif report.may_give_up(context):
            ownership.end_tenure(now)
