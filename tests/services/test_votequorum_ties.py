"""auto_tie_breaker under generated splits, merges and restarts ([VQ-20] to [VQ-23])."""

import os
from itertools import permutations
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.config.model import QuorumSettings, TieBreaker
from totemd.errors import BadPacket
from totemd.services.votequorum.ties import PROPOSED_MAX, Rule, Ties, decode_ties, encode_ties, merge
from worlds.voting_cluster import VotingCluster

RUNS = int(os.environ.get("TOTEMD_TIE_RUNS", "40"))
FORMS = [TieBreaker.LOWEST, TieBreaker.HIGHEST, TieBreaker.LIST]
WINDOW = "votequorum.window"


def cluster_of(size, form=TieBreaker.LOWEST, listed=(), votes=None, **options):
    expected = sum(votes.values()) if votes else size
    settings = QuorumSettings(expected_votes=expected, tie_breaker=form, tie_breaker_nodes=listed, **options)
    return VotingCluster(size, settings, votes)


def drawn_cluster(random, form, *, wait_for_all=False, last_man_standing=False):
    while True:
        size = random.randint(2, 6)
        is_weighted = not last_man_standing and random.random() < 0.3
        votes = {nodeid: random.choice((0, 1, 1, 2, 3)) if is_weighted else 1 for nodeid in range(1, size + 1)}
        # The configuration turns the option off for an odd number of votes, unless wait_for_all is on.
        if any(votes.values()) and (wait_for_all or sum(votes.values()) % 2 == 0):
            break
    listed = tuple(random.sample(sorted(votes), random.randint(1, size))) if form is TieBreaker.LIST else ()
    return cluster_of(size, form, listed, votes, wait_for_all=wait_for_all, last_man_standing=last_man_standing)


def drawn_rings(random, size, rings):
    """Return the next partition of the nodes."""
    nodes, kind = random.sample(range(1, size + 1), size), random.random()
    if kind < 0.1:
        return [tuple(sorted(nodes))]
    if kind < 0.5:
        cut = size // 2 if kind < 0.35 else random.randrange(size)
        parts = [nodes[:cut], nodes[cut:]]
    else:
        parts = [[each for each in ring if each != nodes[0]] for ring in rings] + [[]]
        random.choice(parts).append(nodes[0])
    return [tuple(sorted(part)) for part in parts if part]


def history(random, cluster, steps=30):
    """Take random steps. After each, yield what was done so far, and the synchronized rings."""
    rings, done, broken = [], [], set()
    for _ in range(steps):
        before, rings = rings, drawn_rings(random, cluster.size, rings)
        restarted = {nodeid for nodeid in list(cluster.nodes) if random.random() < 0.07}
        cluster.slow_disks = {nodeid for nodeid in cluster.nodes if random.random() < 0.1}
        changed = [ring for ring in rings if ring not in before or ring in broken or restarted.intersection(ring)]
        broken = {ring for ring in changed if random.random() < 0.15}
        for nodeid in sorted({each for ring in rings for each in ring} - set(cluster.nodes) | restarted):
            cluster.start(nodeid)
        for ring in changed:
            cluster.begin(ring)
        activating = {ring: [each for each in ring if ring not in broken or random.random() < 0.5] for ring in changed}
        for ring in changed:
            cluster.finish(ring, activating[ring])
        waited = random.random() < 0.5
        if waited:
            cluster.fire(WINDOW)
        done.append((activating, f"restarted {restarted}, slow {cluster.slow_disks}, waited {waited}"))
        yield "\n".join(map(str, [cluster.settings, cluster.node_votes, *done])), [r for r in rings if r not in broken]


