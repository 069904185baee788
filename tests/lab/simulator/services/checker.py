"""The simulator's checks of highly available services.

- A service never runs on two nodes at once.
- A new unit starts only after every host has its guard, or its risk was accepted.
- Each new owner of a service has a higher fencing token than the previous owner.
- A service is not stopped because of a fault on another host.
- A node is not fenced after it has released its services.
- A service whose stops fail costs at most one host.
- Hosts that shut down leave each other the time to stop their services.
- Each wait of a runner has a deadline, and ends there.
"""

from collections.abc import Mapping
from math import inf
from typing import Final

from simulator.health import CLOCK_RATES
from simulator.host import CLOCK_GRAIN_S
from simulator.schedules.timeouts import timeouts_of
from simulator.services.systemd import UNMANAGED
from simulator.simulation import Simulation
from simulator.trace import NETWORK
from totemd.ha.core.lifecycle.service import Service
from totemd.ids import NodeId
from totemd.ownership.rules import AUTOMATIC, FROZEN, OwnerRecord, Terms
from totemd.ownership.states import State

LATE_POLLS_MAX: Final = 25
"""Lateness is counted in a runner's polls, because one that hangs can end no wait."""
_OWNER_WAITS: Final = (State.ASSIGNED, State.HALTED, State.STARTING, State.PAUSED)


class WaitChecker:
    """Checks that one runner leaves no service in a waiting state without a deadline, or beyond it."""

    def __init__(self, sim: Simulation, nodeid: NodeId) -> None:
        self._sim = sim
        self._nodeid = nodeid
        self._late_polls: dict[str, int] = {}

    def polled(self, services: Mapping[str, Service], now: float, *, has_quorum: bool) -> None:
        """Look at the services as the runner's last step has left them. `now` is on the host's clock."""
        late = [name for name, service in services.items() if _is_late(service, now, has_quorum=has_quorum)]
        self._late_polls = {name: self._late_polls.get(name, 0) + 1 for name in late}
        for name, polls in self._late_polls.items():
            if polls == LATE_POLLS_MAX:
                service = services[name]
                deadline = (
                    f"after its deadline for {service.wait.awaited.name}" if service.wait else "without a deadline"
                )
                text = f"service {name} stays {service.state} on node {self._nodeid}, {deadline}"
                self._sim.violated("every wait ends", "OWN-39", text)


def _is_late(service: Service, now: float, *, has_quorum: bool) -> bool:
    if not has_quorum and service.state is not State.STOPPING:
        return False
    if service.wait is not None:
        return not now <= service.wait.until < inf
    stored = service.ownership.record
    is_managed = bool(service.ownership.token) and stored is not None and stored.terms.mode != FROZEN
    # Maintenance holds from the moment it is read, which may be long before the record can say so.
    is_managed = is_managed and service.ownership.unrecorded_since is None
    return service.state is State.STOPPING or (is_managed and service.state in _OWNER_WAITS)


