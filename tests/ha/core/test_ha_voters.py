"""Quorum and the shared files after a loss, against a plain count. tests/sim/test_sim_survival.py makes it happen."""

from itertools import combinations, product

import pytest

from totemd.client._decoding import decode
from totemd.client.records import Status, Votes, WitnessStatus
from totemd.ha.forecast.voters import Replica, Voters
from totemd.record import replace
from worlds.many_services import daemon_replies

READY = WitnessStatus("m", "192.0.2.9", 5406, "ready", "", True, "", None, True, 0.001)
REPLICAS = {
    "works": {"here": True},
    "offline": {"here": False},
    "damaged": {"here": True, "damaged": True},
    "full": {"here": True, "disk_fails": True},
}


def ring_of(*votes, absent=0, extra=0, **fields):
    """`absent` counts the votes of nodes that are down, and `extra` those of a device or a witness."""
    ring = decode(Status, daemon_replies(len(votes))["status"])
    members = tuple(replace(member, votes=own) for member, own in zip(ring.members, votes, strict=True))
    total = sum(votes) + extra
    expected = total + absent
    needed = expected // 2 + 1
    counts = Votes(expected, expected, total, needed)
    return replace(ring, members=members, votes=counts, quorate=total >= needed, **fields)


def replicas_of(*kinds):
    return [Replica(nodeid, **REPLICAS[kind]) for nodeid, kind in enumerate(kinds, 1)]


def label(*nodeids):
    return " ".join(map(str, nodeids))


@pytest.mark.parametrize("votes", [(1,), (1, 1), (1, 1, 1), (3, 1, 0), (1, 2, 2, 1)], ids=str)
def test_quorum_is_kept_if_a_member_is_left_with_a_majority(votes):
    nodeids = range(1, len(votes) + 1)
    for absent, device, count in product((0, 1, 2), (0, 1, 2), (0, 1, 2)):
        voters = Voters(ring_of(*votes, absent=absent, extra=device), {})
        expected = sum(votes) + absent + device
        for lost in combinations(nodeids, count):
            left = device + sum(votes[nodeid - 1] for nodeid in nodeids if nodeid not in lost)
            is_kept = count < len(votes) and 2 * left > expected
            quorum = voters.quorum_without(lost)
            assert (quorum.kept, quorum.votes, quorum.by_witness) == (is_kept, left, False)
            if count == 1 and not is_kept:
                absent_would_help = 2 * (left + absent) > expected
                assert voters.obstacle_without(*lost).lack == ("votes" if absent_would_help else "voters")


@pytest.mark.parametrize("total", [1, 2, 3, 4, 5])
def test_the_files_need_a_majority_that_can_store_and_half_of_the_replicas_intact(total):
    ring = ring_of(1, 1, 1, 1, 1)
    for kinds in product(REPLICAS, repeat=total - 1):
        voters = Voters(ring, {}, label, replicas_of("works", *kinds))
        for lost in ((), (1,)):
            left = kinds if lost else ("works", *kinds)
            works, damaged, full = map(left.count, ("works", "damaged", "full"))
            has_all_changes = works + damaged + full > total / 2 and works + full >= total / 2
            can_store = works + damaged > total / 2
            files = voters.files_without(lost)
            assert (files.writable, files.working, files.replicas) == (has_all_changes and can_store, works, total)
            failing = tuple(nodeid for nodeid, kind in enumerate(kinds, 2) if kind == "full")
            assert files.failing_disks == (failing if has_all_changes and not can_store else ())
        obstacle = voters.obstacle_without(1)
        assert (obstacle and obstacle.lack) == (None if files.writable else "voters" if total == 2 else "replicas")


@pytest.mark.parametrize(
    ("local", "reported", "survivors"),
    [
        ({}, None, [1, 2]),
        ({"state": "unreachable"}, None, []),
        ({"state": "unreachable"}, {}, [2]),
        ({}, {"state": "unreachable"}, [1]),
        ({}, {"state": "unreachable", "id": "a"}, [1, 2]),
        ({}, {"state": "unreachable", "id": "z"}, [1, 2]),
        ({"state": "holding", "holder": 1}, None, [1]),
        ({"state": "holding", "holder": 2}, None, []),
        ({"state": "stale", "holder": 1}, None, []),
        ({"state": "stale", "holder": 2}, None, [2]),
        ({"state": "stale", "holder": 2}, {"state": "holding", "holder": 2}, [2]),
        ({"state": "stale", "holder": 2}, {"state": "stale", "holder": 2}, []),
    ],
)
def test_each_of_two_nodes_counts_on_the_witness_by_its_own_view(local, reported, survivors):
    ring = ring_of(1, 1, 0, extra=1, witness=replace(READY, **local))
    views = {} if reported is None else {2: replace(READY, **reported)}
    voters = Voters(ring, views, label, replicas_of("works", "works"))
    for survivor in (1, 2):
        quorum = voters.quorum_without([3 - survivor])
        assert (quorum.kept, quorum.by_witness, quorum.votes) == (survivor in survivors, survivor in survivors, 1)
        obstacle = voters.obstacle_without(3 - survivor)
        assert (obstacle and obstacle.lack) == (None if survivor in survivors else "votes")
    assert not voters.quorum_without([1, 2]).kept
    assert not voters.quorum_without([3]).by_witness


def test_the_witness_lets_one_sound_replica_of_two_go_on_alone():
    for survivor, kind, covers_files, total in product((1, 2), REPLICAS, (False, True), (2, 3)):
        own = replace(READY, covers_files=covers_files)
        ring = ring_of(1, 1, extra=1, witness=own if survivor == 1 else READY)
        kinds = ["works", "works", "offline"][:total]
        kinds[survivor - 1] = kind
        voters = Voters(ring, {2: own if survivor == 2 else READY}, label, replicas_of(*kinds))
        obstacle = voters.obstacle_without(3 - survivor)
        goes_on = kind == "works" and covers_files and total == 2
        assert (obstacle and obstacle.lack) == (None if goes_on else "replicas")


def test_files_that_are_read_only_stay_so():
    replicas = replicas_of("works", "works", "works")
    for voters in (
        Voters(ring_of(1, 1, 1), {}, label, replicas, "a"),
        Voters(ring_of(1, absent=2), {}, label, replicas),
    ):
        assert not voters.files_without([]).writable
