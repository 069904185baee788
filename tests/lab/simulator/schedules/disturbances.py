"""Generates brief, realistic stalls and network outages that must not get a healthy node evicted.

`bench/totemd_bench/disturbances.py` applies the same stalls and outages to real daemons.
"""

# The stalls and outages are modelled on published measurements.

import math
from collections.abc import Iterable, Iterator
from random import Random
from typing import Final

from simulator.schedules.schedule import Action, NetworkPath, Schedule
from totemd.config.timing import DEFAULTS
from totemd.ids import NodeId
from totemd.record import record

SILENCE_S: Final = 1.0
"""The value of `totem.silence` in these simulations: how long a node may be silent before it is declared failed."""

FORMED_S: Final = 10.0
"""The time that the simulated ring gets to form before the first stall or outage is injected."""
LASTS_S: Final = 300.0
"""How long the simulation keeps injecting stalls and outages."""

# This is below 1 to allow for delays in stopping and waking the node.
HEALTHY: Final = 0.9
"""The maximum length of a simulated stall or outage that a node is expected to survive as a ring member.

The value is a fraction of the timeout after which the other nodes would declare the node failed.
"""

CONSENSUS: Final = 1.2
"""The default consensus timeout, as a multiple of the token timeout."""

# Holding the token uses up part of the token timeout, so injected stalls are shortened by this time per node.
TOKEN_REST_S: Final = 0.1
"""How long each node is assumed to hold the token before forwarding it, while the ring is idle."""

LOSS_PERCENT: Final = 1
"""The background packet loss at every node, in percent."""

LONG_S: Final = 0.6
LONG_ONES_MAX: Final = 2
# A flapping node may rightly be excluded, so the simulation spaces each node's long outages out to avoid that.
FLAPPING_S: Final = 16.0
"""The length, in seconds, of the sliding window in which the simulator limits repeated outages of one node.

Within the window, it injects at most LONG_ONES_MAX outages that last longer than LONG_S seconds. With more, the cluster
could rightly exclude the node for flapping.
"""

REST_S: Final = (1.0, 4.0)
"""The minimum and maximum time between two injected stalls or outages."""


@record
class Disturbance:
    """A transient fault that a healthy node must survive without being excluded."""

    kind: str
    """The kind of fault.

    - `daemon`: the daemon stalls, but its host's kernel still answers.
    - `machine`: the whole host stalls.
    - `link`: the node can neither send nor receive packets.
    - `much lost`: some of the packets sent to the node are lost.
    - `all lost`: all packets sent to the node are lost.
    """
    lasts_s: float


def _log_normal(median: float, p99: float, chance: Random) -> float:
    return median * math.exp(chance.gauss(0, 1) * math.log(p99 / median) / 2.326)


def draw(chance: Random, *, silence_s: float, token_timeout_s: float, nodes: int) -> Disturbance:
    """Pick a random stall or network outage that is short enough for the affected node to stay in the ring.

    `chance` is the random number generator, and `silence_s` is the failure detection timeout.
    """
    # An outage of the whole host stays below the failure timeout `silence_s`. A stall of only the daemon stays below
    # the token timeout plus the consensus timeout.
    # In a two-node cluster, neither node keeps quorum without the other's lease grants.
    daemon_s = (1 + CONSENSUS) * token_timeout_s - TOKEN_REST_S * nodes if nodes > 2 else silence_s
    kind, lasts_s, most_s = chance.choice(
        (
            ("daemon", _log_normal(0.3, 15.0, chance), daemon_s),
            ("machine", _log_normal(0.05, 0.3, chance), silence_s),
            ("machine", chance.uniform(0.1, silence_s), silence_s),
            ("link", chance.uniform(0.1, silence_s), silence_s),
            ("much lost", 0.5, silence_s),
            ("all lost", 0.2, silence_s),
        )
    )
    return Disturbance(kind, min(lasts_s, HEALTHY * most_s))


def disturbed(seed: int, nodes: int) -> Schedule:
    """Return a schedule that injects brief stalls and outages into random nodes for minutes, with default timeouts."""
    chance = Random(f"disturbed {seed}")
    token_ms = DEFAULTS["token"] + DEFAULTS["token_coefficient"] * max(0, nodes - 2)
    everyone = range(1, nodes + 1)
    actions = [Action(0.0, "start", nodeid) for nodeid in everyone]
    begin_s = at_s = FORMED_S
    long_ones: dict[NodeId, list[float]] = {nodeid: [] for nodeid in everyone}
    while at_s < begin_s + LASTS_S:
        at_s = round(at_s + chance.uniform(*REST_S), 6)
        drawn = draw(chance, silence_s=SILENCE_S, token_timeout_s=token_ms / 1000, nodes=nodes)
        nodeid = chance.choice(everyone)
        if drawn.lasts_s > LONG_S:
            long_ones[nodeid] = [end_s for end_s in long_ones[nodeid] if at_s - end_s < FLAPPING_S]
            if len(long_ones[nodeid]) >= LONG_ONES_MAX:
                continue
            long_ones[nodeid].append(at_s + drawn.lasts_s)
        actions += _actions(drawn, at_s, nodeid, everyone)
        actions.append(Action(at_s, "send", chance.choice(everyone), ("1", "30", "0")))
        at_s += drawn.lasts_s
    actions.append(Action(begin_s, "watch", 0, (repr(round(at_s - begin_s, 6)),)))
    return Schedule(
        seed=seed,
        nodes=nodes,
        votes=(1,) * nodes,
        path=NetworkPath(delay_s=0.0003, jitter=0.4, loss=LOSS_PERCENT / 100),
        totem=(("token", str(token_ms)), ("token_coefficient", "0"), ("silence", str(round(SILENCE_S * 1000)))),
        quorum=(),
        actions=tuple(sorted(actions, key=lambda action: action.at_s)),
        calm_s=round(at_s + REST_S[1], 6),
    )


def _actions(drawn: Disturbance, at_s: float, nodeid: NodeId, everyone: Iterable[NodeId]) -> Iterator[Action]:
    lasts = repr(round(drawn.lasts_s, 6))
    if drawn.kind in ("daemon", "machine"):
        yield Action(at_s, "pause", nodeid, (lasts,))
    if drawn.kind in ("machine", "link", "all lost"):
        others = ",".join(str(other) for other in everyone if other != nodeid)
        yield Action(at_s, "split", 0, (f"{nodeid}|{others}",))
        yield Action(round(at_s + drawn.lasts_s, 6), "heal")
    if drawn.kind == "much lost":
        yield Action(at_s, "choke", nodeid, ("0.8", lasts))
