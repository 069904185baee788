"""When runners power a node off (OWN-22 to OWN-26). The simulator adds the races with real daemons and stores."""

import pytest
from test_ha_decisions import Node, RunnerWorld

from totemd.documents import encode
from totemd.ha.core.model.definitions import FenceDevice, Policy, Resources
from totemd.ha.core.model.paths import DEFINITIONS, FENCE_DEVICES, NODES, POLICY
from totemd.ha.core.model.reports import Caveat, ManagedUnit
from totemd.ha.core.ports import Power
from totemd.ha.core.power.fence_devices import RETEST_S, SAYS_OFF, TEST_S
from totemd.ha.core.power.fencing import BACKOFF_S, START_S
from totemd.ha.core.power.switching import joint_answer
from totemd.ownership.marks import Mark
from totemd.ownership.rules import AUTOMATIC, MANUAL, SETTLE_S, Terms
from totemd.ownership.states import State
from totemd.record import replace

TIMEOUT_S = 20.0
UNITS = {
    "mount": ManagedUnit("srv.mount", disk=True),
    "escapes": ManagedUnit("a", escapes=True),
    "unguarded": ManagedUnit("a", escapes=True, may_return=True),
    "stop-command": ManagedUnit("a", needs_stop_command=True),
}
ACCEPTED = {"acknowledged": ("unfenced:srv.mount",)}


class Server(Node):
    is_member = True

    def call_agent(self, nodeid, action, deadline, done):
        site = self.cluster
        if action == "off":
            site.calls.append((self.nodeid, nodeid))
            site.agent_done = done
        else:
            power, error = site.answers.get(nodeid, (Power.ON, ""))
            # The answer arrives in the next step, as that of a write does.
            self.writes.append((lambda _, now: done(power, error, now), 0))
        return lambda: site.killed.append(action)

    def leave(self):
        self.is_member = self.has_runner = False

    def boot(self):
        self.restart("later")
        self.is_member = True
        self.has_runner = True
        self.state = State.STOPPED

    def block(self, name="web"):
        workload = self.workloads[name]
        workload.is_slow = True
        workload.state = State.FAILED
        self.cluster.run(0.1, 1)
        workload.state = State.BLOCKED


class Site(RunnerWorld):
    """The services run on node 1. The test answers each call for "off"."""

    def __init__(self, count=1, warning="mount:srv.mount", devices=(1, 2, 3), **settings):
        super().__init__(count, revision=1, prefer=(1,), **settings)
        self.nodes = {nodeid: Server(self, nodeid) for nodeid in self.nodes}
        self.calls = []
        self.answers = {}
        self.told = {}
        self.owner = self.nodes[1]
        self.killed = []
        for nodeid in devices:
            self.set_device(nodeid)
        self.run(0.1, 1)
        if warning:
            for node in self.nodes.values():
                for workload in node.workloads.values():
                    workload.units = (UNITS[warning.partition(":")[0]],)
        assert self.run(2, 8) == [1] * count

    def confirm(self, power=Power.OFF):
        error = "no route" if power is Power.UNKNOWN else ""
        self.agent_done(power, error, self.now)

    def assert_nothing_happens(self, seconds):
        assert self.run(seconds) == []
        assert self.calls == []

    def set_device(self, nodeid):
        self.put(f"{FENCE_DEVICES}/{nodeid}", encode(FenceDevice("fence_test", TIMEOUT_S)))

    def lease(self, node):
        members = tuple(nodeid for nodeid, server in self.nodes.items() if server.is_member)
        return replace(super().lease(node), **{"members": members, "dispensable": members, **self.told})

    def reported(self):
        return self.snapshot.device_reports(1, self.present)[2]


@pytest.mark.parametrize(("warning", "grace_s"), [("mount:a", 1), ("escapes:a", 7), ("stop-command:a", 40)])
def test_one_confirmed_poweroff_frees_all_services(warning, grace_s):
    site = Site(3, warning, terms=Terms(grace_s, 2))
    assert site.record.terms.mode == MANUAL
    site.owner.leave()
    site.assert_nothing_happens(grace_s + 2)
    assert site.run(10) == []
    site.confirm()
    assert len(site.run(5)) == 3
    assert site.calls == [(2, 1)]


@pytest.mark.parametrize(
    "settings",
    [{"warning": ""}, {"terms": Terms(1, 1, 2)}, {"devices": (), **ACCEPTED}, {"fencing": "none", **ACCEPTED}],
)
def test_other_services_are_taken_over_by_time(settings):
    site = Site(**settings)
    assert site.record.terms.mode == AUTOMATIC
    site.owner.leave()
    assert site.run(10) == [2]
    assert site.calls == []


@pytest.mark.parametrize("accepted", ["unguarded:a", "escapes:a", "unguarded:other"])
def test_a_payload_that_returns_at_boot_is_taken_over_only_if_that_is_accepted(accepted):
    site = Site(warning="unguarded:a", terms=Terms(1, 1, 2), acknowledged=(accepted,))
    site.owner.leave()
    assert site.run(30) == ([] if accepted == "unguarded:other" else [2])
    assert site.calls == []


