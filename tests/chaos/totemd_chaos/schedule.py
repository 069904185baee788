"""The fault schedule, generated from a seed and printed before the run.

Each fault has a start and a duration, and faults may overlap. The faults depend only on the seed. The nodes' reactions
do not, because they are real processes in real time.
"""

import random
from collections.abc import Iterator
from dataclasses import dataclass, replace
from enum import Enum

from totemd_lab.scarcity import Capacity


class Fault(Enum):
    """A kind of node or network fault."""

    KILL = "kill -9, start again"
    LEAVE = "SIGTERM, start again"
    PAUSE = "SIGSTOP, SIGCONT"
    SPLIT = "partition"
    BRIDGE = "two nodes cannot hear each other"
    DEAF = "a node does not hear another"
    LOSS = "loss"
    INTERFACE = "interface down, up"
    CABLE = "cable out, in"
    GUEST = "another process joins the group, is gone"
    STORM = "the same node killed and started again and again"
    STORE = "totemd-files killed, started again"
    STILL = "totemd-files stands still"
    FROZEN = "machine stands still"
    DISK = "the disk of totemd-files full"
    PORT = "slow port"
    QUOTA = "CPU quota"


WEIGHTS = {
    Fault.KILL: 4,
    Fault.LEAVE: 2,
    Fault.PAUSE: 3,
    Fault.SPLIT: 4,
    Fault.BRIDGE: 2,
    Fault.DEAF: 2,
    Fault.LOSS: 3,
    Fault.INTERFACE: 2,
    Fault.CABLE: 2,
    Fault.GUEST: 2,
    Fault.STORM: 2,
    Fault.STORE: 3,
    Fault.STILL: 2,
    Fault.FROZEN: 2,
    Fault.DISK: 2,
    Fault.PORT: 3,
    Fault.QUOTA: 3,
}

CUTS = (Fault.SPLIT, Fault.INTERFACE, Fault.CABLE)
"""The faults that cut their nodes off. Clients write on those nodes at that moment."""

RECOVERY_S = 1.5
"""The time that the cluster gets to become writable before a clean cut."""

RESTART_S = 3.0
"""The time that a store gets to start and serve reads while its node is still cut off."""

STORM_PERIOD_S = 2.0
"""The interval between a node's starts during a restart storm."""


@dataclass(frozen=True)
class Action:
    """A fault with a duration, beginning `at_s` after the start of the round."""

    at_s: float
    lasts_s: float
    fault: Fault
    nodes: tuple[int, ...]
    """The affected nodes. SPLIT: one side. BRIDGE: both ends. DEAF: the receiver, then the blocked sender."""
    percent: int = 0
    """The packet loss rate, for LOSS."""
    readmits: bool = False
    """Whether the nodes are readmitted afterwards. Otherwise each cut doubles their time in quarantine."""
    capacity: Capacity | None = None
    """Of each port, for PORT."""
    factor: float = 0.0
    """Each daemon's quota as a multiple of its use so far, for QUOTA. A daemon that restarts is free again."""

    def __str__(self) -> str:
        share = {
            Fault.LOSS: f" {self.percent} %",
            Fault.PORT: f", {self.capacity}",
            Fault.QUOTA: f", {self.factor:g} times the use",
        }.get(self.fault, "")
        nodes = ", ".join(map(str, self.nodes))
        return f"{self.at_s:6.2f} s  {self.fault.value}{share}: {nodes} ({self.lasts_s:.2f} s)"


@dataclass(frozen=True)
class Terrain:
    """The cluster that faults are injected into."""

    kinds: str
    """The kind of each node, one letter each in the lab's notation."""
    token_s: float
    """The token timeout."""
    anchor: int
    """A node whose daemon is never terminated, so that its memory use can be tracked over the whole run."""
    faults: tuple[Fault, ...] = tuple(Fault)
    """The kinds of faults to draw."""
    clean_cuts: float = 0.4
    """The share of cuts that hit a working cluster, and last until the other nodes go on without the victims."""

    @property
    def nodes(self) -> range:
        return range(1, len(self.kinds) + 1)


def draw_schedule(seed: str, seconds: float, terrain: Terrain) -> list[Action]:
    """Generate one round's faults, sorted by start time. All of them end by `seconds`."""
    source = random.Random(seed)
    return sorted(_draw(source, seconds, terrain), key=lambda action: action.at_s)


