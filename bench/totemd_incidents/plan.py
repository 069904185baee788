"""Draws the cluster and the incidents of each run from a seed."""

import random
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final


class Scope(Enum):
    """The part of the cluster that an incident hits."""

    PEER = auto()
    """The daemon or network of a node other than the observer."""
    NETWORK = auto()
    """The observer's view of several nodes, which would hide a PEER incident."""
    SERVICE = auto()
    """A store, quorum device or clock on any node. The membership stays intact."""
    LATENT = auto()
    """A file of any node, whose damage would show at the next start. Such kinds run only if they are named."""
    PAST = auto()
    """A node that has recovered before the other incident begins."""


ANY_RING: Final = ("managed", "managed", "managed", "udp", "udpu", "knet")
"""Half of the clusters are managed: encrypted multicast, with stores. Only `udp` is unencrypted."""


@dataclass(frozen=True)
class Kind:
    """A kind of incident. Its parameter is drawn from `values`."""

    text: str
    scope: Scope = Scope.PEER
    rings: tuple[str, ...] = ANY_RING
    values: Sequence[int] = (0,)


KINDS: Final = {
    "loss": Kind("node {nodes} loses {value} % of its packets", values=range(20, 71)),
    "delay": Kind("packets of node {nodes} take {value} ms each way", values=range(500, 1201)),
    "flapping": Kind("node {nodes} flaps: down for silence + 1 s, up for {value} ms", values=range(100, 3001)),
    "mtu": Kind("packets of node {nodes} above {value} bytes are dropped", values=range(600, 1301)),
    "stolen": Kind("another host takes the address of node {nodes}"),
    "reject": Kind("a firewall on node {nodes} rejects the ring's port"),
    "one_way": Kind("packets are dropped in one direction between nodes {nodes}"),
    "crash": Kind("the daemon of node {nodes} is killed"),
    "silent_crash": Kind("the daemon of node {nodes} is killed together with its crash notifier"),
    "power_off": Kind("node {nodes} loses power"),
    "freeze": Kind("the daemon of node {nodes} is suspended"),
    "overload": Kind("the daemon of node {nodes} runs for 300 ms, then stalls for {value} ms", values=range(800, 3001)),
    "clone": Kind("a clone of node {nodes} starts at another address", rings=("udp", "udpu", "knet")),
    "twin": Kind("a clone of node {nodes} starts at the same address", rings=("managed", "udp")),
    "nat": Kind("node {nodes} restarts behind source NAT", rings=("udpu", "knet")),
    "no_secauth": Kind("node {nodes} restarts without encryption", rings=("udpu", "knet")),
    "wrong_key": Kind("node {nodes} restarts with another key", rings=("udpu", "knet")),
    "reboot": Kind("node {nodes} shuts down cleanly and is still rebooting"),
    "multicast": Kind("the switch stops forwarding multicast", Scope.NETWORK, ("managed", "udp")),
    "firewalled": Kind("a firewall on the observer, node {nodes}, drops incoming UDP", Scope.NETWORK),
    "split": Kind("the network splits evenly, with nodes {nodes} on the far side", Scope.NETWORK),
    "stores_dead": Kind("the store is killed on node {nodes}", Scope.SERVICE, ("managed",)),
    "slow_disk": Kind("the replica's disk on node {nodes} adds {value} s", Scope.SERVICE, ("managed",), range(2, 9)),
    "qnetd": Kind("qnetd is unreachable", Scope.SERVICE, ("udpu", "knet")),
    "qdevice": Kind("corosync-qdevice is stopped on node {nodes}", Scope.SERVICE, ("udpu", "knet")),
    "clock": Kind("the clock of node {nodes} jumps by {value} s", Scope.SERVICE, values=(-86400, -300, 300, 86400)),
    "broken_file": Kind("the configuration file of node {nodes} is cut short", Scope.LATENT),
    "changed_key": Kind("the key file of node {nodes} is overwritten", Scope.LATENT, ("udpu", "knet")),
    "lost_identity": Kind("the identity of node {nodes} is deleted", Scope.LATENT, ("managed",)),
    "lost_replica": Kind("the replica's database on node {nodes} is deleted", Scope.LATENT, ("managed",)),
    "healed_crash": Kind("earlier, node {nodes} crashed and rejoined", Scope.PAST),
    "healed_cut": Kind("earlier, node {nodes} lost its network and rejoined", Scope.PAST),
    "healed_reboot": Kind("earlier, node {nodes} rebooted and rejoined", Scope.PAST),
}

