"""A simulated cluster: production `Node` objects, one virtual clock, and a schedule of faults and workload.

Packets cross the network as bytes, so the codecs are always exercised. Every event is an entry in one heap, ordered by
time and then by insertion, so a schedule always produces the same history.
"""

import heapq
from collections.abc import Callable
from functools import lru_cache
from random import Random
from traceback import extract_tb
from typing import Any, Final

from totemd.config.load import load
from totemd.config.model import Configuration
from totemd.errors import ConfigError, ServiceError
from totemd.ids import NodeId
from totemd.limits import IP_UDP_HEADERS, MESSAGE_SIZE_MAX, REASSEMBLY_SIZE_MAX
from totemd.node.held_effects import HELD_EFFECTS_MAX
from totemd.node.shutdown import LEAVE_PATIENCE_S
from totemd.sim.device import POLL_S, Arbiter, configured_votes, device_lines
from totemd.sim.health import HealthLog
from totemd.sim.history import (
    Calm,
    End,
    Ended,
    Event,
    History,
    LinksStay,
    Measured,
    Started,
    Stopping,
    Violation,
    Watched,
)
from totemd.sim.host import LOOK_AGAIN_S, Host
from totemd.sim.impairments import IMPAIRMENT_ACTIONS, Impairments
from totemd.sim.knet_life import KnetLife
from totemd.sim.life import TAKEN_OUT, Life
from totemd.sim.links import USED_S, Links, link_address
from totemd.sim.lock_holders import expect_failover
from totemd.sim.network import Network
from totemd.sim.process import GROUP, Process
from totemd.sim.replicated import has_settled, taken_out, try_change
from totemd.sim.schedules.schedule import LINK_VERBS, Action, Schedule, Stop
from totemd.sim.seals import Seals
from totemd.sim.stores import Witness
from totemd.sim.trace import NETWORK, Trace
from totemd.sim.verbs import (
    FILE_ACTIONS,
    HOST_ACTIONS,
    LIFE_ACTIONS,
    LINK_ACTIONS,
    NETWORK_ACTIONS,
    interface_up,
    leave,
    links_seen,
    unplug,
)
from totemd.sim.wills import kill_each
from totemd.totem.core import RING_SEQ_MARGIN, State

LOOK_S: Final = 0.05
"""The interval, in virtual time, at which the simulator checks queue sizes and whether it may stop."""

STEPS_MAX: Final = 5_000_000
"""Maximum number of event loop iterations in one run. A run that needs more is in a livelock."""

MARGINS: Final = 0, 8, RING_SEQ_MARGIN
"""The choices for how far beyond the current ring's sequence number the number on disk is set.

With less than the production value, RING_SEQ_MARGIN, new rings have to wait for a disk write.
"""

LINGER_S: Final = 0.3
"""How long the simulation continues after the cluster has recovered, to check that it stays in one idle ring."""

LINGER_APART_S: Final = 4.0
"""The time that rings get to form when some nodelists differ permanently. They must then stay
stable for as long again."""

HISTORY_S: Final = 10.0
"""The time within which all nodes must have exchanged their event histories."""

CLEAR_S: Final = 0.05
"""The time after the end of all faults within which packets sent earlier must arrive. Later ones are dropped."""

NOTICED_TOKENS: Final = 4.0
"""The time, in token timeouts, within which a ring must adapt to a cut link, even if it detects the cut twice."""

STOP_TOKENS: Final = 0.5
"""The time, in token timeouts, within which the remaining nodes must form a ring without those that
were told to stop."""

WORKLOAD: Final = frozenset(
    [
        "send",
        "burst",
        "guest",
        "hold",
        "failover",
        "part",
        "join",
        "expect",
        "force",
        "vote",
        "reload",
        "rekey",
        "direct",
        "list",
        "renumber",
        "edit",
        "revote",
        "unlist",
        "work",
    ]
)
"""The schedule actions that are workload and not faults, and so may still happen after all faults have ended."""


def address(nodeid: NodeId) -> str:
    """Return a node's address on link 0."""
    return link_address(nodeid, 0)


