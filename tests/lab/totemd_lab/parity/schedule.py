"""Draws a round from a seed: a cluster, its corosync.conf, and the steps that disturb it."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from random import Random

DEFAULT_TOKEN_MS = 3000
COEFFICIENT_MS = 125
"""What Proxmox writes as `token_coefficient`."""
CONSENSUS = 1.2
"""corosync's consensus timeout, in token timeouts."""
NOTICE_S = 2.5
"""Time to form a ring and to tell the clients, on a busy host."""
EPISODES_PER_ROUND = 4

Nodes = frozenset[int]


@dataclass(frozen=True)
class Outage:
    """Cut the network between the sides."""

    sides: tuple[tuple[int, ...], ...]
    seconds: float
    rest_s: float
    """How long the cluster has been whole before the step."""
    hurried: bool = False
    """The writers do not rest at the moment of the cut."""
    ragged: bool = False
    """The nodes become deaf one after the other, instead of all at once."""

    def __str__(self) -> str:
        sides = " | ".join(",".join(map(str, side)) for side in self.sides)
        return f"{'ragged ' * self.ragged}cut {sides} for {self.seconds:.1f} s{', hurried' * self.hurried}"


@dataclass(frozen=True)
class Restart:
    """Stop or kill a daemon, and start it again. Its client goes on."""

    node: int
    killed: bool
    seconds: float
    rest_s: float

    def __str__(self) -> str:
        return f"{'kill' if self.killed else 'stop'} {self.node} for {self.seconds:.1f} s"


@dataclass(frozen=True)
class Stall:
    """Freeze a daemon, as a snapshot of its virtual machine does. Its client goes on."""

    node: int
    seconds: float
    rest_s: float

    def __str__(self) -> str:
        return f"stall {self.node} for {self.seconds:.1f} s"


@dataclass(frozen=True)
class Reload:
    """Write a new version of all files, and reload them from one node."""

    node: int
    token_ms: int | None
    rest_s: float

    def __str__(self) -> str:
        return f"reload on {self.node} with token {self.token_ms or 'unset'}"


Step = Outage | Restart | Stall | Reload


@dataclass(frozen=True)
class Round:
    """A cluster and its steps. Each step begins when the cluster has recovered from the one before."""

    seed: int
    transport: str
    token_ms: int | None
    writers: tuple[int, ...]
    """How many each node has."""
    steps: tuple[Step, ...] = ()
    fixed_pings: bool = False
    """The file sets knet's timers. Where they follow the token, lowering it takes all of corosync's links down."""
    managed: bool = False
    """totemd's nodes are a managed cluster."""

    @property
    def nodes(self) -> Nodes:
        return frozenset(range(1, len(self.writers) + 1))

    def is_majority(self, nodes: Sequence[int] | Nodes) -> bool:
        return 2 * len(nodes) > len(self.writers)

    def timeout_s(self, token_ms: int | None) -> float:
        """Return the token timeout that results from this `token`."""
        return ((token_ms or DEFAULT_TOKEN_MS) + (len(self.writers) - 2) * COEFFICIENT_MS) / 1000

    def __str__(self) -> str:
        ring = f"{'managed, ' * self.managed}{self.transport}"
        return f"seed {self.seed}: {ring}, token {self.token_ms or 'unset'}, writers {self.writers}"


def exclusion_s(timeout_s: float) -> float:
    """Return the time after which corosync has certainly gone on without a silent node."""
    return (1 + CONSENSUS) * timeout_s + NOTICE_S


def _rest_s(random: Random) -> float:
    return random.uniform(0.3, 1.5)


def _outage(random: Random, plan: Round, seconds: float, count: int = 0) -> Outage:
    """Cut off `count` nodes, by default a minority."""
    nodes = random.sample(sorted(plan.nodes), len(plan.nodes))
    largest = (len(nodes) - 1) // 2
    count = count or random.choice((1, largest, largest))
    sides = [nodes[:count], nodes[count:]]
    if count > 1 and random.random() < 0.2:
        sides = [nodes[:1], nodes[1:count], nodes[count:]]
    ordered = tuple(tuple(sorted(side)) for side in sides)
    return Outage(ordered, seconds, _rest_s(random), hurried=random.random() < 0.5, ragged=random.random() < 0.3)


def _split(random: Random, plan: Round) -> list[Step]:
    return [_outage(random, plan, exclusion_s(plan.timeout_s(plan.token_ms)) + random.uniform(0.1, 1))]


