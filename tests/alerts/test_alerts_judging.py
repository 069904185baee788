"""Which alerts fire, and which node sends them, on complete nodes in the simulator."""

import json
from dataclasses import replace

import pytest

from simulator.verbs import HOST_ACTIONS, NETWORK_ACTIONS
from totemd.alerts.policy import HOLD_DOWN_S, JOIN_S, LEFT_S, OPEN_PER_PROBLEM_MAX, START_S, AlertPolicy
from totemd.client.records import ClusterWarning, decode_events
from totemd.diagnosis.finding import Outcome
from totemd.diagnosis.health.registry import CHECKS
from totemd.files.store.disk import WRITE_REPORTED_S
from totemd.ipc.native.events import history_map
from worlds.noting import HistoryWorld, with_outcome

pytestmark = [pytest.mark.slow, pytest.mark.realtime]


class Watched(HistoryWorld):
    """A cluster in which each node evaluates its alerts every second while its daemon runs."""

    def __init__(self, *watching):
        super().__init__()
        self.run(START_S - JOIN_S)
        self.judges = {nodeid: AlertPolicy(nodeid) for nodeid in watching or (1, 2, 3)}
        self.tellers = set()
        self.told = []
        """Sent alerts: (sender, state, message)."""
        self.watch(2 * JOIN_S)

    def watch(self, duration_s):
        end = self.now + duration_s
        while self.now < end:
            self.run(1.0)
            runs = {nodeid for nodeid, life in self.lives.items() if life.alive}
            for nodeid, judge in self.judges.items():
                if nodeid in runs:
                    self.tell(nodeid, self.evaluate(nodeid))
                if nodeid in runs and nodeid not in self.tellers and judge.may_send_alerts(self.now):
                    self.tellers.add(nodeid)
                    self.group_changed()
            self.tellers &= runs & self.judges.keys()
            self.group_changed()

    def group_changed(self):
        for nodeid, judge in self.judges.items():
            together = {member.nodeid for member in self.seen(nodeid)[0].members} if nodeid in self.tellers else set()
            self.tell(nodeid, judge.set_monitors(self.tellers & together, self.now))

    def tell(self, nodeid, alerts):
        self.told += [(nodeid, alert.state, alert.found[0].sentence) for alert in alerts]

    def evaluate(self, nodeid):
        return self.judges[nodeid].evaluate(*self.facts(nodeid), self.lives[nodeid].node.now)

    def facts(self, nodeid):
        events = decode_events({"events": [history_map(event) for event in self.events(nodeid)]})
        return *self.seen(nodeid), events

    def take(self):
        told, self.told = self.told, []
        return told


@pytest.fixture
def cluster():
    return Watched()


def test_a_partition_is_one_alert_on_each_side(cluster):
    NETWORK_ACTIONS["split"](cluster.network, "1,2|3")
    cluster.watch(30.0)
    alone = "node 3 cannot reach any other node: either its own network is cut, or nodes 1, 2 are down"
    assert sorted(cluster.take()) == [
        (1, "firing", "node 3 is unreachable (no reply from daemon or host)"),
        (3, "firing", f"there is no quorum (1 of 3 votes present, 2 needed): {alone}"),
    ]
    NETWORK_ACTIONS["heal"](cluster.network)
    cluster.watch(HOLD_DOWN_S + 20.0)
    back = "node 3 is back; its network had been cut: its daemon kept running alone"
    assert sorted(cluster.take()) == [(1, "resolved", back), (3, "resolved", f"there is quorum again; {back}")]


@pytest.mark.parametrize("away_s", [0.0, 40.0])
def test_a_rescued_file_alerts_once_even_after_a_partition(cluster, away_s, monkeypatch):
    monkeypatch.setattr("totemd.diagnosis.incidents.RECENT_S", 30.0)
    text = "node 3 could not commit /f (no quorum); the unwritten data is saved in /rescued/f"
    if away_s:
        NETWORK_ACTIONS["split"](cluster.network, "1,2|3")
        cluster.watch(20.0)
    cluster.lives[3].node.reporter.history.note("file_rescued", text, (3,))
    if away_s:
        cluster.watch(20.0)
        cluster.run(away_s)
        NETWORK_ACTIONS["heal"](cluster.network)
    cluster.watch(40.0)
    tellers = [teller for teller, state, sentence in cluster.take() if (state, sentence) == ("passed", text)]
    assert tellers == ([3, 1] if away_s else [1])


