"""Records which simulated nodes were healthy at each time, as the ground truth for checking quorum decisions.

This module also records when a stall or a clock fault kept a node from giving up quorum in time. All of its data comes
from the simulator, never from a node's failure detector.
"""

from collections.abc import Mapping
from math import inf
from typing import Final

from simulator.history import Exemption, Health
from simulator.impairments import Impairments
from simulator.links import INTERFACE_MTU, Links
from simulator.network import LATE_MAX_S, Network
from simulator.schedules.schedule import PAUSE_VERBS, Action
from simulator.schedules.timeouts import timeouts_of
from simulator.simulation import Daemon, Simulation
from totemd.ids import NodeId

GRACE_TIMEOUTS: Final = 15
"""How long the simulator lets an injected fault delay message delivery on the nodes that it does not affect.

The value is a multiple of the failure timeout, the time after which an unreachable node is dropped from the ring.
"""

CLOCK_RATES: Final = (0.99, 1.01)
"""The range of clock speeds, relative to true time, within which a simulated node's clock counts as correct.

An isolated node relies on its clock to give up quorum before the other nodes form a quorate ring without it. The
simulator requires that only if the clock's speed is in this range.
"""

# A stalled daemon cannot run its timers, so the checkers allow it to give up quorum late. Shorter iterations are
# covered by the safety margin of the quorum lease.
LONG_TURN_S: Final = 0.002
"""The duration above which a simulated daemon's event loop iteration counts as a stall."""

_NO_ONSET: Final = frozenset({"start", "heal", "mend", "cure", "stay", "watch", "attack", "multicast", "unicast"})


