"""Generates the runs that judge a ring with slow ports or CPU quotas, and adds such scarcity to other schedules."""

from collections.abc import Iterator
from dataclasses import replace
from math import ceil, inf
from random import Random
from typing import Final

from simulator.schedules.faults import Faults
from simulator.schedules.generator import parts_text
from simulator.schedules.schedule import Action, NetworkPath, Schedule
from totemd.ids import NodeId
from totemd.wire.cpg import MCAST_OVERHEAD

MEGABITS: Final = 1, 2, 5, 10, 30, 100, 300, 1000
QUEUES_KIB: Final = 64, 128, 256, 1024, 4096
COMEBACK_S: Final = 15.0

_FORMED_S: Final = 6.0
# These limit the cost of a run: it simulates every packet, and records every message on every node.
_BULK_BYTES_MAX: Final = 6_000_000
_BULK_MESSAGES_MAX: Final = 4000
_BULK_S: Final = 4.0


def _action(at_s: float, verb: str, node: NodeId = 0, *arguments: object) -> Action:
    words = (f"{word:.6g}" if isinstance(word, float) else str(word) for word in arguments)
    return Action(round(at_s, 6), verb, node, tuple(words))


def _with(schedule: Schedule, actions: list[Action]) -> Schedule:
    return replace(schedule, actions=tuple(sorted([*schedule.actions, *actions], key=lambda action: action.at_s)))


def _some(nodes: range, random: Random) -> list[NodeId]:
    """Return one of the nodes, several, or all."""
    return sorted(random.sample(nodes, random.choice((1, random.randint(1, len(nodes)), len(nodes)))))


def _quiet_ring(seed: int, sizes: tuple[int, int], faults: Faults, random: Random) -> Schedule:
    """Return a cluster with production timeouts on a sound local network, whose nodes start and do nothing."""
    count = random.randint(*sizes)
    transports = ("udp", "udpu") if faults.replicated else ("udp", "udp", "udpu", "knet")
    transport = faults.transport or random.choice(transports)
    managed = faults.replicated or (transport != "knet" and random.random() < 0.4)
    totem = [("secauth", "on") if faults.sealed or random.random() < 0.5 else ("crypto_cipher", "none")]
    totem += [("cluster_id", f"{seed % 2**32 + 1:032x}")] if managed else []
    totem += [("silence", "1000")] if random.random() < 0.8 else []
    return Schedule(
        seed=seed,
        nodes=count,
        votes=(1,) * count,
        path=NetworkPath(delay_s=random.choice((0.0001, 0.00025, 0.001)), jitter=0.1, reordering=0),
        totem=tuple(totem),
        quorum=(),
        actions=tuple(_action(random.uniform(0.0, 0.5), "start", nodeid) for nodeid in range(1, count + 1)),
        calm_s=0.0,
        one_socket=int(transport == "udpu"),
        links=int(transport == "knet"),
    )


