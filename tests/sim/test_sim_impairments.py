"""Impairments of single nodes, the health log, and how fault sets combine."""

import re

import pytest

from simulator.__main__ import main
from simulator.impairments import IMPAIRMENT_ACTIONS, Impairments
from simulator.run import limits_of
from simulator.schedules.faults import PRESETS, preset
from simulator.schedules.generate import generate
from simulator.schedules.schedule import decode_schedule
from simulator.schedules.timeouts import timeouts_of
from simulator.world import World
from totemd.errors import OperatorError

pytestmark = pytest.mark.long


def impaired(verb, *arguments):
    impairments = Impairments(1)
    impairments.apply(verb, 2, 0.0, *arguments)
    return impairments


def world_with(*lines, nodes=3):
    starts = [f"at 0 start {nodeid}" for nodeid in range(1, nodes + 1)]
    head = [f"nodes {nodes}", "totem silence 1000", "totem seqno_unchanged_const 2", "calm 20"]
    return World(decode_schedule("\n".join([*head, *starts, *lines])))


@pytest.mark.parametrize(
    ("fault", "inbound", "outbound", "probe"),
    [
        (("drop", 1, 0), None, 0, None),
        (("drop", 0, 1), 0, None, None),
        (("delay", 0.5, 1, 0), 0.5, 1, 1.5),
        (("flap", 2, 1), None, None, None),
        (("flap", 0.5, 1), 0, 0, 0),
        (("blackhole", 1200, 0), None, 0, 0),
        (("blackhole", 1300, 0), 0, 0, 0),
        (("steal", 0), None, 0, None),
        (("steal", 1), None, 0, 0),
        (("reject", 0), None, 0, 0),
        (("reject", 1), None, None, 0),
    ],
)
def test_an_impairment_affects_only_its_node_until_cured(fault, inbound, outbound, probe):
    impairments = impaired(*fault)
    assert impairments.ring_delay_s(1, 2, 1.0, 1300, unicast=True) == inbound
    assert impairments.ring_delay_s(2, 1, 1.0, 1300, unicast=True) == outbound
    assert impairments.probe_delay_s(1, 2, 1.0) == probe
    assert impairments.ring_delay_s(1, 3, 1.0, 1300, unicast=True) == 0
    impairments.apply("cure", 2, 1.0)
    assert impairments.ring_delay_s(1, 2, 1.0, 1300, unicast=True) == 0


def test_loss_and_jitter_have_the_given_size():
    impairments = impaired("drop", 0.3, 0)
    impairments.apply("delay", 2, 0.0, 1, 0, 0.5)
    delays = [delay for _ in range(2000) if (delay := impairments.ring_delay_s(1, 2, 0.0, 99, unicast=True))]
    assert 1300 < len(delays) < 1500
    assert 1 <= min(delays) < 1.1 < 1.4 < max(delays) <= 1.5


@pytest.mark.parametrize("one_socket", [0, 1])
def test_multicast_reaches_a_stolen_address_on_udp_only(one_socket):
    world = world_with(f"one_socket {one_socket}", "at 0 steal 2 0")
    world.run_until(0.0)
    assert bool(world.arrivals(world.network, 1, 2, b"", unicast=False)) is not bool(one_socket)


@pytest.mark.parametrize(
    ("fault", "healthy"),
    [
        ("drop 2 0.1 0", {1, 3, 4, 5}),
        ("crash 5 0", {1, 2, 3, 4}),
        ("pause 1 3", {2, 3, 4, 5}),
        ("split 1,2|3,4,5", {3, 4, 5}),
        ("oneway 1>2", {3, 4, 5}),
        ("loss 0.01", set()),
    ],
)
def test_the_health_log_knows_who_is_healthy(fault, healthy):
    world = world_with(f"at 5 {fault}", nodes=5)
    world.run_until(6.0)
    after = world.health.changes[-1]
    before = [health for health in world.health.changes if health.time < 4][-1]
    assert (before.nodes, after.nodes) == (set(world.hosts), healthy)
    assert after.time <= 5
    assert after.progress_from >= 20


def test_a_stalled_daemon_is_exempt_until_its_first_turn():
    world = world_with("at 5 pause 1 3")
    world.run_until(9.0)
    (exemption,) = limits_of(world).exemptions
    assert (exemption.node, exemption.time, exemption.until) == (1, 5, pytest.approx(8))


@pytest.mark.parametrize(
    ("lines", "failure_s"),
    [
        ("", 3.65),
        ("totem token 10000", 10.65),
        ("totem silence 5000", 5),
        ("totem cluster_id 1", 1),
        ("totem cluster_id 1\ntotem token 10000", 10.65),
    ],
)
def test_the_failure_timeout_follows_the_file(lines, failure_s):
    assert timeouts_of(decode_schedule(f"nodes 3\ncalm 1\n{lines}")).failure_s == failure_s


def verbs_of(names):
    return {action.verb for seed in range(60) for action in generate(seed, (3, 5), preset(names)).actions}


@pytest.mark.slow
def test_combined_sets_play_the_faults_of_each():
    assert verbs_of("machines,partitions,crashes") >= {"off", "stall", "split", "crash", "leave"}
    assert verbs_of("cuts,crashes") >= {"oneway", "crash"}
    assert verbs_of("everything") >= {*IMPAIRMENT_ACTIONS, "announce", "off", "will", "split", "oneway", "stall"}


@pytest.mark.parametrize("names", ["disturbed,loss", "on-udpu,knet", "knet,sealed", "on-knet,managed", "sick,device"])
def test_sets_that_do_not_combine_are_refused(names):
    with pytest.raises(OperatorError, match=f"cannot combine the fault sets {names}: "):
        preset(names)


def test_the_sick_set_impairs_and_cures_one_node():
    for seed in range(30):
        schedule = generate(seed, (1, 9), preset("sick"))
        fault, cure = (action for action in schedule.actions if action.verb not in ("start", "send"))
        assert (fault.verb in IMPAIRMENT_ACTIONS, cure.verb, cure.node) == (True, "cure", fault.node)
        assert 3 <= schedule.nodes <= 7
        assert timeouts_of(schedule).failure_s == 1


def test_the_help_names_every_set(capsys):
    with pytest.raises(SystemExit):
        main(["--help"])
    assert set(re.findall(r"[\w-]+", capsys.readouterr().out)) >= set(PRESETS)
