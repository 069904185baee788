"""OWN-42: what the owner record says after a stop has confirmed a payload."""

import pytest
from test_ha_unconfirmed_copies import UNIT, with_absent_node

from totemd.ha.core.model.reports import ManagedUnit
from totemd.ownership.rules import UnitPayload
from totemd.ownership.states import State

SUSPECTED = (UnitPayload(UNIT, "docker:web"),)
CONFIRMED = (UnitPayload(UNIT, "docker:web", is_confirmed=True),)


@pytest.mark.parametrize("is_node_absent", [False, True])
def test_the_release_stores_what_the_stop_has_confirmed_unless_a_node_would_miss_the_guard(is_node_absent):
    cluster = with_absent_node("docker:web")
    cluster.nodes[3].has_runner = True
    workload = cluster.nodes[1].workloads["web"]
    workload.units = (ManagedUnit(UNIT, may_return=True, payloads=SUSPECTED),)
    cluster.change(started=True)
    assert cluster.run(10) == [1]
    cluster.nodes[3].has_runner = not is_node_absent
    workload.is_slow = True
    cluster.change(started=False)
    cluster.run(1)
    assert cluster.record.pinned_to == 1

    workload.units = (ManagedUnit(UNIT, lifts_pin=True, payloads=CONFIRMED),)
    workload.state = State.STOPPED
    workload.is_slow = False
    cluster.run(5)
    assert not cluster.record.owner.instance
    assert cluster.record.payloads == (SUSPECTED if is_node_absent else CONFIRMED)
    assert cluster.record.pinned_to == (1 if is_node_absent else 0)
    cluster.change(started=True, prefer=(2,))
    assert cluster.run(20) == ([] if is_node_absent else [2])
