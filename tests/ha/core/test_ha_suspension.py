"""A service whose failed stop has cost one host costs no other (OWN-30)."""

import pytest
from test_ha_fencing import Site

from totemd.documents import encode
from totemd.ha.core.model.definitions import Resources
from totemd.ha.core.model.paths import OWNERS
from totemd.ha.core.model.reports import Caveat
from totemd.ha.core.ports import Power, Purpose
from totemd.ownership.rules import Blame, Setup, Terms
from totemd.ownership.states import State
from totemd.record import replace

WATCHDOG = {"terms": Terms(1, 1, 2), "devices": ()}
EITHER = pytest.mark.parametrize("settings", [WATCHDOG, {}], ids=["watchdog", "device"])


def never_run(count=1, **settings):
    """Return a site whose record of the service "web" shows no completed start."""
    site = Site(count, **settings)
    site.owner.state = State.FAILED
    site.owner.is_slow = True
    site.run(0.2, 2)
    path = f"{OWNERS}/web"
    site.put(path, encode(replace(site.record, ran_on=0, previous=site.snapshot.versions[path])))
    site.run(0.1, 1)
    return site


def failed_over(**settings):
    """Return a site whose service has cost node 1, which is back, and now runs on node 2."""
    site = Site(**settings)
    site.owner.block()
    lose_owner(site)
    assert site.run(20) == [2]
    boot_owner(site)
    site.owner = site.nodes[2]
    site.calls = []
    site.run()
    return site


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


def cut_off_owner(site):
    site.run(1)
    site.owner.term = ""
    site.owner.is_member = False
    lose_owner(site)
    site.owner.term = "next"


def block_next_start(site, versions, **changes):
    """Restart the service with these versions of its agents' files. Both the start and its stop fail."""
    owner = site.owner

    def start(_token):
        owner.started_versions = versions
        owner.state = State.FAILED
        owner.is_slow = True

    owner.start = start
    site.change(request=1, restart=1, **changes)
    site.run(2)
    assert owner.state is State.STOPPING
    owner.state = State.BLOCKED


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
def test_a_service_that_has_never_run_costs_no_host_and_is_suspended_if_that_is_lost(settings, boots_at_once):
    site = never_run(**settings)
    site.owner.state = State.BLOCKED
    site.assert_nothing_happens(1000)
    assert is_fed(site)
    cut_off_owner(site)
    if boots_at_once:
        boot_owner(site)
    assert site.record.blame.cause == "details"
    assert_suspended_until_started(site)


@EITHER
def test_the_hosts_other_services_fail_over(settings):
    site = never_run(2, **settings)
    site.owner.state = State.BLOCKED
    cut_off_owner(site)
    site.run(20)
    assert site.snapshot.owners["s1"].owner.nodeid == 2
    assert site.snapshot.owners["s1"].state == State.RUNNING


@EITHER
@pytest.mark.parametrize(
    "command", [{}, {"started": False}, {"request": 1, "target": 3}, {"request": 1, "restart": 1}], ids=str
)
def test_a_service_that_has_run_fails_over_and_costs_no_other_host_until_it_is_started(settings, command):
    site = failed_over(**settings)
    site.change(**command)
    site.owner.block()
    site.assert_nothing_happens(1000)
    assert is_fed(site)
    site.change(request=2, target=0, started=True)
    lose_owner(site)
    assert site.run(20) == [1]


@EITHER
def test_it_still_fails_over_from_an_owner_that_is_cut_off(settings):
    site = failed_over(**settings)
    site.owner.is_slow = True
    site.owner.term = ""
    site.owner.is_member = False
    lose_owner(site)
    site.run(20)
    assert (site.record.owner.nodeid, site.record.state) == (1, State.RUNNING)
    assert site.record.blame.is_final


def test_a_signalled_release_does_not_forgive_a_lost_host():
    site = failed_over(**WATCHDOG)
    site.owner.has_store = False
    site.owner.runner.leave()
    assert site.run(10) == [1]
    assert site.record.blame.is_final


