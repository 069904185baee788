"""Decides when this node takes over, starts, restarts, stops and gives up a highly available service."""

from math import inf
from typing import Final

from totemd.ha.core.documents import encode
from totemd.ha.core.model import OWNERS, Definition, Fitness
from totemd.ha.core.ownership import (
    AUTOMATIC,
    FROZEN,
    MANUAL,
    Contender,
    Done,
    LeaseState,
    OwnerRecord,
    Ownership,
    Terms,
)
from totemd.ha.core.placement import Placement
from totemd.ha.core.ports import Condition, Host
from totemd.record import record, replace

FAILURES_MAX: Final = 2
"""A service leaves a node after this many recent failures there. So it is restarted once, and then moved."""
FAILURE_EXPIRY_S: Final = 600.0
LAST_RESORT_S: Final = 30.0
"""If no node can run a service, a node on which it has failed repeatedly tries again after this long."""
TURN_S: Final = 1.0
"""The delay between successive nodes' attempts to take over a service. Nodes try in order of preference."""
MOVE_TURNS: Final = 3
"""The extra head start that the target node of `totemctl service move` gets over other nodes, in units of TURN_S."""
WARM_UP_S: Final = 5.0
"""Maximum delay of a service's first start, while ring members have yet to report whether they can run it."""
FAILBACK_S: Final = 30.0
"""How long a more preferred node must be available before a service with failback returns to it."""
KILL_LEAD_S: Final = 0.1
"""A service that is still running is killed this many seconds before its stop deadline.

At the deadline itself, systemd would kill both the service and totemd-services.
"""
REASON_LENGTH_MAX: Final = 300

_STOPPED_BY_ADMINISTRATOR: Final = "an administrator stopped it"
_ACTIVE: Final = (Condition.STRAY, Condition.STARTING, Condition.RUNNING, Condition.FAILED)


@record
class Situation:
    """The node-wide state that applies to all highly available services, such as quorum and maintenance mode."""

    now: float
    lease: LeaseState
    maintenance: bool
    leaving: bool
    watchdog_s: int = 0
    """The watchdog's current timeout, or 0 if the watchdog was not fed in this iteration."""
    watchdog_error: str = ""


