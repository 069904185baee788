"""Two groups of nodes reach each other only through a third: the side that has a majority keeps quorum [QUAR-1]."""

from random import Random

import pytest

from simulator.history import QuorumChanged
from simulator.run import run_seed
from simulator.schedules.faults import PRESETS
from simulator.schedules.schedule import decode_schedule

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.simulation]

# The checker protects a majority once its nodes have run for a lease.
ONSET_S, LASTS_S = 0.7, 1.5

SHAPES = [
    (large, count - large - small, small)
    for count in range(3, 10)
    for small in range(1, count // 2 + 1)
    for large in range(small, count - small)
]
"""The sizes of the larger side, the bridge and the smaller side."""


def listed(nodes):
    return ",".join(map(str, sorted(nodes)))


@pytest.mark.parametrize("shape", SHAPES, ids=lambda shape: "-".join(map(str, shape)))
def test_a_bridge_does_not_cost_the_majority_its_quorum(shape):
    count = sum(shape)
    for position in range(1, count + 1):
        random = Random(f"{shape} {position}")
        nodes = random.sample([nodeid for nodeid in range(1, count + 1) if nodeid != position], count - 1)
        large, small = nodes[: shape[0]], nodes[-shape[2] :]
        bridge = [position, *nodes[shape[0] : -shape[2]]]
        onset_s = ONSET_S + random.uniform(0, 0.1)
        lines = [f"seed {position}", f"nodes {count}", "totem token 330", "totem token_coefficient 0"]
        lines += [f"at 0 start {nodeid}" for nodeid in range(1, count + 1)]
        lines += [f"at {onset_s:.4f} bridge {listed(large)}|{listed(bridge)}|{listed(small)}"]
        text = "\n".join([*lines, f"calm {onset_s + LASTS_S:.4f}"])
        outcome = run_seed(position, nodes=(1, 9), faults=PRESETS["all"], schedule=decode_schedule(text, "test"))
        assert outcome.violations == [], text
        changes = [event for event in outcome.history if isinstance(event, QuorumChanged)]
        last = {event.node: event for event in changes if event.time < onset_s + LASTS_S}
        assert 2 * sum(event.quorate for event in last.values()) > count, text