def test_a_payload_that_returns_at_boot_pins_its_service_beyond_a_release_until_that_is_accepted():
    site = Site(warning="unguarded:a", terms=Terms(1, 1, 2))
    site.change(target=2, request=1)
    site.assert_nothing_happens(5)
    assert site.owner.workloads["web"].state is State.RUNNING
    site.change(started=False)
    site.run(5)
    assert not site.record.owner.instance
    site.owner.leave()
    site.change(started=True)
    site.assert_nothing_happens(30)
    assert "totemctl service acknowledge web unfenced:a/engine" in site.placement.eligibility.obstacle(2)
    site.change(acknowledged=("unfenced:a/engine",))
    assert site.run(5) == [2]


def test_a_pin_outlasts_the_unmount_of_the_files_that_tell_of_the_payload():
    site = Site(warning="unguarded:a", terms=Terms(1, 1, 2))
    site.change(started=False)
    site.owner.workloads["web"].units = (UNITS["escapes"],)
    assert site.run(5) == []
    assert site.placement.eligibility.candidates == [1]


def test_a_pin_follows_the_payload_while_the_mode_stays_manual():
    site = Site(warning="escapes:a")
    for kind, candidates in (("unguarded", [1]), ("escapes", [1, 2, 3])):
        site.owner.workloads["web"].units = (UNITS[kind],)
        site.owner.workloads["web"].warnings = (Caveat(f"{kind}:a", "text"),)
        site.run(2)
        assert sorted(site.placement.eligibility.candidates) == candidates


def test_a_poweroff_for_another_service_does_not_free_a_payload_that_returns_at_boot():
    site = Site(2, terms=Terms(1, 2))
    site.owner.workloads["web"].units = (UNITS["unguarded"],)
    site.owner.workloads["web"].warnings = (Caveat("unguarded:a", "text"),)
    site.run(2)
    site.owner.leave()
    site.run(15)
    site.confirm()
    assert len(site.run(30)) == 1
    assert site.record.owner.nodeid == 1
    assert site.calls == [(2, 1)]


def test_a_node_without_a_device_keeps_its_disk():
    site = Site(devices=(2, 3))
    site.owner.leave()
    site.assert_nothing_happens(100)
    assert (site.record.escapes, site.record.power_fenced) == (True, False)


@pytest.mark.parametrize("case", ["maintenance", "one in maintenance", "overlap", "no successor", "old runner"])
def test_a_lost_owner_is_spared(case):
    site = Site(2)
    site.owner.leave()
    match case:
        case "maintenance":
            site.put(POLICY, encode(Policy(maintenance=True)))
        case "one in maintenance":
            site.change(maintenance=True)
        case "overlap":
            site.overlap = "two_node"
        case "no successor":
            site.put(POLICY, encode(Policy(drained=(2, 3))))
        case "old runner":
            site.put(f"{NODES}/1", encode(replace(site.snapshot.reports[1], version="")))
    site.assert_nothing_happens(100)


@pytest.mark.parametrize("is_cold_start", [False, True])
def test_a_runner_or_host_gets_time_to_start(is_cold_start):
    site = Site()
    site.owner.has_runner = False
    site.owner.is_member = not is_cold_start
    if is_cold_start:
        for node in site.nodes.values():
            node.restart()
    site.assert_nothing_happens(START_S)
    assert site.run(15) == []
    assert site.calls == [(2, 1)]


@pytest.mark.parametrize(
    ("told", "holdup"),
    [
        ({}, ""),
        ({"dispensable": (), "marks": (0, Mark.WITNESS_READY, 0)}, ""),
        ({"dispensable": (), "marks": (Mark.WITNESS_READY, 0, 0)}, "quorum"),
        ({"dispensable": (), "marks": (Mark.WITNESS_HELD, Mark.WITNESS_READY, 0)}, "quorum"),
        ({"marks": (Mark.GOING, 0, 0)}, "shutting down"),
    ],
)
def test_a_blocked_member_is_fenced_if_the_others_can_go_on(told, holdup):
    site = Site(warning="")
    site.told = told
    site.owner.block()
    assert site.run(10) == []
    assert site.calls == ([] if holdup else [(2, 1)])
    assert holdup in site.reported().holdup


def test_two_blocked_nodes_do_not_fence_each_other_at_once():
    site = Site(2)
    site.put(f"{DEFINITIONS}/s1", encode(replace(site.snapshot.definitions["s1"], request=1, target=2)))
    assert site.run() == [2]
    site.owner.block()
    site.nodes[2].block("s1")
    for seconds, hangs in ((2, False), (6, True), (12, False)):
        for node in site.nodes.values():
            node.store_hangs = hangs
        site.run(seconds)
    assert len(site.calls) == 1