def _halves(random: Random, plan: Round) -> list[Step]:
    seconds = exclusion_s(plan.timeout_s(plan.token_ms)) + random.uniform(0.1, 1)
    return [_outage(random, plan, seconds, len(plan.nodes) // 2)]


def _blips(random: Random, plan: Round) -> list[Step]:
    """Outages around the token timeout, most of them shorter."""
    timeout_s = plan.timeout_s(plan.token_ms)
    return [_outage(random, plan, timeout_s * random.uniform(0.1, limit)) for limit in (0.8, 0.8, 2.2)]


def _flapping(random: Random, plan: Round) -> list[Step]:
    """The same nodes fail again soon after each return."""
    outage = _outage(random, plan, plan.timeout_s(plan.token_ms) * random.uniform(1.3, 2) + 0.6)
    return [replace(outage, rest_s=random.uniform(1, 3)) for _ in range(random.randint(3, 4))]


def _raising(random: Random, plan: Round) -> list[Step]:
    """Raise the timeout. An outage follows that is longer than the old one, and shorter than the new one."""
    seconds = exclusion_s(plan.timeout_s(plan.token_ms)) + 0.1
    token_ms = round(seconds * random.uniform(1.4, 2)) * 1000
    return [Reload(random.choice(sorted(plan.nodes)), token_ms, _rest_s(random)), _outage(random, plan, seconds)]


def _lowering(random: Random, plan: Round) -> list[Step]:
    """Raise the timeout and lower it again, with an outage between the two values after each."""
    reload, outage = _raising(random, plan)
    # After a restart, the higher value is in force even where only a new ring applies it.
    between = random.choice((outage, Restart(random.choice(sorted(plan.nodes)), False, 0.5, _rest_s(random))))
    # The leases that were granted under the higher value must expire first.
    last = replace(_outage(random, plan, outage.seconds), rest_s=plan.timeout_s(reload.token_ms) + 1)
    return [reload, between, *_reload(random, plan), last]


def _reload(random: Random, plan: Round) -> list[Step]:
    return [Reload(random.choice(sorted(plan.nodes)), plan.token_ms, _rest_s(random))]


def _restart(random: Random, plan: Round) -> list[Step]:
    seconds = random.choice((0.3, 1.0, exclusion_s(plan.timeout_s(plan.token_ms))))
    return [Restart(random.choice(sorted(plan.nodes)), random.random() < 0.5, seconds, _rest_s(random))]


def _stall(random: Random, plan: Round) -> list[Step]:
    """A daemon resumes after its lease has ended: before the others have a new ring, or after that."""
    timeout_s = plan.timeout_s(plan.token_ms)
    seconds = random.choice((timeout_s * random.uniform(1, 1.3), random.uniform(timeout_s, exclusion_s(timeout_s))))
    return [Stall(random.choice(sorted(plan.nodes)), seconds, _rest_s(random))]


EPISODES: dict[str, tuple[int, Callable[[Random, Round], list[Step]]]] = {
    "split": (5, _split),
    "halves": (2, _halves),
    "blips": (2, _blips),
    "flapping": (1, _flapping),
    "raising": (1, _raising),
    "lowering": (1, _lowering),
    "reload": (1, _reload),
    "restart": (3, _restart),
    "stall": (2, _stall),
}
"""Each kind of episode, with its weight."""


def draw_round(seed: int, episodes: Sequence[str] = (), *, managed: bool = False) -> Round:
    """Return the seed's round. It has the named episodes, or else random ones."""
    random = Random(seed)
    writers = tuple(random.randint(1, 4) for _ in range(random.choice((3, 4, 5, 5, 6))))
    transport = random.choice(("knet", "knet", "knet", "udpu", "udp"))
    if managed and transport == "knet":
        # A managed cluster cannot use knet.
        transport = "udp"
    plan = Round(seed, transport, random.choice((None, 1500, 1500, 2000)), writers, managed=managed)
    weights = [weight for weight, _ in EPISODES.values()]
    names = episodes or random.choices(list(EPISODES), weights, k=EPISODES_PER_ROUND)
    if "raising" in names:
        # The other episodes count on the first timeout.
        names = [*(name for name in names if name != "raising"), "raising"]
    steps = tuple(step for name in names for step in EPISODES[name][1](random, plan))
    return replace(plan, steps=steps, fixed_pings="lowering" in names)
