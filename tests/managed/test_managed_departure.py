"""The order of a departure's steps ([JOIN-14], [MOVE-8]), and the warnings about votes."""

from itertools import combinations, product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.managed.completion import CompletionPlanner
from totemd.managed.departure import (
    Action,
    Passing,
    Stores,
    next_step,
    read_only_advice,
    vote_obstacle,
    witness_obstacle,
)
from totemd.managed.editing.nodelist import mark_leaving, remove_node, set_votes
from totemd.managed.vote_warnings import about_change, equal_votes, side_without_files
from totemd.record import replace
from totemd.wire.replicas import ReplicaSet
from worlds.joining_world import cluster, loaded


def stores(counted, running, **more):
    """What node 1 knows while its store runs, and after it has stopped."""
    writable = 2 * len(set(counted) & set(running)) > len(counted)
    report = ReplicaSet(tuple(counted), tuple(running) if writable else (), (), (), writable, not writable)
    return Stores(frozenset(running), replace(report, **more), 1 in running)


def action(text, members, known, nodeid):
    return next_step(loaded(text), members, known, nodeid).action


def test_the_steps_of_a_running_node():
    text, both = set_votes(cluster(nodes=2), 2, 2), (1, 2)
    for expected in Action.LOWER_VOTES, Action.MARK:
        step = next_step(loaded(text), both, stores(both, both), 2)
        assert step.action is expected
        text = step.edit(text, 9)
    assert action(text, both, stores(both, both, abstaining=(2,)), 2) is Action.WAIT
    assert action(text, both, stores([1], both, abstaining=(2,), is_settled=False), 2) is Action.WAIT
    # The replica could still be added, by a store that has not seen the change.
    assert action(text, both, stores([1], both), 2) is Action.WAIT
    step = next_step(loaded(text), both, stores([1], both, abstaining=(2,)), 2)
    assert step.action is Action.UNLIST
    assert action(step.edit(text, 9), [1], stores([1], [1]), 2) is Action.DONE


@pytest.mark.parametrize("count", [2, 3, 4])
def test_a_departure_begins_only_if_the_files_stay_writable(count):
    nodes, text = range(1, count + 1), cluster(nodes=count)
    subsets = [set(some) for size in range(count + 1) for some in combinations(nodes, size)]
    for counted, running, nodeid in product(subsets[1:], subsets, (1, 2)):
        step = next_step(loaded(text), nodes, stores(sorted(counted), sorted(running)), nodeid)
        remaining = (counted | running) - {nodeid}
        works = all(2 * len(running & replicas) > len(replicas) for replicas in (counted, remaining))
        is_known = 1 in running or nodeid not in running
        assert (step.action is Action.MARK) == (is_known and (works or nodeid not in counted))
        assert step.action is Action.MARK or "run: " in step.reason


def test_a_cluster_without_files_is_not_held_up():
    assert action(cluster(nodes=2), (1, 2), Stores(), 1) is Action.MARK
    assert action(mark_leaving(cluster(nodes=2), 2), (1, 2), Stores(), 2) is Action.UNLIST


@pytest.mark.parametrize("count", [2, 3])
def test_a_node_with_an_empty_store_removes_only_nodes_whose_stores_are_empty(count):
    configuration, others = loaded(cluster(nodes=count)), {1, *range(3, count + 1)}
    for is_member, runs, all_empty, is_forced in product((False, True), repeat=4):
        members = others | {2} if is_member else others
        known = stores([], members if runs else others, is_uninitialized=all_empty)
        step = next_step(configuration, members, known, 2, is_forced=is_forced)
        assert step.action is (Action.MARK if is_member and runs and all_empty else Action.WAIT)


def test_no_running_store_departs_beside_an_outdated_one():
    nodes = (1, 2, 3, 4)
    known = stores(nodes, nodes, outdated=(2,))
    assert "upgrade totemd on n2" in next_step(loaded(cluster(nodes=4)), nodes, known, 3).reason


