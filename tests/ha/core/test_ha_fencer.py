"""One fencer, step by step, with the times of OWN-23 to OWN-26, and with one or two faults at any step."""

from itertools import product
from math import inf
from random import Random
from types import SimpleNamespace

import pytest

from totemd.documents import decode, encode
from totemd.ha.core.local.situation import Situation
from totemd.ha.core.model.definitions import FenceDevice
from totemd.ha.core.model.paths import FENCE_DEVICES, OWNERS
from totemd.ha.core.model.reports import DeviceReport
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.core.ports import Power
from totemd.ha.core.power.fence_devices import SAYS_OFF
from totemd.ha.core.power.fencing import Fencer
from totemd.ownership.rules import AUTOMATIC, MANUAL, RESERVED, Contender, LeaseState, OwnerRecord, Ownership, Terms
from totemd.record import replace

ME = Contender("me", 1002)
TARGET = Contender("target", 1003)
RIVAL = Contender("rival", 1004)
ALL = ME, TARGET, RIVAL
TERMS = Terms(1, 1, mode=MANUAL)
WAIT_S = replace(TERMS, mode=AUTOMATIC).takeover_s
TIMEOUT_S = 20.0
BEGINS = ["announce db", "call"]
RELEASES = ["fenced", "release web", "release db"]


class Host:
    """The fencer's host, store and services. The target owns "db" and "web". `events` lists what the fencer does."""

    def __init__(self, lag_s=0.0, runners=ALL):
        self.now = 100.0
        self.lag_s = lag_s
        """How long after the end of a wait the next poll comes."""
        self.files = {}
        self.version = 1000
        self.snapshot = None
        self.services = {}
        self.events = []
        self.replies = []
        self.status_calls = []
        self.faults = set()
        self.lease = LeaseState("term", quorate=True)
        self.fencer = Fencer(ME, self, self.services, self.services)
        self.set_device(TARGET)
        self.add_service("db", TARGET)
        self.add_service("web", TARGET)
        self.form_ring(*runners)
        self.step()

    # What happens around the fencer

    def put(self, path, data):
        self.version += 1
        self.files[path] = self.version, data

    def set_device(self, runner):
        self.put(f"{FENCE_DEVICES}/{runner.nodeid}", encode(FenceDevice("fence_test", TIMEOUT_S)))

    def add_service(self, name, owner):
        self.services[name] = SimpleNamespace(
            ownership=Ownership(ME, write=None),
            definition=SimpleNamespace(maintenance=False, request=0),
            placement=SimpleNamespace(
                standing=SimpleNamespace(released=False, signalled_state="", blame=None, spares_host=False),
                gains_without=lambda _: True,
                may_fence=lambda _: True,
            ),
        )
        self.put(f"{OWNERS}/{name}", encode(OwnerRecord(owner, TERMS, state="running")))

    def record(self, name):
        _, data = self.files[f"{OWNERS}/{name}"]
        return decode(OwnerRecord, data)

    def change(self, name, **fields):
        self.put(f"{OWNERS}/{name}", encode(replace(self.record(name), **fields)))

    def form_ring(self, *runners, without_runner=()):
        members = tuple(sorted(runner.nodeid for runner in (*runners, *without_runner)))
        present = {runner.instance: runner.nodeid for runner in runners}
        self.lease = replace(self.lease, members=members, dispensable=members, present=present)

    def situation(self):
        lease = self.lease
        if "no quorum" in self.faults:
            lease = LeaseState(members=(ME.nodeid,))
        if "no term" in self.faults:
            lease = replace(lease, term="")
        if "new ring" in self.faults:
            lease = replace(lease, present=None)
        if "overlap" in self.faults:
            lease = replace(lease, overlap="two_node")
        return Situation(lease, starts_nothing="leaving" in self.faults)

    def step(self):
        if self.replies and "slow reply" not in self.faults:
            done, version = self.replies.pop()
            done(version, self.now)
        if "no read" not in self.faults:
            self.snapshot = Snapshot(self.files, self.snapshot)
            self.fencer.observe(self.snapshot, self.now)
            for name, service in self.services.items():
                version = self.snapshot.versions[f"{OWNERS}/{name}"]
                service.ownership.observe(self.snapshot.owners[name], version, TERMS, self.now, self.now)
        self.services["web"].definition.maintenance = "maintenance" in self.faults
        self.fencer.step(self.situation(), self.now)

    def run(self, after_s=0.0, steps=5):
        """Let time pass, take some steps in one instant, and return the new events."""
        self.now += after_s
        for _ in range(steps):
            self.step()
        events = self.events
        self.events = []
        return events

    def wait(self, seconds, steps=5):
        """Like `run`, but nothing may happen earlier."""
        end = self.now + seconds
        assert self.run() == []
        assert self.run(seconds - 0.01) == []
        self.now = end
        return self.run(self.lag_s, steps)

    def answer(self, power):
        self.agent_done(power, "no route" if power is Power.UNKNOWN else "", self.now)

    def answer_status(self, power):
        """End the one test that runs, and return its node."""
        (call,) = self.status_calls
        self.status_calls.clear()
        call.done(power, "no route" if power is Power.UNKNOWN else "", self.now)
        return call.nodeid

    @property
    def report(self):
        return self.fencer.reports[0]

    # What the fencer calls

    def write(self, path, data, if_version, done):
        new = decode(OwnerRecord, data)
        assert new.previous == if_version
        name = path.removeprefix(f"{OWNERS}/")
        if new.fencer == ME:
            self.happened("announce", name)
        elif new.owner.instance:
            self.happened("retract", name)
        else:
            self.happened("release", name)
        version, _ = self.files[path]
        is_written = version == if_version and "lost write" not in self.faults
        if is_written:
            self.put(path, data)
        self.is_acknowledged = is_written and "lost reply" not in self.faults
        self.replies.append((done, self.version if self.is_acknowledged else 0))

    def call_agent(self, nodeid, action, deadline, done):
        if action == "status":
            assert deadline == self.now + TIMEOUT_S
            self.status_calls.append(SimpleNamespace(nodeid=nodeid, done=done))
        else:
            assert (nodeid, action) == (TARGET.nodeid, "off")
            self.agent_deadline = deadline
            self.agent_done = done
            self.happened("call")
        return lambda: self.happened("kill")

    def label(self, nodeid):
        return f"n{nodeid}"

    def note(self, name, event, text):
        self.happened(event)

    def happened(self, event, service=""):
        self.events.append(f"{event} {service}".strip())


