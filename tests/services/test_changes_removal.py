"""A node cannot check a change that removes it, and so waits for a node that can ([CHG-5])."""

import pytest

from totemd.managed.editing.nodelist import remove_node, set_votes
from worlds.changes_cluster import ChangesCluster, cluster_text


def formed(votes, members):
    cluster = ChangesCluster(dict(enumerate(votes, 1)))
    cluster.ring.form(members)
    cluster.settle()
    return cluster


def run_only(cluster, *nodes):
    for _ in range(20):
        for nodeid in nodes:
            cluster.step(nodeid)


@pytest.mark.parametrize(
    ("votes", "members", "removed", "next_ring"),
    [
        ((3, 1), {1, 2}, [1], {1}),
        ((1, 1, 1), {1, 2}, [1], {1, 3}),
        ((1, 1, 1), {1, 2, 3}, [2, 3], {2, 3}),
        ((1, 1, 1, 1, 1), {1, 2, 3}, [2], {2, 4, 5}),
    ],
)
def test_an_interrupted_removal_does_not_escape_the_check_of_the_votes(votes, members, removed, next_ring):
    cluster = formed(votes, members)
    text = set_votes(cluster.text, min(members.difference(removed)), 9)
    for nodeid in removed:
        text = remove_node(text, nodeid, 2)
    cluster.propose(removed[0], cluster.change(removed[0], text))
    run_only(cluster, *removed)
    assert cluster.service(removed[0]).pending() is not None
    cluster.ring.form(next_ring, members - next_ring)
    cluster.wait(15)
    for nodeid in next_ring:
        assert cluster.service(nodeid).current().version == 1
        assert not cluster.node(nodeid).host.shutdowns


def test_a_checked_removal_survives_the_loss_of_the_coordinator():
    cluster = formed((1, 1, 1), {1, 2, 3})
    cluster.propose(1, cluster.change(1, remove_node(cluster.text, 3, 2)))
    run_only(cluster, 1)
    run_only(cluster, 2, 3)
    cluster.ring.form({2, 3}, {1})
    cluster.settle()
    assert cluster.versions(2) == [2]


@pytest.mark.parametrize("full", [1, 2, 3])
def test_one_full_disk_does_not_block_a_removal(full):
    cluster = formed((1, 1, 1), {1, 2, 3})
    cluster.disks[full].refuses = "No space left on device"
    ident = cluster.propose(1, cluster.change(1, remove_node(cluster.text, 3, 2)))
    cluster.settle()
    assert cluster.outcomes[ident].accepted


def test_a_firm_removal_is_accepted_without_waiting():
    cluster = formed((1, 1, 1), {1, 2, 3})
    cluster.propose(1, cluster.change(1, remove_node(cluster.text, 3, 2)))
    run_only(cluster, 1)
    run_only(cluster, 2, 3)
    cluster.ring.form({2, 3}, {1})
    for _ in range(100):
        if cluster.service(2).pending() is None:
            cluster.step(3)
            cluster.step(2)
    run_only(cluster, 3)
    assert cluster.service(3).pending()["prepared"] == [3]


def test_a_node_with_a_full_disk_has_still_checked_the_removal():
    text = cluster_text({1: 1, 2: 1})
    cluster = ChangesCluster({1: 1, 2: 1}, text.replace("quorum {\n", "quorum {\n    two_node: 1\n"))
    cluster.ring.form({1, 2})
    cluster.settle()
    cluster.disks[1].refuses = "No space left on device"
    ident = cluster.propose(1, cluster.change(1, remove_node(text, 2, 2)))
    cluster.wait(15)
    assert cluster.outcomes[ident].accepted


def test_the_acceptance_of_another_removed_node_is_not_a_check():
    cluster = formed((1, 1, 1), {1, 2, 3})
    # Node 2 is faulty, and accepts its removal at once.
    faulty = cluster.service(2)._attempts
    faulty._accept_own_removal = faulty._accept
    cluster.propose(2, cluster.change(2, cluster_text({1: 9})))
    run_only(cluster, 2, 3)
    assert cluster.service(3).pending()["prepared"] == [2]


def test_a_node_also_waits_if_only_the_parser_finds_it_removed():
    cluster = formed((1, 1, 1), {1, 2, 3})
    cluster.environment[3].parse = lambda text: None
    cluster.propose(3, cluster.change(3, token="4000"))
    run_only(cluster, 3)
    assert cluster.service(3).pending()["prepared"] == []
    run_only(cluster, 2, 3)
    assert cluster.service(3).pending()["prepared"] == [2, 3]
