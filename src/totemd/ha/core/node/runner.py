"""The logic of totemd-services: runs a node's highly available services, reports on them and feeds the watchdog."""

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from itertools import count
from math import inf
from typing import Final

from totemd.documents import InvalidDocument, encode
from totemd.ha.core.lifecycle.service import Service
from totemd.ha.core.local.migration_queue import MigrationQueue
from totemd.ha.core.local.situation import Process, Situation
from totemd.ha.core.local.starts import StartQueue
from totemd.ha.core.model.conditions import EVIDENCE_LENGTH_MAX, Condition
from totemd.ha.core.model.entries import with_findings
from totemd.ha.core.model.migrations import with_confirmed_names
from totemd.ha.core.model.observation import UNEXAMINED
from totemd.ha.core.model.paths import DEFINITIONS, OWNERS, POLICY
from totemd.ha.core.model.reports import Fitness
from totemd.ha.core.model.signals import Signal, Signals, as_entry, sendable
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.core.model.warning_kinds import INTERNAL_ERROR
from totemd.ha.core.node.daemon_restart import RESTART_GRACE_S, DaemonRestart
from totemd.ha.core.node.reporter import Reporter
from totemd.ha.core.node.shutdown import Phase, Shutdown
from totemd.ha.core.node.stake import stake_in
from totemd.ha.core.placing.eligibility import SHUTTING_DOWN
from totemd.ha.core.placing.layout import Destination
from totemd.ha.core.placing.placement import Placement
from totemd.ha.core.placing.plan import live_destination, plan
from totemd.ha.core.placing.turns import ColdStart, Turns
from totemd.ha.core.ports import Host, Purpose, Stop
from totemd.ha.core.power.fencing import Fencer
from totemd.ids import NodeId
from totemd.ownership.marks import STAKE_SHIFT
from totemd.ownership.rules import FROZEN, POLL_MAX_S, Contender, LeaseState
from totemd.record import replace
from totemd.wire.witness import Stake

CRASHES_MAX: Final = 3
"""After this many recent crashes of its runners, a node is unstable (OWN-52)."""
BYSTANDERS_PER_STEP: Final = 48
"""News that concerns all services is spread over several steps, so that it delays no poll and no deadline."""
NAMING_RETRY_S: Final = 5.0
BYSTANDER_PAUSE_S: Final = 1.0
"""The pause between those steps while services start. A start takes dozens of turns of the event loop."""