class Service:
    """The controller of one highly available service, which runs the service here while this node owns it."""

    def __init__(self, me: Contender, host: Host, name: str, definition: Definition, placement: Placement) -> None:
        self._me = me
        self._host = host
        self._name = name
        self.definition = definition
        self.placement = placement
        self.removed = False
        self.ownership = Ownership(me, self._write)
        self.workload = host.workload(name, definition.resources)
        self._noted = Condition.UNKNOWN
        self._stop_reason = ""
        self._placed_reason = ""
        self._failures: list[tuple[float, str]] = []
        self._request, self._requested_at = definition.request, -inf
        self._quorate_since = self._claimable_since = self._outranked_since = inf

    def _write(self, new: OwnerRecord, done: Done) -> None:
        # OWN-7: the write may shorten the deadline, and this process may hang right after it.
        self.workload.expire_at(self.ownership.stopped_by)
        self._host.write(f"{OWNERS}/{self._name}", encode(new), new.previous, done)

    # Queries

    @property
    def stopped(self) -> bool:
        """Whether it is verified that no part of the service is active on this node."""
        return self.workload.condition is Condition.STOPPED

    def left_running(self, now: float) -> bool:
        """Return whether the service's ownership record names this node and was written during maintenance mode.

        If so, a restarted totemd-services can resume control of the service without stopping it first.
        """
        found = self.ownership.record
        return found is not None and found.terms.mode == FROZEN and self.ownership.may_inherit(now)

    def watchdog_s(self, situation: Situation) -> int:
        """Return the watchdog timeout that the service currently requires, or 0 if it needs no watchdog."""
        wanted_s = self._terms(situation).watchdog_s if self.ownership.token else 0
        return min(filter(None, (wanted_s, self.ownership.watchdog_s)), default=0)

    def needs_reset(self, now: float) -> bool:
        """Return whether to let the watchdog reset this host, because the service should have stopped but has not."""
        # Implements rule OWN-4.
        overdue = now >= self.ownership.stop_at or self.workload.condition is Condition.BLOCKED
        return bool(self.ownership.watchdog_s) and overdue and not self.stopped

    def fitness(self, now: float) -> Fitness | None:
        """Report whether this node can run the service. Return None if the service has not been examined here yet."""
        workload = self.workload
        if workload.condition is Condition.UNKNOWN or workload.resources != self.definition.resources:
            return None
        stray = not (self.stopped or self.ownership.token or self.ownership.may_inherit(now))
        last = self._failures[-1][1] if self._failures else ""
        revision, failures = self.definition.revision, len(self._failures)
        return Fitness(self._name, revision, self._problem(), workload.warning, stray, failures, last)

    def _problem(self) -> str:
        if self.workload.condition is Condition.BLOCKED:
            return f"the service did not stop: {self.workload.detail}"
        if len(self._failures) >= FAILURES_MAX:
            return f"the service failed repeatedly: {self._failures[-1][1]}"
        return self.workload.problem

    def _is_blocked(self) -> bool:
        """Return whether parts of the service are still active after a failed attempt to stop it.

        The attempt may have been made before totemd-services last restarted.
        """
        found, condition = self.ownership.record, self.workload.condition
        inherited = found is not None and found.state == Condition.BLOCKED.value
        return condition is Condition.BLOCKED or (inherited and condition in (Condition.STRAY, Condition.STOPPING))

    def _terms(self, situation: Situation) -> Terms:
        terms = self.definition.terms
        # OWN-6: after a failed stop, only the watchdog or an administrator can tell that the service is gone.
        blocked = self._is_blocked() and not self.ownership.watchdog_s
        if situation.maintenance or blocked:
            return replace(terms, watchdog_s=0, mode=FROZEN if situation.maintenance else MANUAL)
        return replace(terms, mode=MANUAL if situation.lease.overlap else AUTOMATIC)

    # Decisions

    def step(self, situation: Situation) -> None:
        """Claim, start, stop or release the service, as the node's current situation requires."""
        now, ownership = situation.now, self.ownership
        self._note_condition()
        if self._request != self.definition.request:
            self._request, self._requested_at, self._failures = self.definition.request, now, []
        self._expire_failures(now)
        if self.stopped:
            ownership.stopped()
            if self.workload.resources != self.definition.resources:
                self.workload.close()
                self.workload = self._host.workload(self._name, self.definition.resources)
        self.workload.expire_at(ownership.stopped_by)
        if now >= ownership.stop_at:
            self._stop(
                "the service had to stop because its node could not confirm quorum within the grace period"
                if ownership.token
                else "the service is no longer assigned to this node"
            )
            if now >= ownership.stopped_by - KILL_LEAD_S and self.workload.condition is Condition.STOPPING:
                self.workload.kill()
        elif ownership.token and not situation.maintenance:
            self._operate(situation)
        if ownership.token:
            self._claimable_since = inf
            self._publish(situation)
        else:
            self._contend(situation)

    def _note_condition(self) -> None:
        before, condition = self._noted, self.workload.condition
        self._noted = condition
        if condition is before:
            return
        if condition is Condition.RUNNING:
            self._host.note(self._name, "started", self._placed_reason)
        elif condition is Condition.BLOCKED:
            self._host.note(self._name, "blocked", self.workload.detail)
        elif condition is Condition.STOPPED and before is not Condition.UNKNOWN:
            self._host.note(self._name, "stopped", self._stop_reason)

    def _expire_failures(self, now: float) -> None:
        self._failures = [one for one in self._failures if now < one[0] + FAILURE_EXPIRY_S]
        is_banned = len(self._failures) >= FAILURES_MAX
        if is_banned and not self.placement.candidates and now >= self._failures[-1][0] + LAST_RESORT_S:
            del self._failures[0]

    def _stop(self, reason: str) -> None:
        if self.workload.condition in _ACTIVE:
            self._stop_reason = reason
            self.workload.stop()

    def _fail(self, cause: str, now: float) -> None:
        self._failures.append((now, cause))
        self._host.note(self._name, "failed", cause)
        self._stop(cause)

    def _operate(self, situation: Situation) -> None:
        """Manage a service that this node owns: start it, restart it or hand it over, as needed."""
        workload, ownership = self.workload, self.ownership
        if reason := self._reason_to_leave(situation):
            self._stop(reason)
            if self.stopped:
                ownership.release(reason[:REASON_LENGTH_MAX], situation.now)
        elif workload.resources != self.definition.resources:
            self._stop("its settings have changed")
        elif workload.condition is Condition.FAILED:
            self._fail(workload.detail, situation.now)
        elif situation.watchdog_error and not self._is_watchdog_ready(situation):
            self._fail(situation.watchdog_error, situation.now)
        elif workload.condition in (Condition.STOPPED, Condition.STRAY):
            # The definition that led to the claim may have been outdated, so it is read again first.
            informed = ownership.reread and not self.placement.strays
            if informed and self._is_watchdog_ready(situation):
                workload.start(ownership.token)

    def _is_watchdog_ready(self, situation: Situation) -> bool:
        """Return True if the watchdog is armed as the service requires, or if the service needs no watchdog."""
        # Implements rule OWN-4.
        needed_s = self.watchdog_s(situation)
        return not needed_s or 0 < situation.watchdog_s <= needed_s

    def _reason_to_leave(self, situation: Situation) -> str:
        placement, nodeid = self.placement, self._me.nodeid
        if self.removed or not self.definition.started:
            return _STOPPED_BY_ADMINISTRATOR
        if placement.target not in (0, nodeid):
            return "an administrator moved it"
        # A running service stays where it is while, for example, a package upgrade replaces its unit file.
        problem = self._problem() if self.stopped or len(self._failures) >= FAILURES_MAX else ""
        if obstacle := "the node is shutting down" if situation.leaving else placement.ban(nodeid) or problem:
            return f"node {nodeid} released the service because {obstacle}"
        outranked = any(placement.preference(other) < placement.preference(nodeid) for other in placement.candidates)
        self._outranked_since = min(self._outranked_since, situation.now) if outranked else inf
        if self.definition.failback and situation.now >= self._outranked_since + FAILBACK_S:
            return "the service returned to a preferred node (failback)"
        return ""

    def _publish(self, situation: Situation) -> None:
        """Publish the state of a service that this node owns, by writing it to the shared files if necessary."""
        found, condition = self.ownership.record, self.workload.condition
        assert found is not None
        # OWN-7: the watchdog is armed before other nodes can rely on it.
        terms = self._terms(situation) if self._is_watchdog_ready(situation) else found.terms
        # The list of runners is up to one poll old, so a target that seems absent may just have connected.
        is_recent = situation.now < self._requested_at + TURN_S
        moving = (self.definition if is_recent else self.placement).target not in (0, self._me.nodeid)
        request = found.request if moving else self.definition.request
        state, reason = condition.value, self._placed_reason
        if condition in (Condition.FAILED, Condition.BLOCKED):
            reason = self.workload.detail
        elif condition is Condition.STRAY or self._is_blocked():
            state, reason = found.state, found.reason
        elif condition is Condition.STOPPING:
            reason = self._stop_reason
        elif condition is not Condition.RUNNING:
            state = Condition.STARTING.value
        wanted = OwnerRecord(self._me, terms, state=state, reason=reason[:REASON_LENGTH_MAX], request=request)
        self.ownership.hold(wanted, situation.now)

    def _contend(self, situation: Situation) -> None:
        """Handle a service that this process does not own.

        Stop any of its units and IP addresses that are active here, for example after a manual start. Claim the service
        if it is free and this node is next in order of preference.
        """
        now, ownership, found = situation.now, self.ownership, self.ownership.record
        self._outranked_since = inf
        if self.workload.condition is Condition.UNKNOWN:
            return
        adopting = self.left_running(now) and not self._is_blocked()
        inherits = ownership.may_inherit(now)
        if not adopting and (inherits or not situation.maintenance):
            self._stop("the service was started outside the cluster's control")
        if found is not None and inherits:
            # The write tells other nodes that this host is alive and cleans up, so they do not take over meanwhile.
            self._placed_reason = (
                self._placed_reason or "the service stayed assigned to its node across a restart of totemd-services"
            )
            token = (found.token or ownership.version) if adopting else 0
            state = found.state if adopting or self._is_blocked() else Condition.STARTING.value
            terms = self._terms(situation) if self.stopped else found.terms
            ownership.hold(replace(found, owner=self._me, terms=terms, token=token, state=state), now)
        elif not self.definition.started and found is not None and found.owner.instance:
            # No node will claim a stopped service, so the end of a lost owner is recorded here.
            self._claimable_since = inf
            if self.stopped and ownership.may_claim(now):
                ownership.release(_STOPPED_BY_ADMINISTRATOR, now)
        elif self._has_turn(situation):
            self._placed_reason = self._claim_reason()[:REASON_LENGTH_MAX]
            state, request = Condition.STARTING.value, self.definition.request
            terms = self._terms(situation)
            ownership.hold(OwnerRecord(self._me, terms, state=state, reason=self._placed_reason, request=request), now)

    def _has_turn(self, situation: Situation) -> bool:
        now, placement, lease = situation.now, self.placement, situation.lease
        if lease.quorate:
            self._quorate_since = min(self._quorate_since, now)
        wanted = self.definition.started and not (self.removed or situation.maintenance or situation.leaving)
        able = self.stopped and not self._problem() and self._me.nodeid in placement.candidates
        informed = placement.fitness.keys() >= set(lease.members) or now >= self._quorate_since + WARM_UP_S
        if not (wanted and able and informed and not placement.strays and self.ownership.may_claim(now)):
            self._claimable_since = inf
            return False
        self._claimable_since = min(self._claimable_since, now)
        turn = placement.candidates.index(self._me.nodeid)
        return now >= self._claimable_since + TURN_S * (turn + MOVE_TURNS if turn and placement.target else turn)

    def _claim_reason(self) -> str:
        found = self.ownership.record
        if self.placement.target == self._me.nodeid:
            return "an administrator moved it"
        if self._me.nodeid in self.definition.prefer:
            reason = "the service went to the first available node in its preference list"
        else:
            reason = "the service went to the first eligible node that claimed it"
        if found is not None and found.owner.instance:
            return f"node {found.owner.nodeid} was lost, and {reason}"
        if found is not None and found.reason and found.request == self.definition.request:
            return found.reason
        return reason
