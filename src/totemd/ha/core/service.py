"""Decides when this node takes over, starts, restarts, stops and gives up a highly available service."""

from collections.abc import Callable
from math import ceil, inf
from typing import Final

from totemd.ha.core.documents import encode
from totemd.ha.core.examination import Examination, was_examined
from totemd.ha.core.failback import Failback
from totemd.ha.core.following import FollowedCheck
from totemd.ha.core.incidents import LATE_STOP, Incidents
from totemd.ha.core.model import ESCAPES, FENCEABLE, MOVE_REFUSED, OWNERS, Caveat, Definition, Fitness, Resources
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
from totemd.ha.core.ports import Condition, Host, Purpose
from totemd.ha.core.signals import SIGNAL_AFTER_S, Signal
from totemd.ha.core.states import FOREIGN, STOPPED, SUPERVISED, TRANSITIONS, State, Stop, observed
from totemd.ha.core.timer import Stopwatch, Timer
from totemd.ids import NodeId
from totemd.record import record, replace

TURN_S: Final = 1.0
"""The delay between successive nodes' attempts to take over a service. Nodes try in the planned order."""
MOVE_TURNS: Final = 3
"""The extra head start that the target node of `totemctl service move` gets over other nodes, in units of TURN_S."""
WARM_UP_S: Final = 5.0
"""How long a new runner waits for the other members' reports, so that a cold start respects the preferred nodes."""
KILL_LEAD_S: Final = 0.1
"""A service that is still running is killed this many seconds before its stop deadline.

At the deadline itself, the host kills it without the runner's help.
"""
ADOPT_S: Final = 60.0
"""How long a node leaves the units that it is to adopt running, while its claim is not acknowledged."""
IDLE_TENURE_S: Final = 15.0
"""How long an owner keeps a service that it cannot start, when nothing shows whether its store still works."""
AWAIT_S: Final = 120.0
"""How long an owner keeps a service that waits for another. Its view of that one may have stood still."""
DEPENDENTS_S: Final = 600.0
"""How long a stop for a shutdown waits for the services that start after this one."""
REASON_LENGTH_MAX: Final = 300

