"""The judge of `totemd_lab.failover --host-tools` can fail, and the seeds leave nothing out."""

from contextlib import nullcontext
from dataclasses import replace
from random import Random
from types import SimpleNamespace

import pytest

from totemd_lab import faults
from totemd_lab.booted import NAMES
from totemd_lab.failover.host_tools.judge import BYSTANDER, HostJudge, Tally
from totemd_lab.failover.host_tools.rounds import PAYLOADS, draw
from totemd_lab.failover.host_tools.site import Fencing
from totemd_lab.failover.host_tools.steps import STEPS, Episode
from totemd_lab.failover.host_tools.workloads import PAYLOAD_WORKLOADS, WORKLOADS
from totemd_lab.judges.holders import Sample
from totemd_lab.judges.services import Violation


class Hosts:
    """Stands for the site and its probe. The service runs on hake."""

    def __init__(self):
        self.history = []
        self.reset = set()
        self.problems = {}
        self.moves = []
        self.move_status = 0
        self.moves_work = True
        self.show("hake")
        self.judge = HostJudge(self, self, "app", {"app"}, Tally(), patience_s=0)

    def show(self, *names):
        held = {name: {"app#7", "other"} if name in names else {"other"} for name in NAMES}
        self.history.append(Sample(len(self.history), held))

    def samples(self):
        return self.history

    def reset_hosts(self):
        return self.reset

    def node(self, _name):
        return SimpleNamespace(running=lambda: True)

    def service_status(self, _ask):
        nodes = [{"name": name, "problem": self.problems.get(name, "")} for name in NAMES]
        for node in nodes:
            node["ready"] = not node["problem"]
        return {"state": "running", "node": "hake", "nodes": nodes, "no_takeover": ""}

    def attempt(self, _node, script):
        self.moves.append(script.split()[4])
        if self.moves_work:
            self.show(self.moves[-1])
        return self.move_status, ""


@pytest.fixture
def hosts():
    return Hosts()


def test_a_second_copy_counts_although_it_has_ended(hosts):
    hosts.judge.check()
    hosts.show("hake", "tope")
    hosts.show("hake")
    with pytest.raises(Violation, match="two copies: app is on hake and tope"):
        hosts.judge.check()


def test_a_second_copy_on_the_same_host_counts(hosts):
    hosts.history[-1].held["hake"].add("app#8")
    with pytest.raises(Violation, match="two copies: hake has app#7 and app#8"):
        hosts.judge.check()


@pytest.mark.parametrize(
    ("event", "fencing", "workload", "verdict"),
    [
        ("cut", Fencing.OUTLET, "compose", "no takeover from hake"),
        ("cut", Fencing.OUTLET, "ocf-route", "no takeover from hake"),
        ("cut", Fencing.OUTLET, "nginx", "healthy host reset: hake"),
        ("cut", Fencing.WATCHDOG, "compose", "healthy host reset: hake"),
        ("stop-store", Fencing.OUTLET, "compose", "healthy host reset: hake"),
        ("stop-store", Fencing.WATCHDOG, "ocf-route", "healthy host reset: hake"),
    ],
)
def test_a_living_owner_may_be_reset_only_for_a_takeover(hosts, monkeypatch, event, fencing, workload, verdict):
    def cut_off(_site, _host):
        hosts.reset.add("hake")
        return nullcontext()

    def attempt(node, script):
        if script == "systemctl stop totemd-files":
            hosts.reset.add(node)
        return 0, ""

    monkeypatch.setattr(faults, "cut_off", cut_off)
    hosts.attempt = attempt
    hosts.shell = lambda *_arguments: ""
    hosts.fencing = fencing
    with pytest.raises(Violation, match=verdict):
        Episode(hosts, hosts.judge, replace(WORKLOADS[workload], is_named=True)).apply(event, Random(0))


def test_a_host_may_be_reset_only_during_its_own_fault(hosts):
    with hosts.judge.faulty("ling", may_be_reset=True):
        hosts.reset = {"ling", "tope"}
        with pytest.raises(Violation, match="healthy host reset: tope,"):
            hosts.judge.check()
        hosts.reset = {"ling"}
    with hosts.judge.absent("ling"), pytest.raises(Violation, match="healthy host reset: ling,"):
        hosts.judge.check()