class Runner:
    """The state machine that manages a node's highly available services. It does no IO and reads no clock.

    The caller must call `step`:

    - after calling `observe`, `polled`, `workload_changed`, `expect_restart` or `leave`;
    - when a write of a shared file finishes;
    - at the time that the previous `step` returned.

    A step visits only the services for which something has changed, and a poll only those that are `awake`.
    An exception about one service ends only that visit (OWN-53).
    """

    def __init__(
        self,
        me: Contender,
        host: Host,
        boot_id: str = "",
        memory_mib: int = 0,
        *,
        is_virtual: bool = False,
        unstable_until: float = -inf,
    ) -> None:
        self._turns = Turns(me.nodeid)
        self._cold_start = ColdStart()
        self._starts = StartQueue()
        self._process = Process(
            me,
            boot_id,
            host,
            self._turns,
            self._cold_start,
            self._starts,
            count(1).__next__,
            self._rouse,
            MigrationQueue(self.workload_changed),
            self._destination,
            self._user_of,
            is_virtual,
            unstable_until,
        )
        self._host = host
        self._reporter = Reporter(me, host, memory_mib, is_virtual=is_virtual)
        self.services: dict[str, Service] = {}
        self.awake: dict[str, Service] = {}
        """All but the bystanders that wait for nothing. To these, a poll with the same reply means nothing."""
        self.stepped: list[str] = []
        """The services that the last step has visited. Nothing has changed for the others."""
        self._undefined: set[str] = set()
        """The services whose definition has caused an exception. Each read tries it again."""
        self._unpolled: list[Service] = []
        """Those that have woken since the last poll, and may have missed it."""
        self._poll_sent_at = self._polled_at = 0.0
        self._bystanders_at = -inf
        self._put_off: set[str] = set()
        """The bystanders that are due, but wait for that time."""
        self._fencer = Fencer(me, host, self.services, self.awake)
        self.poll_s = POLL_MAX_S
        """The interval at which to ask the daemon whether this node still has quorum."""
        self._snapshot: Snapshot | None = None
        self._lease = LeaseState()
        self._situation = Situation(self._lease)
        self._present: Mapping[str, NodeId] = {}
        self._planned_claims: Mapping[str, NodeId] = {}
        self._entries: tuple[bytes, ...] = ()
        self._announced = Signals({})
        self.shutdown = Shutdown(me.nodeid, host.label)
        self._restart: DaemonRestart | None = None
        self.feeds_until: float | None = None
        """Until when the watchdog may be fed if this process dies; None while it is still a predecessor's (OWN-4)."""
        self._owns_watchdog = False
        self._watchdog_s = 0
        self._naming_at: dict[str, float] = {}
        self._stake = Stake.NONE
        self._stakes: dict[str, Stake] = {}

    def _user_of(self, part: str) -> str:
        return self._snapshot.user_of(part) if self._snapshot else ""

    def _rouse(self, name: str) -> None:
        if name in self.services and name not in self.awake:
            self.awake[name] = self.services[name]
            self._unpolled.append(self.services[name])

    @contextmanager
    def _contained(self, name: str, now: float) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            self.note_bug(name, error, now)

    def note_bug(self, name: str, error: Exception, now: float) -> None:
        """Log an unexpected exception about a service, and show it in this node's report."""
        self._host.log_bug(name, error)
        evidence = f"totemd-services has met an internal error ({type(error).__name__})"[:EVIDENCE_LENGTH_MAX]
        remedy = "report it, with the traceback in `journalctl -u totemd-services` on that node"
        warning = Condition(INTERNAL_ERROR, name, evidence, remedy=remedy)
        service = self.services.get(name)
        if service is not None:
            service.note_bug(warning, now)
            try:
                self._reporter.update(name, service.fitness(self._situation, now))
                return
            except Exception as second:
                self._host.log_bug(name, second)
        definition = service.definition if service else self._snapshot and self._snapshot.definitions.get(name)
        if definition:
            is_stray = service is not None and service.may_be_stray(now)
            entry = Fitness(name, definition.revision, stray=is_stray)
            conditions = warning, *UNEXAMINED.conditions
            self._reporter.update(name, with_findings(entry, UNEXAMINED, conditions, definition.acknowledged))

    def observe(self, snapshot: Snapshot, read_at: float, now: float) -> None:
        """Update the definitions, owners and placement of the highly available services from `snapshot`.

        The snapshot must come from a writable replica of the shared files, because a read-only replica may be outdated.
        `read_at` is the time at which the read began.
        """
        if POLICY in snapshot.invalid and self._snapshot is not None:
            snapshot.policy = self._snapshot.policy
        before, self._snapshot = self._snapshot or snapshot, snapshot
        self._reporter.observe(snapshot, read_at)
        self._fencer.observe(snapshot, read_at)
        is_placed = False
        added = snapshot.definitions.keys() - self.services.keys()
        undefined, self._undefined = self._undefined, set()
        for name in undefined - snapshot.definitions.keys() - self.services.keys():
            self._reporter.update(name, None)
        for name in snapshot.definitions:
            if name in added:
                is_placed = True
                self._define(name, snapshot, now)
        affected = self._affected(before, snapshot)
        for name, service in self.services.items():
            is_changed = name in affected or name in undefined
            if (is_changed and name not in added) or _is_removed(snapshot, service) != service.removed:
                is_placed = True
                self._define(name, snapshot, now)
            version = snapshot.versions.get(f"{OWNERS}/{name}", 0)
            if service.ownership.observe(snapshot.owners.get(name), version, service.definition.terms, read_at, now):
                service.wake()
        self.poll_s = min((one.definition.terms.poll_s for one in self.services.values()), default=POLL_MAX_S)
        if is_placed or self._claims() != self._planned_claims:
            self._plan()
        self._name_confirmed(snapshot, now)

    def _name_confirmed(self, snapshot: Snapshot, now: float) -> None:
        """Write what release 0.6 has confirmed into the definitions. The revision stays, so nothing restarts."""
        for name, definition in snapshot.definitions.items():
            record = snapshot.owners.get(name)
            if record is None or not record.payloads:
                continue
            if definition.payloads and not (definition.started or record.owner.instance):
                # No owner drops them, and they would come back once the names are cleared.
                path = f"{OWNERS}/{name}"
                self._convert(path, encode(replace(record, payloads=(), previous=snapshot.versions[path])), now)
            elif named := with_confirmed_names(definition, record):
                with suppress(InvalidDocument):
                    named.validate()
                    snapshot.check_room(name, named)
                    self._convert(f"{DEFINITIONS}/{name}", encode(named), now)

    def _convert(self, path: str, data: bytes, now: float) -> None:
        assert self._snapshot is not None
        if now >= self._naming_at.get(path, -inf):
            self._naming_at[path] = now + NAMING_RETRY_S
            self._host.write(path, data, self._snapshot.versions[path], lambda *_: None)

    def _define(self, name: str, snapshot: Snapshot, now: float) -> None:
        """Create or update a service's controller."""
        self._undefined.add(name)
        with self._contained(name, now):
            service = self.services.get(name)
            # After a faulty edit, a service keeps its last valid definition.
            definition = snapshot.definitions.get(name) or self.services[name].definition
            placement = Placement(snapshot, self._present, name, definition, self._announced)
            if service is None:
                self.services[name] = self.awake[name] = Service(self._process, name, definition, placement)
            else:
                service.define(definition, now, removed=_is_removed(snapshot, service))
                service.place(placement)
            self._undefined.remove(name)

    def _claims(self) -> dict[str, NodeId]:
        return {name: self._process.me.nodeid for name, one in self.awake.items() if one.ownership.claims}

    def _placements(self) -> dict[str, Placement]:
        return {name: service.placement for name, service in self.services.items()}

    def _destination(self, name: str, target: NodeId) -> Destination | None:
        return live_destination(self._placements(), name, target)

    def _plan(self) -> None:
        self._planned_claims = self._claims()
        for name in plan(self._placements(), self._planned_claims, self._turns.passed_over, self._turns.claimable):
            self.services[name].wake()
        nodeid = self._process.me.nodeid
        # A new placement or record wakes its service.
        for name, service in self.awake.items():
            self._stakes[name] = stake_in(service.placement, service.ownership.record, nodeid)
        self._stake = max(self._stakes.values(), default=Stake.NONE)

    def _affected(self, old: Snapshot, new: Snapshot) -> Collection[str]:
        """Return the names of the services whose definition or placement may differ between two snapshots."""
        if (old.policy, old.fence_devices) != (
            new.policy,
            new.fence_devices,
        ) or old.reports.keys() != new.reports.keys():
            return self.services
        names = _differing(old.definitions, new.definitions) | _differing(old.owners, new.owners)
        successors = {name for name, service in self.services.items() if service.placement.predecessors}
        if successors and old.unexplained_owners != new.unexplained_owners:
            names |= successors
        for nodeid, report in new.reports.items():
            if report is not old.reports[nodeid]:
                if replace(report, services=(), edition=0) != replace(old.reports[nodeid], services=(), edition=0):
                    return self.services
                names |= _differing(old.fitness[nodeid], new.fitness[nodeid])
        return names

    def polled(self, lease: LeaseState, sent_at: float, now: float) -> None:
        """Pass totemd's reply to a quorum query on to each highly available service.

        `lease` is the reply, and `sent_at` is when the query was sent. If the connection to totemd is lost, pass an
        empty `LeaseState()`, which means no quorum.
        """
        if is_new := lease != self._lease:
            self._lease = lease
            self.awake.update(self.services)
        self._poll_sent_at = sent_at
        self._polled_at = now
        self._unpolled = []
        if self._restart:
            self._restart.polled(lease, now)
        for service in self.awake.values():
            self._pass_poll(service)
        if lease.present is not None and (lease.present, lease.entries) != (self._present, self._entries):
            self._note_runners(lease.present, lease.entries)
        if is_new:
            self.shutdown.polled(lease)

    def _pass_poll(self, service: Service) -> None:
        # This is all the work of an idle runner, so it does without the generator of `_contained`.
        try:
            service.polled(self._lease, self._poll_sent_at, self._polled_at)
        except Exception as error:
            self.note_bug(service.name, error, self._polled_at)

    def _note_runners(self, present: Mapping[str, NodeId], entries: tuple[bytes, ...]) -> None:
        are_same = present == self._present
        before = self._announced
        self._present = present
        self._entries = entries
        self._announced = Signals(present, entries)
        if self._snapshot is None:
            return
        are_same = are_same and before.cannot_report == self._announced.cannot_report
        for name, service in self.services.items():
            if not are_same or before.about(name) != self._announced.about(name):
                with self._contained(name, self._polled_at):
                    service.place(Placement(self._snapshot, present, name, service.definition, self._announced))
        self._plan()

    def workload_changed(self, name: str) -> None:
        """Take note that an attribute of the workload of service `name` has changed."""
        if name in self.services:
            self.services[name].wake()

    def leave(self, reason: str = SHUTTING_DOWN, purpose: Purpose = Purpose.MOVE) -> None:
        """Give up all services that are not in maintenance, until `shutdown.may_exit`.

        The purpose SHUTDOWN says that this node's daemon stops afterwards.
        """
        assert reason
        self.shutdown.leave(Stop(purpose, reason))

    def expect_restart(self, now: float) -> None:
        """Ask for terms under which this node's services outlast a restart of its daemon."""
        self._restart = DaemonRestart(self._lease, now)

    @property
    def ready_for_restart(self) -> bool:
        """Whether the terms that `expect_restart` has asked for are in force."""
        return all(service.ownership.grace_s >= RESTART_GRACE_S for service in self.services.values())

    def _signals(self) -> dict[str, Signal]:
        found = {name: service.signal for name, service in self.awake.items() if service.signal}
        for name, stray in self._reporter.signals.items():
            found[name] = replace(found.get(name, Signal()), stray=stray)
        return found

    def marks(self) -> int:
        """Return what this runner passes to its daemon with each poll."""
        return self.shutdown.marks.value | self._stake << STAKE_SHIFT

    def entry(self) -> bytes:
        """Return what this runner's entry in the member record should be now."""
        signals = sendable(self._signals(), self.services, self._polled_at)
        return as_entry(self._process.me.instance, signals, cannot_report=self.cannot_report)

    @property
    def cannot_report(self) -> bool:
        """Whether the store keeps refusing this node's report."""
        return bool(self.services) and self._reporter.is_refused

    def owned(self, now: float) -> list[Service]:
        """Return the services that this node owns and manages. Those frozen by maintenance mode are unmanaged."""
        return [service for service in self.services.values() if service.is_managed(self._situation, now)]

    def step(self, now: float) -> float:
        """Start or stop services, publish this node's state and feed the watchdog.

        Return the time at which `step` must be called again, which may be `now`.
        """
        shutdown = self.shutdown
        shutdown.begin(now)
        next_at = self._step_services(now)
        services = self.services.values() if shutdown.leaving else ()
        shutdown.finish(
            is_busy=any(one.has_yet_to_stop(self._situation) for one in services),
            owns=bool(services and self.owned(now)),
            mute=self._mute_owners(services),
            mirrors=any(map(self._mirrors, services)),
        )
        return min(next_at, shutdown.timer.next_at)

    def _mirrors(self, service: Service) -> bool:
        """Return whether the service has another owner, whose writes DRBD copies to this node."""
        held = service.ownership.record
        if held is None or held.owner.instance not in self._present:
            return False
        return held.owner.nodeid != self._process.me.nodeid and bool(service.workload.exposure.mirrors)

    def _mute_owners(self, services: Collection[Service]) -> dict[NodeId, float]:
        """Return how long to wait for owners that are absent: a stalled runner's services are still alive."""
        waits: list[tuple[NodeId, float]] = []
        for one in services:
            found = one.ownership.record
            if found is None or not found.owner.instance or found.terms.mode == FROZEN:
                continue
            if found.owner.instance not in self._present:
                waits.append((found.owner.nodeid, found.terms.grace_s + found.terms.stop_s))
        return dict(sorted(waits))

    def _step_services(self, now: float) -> float:
        if self._snapshot is None:
            return now + self.poll_s
        grace_s = self._restart.grace_s(now) if self._restart else 0.0
        situation = Situation(
            self._lease,
            self._snapshot.policy.maintenance,
            self.shutdown.leaving,
            grace_s,
            going=self.shutdown.stopping_nodes(),
            is_ending=self.shutdown.is_ending,
            going_hosts=self.shutdown.going_hosts,
            lingers=self.shutdown.lingers(),
            starts_nothing=self.shutdown.phase is not Phase.SERVING or self._fencer.is_target(now),
        )
        self._cold_start.step(self._lease, now)
        self._fencer.step(situation, now)
        self._reporter.update_devices(self._fencer.reports)
        situation = self._feed_watchdog(situation, now)
        if situation != self._situation:
            self._situation = situation
            for service in self.services.values():
                service.wake()
        self._repeat_poll()
        due = self._due(now)
        self.stepped = [service.name for service in due]
        # The report goes first, so that other nodes do not wait for this one to claim a service that it gives up.
        reviewed = [service for service in due if self._try_half_step(self._review_service, service, now)]
        if self._lease.quorate and (self.services or self._undefined):
            self._reporter.step(now, self._lease.overlap, leaving=bool(situation.leaving))
        for service in reviewed:
            self._try_half_step(self._step_service, service, now)
        if self._owns_watchdog:
            relying = (one.ownership for one in self.awake.values() if one.ownership.watchdog_s and not one.stopped)
            self.feeds_until = min((one.stop_at for one in relying), default=-inf)
        for name in self._starts.step(now):
            self.services[name].wake()
        needs_plan = self._turns.step(self._lease, now)
        if needs_plan or not self.services.keys() >= {service.name for service in due}:
            self._plan()
        # Each poll causes a step anyway, so the idle timer fires only if a reply is late.
        timers = [now + 2 * self.poll_s, self._turns.due_at, self._starts.due_at]
        timers += [service.due_at for name, service in self.awake.items() if name not in self._put_off]
        if self._put_off:
            timers.append(self._bystanders_at)
        return max(now, min(timers))

    def _try_half_step(self, half: Callable[[Service, float], None], service: Service, now: float) -> bool:
        with self._contained(service.name, now):
            half(service, now)
            return True
        service.put_off_step(now)
        return False

    def _review_service(self, service: Service, now: float) -> None:
        service.review(self._situation, now)
        self._reporter.update(service.name, service.fitness(self._situation, now))

    def _step_service(self, service: Service, now: float) -> None:
        service.step(self._situation, now)
        if service.removed and service.stopped and not service.ownership.may_inherit(now):
            self._starts.leave(service.name)
            self._reporter.update(service.name, None)
            self._stakes.pop(service.name, None)
            del self.services[service.name]
            del self.awake[service.name]
            service.close()
        elif service.due_at == inf and service.is_bystander(self._lease):
            del self.awake[service.name]

    def _repeat_poll(self) -> None:
        """Pass the last poll to the services that have slept through it. A claim's deadline counts from it."""
        while self._unpolled:
            self._pass_poll(self._unpolled.pop())

    def _due(self, now: float) -> list[Service]:
        due = []
        chosen = []
        others = []
        bystanders = []
        for service in self.awake.values():
            if now < service.due_at:
                continue
            if service.is_engaged:
                due.append(service)
            elif service.placement.chosen == self._process.me.nodeid:
                chosen.append(service)
            elif service.name in self._turns.claimable or not service.is_bystander(self._lease):
                others.append(service)
            else:
                bystanders.append(service)
        self._put_off = set()
        if self._starts.is_busy and len(bystanders) > BYSTANDERS_PER_STEP:
            if now < self._bystanders_at:
                self._put_off = {service.name for service in bystanders}
                bystanders = []
            else:
                self._bystanders_at = now + BYSTANDER_PAUSE_S
        admitted = (chosen + others + bystanders)[:BYSTANDERS_PER_STEP]
        if len(admitted) == BYSTANDERS_PER_STEP:
            # Those that are woken again and again must not keep out the rest.
            for service in admitted:
                self.awake[service.name] = self.awake.pop(service.name)
        return due + admitted

    def _feed_watchdog(self, situation: Situation, now: float) -> Situation:
        # OWN-4: an earlier runner may have left the watchdog running, and opening the device would feed it.
        if not self._owns_watchdog and self._undefined <= self.services.keys():
            self._owns_watchdog = all(
                one.ownership.token or not one.workload.is_recorded
                for one in self.services.values()
                if one.definition.terms.watchdog_s or ((found := one.ownership.record) and found.terms.watchdog_s)
            )
        fenced = [one for one in self.awake.values() if one.is_fenced]
        if not self._owns_watchdog or any(service.needs_reset(now) for service in fenced):
            return situation
        timeout_s = min(filter(None, (service.watchdog_s(situation) for service in fenced)), default=0)
        error = self._host.feed_watchdog(timeout_s)
        if not error:
            self._watchdog_s = timeout_s
        # If the device rejects a new timeout, the previous one still protects the services that it suffices for.
        is_fed = not error or (self._watchdog_s and not self._host.feed_watchdog(self._watchdog_s))
        return replace(situation, watchdog_s=self._watchdog_s if is_fed else 0, watchdog_error=error)


def _is_removed(snapshot: Snapshot, service: Service) -> bool:
    """The last valid definition stands in for an invalid one, but not against another service's valid one (OWN-38)."""
    if service.name in snapshot.definitions:
        return False
    if f"{DEFINITIONS}/{service.name}" not in snapshot.versions:
        return True
    return any(map(snapshot.user_of, service.definition.resources.exclusive))


def _differing(old: Mapping[str, object], new: Mapping[str, object]) -> set[str]:
    changed = {name for name, one in new.items() if one is not old.get(name) and one != old.get(name)}
    return changed | (old.keys() - new.keys())
