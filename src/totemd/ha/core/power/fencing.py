"""Decides when this node powers off another, and then frees that node's services (OWN-22 to OWN-25).

The node to power off is the target. Before it calls the target's fence agent, a runner writes its intent into one of
the target's owner records. That keeps the target from starting anything, and other runners from fencing meanwhile.
"""

from collections.abc import Callable, Mapping
from enum import Enum, auto
from functools import cache
from math import inf
from typing import Final

from totemd.documents import encode
from totemd.ha.core.lifecycle.service import Service
from totemd.ha.core.local.situation import Situation
from totemd.ha.core.model.paths import OWNERS
from totemd.ha.core.model.reports import DeviceReport
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.core.placing.suspension import after_loss, new_blame
from totemd.ha.core.ports import Host, Power
from totemd.ha.core.power.fence_devices import SAYS_OFF, DeviceTests
from totemd.ids import NodeId
from totemd.ownership.marks import NO_MARK, Mark
from totemd.ownership.rules import AUTOMATIC, RESERVED, RETRY_S, SETTLE_S, Contender, LeaseState, OwnerRecord
from totemd.ownership.states import State
from totemd.record import record, replace

START_S: Final = 60.0
"""The extra wait for a runner or a host that may be starting."""
TURN_S: Final = 1.0
"""The delay between successive nodes' attempts to fence."""
PAUSE_S: Final = 5.0
"""The time between two attempts on one node, in which it can take its services back."""
BACKOFF_S: Final = 120.0
"""The same after a failure against a node with a runner, whose other services cannot start during an attempt."""


class Cause(Enum):
    """Why an owner is to be fenced."""

    ABSENT = "it was down or unreachable"
    NO_RUNNER = "its totemd-services did not return"
    BLOCKED = "it could not stop the service"


class Stage(Enum):
    """The progress of an attempt. A successful one goes through ANNOUNCING, CALLING, CONFIRMING and RELEASING."""

    ANNOUNCING = auto()
    """The intent is being written and read back."""
    CALLING = auto()
    """The agent runs."""
    WITHDRAWING = auto()
    """The target has recovered, and the agent is being killed."""
    CONFIRMING = auto()
    """The agent has said "off", and the target has yet to leave the ring. With a wrong outlet, it would stay."""
    RELEASING = auto()
    """The target is off, and its owner records are being freed one by one."""
    SETTLING = auto()
    """The attempt has failed or was withdrawn, but the device may still act on it."""


_NEXT_STAGES: Final = {
    Stage.ANNOUNCING: (Stage.CALLING,),
    Stage.CALLING: (Stage.WITHDRAWING, Stage.CONFIRMING, Stage.SETTLING),
    Stage.WITHDRAWING: (Stage.CONFIRMING, Stage.SETTLING),
    Stage.CONFIRMING: (Stage.RELEASING, Stage.SETTLING),
    Stage.RELEASING: (),
    Stage.SETTLING: (),
}


class _Attempt:
    """This runner's attempt to power off a node."""

    def __init__(self, target: NodeId, service: str, cause: Cause, deadline: float) -> None:
        self.target = target
        self.service = service
        """The service whose owner record carries the intent."""
        self.cause = cause
        self.stage = Stage.ANNOUNCING
        self.deadline = deadline
        """When the stage ends at the latest. The first three stages share the device's timeout; RELEASING has none."""
        self.versions: dict[str, int] = {}
        """The versions of the target's owner records before the agent was called, by service."""
        self.kill_agent: Callable[[], None] = lambda: None
        """Ends the agent's call early. The call's result still arrives."""

    def enter(self, stage: Stage) -> None:
        assert stage in _NEXT_STAGES[self.stage], (self.stage, stage)
        self.stage = stage

    def settle(self, now: float) -> None:
        """Give up, but keep the intent for as long as the device can act."""
        self.enter(Stage.SETTLING)
        self.deadline = now + SETTLE_S


@record
class _Intent:
    """An intent that is in force."""

    service: str
    """The service whose owner record carries it."""
    version: int
    """That record's version, which orders the intents."""
    target: NodeId
    fencer: Contender


