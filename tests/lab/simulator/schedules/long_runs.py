"""Generates random fault schedules for long simulations, which last minutes and use production timeouts.

They use every fault of the short simulations. In addition, a single node may get a bad network, and nodes may move from
one partition to another.
"""

from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import Final

from simulator.schedules.faults import Faults
from simulator.schedules.generator import Generator, parts_text
from simulator.schedules.schedule import LONG_RUN_S, NetworkPath, Schedule
from simulator.schedules.timeouts import timeouts_of
from totemd.ids import NodeId

SICK_NODES: Final = (3, 7)
"""The preferred minimum and maximum cluster size for simulations in which one node has a bad network."""

SICK_S: Final = (45.0, 75.0)
"""The minimum and maximum duration of the fault, in simulations in which one node has a bad network."""

SEND_EVERY_S: Final = 0.4
"""The mean interval between the test messages that clients multicast in a long simulation."""

# The scale grows with the ring's timeouts, so without a limit a simulation could last hours.
UNIT_MAX_S: Final = 10.0
"""The maximum length, in seconds, of the time unit in which a long simulation chooses fault durations.

The unit is normally three times the failure detection timeout.
"""

_REPAIRS: Final = {
    "split": ("heal",),
    "bridge": ("heal",),
    "oneway": ("heal",),
    "loss": ("loss", "0"),
    "drift": ("drift", "1"),
    "slowdisk": ("slowdisk", "0"),
}


