"""Decides when this node takes over, starts, restarts, stops and gives up a highly available service."""

from math import ceil, inf
from typing import Final

from totemd.documents import encode
from totemd.ha.core.guests.arrival import Arrival
from totemd.ha.core.guests.departure import Departure
from totemd.ha.core.lifecycle.examination import Examination, was_examined
from totemd.ha.core.lifecycle.failback import Failback
from totemd.ha.core.local.following import FollowedCheck
from totemd.ha.core.local.incidents import Incidents
from totemd.ha.core.local.local_copy import LocalCopy
from totemd.ha.core.local.situation import Process, Situation
from totemd.ha.core.local.stalls import Partner
from totemd.ha.core.model.definitions import Definition, same_resources
from totemd.ha.core.model.observation import Ability, Activity, Observation, combine, unlikely
from totemd.ha.core.model.paths import OWNERS
from totemd.ha.core.model.reports import Caveat, Fitness
from totemd.ha.core.model.signals import SIGNAL_AFTER_S, Signal
from totemd.ha.core.model.warning_kinds import LATE_STOP, STALLED_STANDBY, STRAY_COPY, UNOBSERVED
from totemd.ha.core.placing import reasons
from totemd.ha.core.placing.placement import Placement
from totemd.ha.core.placing.reasons import REASON_LENGTH_MAX as REASON_LENGTH_MAX
from totemd.ha.core.placing.risks import Risks, is_lifted_by_fencing, returning_units, risks_on
from totemd.ha.core.placing.suspension import (
    after_loss,
    has_run,
    kept_by_owner,
    new_blame,
    setup_of,
    standing_blame,
    why_suspended,
)
from totemd.ha.core.ports import Purpose, Stop, Workload
from totemd.ha.core.timer import Stopwatch, Timer
from totemd.ids import NodeId
from totemd.ownership.migration import Migration
from totemd.ownership.rules import (
    AUTOMATIC,
    FROZEN,
    MANUAL,
    RESERVED,
    Blame,
    Done,
    LeaseState,
    OwnerRecord,
    Ownership,
    Terms,
)
from totemd.ownership.states import FOREIGN, IDLE, INACTIVE, PUBLISHED, SUPERVISED, TRANSITIONS, State, parse_published
from totemd.record import replace

RECENT_REQUEST_S: Final = 1.0
"""How long an owner keeps a move open although its target seems absent."""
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

_UNSEEN: Final = (State.STOPPED, State.UNKNOWN)
_STOPPED_BY_ADMINISTRATOR: Final = Stop(Purpose.ADMINISTRATOR, "an administrator stopped it")
_UNASSIGNED: Final = Stop(Purpose.DEADLINE, "the service is no longer assigned to this node")
_NO_QUORUM: Final = Stop(
    Purpose.DEADLINE, "the service had to stop because its node could not confirm quorum within the grace period"
)