@pytest.mark.slow
@pytest.mark.parametrize("last_man_standing", [False, True], ids=["", "last_man_standing"])
@pytest.mark.parametrize("wait_for_all", [False, True], ids=["", "wait_for_all"])
@pytest.mark.parametrize("form", FORMS)
def test_members_agree_and_one_ring_at_most_has_quorum(form, wait_for_all, last_man_standing):
    for seed in range(RUNS):
        random = Random(seed)
        cluster = drawn_cluster(random, form, wait_for_all=wait_for_all, last_man_standing=last_man_standing)
        for story, rings in history(random, cluster):
            verdicts = [{cluster[nodeid].quorate for nodeid in ring} for ring in rings]
            assert sum(True in each for each in verdicts) <= 1, f"two sides, seed {seed}: {story}"
            assert all(len(each) == 1 for each in verdicts), f"members disagree, seed {seed}: {story}"
            if [len(ring) for ring in rings] == [cluster.size]:
                assert verdicts == [{True}], story


@pytest.mark.slow
@pytest.mark.parametrize("form", [TieBreaker.LOWEST, TieBreaker.HIGHEST])
def test_a_ring_with_corosync_decides_as_that_does(form):
    for seed in range(RUNS):
        mixed, older = (drawn_cluster(Random(seed), form) for _ in range(2))
        mixed.older, older.older = {Random(seed).randint(1, mixed.size)}, set(older.node_votes)
        for (story, rings), _ in zip(history(Random(seed), mixed), history(Random(seed), older), strict=True):
            for ring in rings:
                if mixed.older.intersection(ring):
                    assert [mixed[each].quorate for each in ring] == [older[each].quorate for each in ring], story


@pytest.mark.slow
@pytest.mark.parametrize("older", [set(), {6}], ids=["totemd", "mixed"])
@pytest.mark.parametrize("form", FORMS)
def test_a_half_of_the_last_majority_wins_if_it_has_the_tie_breaker(form, older):
    """Whatever came before, the option is as tolerant as votequorum(5) says."""
    for seed in range(RUNS):
        random = Random(seed)
        listed = tuple(random.sample(range(1, 7), 6))
        cluster = cluster_of(6, form, listed)
        cluster.older = older
        list(history(random, cluster, steps=5))
        cluster.slow_disks = set()
        majority = random.sample(range(1, 7), random.randint(4, 6))
        cluster.form(majority)
        by_form = {TieBreaker.LOWEST: min(majority), TieBreaker.HIGHEST: max(majority)}
        breaker = by_form.get(form, min(majority, key=listed.index))
        half = sorted([breaker, *random.sample([each for each in majority if each != breaker], 2)])
        cluster.form(half, set(range(1, 7)) - set(half))
        if not older.intersection(half):
            assert set(half) <= set(cluster.quorate()), seed


def test_a_restarted_member_of_the_winning_half_has_quorum_too():
    cluster = cluster_of(4)
    for rings in ([(1, 2, 3, 4)], [(1, 2), (3, 4)], [(1,), (3, 4)], [(1, 2), (3, 4)]):
        cluster.form(*rings)
    assert cluster.quorate() == [1, 2]


@pytest.mark.parametrize("restarts", [False, True])
def test_a_node_that_was_cut_off_learns_of_the_later_tie_breaker(restarts):
    cluster = cluster_of(4)
    for rings in ([(1, 2, 3, 4)], [(1,), (2, 3, 4)], [(1,), (2, 3)] + [(4,)] * (not restarts), [(1, 4), (2, 3)]):
        cluster.form(*rings)
    assert cluster.quorate() == [2, 3]


def test_a_majority_without_a_listed_node_has_no_tie_breaker():
    for listed, *majority in permutations((1, 2, 3, 4)):
        cluster = cluster_of(4, TieBreaker.LIST, (listed,))
        cluster.form(majority)
        assert cluster.quorate() == sorted(majority)
        cluster.form(majority[:2], (majority[2], listed))
        assert cluster.quorate() == []


def test_last_man_standing_shrinks_to_the_tie_breaker_and_grows_again():
    cluster = cluster_of(6, last_man_standing=True)
    for count in (6, 4, 3, 2, 1, 2, 4, 3, 6):
        cluster.form(range(1, count + 1))
        assert cluster.quorate() == list(range(1, count + 1))
        cluster.fire(WINDOW)