@pytest.fixture(params=[0.0, 0.25], ids=["punctual", "late"])
def host(request):
    return Host(lag_s=request.param)


def call_for_absence(host):
    host.form_ring(ME, RIVAL)
    assert host.wait(WAIT_S) == BEGINS


def call_for_blockage(host):
    host.change("db", state="blocked")
    assert host.wait(WAIT_S) == BEGINS


# Whom to fence, and when


@pytest.mark.parametrize("place", ["present", "member", "absent", "paused", "never met"])
def test_the_owners_place_and_record_decide_whether_and_when_it_is_fenced(place):
    """[OWN-23]"""
    for state, watchdog_s, mode in product(("adopting", "blocked", "running"), (0, 3), (AUTOMATIC, MANUAL)):
        host = Host(runners=(ME, RIVAL) if place == "never met" else ALL)
        host.change("web", owner=RIVAL)
        host.change("db", state=state, terms=Terms(1, 1, watchdog_s, mode))
        if place != "present":
            host.form_ring(ME, RIVAL, without_runner=[TARGET] if place == "member" else [])
        if place == "paused":
            host.lease = replace(host.lease, paused=(TARGET.nodeid,))
        wait_s = Terms(1, 1, watchdog_s).takeover_s
        if place in ("member", "never met"):
            wait_s += 60
        is_stuck = place == "present" and state == "blocked" and not watchdog_s
        is_lost = place not in ("present", "paused") and mode == MANUAL
        if is_stuck or is_lost:
            assert host.wait(wait_s) == BEGINS
        else:
            assert host.wait(1000) == []


@pytest.mark.parametrize(
    ("instance", "is_member", "events"),
    [("", False, []), (RESERVED, True, []), (RESERVED, False, BEGINS), ("dead", True, BEGINS)],
)
def test_a_free_record_needs_no_fencing_and_a_reserved_one_no_runner(instance, is_member, events):
    host = Host()
    host.change("web", owner=RIVAL)
    host.change("db", owner=replace(TARGET, instance=instance))
    host.form_ring(ME, RIVAL, without_runner=[TARGET] if is_member else [])
    assert host.run() + host.run(1000) == events


