"""How often a node sends its leave, and when it exits ([MEM-26], [MEM-27])."""

import pytest

from totemd.totem.effects import LastWill
from totemd.wire.packets import FEATURE_TOTEMD, JOIN_WAITS, Join
from worlds.scripted_ring import RING, START, ScriptedNode


def join(sender, failed=(1,), flags=0):
    return Join(sender, sender, RING.seq, (1, 2, 3), failed, flags=flags)


def leave(answers, totemd=(2, 3), silence_s=1.0):
    """Let node 1 leave, and get one batch of answers per 15 ms. Return its number of leaves, and its exit in ms."""
    node = ScriptedNode(silence_s=silence_s)
    node.core.records.runs_totemd.update(dict.fromkeys(totemd, True))
    exits = []
    node.ring.leave(node.now, lambda: exits.append(node.now))
    for batch in answers:
        node.receive(*batch)
        node.wait(0.015)
    node.wait(1)
    (exited_at,) = exits
    return len(node.packets(Join)), round(1000 * (exited_at - START))


@pytest.mark.parametrize(
    "third", [[], [join(3, failed=())], [join(3, flags=JOIN_WAITS)]], ids=["silent", "unaware", "waiting"]
)
def test_the_leave_is_repeated_for_a_peer_that_has_not_acknowledged_it(third):
    assert leave([[join(2), *third]]) == (3, 70)
    assert leave([[join(2), *third], [join(3)]]) == (2, 15)


def test_a_node_exits_at_once_when_all_peers_have_acknowledged_or_left():
    assert leave([[join(2), join(3)]]) == (1, 0)
    assert leave([[join(2), Join(0, 3, RING.seq, (1, 2), (3,))]]) == (1, 0)


@pytest.mark.parametrize("ring", [{"totemd": (3,)}, {"silence_s": 0.0}], ids=["corosync", "no detector"])
def test_without_leases_one_acknowledgement_is_enough_unless_a_peer_waits(ring):
    assert leave([[join(2)]], **ring) == (1, 10)
    assert leave([[join(2), join(3, flags=JOIN_WAITS)]], **ring) == (3, 70)


@pytest.mark.parametrize(("features", "is_totemd"), [(FEATURE_TOTEMD, True), (0, False)], ids=["totemd", "corosync"])
def test_a_join_shows_whether_a_repeated_leave_could_harm_its_sender(features, is_totemd):
    node = ScriptedNode()
    node.core.records.runs_totemd.update({2: True, 3: True})
    node.receive(Join(4, 4, RING.seq, (1, 2, 3, 4), (), features))
    will = [effect for effect in node.effects if isinstance(effect, LastWill)][-1]
    assert will.repeat == is_totemd