def test_an_operator_can_give_quorum_to_the_nodes_that_last_man_standing_gave_up():
    cluster = cluster_of(6, last_man_standing=True)
    for count in (6, 4, 3, 2):
        cluster.form(range(1, count + 1))
        cluster.fire(WINDOW)
    cluster.form((3, 4, 5, 6))
    assert cluster.quorate() == []
    cluster[3].votes.set_expected(4)
    cluster.settle()
    assert cluster.quorate() == [3, 4, 5, 6]


def test_a_majority_without_the_last_survivors_logs_whom_it_needs():
    cluster = cluster_of(6, last_man_standing=True)
    for count in (6, 4, 3, 2):
        cluster.form(range(1, count + 1))
        cluster.fire(WINDOW)
    cluster.form((3, 4, 5, 6))
    assert any("last_man_standing" in text and "nodes 1 2" in text for _, text in cluster[3].host.logs)


@pytest.mark.parametrize("form", FORMS)
def test_one_side_at_most_has_quorum_after_the_ring_numbers_were_reset(form):
    """The ringid files were deleted while all nodes were down."""
    listed = (4, 3, 2, 1) if form is TieBreaker.HIGHEST else (1, 2, 3, 4)
    first, second, third, fourth = listed
    cluster = cluster_of(4, form, listed)
    for _ in range(5):
        cluster.form(listed[1:])
        cluster.form(listed)
    cluster.form()
    cluster._seq = 0
    for rings in ([listed], [(first,), listed[1:]], [(first, fourth), (second, third)]):
        cluster.form(*rings)
    assert cluster.quorate() == [2, 3]


def test_a_failed_write_is_repeated():
    """Otherwise a disk that was full for a moment would cost the next tie, however much later."""
    cluster = cluster_of(4)
    cluster.form((1, 2, 3, 4))
    cluster.slow_disks = {3}
    cluster.form((2, 3, 4))
    _, _, stored = cluster[3].host.writes.pop()
    stored("no space")
    cluster.slow_disks = set()
    cluster.fire("votequorum.tie_breaker")
    cluster.form((2, 3), (4,))
    assert cluster.quorate() == [2, 3]


@pytest.mark.parametrize("content", [b"", b"\0", b"\xff" * 40])
def test_a_damaged_file_is_reported_and_replaced(content):
    cluster = cluster_of(4)
    cluster.files[1]["tie_breaker"] = content
    cluster.form((1, 2, 3, 4))
    cluster.form((1, 2), (3, 4))
    assert cluster.quorate() == [1, 2]
    assert decode_ties(cluster.files[1]["tie_breaker"]).settled.breaker == 1
    assert [nodeid for nodeid in cluster.nodes if "damaged" in str(cluster[nodeid].host.logs)] == [1]


NODES = st.integers(1, 6)
VOTERS = st.sets(NODES).map(lambda nodes: tuple(sorted(nodes)))
RULES = st.builds(Rule, st.tuples(st.integers(0, 9), st.integers(0, 1)), NODES, VOTERS)
TIES = st.builds(Ties, RULES, st.lists(RULES, max_size=PROPOSED_MAX).map(tuple), st.booleans())


@given(st.lists(TIES, min_size=1, max_size=4), st.sets(NODES))
def test_merging_forgets_no_rule_that_may_be_in_force(states, present):
    merged = merge(states)
    assert merged == merge(reversed(states)) == decode_ties(encode_ties(merged))
    later = [rule for state in states for rule in state.proposed if rule.epoch > merged.settled.epoch]
    if all(rule.is_met(present, len(present), 6) for rule in merged.rules):
        assert all(rule.is_met(present, len(present), 6) for rule in later)


@given(TIES, st.data())
def test_a_truncated_state_is_rejected(ties, data):
    encoded = encode_ties(ties)
    with pytest.raises(BadPacket):
        decode_ties(encoded[: data.draw(st.integers(0, len(encoded) - 1))])