def configuration_text(
    votes: tuple[int, ...],
    totem: tuple[tuple[str, str], ...],
    quorum: tuple[tuple[str, str], ...],
    listed: tuple[NodeId, ...] | None = None,
    renumbered: tuple[NodeId, NodeId] = (0, 0),
    links: int = 0,
) -> str:
    """Return the text of a corosync.conf for a simulated cluster with one node for each entry of `votes`.

    If `listed` is given, only those nodes appear. `renumbered` is (node id, the id to write instead). If `links` is not
    0, the ring runs on knet with that many links.
    """
    ids = {renumbered[0]: renumbered[1]}
    nodes = "".join(
        f"node {{\n{_addresses(i, links)} nodeid: {ids.get(i) or i}\n quorum_votes: {n}\n}}\n"
        for i, n in enumerate(votes, 1)
        if listed is None or i in listed
    )
    totem_lines = "".join(f" {key}: {value}\n" for key, value in totem)
    quorum_lines = "".join(
        device_lines(int(value)) if key == "device" else f" {key}: {value}\n" for key, value in quorum
    )
    transport = "knet" if links else "udp"
    return (
        f"totem {{\n version: 2\n cluster_name: simulation\n transport: {transport}\n{totem_lines}}}\n"
        f"nodelist {{\n{nodes}}}\nquorum {{\n provider: corosync_votequorum\n{quorum_lines}}}\n"
    )


def _addresses(nodeid: NodeId, links: int) -> str:
    if not links:
        return f" ring0_addr: {address(nodeid)}\n"
    lines = "".join(f" ring{number}_addr: {link_address(nodeid, number)}\n" for number in range(links))
    return f" name: node{nodeid}\n{lines}"


@lru_cache(maxsize=512)
def configuration(text: str, nodeid: NodeId) -> Configuration:
    """Parse a configuration file for node `nodeid`. Raise ConfigError if it is invalid."""
    return load(text, file="simulation", resolve=lambda name, version: [name], local_addresses=[address(nodeid)])