def test_a_service_that_is_released_or_held_up_hides_no_other(host):
    host.services["db"].placement.standing.released = True
    host.set_device(RIVAL)
    host.change("web", owner=RIVAL, state="blocked")
    host.faults = {"maintenance"}
    host.add_service("www", TARGET)
    host.form_ring(ME, RIVAL)
    assert host.wait(WAIT_S) == ["announce www", "call"]


PROHIBITIONS = "no quorum", "no term", "new ring", "overlap", "leaving", "maintenance"


@pytest.mark.parametrize("fault", PROHIBITIONS)
def test_only_a_loss_of_quorum_or_an_obstacle_restarts_the_wait(fault):
    host = Host()
    host.form_ring(ME, RIVAL)
    host.run()
    host.faults = {fault}
    assert host.wait(1000) == []
    host.faults = set()
    if fault in ("no quorum", "maintenance"):
        assert host.wait(WAIT_S) == BEGINS
    else:
        assert host.run() == BEGINS


def test_a_new_tenure_restarts_the_wait(host):
    host.change("db", state="blocked")
    assert host.wait(1) == []
    host.change("db", tenure=2)
    assert host.wait(WAIT_S) == BEGINS


@pytest.mark.parametrize(("last", "place"), [(1001, 0), (1004, 2), (1005, 1)])
def test_the_turns_go_round_from_the_node_that_tried_last(host, last, place):
    """[OWN-25]"""
    host.form_ring(Contender("first", 1001), *ALL, Contender("last", 1005))
    host.change("db", state="blocked", fencer=Contender("other", last), fencer_s=TIMEOUT_S)
    assert host.wait(10) == []
    host.change("db", fencer=Contender())
    assert host.wait(5 + place) == BEGINS


@pytest.mark.parametrize("owner", [Contender("first", 1001), ME, TARGET])
def test_a_node_is_a_target_while_an_intent_against_it_is_in_force(owner):
    host = Host()
    host.change("db", owner=owner, fencer=RIVAL, fencer_s=TIMEOUT_S)
    assert host.run() == []
    assert host.fencer.is_target(host.now + TIMEOUT_S + 5) == (owner == ME)
    assert not host.fencer.is_target(host.now + 2 * TIMEOUT_S)


# An attempt


@pytest.mark.parametrize("token", [0, 7])
def test_an_intent_comes_and_goes_without_changing_the_owner_or_its_token(token):
    host = Host()
    host.change("db", token=token)
    before = replace(host.record("db"), token=token or host.version)
    call_for_absence(host)
    assert replace(host.record("db"), previous=0) == replace(before, fencer=ME, fencer_s=TIMEOUT_S)
    host.answer(Power.UNKNOWN)
    del host.files[f"{FENCE_DEVICES}/{TARGET.nodeid}"]
    assert host.run(5) == ["unfenced", "retract db"]
    assert replace(host.record("db"), previous=0) == before


@pytest.mark.parametrize("service", ["cache", "db", "web"])
@pytest.mark.parametrize("is_rival_first", [False, True])
def test_of_two_intents_only_the_older_is_carried_out(service, is_rival_first):
    """[OWN-24]"""
    host = Host()
    host.add_service("cache", ME)
    host.form_ring(ME, RIVAL)
    host.run()
    host.faults = {"no read"}
    if is_rival_first:
        host.change(service, fencer=RIVAL, fencer_s=TIMEOUT_S)
    assert host.run(WAIT_S) == ["announce db"]
    if not is_rival_first:
        host.change(service, fencer=RIVAL, fencer_s=TIMEOUT_S)
    host.faults = set()
    if service == "db":
        assert host.run(1) == []
    else:
        assert host.run(1) == (["retract db"] if is_rival_first else ["call"])


def test_an_intent_that_was_overwritten_is_not_carried_out(host):
    host.form_ring(ME, RIVAL)
    assert host.wait(WAIT_S, steps=1) == ["announce db"]
    host.change("db", fencer=Contender())
    assert host.run() == BEGINS


def test_a_failed_write_is_repeated_after_a_pause(host):
    host.form_ring(ME, RIVAL)
    host.faults = {"lost write"}
    assert host.wait(WAIT_S) == ["announce db"]
    host.faults = set()
    assert host.wait(0.1) == BEGINS
    host.answer(Power.OFF)
    host.faults = {"lost write"}
    assert host.run() == ["fenced", "release web"]
    host.faults = set()
    assert host.wait(0.1) == ["release web", "release db"]