DRAWN: Final = tuple(name for name, kind in KINDS.items() if kind.scope is not Scope.LATENT)

DEVICE_KINDS: Final = frozenset({"qnetd", "qdevice"})


@dataclass(frozen=True)
class Incident:
    """One fault. For `one_way`, the nodes are the sender and the receiver of the dropped packets."""

    kind: str
    nodes: tuple[int, ...]
    value: int = 0

    def __str__(self) -> str:
        return KINDS[self.kind].text.format(nodes=", ".join(map(str, self.nodes)), value=self.value)


@dataclass(frozen=True)
class Run:
    """A cluster, its incidents in order, and the node whose diagnosis is scored."""

    number: int
    ring: str
    size: int
    observer: int
    incidents: tuple[Incident, ...] = ()
    silence_ms: int = 1000

    def __str__(self) -> str:
        return f"{self.ring}, {self.size} nodes, silence {self.silence_ms}, observer {self.observer}"


def draw_runs(seed: int, count: int, only: Sequence[str] = ()) -> list[Run]:
    """Draw runs in which the kinds take turns. About half get a second incident, unless `only` names the kinds.

    A healed incident is always followed by another one.
    """
    kinds = list(only) or random.Random(seed).sample(DRAWN, len(DRAWN))
    runs = []
    for index in range(count):
        source, first = random.Random(f"{seed}/{index}"), kinds[index % len(kinds)]
        chosen = [first]
        if KINDS[first].scope is Scope.PAST or (not only and source.random() < 0.5):
            chosen.append(source.choice([kind for kind in DRAWN if _can_combine(first, kind)]))
        runs.append(_draw_run(index + 1, chosen, source))
    return runs


def _common_rings(kinds: Sequence[str]) -> list[str]:
    return [ring for ring in ANY_RING if all(ring in KINDS[kind].rings for kind in kinds)]


def _can_combine(one: str, other: str) -> bool:
    scopes = {KINDS[one].scope, KINDS[other].scope}
    hidden = scopes in ({Scope.NETWORK}, {Scope.NETWORK, Scope.PEER}, {Scope.PAST})
    return one != other and not hidden and bool(_common_rings([one, other]))


def _draw_run(number: int, kinds: list[str], source: random.Random) -> Run:
    if "split" in kinds:
        size = 4
    elif DEVICE_KINDS.intersection(kinds):
        size = source.choice((2, 4)) if len(kinds) == 1 else 4
    else:
        # The observer keeps a healthy peer, so that it can tell a peer's fault from its own.
        size = source.randint(2 + len(kinds), 5)
    everyone = range(1, size + 1)
    observer, *unharmed = source.sample(everyone, size)

    def victims(kind: str) -> Sequence[int]:
        match kind, KINDS[kind].scope:
            case "multicast" | "qnetd", _:
                return ()
            case "firewalled", _:
                return [observer]
            case "split", _:
                return sorted(unharmed[:2])
            case "one_way", _:
                return source.sample([unharmed.pop(), source.choice([observer, unharmed[0]])], 2)
            case "stores_dead", _:
                return sorted(source.sample(everyone, source.randint(1, size)))
            case _, Scope.SERVICE | Scope.LATENT:
                return [source.choice([observer, unharmed[0]])]
            case _, Scope.PAST:
                return [source.choice(unharmed)]
            case _:
                return [unharmed.pop()]

    # Services fail before the ring does: a slow disk needs a write, and a wrong clock is meant to misdate later events.
    order = (Scope.PAST, Scope.LATENT, Scope.SERVICE, Scope.PEER, Scope.NETWORK)
    ordered = sorted(kinds, key=lambda kind: (order.index(KINDS[kind].scope), kind != "slow_disk"))
    incidents = tuple(Incident(kind, tuple(victims(kind)), source.choice(KINDS[kind].values)) for kind in ordered)
    # The failure timeouts are the defaults of physical and virtual machines.
    return Run(number, source.choice(_common_rings(kinds)), size, observer, incidents, source.choice((1000, 5000)))
