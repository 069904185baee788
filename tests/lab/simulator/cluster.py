"""A simulated cluster: production `Node` objects on simulated hosts, and the networks between them.

Packets cross the network as bytes, so the codecs are always exercised.
"""

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Final

from simulator.config_files import ConfigFiles, address
from simulator.device import Arbiter, configured_votes
from simulator.health import HealthLog
from simulator.history import (
    Started,
)
from simulator.host import Host
from simulator.impairments import Impairments
from simulator.incarnation import Environment, Incarnation
from simulator.knet_incarnation import KnetIncarnation
from simulator.links import Links
from simulator.network import Network
from simulator.process import Process
from simulator.replicated import has_settled
from simulator.scarcity.streams import Stream
from simulator.schedules.schedule import LINK_VERBS, SERVICE_VERBS, Schedule
from simulator.seals import Seals
from simulator.simulation import CLEAR_S, Simulation, running
from simulator.stores import FileChecker
from simulator.trace import Trace
from simulator.witness.server import SimulatedWitness
from totemd.config.model import Configuration
from totemd.errors import ConfigError
from totemd.ids import NodeId
from totemd.limits import IP_UDP_HEADERS
from totemd.totem.membership.state import RING_SEQ_MARGIN, State
from totemd.wire.witness import Request

# Each simulation picks one. With a small value, the reserve runs out and new rings must wait for a disk write, which is
# rare with the production value.
MARGINS: Final = 0, 8, RING_SEQ_MARGIN
"""The possible margins by which the ring sequence number on a simulated daemon's disk runs ahead of the one in use.

Storing a higher number lets a daemon form several rings without a disk write. Each simulation picks one margin.
"""

# Unlike faults, these actions also run during the final recovery.
WORKLOAD: Final = frozenset(
    [
        "send",
        "burst",
        "stream",
        "measure",
        "steady",
        "guest",
        "hold",
        "failover",
        "spared",
        "part",
        "join",
        "expect",
        "force",
        "vote",
        "reload",
        "silence",
        "outage",
        "rekey",
        "direct",
        "list",
        "renumber",
        "edit",
        "revote",
        "unlist",
        "witness_add",
        "witness_remove",
        "survivor",
        "work",
        *SERVICE_VERBS,
    ]
)
"""The names of the simulator actions that model normal use of the cluster, as opposed to faults."""


