"""A healthy node that a partition left in a ring with a sick one returns to the others without it."""

from random import Random

import pytest

from simulator.history import QuorumChanged
from simulator.run import run_seed
from simulator.schedules.faults import PRESETS
from simulator.schedules.schedule import decode_schedule

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.simulation]

RETURNED_S, CALM_S = 12, 16


def listed(nodes):
    return ",".join(map(str, sorted(nodes)))


@pytest.mark.parametrize("seed", range(6))
def test_a_sick_partner_does_not_keep_a_node_out(seed):
    random = Random(seed)
    count = random.randint(4, 7)
    sick, stranded, *others = random.sample(range(1, count + 1), count)
    # With odd seeds so many nodes are down that the others need the stranded node's vote.
    others = others[: count // 2] if seed % 2 else others
    down = set(range(1, count + 1)) - {sick, stranded, *others}
    lines = [f"seed {seed}", f"nodes {count}", "votes" + " 1" * count, "totem token 1000", "totem token_coefficient 0"]
    lines += [f"at 0 start {nodeid}" for nodeid in (sick, stranded, *others)]
    lines += [
        f"at 2 split {listed({*others, *down})}|{listed((sick, stranded))}",
        f"at {random.uniform(5, 7):.3f} bridge {listed({*others, *down})}|{stranded}|{sick}",
        f"calm {CALM_S}",
    ]
    outcome = run_seed(seed, nodes=(1, 9), faults=PRESETS["all"], schedule=decode_schedule("\n".join(lines), "test"))
    assert outcome.violations == []
    changes = [event for event in outcome.history if isinstance(event, QuorumChanged) and event.time < CALM_S]
    for nodeid in (stranded, *others):
        last = [event for event in changes if event.node == nodeid][-1]
        assert (last.quorate, set(last.members)) == (True, {stranded, *others})
        assert last.time < RETURNED_S
