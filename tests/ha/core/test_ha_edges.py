"""The documented limits of services, and decisions that need an unusual situation."""

import json

import pytest
from test_ha_decisions import RunnerWorld, running
from test_ha_ownership import contender
from test_ha_plan import Crowd

from totemd.documents import InvalidDocument, decode, encode
from totemd.ha.core.lifecycle.failback import FAILBACK_S
from totemd.ha.core.lifecycle.leaving import IDLE_TENURE_S
from totemd.ha.core.local.following import FollowedCheck
from totemd.ha.core.model.definitions import Definition, Policy, Resources, Supervision
from totemd.ha.core.model.paths import DEFINITIONS, NODES, POLICY
from totemd.ha.core.model.reports import Caveat
from totemd.ha.core.node.reporter import Reporter
from totemd.ha.core.placing.plan import plan
from totemd.ha.core.timer import Timer
from totemd.ownership.rules import RETRY_S, Contender
from totemd.ownership.states import State


@pytest.mark.parametrize(
    ("kind", "field", "least", "most"),
    [
        (Contender, "nodeid", 0, 2**63 - 1),
        (Supervision, "check_interval_s", 0.1, 3600),
        (Supervision, "check_timeout_s", 0.1, 3600),
        (Supervision, "check_failures", 1, 1000),
        (Supervision, "startup_s", 1, 86400),
        (Supervision, "restart_wait_s", 0, 86400),
        (Supervision, "stop_limit_s", 1, 86400),
    ],
)
def test_the_range_of_a_number(kind, field, least, most):
    for valid, invalid in ((least, least - 1), (most, most + 1)):
        assert getattr(decode(kind, json.dumps({field: valid}).encode()), field) == valid
        with pytest.raises(InvalidDocument):
            decode(kind, json.dumps({field: invalid}).encode())


def test_a_stored_definition_without_supervision_keeps_its_meaning():
    found = decode(Supervision, b"{}")
    assert (found.check_interval_s, found.check_timeout_s, found.check_failures, found.startup_s) == (1, 3, 3, 120)


@pytest.mark.parametrize("unit", ["b", "../b.service", "b.slice", f"{'b' * 250}.service", "a.service"])
def test_each_shared_unit_is_checked(unit):
    Resources(("a.service",), shared=("c.target",)).validate()
    with pytest.raises(InvalidDocument):
        Resources(("a.service",), shared=("c.target", unit)).validate()


def test_the_cause_of_a_failed_check_changes_at_most_every_ten_seconds():
    timer = Timer()
    check, shown = FollowedCheck(timer), set()
    for second in range(31):
        timer.begin(second)
        check.update(str(second))
        shown.add(check.failure)
    assert shown == {"0", "10", "20", "30"}


def test_a_new_contender_has_promised_no_watchdog():
    assert contender().watchdog_s == 0


def test_a_service_does_not_move_to_a_node_with_more_of_its_partners():
    cluster = Crowd(0, 2)
    for name, nodeid in (("a", 1), ("b", 2), ("c", 2)):
        cluster.add(name, allow=(nodeid,))
    cluster.add("web", apart_from=("a", "b", "c"))
    assert cluster.settle()["web"] == 1
    # Its own node is no candidate now, but keeps what runs there.
    cluster.nodes[1].problem = "the unit file is being replaced"
    assert cluster.run(FAILBACK_S * 2, 100) == []


def test_an_unchanged_plan_wakes_no_service():
    cluster, _ = running()
    placements = {"web": cluster.placement}
    assert plan(placements, {}) == ["web"]
    assert plan(placements, {}) == []


def test_a_removed_service_no_longer_counts_in_the_plan():
    cluster, _ = running(2)
    standby = cluster.nodes[2].runner
    cluster.change(prefer=(), started=False)
    cluster.run()
    cluster.put(POLICY, encode(Policy(maintenance=True)))
    cluster.change(started=True)
    cluster.run()
    assert standby.services["web"].placement.chosen == 2
    del cluster.files[f"{DEFINITIONS}/s1"]
    standby.observe(cluster.snapshot, cluster.now, cluster.now)
    standby.step(cluster.now)
    assert standby.services["web"].placement.chosen == 1


def test_a_failed_report_is_repeated_after_one_read():
    cluster = RunnerWorld()
    node = cluster.nodes[1]
    reporter = Reporter(node.me, node)
    reporter.step(0.0, "", leaving=False)
    done, _ = node.writes.pop()
    del cluster.files[f"{NODES}/1"]
    done(0, 1.0)
    reporter.step(1.0 + RETRY_S, "", leaving=False)
    assert not node.writes
    reporter.observe(cluster.snapshot, 1.0)
    reporter.step(1.0 + RETRY_S, "", leaving=False)
    assert node.writes


@pytest.mark.parametrize("maintenance", [False, True])
def test_an_unacknowledged_claim_of_an_unwanted_service_is_released_except_in_maintenance(maintenance):
    cluster = RunnerWorld(prefer=(1,), started=False)
    cluster.run()
    node = cluster.nodes[1]
    node.loses_replies = True
    cluster.change(started=True)
    assert cluster.run(0.5, 5) == []
    assert cluster.record.owner == node.me
    cluster.change(started=False, maintenance=maintenance)
    assert cluster.run(1, 10) == []
    assert cluster.record.owner.instance == (node.me.instance if maintenance else "")


def test_a_report_that_fits_is_not_shortened():
    cluster, node = running()
    node.warnings = tuple(Caveat(f"w:{number}", "x" * 900) for number in range(30))
    cluster.run()
    assert cluster.placement.sightings.fitness[1].warnings == node.warnings


def test_a_definition_that_is_written_again_does_not_disturb_the_workload():
    cluster, node = running()
    node.configure = pytest.fail
    service = node.runner.services["web"]
    service.define(decode(Definition, encode(service.definition)), cluster.now, removed=False)
    assert cluster.run() == []


def test_a_service_is_managed_until_its_freeze_is_acknowledged():
    cluster, node = running()
    cluster.change(maintenance=True)
    cluster.run(0.1, 1)
    assert node.runner.owned(cluster.now)
    cluster.run()
    assert not node.runner.owned(cluster.now)


def test_a_failed_stop_rules_out_an_automatic_takeover_even_after_a_restart():
    """OWN-6."""
    cluster, node = running()
    node.is_slow, node.state = True, State.FAILED
    cluster.run()
    node.state = State.BLOCKED
    for _ in range(2):
        cluster.run()
        assert (cluster.record.state, cluster.record.terms.mode) == ("blocked", "manual")
        node.restart()
        node.state = State.STRAY


def test_an_owner_that_is_about_to_start_waits_for_a_slow_store():
    """OWN-10: nothing has failed, and it has no reason to leave."""
    cluster = RunnerWorld(revision=1, prefer=(1,))
    node = cluster.nodes[1]
    for _ in range(20):
        cluster.run(0.1, 1)
        if "web" in cluster.snapshot.owners:
            break
    # The claim is acknowledged, but the read that must precede the start hangs, and so does the next write.
    node.store_hangs = True
    for done, version in node.writes:
        done(version, cluster.now + 0.01)
    node.runner.expect_restart(cluster.now)
    assert cluster.run(IDLE_TENURE_S - 1) == []
    assert cluster.run(5) == [2]