class Cluster(Simulation):
    """A simulated cluster, which starts daemons and carries their packets over simulated networks."""

    def __init__(self, schedule: Schedule, trace: Trace | None) -> None:
        super().__init__(schedule, trace)
        verbs = {action.verb for action in schedule.actions}
        self.files = ConfigFiles(schedule)
        self.lives: dict[NodeId, Incarnation] = {}
        """The most recently started daemon of each node, even if it has exited. A "life" is one run of a daemon."""
        self.arbiter = Arbiter(self, self.lives) if configured_votes(schedule) else None
        self.witness_server = SimulatedWitness(self, self.lives) if schedule.has_witness else None
        self.network = Network(schedule.seed, schedule.nodes, schedule.path)
        self.impairments = Impairments(schedule.seed)
        self.links: Links | None = None
        """The simulation of the knet links between all nodes; None if the cluster does not use knet."""
        if schedule.links:
            strict = verbs <= WORKLOAD | {*LINK_VERBS, "start", "crash"}
            self.links = Links(self, self.lives, self.network, partial(self.carry, unicast=True), strict=strict)
        self.health = HealthLog(self, self.lives, self.networks, self.impairments, self.links)
        has_files = schedule.founders or verbs & {"work", "hold", "service_add"}
        self.file_checker = FileChecker(self, self.witness_server) if has_files else None
        """Checks that the replicated file system keeps its guarantees. None if the simulation uses no files or
        locks.
        """
        self.streams: list[Stream] = []
        self._has_scarcity = schedule.has_scarcity
        self.guests = 0
        """The number of short-lived clients that have been started so far, used to give each its own pid."""
        self.ring_seq_margin = Random(f"{schedule.seed} margin").choice(MARGINS)
        self.seals = Seals(self, self.lives, self.files) if self.configuration(1).seal else None
        """Manages the simulation's encryption keys, plays an attacker, and checks the encrypted ("sealed") traffic.

        None if the ring is unencrypted or uses knet.
        """
        self._addresses = {nodeid: address(nodeid) for nodeid in self.hosts}
        self.life_count = 0
        self._has_kills = "kill" in verbs
        self._lost_leaves: set[tuple[NodeId, NodeId]] = set()
        """The (sender, receiver) pairs for which the simulator will drop one Totem leave message.

        The sender sends that message when it shuts down cleanly. The pair is removed once the message has been dropped.
        """
        if self.links is not None:
            self.links.changed()

    # Configuration

    def configuration(self, nodeid: NodeId) -> Configuration:
        """Return the parsed contents of a simulated node's current corosync.conf."""
        return self.files.configuration(nodeid)

    def set_totem(self, nodeid: NodeId, key: str, value: str) -> None:
        """Set an option of the `totem` section in the node's configuration file."""
        self.files.set_totem(nodeid, key, value)

    def set_nodelist(self, nodeid: NodeId, listed: tuple[NodeId, ...], version: int) -> None:
        """Set the nodelist and config_version in the corosync.conf of the simulated node `nodeid`.

        The new nodelist consists of `nodeid` and the nodes in `listed`.
        """
        self.files.set_nodelist(nodeid, listed, version)

    @property
    def apart(self) -> frozenset[NodeId]:
        """The nodes that may never get into the ring, because the nodes' configurations have different nodelists.

        They are not required to be ring members at the end of the simulation.
        """
        return self.files.apart

    # Daemons

    def new_process(self, life: Incarnation) -> Process:
        """Create a simulated CPG client for the daemon `life`. It sends messages and records what it receives."""
        return Process(life)

    def environment(self) -> Environment:
        """Return what a new daemon needs."""
        return Environment(
            self, self.files, self.health, self.seals, self.file_checker, self.new_process, self.ring_seq_margin
        )

    def start_daemon(self, host: Host) -> None:
        """Start a daemon on a host."""
        stored = host.ring_seq
        number = self.life_count + 1
        env = self.environment()
        try:
            if self.links is None:
                life = Incarnation(self, env, host, number)
            else:
                life = KnetIncarnation(self, env, host, number, self.links)
        except ConfigError:
            # The node was removed from the cluster, and its configuration says so.
            return
        host.is_on = True
        self.life_count += 1
        self.lives[host.nodeid] = life
        self.note(Started(self.now, host.nodeid, life.number, stored))
        self.health.started(host.nodeid)
        life.start()
        if self.arbiter is not None:
            self.arbiter.start(life)

    @property
    def living(self) -> list[Incarnation]:
        """The simulated daemons that are running, sorted by node id."""
        return running(self.lives)

    def knet_life(self, nodeid: NodeId) -> KnetIncarnation | None:
        """Return the simulated daemon of node `nodeid` if it is running and uses knet, otherwise None."""
        life = self.lives.get(nodeid)
        return life if isinstance(life, KnetIncarnation) and life.alive else None

    # Traffic between nodes

    @property
    def networks(self) -> tuple[Network, ...]:
        """The simulated networks: one for each link with transport knet, otherwise just one."""
        return (self.network,) if self.links is None else self.links.networks

    def transmit(self, host: Host, target: NodeId, data: bytes, *, unicast: bool) -> None:
        """Send a packet from `host` to node `target` over the simulated network, unless a fault drops it.

        `unicast` is false if the packet is one receiver's copy of a multicast.
        """
        if not host.link_up or host.chokes(self.now):
            return
        if self.drops_leave(host, target):
            return
        self.packets += 1
        if self.seals is not None:
            self.seals.overhear(self.lives[host.nodeid], target, data)
        deliver = partial(self.arrive, host.nodeid, target, data, self.now, unicast)
        self.carry(self.network, host.nodeid, target, data, deliver, unicast=unicast)

    def send_to(self, host: Host, where: str, data: bytes) -> None:
        """Send a packet from `host` to the address `where`."""
        if (target := self.node_at(where)) is not None:
            self.transmit(host, target, data, unicast=True)

    def broadcast(self, host: Host, data: bytes) -> None:
        """Send a multicast from `host`."""
        for nodeid in self.hosts:
            if nodeid != host.nodeid:
                self.transmit(host, nodeid, data, unicast=False)

    def carry(
        self,
        network: Network,
        source: NodeId,
        target: NodeId,
        data: bytes,
        deliver: Callable[[], None],
        *,
        unicast: bool,
    ) -> None:
        """Take a packet through the ports and the faults of `network`, and call `deliver` whenever it arrives."""
        if not self._has_scarcity:
            for arrival in self.arrivals(network, source, target, data, unicast=unicast):
                self.at(arrival, deliver)
            return
        multicast = not (unicast or self.schedule.one_socket)
        left_at = network.switch.send(self.hosts[source], target, data, self.now, multicast=multicast)
        if left_at is not None:
            self.at(left_at, self._leave_uplink, network, source, target, data, deliver, unicast)

    def _leave_uplink(
        self, network: Network, source: NodeId, target: NodeId, data: bytes, deliver: Callable[[], None], unicast: bool
    ) -> None:
        for arrival in self.arrivals(network, source, target, data, unicast=unicast):
            self.at(arrival, self._reach_port, network, target, len(data), deliver)

    def _reach_port(self, network: Network, target: NodeId, size: int, deliver: Callable[[], None]) -> None:
        arrival = network.switch.inbound[target].add(size, self.now)
        if arrival == self.now:
            deliver()
        elif arrival is not None:
            self.at(arrival, deliver)

    def arrivals(
        self, network: Network, source: NodeId, target: NodeId, data: bytes, *, unicast: bool
    ) -> tuple[float, ...]:
        """Return the arrival times of a packet sent now to `target`: none if it is lost, two if it is duplicated."""
        if not network.carries(source, target, unicast=unicast):
            return ()
        arrivals = network.arrivals(source, target, self.now)
        if not self.impairments.nodes:
            return arrivals
        size, unicast = len(data) + IP_UDP_HEADERS[False], unicast or bool(self.schedule.one_socket)
        delay_s = self.impairments.ring_delay_s(source, target, self.now, size, unicast=unicast)
        return () if delay_s is None else tuple(arrival + delay_s for arrival in arrivals)

    def drops_leave(self, host: Host, target: NodeId) -> bool:
        """Return whether to simulate the loss of the leave message that a stopping daemon on `host` sends to `target`.

        Each scheduled loss drops only one packet.
        """
        if self._lost_leaves and (host.nodeid, target) in self._lost_leaves and self.lives[host.nodeid].node.ended:
            self._lost_leaves.remove((host.nodeid, target))
            return True
        return False

    def probe_host(self, asker: Incarnation, target: NodeId, *, wants_daemon: bool) -> None:
        """Simulate the daemon `asker` testing whether the host of node `target` is up.

        With `wants_daemon`, also test whether a daemon is listening on that host.
        """
        # The host's kernel answers. Both the probe and the reply must get past the network cuts and the network faults
        # of the two nodes.
        host, life = self.hosts[target], self.lives.get(target)
        pairs = {(asker.nodeid, target), (target, asker.nodeid)}
        # On knet, hosts are probed on all links.
        routes = [network for network in self.networks if not pairs & (network.blocked | network.no_unicast)]
        if self.links is not None:
            routes = [network for network in routes if self.links.have_interfaces(asker.nodeid, target, network)]
        impairment = self.impairments.of(target)
        if not routes or not asker.host.link_up or not (impairment.stolen or host.answers(self.now)):
            return
        refused = life is None or not life.alive or impairment.stolen or impairment.inbound.filtered
        asks_daemon = wants_daemon and not self.impairments.of(asker.nodeid).outbound.filtered
        for has_daemon in (True, False) if asks_daemon and refused else (True,):
            delay_s = self.impairments.probe_delay_s(asker.nodeid, target, self.now)
            if delay_s is not None:
                delay_s += routes[0].switch.round_trip_wait_s(asker.nodeid, target, self.now)
                back = self.now + 2 * routes[0].path.delay_s + delay_s
                if not (delay_s and back > self.schedule.calm_s + CLEAR_S):
                    self.at(back, asker.host_probe_answered, target, has_daemon)

    def ask_witness(self, asker: Incarnation, request: Request) -> None:
        assert self.witness_server is not None
        self.witness_server.ask(asker, request)

    def node_at(self, where: str) -> NodeId | None:
        """Return the node with this address, or None."""
        return next((nodeid for nodeid, known in self._addresses.items() if known == where), None)

    def arrive(self, source: NodeId, target: NodeId, data: bytes, sent: float, unicast: bool) -> None:
        """Deliver a datagram from node `source` to the daemon of node `target`."""
        # Once the simulation's faults have ended, datagrams that those faults have delayed for too long are dropped.
        life = self.lives.get(target)
        if life is not None and not self.is_too_late(sent):
            life.arrive(data, self._addresses[source], unicast=unicast)

    # Queries

    def whole(self) -> bool:
        """Return whether all running simulated nodes are in one ring and have synchronized their services.

        A node is ignored if a nodelist mismatch may prevent it from joining.
        """
        apart = self.apart
        living = [life for life in self.living if life.nodeid not in apart]
        members = tuple(life.nodeid for life in living)
        return all(
            life.node.ring.state is State.OPERATIONAL
            and life.node.ring.ring == living[0].node.ring.ring
            and tuple(nodeid for nodeid in life.node.ring.members if nodeid not in apart) == members
            and not life.node.synchronizing
            # A member that is no longer in any nodelist is about to leave.
            and (apart or all(life.node.nodelists.in_force.node(nodeid) for nodeid in life.node.ring.members))
            for life in living
        )

    def settled(self) -> bool:
        """Return whether the running nodes form one ring, have synchronized their services, and have no work left.

        Every CPG client must have completed its joins and leaves and received its own messages. No override of
        expected_votes may be in effect. A node is ignored if a nodelist mismatch may prevent it from joining the ring.
        """
        apart = self.apart
        living = [life for life in self.living if life.nodeid not in apart]
        if not self.whole() or not all(has_settled(life, living) for life in living):
            return False
        # A reload just before the end of the faults may still form a ring.
        if any(life.node.timeout_changes.is_pending for life in living):
            return False
        if any(life.awaits_quorum for life in living):
            return False
        if any(life.store is not None and not life.store.settled for life in living):
            return False
        if self._has_kills and any(
            life.node.ring.core.ordering.high_delivered != life.node.ring.core.ordering.high for life in living
        ):
            # The undelivered message may be a kill request that waits for safe delivery.
            return False
        nodes = [life.node for life in living]
        if any(
            one.ring.has_queued or one.ring.core.sequencing.term.pending or one.groups.waits_for_token()
            for one in nodes
        ):
            # Queued messages may still change the state.
            return False
        return all(
            not life.writes
            and life.process.settled
            and not life.guests
            and not life.leaving
            and not life.has_forced_votes
            for life in living
        )

    def unfinished(self) -> str:
        """Describe the state of each node, to explain why the cluster has not settled."""
        parts = []
        for life in self.living:
            ring, process = life.node.ring, life.process
            parts.append(
                f"node {life.nodeid}: {ring.state.value} in ring {ring.ring.rep}/{ring.ring.seq} with members "
                f"{','.join(map(str, ring.members))}, sync phase {life.node.sync.phase}, "
                f"delivered {process.own_heard} of {process.accepted} own messages, "
                f"{'in' if process.joined else 'not in'} the process group"
                + ", expected_votes overridden"
                * life.has_forced_votes
            )
        return "; ".join(parts)
