"""The single decisions of a service's controller that whole failovers rarely reach, or do not show."""

from pathlib import Path

import pytest
from test_ha_decisions import RunnerWorld, running

from totemd.ha.core.lifecycle import retreat, waits
from totemd.ha.core.lifecycle.contention import WARM_UP_S
from totemd.ha.core.lifecycle.leaving import IDLE_TENURE_S
from totemd.ha.core.lifecycle.requests import Requests
from totemd.ha.core.lifecycle.service import KILL_LEAD_S
from totemd.ha.core.local.starts import START_SLOT_S, STARTS_MAX
from totemd.ha.core.model.conditions import Condition, Effect
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.observation import Observation, unable
from totemd.ha.core.model.warning_kinds import STALLED_STANDBY
from totemd.ha.core.placing.refuges import Plight
from totemd.ha.core.ports import Purpose
from totemd.ha.core.timer import Timer
from totemd.ownership.rules import Terms
from totemd.ownership.states import State
from totemd.record import replace

WEB = Definition(Resources(("a.service",)))
LOSS = Condition("no-uplink", "192.0.2.1", "no cable", Effect.LEAVES)


def service_of(node):
    return node.runner.services["web"]


def test_the_limits_are_those_of_the_specification():
    chapter = " ".join((Path(__file__).parents[3] / "protocol/27-service-ownership.md").read_text().split())
    for phrase in (
        f"first look at changed units | {waits.LOOK_S:g} s",
        f"the same refuge for {retreat.WAIT_S:g} s without a break",
        f"for {retreat.CARRIER_WAIT_S:g} s, if `no-carrier` has lasted",
        f"starts at most {STARTS_MAX} services with units at once. A start counts for at most {START_SLOT_S:g} s",
        f"within the last {retreat.RETREAT_EXPIRY_S / 60:g} minutes, it waits {retreat.REPEAT_WAIT_S:g} s",
    ):
        assert phrase in chapter
    assert waits.START_MAX_S == 24 * 3600


def retreats(refuges_at, seconds, *, lacks_carrier=False):
    """Return the seconds at which an owner leaves, if it gets the service back a second after each release."""
    timer = Timer()
    owner = retreat.Retreat(timer)
    left_at = []
    for now in seconds:
        timer.begin(now)
        owner.update(Plight(LOSS, lacks_carrier, refuges_at(now)), is_owner=not owner.due, is_stopping=False)
        if owner.due:
            left_at.append(now)
    return left_at


def test_a_node_retreats_twice_in_ten_minutes_and_quickly_again_after_hours():
    seconds = [*range(700), *range(7200, 7220)]
    assert retreats(lambda now: {2} if now < 7200 else {3}, seconds) == [10, 42, 611, 643, 7210]
    assert retreats(lambda _: {2}, range(40), lacks_carrier=True) == [3, 35]


