"""Decides when this node takes over, starts, restarts, stops and gives up a highly available service."""

from collections.abc import Callable
from math import ceil, inf
from typing import Final

from totemd.ha.core.documents import encode
from totemd.ha.core.examination import Examination, was_examined
from totemd.ha.core.following import FollowedCheck
from totemd.ha.core.incidents import LATE_STOP, Incidents
from totemd.ha.core.model import ESCAPES, OWNERS, Caveat, Definition, Fitness, Resources
from totemd.ha.core.ownership import (
    AUTOMATIC,
    FROZEN,
    MANUAL,
    RESERVED,
    Contender,
    Done,
    LeaseState,
    OwnerRecord,
    Ownership,
    Terms,
)
from totemd.ha.core.placement import Placement
from totemd.ha.core.ports import Condition, Host
from totemd.ha.core.signals import RELEASED, SIGNAL_AFTER_S, STATE, signal
from totemd.ha.core.timer import Timer
from totemd.record import record, replace

TURN_S: Final = 1.0
"""The delay between successive nodes' attempts to take over a service. Nodes try in the planned order."""
MOVE_TURNS: Final = 3
"""The extra head start that the target node of `totemctl service move` gets over other nodes, in units of TURN_S."""
WARM_UP_S: Final = 5.0
"""How long a new runner waits for the other members' reports, so that a cold start respects the preferred nodes."""
FAILBACK_S: Final = 30.0
"""How long a better node must be available before a service moves there, for failback or to be apart."""
KILL_LEAD_S: Final = 0.1
"""A service that is still running is killed this many seconds before its stop deadline.

At the deadline itself, the host kills it without the runner's help.
"""
ADOPT_S: Final = 60.0
"""How long a node leaves the units that it is to adopt running, while its claim is not acknowledged."""
IDLE_TENURE_S: Final = 15.0
"""How long an owner keeps a service that it cannot start, when nothing shows whether its store still works."""
REASON_LENGTH_MAX: Final = 300

_STOPPED_BY_ADMINISTRATOR: Final = "an administrator stopped it"
_ACTIVE: Final = (Condition.STRAY, Condition.STARTING, Condition.RUNNING, Condition.PAUSED, Condition.FAILED)


@record
class Process:
    """What the services of one runner process share."""

    me: Contender
    boot_id: str
    host: Host
    next_tenure: Callable[[], int]


@record
class Situation:
    """The node-wide state that applies to all highly available services, such as quorum and maintenance mode."""

    lease: LeaseState
    maintenance: bool = False
    leaving: str = ""
    """Why the runner is handing its services over; empty if it is not."""
    grace_s: float = 0.0
    """The least grace period, which is raised for a planned restart of the daemon."""
    watchdog_s: int = 0
    """The watchdog's current timeout, or 0 if the watchdog was not fed in this iteration."""
    watchdog_error: str = ""


def _same_parts(one: Resources, other: Resources) -> bool:
    return one is other or replace(one, check=other.check) == other


