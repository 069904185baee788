"""The logic of totemd-services: runs a node's highly available services, reports on them and feeds the watchdog."""

from collections.abc import Mapping
from math import inf
from typing import Final

from totemd.ha.core.documents import encode
from totemd.ha.core.model import DEFINITIONS, NODES, OWNERS, POLICY, NodeReport, Snapshot
from totemd.ha.core.ownership import POLL_MAX_S, RETRY_S, Contender, LeaseState
from totemd.ha.core.placement import Placement
from totemd.ha.core.ports import Host
from totemd.ha.core.service import KILL_LEAD_S, Service, Situation
from totemd.ids import NodeId
from totemd.record import replace

WITHDRAW_AFTER_S: Final = 5.0
"""How long totemd-services keeps trying to tell the cluster that it has stopped its services.

After that it disconnects from the daemon, so that other nodes take the services over.
"""
INVALID_REPORT_S: Final = 10.0
"""The delay before this node rewrites its service status file, if the file was found to be invalid.

That happens, for example, if the file's directory has unsafe permissions.
"""


class Runner:
    """The state machine that manages a node's highly available services. It does no IO and reads no clock.

    The caller must call `step`:

    - after calling `observe`, `polled` or `leave`;
    - when a write of a shared file finishes, or a service's state changes;
    - at the time that the previous `step` returned.
    """

    def __init__(self, me: Contender, host: Host) -> None:
        self._me = me
        self._host = host
        self.services: dict[str, Service] = {}
        self._snapshot: Snapshot | None = None
        self._lease = LeaseState()
        self._present: Mapping[str, NodeId] = {}
        self._leaving = False
        self._report_at = -inf
        self._unreleased_since = inf
        self._owns_watchdog = False
        self._watchdog_s = 0

    def observe(self, snapshot: Snapshot, read_at: float, now: float) -> None:
        """Update the definitions, owners and placement of the highly available services from `snapshot`.

        The snapshot must come from a writable replica of the shared files, because a read-only replica may be outdated.
        `read_at` is the time at which the read began.
        """
        if POLICY in snapshot.invalid and self._snapshot is not None:
            snapshot.policy = self._snapshot.policy
        self._snapshot = snapshot
        for name, definition in snapshot.definitions.items():
            if name not in self.services:
                placement = Placement(snapshot, self._present, name, definition)
                self.services[name] = Service(self._me, self._host, name, definition, placement)
        for name, service in self.services.items():
            # After a faulty edit, a service keeps its last valid definition.
            service.definition = snapshot.definitions.get(name, service.definition)
            service.removed = f"{DEFINITIONS}/{name}" not in snapshot.versions
            version = snapshot.versions.get(f"{OWNERS}/{name}", 0)
            service.ownership.observe(snapshot.owners.get(name), version, service.definition.terms, read_at, now)
        self._place()

    def polled(self, lease: LeaseState, sent_at: float, now: float) -> None:
        """Pass totemd's reply to a quorum query on to each highly available service.

        `lease` is the reply, and `sent_at` is when the query was sent. If the connection to totemd is lost, pass an
        empty `LeaseState()`, which means no quorum.
        """
        self._lease = lease
        for service in self.services.values():
            service.ownership.polled(lease, sent_at, now)
        if lease.present is not None and lease.present != self._present:
            self._present = lease.present
            self._place()

    def _place(self) -> None:
        for name, service in self.services.items():
            assert self._snapshot is not None
            service.placement = Placement(self._snapshot, self._present, name, service.definition)

    def leave(self) -> None:
        """Begin a clean shutdown: hand all services over to other nodes, except during maintenance."""
        self._leaving = True

    @property
    def poll_s(self) -> float:
        """The interval at which to ask the daemon whether this node still has quorum."""
        return min((service.definition.terms.poll_s for service in self.services.values()), default=POLL_MAX_S)

    def owned(self, now: float) -> list[Service]:
        """Return the services that this node owns and manages. Those frozen by maintenance mode are unmanaged."""
        frozen = self._snapshot is not None and self._snapshot.policy.maintenance
        mine = [service for service in self.services.values() if service.ownership.may_inherit(now)]
        return [one for one in mine if not (frozen and one.left_running(now) and one.ownership.stop_at == inf)]

    def step(self, now: float) -> float:
        """Start or stop services, publish this node's state and feed the watchdog.

        Return the time at which `step` must be called again.
        """
        if self._snapshot is None:
            return now + self.poll_s
        situation = self._feed_watchdog(Situation(now, self._lease, self._snapshot.policy.maintenance, self._leaving))
        # The report goes first, so that other nodes do not wait for this one to claim a service that it gives up.
        self._report(self._snapshot, now)
        deadlines = [now + self.poll_s]
        for name, service in list(self.services.items()):
            service.step(situation)
            ownership = service.ownership
            deadlines += ownership.stop_at, ownership.stopped_by - KILL_LEAD_S
            if service.removed and service.stopped and not ownership.may_inherit(now):
                service.workload.close()
                del self.services[name]
        self._withdraw_if_release_stuck(now)
        return min(deadline for deadline in deadlines if deadline > now)

    def _feed_watchdog(self, situation: Situation) -> Situation:
        services, now = self.services.values(), situation.now
        # OWN-4: an earlier runner may have left the watchdog running, and opening the device would feed it.
        self._owns_watchdog = self._owns_watchdog or all(
            service.stopped or (service.ownership.token and service.left_running(now))
            for service in services
            if service.definition.terms.watchdog_s or ((found := service.ownership.record) and found.terms.watchdog_s)
        )
        if not self._owns_watchdog or any(service.needs_reset(now) for service in services):
            return situation
        timeout_s = min(filter(None, (service.watchdog_s(situation) for service in services)), default=0)
        error = self._host.feed_watchdog(timeout_s)
        if not error:
            self._watchdog_s = timeout_s
        # If the device rejects a new timeout, the previous one still protects the services that it suffices for.
        is_fed = not error or (self._watchdog_s and not self._host.feed_watchdog(self._watchdog_s))
        return replace(situation, watchdog_s=self._watchdog_s if is_fed else 0, watchdog_error=error)

    def _report(self, snapshot: Snapshot, now: float) -> None:
        if now < self._report_at or not (self._lease.quorate and self.services):
            return
        services = tuple(filter(None, (service.fitness(now) for service in self.services.values())))
        report = NodeReport(self._me.instance, self._leaving, self._lease.overlap, services)
        path = f"{NODES}/{self._me.nodeid}"
        pause_s = INVALID_REPORT_S if path in snapshot.invalid else 0.0

        def done(version: int, now: float) -> None:
            self._report_at = now + (pause_s if version else RETRY_S)
            if version and self._snapshot is not None:
                self._snapshot.reports[self._me.nodeid] = report

        if report != snapshot.reports.get(self._me.nodeid):
            self._report_at = inf
            self._host.write(path, encode(report), None, done)

    def _withdraw_if_release_stuck(self, now: float) -> None:
        """Disconnect briefly from totemd if this node has stopped all its services but remains their owner.

        Giving up ownership needs a write to the shared files, which can fail, for example if totemd-files is down.
        Disconnecting lets other nodes take the services over without that write.
        """
        owned = self.owned(now)
        useless = owned and all(service.stopped for service in owned) and self._lease.quorate
        self._unreleased_since = min(self._unreleased_since, now) if useless else inf
        if now >= self._unreleased_since + WITHDRAW_AFTER_S:
            self._unreleased_since = inf
            self._host.withdraw()