class HealthLog:
    """A record of which simulated nodes were healthy when. It is updated after every fault and at regular intervals."""

    def __init__(
        self,
        sim: Simulation,
        lives: Mapping[NodeId, Daemon],
        networks: tuple[Network, ...],
        impairments: Impairments,
        links: Links | None,
    ) -> None:
        self._sim = sim
        self._lives = lives
        self._networks = networks
        self._impairments = impairments
        self._links = links
        self._timeouts = timeouts_of(sim.schedule)
        self.changes: list[Health] = []
        self.refusals: list[tuple[float, NodeId]] = []
        """The time and node of each multicast that a daemon has rejected."""
        self._exemptions: list[Exemption] = []
        self._stalled_since: dict[NodeId, float] = {}
        self._stopping_since: dict[NodeId, float] = {}
        self._clock_resumes_at: dict[NodeId, float] = {}
        self._drifting: dict[NodeId, tuple[float, bool]] = {}
        """For each node with a drifting clock: since when the clock has been wrong, and whether it is fast."""
        self._healthy_from: dict[NodeId, float] = {}
        self._announced_until = 0.0
        self._progress_from = 0.0
        self._sampled_at = 0.0
        self._closed = False

    # Events

    def started(self, nodeid: NodeId) -> None:
        """Record that a simulated daemon has started. The checkers treat it as healthy only after a grace period."""
        # A restarted node's vote may not count until one quorum lease period has passed.
        self._suspend(nodeid, self._timeouts.lease_s)

    def fault(self, action: Action) -> None:
        """Record the effect of a scheduled fault or repair on the health of the nodes."""
        now, wait_s = self._sim.now, 0.0
        if action.verb in PAUSE_VERBS:
            wait_s = float(action.arguments[0])
            self.announced(wait_s)
            self._suspend(action.node, self._recovery_s)
        elif action.verb in ("pause", "stall"):
            wait_s = self._timeouts.stalled_s
        elif action.verb == "jump":
            self._exemptions.append(Exemption(action.node, now, self._leases_end(now), as_grantor=True))
            self._suspend(action.node, self._recovery_s)
        elif action.verb == "drift":
            self._end_drift(action.node)
            rate = float(action.arguments[0])
            if not CLOCK_RATES[0] <= rate <= CLOCK_RATES[1]:
                self._drifting[action.node] = now, rate > 1
        if action.verb not in _NO_ONSET:
            self._onset(wait_s)
        self.sample()

    def announced(self, seconds: float) -> None:
        """Record that a pause may last for `seconds` from now."""
        self._announced_until = max(self._announced_until, self._sim.now + seconds)

    def stalled(self, nodeid: NodeId, *, clock_stops_s: float = 0.0) -> None:
        """Record that a simulated daemon is stalled. Its clock also stops for `clock_stops_s`, as in a paused VM."""
        now = self._sim.now
        self._stalled_since.setdefault(nodeid, now)
        if clock_stops_s:
            resumes_at = self._clock_resumes_at[nodeid] = (
                max(now, self._clock_resumes_at.get(nodeid, 0)) + clock_stops_s
            )
            # An announced pause extends the lease, and none of it has elapsed on the stopped clock.
            until = resumes_at + self._leases_end(now) - now
            self._exemptions.append(Exemption(nodeid, now, until))
            self._suspend(nodeid, resumes_at - now + self._recovery_s)
        self.sample()

    def ran(self, nodeid: NodeId) -> None:
        """Record that a daemon has finished an event loop iteration, which ends any stall that it was in."""
        if nodeid in self._stalled_since:
            self._exemptions.append(Exemption(nodeid, self._stalled_since.pop(nodeid), self._sim.now))

    def busy(self, nodeid: NodeId, until: float) -> None:
        """Record that an injected slowdown blocks the event loop of node `nodeid` up to the time `until`.

        If the loop is blocked for long, the split brain check excuses the node for giving up quorum late.
        """
        # A busy daemon cannot run its timers. If that lasts long, the checkers must allow it to give up quorum late.
        if until - self._sim.now > LONG_TURN_S:
            self._exemptions.append(Exemption(nodeid, self._sim.now, until))

    def stopping(self, nodeid: NodeId) -> None:
        """Record that a simulated daemon has begun to shut down, which exempts it from the check for split brain.

        It has disconnected its clients, so its last report of quorum no longer counts.
        """
        self._stopping_since.setdefault(nodeid, self._sim.now)

    def ended(self, nodeid: NodeId) -> None:
        """Record that a daemon has exited or crashed."""
        # This is a new fault even if the node was already unhealthy: it may still have been a member, so the others
        # need time to form a new ring.
        self._onset(0.0)
        self.sample()
        if nodeid in self._stopping_since:
            self._exemptions.append(Exemption(nodeid, self._stopping_since.pop(nodeid), self._sim.now))

    def calm(self) -> None:
        """Record the end of all simulated clock drift. Call this when the simulation stops injecting faults."""
        for nodeid in list(self._drifting):
            self._end_drift(nodeid)

    def close(self) -> None:
        """Stop recording which simulated nodes are healthy."""
        # Called when the simulation has settled or is over.
        self.changes.append(Health(self._sim.now, frozenset(), inf))
        self._closed = True

    @property
    def exemptions(self) -> tuple[Exemption, ...]:
        """The periods in which a simulated node is exempt from the check for split brain.

        That check requires a node to stop reporting quorum before other nodes form a quorate ring without it. A node
        cannot be held to this while it is stalled, has a faulty clock or is shutting down.
        """
        ongoing = (*self._stalled_since.items(), *self._stopping_since.items())
        return (*self._exemptions, *(Exemption(nodeid, since, inf) for nodeid, since in ongoing))

    @property
    def is_scarce(self) -> bool:
        """Whether any node has a slow port or a CPU quota. The whole ring then goes at that node's pace."""
        switch = self._networks[0].switch
        return any(host.cpu is not None or switch.is_limited(nodeid) for nodeid, host in self._sim.hosts.items())

    def _leases_end(self, now: float) -> float:
        return max(now, self._announced_until) + self._timeouts.lease_s

    def _end_drift(self, nodeid: NodeId) -> None:
        if nodeid in self._drifting:
            since, fast = self._drifting.pop(nodeid)
            self._exemptions.append(Exemption(nodeid, since, self._leases_end(self._sim.now), as_grantor=fast))

    def _onset(self, wait_s: float) -> None:
        begin = max(self._sim.now + wait_s, self._announced_until)
        self._progress_from = max(self._progress_from, begin + GRACE_TIMEOUTS * self._timeouts.failure_s)

    # Sampling

    @property
    def _recovery_s(self) -> float:
        """The time after a node's fault ends until the node counts as healthy again."""
        # Allow for packets that are still delayed, an eviction in progress, and a vote that does not count yet.
        return 2 * self._timeouts.failure_s + LATE_MAX_S

    def _suspend(self, nodeid: NodeId, seconds: float) -> None:
        until = max(self._sim.now, self._announced_until) + seconds
        self._healthy_from[nodeid] = max(self._healthy_from.get(nodeid, 0.0), until)

    def sample(self) -> None:
        """Record the set of healthy nodes if it has changed."""
        if self._closed:
            return
        sim = self._sim
        for nodeid in self._badly_connected().union(filter(self._is_faulty, self._lives)):
            self._suspend(nodeid, self._recovery_s)
        healthy = frozenset(nodeid for nodeid, since in self._healthy_from.items() if since <= sim.now)
        last = self.changes[-1] if self.changes else Health(0.0, frozenset(), 0.0)
        time = sim.now
        if last.nodes - healthy:
            # The fault began at some time since the last sample.
            time = self._sampled_at
            self._onset(0.0)
        if (healthy, self._progress_from) != (last.nodes, last.progress_from):
            self.changes.append(Health(time, healthy, self._progress_from))
        self._sampled_at = sim.now

    def _is_faulty(self, nodeid: NodeId) -> bool:
        sim = self._sim
        life, host = self._lives[nodeid], sim.hosts[nodeid]
        return (
            not life.alive
            or life.leaving
            or life.node.stopping
            or life.dies_in is not None
            or nodeid in self._stalled_since
            or nodeid in self._drifting
            or nodeid in self._impairments.nodes
            or host.is_degraded(sim.now)
            or self._networks[0].switch.is_limited(nodeid)
            or (self._links is not None and self._links.is_unplugged(nodeid))
        )

    def _badly_connected(self) -> set[NodeId]:
        """Return the nodes that count as unhealthy because of network faults."""
        # The ring may exclude the nodes that cannot reach a majority, and both ends of any cut link between the other
        # nodes. If a fault such as packet loss affects a whole network, it may exclude any node. A broken unicast path
        # and lost joins count as a cut link. Lost multicast excuses nothing, because the nodes can do without it.
        sim = self._sim
        networks, votes = self._networks, sim.schedule.votes
        if any(each.path.loss or each.path.late or each.mtu_bytes < INTERFACE_MTU for each in networks):
            return set(self._lives)
        cuts = frozenset().union(*(network.blocked | network.no_unicast for network in networks))
        deaf = {
            nodeid
            for host in sim.hosts.values()
            for speaker, until in host.joins_lost_until.items()
            if sim.now < until
            for nodeid in (host.nodeid, speaker)
        }
        if not cuts:
            return deaf & self._lives.keys()
        total_cuts = cuts.intersection(*(network.blocked | network.no_unicast for network in networks))

        def reachable_votes(one: NodeId) -> int:
            return sum(votes[other - 1] for other in sim.hosts if not {(one, other), (other, one)} & total_cuts)

        outside = {nodeid for nodeid in sim.hosts if 2 * reachable_votes(nodeid) <= sum(votes)}
        return outside.union(deaf, *(pair for pair in cuts if outside.isdisjoint(pair))) & self._lives.keys()