class LongRunGenerator(Generator):
    """A generator of the random schedule for a simulation that lasts minutes.

    It picks a transport, encryption and timeouts where the caller has left them open. It then schedules faults, which
    may overlap.
    """

    def __init__(self, seed: int, nodes: tuple[int, int], faults: Faults) -> None:
        if faults.sick and max(nodes[0], SICK_NODES[0]) <= min(nodes[1], SICK_NODES[1]):
            nodes = max(nodes[0], SICK_NODES[0]), min(nodes[1], SICK_NODES[1])
        random = Random(f"ring {seed}")
        managed = faults.managed or faults.replicated
        transports = ("udp", "udpu") if faults.attacks or managed else ("udp", "udpu", "knet")
        self._transport = "knet" if faults.knet else faults.transport or random.choice(transports)
        self._encrypted = faults.sealed or random.random() < 0.15
        self._managed = managed or (self._transport != "knet" and random.random() < 0.35)
        super().__init__(seed, nodes, replace(faults, knet=self._transport == "knet"))
        if faults.sick or self.random.random() < 0.7:
            self.votes = (1,) * self.count
        self._base = Schedule(
            seed=seed,
            nodes=self.count,
            votes=self.votes,
            path=self._path(),
            totem=tuple(self._totem()),
            quorum=(),
            actions=(),
            calm_s=0.0,
            one_socket=int(self._transport == "udpu"),
            links=self.links,
            history=int(faults.history),
        )
        self.token_ms = self._base.token_ms
        self.tight = True
        self._failure_s = timeouts_of(self._base).failure_s
        self._nodes = list(range(1, self.count + 1))

    def schedule(self) -> Schedule:
        """Generate a random schedule that lasts minutes: node starts, periods of faults, and a steady workload."""
        faults, random = self.faults, self.random
        for nodeid in self._nodes:
            self._add(random.uniform(0.0, 0.5), "start", nodeid)
        begin_s = 8.0 + self._failure_s + random.random()
        end_s = self._episodes(begin_s)
        if faults.sick:
            end_s = max(end_s, self._sick_node(begin_s))
        calm_s = self._time(max(LONG_RUN_S, end_s + random.uniform(5.0, 15.0)))
        for nodeid in sorted(self.down):
            self._add(calm_s - 0.01, "start", nodeid)
        self._steady_workload(calm_s)
        for wanted, add in (
            (faults.managed, self._changes),
            (faults.programs, self._programs),
            (faults.files, self._files),
        ):
            if wanted:
                add(begin_s, calm_s)
        return replace(self._base, actions=tuple(sorted(self.actions, key=lambda action: action.at_s)), calm_s=calm_s)

    @property
    def _unit_s(self) -> float:
        return min(UNIT_MAX_S, 3 * self._failure_s)

    def _path(self) -> NetworkPath:
        # Background loss leaves no link fault-free, and so no healthy majority to check: most runs have none.
        path = super()._path() if self.random.random() < 0.25 else NetworkPath()
        return replace(path, delay_s=self.random.choice((0.0005, 0.001, 0.002)), jitter=0.4)

    def _totem(self) -> list[tuple[str, str]]:
        random = self.random
        token = random.choice((None, None, None, None, 10_000, 30_000))
        silence = 1000 if self.faults.sick else random.choice((1000, 1000, 5000, None))
        # Idle rotations cost CPU and test nothing.
        totem = [("seqno_unchanged_const", "2")]
        totem += [(key, str(value)) for key, value in (("token", token), ("silence", silence)) if value]
        if self.links:
            totem.append(("link_mode", random.choice(("passive", "passive", "active"))))
        if self._managed:
            totem.append(("cluster_id", f"{self.seed % 2**32 + 1:032x}"))
        return [*totem, ("secauth", "on") if self._encrypted else ("crypto_cipher", "none")]

    def _steady_workload(self, calm_s: float) -> None:
        random = Random(f"workload {self.seed}")
        at_s = 2.0
        while at_s < calm_s:
            size = 3000 if random.random() < 0.1 else 30
            self._add(at_s, "send", random.choice(self._nodes), 1, size, int(random.random() < 0.1))
            at_s += random.uniform(0.0, 2 * SEND_EVERY_S)

    # Episodes: each takes its start time and returns its end

    def _episodes(self, at_s: float) -> float:
        faults, random = self.faults, self.random
        kinds: list[tuple[int, Callable[[float], float]]] = [
            *((weight, self._with_repair(fault)) for weight, fault in self._fault_kinds()),
            *((weight, self._for_a_while(impair)) for weight, impair in self._impairments()),
            (faults.restarts, self._restart_on_other_side),
            (faults.announcements, self._announced_pause),
            (3 * faults.machines, self._host_failure),
            (3 * faults.cuts, self._cut),
        ]
        weights = [weight for weight, _ in kinds]
        end_s = at_s
        for _ in range(max(2, random.randint(*faults.counts)) if any(weights) else 0):
            until_s = random.choices(kinds, weights)[0][1](at_s)
            end_s = max(end_s, until_s)
            overlapping = random.random() < 0.35
            at_s = random.uniform(at_s, until_s) if overlapping else until_s + random.uniform(1.0, 5.0) * self._unit_s
        return end_s

    def _fault_duration_s(self) -> float:
        """Return a random duration for a fault, ranging from below the failure timeout to far above it."""
        # The longest faults test that the healthy nodes deliver messages while the fault lasts.
        timeouts = self.random.choice((self.random.uniform(0.1, 0.9), self.random.uniform(1.0, 6.0), 30.0))
        return min(60.0, timeouts * self._failure_s)

    def _with_repair(self, fault: Callable[[float], None]) -> Callable[[float], float]:
        """Return a function that schedules a simulated fault, by calling `fault`, and also a later repair.

        Both functions take the fault's start time. The new function returns the time of the repair.
        """
        # Without a repair, the fault could leave the cluster without a healthy majority for minutes.

        def episode(at_s: float) -> float:
            known = len(self.actions)
            fault(at_s)
            until_s = at_s + self._fault_duration_s()
            for action in self.actions[known:]:
                if action.verb in _REPAIRS:
                    verb, *arguments = _REPAIRS[action.verb]
                    self._add(until_s, verb, action.node, *arguments)
            return until_s

        return episode

    def _impairments(self) -> list[tuple[int, Callable[[float, NodeId], None]]]:
        faults = self.faults
        return [
            (faults.drops, self._drop),
            (faults.delays, self._delay),
            (faults.flaps, self._flap),
            (faults.blackholes, self._blackhole),
            (faults.thefts, self._steal),
            (faults.firewalls, self._reject),
        ]

    def _for_a_while(self, impair: Callable[[float, NodeId], None]) -> Callable[[float], float]:
        def episode(at_s: float) -> float:
            nodeid, until_s = self._victim(), at_s + self._fault_duration_s()
            impair(at_s, nodeid)
            self._add(until_s, "cure", nodeid)
            return until_s

        return episode

    def _sick_node(self, at_s: float) -> float:
        nodeid, until_s = self._victim(), at_s + self.random.uniform(*SICK_S)
        kinds = (self._drop, self._delay, self._flap, self._blackhole, self._steal)
        self.random.choices(kinds, (3, 3, 3, 1, 1))[0](at_s, nodeid)
        self._add(until_s, "cure", nodeid)
        return until_s

    def _directions(self, value: float) -> tuple[float, float]:
        return self.random.choice(((value, value), (value, value), (value, 0), (0, value)))

    def _drop(self, at_s: float, nodeid: NodeId) -> None:
        self._add(at_s, "drop", nodeid, *self._directions(min(1.0, self.random.randint(10, 110) / 100)))

    def _delay(self, at_s: float, nodeid: NodeId) -> None:
        delay_s = round(0.1 * 20 ** self.random.random(), 3)
        self._add(at_s, "delay", nodeid, *self._directions(delay_s), self.random.choice((0, 0, 0.1, 1.0)) * delay_s)

    def _flap(self, at_s: float, nodeid: NodeId) -> None:
        period_s, duty = 0.3 * (10 / 0.3) ** self.random.random(), self.random.uniform(0.05, 0.95)
        self._add(at_s, "flap", nodeid, duty * period_s, (1 - duty) * period_s)

    def _blackhole(self, at_s: float, nodeid: NodeId) -> None:
        self._add(at_s, "blackhole", nodeid, *self._directions(self.random.choice((576, 1200, 1400))))
        if self.random.random() < 0.5:
            self._add(at_s + 0.1, "send", self._victim(), 1, 20_000, 0)

    def _steal(self, at_s: float, nodeid: NodeId) -> None:
        self._add(at_s, "steal", nodeid, self.random.randint(0, 1))

    def _reject(self, at_s: float, nodeid: NodeId) -> None:
        self._add(at_s, "reject", nodeid, self.random.choice((1, 1, 0)))

    def _host_failure(self, at_s: float) -> float:
        nodeid, lasts_s = self._victim(), self._fault_duration_s()
        verb = self.random.choice(("off", "off", "pause", "stall"))
        self._add(at_s, verb, nodeid, self.random.randint(0, 1) if verb == "off" else lasts_s)
        if verb == "off":
            self._add(at_s + lasts_s, "start", nodeid)
        return at_s + lasts_s

    def _cut(self, at_s: float) -> float:
        until_s = at_s + self._fault_duration_s()
        if self.count > 1:
            one, other = self.random.sample(self._nodes, 2)
            self._add(at_s, "oneway", 0, self.random.choice((f"{one}>{other}", f"{one}>{other},{other}>{one}")))
            self._add(until_s, "heal")
        return until_s

    def _sides(self) -> tuple[list[NodeId], list[NodeId], list[NodeId]]:
        """Divide the nodes at random into three groups, (left, right, rest), for a simulated network partition.

        Left and right are minorities of equal size. The rest is one or two nodes, which give a majority to whichever
        side they join.
        """
        nodes = self.random.sample(self._nodes, self.count)
        size = (self.count - 1) // 2
        return nodes[:size], nodes[size : 2 * size], nodes[2 * size :]

    def _split(self, at_s: float, one: list[NodeId], other: list[NodeId]) -> None:
        if one and other:
            self._add(at_s, "split", 0, parts_text(one, other))

    def _restart_on_other_side(self, at_s: float) -> float:
        """Schedule a network partition during which some nodes restart, usually coming back on the other side of it.

        Return the time at which the partition heals.
        """
        # In one variant, a few nodes restart and come back on the minority's side, which thereby becomes the majority.
        # In the other, all nodes of the majority restart right after the split.
        random = self.random
        left, right, movers = self._sides()
        if random.random() < 0.3:
            self._split(at_s, left, right + movers)
            movers = right + movers
            right = []
            at_s += random.uniform(0.0, 0.2) * self._failure_s
        else:
            self._split(at_s, left + movers, right)
            at_s += random.choice((random.random(), 3.0)) * self._failure_s + 1.0
        verb, *arguments = random.choice((("crash", 1), ("crash", 0), ("will", 1, 0, 0), ("leave",), ("leave",)))
        down_s = random.choice((0.05, 0.2, 1.0))
        for nodeid in movers:
            self._add(at_s + 0.001, str(verb), nodeid, *arguments)
            self._add(at_s + down_s, "start", nodeid)
        # The old side may or may not receive the leave or the last will.
        self._split(at_s + random.choice((0.0, 0.0, 0.02)), left, right + movers)
        self.down.update(movers)
        until_s = at_s + 2 * self._failure_s + 5.0
        self._add(until_s, "heal")
        return until_s

    def _announced_pause(self, at_s: float) -> float:
        """Schedule one or two nodes to announce a planned pause, as before a VM snapshot. Return the scenario's end
        time.
        """
        # The nodes stall for part of the announced time or not at all, and often move to the other side of a partition
        # meanwhile.
        random = self.random
        left, right, movers = self._sides()
        seconds, changes_sides = random.choice((5, 15, 30)), random.random() < 0.7
        if changes_sides:
            self._split(at_s, left + movers, right)
            at_s += 2 * self._failure_s + 3.0
        for nodeid in movers:
            self._add(at_s, "announce", nodeid, seconds, random.choice((0.0, 0.0, random.uniform(0.0, seconds))))
        if changes_sides:
            self._split(at_s + 0.5, left, right + movers)
            if random.random() < 0.3:
                self._add(at_s + 0.6, "crash", movers[0], 1)
                self._add(at_s + 0.8, "start", movers[0])
            self._add(at_s + seconds + self._failure_s + 3.0, "heal")
        return at_s + seconds + self._failure_s + 3.0
