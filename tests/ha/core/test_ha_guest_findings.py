"""What follows from a guest that would run emulated, or whose memory does not load."""

import pytest
from test_ha_migration import Site, fail_back
from test_ha_observation import findings, status

from totemd.documents import encode
from totemd.ha.core.model.conditions import Condition, Effect
from totemd.ha.core.model.observation import Observation
from totemd.ha.core.model.paths import NODES
from totemd.ha.core.model.reports import Exposure
from totemd.ha.core.model.warning_kinds import EMULATED, UNLOADABLE_STATE
from totemd.ownership.states import State
from totemd.record import replace
from totemd.releases import PREVIOUS


def with_emulation(*nodeids):
    site = Site(prefer=(1, 2, 3))
    for nodeid in site.nodes:
        guest = site.guest(nodeid)
        guest.exposure = Exposure(qemu_version=(7, 2))
        if nodeid in nodeids:
            effect = Effect.WARNS if nodeid == 1 else Effect.LAST_RESORT
            guest.probed = Observation(conditions=(Condition(EMULATED, "web", "no KVM", effect, is_certain=False),))
    site.run()
    return site


def test_a_standby_without_kvm_is_the_last_choice_but_usable():
    site = with_emulation(2)
    assert [node.last_resort for node in status(site).nodes] == [False, True, False]
    site.drain(1)
    assert site.source.target == 3
    site = with_emulation(2, 3)
    site.drain(1)
    assert site.source.target == 2


def test_without_kvm_on_any_node_the_standbys_are_ready_even_for_failback():
    site = with_emulation(1, 2, 3)
    assert [node.ready for node in status(site).nodes] == [False, True, True]
    assert findings(site) == ["service_failover.warning"]
    fail_back(site)
    assert site.source.target == 2


@pytest.mark.parametrize(("emulating", "target"), [((1,), 3), ((1, 2, 3), 2), ((), 2)])
def test_the_previous_release_gets_no_emulated_guest_if_it_has_kvm(emulating, target):
    site = with_emulation(*emulating)
    site.put(f"{NODES}/2", encode(replace(site.snapshot.reports[2], version=f"{PREVIOUS}.0")))
    assert ("upgrade the node" in status(site).nodes[1].problem) == (target == 3)
    site.drain(1)
    assert site.source.target == target


def test_the_current_release_gets_an_emulated_guest_although_it_has_kvm():
    site = with_emulation(1)
    assert [node.problem for node in status(site).nodes[1:]] == ["", ""]
    site.drain(1)
    assert site.source.target == 2


def test_memory_is_called_unloadable_once_no_node_is_left_to_try():
    site = Site()
    failure = Observation(conditions=(Condition(UNLOADABLE_STATE, "web", "damaged"),))
    site.guest(2).probed = failure
    site.run()
    assert findings(site) == []
    site.source.after_start = State.STARTING
    site.source.probed = failure
    site.request(restarts=True)
    assert findings(site) == ["services"]
    site.guest(3).probed = failure
    site.run()
    assert findings(site) == ["services.unloadable"]
