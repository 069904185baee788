"""With differing nodelists, the working ring continues and no second partition becomes quorate."""

from itertools import pairwise

import pytest

from simulator.checkers import check_all
from simulator.history import Delivered, Limits
from simulator.run import run_seed, settle_bound_s
from simulator.schedules.faults import PRESETS
from simulator.schedules.schedule import decode_schedule
from simulator.world import World
from totemd.config.model import TieBreaker
from totemd.node.nodelist.in_force import Nodelists
from totemd.services.votequorum.electorate import Electorate

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.simulation]

HEAD = "seed 1\ntotem token 300\ntotem token_coefficient 0\n"

ALL_BUT_FIVE = (1, 2, 3, 4)

TIE_BREAKER = (
    HEAD
    + "nodes 5\nquorum auto_tie_breaker 1\n"
    + "".join(f"at 0 list {node} 1,2,3,4 1\nat 0.01 start {node}\n" for node in ALL_BUT_FIVE)
    + "".join(f"at 1 list {node} 1,2,3,4,5 1\n" for node in ALL_BUT_FIVE)
    + "at 1.5 start 5\nat 3 split 1,2,3,4|5\nat 5 split 1,2|3,4|5\nat 7 split 1,2|3,4,5\nat 9 heal\ncalm 9.5\n"
)
"""A fifth node is added at run time and isolated; the other four split, and it joins one half."""

KNOWN_TO_ONE = (
    HEAD
    + "nodes 4\nat 0 list 2 1,2,3 1\nat 0 list 3 1,2,3 1\n"
    + "".join(f"at 0.01 start {node}\n" for node in (1, 2, 3))
    + "at 1 send 2 1 30 0\nat 2 start 4\ncalm 3\n"
)
"""A node that only one file lists starts next to a healthy ring."""

RELOADED_WHILE_FORMING = """\
seed 700179
nodes 3
totem token 300
totem token_coefficient 0
totem secauth on
quorum wait_for_all 1
link delay_s 0.004
link jitter 0.4
link loss 0.0
link duplication 0.004
link late 0.0
link late_s 0.01
link reordering 1
one_socket 0
at 0 start 1
at 0 start 2
at 0.581484 list 3 1,2,3,4 1
at 1.276694 start 3
at 1.322911 list 1 1,3,4 1
at 1.387514 list 2 1,2,3,4 1
at 1.561808 list 1 1,3,4 1
calm 1.561808
"""
"""A reload removes a member after the ring has formed but before its services have synchronized."""


def found(text):
    """Return the violated properties, including those that a quorum option would normally waive."""
    schedule = decode_schedule(text)
    world = World(schedule)
    world.play(settle_bound_s(schedule))
    limits = Limits(settle_s=settle_bound_s(schedule), apart=world.apart)
    return {violation.property for violation in (*world.violations, *check_all(world.history, limits))}


def test_a_tie_breaker_uses_the_current_nodelist():
    assert found(TIE_BREAKER) == set()


def test_a_stale_tie_breaker_is_detected(monkeypatch):
    # The rule that nodes share gives no tie to 2 of 5 votes. So each decides by itself, as in a ring with corosync.
    monkeypatch.setattr(Electorate, "can_share_ties", False)
    assert found(TIE_BREAKER) == set()
    monkeypatch.setattr(Electorate, "tie_breaker", TieBreaker.LOWEST)
    assert "one quorate" in found(TIE_BREAKER)


def test_a_node_listed_in_only_one_file_does_not_disturb_the_ring():
    assert found(KNOWN_TO_ONE) == set()


def test_using_only_the_local_nodelist_is_detected_as_a_fault(monkeypatch):
    monkeypatch.setattr(Nodelists, "heard", lambda nodelists, sender, data: None)
    monkeypatch.setattr(Nodelists, "_choose", lambda nodelists, **_: nodelists._put_in_force(nodelists._configuration))
    # The ring keeps re-forming and may happen to be complete when checked, so try several seeds.
    # The failure detector is off, because it would limit the damage.
    texts = (KNOWN_TO_ONE.replace("seed 1\n", f"seed {seed}\ntotem silence 0\n") for seed in range(1, 9))
    assert any(found(text) & {"settles", "one ring", "a ring that works stays"} for text in texts)


def test_reading_the_file_while_a_ring_forms_leaves_no_member_out():
    world = World(decode_schedule(RELOADED_WHILE_FORMING))
    world.run_until(2.5)
    assert [life.node.ring.members for life in world.living] == [(1, 2, 3)] * 3


@pytest.mark.parametrize("preset", ["nodelists", "nodelists-sealed", "device"])
def test_files_that_differ_break_no_promise(preset):
    for seed in range(12):
        assert run_seed(seed, nodes=(3, 5), faults=PRESETS[preset]).violations == []


DEVICE_TAKEN_OUT = """
seed 1
nodes 3
votes 1 1 1
totem token 300
totem token_coefficient 0
quorum device 2
link delay_s 0.001
at 0 start 1
at 0 start 2
at 0 start 3
at 2 device 2 0
at 2.3 split 1,2|3
at 4 device 1 0
at 6 heal
at 7 device 3 0
calm 8
"""


def test_a_quorum_device_counts_until_removed_from_all_files():
    """Otherwise the last node with the device and the nodes partitioned from it would both have quorum."""
    world = World(decode_schedule(DEVICE_TAKEN_OUT))
    world.run_until(5.5)
    told = {life.nodeid: life.node for life in world.living}
    assert [node.quorum.get_quorate() for node in told.values()] == [False, False, True]
    (warning,) = told[1].nodelists.warnings()
    assert warning.nodes == (3,)
    assert "quorum device" in warning.text
    world.run_until(9)
    assert [node.quorum.get_quorate() for node in told.values()] == [True] * 3
    assert {node.votequorum.get_info().expected_votes for node in told.values()} == {3}


@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("kind", ["links 1", "one_socket 0", "one_socket 1", "totem secauth on"])
def test_a_member_removed_from_the_files_stalls_nobody(kind, seed):
    """The removed node keeps running, and the others form a new ring long before the token timeout."""
    sends = "".join(f"at {9 + number / 20} send {1 + number % 2} 1 300 0\n" for number in range(60))
    starts = "".join(f"at 0 start {node}\n" for node in (1, 2, 3))
    reloads = "at 10 list 1 1,2 2\nat 10.05 list 2 1,2 2\n"
    text = f"seed {seed}\nnodes 3\ntotem token 3000\n{kind}\nlink delay_s 0.0005\n{starts}{sends}{reloads}calm 12\n"
    world = World(decode_schedule(text))
    world.run_until(12)
    assert [life.node.ring.members for life in world.living] == [(1, 2), (1, 2), (3,)]
    delivered = [event.time for event in world.history if isinstance(event, Delivered) and event.time > 9]
    assert len(delivered) >= 2 * 60
    assert max(after - before for before, after in pairwise(delivered)) < 0.5