@pytest.mark.parametrize("was_blocked", [False, True])
def test_the_agent_is_killed_when_a_target_without_a_store_recovers(was_blocked):
    site = Site()
    if was_blocked:
        site.owner.block()
    else:
        site.owner.leave()
    site.run(1)
    site.owner.has_store = False
    assert site.run(9) == []
    assert site.calls == [(2, 1)]
    assert site.killed == []
    site.change(request=1, target=2)
    site.owner.is_member = site.owner.has_runner = True
    site.owner.problem = "broken"
    site.owner.state = State.STOPPED if was_blocked else State.FAILED
    assert site.run(2 * SETTLE_S) == []
    assert site.killed == ["off"]
    site.confirm(Power.UNKNOWN)
    assert site.run(SETTLE_S - 0.5) == []
    assert site.run(5) == [2]
    assert site.calls == [(2, 1)]
    assert site.reported().holdup == ""


def test_a_wrong_outlet_frees_nothing():
    site = Site()
    site.owner.block()
    site.run(10)
    site.confirm()
    assert site.run(START_S + 5) == []
    assert site.reported().holdup == SAYS_OFF


def test_the_next_node_tries_after_a_failure():
    site = Site()
    site.owner.leave()
    site.run(10)
    site.confirm(Power.UNKNOWN)
    assert site.run(15) == []
    assert site.calls == [(2, 1), (3, 1)]
    assert site.reported().holdup == "no route"


def test_a_failure_against_an_absent_node_gets_its_device_tested():
    site = Site()
    site.owner.leave()
    site.run(10)
    site.answers[1] = Power.UNKNOWN, "no route"
    site.confirm(Power.UNKNOWN)
    site.run(10)
    assert site.reported().problem == "no route"


def test_a_returned_owner_waits_for_a_hung_fencer_whose_late_confirmation_frees_nothing():
    site = Site()
    site.owner.leave()
    site.run(8)
    site.nodes[2].has_runner = False
    site.owner.boot()
    assert site.run(TIMEOUT_S + SETTLE_S) == []
    assert site.run(5) == [1]
    site.owner.leave()
    site.confirm()
    site.nodes[2].has_runner = True
    assert site.run(3) == []
    assert site.record.owner == site.owner.me


def test_a_finding_ends_with_its_cause():
    site = Site()
    site.answers[1] = Power.UNKNOWN, "no route"
    site.run(4 * TEST_S)
    assert site.reported().problem == "no route"
    site.answers.clear()
    site.run(4 * RETEST_S)
    assert site.reported().problem == ""


def test_a_device_that_lies_is_not_used_until_it_is_set_again():
    site = Site()
    site.answers[1] = Power.OFF, ""
    site.set_device(1)
    site.run(4 * RETEST_S)
    site.owner.leave()
    for node in site.nodes.values():
        node.restart()
    site.assert_nothing_happens(100)
    assert site.reported().problem == SAYS_OFF
    site.set_device(1)
    site.assert_nothing_happens(START_S)
    assert site.run(15) == []
    assert site.calls == [(2, 1)]


def test_a_test_just_after_a_power_cut_does_not_discredit_the_device():
    site = Site()
    site.answers[1] = Power.OFF, ""
    site.set_device(1)
    site.run(10)
    site.owner.leave()
    site.run(4 * TEST_S)
    assert not site.reported().lies


def test_a_broken_device_leaves_a_blocked_member_time_for_its_other_services():
    site = Site()
    site.owner.block()
    site.run(BACKOFF_S + 2 * TIMEOUT_S, 80)
    assert site.calls == [(2, 1), (3, 1)]
    site.run(2 * TIMEOUT_S)
    assert len(site.calls) == 3


def test_a_stored_agent_that_switches_nothing_frees_nothing():
    site = Site()
    site.put(f"{FENCE_DEVICES}/1", encode(FenceDevice("fence_crosslink", TIMEOUT_S)))
    site.run(5)
    site.owner.leave()
    site.assert_nothing_happens(200)
    assert site.reported().lies
    assert "does not switch power" in site.reported().holdup


@pytest.mark.parametrize(
    "settings",
    [
        {"resources": Resources(("ha-qemu@a.service",))},
        {"fencing": "power"},
        {"fencing": "power", "terms": Terms(1, 1, 2)},
    ],
)
def test_a_service_without_any_warning_can_need_a_power_off(settings):
    site = Site(warning="")
    site.change(**settings)
    site.run()
    site.owner.leave()
    assert site.run(15) == []
    site.confirm()
    assert site.run(5) == [2]


def test_no_host_is_powered_off_for_a_service_that_forbids_it():
    site = Site(fencing="none")
    site.owner.block()
    site.assert_nothing_happens(100)


@pytest.mark.parametrize("other", Power)
def test_one_device_that_says_off_raises_suspicion_but_confirms_nothing(other):
    for answers in ([Power.OFF, other], [other, Power.OFF]):
        assert joint_answer("status", answers) is Power.OFF
        assert joint_answer("off", answers) is (Power.OFF if other is Power.OFF else Power.UNKNOWN)
    assert joint_answer("status", [Power.ON, other]) is other