def test_two_refuges_do_not_add_up_their_time():
    assert retreats(lambda now: {2 + now // 8 % 2}, range(100)) == []
    assert retreats(lambda now: {2 + now // 8 % 2, 4}, range(20)) == [10]


def test_a_restart_is_owed_only_by_a_copy_from_before_the_request():
    requests = Requests(replace(WEB, restart=4), Timer())
    assert [requests.wants_restart(replace(WEB, restart=number), State.RUNNING) for number in (3, 4, 5)] == [0, 0, 1]
    states = (State.STOPPED, State.ASSIGNED, State.RUNNING, State.ADOPTING, State.STOPPING)
    assert [requests.wants_restart(replace(WEB, restart=5), state) for state in states] == [0, 0, 1, 1, 0]


def test_a_request_is_recent_for_a_second():
    timer = Timer()
    requests = Requests(WEB, timer)
    timer.begin(100.0)
    assert not requests.is_recent()
    requests.note_arrival(100.0)
    assert requests.is_recent()
    assert timer.next_at == 101.0


def test_a_new_runner_waits_only_so_long_for_a_member_that_does_not_report():
    cluster, owner = running(allow=(1,))
    cluster.change(started=False)
    cluster.run()
    cluster.nodes[3].has_runner = False
    owner.restart()
    cluster.change(started=True)
    assert cluster.run(WARM_UP_S - 0.1, 49) == []
    assert cluster.run(1, 10) == [1]


def test_a_service_that_outlasts_its_grace_period_is_killed_just_before_its_deadline():
    cluster, owner = running()
    owner.is_slow = True
    owner.term = ""
    deadline = owner.deadline
    cluster.run(deadline - KILL_LEAD_S - 0.01 - cluster.now)
    assert (owner.state, owner.purpose, owner.killed) == (State.STOPPING, Purpose.DEADLINE, False)
    assert deadline - 0.5 < service_of(owner).due_at < deadline
    cluster.run(0.02, 1)
    assert owner.killed


def test_a_copy_beside_the_owner_s_is_killed_after_the_stop_timeout():
    cluster, _ = running(terms=Terms(3, 7))
    standby = cluster.nodes[2]
    standby.is_slow = True
    standby.state = State.STRAY
    cluster.run(0.1, 1)
    cluster.run(6.9)
    assert (standby.state, standby.killed) == (State.STOPPING, False)
    cluster.run(0.2, 1)
    assert standby.killed


@pytest.mark.parametrize(("old_s", "new_s", "meanwhile_s"), [(5, 9, 5), (9, 5, 5), (0, 9, 9), (9, 0, 9)])
def test_the_watchdog_keeps_both_promises_until_a_change_is_acknowledged(old_s, new_s, meanwhile_s):
    cluster, owner = running(terms=Terms(watchdog_s=old_s))
    fed_s = []
    owner.feed_watchdog = lambda timeout_s: fed_s.append(timeout_s) or ""
    owner.write = lambda *arguments: held.append(arguments)
    held = []
    cluster.change(terms=Terms(watchdog_s=new_s))
    cluster.run(1)
    assert fed_s[-1] == meanwhile_s
    del owner.write
    for arguments in held:
        owner.write(*arguments)
    cluster.run(2)
    assert fed_s[-1] == cluster.record.terms.watchdog_s == new_s


def test_a_stall_counts_for_the_partner_only_if_another_node_reports_it():
    cluster, _ = running()
    for nodeid, node in cluster.nodes.items():
        kinds = (STALLED_STANDBY, "frozen", "unverified")
        conditions = [Condition(kind, f"{kind} {nodeid}", "it is so") for kind in kinds]
        node.probed = Observation(conditions=(*conditions, Condition(STALLED_STANDBY, "", "it is so")))
    cluster.run()
    partner = service_of(cluster.nodes[2]).partner()
    assert partner.stalled == {f"{STALLED_STANDBY} 1", f"{STALLED_STANDBY} 3"}


@pytest.mark.parametrize(
    ("change", "bystanders"),
    [("", [1, 3]), ("lost", []), ("blocked", []), ("stopped", [1, 2, 3]), ("unplaced", []), ("copy", [1])],
)
def test_a_node_stands_by_only_while_it_has_nothing_to_stop_claim_or_fence(change, bystanders):
    cluster = RunnerWorld(revision=1, prefer=(2,))
    if change == "unplaced":
        for node in cluster.nodes.values():
            node.probed = unable("no unit")
    cluster.run()
    cluster.nodes[2].has_runner = change != "lost"
    cluster.nodes[2].is_slow = change == "blocked"
    cluster.change(started=change not in ("stopped", "blocked"))
    if change == "blocked":
        cluster.run()
        cluster.nodes[2].state = State.BLOCKED
    elif change == "copy":
        cluster.nodes[3].is_slow = True
        cluster.nodes[3].state = State.STRAY
    cluster.run(1)
    found = [nodeid for nodeid, node in cluster.nodes.items() if service_of(node).is_bystander(cluster.lease(node))]
    assert found == bystanders


def test_a_halted_service_that_cannot_start_again_is_stopped_for_good_and_released():
    cluster, owner = running()
    cluster.nodes[2].is_slow = True
    cluster.nodes[2].state = State.STRAY
    cluster.run()
    owner.stop = lambda purpose: setattr(owner, "state", State.HALTED if purpose is Purpose.RESTART else State.STOPPED)
    cluster.change(request=1, restart=1)
    cluster.run(IDLE_TENURE_S - 1, 56)
    assert (owner.state, cluster.record.owner) == (State.HALTED, owner.me)
    cluster.run(3)
    assert (owner.state, cluster.record.owner.instance) == (State.STOPPED, "")