@pytest.mark.parametrize(("begin", "pause_s"), [(call_for_absence, 5), (call_for_blockage, 120)])
def test_a_hung_agent_is_given_up_and_tried_again_after_the_rivals_turn(host, begin, pause_s):
    """[OWN-25]"""
    begin(host)
    assert host.wait(TIMEOUT_S) == ["unfenced"]
    assert host.report.holdup == "the agent did not finish in time"
    host.answer(Power.OFF)
    assert host.wait(5) == ["retract db"]
    assert host.wait(pause_s + 1) == BEGINS
    host.answer(Power.UNKNOWN)
    assert host.wait(5) == ["retract db"]
    assert host.report.holdup == "no route"


def test_a_failure_is_forgotten_when_the_target_recovers(host):
    call_for_absence(host)
    host.answer(Power.UNKNOWN)
    host.form_ring(*ALL)
    assert host.run(5) == ["unfenced", "retract db"]
    host.run(10)
    call_for_blockage(host)
    assert host.report.holdup == ""


@pytest.mark.parametrize(("faults", "holdup"), [((), SAYS_OFF), (["no quorum"], "the fencing node has lost quorum")])
def test_a_confirmation_counts_only_if_the_target_leaves_a_ring_with_quorum(host, faults, holdup):
    """[OWN-25]"""
    call_for_blockage(host)
    host.answer(Power.OFF)
    host.faults = set(faults)
    assert host.wait(60) == ["unfenced"]
    host.faults = set()
    host.form_ring(ME, RIVAL)
    assert host.run() == []
    assert host.report.holdup == holdup


def test_only_the_targets_records_from_before_the_call_are_released_and_the_intent_last(host):
    """[OWN-25]"""
    for name, owner in {"mine": ME, "rivals": RIVAL, "rewritten": TARGET}.items():
        host.add_service(name, owner)
    host.add_service("free", replace(TARGET, instance=""))
    host.add_service("cache", TARGET)
    call_for_blockage(host)
    host.change("rewritten", tenure=2)
    host.add_service("new", TARGET)
    host.answer(Power.OFF)
    host.form_ring(ME, RIVAL)
    assert host.run() == ["fenced", "release web", "release cache", "release db"]
    assert host.record("db").reason == "n1003 was powered off, because it could not stop the service"


@pytest.mark.parametrize("agent", ["dies", "hangs", "has switched"])
@pytest.mark.parametrize("recovery", [{"released": True}, {"signalled_state": "running"}], ids=str)
def test_a_recovery_withdraws_the_call(host, recovery, agent):
    """[OWN-24]"""
    call_for_blockage(host)
    vars(host.services["db"].placement.standing).update(recovery)
    assert host.run() == ["kill"]
    if agent == "has switched":
        host.answer(Power.OFF)
        host.form_ring(ME, RIVAL)
        assert host.run() == RELEASES
        return
    if agent == "dies":
        host.answer(Power.UNKNOWN)
    else:
        assert host.wait(TIMEOUT_S) == ["unfenced"]
    assert host.wait(5) == ["retract db"]


def test_the_removal_of_the_service_withdraws_the_call_once_the_target_has_a_runner(host):
    call_for_absence(host)
    del host.services["db"]
    assert host.run() == []
    host.form_ring(*ALL)
    assert host.run() == ["kill"]


class JudgedHost(Host):
    """Has an agent that answers by itself, and checks each event against OWN-24 and OWN-25."""

    agent_done = None
    device_acts_until = -inf
    has_agent_confirmed = False
    is_off_confirmed = False

    def step(self):
        if self.agent_done and "agent hangs" not in self.faults:
            self.end_agent()
        super().step()

    def end_agent(self):
        self.has_agent_confirmed = self.now < self.agent_deadline and "agent fails" not in self.faults
        self.device_acts_until = min(self.now, self.agent_deadline) + 5
        if self.has_agent_confirmed and "wrong outlet" not in self.faults:
            self.form_ring(ME, RIVAL)
        self.answer(Power.OFF if self.has_agent_confirmed else Power.UNKNOWN)
        self.agent_done = None

    def happened(self, event, service=""):
        match event:
            case "announce":
                assert self.faults.isdisjoint(PROHIBITIONS)
                self.announced_at = self.now
                self.has_agent_confirmed = self.is_off_confirmed = False
            case "call":
                assert self.faults.isdisjoint(PROHIBITIONS)
                assert self.is_acknowledged
                assert not self.replies
                assert self.snapshot.owners["db"].fencer == ME
                assert self.agent_deadline == self.announced_at + TIMEOUT_S
                assert self.now < self.agent_deadline
                self.device_acts_until = self.agent_deadline + 5
            case "fenced":
                assert self.has_agent_confirmed
                assert "no quorum" not in self.faults
                assert TARGET.nodeid not in self.lease.members
                self.is_off_confirmed = True
            case "release":
                assert self.is_off_confirmed
            case "retract":
                assert self.now >= self.device_acts_until