class Service:
    """The controller of one highly available service, which runs the service here while this node owns it.

    It is stepped only at `due_at`. So each input must call `wake`, and each wait must go through the timer.
    """

    def __init__(self, process: Process, name: str, definition: Definition, placement: Placement) -> None:
        self._me, self._boot_id, self._host = process.me, process.boot_id, process.host
        self.name = name
        self.definition = definition
        self.removed = False
        self.ownership = Ownership(self._me, self._write, process.next_tenure)
        self.workload = self._host.workload(name, definition)
        self.signal = ""
        self.due_at = -inf
        self._timer = Timer()
        self._incidents = Incidents(self._timer)
        self._examination = Examination(self._me.nodeid, self._timer)
        self._followed = FollowedCheck(self._timer)
        self._noted = Condition.UNKNOWN
        self._overdue_s = 0.0
        """By how much a stop has missed its deadline, until that is reported."""
        self._was_stopped = False
        """Whether the current workload has been seen stopped."""
        self._stop_reason = self._placed_reason = ""
        self._inherited_state = Condition.STARTING.value
        self._restarted = definition.restart
        """The last restart request that needs no further action."""
        self._requested_at = -inf
        self._quorate_since = self._claimable_since = self._outranked_since = inf
        self._adopting_since = self._idle_since = self._copy_found_at = inf
        self.place(placement)

    def _write(self, new: OwnerRecord, done: Done) -> None:
        def finished(version: int, now: float) -> None:
            done(version, now)
            if version:
                self._idle_since = inf
            self.wake()

        # OWN-7: the write may shorten the deadline, and this process may hang right after it.
        self._pass_deadline()
        self._host.write(f"{OWNERS}/{self.name}", encode(new), new.previous, finished)

    def _pass_deadline(self) -> None:
        self.workload.expire_at(self.ownership.stopped_by)

    # Input

    def wake(self) -> None:
        """Ask for a step at once."""
        self.due_at = self._timer.next_at = -inf

    def define(self, definition: Definition, now: float, *, removed: bool) -> None:
        """Take note of the stored definition."""
        old, self.definition, self.removed = self.definition, definition, removed
        if definition.request != old.request:
            self._requested_at = now
            self._incidents.reset()
        if not _same_parts(definition.resources, old.resources):
            self._examination = Examination(self._me.nodeid, self._timer)
        if definition != old:
            self.workload.configure(definition)
        self.wake()

    def place(self, placement: Placement) -> None:
        """Take note of what the nodes report and signal."""
        self.placement, self.ownership.ended_elsewhere = placement, placement.ended
        self.wake()

    def polled(self, lease: LeaseState, sent_at: float, now: float) -> None:
        """Take note of the daemon's reply. This is all the work that an idle service needs."""
        ownership = self.ownership
        stop_at = ownership.stop_at
        if ownership.polled(lease, sent_at, now) or now >= stop_at:
            self.wake()
        elif stop_at < inf:
            self._pass_deadline()
            self.due_at = min(self._timer.next_at, ownership.stop_at)

    # Queries

    @property
    def stopped(self) -> bool:
        """Whether it is verified that no part of the service is active on this node."""
        return self.workload.condition is Condition.STOPPED

    def _left_running(self, now: float) -> bool:
        """Return whether the owner record names this host, and was written during maintenance."""
        found = self.ownership.record
        return found is not None and found.terms.mode == FROZEN and self.ownership.may_inherit(now)

    def may_adopt(self, now: float) -> bool:
        """Return whether what is active here was under no deadline, so that it need not be stopped first."""
        return self._left_running(now) or (self._adopting_since < inf and self.ownership.may_inherit(now))

    def _in_maintenance(self, situation: Situation) -> bool:
        return situation.maintenance or self.definition.maintenance

    def is_managed(self, situation: Situation, now: float) -> bool:
        """Return whether this host owns the service, and has not frozen it."""
        frozen = self._in_maintenance(situation) and self._left_running(now) and self.ownership.stop_at == inf
        return self.ownership.may_inherit(now) and not frozen

    def watchdog_s(self, situation: Situation) -> int:
        """Return the watchdog timeout that the service currently requires, or 0 if it needs no watchdog."""
        promised_s = self.ownership.watchdog_s
        if not self.ownership.token or promised_s == self.definition.terms.watchdog_s:
            return promised_s
        return min(filter(None, (self._terms(situation).watchdog_s, promised_s)), default=0)

    def needs_reset(self, now: float) -> bool:
        """Return whether to let the watchdog reset this host, because the service should have stopped but has not."""
        # Implements rule OWN-4.
        overdue = now >= self.ownership.stop_at or self.workload.condition is Condition.BLOCKED
        return bool(self.ownership.watchdog_s) and overdue and not self.stopped

    def fitness(self, situation: Situation, now: float) -> Fitness | None:
        """Report whether this node can run the service. Return None if the service has not been examined here yet."""
        workload, failures, accepted = self.workload, self._incidents.failures, self.definition.acknowledged
        if workload.condition is Condition.UNKNOWN or self._is_outdated():
            return None
        # Others wait for a missing report, so a slower check on the preferred node does not cost it the service.
        if self._followed.is_pending and (self.stopped or self.ownership.token):
            return None
        problem = situation.leaving or self._problem()
        # The open warnings go first, because a report that is too large loses the last ones.
        warnings = sorted((*workload.warnings, *self._incidents.warnings), key=lambda one: one.id in accepted)
        return Fitness(
            self.name,
            self.definition.revision,
            problem=problem or self._followed.problem,
            warning="; ".join(one.text for one in warnings if one.id not in accepted),
            stray=not (self.stopped or self.ownership.token or self.ownership.may_inherit(now)),
            failures=len(failures),
            last_failure=failures[-1][1] if failures else "",
            warnings=tuple(warnings),
            units=workload.units,
            exposure=workload.exposure,
            check_fails=bool(self._followed.failure) and not problem,
        )

    def _is_outdated(self) -> bool:
        return not _same_parts(self.workload.resources, self.definition.resources)

    def _must_restart(self) -> bool:
        return self.definition.restart > self._restarted and self.workload.condition in _ACTIVE

    def _problem(self) -> str:
        if self.workload.condition is Condition.BLOCKED:
            return f"the service did not stop: {self.workload.detail}"
        return self._incidents.problem or self.workload.problem or self.workload.unconfirmed

    def _is_blocked(self) -> bool:
        """Return whether parts of the service are still active after a failed attempt to stop it.

        The attempt may have been made before totemd-services last restarted.
        """
        found, condition = self.ownership.record, self.workload.condition
        inherited = found is not None and found.state == Condition.BLOCKED.value
        return condition is Condition.BLOCKED or (inherited and condition in (Condition.STRAY, Condition.STOPPING))

    def _escapes(self) -> bool:
        """Return whether nothing is sure to end the service at its deadline, and nobody has accepted that (OWN-14)."""
        return not self.definition.terms.watchdog_s and any(
            one.id.partition(":")[0] == ESCAPES and one.id not in self.definition.acknowledged
            for one in self.workload.warnings
        )

    def _terms(self, situation: Situation) -> Terms:
        terms = self.definition.terms
        grace_s = max(terms.grace_s, situation.grace_s)
        if self._in_maintenance(situation):
            return Terms(grace_s, terms.stop_s, 0, FROZEN)
        # OWN-6: after a failed stop, only the watchdog or an administrator can tell that the service is gone.
        if self._is_blocked() and not self.ownership.watchdog_s:
            return Terms(grace_s, terms.stop_s, 0, MANUAL)
        manual = situation.lease.overlap or self._escapes() or self._adopting_since < inf
        return Terms(grace_s, terms.stop_s, terms.watchdog_s, MANUAL if manual else AUTOMATIC)

    # Decisions

    def review(self, situation: Situation, now: float) -> None:
        """Begin a step: account for what has happened, so that `fitness` is current."""
        found, nodeid = self.ownership.record, self._me.nodeid
        self._timer.begin(now)
        self._note_condition()
        self._followed.update(self.workload.check_result)
        if situation.lease.quorate:
            self._quorate_since = min(self._quorate_since, now)
            self._report_late_stop(now)
        self._examination.step(self.definition, found, self.placement, situation.lease)
        self._incidents.expire(
            stopped=self.stopped,
            moved=found is not None and bool(found.owner.instance) and found.owner.nodeid != nodeid,
            can_move=any(other != nodeid for other in self.placement.candidates),
        )
        if self.stopped:
            self.ownership.stopped()
            self._was_stopped, self._inherited_state = True, Condition.STARTING.value
            self._adopting_since = self._copy_found_at = inf
            if self._is_outdated():
                self.workload.close()
                self.workload, self._was_stopped = self._host.workload(self.name, self.definition), False
                self.wake()

    def step(self, situation: Situation, now: float) -> None:
        """Claim, start, stop or release the service, as the node's current situation requires. Follows `review`."""
        ownership, timer = self.ownership, self._timer
        assert timer.now == now
        self._pass_deadline()
        if now >= ownership.stop_at:
            self._stop(
                "the service had to stop because its node could not confirm quorum within the grace period"
                if ownership.token
                else "the service is no longer assigned to this node"
            )
        elif ownership.token and not self._in_maintenance(situation):
            self._operate(situation, now)
        overdue = now >= ownership.stop_at
        self._end_idle_tenure(situation, now)
        if ownership.token:
            self._claimable_since = inf
            self._publish(situation, now)
        else:
            self._contend(situation, now)
        self.signal = self._signal() if timer.reached(ownership.unrecorded_since + SIGNAL_AFTER_S) else ""
        for moment in ownership.moments():
            timer.reached(moment)
        if overdue:
            self._kill_at(ownership.stopped_by - KILL_LEAD_S)
        self.due_at = timer.next_at if overdue else min(timer.next_at, ownership.stop_at)

    def _note_condition(self) -> None:
        before, condition = self._noted, self.workload.condition
        self._noted = condition
        if condition is before:
            return
        found = self.ownership.record
        forbids_takeover = found is not None and found.owner.nodeid == self._me.nodeid and found.terms.mode != AUTOMATIC
        if condition is Condition.STOPPED and not forbids_takeover:
            self._overdue_s = max(self._overdue_s, self.workload.overdue_s)
        if condition is Condition.RUNNING and before is not Condition.PAUSED:
            self._host.note(self.name, "started", self._placed_reason)
        elif condition is Condition.BLOCKED:
            self._host.note(self.name, "blocked", self.workload.detail)
        elif condition is Condition.STOPPED and before is not Condition.UNKNOWN:
            self._host.note(self.name, "stopped", self._stop_reason)

    def _report_late_stop(self, now: float) -> None:
        """Say for how long another node may have run the service too. The history needs a daemon, hence the delay."""
        if not self._overdue_s:
            return
        terms, overdue_s, self._overdue_s = self.definition.terms, self._overdue_s, 0.0
        if (twice_s := terms.grace_s + terms.stop_s + overdue_s - terms.takeover_s) > 0:
            text = (
                f"the service stopped {overdue_s:.1f} s after its deadline, and may have run on two nodes "
                f"for up to {ceil(10 * twice_s) / 10:.1f} s; check its data"
            )
            # The time is in the id, so that an acknowledgement does not hide the next one.
            self._incidents.warn(Caveat(f"{LATE_STOP}:{now:.0f}", text))
            self._host.note(self.name, "failed", text)

    def _stop(self, reason: str, *, moving: bool = False) -> None:
        if self.workload.condition in _ACTIVE:
            self._stop_reason = reason
            self.workload.stop(moving=moving and self.workload.condition is Condition.RUNNING)
            self.wake()

    def _kill_at(self, moment: float) -> None:
        if self.workload.condition in (Condition.STOPPING, Condition.BLOCKED) and self._timer.reached(moment):
            self.workload.kill()

    def _fail(self, cause: str, *, abandoned: bool = False) -> None:
        if abandoned:
            self._incidents.abandon(cause)
        else:
            self._incidents.fail(cause)
        self._host.note(self.name, "failed", cause)
        self._stop(cause)
        self.wake()

    # As the owner

    def _operate(self, situation: Situation, now: float) -> None:
        """Manage a service that this node owns: start it, restart it or hand it over, as needed."""
        workload, ownership = self.workload, self.ownership
        if reason := self._reason_to_leave(situation, now):
            self._stop(reason, moving=reason != _STOPPED_BY_ADMINISTRATOR)
            if self.stopped:
                ownership.release(reason[:REASON_LENGTH_MAX], now)
        elif self._is_outdated():
            self._stop("its settings have changed")
        elif self._must_restart():
            self._stop("an administrator restarted it")
        elif workload.condition is Condition.FAILED:
            self._fail(workload.detail, abandoned=workload.abandoned)
        elif situation.watchdog_error and not self._is_watchdog_ready(situation):
            self._fail(situation.watchdog_error)
        elif workload.condition in (Condition.STOPPED, Condition.STRAY) and self._may_start(situation):
            self._restarted, self._adopting_since = self.definition.restart, inf
            workload.start(ownership.token)
            self.wake()

    def _may_start(self, situation: Situation) -> bool:
        assert self.ownership.record is not None
        if self._followed.problem or (self._escapes() and self.ownership.record.terms.mode == AUTOMATIC):
            return False
        # The definition that led to the claim may have been outdated, so it is read again first.
        return self.ownership.reread and self._is_stopped_elsewhere() and self._is_watchdog_ready(situation)

    def _is_stopped_elsewhere(self) -> bool:
        # Implements rule OWN-12.
        return self._examination.complete and not self.placement.strays

    def _is_watchdog_ready(self, situation: Situation) -> bool:
        """Return True if the watchdog is armed as the service requires, or if the service needs no watchdog."""
        # Implements rule OWN-4.
        needed_s = self.watchdog_s(situation)
        return not needed_s or 0 < situation.watchdog_s <= needed_s

    def _reason_to_leave(self, situation: Situation, now: float) -> str:
        placement, nodeid = self.placement, self._me.nodeid
        if self.removed or not self.definition.started:
            return _STOPPED_BY_ADMINISTRATOR
        if placement.target not in (0, nodeid):
            return "an administrator moved it"
        # A running service stays where it is while, for example, a package upgrade replaces its unit file.
        problem = self._problem() if self.stopped else self._incidents.problem
        if obstacle := situation.leaving or placement.ban(nodeid) or problem or self._followed.failure:
            return f"node {nodeid} released the service because {obstacle}"
        self._outranked_since = min(self._outranked_since, now) if placement.reason_to_move else inf
        return placement.reason_to_move if self._timer.reached(self._outranked_since + FAILBACK_S) else ""

    def _state(self) -> tuple[str, str]:
        """Return the state that the owner publishes, and its reason."""
        found, workload, condition = self.ownership.record, self.workload, self.workload.condition
        assert found is not None
        if self._is_blocked():
            return Condition.BLOCKED.value, workload.detail if condition is Condition.BLOCKED else found.reason
        if workload.unconfirmed:
            return Condition.UNKNOWN.value, workload.unconfirmed
        if condition is Condition.RUNNING and self._followed.failure:
            return Condition.FAILED.value, self._followed.failure
        states = {
            Condition.RUNNING: (condition.value, self._placed_reason),
            Condition.PAUSED: ("waiting", workload.detail),
            Condition.FAILED: (condition.value, workload.detail),
            Condition.STOPPING: (condition.value, self._stop_reason),
            Condition.STRAY: (self._inherited_state, self._placed_reason),
        }
        return states.get(condition, (Condition.STARTING.value, self._placed_reason))

    def _publish(self, situation: Situation, now: float) -> None:
        """Publish the state of a service that this node owns, by writing it to the shared files if necessary."""
        found = self.ownership.record
        assert found is not None
        # OWN-7: the watchdog is armed before other nodes can rely on it.
        terms = self._terms(situation) if self._is_watchdog_ready(situation) else found.terms
        # The list of runners is up to one poll old, so a target that seems absent may just have connected.
        is_recent = not self._timer.reached(self._requested_at + TURN_S)
        moving = (self.definition if is_recent else self.placement).target not in (0, self._me.nodeid)
        request = found.request if moving or self._must_restart() else self.definition.request
        self.ownership.hold(self._record(terms, *self._state(), request), now)

    def _record(self, terms: Terms, state: str, reason: str, request: int) -> OwnerRecord:
        found = self.ownership.record
        examined = found.examined if found else 0
        return OwnerRecord(
            self._me,
            terms,
            state=state,
            reason=reason[:REASON_LENGTH_MAX],
            request=request,
            examined=self.definition.revision if self._examination.complete else examined,
            boot_id=self._boot_id,
            escapes=terms.mode == MANUAL and self._escapes(),
        )

    # Without a store (OWN-10)

    def _end_idle_tenure(self, situation: Situation, now: float) -> None:
        """Give up a stopped service that this process can neither start nor release."""
        ownership = self.ownership
        may_be_named = ownership.token or ownership.unrecorded_since < inf
        # A stop that has ended within this step may yet be followed by a local restart.
        is_idle = self.stopped and self._noted is Condition.STOPPED
        if not (is_idle and may_be_named and situation.lease.quorate) or self._in_maintenance(situation):
            self._idle_since = inf
            return
        self._idle_since = min(self._idle_since, now) if self._examination.complete else inf
        give_up_at = self._idle_since + IDLE_TENURE_S
        if ownership.write_failed or (ownership.token and self._reason_to_leave(situation, now)):
            give_up_at = min(give_up_at, ownership.unrecorded_since + SIGNAL_AFTER_S)
        if self._timer.reached(give_up_at):
            self._idle_since = inf
            ownership.end_tenure(now)

    def _signal(self) -> str:
        if self.ownership.token:
            return signal(self._me.instance, self.name, STATE, self._state()[0])
        ended = self.ownership.ended_tenure
        return signal(self._me.instance, self.name, RELEASED, ended) if ended else ""

    # As a contender

    def _contend(self, situation: Situation, now: float) -> None:
        """Stop what is active here, and claim the service if it is free and this node is next in order."""
        ownership, found = self.ownership, self.ownership.record
        self._outranked_since = inf
        if self.workload.condition is Condition.UNKNOWN:
            return
        if found is not None and ownership.may_inherit(now):
            self._inherit(found, situation, now)
            return
        if not self._in_maintenance(situation):
            self._stop_copy(now)
        if not self.definition.started and found is not None and found.owner.instance:
            # No node will claim a stopped service, so the end of a lost owner is recorded here.
            self._claimable_since = inf
            if self.stopped and ownership.may_claim(now):
                ownership.release(_STOPPED_BY_ADMINISTRATOR, now)
        elif self._has_turn(situation, now):
            self._placed_reason = self._claim_reason()
            state, request = Condition.STARTING.value, self.definition.request
            ownership.hold(self._record(self._terms(situation), state, self._placed_reason, request), now)

    def _stop_copy(self, now: float) -> None:
        found = self.ownership.record
        if self.workload.condition is not Condition.STRAY:
            self._stop("the service is no longer assigned to this node")
        elif self._was_stopped or was_examined(self.definition, found):
            self._copy_found_at = now
            reason = f"the service was started outside the cluster's control ({self.workload.detail})"
            self._incidents.warn(Caveat(f"stray:{self.name}", f"a copy had to be stopped, because {reason}"))
            self._stop(reason)
        else:
            self._stop("from now on the cluster decides where the service runs")
        if found is not None and found.owner.instance:
            # Beside the owner's copy, a slow stop does more harm than a kill.
            self._kill_at(self._copy_found_at + self.definition.terms.stop_s)

    def _inherit(self, found: OwnerRecord, situation: Situation, now: float) -> None:
        """Take over a record that names this host. The write tells other nodes that it is alive and cleans up."""
        ownership = self.ownership
        may_release = found.owner == self._me and self.stopped and not self._in_maintenance(situation)
        if may_release and (reason := self._reason_to_leave(situation, now)):
            ownership.release(reason[:REASON_LENGTH_MAX], now)
            return
        if found.owner != self._me:
            self._placed_reason, self._restarted = self._inherit_reason(found), found.request
        if found.owner.instance == RESERVED and self.definition.adopt == self._me.nodeid and not self._was_stopped:
            self._adopting_since = min(self._adopting_since, now)
        state, reason, token = Condition.STARTING.value, self._placed_reason, 0
        if self._is_blocked():
            state, reason = self._state()
        # Maintenance does not cancel a stop: what is left of the service may have an older fencing token.
        resumes_stop = found.state == Condition.STOPPING.value and not self.stopped
        if resumes_stop and not self._is_blocked():
            state, reason = found.state, found.reason
        if self._left_running(now) and not (self._is_blocked() or resumes_stop):
            state, token = found.state, found.token or ownership.version
            self._inherited_state = state
        elif self._adopting_since == inf:
            self._stop("the service was active, but this totemd-services process had not started it")
        elif self._timer.reached(self._adopting_since + ADOPT_S):
            self._stop(f"the node could not record within {ADOPT_S:g} s that it adopts the service")
        terms = self._terms(situation) if self.stopped else found.terms
        ownership.hold(replace(self._record(terms, state, reason, found.request), token=token), now)

    def _inherit_reason(self, found: OwnerRecord) -> str:
        if found.owner.instance == RESERVED:
            return "the service was already running on this node when it was added"
        if not (found.boot_id and self._boot_id):
            event = "a reboot or a restart of totemd-services"
        elif found.boot_id == self._boot_id:
            event = "a restart of totemd-services"
        else:
            event = "a reboot or power cut"
        return f"the service stayed assigned to its node across {event}"

    def _has_turn(self, situation: Situation, now: float) -> bool:
        placement, timer = self.placement, self._timer
        wanted = self.definition.started and not (self.removed or self._in_maintenance(situation) or situation.leaving)
        problem = self._problem() or self._followed.problem
        able = self.stopped and not problem and self._me.nodeid in placement.candidates
        informed = not placement.unexamined(situation.lease.members) or timer.reached(self._quorate_since + WARM_UP_S)
        if not (wanted and able and informed and self._is_stopped_elsewhere() and self.ownership.may_claim(now)):
            self._claimable_since = inf
            return False
        self._claimable_since = min(self._claimable_since, now)
        turn = placement.candidates.index(self._me.nodeid)
        return timer.reached(
            self._claimable_since + TURN_S * (turn + MOVE_TURNS if turn and placement.target else turn)
        )

    def _claim_reason(self) -> str:
        found = self.ownership.record
        if self.placement.target == self._me.nodeid:
            return "an administrator moved it"
        if self._me.nodeid in self.definition.prefer:
            reason = "the service went to the first available node in its preference list"
        elif self.placement.candidates[0] == self._me.nodeid and not self.placement.has_old_runners:
            reason = "the service went to the eligible node with the fewest services"
        else:
            reason = "the service went to the first eligible node that claimed it"
        if found is not None and found.has_ended(self.placement.ended):
            return (
                f"node {found.owner.nodeid} gave the service up while it could not write the shared files, and {reason}"
            )
        if found is not None and found.owner.instance:
            return f"node {found.owner.nodeid} was lost, and {reason}"
        if found is not None and found.reason and found.request == self.definition.request:
            return found.reason
        return reason