class World:
    """A simulated cluster, with its hosts, networks and virtual clock, that executes one schedule
    of faults and workload."""

    def __init__(self, schedule: Schedule, trace: Trace | None = None) -> None:
        self.schedule = schedule
        self.trace = trace
        self.now = 0.0
        self.steps = 0
        self.packets = 0
        self.history: History = []
        self.violations: list[Violation] = []
        self.settled_s: float | None = None
        """How long after the end of all faults the cluster was in one ring and idle; None if that never happened."""
        self.unwell: str | None = None
        """A description of the nodes' states if the cluster recovered from the faults but did not stay stable;
        otherwise None."""
        self.hosts = {nodeid: Host(nodeid, schedule.seed) for nodeid in range(1, schedule.nodes + 1)}
        self.lives: dict[NodeId, Life] = {}
        self.peaks: dict[str, int] = {}
        self._addresses = {nodeid: address(nodeid) for nodeid in self.hosts}
        self._totem = {nodeid: dict(schedule.totem) for nodeid in self.hosts}
        self._device_votes: dict[NodeId, str] = {}
        self.arbiter = Arbiter(self) if configured_votes(schedule) else None
        self._listed: dict[NodeId, tuple[NodeId, ...]] = {}
        """The node ids in each node's nodelist, if the schedule has edited it. The other nodes'
        files list all nodes."""
        self._renumbered: dict[NodeId, tuple[NodeId, NodeId]] = {}
        self.network = Network(schedule.seed, schedule.nodes, schedule.path)
        self.health = HealthLog(self)
        self.impairments = Impairments(schedule.seed)
        self.links: Links | None = None
        """The knet links; None if the transport is udp."""
        if schedule.links:
            alone = {action.verb for action in schedule.actions} <= WORKLOAD | {*LINK_VERBS, "start", "crash"}
            self.links = Links(self, self.network, alone=alone)
        self._events: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self._event_count = 0
        self._life_count = 0
        self.witness = Witness(self) if any(action.verb in ("work", "hold") for action in schedule.actions) else None
        """The checker of the shared files; None if the schedule does not use them."""
        self.guests = 0
        """The number of short-lived clients that have been started so far, used to give each its own pid."""
        self._calm = False
        self._has_kills = any(action.verb == "kill" for action in schedule.actions)
        self._random = Random(f"{schedule.seed} farewells").random
        self.ring_seq_margin = Random(f"{schedule.seed} margin").choice(MARGINS)
        self._farewells: set[tuple[NodeId, NodeId]] = set()
        """The (sender, receiver) pairs for which the first leave message is lost."""
        self.seals = Seals(self) if self.load(self.text(1), 1).seal else None
        """The simulated ring's keys, attacker and encryption checks; None if the ring is unencrypted or uses knet."""
        if self.links is not None:
            self.links.changed()
        for action in schedule.actions:
            self.at(action.at_s, self._act, action)
        self.at(schedule.calm_s, self._make_calm)

    def configuration(self, nodeid: NodeId) -> Configuration:
        """Return the configuration in the node's current file."""
        return self.load(self.text(nodeid), nodeid)

    def text(self, nodeid: NodeId) -> str:
        """Return the text of the node's configuration file; in a managed cluster, the initial version."""
        schedule = self.schedule
        listed = self._listed.get(nodeid)
        renumbered = self._renumbered.get(nodeid, (0, 0))
        totem = tuple(self._totem[nodeid].items())
        quorum = dict(schedule.quorum)
        if nodeid in self._device_votes:
            quorum["device"] = self._device_votes[nodeid]
        return configuration_text(schedule.votes, totem, tuple(quorum.items()), listed, renumbered, schedule.links)

    def load(self, text: str, nodeid: NodeId) -> Configuration:
        """Parse a configuration file for a node. Raise ConfigError if it is invalid."""
        loaded = configuration(text, nodeid)
        return loaded if self.links is None else self.links.with_key(loaded)

    def set_totem(self, nodeid: NodeId, key: str, value: str) -> None:
        """Set an option of the `totem` section in the node's file."""
        self._totem[nodeid][key] = value

    def set_device_votes(self, nodeid: NodeId, votes: int) -> None:
        """Set the quorum device's votes in the node's file; 0 removes the device."""
        self._device_votes[nodeid] = str(votes)

    def set_nodelist(self, nodeid: NodeId, listed: tuple[NodeId, ...], version: int) -> None:
        """Set the nodelist in the node's file to `listed` plus the node itself."""
        self._listed[nodeid] = tuple(sorted({nodeid, *listed}))
        self._totem[nodeid]["config_version"] = str(version)

    def set_nodeid(self, nodeid: NodeId, other: NodeId, new_id: NodeId) -> None:
        """Give `other` the id `new_id` in the node's file; 0 restores its own id."""
        self._renumbered[nodeid] = other, new_id

    @property
    def apart(self) -> frozenset[NodeId]:
        """The nodes whose nodelist differs from the most common one, and those that some nodelist lacks."""
        lists = {
            nodeid: (self._listed.get(nodeid, tuple(self.hosts)), self._renumbered.get(nodeid, (0, 0))[1])
            for nodeid in self.hosts
        }
        common = max(lists.values(), key=list(lists.values()).count)
        odd = {nodeid for nodeid, listed in lists.items() if listed != common}
        return frozenset(odd.union(*(set(self.hosts).difference(listed) for listed, _ in lists.values())))

    # Time

    def at(self, time: float, action: Callable[..., None], *arguments: Any) -> None:
        """Schedule `action` to run at `time`."""
        self._event_count += 1
        heapq.heappush(self._events, (time, self._event_count, action, arguments))

    def play(self, settle_s: float) -> None:
        """Run the whole simulation.

        Execute the schedule, wait up to `settle_s` after the last fault for the cluster to be in one ring and idle, and
        then run the final checks.
        """
        self.run_until(
            max([self.schedule.calm_s, *(action.at_s for action in self.schedule.actions)]) + 2 * LOOK_AGAIN_S
        )
        settled = self.run_until(self.schedule.calm_s + settle_s, self.settled)
        self.health.close()
        if settled:
            self.settled_s = self.now - self.schedule.calm_s
            self.run_until(self.now + LINGER_S)
            if self.apart:
                self._watch_rings()
            if not self.settled():
                self.unwell = self.unfinished()
            elif not self.apart:
                self._look_at_group()
                if self.schedule.history:
                    self._look_at_history()
                if self.witness is not None:
                    self.witness.check()
                if self.arbiter is None and "auto_tie_breaker" not in dict(self.schedule.quorum):
                    self._look_at_votes()
                if self.schedule.managed and self.schedule.stops and self.living:
                    # In a schedule without stops, nothing may follow the calm.
                    try_change(self)
                if self.links is not None:
                    self.run_until(self.now + USED_S + LINGER_S)
                    self.links.check_used(lossless=True)
                if any(action.verb == "will" for action in self.schedule.actions):
                    kill_each(self)
                for stop in self.schedule.stops:
                    self._stop_together(stop, settle_s)

    def _watch_rings(self) -> None:
        """Check that an excluded node, or one with another nodelist, does not cause repeated ring changes."""
        self.run_until(self.now + LINGER_APART_S)
        rings = {life.nodeid: (life.node.ring.ring, set(life.node.ring.members)) for life in self.living}
        self.run_until(self.now + LINGER_APART_S)
        moved = {nodeid for nodeid, (ring, _) in rings.items() if self.lives[nodeid].node.ring.ring != ring}
        # A rejected node may rejoin late, but must then stay.
        if any(not rings[nodeid][1] < set(self.lives[nodeid].node.ring.members) for nodeid in moved - self.apart):
            text = f"nodes {sorted(moved)} have formed rings anew long after the calm"
            self.violated("a ring that works stays", "LST-4", text)

    def _look_at_group(self) -> None:
        """Check that every node finally lists exactly the processes that are in the group."""
        there = {(life.nodeid, life.number) for life in self.living if life.process.joined}
        for life in self.living:
            known = {(member.nodeid, member.pid) for member in life.node.cpg.members(GROUP)}
            if known != there:
                text = f"node {life.nodeid} knows {sorted(known)} in the group, and {sorted(there)} are there"
                self.violated("only who is there", "CPG-10", text)

    def _look_at_history(self) -> None:
        """Check that all nodes finally have the same event history."""
        if not self.run_until(self.now + HISTORY_S, lambda: len(set(self._histories().values())) < 2):
            known = {nodeid: {node: last for node, last, _ in logs} for nodeid, logs in self._histories().items()}
            text = f"of each node's events the nodes have up to, or other ones than others: {known}"
            self.violated("same events", "HIS-4", text)

    def _histories(self) -> dict[NodeId, tuple[tuple[NodeId, int, bytes], ...]]:
        """Return each node's copy of every node's event history."""
        found = {}
        for life in self.living:
            assert life.node.reporter is not None
            logs = life.node.reporter.history.logs
            found[life.nodeid] = tuple(
                (node, log.last, log.to_bytes()) for node, log in sorted(logs.items()) if log.last
            )
        return found

    def _look_at_votes(self) -> None:
        """Check that all nodes finally agree on votes and quorum.

        This does not hold with a quorum device, whose votes are local to each node, or with a tie breaker, which a
        freshly started node does not know.
        """
        shown: dict[tuple[int, int, bool], NodeId] = {}
        for life in self.living:
            if life.node.votequorum is not None:
                info = life.node.votequorum.get_info()
                quorate = life.node.votequorum.quorate
                shown.setdefault((info.total_votes, info.quorum, quorate), life.nodeid)
        if len(shown) > 1:
            text = "; ".join(
                f"node {nodeid} has {total} votes, needs {quorum}, and is {'' if yes else 'not '}quorate"
                for (total, quorum, yes), nodeid in shown.items()
            )
            self.violated("all count alike", "VQ-19", text)

    def run_until(self, end: float, until: Callable[[], bool] | None = None) -> bool:
        """Advance virtual time to `end`, or until the condition `until` holds. Return whether it holds."""
        if until is not None and until():
            return True
        events = self._events
        look_at = self.now
        while events and events[0][0] <= end:
            time, _, action, arguments = heapq.heappop(events)
            if time > self.now:
                self.now = time
            action(*arguments)
            if self.now >= look_at:
                look_at = self.now + LOOK_S
                self._check_bounds()
                self.health.sample()
                if self._calm:
                    self._switch_off()
                if self.steps > STEPS_MAX:
                    self.violated("bounded work", "GRP-19", f"more than {STEPS_MAX} turns in {self.now:.1f} s")
                    return False
                if until is not None and until():
                    return True
        self.now = max(self.now, end)
        return until is not None and until()

    # Traffic between nodes

    def transmit(self, host: Host, target: NodeId, data: bytes, *, unicast: bool) -> None:
        """Send a packet from `host` to node `target` over the simulated network, unless a fault drops it."""
        if not host.link_up or host.chokes(self.now):
            return
        if self.loses_farewell(host, target):
            return
        self.packets += 1
        if self.seals is not None:
            self.seals.overhear(self.lives[host.nodeid], target, data)
        for arrival in self.arrivals(self.network, host.nodeid, target, data, unicast=unicast):
            self.at(arrival, self.arrive, host.nodeid, target, data, self.now, unicast)

    def arrivals(
        self, network: Network, source: NodeId, target: NodeId, data: bytes, *, unicast: bool
    ) -> tuple[float, ...]:
        """Return the arrival times of a ring packet sent now, given the network and both nodes' impairments."""
        arrivals = network.arrivals(source, target, self.now)
        if not self.impairments.nodes:
            return arrivals
        size, unicast = len(data) + IP_UDP_HEADERS[False], unicast or bool(self.schedule.one_socket)
        delay_s = self.impairments.ring_delay_s(source, target, self.now, size, unicast=unicast)
        return () if delay_s is None else tuple(arrival + delay_s for arrival in arrivals)

    def loses_farewell(self, host: Host, target: NodeId) -> bool:
        """Return whether to drop this packet because the schedule wants `target` to miss the
        sender's first leave message."""
        if self._farewells and (host.nodeid, target) in self._farewells and self.lives[host.nodeid].node.ended:
            self._farewells.remove((host.nodeid, target))
            return True
        return False

    def ask_machine(self, asker: Life, target: NodeId, *, wants_daemon: bool) -> None:
        """Simulate the probe with which daemon `asker` tests whether the host of node `target` is up.

        The host's kernel answers if the probe and the reply get past the network cuts and the network faults of both
        nodes.
        """
        host, life = self.hosts[target], self.lives.get(target)
        pairs = {(asker.nodeid, target), (target, asker.nodeid)}
        # On knet, hosts are probed on all links.
        ways = [network for network in self.networks if not pairs & network.blocked]
        if self.links is not None:
            ways = [network for network in ways if self.links.have_interfaces(asker.nodeid, target, network)]
        impairment = self.impairments.of(target)
        if not ways or not asker.host.link_up or not (impairment.stolen or host.answers(self.now)):
            return
        refused = life is None or not life.alive or impairment.stolen or impairment.inbound.filtered
        asks_daemon = wants_daemon and not self.impairments.of(asker.nodeid).outbound.filtered
        for has_daemon in (True, False) if asks_daemon and refused else (True,):
            delay_s = self.impairments.probe_delay_s(asker.nodeid, target, self.now)
            if delay_s is not None:
                back = self.now + 2 * ways[0].path.delay_s + delay_s
                if not (delay_s and back > self.schedule.calm_s + CLEAR_S):
                    self.at(back, asker.hear_of_machine, target, has_daemon)

    def knet_life(self, nodeid: NodeId) -> KnetLife | None:
        """Return a node's running incarnation, if its ring runs on knet."""
        life = self.lives.get(nodeid)
        return life if isinstance(life, KnetLife) and life.alive else None

    def node_at(self, where: str) -> NodeId | None:
        """Return the node with this address, or None."""
        return next((nodeid for nodeid, known in self._addresses.items() if known == where), None)

    def attack(self, target: NodeId, data: bytes, source: NodeId, *, unicast: bool) -> None:
        """Inject a datagram at `target` with the spoofed address of `source`."""
        life = self.lives.get(target)
        if life is not None:
            life.arrive(data, self._addresses[source], unicast=unicast)

    def arrive(self, source: NodeId, target: NodeId, data: bytes, sent: float, unicast: bool) -> None:
        """Deliver a datagram from `source` to the daemon of `target`, unless it is a late one from
        before the faults ended."""
        life = self.lives.get(target)
        if life is not None and not self.is_too_late(sent):
            life.arrive(data, self._addresses[source], unicast=unicast)

    def is_too_late(self, sent: float) -> bool:
        """Return whether a datagram that was sent before the faults ended must be dropped because it arrives too long
        after.

        A ring that receives a packet from an old ring rightly looks for that ring, which would disturb the fault-free
        period.
        """
        return self._calm and sent < self.schedule.calm_s and self.now > self.schedule.calm_s + CLEAR_S

    # Recording

    def note(self, event: Event) -> None:
        """Append `event` to the simulation's history, and to its trace if there is one."""
        self.history.append(event)
        if self.trace is not None:
            self.trace.event(event)

    def defect(self, life: Life, error: Exception) -> None:
        """Report an exception from a node as a violation, and end the incarnation."""
        place = extract_tb(error.__traceback__)[-1]
        where = f"{place.filename.rpartition('/')[2]}:{place.lineno} in {place.name}"
        self.violated(
            "no exception escapes", "MEM-25", f"node {life.nodeid}: {type(error).__name__}: {error} ({where})"
        )
        life.end(End.CRASH, "an exception escaped")

    def violated(self, promise: str, anchor: str, text: str) -> None:
        """Record a violation of the guarantee `promise` that the simulator found itself, not by checking the history.

        `anchor` is the rule's tag in the specification. Only the first violation of each guarantee is kept.
        """
        if not any(known.property == promise for known in self.violations):
            self.violations.append(Violation(promise, anchor, text, self.now))
            if self.trace is not None:
                self.trace.line(self.now, NETWORK, f"VIOLATED {promise}: {text}")

    # Schedule actions

    def _act(self, action: Action) -> None:
        if self._calm and action.verb not in WORKLOAD:
            return
        life = self.lives.get(action.node)
        if (
            action.verb in LIFE_ACTIONS
            and action.verb not in ("crash", "will")
            and self.hosts[action.node].busy_until > self.now
        ):
            # Clients wait while the daemon is busy or stalled.
            self.at(self.hosts[action.node].free_at(self.now), self._act, action)
            return
        if self.trace is not None:
            self.trace.line(self.now, NETWORK, f"= {action}")
        self._perform(action, life)
        if action.verb not in WORKLOAD:
            self.health.fault(action)

    def _perform(self, action: Action, life: Life | None) -> None:
        if action.verb == "start":
            if life is None or not life.alive:
                self.start_daemon(self.hosts[action.node])
        elif action.verb == "stay":
            self._leave_links(float(action.arguments[0]))
        elif action.verb == "failover":
            expect_failover(self, float(action.arguments[0]))
        elif action.verb == "watch":
            self.note(Watched(self.now, self.now + float(action.arguments[0])))
        elif action.verb in NETWORK_ACTIONS:
            for network in self.networks:
                NETWORK_ACTIONS[action.verb](network, *action.arguments)
            if self.links is not None:
                self.links.changed()
        elif action.verb in LINK_VERBS:
            self._act_on_link(action)
        elif action.verb in IMPAIRMENT_ACTIONS or action.verb == "cure":
            self.impairments.apply(action.verb, action.node, self.now, *map(float, action.arguments))
        elif action.verb in HOST_ACTIONS:
            HOST_ACTIONS[action.verb](self, self.hosts[action.node], *map(float, action.arguments))
        elif action.verb in FILE_ACTIONS:
            FILE_ACTIONS[action.verb](self, self.hosts[action.node], *action.arguments)
        elif action.verb == "attack":
            if self.seals is not None:
                self.seals.attack(action.node, action.arguments[0], int(float(action.arguments[1])))
        elif action.verb == "ghost":
            self._haunt(self.hosts[action.node], *action.arguments)
        elif life is not None and life.alive:
            try:
                LIFE_ACTIONS[action.verb](self, life, *map(float, action.arguments))
            except ServiceError:
                # The node rejected the request, which any client must expect.
                return

    @property
    def networks(self) -> tuple[Network, ...]:
        """All networks: one per knet link, or a single one."""
        return (self.network,) if self.links is None else self.links.networks

    def _act_on_link(self, action: Action) -> None:
        assert self.links is not None
        number, *arguments = action.arguments
        if action.verb == "unplug":
            unplug(self, self.hosts[action.node], int(number), float(*arguments))
        else:
            LINK_ACTIONS[action.verb](self.links.networks[int(number)], *arguments)
            self.links.changed()

    def new_process(self, life: Life) -> Process:
        """Create the client process of an incarnation."""
        return Process(life)

    def start_daemon(self, host: Host) -> None:
        """Start a daemon on a host."""
        stored = host.ring_seq
        try:
            number = self._life_count + 1
            life = Life(self, host, number) if self.links is None else KnetLife(self, host, number, self.links)
        except ConfigError:
            # The node was removed from the cluster, and its configuration says so.
            return
        host.is_on = True
        self._life_count += 1
        self.lives[host.nodeid] = life
        self.note(Started(self.now, host.nodeid, life.number, stored))
        self.health.started(host.nodeid)
        life.start()
        if self.arbiter is not None:
            self.arbiter.start(life)

    def _haunt(self, host: Host, phase: str, effects: str) -> None:
        life = self.lives.get(host.nodeid)
        if life is None or not life.alive:
            self.start_daemon(host)
        if host.nodeid in self.lives:
            self.lives[host.nodeid].dies_in = phase, int(float(effects))

    def _leave_links(self, seconds: float) -> None:
        """Record for the checkers that the current cuts will stay for `seconds`."""
        nodes = tuple(life.nodeid for life in self.living if not life.leaving)
        cuts = tuple(sorted(pair for pair in self.network.blocked if set(pair) <= set(nodes)))
        within_s = NOTICED_TOKENS * self.living[0].node.configuration.totem.token_timeout_s if nodes else 0.0
        self.note(LinksStay(self.now, nodes, cuts, self.now + seconds, within_s))

    def _make_calm(self) -> None:
        self._calm = True
        self.impairments.nodes.clear()
        self.health.calm()
        for network in self.networks:
            network.calm()
        if self.links is not None:
            self.links.calm()
        for nodeid, host in self.hosts.items():
            host.calm(self.now)
            interface_up(self, host)
            links_seen(self, host)
            life = self.lives.get(nodeid)
            if life is not None:
                life.dies_in = None
                life.call(lambda: None)
        # A node that is already stopping, for example after a disk failure, still leaves.
        stay = (nodeid for nodeid, life in sorted(self.lives.items()) if life.alive and not life.node.stopping)
        self.note(Calm(self.now, tuple(stay)))

    def _switch_off(self) -> None:
        """Stop the daemons that were removed from the cluster without learning of it. They would
        look for their ring forever."""
        for life in taken_out(self.living):
            life.end(End.LEAVE, f"switched off: it {TAKEN_OUT}")

    def _stop_together(self, stop: Stop, settle_s: float) -> None:
        """Stop a group of nodes in the absence of faults, and wait for the others to form a ring."""
        stopping = [self.lives[nodeid] for nodeid in stop.nodes if nodeid in self.lives and self.lives[nodeid].alive]
        if not stopping or len(stopping) == len(self.living):
            return
        for network in self.networks:
            network.quicken()
        for life in self.living:
            life.host.disk_hesitates = False
            if life.process.joined:
                life.process.send(stop.messages, 30, safe=False)
        self._farewells = {(life.nodeid, to) for life in stopping for to in self.hosts if self._random() < stop.lost}
        self.note(Calm(self.now, tuple(life.nodeid for life in self.living)))
        configuration = stopping[0].node.configuration
        takes_s = stop.spread_s + (LEAVE_PATIENCE_S if configuration.quorum.allow_downscale else 0.0)
        # A new ring waits for the quorum device.
        takes_s += 2 * POLL_S if self.arbiter is not None else 0.0
        bound_s = takes_s + STOP_TOKENS * configuration.totem.token_timeout_s
        self.note(Stopping(self.now, tuple(life.nodeid for life in stopping), bound_s))
        for number, life in enumerate(stopping):
            self.at(self.now + stop.spread_s * number / len(stopping), self._tell_to_stop, life)
        self.run_until(self.now + bound_s)
        self.run_until(self.now + settle_s, self.whole)

    def _tell_to_stop(self, life: Life) -> None:
        if life.host.busy_until > self.now:
            self.at(life.host.busy_until, self._tell_to_stop, life)
        else:
            leave(self, life)

    # Queries and checks

    @property
    def is_calm(self) -> bool:
        """Whether all faults have ended."""
        return self._calm

    @property
    def living(self) -> list[Life]:
        """The running incarnations, sorted by node id."""
        return [life for _, life in sorted(self.lives.items()) if life.alive]

    def whole(self) -> bool:
        """Return whether all running nodes are in one synchronized ring."""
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
        """Return whether all running nodes are in one synchronized ring and idle.

        All processes must have completed their joins and leaves and received their own messages, and no override of the
        expected votes may be in effect.
        """
        apart = self.apart
        living = [life for life in self.living if life.nodeid not in apart]
        if not self.whole() or not all(has_settled(life, living) for life in living):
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
        if any(life.node.ring.has_queued or life.node.groups.waits_for_token() for life in living):
            # Queued messages may still change the state.
            return False
        return all(
            not life.writes
            and life.process.settled
            and not life.guests
            and not life.leaving
            and not life.expects_by_force
            for life in living
        )

    def _check_bounds(self) -> None:
        """Measure the bounded queues and buffers. Record a size when it has doubled or exceeds its bound."""
        for life in self.lives.values():
            if not life.alive:
                continue
            core = life.node.ring.core
            unfinished_max = 2 * len(self.hosts) * REASSEMBLY_SIZE_MAX
            for name, value, bound in (
                ("window", len(core.ordering.window), 16384),
                ("recovery window", len(core.ordering.recovery_window), 16384),
                ("recovery queue", len(core.membership.recovery.queue), 16384),
                # A partly sent message is queued again when the ring changes.
                ("queue", len(core.ordering.queue), core.queue_max + MESSAGE_SIZE_MAX // core.payload_size + 64),
                ("transitional queue", len(core.ordering.transitional_queue), core.queue_max),
                ("miss counts", len(core.ordering.miss_counts), 16384),
                ("consensus sets", len(core.membership.proc) + len(core.membership.failed), 2 * len(self.hosts)),
                ("newcomers", len(core.membership.newcomers), len(self.hosts)),
                ("loopback", len(core.loopback), 256),
                ("unfinished messages", life.node.groups.reassembly.unfinished_bytes, unfinished_max),
                ("held effects", life.held_effects, HELD_EFFECTS_MAX),
            ):
                if value > bound or value >= 2 * self.peaks.get(name, 8):
                    self.peaks[name] = value
                    self.note(Measured(self.now, life.nodeid, life.number, name, value, bound))

    def unfinished(self) -> str:
        """Describe the state of each node, to explain why the cluster has not settled."""
        parts = []
        for life in self.living:
            ring, process = life.node.ring, life.process
            parts.append(
                f"node {life.nodeid}: {ring.state.value} in {ring.ring.rep}/{ring.ring.seq} with "
                f"{','.join(map(str, ring.members))}, sync {life.node.sync.phase}, heard {process.own_heard} of "
                f"{process.accepted} own messages, {'in' if process.joined else 'not in'} the group"
                + ", its expected votes are forced"
                * life.expects_by_force
            )
        return "; ".join(parts)

    def ended_unasked(self) -> Ended | None:
        """Return the first exit of a daemon that neither the schedule nor a host fault explains."""
        return next(
            (
                event
                for event in self.history
                if isinstance(event, Ended) and event.how is End.EXIT and not _host_failed(event.reason)
            ),
            None,
        )


def _host_failed(reason: str) -> bool:
    return "cannot be stored" in reason or "this host does not like it" in reason