def bulk_run(seed: int, sizes: tuple[int, int], faults: Faults) -> Schedule:
    """Return a run in which some nodes send bulk through slow ports, while the others send small messages."""
    random = Random(f"bulk {seed}")
    ring = _quiet_ring(seed, sizes, faults, random)
    nodes = range(1, ring.nodes + 1)
    megabits, queue_kib = random.choice(MEGABITS), random.choice(QUEUES_KIB)
    # A shaper often limits only the way towards a node.
    uplink = random.choice((megabits, megabits, 0))
    actions = [_action(_FORMED_S - 1, "port", nodeid, megabits, uplink, queue_kib) for nodeid in _some(nodes, random)]
    if ring.nodes > 2 and random.random() < 0.2:
        # What a member may send must not depend on the joins that it happened to get.
        actions.append(_action(0.0, "nojoin", *random.sample(nodes[1:], 2), 1.0))
    actions.append(_action(_FORMED_S, "measure"))
    senders = random.sample(nodes, random.choice((1, 1, max(1, ring.nodes - 1), ring.nodes)))
    copies = max(1, ring.nodes - 1) if uplink and (ring.one_socket or ring.links) else 1
    bytes_per_s = megabits * 1e6 / 8 / copies
    share = max(150_000, min(_BULK_BYTES_MAX, _BULK_S * bytes_per_s)) / len(senders)
    size = random.choice((1_000_000, 1_000_000, 64_000, 1000, 100))
    if len(senders) > 1:
        size = min(size, max(64_000, int(share)))
    count = min(ceil(share / (size + MCAST_OVERHEAD)), _BULK_MESSAGES_MAX // len(senders))
    # A run that takes twice as long as the ports allow has failed anyway.
    lasts_s = 2.0 + 2 * len(senders) * count * (size + MCAST_OVERHEAD) / bytes_per_s
    gap_s = min(lasts_s / 20, 0.2) * max(1, ring.nodes - len(senders)) if megabits < 100 else 0.02
    for nodeid in nodes:
        stream = (count, size, 0) if nodeid in senders else (ceil(lasts_s / gap_s), 64, gap_s)
        actions.append(_action(_FORMED_S + 0.001, "stream", nodeid, *stream))
    return replace(_with(ring, actions), calm_s=round(_FORMED_S + lasts_s, 3))


def budget_run(seed: int, sizes: tuple[int, int], faults: Faults) -> Schedule:
    """Return a run in which a ring is disturbed once, while its daemons have little more CPU than they need."""
    random = Random(f"budget {seed}")
    ring = _quiet_ring(seed, sizes, faults, random)
    nodes = range(1, ring.nodes + 1)
    budget_at, disturbed_at = _FORMED_S + 4.0, _FORMED_S + 8.0
    relieved_at = disturbed_at + random.choice((3.0, 3.0, random.uniform(0.5, 8.0)))
    calm_s = round(relieved_at + COMEBACK_S + 5.0, 3)
    factor = random.choice((1.3, 1.3, 1.5, 2.0, 3.0))
    actions = []
    for nodeid in nodes if random.random() < 0.7 else _some(nodes, random):
        actions += [_action(_FORMED_S, "cpu", nodeid, 1), _action(budget_at, "budget", nodeid, factor)]
    if random.random() < 0.25:
        megabits, queue_kib = random.choice(MEGABITS[1:4]), random.choice(QUEUES_KIB)
        actions += [_action(_FORMED_S, "port", one, megabits, megabits, queue_kib) for one in _some(nodes, random)]
    senders = _some(nodes, random)
    # The less a ring has to do, the smaller its budget is beside the cost of forming a ring.
    if per_s := random.choice((0, 3, 10, 10, 30, 100)):
        gap_s = len(senders) / per_s
        actions += [_action(_FORMED_S - 1, "stream", one, ceil(2 * calm_s / gap_s), 100, gap_s) for one in senders]
    actions.append(_action(budget_at, "steady", 0, disturbed_at - budget_at - 0.001))
    victim, order, cut = random.choice(nodes), random.sample(nodes, ring.nodes), max(1, ring.nodes // 2)
    split = _action(disturbed_at, "split", 0, parts_text(order[:cut], order[cut:]))
    others = (
        _action(disturbed_at, "pause", victim, relieved_at - disturbed_at),
        _action(disturbed_at, random.choice(("crash", "off")), victim, 1),
        _action(disturbed_at, "loss", 0, 1),
        _action(disturbed_at, "stream", victim, 1, 200_000, 0),
    )
    actions += [random.choice((split, random.choice(others))), _action(relieved_at, "relieve", 0, COMEBACK_S)]
    return replace(_with(ring, actions), calm_s=calm_s)


def with_scarcity(schedule: Schedule, share: float) -> Schedule:
    """Return `schedule`, in the fraction `share` of all seeds with slow ports, CPU quotas or lost joins added."""
    random = Random(f"scarcity {schedule.seed}")
    # The deadlines of a timed failover allow for no further fault.
    is_timed = schedule.locks or any(action.verb in ("stay", "watch", "survivor") for action in schedule.actions)
    if random.random() >= share or is_timed or schedule.nodes < 2:
        return schedule
    kinds = random.choice(((_ports,), (_ports,), (_quotas,), (_ports, _quotas), (_lost_joins,), (_lost_joins, _ports)))
    return _with(schedule, [action for kind in kinds for action in kind(schedule, random)])


def _period(schedule: Schedule, random: Random) -> tuple[float, float]:
    """Return the begin and the end of a fault. An infinite end leaves it to the end of all faults."""
    begin_s = random.choice((0.0, random.uniform(0.0, schedule.calm_s)))
    return begin_s, random.choice((inf, random.uniform(begin_s, schedule.calm_s)))


def _ports(schedule: Schedule, random: Random) -> Iterator[Action]:
    nodes = range(1, schedule.nodes + 1)
    begin_s, end_s = _period(schedule, random)
    for nodeid in _some(nodes, random):
        megabits = random.choice(MEGABITS)
        speeds = random.choice(((megabits, megabits), (megabits, megabits), (megabits, 0), (0, megabits)))
        yield _action(begin_s, "port", nodeid, *speeds, random.choice((16, *QUEUES_KIB)))
        if end_s < inf:
            yield _action(end_s, "port", nodeid, 0, 0, 0)
    for nodeid in _some(nodes, random) if random.random() < 0.7 else ():
        count, size = random.choice(((1, 300_000), (4, 30_000), (100, 300)))
        yield _action(random.uniform(begin_s, min(end_s, schedule.calm_s)), "stream", nodeid, count, size, 0)


def _quotas(schedule: Schedule, random: Random) -> Iterator[Action]:
    begin_s, end_s = _period(schedule, random)
    for nodeid in _some(range(1, schedule.nodes + 1), random):
        yield _action(begin_s, "cpu", nodeid, random.choice((0.01, 0.03, 0.1, 0.3)))
        if end_s < inf:
            yield _action(end_s, "cpu", nodeid, 0)


def _lost_joins(schedule: Schedule, random: Random) -> Iterator[Action]:
    for _ in range(random.randint(1, 3)):
        begin_s, end_s = _period(schedule, random)
        listener, speaker = random.sample(range(1, schedule.nodes + 1), 2)
        yield _action(begin_s, "nojoin", listener, speaker, min(end_s, schedule.calm_s) - begin_s)