_STOPPED_BY_ADMINISTRATOR: Final = Stop(Purpose.ADMINISTRATOR, "an administrator stopped it")
_UNASSIGNED: Final = Stop(Purpose.DEADLINE, "the service is no longer assigned to this node")
_NO_QUORUM: Final = Stop(
    Purpose.DEADLINE, "the service had to stop because its node could not confirm quorum within the grace period"
)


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
    leaving: Stop | None = None
    """Why the runner is giving up all its services, with a reason that follows "because"."""
    grace_s: float = 0.0
    """The least grace period, which is raised for a planned restart of the daemon."""
    watchdog_s: int = 0
    """The watchdog's current timeout, or 0 if the watchdog was not fed in this iteration."""
    watchdog_error: str = ""
    going: frozenset[NodeId] = frozenset()
    """The nodes that are stopping all their services for a shutdown."""
    starts_nothing: bool = False
    lingers: bool = False
    """Whether this host powers off, and the others may yet follow."""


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
        self.state = State.EXAMINING
        self.signal: Signal | None = None
        self.due_at = -inf
        self._timer = timer = Timer()
        self._entered_at = 0.0
        self._stop: Stop | None = None
        """The stop that is under way, has failed, or has left the service HALTED."""
        self._resignation: Stop | None = None
        """Why this owner has given up waiting for a start. It holds until the tenure ends."""
        self._incidents = Incidents(timer)
        self._examination = Examination(self._me.nodeid, timer)
        self._followed = FollowedCheck(timer)
        self._failback = Failback(self._me.nodeid, timer)
        self._overdue_s = 0.0
        """By how much a stop has missed its deadline, until that is reported."""
        self._is_reserved = False
        """Whether what is active here was to be adopted, and has not been put under a deadline (OWN-11)."""
        self._is_excused = False
        """Whether a service that this one needs has been down since this one's start."""
        self._placed_reason = ""
        self._inherited_state = Condition.STARTING.value
        self._restarted = definition.restart
        """The last restart request that needs no further action."""
        self._requested_at: float | None = None
        self._warm, self._claimable, self._idle, self._shutdown = (Stopwatch(timer) for _ in range(4))
        self.place(placement)

    def _write(self, new: OwnerRecord, done: Done) -> None:
        def finished(version: int, now: float) -> None:
            done(version, now)
            if version:
                self._idle.reset()
            self.wake()

        # OWN-7: the write may shorten the deadline, and this process may hang right after it.
        self._pass_deadline()
        self._host.write(f"{OWNERS}/{self.name}", encode(new), new.previous, finished)

    def _pass_deadline(self) -> None:
        self.workload.expire_at(self.ownership.stopped_by if self.ownership.has_deadline else None)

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
        elif ownership.has_deadline:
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
        return self._left_running(now) or (self._is_reserved and self.ownership.may_inherit(now))

    def _in_maintenance(self, situation: Situation) -> bool:
        return situation.maintenance or self.definition.maintenance

    def is_managed(self, situation: Situation, now: float) -> bool:
        """Return whether this host owns the service, and has not frozen it."""
        frozen = self._in_maintenance(situation) and self._left_running(now) and not self.ownership.has_deadline
        return self.ownership.may_inherit(now) and not frozen

    @property
    def is_fenced(self) -> bool:
        """Whether other nodes rely on this host's watchdog for the service, or may be about to."""
        return bool(self.ownership.watchdog_s or self.definition.terms.watchdog_s)

    def has_yet_to_stop(self, situation: Situation) -> bool:
        """Return whether a runner that is leaving still has work here. A blocked or frozen service gives it none."""
        is_active = self.state in {*SUPERVISED, State.HALTED} and not self._in_maintenance(situation)
        return is_active or self.state is State.STOPPING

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
        problem = situation.leaving.reason if situation.leaving else self._problem()
        # The open warnings go first, because a report that is too large loses the last ones.
        warnings = sorted((*workload.warnings, *self._incidents.warnings), key=lambda one: one.id in accepted)
        power_fenced = self._me.nodeid in self.placement.fenceable and self._needs_power_off()
        if power_fenced:
            warnings = [one for one in warnings if not one.id.startswith(FENCEABLE)]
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
            power_fenced=power_fenced,
        )

    def _is_outdated(self) -> bool:
        return not _same_parts(self.workload.resources, self.definition.resources)

    def _must_restart(self) -> bool:
        return self.definition.restart > self._restarted and self.state in SUPERVISED | FOREIGN

    def _problem(self) -> str:
        if self.workload.condition is Condition.BLOCKED:
            return f"the service did not stop: {self.workload.detail}"
        return self._incidents.problem or self.workload.problem or self.workload.unconfirmed

    def _is_blocked(self) -> bool:
        """Return whether parts of the service are still active after a failed attempt to stop it.

        The attempt may have been made before totemd-services last restarted.
        """
        found = self.ownership.record
        inherited = found is not None and found.state == Condition.BLOCKED.value
        return self.state is State.BLOCKED or (inherited and self.state in {*FOREIGN, State.STOPPING})

    def _escapes(self) -> bool:
        """Return whether nothing is sure to end the service at its deadline, and nobody has accepted that (OWN-14)."""
        return not self.definition.terms.watchdog_s and any(
            one.id.partition(":")[0] == ESCAPES and one.id not in self.definition.acknowledged
            for one in self.workload.warnings
        )

    def _needs_power_off(self) -> bool:
        """Return whether a takeover must wait until this host is off (OWN-22)."""
        if self.definition.terms.watchdog_s or not self.placement.fenceable:
            return False
        risks = {one.id for one in self.workload.warnings if one.id.startswith(FENCEABLE)}
        return bool(risks if self._me.nodeid in self.placement.fenceable else risks - set(self.definition.acknowledged))

    def _outlasts_deadline(self) -> bool:
        return self._escapes() or self._needs_power_off()

    def _terms(self, situation: Situation) -> Terms:
        terms = self.definition.terms
        grace_s = max(terms.grace_s, situation.grace_s)
        if self._in_maintenance(situation):
            return Terms(grace_s, terms.stop_s, 0, FROZEN)
        # OWN-6: after a failed stop, only the watchdog or an administrator can tell that the service is gone.
        if self._is_blocked() and not self.ownership.watchdog_s:
            return Terms(grace_s, terms.stop_s, 0, MANUAL)
        manual = situation.lease.overlap or self._outlasts_deadline() or self._is_reserved
        return Terms(grace_s, terms.stop_s, terms.watchdog_s, MANUAL if manual else AUTOMATIC)

    # Transitions

    def _enter(self, state: State) -> None:
        before = self.state
        if state is before:
            return
        assert state in TRANSITIONS[before], f"service {self.name} cannot go from {before.value} to {state.value}"
        self.state, self._entered_at = state, self._timer.now
        reason = self._stop.reason if self._stop else ""
        if state is State.RUNNING and before is not State.PAUSED:
            self._host.note(self.name, "started", self._placed_reason)
        elif state is State.BLOCKED:
            self._host.note(self.name, "blocked", self.workload.detail)
        elif state is State.HALTED and self._stop and self._stop.purpose is Purpose.MOVE:
            self._placed_reason = f"a move was refused: {self.workload.detail}"
            self._incidents.warn(Caveat(f"{MOVE_REFUSED}:{self.name}", self._placed_reason))
            self._stop, self._resignation = Stop(Purpose.RESTART, self._placed_reason), None
        elif state is State.HALTED:
            self._host.note(self.name, "stopped", reason)
        elif state in STOPPED and before not in STOPPED:
            self._has_stopped()
            if before is not State.EXAMINING:
                self._host.note(self.name, "stopped", reason)
        if state not in (State.STOPPING, State.HALTED, State.BLOCKED):
            self._stop = None

    def _has_stopped(self) -> None:
        found = self.ownership.record
        if found is None or found.owner.nodeid != self._me.nodeid or found.terms.allows_takeover:
            self._overdue_s = max(self._overdue_s, self.workload.overdue_s)
        self._is_reserved, self._inherited_state = False, Condition.STARTING.value

    def _observe(self) -> None:
        self._enter(observed(self.state, self.workload.condition, is_owner=bool(self.ownership.token)))

    def _start(self) -> None:
        assert self.ownership.token
        self._enter(State.STARTING)
        self._restarted, self._is_reserved, self._is_excused = self.definition.restart, False, False
        self.workload.start(self.ownership.token)
        self.wake()

    def _begin_stop(self, stop: Stop) -> None:
        """Stop whatever is active. A stop under way gives way only if it is for a restart, or to the deadline."""
        if self.state in {*STOPPED, State.EXAMINING, State.BLOCKED}:
            return
        if self._stop is not None:
            gives_way = self._stop.purpose is Purpose.RESTART or stop.purpose is Purpose.DEADLINE
            if stop.purpose is self._stop.purpose or not gives_way:
                return
        self._enter(State.STOPPING)
        self._stop = stop
        self.workload.stop(stop.purpose)
        self.wake()

    # Steps

    def review(self, situation: Situation, now: float) -> None:
        """Begin a step: account for what has happened, so that `fitness` is current."""
        found, nodeid = self.ownership.record, self._me.nodeid
        self._timer.begin(now)
        self._observe()
        self._followed.update(self.workload.check_result)
        if situation.lease.quorate:
            self._warm.run_if(situation.lease.quorate)
            self._report_late_stop(now)
        self._examination.step(self.definition, found, self.placement, situation.lease)
        is_managed = bool(self.ownership.token) and not self._in_maintenance(situation)
        self._failback.update(found, self.placement, is_owner=is_managed, is_running=self.state is State.RUNNING)
        self._shutdown.run_if(situation.leaving and situation.leaving.purpose is Purpose.SHUTDOWN)
        if not is_managed:
            self._resignation = None
        elif self._awaits_others() and self._timer.reached(self._entered_at + AWAIT_S):
            self._resignation = Stop(Purpose.MOVE, f"the service had to wait for {self.placement.awaited[0]}")
        if self.placement.awaited:
            self._is_excused = True
            self._incidents.forgive()
        is_to_move = self.placement.target or self.placement.ban(nodeid) or self.placement.reason_to_move
        if self.stopped or (self.state is State.RUNNING and not is_to_move):
            self._incidents.forget_refusal()
        self._incidents.expire(
            stopped=self.stopped,
            moved=found is not None and bool(found.owner.instance) and found.owner.nodeid != nodeid,
            can_move=any(other != nodeid for other in self.placement.candidates),
        )
        if self.stopped:
            self.ownership.stopped()
            if self._is_outdated():
                self.workload.close()
                self.workload = self._host.workload(self.name, self.definition)
                self._enter(State.EXAMINING)
                self.wake()

    def step(self, situation: Situation, now: float) -> None:
        """Claim, start, stop or release the service, as the node's current situation requires. Follows `review`."""
        ownership, timer = self.ownership, self._timer
        assert timer.now == now
        self._pass_deadline()
        if now >= ownership.stop_at:
            self._begin_stop(_NO_QUORUM if ownership.token else _UNASSIGNED)
        elif ownership.token and not self._in_maintenance(situation):
            self._operate(situation, now)
        overdue = now >= ownership.stop_at
        self._end_idle_tenure(situation, now)
        if ownership.token:
            self._claimable.reset()
            if self._failback.has_settled() and not self._incidents.refuses_move:
                # What brought it here, such as a drain, may be long over. The history keeps it.
                self._placed_reason = "it has not moved or restarted recently"
            self._publish(situation, now)
        elif self.state is not State.EXAMINING:
            self._contend(situation, now)
        self.signal = self._signal() if timer.elapsed(ownership.unrecorded_since, SIGNAL_AFTER_S) else None
        for moment in ownership.moments():
            timer.reached(moment)
        if overdue:
            self._kill_at(ownership.stopped_by - KILL_LEAD_S)
        self.due_at = timer.next_at if overdue else min(timer.next_at, ownership.stop_at)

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

    def _kill_at(self, moment: float | None) -> None:
        if self.state in (State.STOPPING, State.BLOCKED) and moment is not None and self._timer.reached(moment):
            self.workload.kill()
            if self._stop and not self._stop.is_killed:
                text = f"it was killed before it had stopped cleanly: {self._stop.reason}"
                self._stop = replace(self._stop, reason=text, is_killed=True)
                self._host.note(self.name, "failed", text)

    # As the owner

    def _operate(self, situation: Situation, now: float) -> None:
        """Manage a service that this node owns: start it, restart it or hand it over, as needed."""
        if stop := self._reason_to_leave(situation):
            if self.state in STOPPED:
                self._release(stop, now)
            elif not self._is_put_off(stop, situation):
                self._begin_stop(stop)
        elif stop := self._reason_to_restart(situation):
            self._begin_stop(stop)
        elif self.state in {State.ASSIGNED, State.HALTED, *FOREIGN} and self._may_start(situation):
            self._start()

    def _release(self, stop: Stop, now: float) -> None:
        assert self.ownership.record is not None
        self.ownership.release(stop.reason[:REASON_LENGTH_MAX], now, self._failback.counted(self.ownership.record))

    def _is_put_off(self, stop: Stop, situation: Situation) -> bool:
        """Return whether a shutdown waits for other hosts to follow, or for a service that needs this one."""
        if stop.purpose is not Purpose.SHUTDOWN:
            return False
        is_costly = self.placement.dependents or any(unit.is_stateful for unit in self.workload.units)
        if situation.lingers and is_costly and self.state is State.RUNNING:
            return True
        is_needed = self.state in SUPERVISED and not self.placement.dependents.isdisjoint(situation.going)
        return is_needed and not self._shutdown.reached(DEPENDENTS_S)

    def _reason_to_restart(self, situation: Situation) -> Stop | None:
        """Return a stop after which the service stays here, unless this has counted one failure too many."""
        if self._is_outdated():
            return Stop(Purpose.ADMINISTRATOR, "its settings have changed")
        if self._must_restart():
            return Stop(Purpose.RESTART, "an administrator restarted it")
        if self.state is State.FAILED:
            return self._fail(self.workload.detail, abandoned=self.workload.abandoned)
        needs_fence = self.state not in (State.STOPPING, State.BLOCKED) and not self._awaits_others()
        if situation.watchdog_error and needs_fence and not self._is_watchdog_ready(situation):
            return self._fail(situation.watchdog_error)
        return None

    def _fail(self, cause: str, *, abandoned: bool = False) -> Stop:
        if abandoned:
            self._incidents.abandon(cause)
        elif not (self._is_excused and self.state is State.FAILED):
            self._incidents.fail(cause)
        self._host.note(self.name, "failed", cause)
        self.wake()
        return Stop(Purpose.MOVE if self._incidents.problem else Purpose.RESTART, cause)

    def _may_start(self, situation: Situation) -> bool:
        assert self.ownership.record is not None
        if self._followed.problem or (self._outlasts_deadline() and self.ownership.record.terms.mode == AUTOMATIC):
            return False
        is_active = self.state in FOREIGN or self._incidents.refuses_move
        if (self.placement.awaited or situation.starts_nothing) and not is_active:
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

    def _reason_to_leave(self, situation: Situation) -> Stop | None:
        """Return a stop after which this node gives the service up."""
        placement, nodeid = self.placement, self._me.nodeid
        because = f"{self._host.label(nodeid)} released the service because"
        if self.removed or not self.definition.started:
            return _STOPPED_BY_ADMINISTRATOR
        stays = self._incidents.refuses_move and not self._incidents.problem
        if placement.target not in (0, nodeid) and not stays:
            return Stop(Purpose.MOVE, "an administrator moved it")
        if situation.leaving:
            # Nothing can stay without a runner, and a shutdown cannot be refused.
            return Stop(
                Purpose.SHUTDOWN if stays else situation.leaving.purpose, f"{because} {situation.leaving.reason}"
            )
        if stays:
            return self._resignation
        # A running service stays where it is while, for example, a package upgrade replaces its unit file.
        problem = self._problem() if self.state in {*STOPPED, State.HALTED} else self._incidents.problem
        if obstacle := placement.ban(nodeid) or problem or self._followed.failure:
            return Stop(Purpose.MOVE, f"{because} {obstacle}")
        return self._resignation or self._failback.due

    def _awaits_others(self) -> bool:
        return bool(self.placement.awaited) and self.state in (State.ASSIGNED, State.HALTED)

    def _published(self) -> tuple[str, str]:
        """Return the state that the owner publishes, and its reason."""
        found, workload, state = self.ownership.record, self.workload, self.state
        assert found is not None
        if self._is_blocked():
            return State.BLOCKED.value, workload.detail if state is State.BLOCKED else found.reason
        if workload.unconfirmed:
            return Condition.UNKNOWN.value, workload.unconfirmed
        if state is State.RUNNING and self._followed.failure:
            return State.FAILED.value, self._followed.failure
        if self._awaits_others():
            return "waiting", self.placement.why_waiting()
        states = {
            State.RUNNING: (state.value, self._placed_reason + self._failback.remark),
            State.PAUSED: ("waiting", workload.detail),
            State.FAILED: (state.value, workload.detail),
            State.STOPPING: (state.value, self._stop.reason if self._stop else ""),
            **dict.fromkeys(FOREIGN, (self._inherited_state, self._placed_reason)),
        }
        return states.get(state, (State.STARTING.value, self._placed_reason))

    def _publish(self, situation: Situation, now: float) -> None:
        """Publish the state of a service that this node owns, by writing it to the shared files if necessary."""
        found = self.ownership.record
        assert found is not None
        # OWN-7: the watchdog is armed before other nodes can rely on it.
        terms = self._terms(situation) if self._is_watchdog_ready(situation) else found.terms
        # The list of runners is up to one poll old, so a target that seems absent may just have connected.
        is_recent = self._requested_at is not None and not self._timer.reached(self._requested_at + TURN_S)
        moving = (self.definition if is_recent else self.placement).target not in (0, self._me.nodeid)
        moving = moving and not self._incidents.refuses_move
        request = found.request if moving or self._must_restart() else self.definition.request
        self.ownership.hold(self._record(terms, *self._published(), request), now)

    def _record(self, terms: Terms, state: str, reason: str, request: int) -> OwnerRecord:
        found = self._failback.kept(self.ownership.record or OwnerRecord(self._me, terms), request)
        return replace(
            found.followed_by(self._me, terms, reason[:REASON_LENGTH_MAX]),
            state=state,
            request=request,
            examined=self.definition.revision if self._examination.complete else found.examined,
            boot_id=self._boot_id,
            escapes=terms.mode == MANUAL and self._escapes(),
            power_fenced=terms.mode == MANUAL and not self.ownership.may_overlap and self._needs_power_off(),
            ran_on=self._me.nodeid if self.state is State.RUNNING else found.ran_on,
        )

    # Without a store (OWN-10)

    def _end_idle_tenure(self, situation: Situation, now: float) -> None:
        """Give up a stopped service that this process can neither start nor release."""
        ownership = self.ownership
        may_be_named = ownership.token or ownership.unrecorded_since is not None
        is_idle = self.state in {*STOPPED, State.HALTED} and not ownership.is_locked(now)
        if not (is_idle and may_be_named and situation.lease.quorate) or self._in_maintenance(situation):
            self._idle.reset()
            return
        self._idle.run_if(self._examination.complete and not self._awaits_others())
        is_stuck = ownership.write_failed or (ownership.token and self._reason_to_leave(situation))
        is_late = is_stuck and self._timer.elapsed(ownership.unrecorded_since, SIGNAL_AFTER_S)
        if not (is_late or self._idle.reached(IDLE_TENURE_S)):
            return
        self._idle.reset()
        if self.state is State.HALTED:
            self._resignation = Stop(
                Purpose.MOVE, f"{self._host.label(self._me.nodeid)} could not start the service again"
            )
            self._begin_stop(self._resignation)
        else:
            ownership.end_tenure(now)

    def _signal(self) -> Signal | None:
        if self.ownership.token:
            return Signal(state=self._published()[0])
        ended = self.ownership.ended_tenure
        return Signal(ended) if ended else None

    # As a contender

    def _contend(self, situation: Situation, now: float) -> None:
        """Stop what is active here, and claim the service if it is free and this node is next in order."""
        ownership, found = self.ownership, self.ownership.record
        if found is not None and ownership.may_inherit(now):
            self._inherit(found, situation, now)
            return
        if not self._in_maintenance(situation):
            self._stop_copy(now)
        if not self.definition.started and found is not None and found.owner.instance:
            # No node will claim a stopped service, so the end of a lost owner is recorded here.
            self._claimable.reset()
            if self.state in STOPPED and ownership.may_claim(now):
                self._release(_STOPPED_BY_ADMINISTRATOR, now)
        elif self._has_turn(situation, now):
            self._placed_reason = self._claim_reason()
            state, request = State.STARTING.value, self.definition.request
            ownership.hold(self._record(self._terms(situation), state, self._placed_reason, request), now)

    def _stop_copy(self, now: float) -> None:
        found = self.ownership.record
        if self.state is State.STRAY or (self.state in FOREIGN and was_examined(self.definition, found)):
            reason = f"the service was started outside the cluster's control ({self.workload.detail})"
            self._incidents.warn(Caveat(f"stray:{self.name}", f"a copy had to be stopped, because {reason}"))
            self._begin_stop(Stop(Purpose.DEADLINE, reason, now + self.definition.terms.stop_s))
        elif self.state in FOREIGN:
            self._begin_stop(Stop(Purpose.ADMINISTRATOR, "from now on the cluster decides where the service runs"))
        elif self._stop is None or self._stop.purpose is Purpose.RESTART:
            self._begin_stop(_UNASSIGNED)
        if self._stop and found is not None and found.owner.instance:
            # Beside the owner's copy, a slow stop does more harm than a kill.
            self._kill_at(self._stop.kill_at)

    def _inherit(self, found: OwnerRecord, situation: Situation, now: float) -> None:
        """Take over a record that names this host. The write tells other nodes that it is alive and cleans up."""
        ownership, is_stopped = self.ownership, self.state in STOPPED
        may_release = found.owner == self._me and is_stopped and not self._in_maintenance(situation)
        if may_release and (stop := self._reason_to_leave(situation)):
            self._release(stop, now)
            return
        if found.owner != self._me:
            self._placed_reason, self._restarted = self._inherit_reason(found), found.request
        if found.owner.instance == RESERVED and self.definition.adopt == self._me.nodeid and self.state is State.FOUND:
            self._enter(State.ADOPTING)
            self._is_reserved = True
        state, reason, token = State.STARTING.value, self._placed_reason, 0
        # Maintenance does not cancel a stop: what is left of the service may have an older fencing token.
        resumes_stop = found.state == State.STOPPING.value and not is_stopped
        if self._is_blocked():
            state, reason = self._published()
        elif resumes_stop:
            state, reason = found.state, found.reason
        if self._left_running(now) and not (self._is_blocked() or resumes_stop):
            state, token = found.state, found.token or ownership.version
            self._inherited_state = State.STARTING.value if is_stopped else state
        elif self.state is not State.ADOPTING:
            text = "the service was active, but this totemd-services process had not started it"
            self._begin_stop(Stop(Purpose.DEADLINE, text))
        elif self._timer.reached(self._entered_at + ADOPT_S):
            text = f"the node could not record within {ADOPT_S:g} s that it adopts the service"
            self._begin_stop(Stop(Purpose.DEADLINE, text))
        terms = self._terms(situation) if is_stopped else found.terms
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
        placement = self.placement
        wanted = self.definition.started and not (
            self.removed or self._in_maintenance(situation) or situation.starts_nothing
        )
        problem = self._problem() or self._followed.problem or placement.awaited
        able = self.state in STOPPED and not problem and self._me.nodeid in placement.candidates
        informed = not placement.unexamined(situation.lease.members) or self._warm.reached(WARM_UP_S)
        is_free = wanted and able and informed and self._is_stopped_elsewhere() and self.ownership.may_claim(now)
        # Turns that passed during an intent to fence would let all nodes claim at once.
        is_free = is_free and not self.ownership.is_locked(now)
        self._claimable.run_if(is_free)
        turn = placement.candidates.index(self._me.nodeid) if is_free else 0
        return self._claimable.reached(TURN_S * (turn + MOVE_TURNS if turn and placement.target else turn))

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
                f"{self._host.label(found.owner.nodeid)} gave the service up while it could not write "
                f"the shared files, and {reason}"
            )
        if found is not None and found.owner.instance:
            return f"{self._host.label(found.owner.nodeid)} was lost, and {reason}"
        if found is not None and found.reason and found.request == self.definition.request:
            return found.reason
        return reason
