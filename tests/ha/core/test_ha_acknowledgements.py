"""An acknowledgement covers the one node or unit that it names, and no other."""

from itertools import combinations

import pytest
from test_ha_decisions import RunnerWorld

from totemd.ha.core.model.conditions import Condition, Effect
from totemd.ha.core.model.observation import Observation, maybe_present

NONE_ONE_OR_BOTH = [accepted for count in range(3) for accepted in combinations((2, 3), count)]


@pytest.mark.parametrize("accepted", NONE_ONE_OR_BOTH)
def test_each_node_that_cannot_rule_out_a_copy_holds_the_start_back(accepted):
    cluster = RunnerWorld(revision=1, prefer=(1,), acknowledged=tuple(f"unobserved:{nodeid}" for nodeid in accepted))
    cluster.run(0.1, 1)
    for nodeid in (2, 3):
        cluster.nodes[nodeid].probed = maybe_present("no answer")
    assert cluster.run(100) == [1] * (len(accepted) == 2)
    reporting = [nodeid for nodeid in (2, 3) if cluster.snapshot.fitness[nodeid]["web"].unobserved]
    assert reporting == [nodeid for nodeid in (2, 3) if nodeid not in accepted]


@pytest.mark.parametrize("accepted", NONE_ONE_OR_BOTH)
def test_that_holds_before_the_nodes_have_rewritten_their_reports(accepted):
    cluster = RunnerWorld(revision=1)
    cluster.run(0.1, 1)
    for nodeid in (2, 3):
        cluster.nodes[nodeid].probed = maybe_present("no answer")
    cluster.run()
    cluster.change(acknowledged=tuple(f"unobserved:{nodeid}" for nodeid in accepted))
    assert list(cluster.placement.sightings.unobserved) == [nodeid for nodeid in (2, 3) if nodeid not in accepted]


@pytest.mark.parametrize("accepted", NONE_ONE_OR_BOTH)
@pytest.mark.parametrize(("kind", "effect"), [("unstartable", Effect.WARNS), ("missing", Effect.LAST_RESORT)])
def test_a_node_is_shunned_until_the_warnings_of_both_units_are_accepted(kind, effect, accepted):
    cluster = RunnerWorld(revision=1, prefer=(1, 2), acknowledged=tuple(f"{kind}:u{number}" for number in accepted))
    cluster.run(0.1, 1)
    conditions = tuple(Condition(kind, f"u{number}", "it may fail", effect) for number in (2, 3))
    cluster.nodes[3].probed = Observation(conditions=conditions)
    cluster.run()
    eligibility = cluster.placement.eligibility
    ready = set(eligibility.candidates) - eligibility.last_resorts
    assert ready == ({1, 2, 3} if len(accepted) == 2 else {1, 2})
