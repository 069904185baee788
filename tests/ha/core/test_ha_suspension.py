"""A service whose failed stop has cost one host costs no other (OWN-30)."""

import pytest
from test_ha_fencing import Site

from totemd.ha.core.ownership import Blame, Terms
from totemd.ha.core.ports import Power, Purpose
from totemd.ha.core.states import State

WATCHDOG = {"terms": Terms(1, 1, 2), "devices": ()}
EITHER = pytest.mark.parametrize("settings", [WATCHDOG, {}], ids=["watchdog", "device"])


def is_fed(site):
    return site.owner.fed_at == site.now


def lose_owner(site):
    """Let the watchdog or the device end the blocked owner."""
    site.run(12)
    if site.calls:
        site.confirm()
    else:
        assert not is_fed(site)
    site.owner.leave()


def boot_owner(site):
    site.owner.boot()
    site.owner.is_slow = False
    site.owner.has_store = True


def assert_suspended_until_started(site):
    assert site.run(100) == []
    assert not site.record.owner.instance
    assert (site.record.blame.nodeid, site.record.blame.is_final) == (1, True)
    for node in site.nodes.values():
        node.restart("after a power cut")
    assert site.run(10000) == []
    site.change(request=1)
    assert len(site.run(10)) == 1
    assert site.record.blame == Blame()


@EITHER
@pytest.mark.parametrize("boots_at_once", [False, True])
def test_the_service_stays_down_until_it_is_started(settings, boots_at_once):
    site = Site(**settings)
    site.owner.block()
    lose_owner(site)
    if boots_at_once:
        boot_owner(site)
    assert site.record.blame.cause == "details"
    assert_suspended_until_started(site)


@EITHER
def test_the_hosts_other_services_fail_over(settings):
    site = Site(2, **settings)
    site.owner.block()
    lose_owner(site)
    assert site.run(20) == [2]
    assert site.snapshot.owners["s1"].state == State.RUNNING


def test_the_reset_waits_for_the_record_but_not_beyond_the_deadline():
    site = Site(**WATCHDOG)
    site.owner.has_store = False
    site.owner.block()
    site.run(10)
    assert is_fed(site)
    site.owner.term = ""
    site.run(1.1)
    assert not is_fed(site)


def test_the_fencer_records_the_blame_for_an_owner_without_a_store():
    site = Site()
    site.owner.has_store = False
    site.owner.block()
    site.run(12)
    # The device acts although the agent has failed.
    site.confirm(Power.UNKNOWN)
    boot_owner(site)
    assert_suspended_until_started(site)


@EITHER
def test_remains_after_the_boot_cost_no_second_reset(settings):
    site = Site(**settings)
    site.owner.block()
    site.run(1)
    site.owner.boot()
    site.run(0.1, 1)
    site.owner.condition = State.STRAY
    site.run(1)
    site.owner.condition = State.BLOCKED
    site.assert_nothing_happens(100)
    assert site.record.state == State.BLOCKED
    assert is_fed(site)


@EITHER
@pytest.mark.parametrize("then", ["nothing", "the runner restarts", "the store is down"])
def test_a_stop_that_succeeds_after_all_is_forgiven(settings, then):
    site = Site(**settings)
    site.owner.block()
    site.change(allow=(2, 3))
    site.run(1)
    assert site.record.blame.nodeid == 1
    site.owner.condition = State.STOPPED
    site.owner.has_store = then != "the store is down"
    if then == "the runner restarts":
        site.owner.restart()
    assert site.run(5) == [2]


@EITHER
@pytest.mark.parametrize("cause", ["partition", "shutdown"])
def test_a_host_that_was_being_lost_anyway_is_not_blamed_on_the_service(settings, cause):
    site = Site(**settings)
    owner = site.owner
    owner.is_slow = True
    if cause == "partition":
        owner.term = ""
    else:
        owner.runner.leave(purpose=Purpose.SHUTDOWN)
    site.run(4 if cause == "partition" else 15)
    assert owner.condition is State.STOPPING
    owner.condition = State.BLOCKED
    owner.term = "next"
    lose_owner(site)
    assert site.run(20) == [2]


def test_an_earlier_partition_excuses_nothing():
    site = Site(**WATCHDOG)
    site.owner.term = ""
    site.run(2)
    site.owner.term = "next"
    assert site.run(2) == [1]
    site.owner.block()
    site.run(1)
    assert site.record.blame.nodeid == 1


def test_without_fencing_a_reboot_by_hand_ends_a_failed_stop():
    site = Site(devices=())
    site.owner.block()
    site.run(1)
    boot_owner(site)
    assert site.run(10) == [1]