class OwnerChecker:
    """Checks that a highly available service never runs on two simulated hosts at once.

    An overlap is tolerated if the simulation has broken an assumption of failover:

    - A host's clock runs too fast or too slow. Failover relies on the old host's timeout expiring before the new host
      has finished waiting.
    - The service has no watchdog, and the old host is unable to kill the service's processes.

    No runner can prevent a start by another supervisor. Beside such a copy, the owner may only restart in place.
    """

    def __init__(self, sim: Simulation) -> None:
        self._sim = sim
        self.steady_until = 0.0
        """The simulated time before which it counts as a violation if any highly available service stops."""
        self.clean_until = 0.0
        self.disks: set[NodeId] = set()
        """The nodes whose services must be fenced, so that a failed kill excuses nothing."""
        self._costs_until = 0.0
        self._lost_hosts = 0
        """The number of resets and power-offs since `limit_costs`."""
        self.starts = self.excused = 0
        self._active: set[tuple[str, NodeId]] = set()
        self._blocked: set[tuple[str, NodeId]] = set()
        """The (service, node) pairs for which the cluster has recorded that the service failed to stop."""
        self._presumed_dead: set[tuple[str, NodeId]] = set()
        """The (service, node) pairs that are still running although another node has begun to take over.

        These services use no watchdog, so the takeover assumes that the old node has killed their processes.
        """
        self._foreign: dict[tuple[str, NodeId], int] = {}
        """The copies that no runner has started, each with the service's newest fencing token at its start."""
        self.jammed_until = dict.fromkeys(sim.hosts, 0.0)
        self._newest: dict[str, tuple[int, NodeId]] = {}
        self._readings = dict.fromkeys(sim.hosts, (0.0, 0.0))
        self._clock_fault_at = dict.fromkeys(sim.hosts, -inf)
        """For each simulated host, the last time at which a faulty clock could have made its failover unsafe."""
        self._lease_s = timeouts_of(sim.schedule).lease_s + sim.schedule.longest_pause_s
        self.takeover_s = 0.0
        """The longest takeover delay of any service so far: the wait before it may start on another node."""

    def read_clocks(self) -> None:
        """Record which simulated hosts have a clock that runs too fast or too slow.

        Either can make a service run twice: a slow host stops the service too late, and a fast host takes it over too
        early.
        """
        now = self._sim.now
        for nodeid, host in self._sim.hosts.items():
            then, reading = self._readings[nodeid]
            self._readings[nodeid] = now, host.clock(now)
            if host.clock(now) - reading < CLOCK_RATES[0] * (now - then) - CLOCK_GRAIN_S:
                self._clock_fault_at[nodeid] = now
            elif host.clock(now) - reading > CLOCK_RATES[1] * (now - then) + CLOCK_GRAIN_S:
                self._clock_fault_at = dict.fromkeys(self._clock_fault_at, now)

    def _has_wrong_time(self, nodeid: NodeId) -> bool:
        return self._sim.now <= self._clock_fault_at[nodeid] + self._lease_s + self.takeover_s

    def submitted(self, name: str, old: OwnerRecord | None, new: OwnerRecord) -> None:
        """Record an attempt to replace the ownership record `old` of service `name` with `new`."""
        terms = new.terms
        self.takeover_s = max(self.takeover_s, Terms(terms.grace_s, terms.stop_s, terms.watchdog_s).takeover_s)
        if old is None or not old.owner.instance or old.owner.nodeid == new.owner.nodeid:
            return
        if old.terms.mode == AUTOMATIC and not old.terms.watchdog_s and old.owner.nodeid not in self.disks:
            self._presumed_dead |= {(name, old.owner.nodeid)} & (self._active - self._blocked)

    def acknowledged(self, name: str, new: OwnerRecord) -> None:
        """Note that the owner record `new`, which says which node owns service `name`, was written successfully."""
        if new.state == State.BLOCKED:
            self._blocked |= {(name, new.owner.nodeid)} & self._active

    def changed(self, nodeid: NodeId, name: str, token: int) -> None:
        """Check a start or stop of the highly available service `name` on node `nodeid`.

        For a start, `token` is the fencing token. The token must not be outdated, and no other node may be running the
        service. For a stop, `token` is 0. A stop is a violation during a period in which the test requires all services
        to keep running.
        """
        sim = self._sim
        if token == UNMANAGED:
            self._active.add((name, nodeid))
            self._foreign[name, nodeid], _ = self._newest.get(name, (0, 0))
            return
        self._foreign.pop((name, nodeid), None)
        text = f"service {name} {f'started with fencing token {token}' if token else 'stopped'} on node {nodeid}"
        if sim.trace is not None:
            sim.trace.line(sim.now, NETWORK, text)
        if token:
            self._check_start(nodeid, name, token, text)
            return
        for known in (self._active, self._blocked, self._presumed_dead):
            known.discard((name, nodeid))
        if sim.now < self.steady_until:
            sim.violated("bystanders stop no service", "OWN-2", f"{text}, which had no fault")

    def check_guards(self, nodeid: NodeId, name: str, safe: set[NodeId]) -> None:
        """Check a start that is about to happen. `safe` are the hosts with a guard or an accepted risk."""
        lacking = self._sim.hosts.keys() - safe
        if lacking and (name, nodeid) not in self._active:
            text = f"service {name} started on node {nodeid}, although nodes {sorted(lacking)} have no guard"
            self._sim.violated("guards come first", "OWN-45", text)

    def expect_no_foreign_copy(self) -> None:
        """Check that, in the end, no copy that another supervisor has started is left beside an owner's."""
        owned = {name for name, _ in self._active - self._foreign.keys()}
        for name, nodeid in self._foreign:
            if name in owned:
                self._sim.violated("one owner", "OWN-12", f"a copy of service {name} was left active on node {nodeid}")

    def forced(self, nodeid: NodeId, name: str) -> None:
        """Check a stop by a deadline, or by the loss of the host."""
        if self._sim.now < self.clean_until:
            self._sim.violated("a shutdown is clean", "OWN-19", f"service {name} was forced to stop on node {nodeid}")

    def limit_costs(self, seconds: float) -> None:
        """Begin a period whose only fault is a service that cannot stop."""
        self._costs_until = self._sim.now + seconds
        self._lost_hosts = 0

    def lost_host(self, nodeid: NodeId) -> None:
        """Check a reset by the watchdog, or a power-off."""
        self._lost_hosts += 1
        if self._sim.now < self._costs_until and self._lost_hosts > 1:
            self._sim.violated("a service costs one host", "OWN-30", f"node {nodeid} is the second to be lost")

    def fenced(self, caller: NodeId, target: NodeId, *, owns: bool) -> None:
        """Check that a device may power off `target` now."""
        sim, text = self._sim, f"node {caller} powered off node {target}"
        self.read_clocks()
        if sim.trace is not None:
            sim.trace.line(sim.now, NETWORK, text)
        if not (owns or self._has_wrong_time(caller)):
            sim.violated("only owners are fenced", "OWN-24", f"{text}, which had released its services")

    def _check_start(self, nodeid: NodeId, name: str, token: int, text: str) -> None:
        sim = self._sim
        self.read_clocks()
        self.starts += 1
        newest = self._newest[name] = max(self._newest.get(name, (0, 0)), (token, nodeid), key=lambda one: one[0])
        is_outdated = newest != (token, nodeid)
        others = [other for other in sim.hosts if other != nodeid and (name, other) in self._active]
        self._active.add((name, nodeid))
        if is_outdated and not self._has_wrong_time(nodeid):
            sim.violated("fencing tokens rise", "OWN-1", f"{text}, after token {newest[0]} on node {newest[1]}")
        for other in others:
            if self._foreign.get((name, other)) == token:
                continue
            unkillable = (name, other) in self._presumed_dead and sim.now < self.jammed_until[other]
            if unkillable or self._has_wrong_time(nodeid if is_outdated else other):
                self.excused += 1
            else:
                sim.violated("one owner", "OWN-5", f"{text} while it was active on node {other}")
