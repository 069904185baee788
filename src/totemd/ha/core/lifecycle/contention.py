"""What a node does about a service that is not its own: it stops any copy, and claims the service in its turn."""

from typing import Final

from totemd.ha.core.lifecycle import blame, promises, publishing, report
from totemd.ha.core.lifecycle.context import Context, Role
from totemd.ha.core.lifecycle.examination import was_examined
from totemd.ha.core.lifecycle.leaving import STOPPED_BY_ADMINISTRATOR, release
from totemd.ha.core.local.situation import Situation
from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.warning_kinds import STRAY_COPY
from totemd.ha.core.placing import reasons
from totemd.ha.core.ports import Purpose, Stop
from totemd.ha.core.timer import Stopwatch
from totemd.ownership.states import FOREIGN, INACTIVE, SUPERVISED, State

WARM_UP_S: Final = 5.0
"""How long a new runner waits for the other members' reports, so that a cold start respects the preferred nodes."""

UNASSIGNED: Final = Stop(Purpose.DEADLINE, "the service is no longer assigned to this node")


def stand_by(context: Context, situation: Situation) -> None:
    """Stop what is active here, and deal with a record that a lost owner has left."""
    now = context.timer.now
    assert context.role(now) is Role.CONTENDER
    if not context.in_maintenance(situation):
        _stop_copy(context)
        assert context.state not in SUPERVISED | FOREIGN, "only the owner may leave the service running"
    suspension = blame.suspension(context)
    # No node will claim a stopped or suspended service, so the end of a lost owner is recorded here.
    is_unwanted = suspension or not context.definition.started
    if context.held_record and is_unwanted and context.state in INACTIVE and context.ownership.may_claim(now):
        release(context, suspension or STOPPED_BY_ADMINISTRATOR)


def _stop_copy(context: Context) -> None:
    copy = context.copy
    # Until the nodes have examined a new service, it is normal to find its units running (OWN-12).
    is_unexpected = copy.state is State.STRAY or was_examined(context.definition, context.ownership.record)
    if copy.state in FOREIGN and is_unexpected:
        _stop_stray(context)
    elif copy.state in FOREIGN:
        context.begin_stop(Stop(Purpose.ADMINISTRATOR, "from now on the cluster decides where the service runs"))
    elif copy.stop is None or copy.stop.purpose is Purpose.RESTART:
        context.begin_stop(UNASSIGNED)
    if context.held_record and copy.stop and copy.stop.kill_at is not None:
        # Beside the owner's copy, a slow stop does more harm than a kill.
        copy.kill_at(copy.stop.kill_at)


def _stop_stray(context: Context) -> None:
    reason = context.workload.detail
    if not context.workload.observation.is_only_suspected:
        reason = f"the service was started outside the cluster's control ({reason})"
        context.data_warnings.add(Condition(STRAY_COPY, context.name, f"a copy had to be stopped, because {reason}"))
    kill_at = context.timer.now + context.definition.terms.stop_s
    context.begin_stop(Stop(Purpose.DEADLINE, reason, kill_at=kill_at))


class Candidacy:
    """Decides whether this node claims a service."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._warm_up = Stopwatch(context.timer)
        """Runs from the first step with quorum after this node has looked for the service."""
        self._has_met_former_owner = False
        """Whether the node that had the service has reported since this runner began, or there was none."""

    def note_placement(self) -> None:
        placement = self._context.placement
        if not placement.standing.former_owner or placement.standing.former_owner in placement.sightings.fitness:
            self._has_met_former_owner = True

    def review(self, situation: Situation) -> None:
        """Time the waits for the other nodes' reports."""
        context = self._context
        # Among many services, the other nodes get to this one no sooner than this node does.
        if context.state is State.UNKNOWN:
            return
        if situation.lease.quorate:
            self._warm_up.run_if(situation.lease.quorate)
        context.examination.step(context.definition, context.ownership.record, context.placement, situation.lease)

    def step(self, situation: Situation) -> None:
        """Claim the service if it is free, and the plan has it on this node."""
        context = self._context
        placement = context.placement
        turns = context.process.turns
        is_contender = context.role(context.timer.now) is Role.CONTENDER
        # After this node's own release, the plan is outdated until the next read.
        if not (is_contender and context.ownership.reread and self._could_claim(situation)):
            turns.withdraw(context.name)
            return
        turns.offer(context.name, placement.chosen, is_planned=placement.is_unplaced)
        if placement.chosen == context.nodeid or context.arrival.is_urgent:
            self._claim(situation)

    def _could_claim(self, situation: Situation) -> bool:
        """Return whether this node would claim the service if the plan chose it."""
        context = self._context
        placement = context.placement
        ownership = context.ownership
        now = context.timer.now
        # The planned node must not seem late because of an intent to fence.
        is_free = context.is_stopped_elsewhere and ownership.may_claim(now) and not ownership.is_locked(now)
        is_possible = is_free and context.state in INACTIVE and not blame.suspension(context)
        if context.arrival.is_urgent:
            return is_possible
        is_wanted = context.definition.started and not context.removed
        is_held_back = context.in_maintenance(situation) or situation.starts_nothing or placement.awaited
        has_problem = report.problem(context) or context.followed.problem
        is_able = context.nodeid in placement.eligibility.candidates and not has_problem
        is_informed = not placement.sightings.unexamined(situation.lease.members) or self._warm_up.reached(WARM_UP_S)
        if is_held_back or not (is_possible and is_wanted and is_able and is_informed):
            return False
        return not self._awaits_former_owner()

    def _awaits_former_owner(self) -> bool:
        """Return whether this is a cold start, and the node that had the service may yet return."""
        context = self._context
        placement = context.placement
        former = placement.standing.former_owner
        # A node that is still the recorded owner would keep the service, whatever the preference.
        is_outranked = not placement.standing.owner and placement.preference(placement.chosen) < placement.preference(
            former
        )
        if self._has_met_former_owner or context.definition.follow or placement.eligibility.ban(former) or is_outranked:
            return False
        return not context.timer.reached(context.process.cold_start.awaits_until(former))

    def _claim(self, situation: Situation) -> None:
        context = self._context
        assert context.state in INACTIVE
        reason = reasons.why_claimed(context.nodeid, context.ownership.record, context.placement, context.host.label)
        context.copy.placed_reason = reason
        request = context.definition.request
        if context.migration.is_under_way and context.definition.target != context.nodeid:
            # A second move that came too late for the source is still to be carried out.
            request = context.migration.request
        claim = publishing.owner_record(context, promises.terms(context, situation), State.STARTING, reason, request)
        context.ownership.hold(claim, context.timer.now)