def _draw(source: random.Random, seconds: float, terrain: Terrain) -> Iterator[Action]:
    at_s = calm_at_s = 0.0
    while True:
        fault = source.choices(terrain.faults, [WEIGHTS[fault] for fault in terrain.faults])[0]
        nodes = _victims(source, fault, terrain)
        percent = source.choice((1, 5, 20, 50))
        is_clean_cut = fault in CUTS and source.random() < terrain.clean_cuts
        if is_clean_cut:
            at_s, lasts_s = calm_at_s + RECOVERY_S, source.uniform(3.0, 4.0) * terrain.token_s
        else:
            # Often one fault at a time; sometimes the next begins before the ring has recovered.
            at_s += source.choice((source.uniform(0.05, 0.5), source.uniform(0.3, 1.5), source.uniform(1.0, 3.0)))
            lasts_s = _duration(source, fault, terrain.token_s)
        if at_s + 0.5 > seconds:
            return
        stores = tuple(node for node in nodes if terrain.kinds[node - 1] == "T")
        restart_at_s = at_s + source.uniform(0.3, 2.0) * terrain.token_s
        if is_clean_cut and stores and restart_at_s < seconds and source.random() < 0.5:
            # The disk may hold a write that will be undone, and without quorum the store cannot find out.
            yield Action(restart_at_s, 0.0, Fault.STORE, stores)
            lasts_s = restart_at_s - at_s + RESTART_S
        if nodes:
            action = Action(at_s, min(lasts_s, seconds - at_s), fault, nodes, percent, readmits=is_clean_cut)
            yield _with_scarcity(source, action)
            calm_at_s = max(calm_at_s, at_s + lasts_s)


def _with_scarcity(source: random.Random, action: Action) -> Action:
    if action.fault is Fault.PORT:
        return replace(action, capacity=Capacity(round(10 ** source.uniform(0, 3)), 2 ** source.randint(6, 12)))
    if action.fault is Fault.QUOTA:
        return replace(action, factor=round(source.uniform(0.7, 2.0), 1))
    return action


def _duration(source: random.Random, fault: Fault, token_s: float) -> float:
    if fault in (Fault.KILL, Fault.LEAVE, Fault.STORE):
        return source.choice((0.0, source.uniform(0.0, token_s), source.uniform(1.0, 3.0) * token_s))
    if fault in (Fault.PAUSE, Fault.STILL, Fault.FROZEN):
        return source.choice((source.uniform(0.2, 1.0), source.uniform(1.1, 4.0))) * token_s
    if fault in (Fault.PORT, Fault.QUOTA):
        # Long enough to overlap with other faults.
        return source.uniform(2.0, 8.0)
    if fault is Fault.STORM:
        return source.randint(3, 6) * STORM_PERIOD_S
    return source.choice((source.uniform(0.1, 1.0), source.uniform(1.0, 5.0))) * token_s


def _victims(source: random.Random, fault: Fault, terrain: Terrain) -> tuple[int, ...]:
    nodes = list(terrain.nodes)
    mortal = [node for node in nodes if node != terrain.anchor]
    ours = [node for node in nodes if terrain.kinds[node - 1] == "T"]
    match fault:
        case Fault.SPLIT:
            return tuple(sorted(source.sample(nodes, source.randint(1, len(nodes) // 2))))
        case Fault.BRIDGE | Fault.DEAF:
            return tuple(source.sample(nodes, 2))
        case Fault.LOSS | Fault.PORT | Fault.QUOTA:
            return tuple(sorted(source.sample(nodes, source.randint(1, len(nodes)))))
        case Fault.KILL:
            return tuple(sorted(source.sample(mortal, source.choice((1, 1, 1, 2, len(mortal))))))
        case Fault.LEAVE | Fault.STORM:
            return (source.choice(mortal),)
        case Fault.STORE | Fault.DISK:
            # Sometimes all nodes at once, so that only the on-disk state survives.
            return tuple(sorted(source.sample(ours, source.choice((1, 1, 2, len(ours)))))) if ours else ()
        case Fault.GUEST | Fault.STILL | Fault.FROZEN:
            return (source.choice(ours),) if ours else ()
        case Fault.INTERFACE:
            # A corosync node whose interface goes down rebinds to 127.0.0.1 and ends up in several rings.
            return (source.choice(ours),) if ours else ()
        case _:
            return (source.choice(nodes),)