def test_a_node_that_returns_at_once_causes_one_alert(cluster):
    cluster.crash(3)
    cluster.watch(1.0)
    cluster.start(3)
    cluster.watch(20.0)
    assert cluster.take() == [(1, "passed", "node 3 is back; its daemon had crashed, or was killed")]
    cluster.watch(60.0)
    assert cluster.take() == []


def test_another_node_takes_over_alerting_from_a_failed_one(cluster):
    cluster.crash(1)
    cluster.watch(10.0)
    assert [(teller, state) for teller, state, _ in cluster.take()] == [(2, "firing")]
    # Recent alerts are sent again, because nobody knows whether they were delivered.
    cluster.crash(2)
    cluster.watch(10.0)
    sentences = [sentence for teller, _, sentence in cluster.take() if teller == 3]
    assert len(sentences) == 2
    assert any("there is no quorum" in sentence for sentence in sentences)
    cluster.start(1)
    cluster.start(2)
    cluster.watch(START_S + HOLD_DOWN_S + 20.0)
    assert {state for _, state, _ in cluster.take()} == {"resolved"}


def test_a_clean_leave_has_a_grace_period(cluster):
    cluster.leave(3)
    cluster.watch(60.0)
    assert cluster.take() == []
    cluster.leave(2)
    cluster.watch(10.0)
    ((teller, _, sentence),) = cluster.take()
    assert teller == 1
    assert sentence.startswith("there is no quorum (1 of 3 votes present, 2 needed): node 2 has left the ring")
    assert LEFT_S > 70.0


def test_an_announced_pause_raises_no_alert(cluster):
    for announced in (True, False):
        if announced:
            cluster.lives[3].node.pauses.announce(10, lambda: None)
            cluster.run(0.5)
        HOST_ACTIONS["stall"](cluster, cluster.hosts[3], 4.0)
        cluster.watch(4.5)
        cluster.lives[3].node.stood_still(4.0, "the process was not scheduled", {}, cluster.hosts[3].clock(cluster.now))
        cluster.watch(15.0)
        assert bool(cluster.take()) is not announced


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [8.0, 28.0])
def test_an_absence_during_an_announced_pause_raises_no_alert(cluster, seconds):
    cluster.lives[3].node.pauses.announce(30, lambda: None, hold=False)
    cluster.run(0.5)
    HOST_ACTIONS["stall"](cluster, cluster.hosts[3], seconds)
    cluster.watch(seconds + 45.0)
    assert not cluster.take()


def test_flapping_alerts_back_off(cluster):
    status, nodes, events = cluster.facts(1)
    warnings = (ClusterWarning("link down", (1, 2), "link 1 to node 2 is down"),)
    alerts = []
    for second in range(1600):
        # Alternate every 40 s.
        shown = () if second // 40 % 2 else warnings
        alerts += cluster.judges[1].evaluate(replace(status, warnings=shown), nodes, events, cluster.now + second)
    assert [(alert.state, alert.found[0].cause) for alert in alerts] == [
        *(("firing", "link_down"), ("resolved", "link_down"), ("firing", "link_down")),
    ]


def test_a_restart_repeats_nothing_and_loses_nothing(cluster):
    cluster.crash(3)
    cluster.watch(10.0)
    assert len(cluster.take()) == 1
    state = json.loads(json.dumps(cluster.judges[1].state()))

    def restart():
        cluster.judges = {1: AlertPolicy(1)}
        cluster.judges[1].restore(state)

    restart()
    cluster.watch(20.0)
    assert cluster.take() == []
    cluster.start(3)
    cluster.run(60.0)
    restart()
    cluster.watch(HOLD_DOWN_S + 5.0)
    assert [(teller, state) for teller, state, _ in cluster.take()] == [(1, "resolved")]