@pytest.mark.parametrize(("problems", "tried"), [({}, ["ling", "tope"]), ({"ling": "not installed"}, ["tope"])])
def test_each_ready_node_is_tried(hosts, problems, tried):
    hosts.problems = problems
    hosts.judge.try_ready()
    assert hosts.moves == tried


@pytest.mark.parametrize(("status", "works"), [(1, True), (0, False)], ids=["failed", "only claimed"])
def test_a_ready_node_must_run_the_service(hosts, status, works):
    hosts.move_status = status
    hosts.moves_work = works
    with pytest.raises(Violation, match="false ready"):
        hosts.judge.try_ready()


def test_the_status_must_name_the_host_that_has_the_copy(hosts):
    hosts.judge.settle()
    hosts.show("ling")
    with pytest.raises(Violation, match="does not say that it runs there"):
        hosts.judge.settle()


def test_a_stopped_service_must_have_no_copy(hosts):
    with pytest.raises(Violation, match="was stopped, but is still on"):
        hosts.judge.wait_gone()


def test_a_brief_copy_of_a_stopped_service_counts(hosts):
    def run_briefly(*names):
        with hosts.judge.stopped():
            hosts.show(*names)
            hosts.show()

    hosts.show()
    run_briefly()
    with pytest.raises(Violation, match="was stopped, but ran on"):
        run_briefly("ling")


@pytest.mark.parametrize("status", [{}, {"state": "unknown", "node": None}])
def test_ready_nodes_are_not_skipped_for_lack_of_a_status(hosts, status):
    hosts.service_status = lambda _ask: status
    with pytest.raises(Violation, match="its state is unknown"):
        hosts.judge.try_ready()


def show_bystander(hosts, pid):
    hosts.show("hake")
    hosts.history[-1].held["ling"].add(f"{BYSTANDER}proxy#{pid}")


def test_a_bystander_must_keep_its_process(hosts):
    show_bystander(hosts, 8)
    show_bystander(hosts, 9)
    with pytest.raises(Violation, match=r"bystander stopped: ling .*proxy#8"):
        hosts.judge.check()


def test_a_bystander_must_return_after_a_restart_and_then_last(hosts):
    show_bystander(hosts, 8)
    with hosts.judge.restarting("ling"):
        show_bystander(hosts, 9)
    with pytest.raises(Violation, match="bystander stopped: app: ling"), hosts.judge.restarting("ling"):
        hosts.show("hake")


def pin(hosts, advice):
    hosts.problems = {"ling": "pinned", "tope": "pinned"}
    status = hosts.service_status("hake") | {"no_takeover": "pinned"}
    status["nodes"][0]["warnings"] = [{"id": "unfenced:app.service", "text": advice}]
    hosts.service_status = lambda _ask: status


def test_a_service_may_stay_on_its_node_only_while_it_lacks_a_name(hosts):
    pin(hosts, "add `--payload docker:db`.")
    hosts.judge.await_advice("docker:db")
    with hosts.judge.unnamed():
        hosts.judge.settle()
    with pytest.raises(Violation, match="false alarm"):
        hosts.judge.name_payload("docker:db")


def test_that_needs_advice(hosts):
    pin(hosts, "change the unit")
    with pytest.raises(Violation, match="unnoticed"):
        hosts.judge.await_advice("docker:db")


def test_two_short_rounds_have_each_payload_and_each_event_of_the_engines():
    planned = draw(0, [PAYLOADS]).events | draw(1, [PAYLOADS]).events
    assert set(planned) == set(PAYLOAD_WORKLOADS)
    played = {event for events in planned.values() for event in events}
    assert played >= {"early-power-cut", "coincidence", "slow-owner-move", "slow-owner-cut", "slow-standby"}


def test_two_seeds_have_all_events():
    assert {event for seed in (0, 1) for events in draw(seed).events.values() for event in events} == set(STEPS)


@pytest.mark.parametrize("fencing", Fencing)
def test_four_seeds_give_each_kind_of_fencing_all_workloads(fencing):
    names = {name for drawn in map(draw, range(4)) if drawn.fencing is fencing for name in drawn.events}
    assert names == set(WORKLOADS)