class Service:
    """The controller of one highly available service, which runs the service here while this node owns it.

    `Ownership` says whether the service may run here, `Placement` whether it should, and `LocalCopy` whether it does.

    It is stepped only at `due_at`. So each input must call `wake`, and each wait must go through the timer.
    """

    def __init__(self, process: Process, name: str, definition: Definition, placement: Placement) -> None:
        self._me = process.me
        self._turns = process.turns
        self._cold_start = process.cold_start
        self._starts = process.starts
        self._boot_id = process.boot_id
        self._host = process.host
        self._woken = process.woken
        self._timer = Timer()
        self.name = name
        self.definition = definition
        """The last valid definition."""
        self.removed = False
        """Whether the definition has been deleted. The service is then stopped and released."""
        self.signal: Signal | None = None
        """What other nodes must learn although the owner record cannot be written (OWN-10)."""
        self.due_at = -inf
        """When the next step is needed."""

        self.ownership = Ownership(self._me, self._write, process.next_tenure)
        self._copy = LocalCopy(self._host, name, definition, self._timer)
        self._incidents = Incidents(self._timer)
        self._examination = Examination(self._me.nodeid, self._timer)
        self._followed = FollowedCheck(self._timer)
        self._failback = Failback(self._me.nodeid, self._timer)
        self._departure = Departure(process, name, self._copy, self._incidents, self._timer)
        self._arrival = Arrival(process, name, self._copy, self._incidents, self._timer)

        self._resignation: Stop | None = None
        """Why this owner has given up waiting for a start. It holds until the tenure ends."""
        self._overdue_s = 0.0
        """By how much a stop has missed its deadline, until that is reported."""
        self._has_reply_since_stop = False
        """Whether the daemon has replied since the last stop. The last reply of one that hangs still says "quorate"."""
        self._is_reserved = False
        """Whether what is active here was to be adopted, and has not been put under a deadline (OWN-11)."""
        self._is_excused = False
        """Whether a service that this one needs has been down since this one's start."""
        self._is_stop_forced = False
        """Whether the present stop is due to lost quorum or a shutdown, so that the host was being lost anyway."""
        self._inherited_state = State.STARTING
        """What to publish about a copy that this runner has not started. In maintenance, its predecessor's word."""
        self._restarted = definition.restart
        """The last restart request that needs no further action."""
        self._requested_at: float | None = None
        """When this runner saw the administrator's latest request arrive."""

        self._warm_up = Stopwatch(self._timer)
        """Runs from the first step with quorum after this node has looked for the service."""
        self._has_met_former_owner = False
        self._is_queued = False
        """Whether only the other starts on this node hold up this one."""
        self._idle = Stopwatch(self._timer)
        """Runs while this node may hold the service, but neither starts it nor gets a write acknowledged."""
        self._shutdown = Stopwatch(self._timer)
        """Runs while this node is shutting down."""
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
        self.due_at = -inf
        self._timer.step_again()
        self._woken(self.name)

    def define(self, definition: Definition, now: float, *, removed: bool) -> None:
        """Take note of the stored definition."""
        old = self.definition
        self.definition = definition
        self.removed = removed
        if definition.request != old.request:
            self._requested_at = now
            self._incidents.reset()
        if not same_resources(old.resources, definition.resources):
            self._examination = Examination(self._me.nodeid, self._timer)
        if definition != old:
            self.workload.configure(definition)
        self.wake()

    def place(self, placement: Placement) -> None:
        """Take note of what the nodes report and signal."""
        self.placement = placement
        self._has_met_former_owner |= not placement.former_owner or placement.former_owner in placement.fitness
        self.ownership.ended_elsewhere = placement.ended
        self.wake()

    def polled(self, lease: LeaseState, sent_at: float, now: float) -> None:
        """Take note of the daemon's reply. This is all the work that an idle service needs."""
        ownership = self.ownership
        was_overdue = now >= ownership.stop_at
        has_news = ownership.polled(lease, sent_at, now)
        self._has_reply_since_stop = True
        can_report_late_stop = self._overdue_s and lease.quorate
        if has_news or was_overdue or can_report_late_stop:
            self.wake()
        elif ownership.has_deadline:
            self._pass_deadline()
            self.due_at = min(self._timer.next_at, ownership.stop_at)

    # Queries

    @property
    def workload(self) -> Workload:
        """The service's units and addresses on this host."""
        return self._copy.workload

    @property
    def state(self) -> State:
        """The service's state on this node, as of the last step."""
        return self._copy.state

    @property
    def stopped(self) -> bool:
        """Whether it is verified that no part of the service is active on this node."""
        return self.workload.condition is State.STOPPED

    @property
    def is_engaged(self) -> bool:
        """Whether this node has claimed the service or has seen a part of it, so that a step must not be put off."""
        ownership = self.ownership
        has_duty = ownership.claims or ownership.has_deadline or self._overdue_s or self.signal
        return bool(has_duty) or self.workload.condition not in _UNSEEN or self.state not in _UNSEEN

    def is_bystander(self, lease: LeaseState) -> bool:
        """Return whether this node knows no part of the service here, and no cause to claim it or to fence for it."""
        if self.is_engaged:
            return False
        held = self._held_record
        if held is None:
            return not (self.definition.started and self.stopped)
        is_blocked = State.BLOCKED in (held.state, self.placement.signalled_state)
        is_present = lease.present is None or held.owner.instance in lease.present
        return is_present and held.owner.nodeid != self._me.nodeid and not is_blocked

    @property
    def _is_owner(self) -> bool:
        return bool(self.ownership.token)

    @property
    def _own_record(self) -> OwnerRecord:
        stored = self.ownership.record
        assert stored is not None
        assert stored.owner.nodeid == self._me.nodeid
        return stored

    @property
    def _held_record(self) -> OwnerRecord | None:
        """The owner record if it names an owner, on whichever node."""
        stored = self.ownership.record
        return stored if stored is not None and stored.owner.instance else None

    @property
    def _migration(self) -> Migration:
        return self._departure.migration if self._departure.migration.source else self._arrival.migration

    def _is_other_node(self, nodeid: NodeId) -> bool:
        return nodeid not in (0, self._me.nodeid)

    def _left_running(self, now: float) -> bool:
        """Return whether the owner record names this host, and was written during maintenance."""
        return self.ownership.may_inherit(now) and self._own_record.terms.mode == FROZEN

    def may_adopt(self, now: float) -> bool:
        """Return whether what is active here was under no deadline, so that it need not be stopped first."""
        holds_reservation = self._is_reserved and self.ownership.may_inherit(now)
        return holds_reservation or self._left_running(now)

    def _in_maintenance(self, situation: Situation) -> bool:
        is_between_nodes = self._must_continue or self._departure.delays_maintenance
        return (situation.maintenance or self.definition.maintenance) and not is_between_nodes

    @property
    def _must_continue(self) -> bool:
        """Whether a migration has left guests here that must be started before anything else is decided (MIG-5)."""
        return self._departure.runs_on or self._arrival.is_urgent

    def is_managed(self, situation: Situation, now: float) -> bool:
        """Return whether this host owns the service, and has not frozen it."""
        is_frozen = self._in_maintenance(situation) and self._left_running(now) and not self.ownership.has_deadline
        return self.ownership.may_inherit(now) and not is_frozen

    def has_yet_to_stop(self, situation: Situation) -> bool:
        """Return whether a runner that is leaving still has work here. A blocked or frozen service gives it none."""
        if self.state is State.STOPPING or self._arrival.holds_memory:
            return True
        is_active = self.state in SUPERVISED or self.state is State.HALTED
        return is_active and not self._in_maintenance(situation)

    def _is_outdated(self) -> bool:
        return not same_resources(self.workload.resources, self.definition.resources)

    def _must_restart(self) -> bool:
        return self.definition.restart > self._restarted and self.state in SUPERVISED | FOREIGN

    def _awaits_others(self) -> bool:
        return bool(self.placement.awaited) and self.state in (State.ASSIGNED, State.HALTED)

    def _is_stopped_elsewhere(self) -> bool:
        # Implements rules OWN-12 and OWN-33. A restart in place adds no copy to those that there may be.
        is_in_doubt = self.placement.unobserved and not self._copy.has_started
        return self._examination.complete and not self.placement.strays and not is_in_doubt

    def _doubt(self) -> Caveat | None:
        """Return a warning if this host may have a copy, although the runner has neither started nor seen one."""
        seen = self.workload.observation
        if not (self.stopped and seen.suggests_copy):
            return None
        return Caveat(f"{UNOBSERVED}:{self._me.nodeid}", f"a copy cannot be ruled out, because {seen.evidence}")

    def _is_unobserved(self) -> bool:
        doubt = self._doubt()
        return doubt is not None and doubt.id not in self.definition.acknowledged

    def _may_give_up(self) -> bool:
        """Return whether the service is absent here, or other nodes know that it may not be (OWN-33)."""
        return not self._is_unobserved() or self._me.nodeid in (*self.placement.unobserved, *self.placement.strays)

    def _problem(self) -> str:
        """Return why this node cannot run the service, or "" if it can."""
        if self.workload.condition is State.BLOCKED:
            return f"the service did not stop: {self.workload.detail}"
        return self._incidents.problem or self.workload.observation.veto

    def _is_blocked(self) -> bool:
        """Return whether parts of the service are still active after a failed attempt to stop it.

        The attempt may have been made before totemd-services last restarted.
        """
        if self.state is State.BLOCKED:
            return True
        stored = self.ownership.record
        was_blocked = stored is not None and stored.state == State.BLOCKED
        has_remains = self.state in FOREIGN or self.state is State.STOPPING
        return was_blocked and has_remains

    def _risks(self) -> Risks:
        risks = risks_on(self._me.nodeid, self.definition, self.workload.units, self.placement.fenceable)
        stored = self.ownership.record
        # OWN-28: a disk that has left the definition is still mounted until the former units have stopped.
        if stored is not None and stored.unfenced_disk and self._is_outdated():
            return replace(risks, unfenced_disk=True)
        return risks

    def _terms(self, situation: Situation) -> Terms:
        """Return the terms that this node can promise now."""
        configured = self.definition.terms
        grace_s = max(configured.grace_s, situation.grace_s)
        if self._in_maintenance(situation):
            return Terms(grace_s, configured.stop_s, mode=FROZEN)
        # OWN-6: after a failed stop, only the watchdog or an administrator can tell that the service is gone.
        if self._is_blocked() and not self.ownership.watchdog_s:
            return Terms(grace_s, configured.stop_s, mode=MANUAL)
        may_outlast_wait = situation.lease.overlap or self._risks().forbid_timed_takeover or self._is_reserved
        mode = MANUAL if may_outlast_wait else AUTOMATIC
        return Terms(grace_s, configured.stop_s, configured.watchdog_s, mode)

    # The watchdog (OWN-4)

    @property
    def is_fenced(self) -> bool:
        """Whether other nodes rely on this host's watchdog for the service, or may be about to."""
        return bool(self.ownership.watchdog_s or self.definition.terms.watchdog_s)

    def watchdog_s(self, situation: Situation) -> int:
        """Return the watchdog timeout that the service currently requires, or 0 if it needs no watchdog."""
        promised_s = self.ownership.watchdog_s
        if not self._is_owner or promised_s == self.definition.terms.watchdog_s:
            return promised_s
        # While the terms change, both the old and the new ones must hold.
        wanted_s = self._terms(situation).watchdog_s
        if promised_s and wanted_s:
            return min(promised_s, wanted_s)
        return promised_s or wanted_s

    def _is_watchdog_ready(self, situation: Situation) -> bool:
        """Return True if the watchdog is armed as the service requires, or if the service needs no watchdog."""
        needed_s = self.watchdog_s(situation)
        return not needed_s or 0 < situation.watchdog_s <= needed_s

    def needs_reset(self, now: float) -> bool:
        """Return whether to let the watchdog reset this host, because the service should have stopped but has not."""
        # OWN-30: the reset for a failed stop waits until the cluster will remember it. The deadline never waits.
        blame = self._standing_blame()
        is_accounted_for = self._is_stop_forced or (blame is not None and not (blame.is_final or blame.suspends))
        has_failed = self.workload.condition is State.BLOCKED and is_accounted_for
        overdue = now >= self.ownership.stop_at or has_failed
        return bool(self.ownership.watchdog_s) and overdue and not self.stopped

    # The blame for a lost host (OWN-30)

    def _standing_blame(self) -> Blame | None:
        return standing_blame(self.ownership.record, self.definition, self.placement.ended)

    def _may_cost_host(self) -> bool:
        return bool(self.ownership.watchdog_s or self.placement.may_fence(self._me.nodeid))

    def _has_run(self) -> bool:
        return has_run(self.ownership.record, setup_of(self.workload))

    def partner(self) -> Partner:
        """Return what decides whether a stalled disk leads to a failover, or to the drop of a standby."""
        blame = self._standing_blame()
        # Nothing can be unmounted from a stalled disk, so without fencing a stop would only block the service.
        would_be_fenced = self._may_cost_host() and self._has_run() and not (blame and blame.is_final)
        has_successor = self.placement.gains_without(self._me.nodeid) and not self._is_pinned()
        reports = (fitness for nodeid, fitness in self.placement.fitness.items() if nodeid != self._me.nodeid)
        ids = (warning.id.partition(":") for fitness in reports for warning in fitness.warnings)
        stalled = frozenset(resource for kind, _, resource in ids if kind == STALLED_STANDBY)
        return Partner(would_be_fenced and has_successor, stalled)

    def _own_blame(self) -> Blame:
        """Return the blame for a record that this process writes as the owner."""
        stored = self.ownership.record
        if stored is None:
            return Blame()
        is_host_lost = stored.boot_id != self._boot_id or stored.owner.nodeid != self._me.nodeid
        kept = kept_by_owner(self._standing_blame(), self.state, is_host_lost=is_host_lost)
        is_to_blame = self._is_blocked() and self._may_cost_host() and not self._is_stop_forced
        if is_to_blame and not kept.nodeid:
            cause = self.workload.detail[:REASON_LENGTH_MAX]
            return new_blame(stored, self.definition, cause, suspends=not self._has_run())
        return kept

    def _suspension(self) -> Stop | None:
        """Return why this node must not start the service, if it is suspended or will be once its owner is lost."""
        blame = self._own_blame()
        if not (blame.is_final and blame.suspends):
            return None
        return Stop(Purpose.ADMINISTRATOR, why_suspended(self.name, blame, self._host.label))

    def _track_forced_stop(self, situation: Situation, *, is_overdue: bool) -> None:
        is_shutdown = situation.leaving is not None and situation.leaving.purpose is Purpose.SHUTDOWN
        if self.state is State.STOPPING:
            self._is_stop_forced |= is_overdue or is_shutdown
        elif self.state is not State.BLOCKED:
            self._is_stop_forced = False

    # The first half of a step: what has happened

    def review(self, situation: Situation, now: float) -> None:
        """Begin a step: account for what has happened, so that `fitness` is current."""
        self._timer.begin(now)
        self._observe_copy(situation)
        self._followed.update(self.workload.check_result)
        if situation.lease.quorate:
            self._report_late_stop(now)
        # Among many services, the other nodes get to this one no sooner than this node does.
        if self.state is not State.UNKNOWN:
            if situation.lease.quorate:
                self._warm_up.run_if(situation.lease.quorate)
            self._examination.step(self.definition, self.ownership.record, self.placement, situation.lease)
        self._review_waits(situation)
        self._review_incidents()
        self._review_arrival(situation)
        if self.stopped:
            self.ownership.stopped()
            if self._is_outdated():
                self._copy.replace_workload(self.definition)
                self.wake()

    def _observe_copy(self, situation: Situation) -> None:
        was_inactive = self.state in INACTIVE
        self._arrival.note_result()
        self._copy.observe(is_owner=self._is_owner)
        if not (self._is_owner or self.ownership.may_inherit(self._timer.now)):
            self._copy.end_stay()
            self._departure.end_stay()
            self._arrival.end_stay()
        if self._copy.has_refused_move:
            self._resignation = None
        elif self.state in INACTIVE and not was_inactive:
            self._account_for_stop()
        self._departure.review(situation, self.placement)

    def _review_arrival(self, situation: Situation) -> None:
        stored = None if self._departure.migration.source else self.ownership.record
        is_able = not (self.removed or self.placement.is_suspended or self._problem() or self._followed.problem)
        self._arrival.review(situation, self.placement, stored, is_able=is_able)

    def _account_for_stop(self) -> None:
        stored = self.ownership.record
        # A late stop does no harm if no other node can have taken over.
        is_kept_here = stored and stored.owner.nodeid == self._me.nodeid and not stored.terms.allows_takeover
        if not is_kept_here:
            self._overdue_s = max(self._overdue_s, self.workload.overdue_s)
        self._has_reply_since_stop = False
        self._is_reserved = False
        self._inherited_state = State.STARTING

    def _report_late_stop(self, now: float) -> None:
        """Say for how long another node may have run the service too. The history needs a daemon, hence the delay."""
        if not (self._overdue_s and self._has_reply_since_stop):
            return
        terms = self.definition.terms
        overlap_s = terms.grace_s + terms.stop_s + self._overdue_s - terms.takeover_s
        if overlap_s > 0:
            text = (
                f"the service stopped {self._overdue_s:.1f} s after its deadline, and may have run on two nodes "
                f"for up to {ceil(10 * overlap_s) / 10:.1f} s; check its data"
            )
            # The time is in the id, so that an acknowledgement does not hide the next one.
            self._incidents.warn(Caveat(f"{LATE_STOP}:{now:.0f}", text))
            self._host.note(self.name, "failed", text)
        self._overdue_s = 0.0

    def _review_waits(self, situation: Situation) -> None:
        """Time the waits after which an owner lets the service go."""
        operates = self._is_owner and not self._in_maintenance(situation)
        is_running = self.state is State.RUNNING
        self._failback.update(self.ownership.record, self.placement, is_owner=operates, is_running=is_running)
        self._shutdown.run_if(situation.leaving and situation.leaving.purpose is Purpose.SHUTDOWN)
        if not operates:
            self._resignation = None
        elif self._awaits_others() and self._timer.reached(self._copy.entered_at + AWAIT_S):
            self._resignation = Stop(Purpose.MOVE, f"the service had to wait for {self.placement.awaited[0]}")

    def _review_incidents(self) -> None:
        placement = self.placement
        if placement.awaited:
            self._is_excused = True
            self._incidents.forgive()
        if self.state is State.RUNNING:
            self._incidents.recovered()
        runs_elsewhere = placement.runs and self._is_other_node(placement.host)
        if self.state is State.RUNNING or runs_elsewhere:
            self._incidents.forget_failed_start()
        self._incidents.follow_mount(is_away=self.workload.lacks_mount)
        is_to_move = placement.target or placement.ban(self._me.nodeid) or placement.reason_to_move
        runs_in_place = self.state is State.RUNNING and not is_to_move
        if self.stopped or runs_in_place:
            self._incidents.forget_refusal()
        held = self._held_record
        self._incidents.expire(
            stopped=self.stopped,
            moved=held is not None and held.owner.nodeid != self._me.nodeid,
            can_move=any(map(self._is_other_node, placement.candidates)),
        )

    def fitness(self, situation: Situation, now: float) -> Fitness | None:
        """Report whether this node can run the service. Return None if the service has not been examined here yet."""
        workload = self.workload
        if workload.condition is State.UNKNOWN or self._is_outdated():
            return None
        is_accounted_for = self.stopped or self._is_owner
        # Others wait for a missing report, so a slower check on the preferred node does not cost it the service.
        is_pending = self._followed.is_pending or workload.observation.is_pending
        is_unobserved = self._is_unobserved()
        if is_pending and is_accounted_for and not is_unobserved:
            return None
        problem = situation.leaving.reason if situation.leaving else self._problem()
        warnings = [*workload.warnings, *self._incidents.warnings]
        if doubt := self._doubt():
            warnings.insert(0, doubt)
        power_fenced = self._me.nodeid in self.placement.fenceable and self._risks().needs_power_off
        if power_fenced and self._me.nodeid in self.placement.switchable:
            warnings = [warning for warning in warnings if not is_lifted_by_fencing(warning)]
        accepted = [warning for warning in warnings if warning.id in self.definition.acknowledged]
        unaccepted = [warning for warning in warnings if warning not in accepted]
        return Fitness(
            self.name,
            self.definition.revision,
            problem=problem or self._followed.problem,
            warning="; ".join(warning.text for warning in unaccepted),
            stray=is_unobserved or not (is_accounted_for or self.ownership.may_inherit(now)),
            failures=len(self._incidents.failures),
            last_failure=self._incidents.last_cause,
            # A report that is too large loses the last ones.
            warnings=(*unaccepted, *accepted),
            units=workload.units,
            exposure=workload.exposure,
            check_fails=bool(self._followed.failure) and not problem,
            power_fenced=power_fenced,
            observation=self._reported_observation(),
            unobserved=is_unobserved,
            has_receiver=workload.transfer.has_receiver,
        )

    def _reported_observation(self) -> Observation:
        """Add what only a start can show, such as a wrong path on the service's own disk (OWN-32)."""
        seen = self.workload.observation
        cause = self._incidents.failed_start
        if cause and not self._is_owner:
            return combine(seen, unlikely(f"the last start on this node failed: {cause}", Ability.UNKNOWN))
        return seen

    # The second half: what to do

    def step(self, situation: Situation, now: float) -> None:
        """Claim, start, stop or release the service, as the node's current situation requires. Follows `review`."""
        assert self._timer.now == now
        ownership = self.ownership
        self._pass_deadline()
        self._is_queued = False
        if now >= ownership.stop_at:
            self._begin_stop(_NO_QUORUM if self._is_owner else _UNASSIGNED)
        elif self._is_owner and not self._in_maintenance(situation):
            self._operate(situation, now)
        is_overdue = now >= ownership.stop_at
        assert not (is_overdue and self.state in SUPERVISED), "the service runs beyond its grace period"
        self._track_forced_stop(situation, is_overdue=is_overdue)
        if not (self._is_queued or self.workload.condition is State.STARTING):
            self._starts.leave(self.name)

        self._end_idle_tenure(situation, now)
        if self._is_owner:
            self._publish(situation, now)
        elif self.state is not State.UNKNOWN:
            self._contend(situation, now)
        self._take_turn(situation, now)
        self.signal = self._signal()

        for moment in ownership.moments():
            self._timer.reached(moment)
        if is_overdue:
            self._copy.kill_at(ownership.stopped_by - KILL_LEAD_S)
            self.due_at = self._timer.next_at
        else:
            self.due_at = min(self._timer.next_at, ownership.stop_at)

    def _start(self) -> None:
        assert self._own_record.owner == self._me
        assert self._timer.now < self.ownership.stop_at
        assert not self._is_outdated()
        assert not self._suspension(), "OWN-30: the service is suspended"
        # Guests that continue have not had a restart that was requested during their move.
        self._restarted = self._migration.request if self._must_continue else self.definition.restart
        self._is_reserved = False
        self._is_excused = False
        self._copy.start(self.ownership.token)
        self.wake()

    def _begin_stop(self, stop: Stop) -> None:
        if self._copy.begin_stop(stop):
            self.wake()

    def _release(self, stop: Stop, now: float) -> None:
        assert self.state in INACTIVE, "OWN-6: the stop is not verified"
        assert self.ownership.record is not None
        if not self._may_give_up():
            return
        is_own = self.ownership.record.owner == self._me
        blame = self._own_blame() if is_own else after_loss(self._standing_blame())
        migration = self._arrival.at_release(self._departure.migration)
        last = replace(self._failback.counted(self.ownership.record), blame=blame, migration=migration)
        self.ownership.release(
            stop.reason[:REASON_LENGTH_MAX], now, last, for_shutdown=stop.purpose is Purpose.SHUTDOWN
        )

    # As the owner

    def _operate(self, situation: Situation, now: float) -> None:
        """Manage a service that this node owns: start it, restart it or hand it over, as needed."""
        assert self._is_owner
        stop = self._reason_to_leave(situation)
        if stop and self.state in INACTIVE:
            self._release(stop, now)
            return
        if stop and self._is_put_off(stop, situation):
            return
        is_sound = not (self._incidents.problem or self._followed.failure or self._is_outdated())
        may_migrate = is_sound and not self._arrival.migration.is_under_way
        stop = self._departure.steer(stop, self._own_record, may_migrate=may_migrate)
        if stop := stop or self._reason_to_restart(situation):
            self._begin_stop(stop)
        elif self._may_start(situation):
            # An address costs nothing to start, nor does a copy that is adopted.
            adds_load = self.state is State.ASSIGNED and bool(self.definition.resources.units)
            self._is_queued = adds_load and not (self._migration.is_under_way or self._starts.admits(self.name, now))
            if not self._is_queued:
                self._start()

    def _reason_to_leave(self, situation: Situation) -> Stop | None:
        """Return a stop after which this node gives the service up."""
        if self._must_continue and not self._suspension():
            return None
        return self._departure.completed_stop or self._wish_to_leave(situation)

    def _wish_to_leave(self, situation: Situation) -> Stop | None:
        if self.removed or not self.definition.started:
            return _STOPPED_BY_ADMINISTRATOR
        if suspension := self._suspension():
            return suspension
        refuses_move = self._incidents.refuses_move and not self._incidents.problem
        is_pinned = self._is_pinned()
        if self._is_other_node(self.placement.target) and not (refuses_move or is_pinned):
            return Stop(Purpose.MOVE, reasons.MOVED)
        because = f"{self._host.label(self._me.nodeid)} released the service because"
        if situation.leaving:
            # Nothing can stay without a runner, and a shutdown cannot be refused.
            purpose = Purpose.SHUTDOWN if refuses_move else situation.leaving.purpose
            return Stop(purpose, f"{because} {situation.leaving.reason}")
        if refuses_move and self._followed.failure:
            # Nor can a guest stay where it may not start again.
            return Stop(Purpose.SHUTDOWN, f"{because} {self._followed.failure}")
        if refuses_move:
            return self._resignation
        # A running service stays where it is while, for example, a package upgrade replaces its unit file.
        problem = self._problem() if self.state in IDLE else self._incidents.problem
        ban = "" if is_pinned else self.placement.ban(self._me.nodeid)
        obstacle = ban or problem or self._followed.failure
        if obstacle:
            return Stop(Purpose.MOVE, f"{because} {obstacle}")
        return self._resignation or (None if is_pinned else self._failback.due)

    def _is_pinned(self) -> bool:
        """Return whether a move would only end the service, because no other node would take it (OWN-33)."""
        if self.placement.strays:
            return self.state in SUPERVISED
        return bool(self.placement.unobserved) and self._copy.has_started

    def _is_put_off(self, stop: Stop, situation: Situation) -> bool:
        """Return whether a shutdown waits for other hosts to follow, or for a service that needs this one."""
        if stop.purpose is not Purpose.SHUTDOWN or self._departure.is_active:
            return False
        dependents = self.placement.dependents
        is_costly_to_move = dependents or any(unit.is_stateful for unit in self.workload.units)
        if situation.lingers and is_costly_to_move and self.state is State.RUNNING:
            return True
        is_needed = self.state in SUPERVISED and not dependents.isdisjoint(situation.going)
        return is_needed and not self._shutdown.reached(DEPENDENTS_S)

    def _reason_to_restart(self, situation: Situation) -> Stop | None:
        """Return a stop after which the service stays here, unless this has counted one failure too many."""
        if self._is_outdated():
            return Stop(Purpose.ADMINISTRATOR, "its settings have changed")
        if self._must_restart() and not self._must_continue:
            return Stop(Purpose.RESTART, "an administrator restarted it")
        if self.state is State.FAILED and self.workload.is_excused and not self.workload.abandoned:
            return Stop(Purpose.RESTART, self.workload.detail)
        if self.state is State.FAILED:
            return self._fail(self.workload.detail, abandoned=self.workload.abandoned)
        is_to_run = self.state not in (State.STOPPING, State.BLOCKED) and not self._awaits_others()
        if situation.watchdog_error and is_to_run and not self._is_watchdog_ready(situation):
            return self._fail(situation.watchdog_error)
        return None

    def _fail(self, cause: str, *, abandoned: bool = False) -> Stop:
        """Account for a failure, and return the stop that follows it."""
        is_excused = self._is_excused and self.state is State.FAILED
        if abandoned:
            self._incidents.abandon(cause)
        elif not is_excused:
            has_units = bool(self.definition.resources.units)
            self._incidents.fail(cause, may_restart=has_units, is_start=has_units and not self._copy.has_come_up)
        self._host.note(self.name, "failed", cause)
        self.wake()
        purpose = Purpose.MOVE if self._incidents.problem else Purpose.RESTART
        return Stop(purpose, cause)

    def _may_start(self, situation: Situation) -> bool:
        if State.STARTING not in TRANSITIONS[self.state] or self._followed.problem:
            return False
        # OWN-14, OWN-22, OWN-28: the record must first tell other nodes not to take over.
        if self._risks().forbid_timed_takeover and self._own_record.terms.mode == AUTOMATIC:
            return False
        is_held_back = self.placement.awaited or situation.starts_nothing
        is_active_already = self.state in FOREIGN or self._incidents.refuses_move
        if is_held_back and not (is_active_already or self._must_continue):
            return False
        # The definition that led to the claim may have been outdated, so it is read again first.
        is_current = self.ownership.reread or self._departure.runs_on
        return is_current and self._is_stopped_elsewhere() and self._is_watchdog_ready(situation)

    # The owner record

    def _publish(self, situation: Situation, now: float) -> None:
        """Publish the state of a service that this node owns, by writing it to the shared files if necessary."""
        assert self._is_owner
        stored = self._own_record
        if self._failback.has_settled() and not self._incidents.refuses_move:
            # What brought it here, such as a drain, may be long over. The history keeps it.
            self._copy.placed_reason = reasons.SETTLED
        # OWN-7: the watchdog is armed before other nodes can rely on it.
        terms = self._terms(situation) if self._is_watchdog_ready(situation) else stored.terms
        request = stored.request if self._has_open_request() else self.definition.request
        state, reason = self._published()
        self.ownership.hold(self._record(terms, state, reason, request), now)

    def _has_open_request(self) -> bool:
        """Return whether the administrator has asked for a move or a restart that has yet to happen."""
        # The list of runners is up to one poll old, so a target that seems absent may just have connected.
        is_recent = self._requested_at is not None and not self._timer.reached(self._requested_at + RECENT_REQUEST_S)
        target = self.definition.target if is_recent else self.placement.target
        is_moving = self._is_other_node(target) and not self._incidents.refuses_move
        return is_moving or self._departure.is_active or self._must_restart()

    def _published(self) -> tuple[State, str]:
        """Return the state that the owner publishes, and its reason."""
        if self.state is State.BLOCKED:
            return State.BLOCKED, self.workload.detail
        if self._is_blocked():
            return State.BLOCKED, self._own_record.reason
        seen = self.workload.observation
        if seen.activity is Activity.UNKNOWN and self.state is not State.UNKNOWN:
            return State.UNKNOWN, seen.evidence
        if self._awaits_others():
            return State.WAITING, self.placement.why_waiting()
        if self.state in FOREIGN:
            return self._inherited_state, self._copy.placed_reason
        return self._progress()

    def _progress(self) -> tuple[State, str]:
        """Return the same for a service that this runner starts, runs or stops."""
        if remark := self._departure.remark:
            return State.RUNNING, remark
        match self.state:
            case State.RUNNING if self._followed.failure:
                return State.FAILED, self._followed.failure
            case State.RUNNING:
                return State.RUNNING, self._copy.placed_reason + self._failback.remark
            case State.PAUSED:
                return State.WAITING, self.workload.detail
            case State.FAILED:
                return State.FAILED, self.workload.detail
            case State.STOPPING:
                return State.STOPPING, self._copy.stop_reason
            case State.ASSIGNED if not self._examination.complete:
                return State.STARTING, "the other nodes have yet to look for their own copies of the service"
            case _:
                return State.STARTING, self._copy.why_starting()

    def _record(self, terms: Terms, state: State, reason: str, request: int) -> OwnerRecord:
        """Return a record that names this process as the owner."""
        assert state in PUBLISHED
        last = self.ownership.record or OwnerRecord(self._me, terms)
        last = self._failback.kept(last, request)
        # These fields say why the mode is manual.
        risks = self._risks() if terms.mode == MANUAL else Risks()
        returning = returning_units(self.definition, self.workload.units)
        if self.state is not State.RUNNING and last.pinned_to == self._me.nodeid:
            # The files that tell of the payload may be on a disk that is not mounted now.
            returning = tuple(dict.fromkeys((*last.pinned_by, *returning)))
        return replace(
            last.followed_by(self._me, terms, reason[:REASON_LENGTH_MAX]),
            state=state.value,
            request=request,
            examined=self.definition.revision if self._examination.complete else last.examined,
            boot_id=self._boot_id,
            blame=self._own_blame(),
            escapes=risks.escapes,
            may_return=risks.may_return,
            pinned_to=self._me.nodeid if returning else 0,
            pinned_by=returning,
            unfenced_disk=risks.unfenced_disk,
            power_fenced=risks.needs_power_off and not self.ownership.may_overlap,
            ran_on=self._me.nodeid if self.state is State.RUNNING else last.ran_on,
            ran_with=setup_of(self.workload) if self.state is State.RUNNING else last.ran_with,
            migration=self._migration,
            is_unproven=state is State.BLOCKED and not self._has_run(),
        )

    # Without a store (OWN-10)

    def _end_idle_tenure(self, situation: Situation, now: float) -> None:
        """Give up a stopped service that this process can neither start nor release."""
        ownership = self.ownership
        may_be_named = self._is_owner or ownership.unrecorded_since is not None
        is_idle = self.state in IDLE and not ownership.is_locked(now)
        could_move = situation.lease.quorate and not self._in_maintenance(situation)
        if not (is_idle and may_be_named and could_move):
            self._idle.reset()
            return
        self._idle.run_if(self._examination.complete and not (self._awaits_others() or self._is_queued))
        wants_release = self._is_owner and self._reason_to_leave(situation) is not None
        is_stuck = (ownership.write_failed or wants_release) and self._is_write_late()
        if not (is_stuck or self._idle.reached(IDLE_TENURE_S)):
            return
        self._idle.reset()
        if self.state is State.HALTED:
            reason = f"{self._host.label(self._me.nodeid)} could not start the service again"
            self._resignation = Stop(Purpose.MOVE, reason)
            self._begin_stop(self._resignation)
        elif self._may_give_up():
            ownership.end_tenure(now)

    def _is_write_late(self) -> bool:
        return self._timer.elapsed(self.ownership.unrecorded_since, SIGNAL_AFTER_S)

    def _signal(self) -> Signal | None:
        if not self._is_write_late():
            return None
        if self._is_owner:
            state, _ = self._published()
            return Signal(state=state.value)
        ended = self.ownership.ended_tenure
        return Signal(ended) if ended else None

    # As a contender

    def _contend(self, situation: Situation, now: float) -> None:
        """Stop what is active here, and deal with a record that a lost owner has left."""
        assert not self._is_owner
        if self.ownership.may_inherit(now):
            self._inherit(situation, now)
            return
        if not self._in_maintenance(situation):
            self._stop_copy(now)
            assert self.state not in SUPERVISED | FOREIGN, "only the owner may leave the service running"
        suspension = self._suspension()
        # No node will claim a stopped or suspended service, so the end of a lost owner is recorded here.
        is_unwanted = suspension or not self.definition.started
        if self._held_record and is_unwanted and self.state in INACTIVE and self.ownership.may_claim(now):
            self._release(suspension or _STOPPED_BY_ADMINISTRATOR, now)

    def _stop_copy(self, now: float) -> None:
        """Stop what is active here although this host does not own the service."""
        copy = self._copy
        # Until the nodes have examined a new service, it is normal to find its units running (OWN-12).
        is_unexpected = self.state is State.STRAY or was_examined(self.definition, self.ownership.record)
        if self.state in FOREIGN and is_unexpected:
            reason = self.workload.detail
            if not self.workload.observation.is_only_suspected:
                reason = f"the service was started outside the cluster's control ({reason})"
                warning = f"a copy had to be stopped, because {reason}"
                self._incidents.warn(Caveat(f"{STRAY_COPY}:{self.name}", warning))
            self._begin_stop(Stop(Purpose.DEADLINE, reason, kill_at=now + self.definition.terms.stop_s))
        elif self.state in FOREIGN:
            self._begin_stop(Stop(Purpose.ADMINISTRATOR, "from now on the cluster decides where the service runs"))
        elif copy.stop is None or copy.stop.purpose is Purpose.RESTART:
            self._begin_stop(_UNASSIGNED)
        if self._held_record and copy.stop and copy.stop.kill_at is not None:
            # Beside the owner's copy, a slow stop does more harm than a kill.
            copy.kill_at(copy.stop.kill_at)

    def _could_claim(self, situation: Situation, now: float) -> bool:
        """Return whether this node would claim the service if the plan chose it."""
        placement = self.placement
        # The planned node must not seem late because of an intent to fence.
        is_free = self._is_stopped_elsewhere() and self.ownership.may_claim(now) and not self.ownership.is_locked(now)
        if self._arrival.is_urgent:
            return is_free and self.state in INACTIVE and not self._suspension()
        is_wanted = self.definition.started and not self.removed and not self._suspension()
        is_held_back = self._in_maintenance(situation) or situation.starts_nothing or placement.awaited
        has_problem = self._problem() or self._followed.problem
        is_able = self.state in INACTIVE and not has_problem and self._me.nodeid in placement.candidates
        is_informed = not placement.unexamined(situation.lease.members) or self._warm_up.reached(WARM_UP_S)
        return (
            is_wanted and not is_held_back and is_able and is_informed and is_free and not self._awaits_former_owner()
        )

    def _awaits_former_owner(self) -> bool:
        """Return whether this is a cold start, and the node that had the service may yet return."""
        placement = self.placement
        former = placement.former_owner
        # A node that is still the recorded owner would keep the service, whatever the preference.
        is_outranked = not placement.owner and placement.preference(placement.chosen) < placement.preference(former)
        if self._has_met_former_owner or self.definition.follow or placement.ban(former) or is_outranked:
            return False
        return not self._timer.reached(self._cold_start.awaits_until(former))

    def _take_turn(self, situation: Situation, now: float) -> None:
        """Claim the service if it is free, and the plan has it on this node."""
        placement = self.placement
        is_contender = not (self._is_owner or self.ownership.may_inherit(now))
        # After this node's own release, the plan is outdated until the next read.
        if not (is_contender and self.ownership.reread and self._could_claim(situation, now)):
            self._turns.withdraw(self.name)
            return
        self._turns.offer(self.name, placement.chosen, is_planned=placement.is_unplaced)
        if placement.chosen == self._me.nodeid or self._arrival.is_urgent:
            self._claim(situation, now)

    def _claim(self, situation: Situation, now: float) -> None:
        assert self.state in INACTIVE
        reason = reasons.why_claimed(self._me.nodeid, self.ownership.record, self.placement, self._host.label)
        self._copy.placed_reason = reason
        # A second move that came too late for the source is still to be carried out.
        is_stopover = self._migration.is_under_way and self.definition.target != self._me.nodeid
        request = self._migration.request if is_stopover else self.definition.request
        claim = self._record(self._terms(situation), State.STARTING, reason, request)
        self.ownership.hold(claim, now)

    # With a record that names this host: a predecessor's, a reservation, or an unacknowledged one

    def _inherit(self, situation: Situation, now: float) -> None:
        """Take over a record that names this host. The write tells other nodes that it is alive and cleans up."""
        stored = self._own_record
        is_stopped = self.state in INACTIVE
        if stored.owner != self._me:
            self._succeed(stored)
        elif is_stopped and not self._in_maintenance(situation) and (stop := self._reason_to_leave(situation)):
            self._release(stop, now)
            return

        state = State.STARTING
        reason = self._copy.placed_reason
        if self._is_blocked():
            state, reason = self._published()
        elif stored.state == State.STOPPING and not is_stopped:
            state = State.STOPPING
            reason = stored.reason
        # Maintenance does not cancel a stop: what is left of the service may have an older fencing token.
        resumes_stop = state is not State.STARTING
        if self._left_running(now) and not resumes_stop:
            state = parse_published(stored.state)
            kept_token = stored.token or self.ownership.version
            self._inherited_state = State.STARTING if is_stopped else state
        else:
            kept_token = 0
            self._stop_inherited_copy()

        # What is still active was started under the stored terms.
        terms = self._terms(situation) if is_stopped else stored.terms
        claim = self._record(terms, state, reason, stored.request)
        self.ownership.hold(replace(claim, token=kept_token), now)

    def _succeed(self, stored: OwnerRecord) -> None:
        """Continue from a record that another process has written."""
        self._copy.placed_reason = reasons.why_inherited(stored, self._boot_id)
        self._restarted = stored.request
        is_reserved_here = stored.owner.instance == RESERVED and self.definition.adopt == self._me.nodeid
        if is_reserved_here and self.state is State.FOUND:
            self._copy.begin_adoption()
            self._is_reserved = True

    def _stop_inherited_copy(self) -> None:
        if self.state is not State.ADOPTING:
            reason = "the service was active, but this totemd-services process had not started it"
            self._begin_stop(Stop(Purpose.DEADLINE, reason))
        elif self._timer.reached(self._copy.entered_at + ADOPT_S):
            reason = f"the node could not record within {ADOPT_S:g} s that it adopts the service"
            self._begin_stop(Stop(Purpose.DEADLINE, reason))
