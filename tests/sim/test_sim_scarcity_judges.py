"""The measurements under scarcity pass a sound ring, and each finds its kind of trouble."""

import pytest

from simulator.__main__ import main
from simulator.run import limits_of
from simulator.scarcity.allowances import scarce_delivery_s, slow_port_periods
from simulator.schedules.faults import PRESETS, preset
from simulator.schedules.generate import generate
from simulator.schedules.schedule import decode_schedule, encode_schedule
from simulator.schedules.shrink import without_node
from simulator.world import World

RING = ["nodes 3", "totem silence 1000", "link delay_s 0.00025", "link reordering 0"]
RING += [f"at 0 start {nodeid}" for nodeid in (1, 2, 3)]
TRANSFER = ["at 2 port 3 20 20 1024", "at 3 measure", "at 3.001 stream 1 3 50000 0", "at 3.001 stream 2 20 64 0.01"]
COMEBACK = ["at 2 cpu 2 0.5", "at 3 steady 1", "at 4.1 split 1|2,3", "at 6 relieve 3", "calm 10"]


def judged(*lines):
    world = World(decode_schedule("\n".join([*RING, *lines])))
    world.run_until(world.schedule.calm_s)
    return {violation.property for violation in world.violations}, world.figures


def test_a_modest_transfer_passes():
    found, figures = judged(*TRANSFER, "calm 6")
    assert found == set()
    assert 1.04 < figures["bytes_per_byte"] < 1.3
    assert 0 < figures["bystander_wait_s"] < 0.2
    assert figures["port_use"] > 0.7


@pytest.mark.parametrize(
    ("trouble", "expected"),
    [
        ("at 3.002 split 1,2|3", "traffic costs no lease"),
        ("at 3.002 pause 3 0.3", "bystanders do not wait"),
        ("at 3.002 pause 3 0.15", "ports are used"),
        ("link duplication 0.5", "few bytes are wasted"),
    ],
)
def test_a_transfer_in_trouble_is_found(trouble, expected):
    assert expected in judged(*TRANSFER, trouble, "calm 6")[0]


def test_a_transfer_on_a_broken_ring_is_not_judged():
    assert judged(*TRANSFER, "at 0.5 split 1,2|3", "calm 6") == (set(), {})


def test_a_ring_with_a_large_budget_comes_back():
    found, figures = judged(*COMEBACK)
    assert found == set()
    assert 0 < figures["comeback_s"] < 3


@pytest.mark.parametrize("trouble", ["at 5 pause 1 60", "at 5 pause 1 4.1"])
def test_a_ring_that_comes_back_late_or_never_is_found(trouble):
    assert judged(*COMEBACK, trouble)[0] == {"stable again"}


def test_a_ring_that_was_not_stable_before_is_not_judged():
    assert judged(*COMEBACK, "at 3.5 crash 3 1", "at 5 pause 1 60") == (set(), {})


@pytest.mark.parametrize("transport", ["one_socket 0", "totem secauth on", "links 1"])
def test_lost_joins_never_reach_the_node(transport):
    world = World(decode_schedule("\n".join([*RING, transport, "at 0 nojoin 1 3 2", "calm 30"])))
    world.run_until(1.9)
    # The representative cannot reach consensus with a node whose joins it lacks.
    assert 3 not in world.lives[1].node.ring.members
    assert world.run_until(29, world.whole)


@pytest.mark.parametrize("faults", ["bulk", "budgets", "all,scarce", "everything,scarce", "bulk,on-knet"])
def test_generated_schedules_can_be_saved_and_lose_a_node(faults):
    for seed in range(30):
        schedule = generate(seed, (1, 9), preset(faults))
        assert decode_schedule(encode_schedule(schedule)) == schedule
        if schedule.nodes > 1:
            smaller = decode_schedule(encode_schedule(without_node(schedule, 1)))
            assert all(int(one.arguments[0]) <= smaller.nodes for one in smaller.actions if one.verb == "nojoin")


@pytest.mark.parametrize("faults", ["all", "everything"])
def test_the_general_fault_sets_draw_scarcity_in_some_runs(faults):
    verbs = [{action.verb for action in generate(seed, (2, 5), PRESETS[faults]).actions} for seed in range(60)]
    for verb in ("port", "cpu", "nojoin"):
        assert 0 < sum(verb in drawn for drawn in verbs) < 30


def test_only_scarcity_earns_an_allowance():
    for seed in range(30):
        schedule = generate(seed, (2, 9), PRESETS["programs"])
        assert (scarce_delivery_s(schedule), slow_port_periods(schedule)) == (0, [])
    lines = ["at 1 port 2 1 0 64", "at 2 stream 1 1 100000 0", "at 3 port 2 0 0 0", "calm 5"]
    limits = limits_of(World(decode_schedule("\n".join([*RING, *lines]))))
    assert limits.impaired == ((2, 1, 3),)
    assert 1 + 0.8 < limits.delivery_s < 4


def test_the_command_prints_the_figures(tmp_path, capsys):
    (tmp_path / "run.txt").write_text("\n".join([*RING, *TRANSFER, "calm 4"]))
    assert main(["--schedule", str(tmp_path / "run.txt")]) == 0
    assert "bytes_per_byte 1." in capsys.readouterr().out