def test_a_late_joiner_does_not_repeat_old_alerts():
    cluster = Watched(2)
    cluster.crash(3)
    cluster.watch(10.0)
    assert len(cluster.take()) == 1
    cluster.judges[1] = AlertPolicy(1)
    cluster.watch(30.0)
    assert cluster.tellers == {1, 2}
    assert cluster.take() == []
    cluster.start(3)
    cluster.watch(HOLD_DOWN_S + 20.0)
    assert [(teller, state) for teller, state, _ in cluster.take()] == [(2, "resolved")]


def test_each_stall_alerts_once(cluster):
    def stall():
        cluster.lives[2].node.stood_still(2.5, "the process was not scheduled", {"cpu": 97.0}, cluster.now)

    stall()
    cluster.watch(120.0)
    assert [(state, "was overloaded" in sentence) for _, state, sentence in cluster.take()] == [("passed", True)]
    stall()
    cluster.watch(10.0)
    assert len(cluster.take()) == 1


@pytest.mark.parametrize("between_s", [3.0, 40.0])
@pytest.mark.parametrize("one_stays_down", [False, True])
@pytest.mark.slow
def test_each_loss_of_quorum_fires_and_is_resolved(between_s, one_stays_down):
    cluster, alerts = Watched(1), []
    cluster.tell = lambda _, new: alerts.extend(new)
    if one_stays_down:
        cluster.crash(3)
    for _ in range(3):
        before = len(alerts)
        NETWORK_ACTIONS["split"](cluster.network, "1|2,3")
        cluster.watch(15.0)
        (fired,) = (alert for alert in alerts[before:] if alert.state == "firing")
        assert fired.ident.startswith("quorum-")
        assert "resolved" not in {alert.state for alert in alerts[before:]}
        NETWORK_ACTIONS["heal"](cluster.network)
        # A node that is cut off repeatedly has to wait out its quarantine.
        for _ in range(120):
            if not cluster.seen(1)[0].quorate:
                cluster.watch(1.0)
        cluster.watch(between_s)
        assert cluster.seen(1)[0].quorate
    if one_stays_down:
        cluster.start(3)
    cluster.watch(10.0)
    alerts += cluster.judges[1].evaluate(*cluster.facts(1), cluster.now + 1000.0)
    fired, resolved = ([alert.ident for alert in alerts if alert.state == state] for state in ("firing", "resolved"))
    assert sorted(set(fired)) == sorted(fired) == sorted(resolved)


def test_a_problem_fires_again_while_another_keeps_their_alert_open(cluster):
    status, nodes, events = cluster.facts(1)
    warnings = tuple(ClusterWarning("link down", (nodeid,), f"link 1 to node {nodeid} is down") for nodeid in (2, 3))
    for gone_s in range(1, 60, 4):
        policy, alerts = AlertPolicy(1), []
        policy.set_monitors([1], cluster.now)
        for second in range(80):
            shown = warnings[:1] if 10 <= second < 10 + gone_s else warnings
            alerts += policy.evaluate(replace(status, warnings=shown), nodes, events, cluster.now + second)
            policy.restore(json.loads(json.dumps(policy.state())))
        assert [alert.state for alert in alerts] == ["firing"] * (1 + (gone_s >= HOLD_DOWN_S))


def replay(cluster, phases, state=None):
    """Return the alerts of each (status, duration) phase. The policy restarts from its stored state in each."""
    (_, nodes, events), now, found = cluster.facts(1), cluster.now, []
    for status, duration_s in phases:
        found.append([])
        policy = AlertPolicy(1)
        policy.restore(state or policy.state())
        policy.set_monitors([1], now)
        for at in (now, now + duration_s):
            found[-1] += [(alert.state, alert.ident) for alert in policy.evaluate(status, nodes, events, at)]
        state = json.loads(json.dumps(policy.state()))
        now += duration_s
    return found