STORE_FAULTS = "lost write", "lost reply", "slow reply", "no read"
FAULTS = *PROHIBITIONS, *STORE_FAULTS, "agent hangs", "agent fails", "wrong outlet"
PERIODS = [range(first, first + length) for first in range(7) for length in (1, 5)]
"""In steps of 5 s. Without faults, all is over after seven."""


@pytest.mark.parametrize("fault", FAULTS)
def test_faults_at_any_step_only_delay_the_takeover(fault):
    random = Random(fault)
    plans = [{fault: period} for period in PERIODS]
    for second in FAULTS:
        period = random.choice(PERIODS)
        second_start = random.choice(period)
        plans.append({second: range(second_start, second_start + 6), fault: period})
    for plan in plans:
        host = JudgedHost()
        host.change("db", state="blocked")
        for step in range(80):
            host.faults = {name for name, period in plan.items() if step in period}
            host.run(5, steps=1)
            if not any(stored.owner.instance for stored in host.snapshot.owners.values()):
                break
        else:
            pytest.fail(f"no takeover after {plan}")


# The tests of the devices


def test_a_device_lies_from_two_offs_in_a_row_until_it_says_on():
    """[OWN-26]"""
    for answers in product(Power, repeat=4):
        host = Host()
        lies = False
        previous = None
        for power in answers:
            host.answer_status(power)
            if power is Power.ON:
                lies = False
            elif power is Power.OFF and previous is Power.OFF:
                lies = True
            previous = power
            error = "no route" if power is Power.UNKNOWN else ""
            assert host.report.lies == lies
            assert host.report.problem == (SAYS_OFF if lies else error)
            assert host.report.tested == (lies or power is not Power.OFF)
            host.run(60, steps=1)


@pytest.mark.parametrize("between", ["left the ring", "new device"])
def test_two_offs_prove_nothing_across_an_absence_or_a_new_device(between):
    host = Host()
    host.answer_status(Power.OFF)
    if between == "new device":
        host.set_device(TARGET)
    else:
        host.form_ring(ME, RIVAL)
    host.run()
    host.form_ring(*ALL)
    host.run(15)
    host.answer_status(Power.OFF)
    assert not host.report.lies


@pytest.mark.parametrize(("power", "interval_s"), [(Power.ON, 60), (Power.OFF, 15), (Power.UNKNOWN, 15)])
def test_the_others_devices_are_tested_one_at_a_time_and_less_often_if_there_are_more(host, power, interval_s):
    """[OWN-26]"""
    for runner in ALL:
        host.set_device(runner)
    host.run()
    host.answer_status(Power.ON)
    assert host.report == DeviceReport(TARGET.nodeid, host.version - 1), "the answer was about the former device"
    for _ in range(2):
        for runner in (TARGET, RIVAL):
            host.run()
            assert host.answer_status(power) == runner.nodeid
        host.run(3 * interval_s - 0.25)
        assert not host.status_calls
        host.now += 0.25 + host.lag_s


def test_the_device_that_has_been_due_longest_is_tested_first():
    host = Host()
    host.answer_status(Power.ON)
    host.set_device(RIVAL)
    host.run(1000)
    assert host.answer_status(Power.ON) == RIVAL.nodeid


@pytest.mark.parametrize("power", [Power.ON, Power.UNKNOWN])
def test_an_absent_nodes_device_is_tested_only_while_it_has_a_problem(power):
    host = Host()
    host.answer_status(power)
    host.form_ring(ME, RIVAL)
    host.run(1000)
    assert bool(host.status_calls) == (power is Power.UNKNOWN)


def test_a_device_is_tested_after_a_failed_attempt_but_not_during_it_or_without_quorum():
    host = Host()
    host.answer_status(Power.ON)
    call_for_blockage(host)
    host.answer(Power.UNKNOWN)
    host.run()
    host.faults = {"no quorum"}
    host.run(5)
    assert not host.status_calls
    host.faults = set()
    host.run()
    assert host.status_calls