@record
class _Trouble:
    """A cause to fence the owner of a service. The wait for it starts again when any field changes."""

    service: str
    owner_instance: str
    tenure: int
    cause: Cause


@record
class _Turn:
    """The last attempt on a target, by any node. The defaults stand for no attempt."""

    seen_at: float = -inf
    """When its intent was last seen in force."""
    fencer: NodeId = 0


class Fencer:
    """One runner's part in fencing. It sets no timers, since each poll causes a step."""

    def __init__(
        self, me: Contender, host: Host, services: Mapping[str, Service], awake: Mapping[str, Service]
    ) -> None:
        self._me = me
        self._host = host
        self._services = services
        """The runner's services, which it keeps up to date."""
        self._awake = awake
        """Those of them that may have an intent, or a cause for one."""
        self._tests = DeviceTests(me.nodeid, host)
        self._snapshot = Snapshot({})
        """The shared files as last read."""
        self._lease = LeaseState()
        """The daemon's last reply."""
        self._attempt: _Attempt | None = None
        """The attempt under way. There is at most one."""
        self._is_writing = False
        """Whether a write of an owner record awaits its result."""
        self._read_at = -inf
        """When the read of `_snapshot` began."""
        self._written_at = -inf
        """When the last write ended, with any result."""
        self._retry_at = -inf
        """The end of the pause after a failed write."""
        self._met: set[NodeId] = set()
        """The nodes that have been members since this runner started."""
        self._troubled_since: dict[_Trouble, float] = {}
        """Since when each present trouble has lasted, with quorum and without an obstacle."""
        self._last_turns: dict[NodeId, _Turn] = {}
        """The last attempt on each target."""
        self._failures: dict[NodeId, str] = {}
        """Why this runner's last attempt on a target failed, for as long as there is cause to fence that target."""
        self._holdups: dict[NodeId, str] = {}
        """For each node that there is cause to fence: the obstacle, or else the last failure, if any."""

    def observe(self, snapshot: Snapshot, read_at: float) -> None:
        """Take note of the files, which the services have seen too."""
        self._snapshot = snapshot
        self._read_at = read_at
        self._tests.observe(snapshot)

    @property
    def reports(self) -> tuple[DeviceReport, ...]:
        """What this node publishes about the others' devices."""
        results = self._tests.results.values()
        return tuple(replace(result, holdup=self._holdups.get(result.nodeid, "")) for result in results)

    def is_target(self, now: float) -> bool:
        """Return whether this host may be powered off at any moment."""
        return any(intent.target == self._me.nodeid for intent in self._intents(now))

    def step(self, situation: Situation, now: float) -> None:
        """Test the devices, and begin or continue an attempt."""
        lease = situation.lease
        self._lease = lease
        self._met.update(lease.members)
        # An intent must still be removed after the last device has gone.
        uses_fencing = self._tests.results or self._attempt or self._last_turns
        if not uses_fencing:
            return

        intents = self._intents(now)
        for intent in intents:
            self._last_turns[intent.target] = _Turn(now, intent.fencer.nodeid)

        has_sole_quorum = bool(lease.term) and not lease.overlap
        knows_runners = lease.present is not None
        may_fence = has_sole_quorum and knows_runners and not situation.starts_nothing
        may_test = may_fence and bool(self._services) and not intents
        self._tests.step(self._snapshot, lease, now, may_begin=may_test)

        if not lease.quorate:
            self._troubled_since = {}
        due: dict[str, Cause] = {}
        if may_fence:
            due = self._review_owners(now)
        if self._may_decide(now):
            self._decide(intents, due, now)

    def _may_decide(self, now: float) -> bool:
        """Each decision needs a read that began after the last write."""
        has_read_back = not self._is_writing and self._read_at >= self._written_at
        return has_read_back and now >= self._retry_at

    def _decide(self, intents: list[_Intent], due: Mapping[str, Cause], now: float) -> None:
        if self._attempt:
            self._continue(self._attempt, due, now)
            return
        for intent in intents:
            if intent.fencer == self._me:
                self._remove_intent(intent.service)
                return
        if due and not intents:
            self._begin(due, now)

    # The owner records

    def _record(self, name: str) -> OwnerRecord:
        owner_record = self._services[name].ownership.record
        assert owner_record is not None
        return owner_record

    def _intents(self, now: float) -> list[_Intent]:
        """Return the intents in force, oldest first."""
        intents = []
        for name, service in self._awake.items():
            if service.ownership.is_locked(now):
                owner_record = self._record(name)
                intents.append(_Intent(name, service.ownership.version, owner_record.owner.nodeid, owner_record.fencer))
        intents.sort(key=lambda intent: (intent.version, intent.service))
        return intents

    def _owned_by(self, target: NodeId) -> dict[str, int]:
        """Return the services that a node owns, each with the version of its owner record."""
        versions = {}
        for name, service in self._services.items():
            owner_record = service.ownership.record
            if owner_record and owner_record.owner.instance and owner_record.owner.nodeid == target:
                versions[name] = service.ownership.version
        return versions

    def _write(self, name: str, new: OwnerRecord) -> None:
        """Replace an owner record by compare-and-swap."""

        def done(version: int, now: float) -> None:
            assert self._is_writing
            self._is_writing = False
            self._written_at = now
            if version:
                return
            self._retry_at = now + RETRY_S
            # An intent that is read back might be an earlier one, which expires sooner.
            if self._attempt and self._attempt.stage is Stage.ANNOUNCING:
                self._end_attempt()

        assert not self._is_writing
        self._is_writing = True
        previous = self._services[name].ownership.version
        self._host.write(f"{OWNERS}/{name}", encode(replace(new, previous=previous)), previous, done)

    # Whom to fence (OWN-23)

    def _review_owners(self, now: float) -> dict[str, Cause]:
        """Return the services whose owner may be fenced now, and note what holds up the others."""
        due = {}
        troubled_since = {}
        holdups = {}
        obstacle_of = cache(self._obstacle)
        for name, service in self._awake.items():
            cause = self._cause(service)
            if cause is None:
                continue
            owner_record = self._record(name)
            target = owner_record.owner.nodeid
            trouble = _Trouble(name, owner_record.owner.instance, owner_record.tenure, cause)
            if obstacle := obstacle_of(target):
                # The end of maintenance, say, must not power off a node that is just coming back.
                troubled_since[trouble] = now
                holdups[target] = obstacle
                continue
            troubled_since[trouble] = self._troubled_since.get(trouble, now)
            holdups[target] = self._failures.get(target, "")
            has_waited = now >= troubled_since[trouble] + self._wait_s(owner_record, cause)
            if has_waited and service.placement.gains_without(target):
                due[name] = cause
        self._troubled_since = troubled_since
        self._holdups = holdups
        for recovered in self._failures.keys() - holdups.keys():
            del self._failures[recovered]
        return due

    def _cause(self, service: Service) -> Cause | None:
        """Return why only fencing can free a service, if that is so and its owner has a device."""
        owner_record = service.ownership.record
        if owner_record is None:
            return None
        owner = owner_record.owner
        is_free = not owner.instance or service.placement.standing.released
        has_device = owner.nodeid in self._tests.results
        if is_free or not has_device or not service.placement.may_fence(owner.nodeid):
            return None
        if owner.instance in (self._lease.present or ()):
            state = service.placement.standing.signalled_state or owner_record.state
            will_reset_itself = bool(owner_record.terms.watchdog_s)
            if state == State.BLOCKED and not (will_reset_itself or service.placement.standing.spares_host):
                return Cause.BLOCKED
            return None
        if owner_record.terms.allows_takeover or owner.nodeid in self._lease.paused:
            return None
        if owner.nodeid not in self._lease.members:
            return Cause.ABSENT
        if owner.instance == RESERVED:
            # No runner has owned the service yet, so none is missing.
            return None
        return Cause.NO_RUNNER

    def _wait_s(self, owner_record: OwnerRecord, cause: Cause) -> float:
        """Return how long a cause must last before the owner is fenced."""
        wait_s = replace(owner_record.terms, mode=AUTOMATIC).takeover_s
        may_be_starting = cause is Cause.NO_RUNNER or owner_record.owner.nodeid not in self._met
        if may_be_starting:
            wait_s += START_S
        return wait_s

    def _obstacle(self, target: NodeId) -> str:
        """Return why a node must not be fenced, whatever the cause; or ""."""
        snapshot = self._snapshot
        definitions = [self._services[name].definition for name in self._owned_by(target)]
        if snapshot.policy.maintenance or any(definition.maintenance for definition in definitions):
            return "maintenance is on for a service of that node"
        if target in snapshot.reports and snapshot.reports[target].is_too_old:
            return "its totemd-services is too old for fencing"
        device_reports = snapshot.device_reports(target, self._lease.present or {})
        for report in (self._tests.results[target], *device_reports.values()):
            if report.lies:
                return report.problem or SAYS_OFF
        if target in self._lease.members:
            return self._member_obstacle(target)
        return ""

    def _member_obstacle(self, target: NodeId) -> str:
        lease = self._lease
        others_marks = dict(zip(lease.members, map(Mark, lease.marks or ()), strict=False))
        target_marks = others_marks.pop(target, NO_MARK)
        if Mark.GOING in target_marks:
            return "it is shutting down"
        others_get_witness = Mark.WITNESS_HELD not in target_marks and Mark.WITNESS_READY in others_marks.values()
        if target in lease.dispensable or others_get_witness:
            return ""
        return "the other nodes would lose quorum without it"

    def _has_runner(self, nodeid: NodeId) -> bool:
        return nodeid in (self._lease.present or {}).values()

    # An attempt (OWN-24, OWN-25)

    def _turn_at(self, target: NodeId) -> float:
        """Return when this node may try. The nodes take turns, since only some may reach the device."""
        last = self._last_turns.get(target, _Turn())
        fencers = {self._me.nodeid, *self._lease.members} - {target}
        # By node id, beginning after the node that tried last.
        order = sorted(fencers, key=lambda nodeid: (nodeid <= last.fencer, nodeid))
        backs_off = target in self._failures and self._has_runner(target)
        pause_s = BACKOFF_S if backs_off else PAUSE_S
        return last.seen_at + pause_s + TURN_S * order.index(self._me.nodeid)

    def _begin(self, due: Mapping[str, Cause], now: float) -> None:
        """Write an intent against the target for which this node's turn comes first, if it has come."""
        assert self._attempt is None
        turns = {name: self._turn_at(self._record(name).owner.nodeid) for name in due}
        name = min(turns, key=lambda name: (turns[name], name))
        if now < turns[name]:
            return
        owner_record = self._record(name)
        target = owner_record.owner.nodeid
        assert target != self._me.nodeid
        timeout_s = self._snapshot.fence_devices[target].timeout_s
        self._attempt = _Attempt(target, name, due[name], now + timeout_s)
        if due[name] is Cause.BLOCKED and owner_record.state != State.BLOCKED:
            # OWN-30: the owner could only signal its failed stop.
            blame = new_blame(owner_record, self._services[name].definition, suspends=False)
            owner_record = replace(owner_record, blame=blame)
        # The owner's first record has no token but its version, which this write changes.
        token = owner_record.token or self._services[name].ownership.version
        self._write(name, replace(owner_record, token=token, fencer=self._me, fencer_s=timeout_s))

    def _continue(self, attempt: _Attempt, due: Mapping[str, Cause], now: float) -> None:
        is_late = now >= attempt.deadline
        match attempt.stage:
            case Stage.ANNOUNCING:
                if self._has_oldest_intent(attempt, now) and attempt.service in due and not is_late:
                    self._call(attempt)
                else:
                    self._end_attempt()
            case Stage.CALLING if self._has_recovered(attempt):
                attempt.enter(Stage.WITHDRAWING)
                attempt.kill_agent()
            case Stage.CALLING | Stage.WITHDRAWING if is_late:
                self._fail(attempt, "the agent did not finish in time", now)
            case Stage.CONFIRMING if self._has_left(attempt.target):
                attempt.enter(Stage.RELEASING)
                label = self._host.label(attempt.target)
                self._host.note(attempt.service, "fenced", f"{label} is off; {attempt.cause.value}")
            case Stage.CONFIRMING if is_late:
                error = SAYS_OFF if self._lease.quorate else "the fencing node has lost quorum"
                self._fail(attempt, error, now)
            case Stage.RELEASING:
                self._release_next(attempt)
            case Stage.SETTLING if is_late:
                self._end_attempt()

    def _has_oldest_intent(self, attempt: _Attempt, now: float) -> bool:
        """Of runners that have announced at the same time, only the first may go on."""
        intents = self._intents(now)
        if not intents:
            return False
        oldest = intents[0]
        return oldest.service == attempt.service and oldest.fencer == self._me

    def _has_recovered(self, attempt: _Attempt) -> bool:
        """Return whether the ring shows that the cause has ended. This does not need the target's store."""
        if not self._has_runner(attempt.target):
            return False
        service = self._services.get(attempt.service)
        return service is None or self._cause(service) is None

    def _has_left(self, target: NodeId) -> bool:
        """Without quorum, it may be this node that is cut off, while the target still runs."""
        return self._lease.quorate and target not in self._lease.members

    def _call(self, attempt: _Attempt) -> None:
        def done(power: Power, error: str, now: float) -> None:
            if attempt.stage is Stage.SETTLING:
                # The attempt has timed out, so the target may have booted again since.
                return
            assert attempt is self._attempt
            if power is Power.OFF:
                attempt.enter(Stage.CONFIRMING)
                attempt.deadline = now + START_S
            elif attempt.stage is Stage.WITHDRAWING:
                attempt.settle(now)
            else:
                self._fail(attempt, error, now)

        assert self._lease.term, "only a node with quorum fences"
        attempt.enter(Stage.CALLING)
        owned = self._owned_by(attempt.target)
        attempt.versions = {name: version for name, version in owned.items() if not self._record(name).may_return}
        attempt.kill_agent = self._host.call_agent(attempt.target, "off", attempt.deadline, done)

    def _fail(self, attempt: _Attempt, error: str, now: float) -> None:
        is_first_failure = attempt.target not in self._failures
        if is_first_failure:
            label = self._host.label(attempt.target)
            self._host.note(attempt.service, "unfenced", f"the fencing of {label} fails because {error}")
        self._failures[attempt.target] = error
        self._tests.repeat(attempt.target)
        attempt.settle(now)

    def _release_next(self, attempt: _Attempt) -> None:
        """Free one of the target's services, or end the attempt if none is left."""
        assert attempt.stage is Stage.RELEASING
        # A newer version may come from the host's next boot.
        owned = self._owned_by(attempt.target)
        unchanged = [name for name, version in owned.items() if version == attempt.versions.get(name)]
        if not unchanged:
            self._end_attempt()
            return
        # The record with the intent goes last, so that no other node begins meanwhile.
        without_intent = (name for name in unchanged if name != attempt.service)
        name = next(without_intent, attempt.service)
        owner_record = self._record(name)
        nobody = replace(owner_record.owner, instance="")
        reason = f"{self._host.label(attempt.target)} was powered off, because {attempt.cause.value}"
        released = owner_record.followed_by(nobody, owner_record.terms, reason)
        self._write(name, replace(released, blame=after_loss(self._services[name].placement.standing.blame)))

    def _end_attempt(self) -> None:
        """Forget the attempt. If its intent remains, the next decision removes that."""
        assert self._attempt is not None
        assert self._attempt.stage in (Stage.ANNOUNCING, Stage.RELEASING, Stage.SETTLING), "the device may still act"
        self._attempt = None

    def _remove_intent(self, name: str) -> None:
        assert self._attempt is None
        self._write(name, replace(self._record(name), fencer=Contender(), fencer_s=0.0))