def test_repeated_outages_resolve_together_after_the_last(cluster):
    well = cluster.facts(1)[0]
    for count in range(1, OPEN_PER_PROBLEM_MAX + 3):
        outages = [(well, 3.0), (replace(well, quorate=False), 60.0)] * count
        *during, after = replay(cluster, [*outages, (well, HOLD_DOWN_S - 1), (well, 2.0)])
        fired = [alert for phase in during for alert in phase]
        assert [state for state, _ in fired] == ["firing"] * min(count, OPEN_PER_PROBLEM_MAX)
        assert after == [("resolved", ident) for _, ident in fired]


def test_ids_do_not_repeat_when_ring_and_evidence_stay_the_same(cluster):
    status = cluster.facts(1)[0]
    for well in (status, replace(status, ring=None)):
        for gone_s in (2.0**power for power in range(14)):
            found = replay(cluster, [(replace(well, quorate=False), 10.0), (well, gone_s)] * 6)
            assert len({ident for phase in found for state, ident in phase if state == "firing"}) == 6


def test_the_stored_state_of_a_release_loads(cluster):
    well = cluster.facts(1)[0]
    alert = {"ident": "old", "since": 1.0, "keys": [["quorum", 0]], "cause": "quorum", "sentence": "s", "nodes": []}
    state = {"open": [{**alert, "teller": 1, "gone_at": None}], "past": [["quorum", 0, cluster.now, 60.0, 0.0]]}
    assert replay(cluster, [(well, 59.0), (well, 2.0)], state) == [[], [("resolved", "old")]]


@pytest.fixture(scope="module")
def facts():
    return Watched().facts(2)[:2]


def alerts_of(facts, phases, monitors=(2,), **status):
    """Return node 2's alerts in each phase, which is a duration and the outcomes of the checks that do not pass."""
    policy, now, found = AlertPolicy(2), 1.0, []
    policy.set_monitors(monitors, now)
    for duration_s, outcomes in phases:
        results = [each.result(with_outcome(outcomes.get(each.id, Outcome.PASSED), each.id)) for each in CHECKS]
        results = [replace(each, cause=each.check) for each in results]
        looks = [
            policy.evaluate(replace(facts[0], **status), facts[1], (), at, results) for at in (now, now + duration_s)
        ]
        found.append([(alert.state, alert.check) for alerts in looks for alert in alerts])
        policy.restore(json.loads(json.dumps(policy.state())))
        now += duration_s
    return found


@pytest.mark.parametrize("check", [check.id for check in CHECKS])
def test_every_check_fires_once_and_resolves_only_when_it_passes(facts, check):
    phases = [(LEFT_S, {check: each}) for each in (Outcome.FAILED, Outcome.UNKNOWN, Outcome.FAILED, Outcome.PASSED)]
    expected = [[("firing", check)], [], [], [("resolved", "")]]
    assert alerts_of(facts, phases) == expected
    is_local = check in ("daemon", "files_store", "slow_clients", "witness")
    assert alerts_of(facts, phases, (1, 2)) == (expected if is_local else [[]] * 4)


def test_a_brief_failure_of_a_measurement_raises_nothing(facts):
    assert not any(alerts_of(facts, [(10.0, {"ring_progress": Outcome.FAILED}), (1.0, {})] * 5))
    assert not any(alerts_of(facts, [(WRITE_REPORTED_S + 5, {"files_disk": Outcome.FAILED})]))


def test_a_ring_that_never_finishes_synchronizing_alerts(facts):
    failed = {"ring_progress": Outcome.FAILED, "quorum": Outcome.FAILED}
    assert alerts_of(facts, [(60.0, failed)], syncing=True) == [[("firing", "ring_progress")]]


@pytest.mark.parametrize(("first_s", "between_s"), [(15.0, 3.0), (15.0, 20.0), (7.0, 1.0)])
def test_no_return_is_announced_during_a_second_outage(cluster, first_s, between_s):
    NETWORK_ACTIONS["split"](cluster.network, "1,2|3")
    cluster.watch(first_s)
    NETWORK_ACTIONS["heal"](cluster.network)
    cluster.watch(between_s)
    cluster.take()
    NETWORK_ACTIONS["split"](cluster.network, "1,2|3")
    cluster.watch(20.0)
    assert "passed" not in {state for _, state, _ in cluster.take()}