def test_the_reset_waits_for_the_record_but_not_beyond_the_deadline():
    site = Site(**WATCHDOG)
    site.owner.has_store = False
    site.owner.block()
    assert site.run(600) == []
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
    assert len(site.run(100)) == 1
    assert site.record.blame.is_final


def test_a_signal_about_a_service_that_has_never_run_costs_no_host():
    site = never_run()
    site.owner.has_store = False
    site.owner.state = State.BLOCKED
    site.assert_nothing_happens(1000)


@EITHER
@pytest.mark.parametrize(
    ("versions", "changes", "is_spared"),
    [
        ((5, 9), {}, False),
        ((5, 0), {}, False),
        ((5, 9), {"revision": 2, "failback": True}, False),
        ((6, 9), {}, True),
        ((5, 9), {"revision": 2, "resources": Resources(("typo.service",))}, True),
    ],
)
def test_only_a_setup_that_has_run_costs_a_host(settings, versions, changes, is_spared):
    site = Site(**settings)
    site.owner.started_versions = (5, 9)
    site.owner.state = State.RUNNING
    site.run()
    block_next_start(site, versions, **changes)
    assert site.run(12) == []
    assert (is_fed(site) and not site.calls) == is_spared


def test_an_agent_of_unknown_version_does_not_count_as_edited():
    site = Site(**WATCHDOG)
    site.owner.started_versions = (0,)
    site.owner.state = State.RUNNING
    site.run()
    block_next_start(site, (5,))
    site.run(2)
    assert not is_fed(site)


@pytest.mark.parametrize("changes", [{}, {"revision": 2, "resources": Resources(("typo.service",))}])
def test_a_mistaken_edit_shows_without_fencing_too(changes):
    site = Site(devices=())
    block_next_start(site, (), **changes)
    site.run(2)
    assert site.nodes[2].runner.services["web"].placement.standing.has_never_run == bool(changes)


def test_the_setup_that_has_run_outlasts_a_release():
    site = Site()
    site.change(started=False)
    assert site.run(2) == []
    assert not site.record.owner.instance
    assert site.record.ran_with != Setup()


def test_a_service_that_ran_with_an_unrecorded_setup_is_fenced():
    site = never_run(**WATCHDOG)
    path = f"{OWNERS}/web"
    site.put(path, encode(replace(site.record, ran_on=1, ran_with=Setup(), previous=site.snapshot.versions[path])))
    site.owner.state = State.BLOCKED
    site.run(2)
    assert not is_fed(site)


@EITHER
def test_remains_after_the_boot_cost_no_second_reset(settings):
    site = never_run(**settings)
    site.owner.state = State.BLOCKED
    site.run(1)
    site.owner.boot()
    site.run(0.1, 1)
    site.owner.state = State.STRAY
    site.run(1)
    site.owner.state = State.BLOCKED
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
    site.owner.state = State.STOPPED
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
    assert owner.state is State.STOPPING
    owner.state = State.BLOCKED
    owner.term = "next"
    lose_owner(site)
    assert site.run(20) == [2]
    assert site.record.blame == Blame()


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


@EITHER
def test_a_stalled_disk_is_left_only_if_fencing_would_end_the_stop(settings):
    def can_take_over(site):
        return site.owner.runner.services["web"].partner().can_take_over

    assert can_take_over(Site(**settings))
    assert not can_take_over(Site(allow=(1,), **settings))
    assert not can_take_over(Site(devices=()))
    assert not can_take_over(never_run(**settings))
    assert not can_take_over(failed_over(**settings))


def test_the_owner_learns_which_disks_of_its_standbys_have_stalled():
    site = Site()
    site.owner.warnings = (Caveat("stalled-standby:r2", "stalled"),)
    site.nodes[2].warnings = (Caveat("stalled-standby:r0", "stalled"), Caveat("replication:r1", "behind"))
    site.run()
    assert site.owner.runner.services["web"].partner().stalled == {"r0"}