def test_a_node_that_stops_too_early_stays_listed():
    planner, configuration = CompletionPlanner(1), loaded(mark_leaving(cluster(nodes=2), 2))
    not_noticed_yet = stores([1, 2], [1], ready=(1, 2), is_blocked=False)
    for known in stores([1, 2], [1]), stores([1, 2], []), not_noticed_yet:
        planner.update(configuration, [1], True, 0, known)
        assert planner.decide(100) is None
    planner.update(configuration, [1], True, 0, stores([1], [1]))
    assert planner.decide(100).kind == "leave"


def test_an_absent_node_stays_listed_while_the_files_may_need_it():
    def reason(text, members, known, **options):
        return next_step(loaded(text), members, known, 2, **options).reason

    leaving, three = mark_leaving(cluster(nodes=2), 2), cluster(nodes=3)
    assert "cluster recover" in reason(leaving, [1], stores([1, 2], [1]))
    assert "on n3, run" in reason(three, [1, 3], stores([1, 2, 3], [1]))
    assert reason(three, [1, 3], stores([1, 2, 3], [1, 3])) == ""
    assert "cluster recover" in reason(three, [1, 3], stores([], [1, 3]))
    # Forced quorum, and two_node.
    assert reason(leaving, [1], stores([1, 2], [1]), is_forced=True) == ""
    assert reason(cluster(nodes=2), [1], stores([1, 2], [1])) == ""


def test_the_advice_fits_the_missing_replicas():
    three = cluster(nodes=3)
    assert vote_obstacle(loaded(three), stores([1, 2, 3], [1, 2]), 2).endswith(
        "on n3, run: systemctl start totemd-files"
    )
    assert "on n2, run" in read_only_advice(loaded(remove_node(three, 3, 9)), stores([1, 2, 3], [1]))
    assert "cluster recover" in read_only_advice(loaded(cluster()), stores([1, 2], [1]))
    alone = stores([1, 2], [1], ready=(1,), is_blocked=False)
    assert "on n2, run" in witness_obstacle(loaded(cluster(nodes=2)), alone)
    # Files that are read-only anyway lose nothing with the witness, but only a running store can tell.
    assert not witness_obstacle(loaded(cluster(nodes=2)), stores([1, 2], [1]))
    assert "on n1, run" in witness_obstacle(loaded(cluster(nodes=2)), stores([1, 2], [2]))


@given(st.lists(st.integers(0, 5), min_size=1, max_size=7))
def test_every_quorum_without_files_is_found_and_the_advice_ends_it(numbers):
    votes = dict(enumerate(numbers, 1))
    voters = [nodeid for nodeid in votes if votes[nodeid]]
    halves = combinations(voters, len(voters) // 2)
    side = side_without_files(votes)
    assert bool(side) == any(2 * sum(votes[nodeid] for nodeid in half) > sum(numbers) for half in halves)
    if side:
        advised = votes | equal_votes(votes, side)
        assert side_without_files(advised) == []
        assert 2 * sum(advised[nodeid] for nodeid in side) > sum(advised.values())


@pytest.mark.parametrize(("nodes", "option"), [(2, "two_node"), (4, "auto_tie_breaker"), (3, "last_man_standing")])
def test_a_lenient_quorum_option_is_warned_of_once(nodes, option):
    text = cluster(nodes=nodes)
    lenient = loaded(text.replace("quorum {", f"quorum {{\n{option}: 1"))
    (warning,) = about_change(loaded(text), lenient)
    assert f"quorum.{option}" in warning
    assert about_change(lenient, lenient) == []


def test_only_the_wait_for_changing_replicas_passes_by_itself():
    configuration = loaded(cluster(nodes=3))
    changing = stores((1, 2, 3), (1, 2, 3), is_settled=False)
    stopped = stores((1, 2, 3), (1, 3))
    steps = [next_step(configuration, (1, 2, 3), known, 3) for known in (changing, stopped)]
    assert [step.action for step in steps] == [Action.WAIT] * 2
    assert [isinstance(step.reason, Passing) for step in steps] == [True, False]
