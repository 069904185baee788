"""Validation of a node's new address, name and votes, and provisional addresses."""

from dataclasses import replace
from itertools import product

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from totemd.config.model import QuorumSettings
from totemd.config.reload import compare
from totemd.daemon.managed.provisional_files import load_provisional, store_provisional
from totemd.errors import MachineError, OperatorError
from totemd.managed.editing.node_settings import check_name, check_plain_majority, checked_address, find_changeable
from totemd.managed.editing.nodelist import add_node, mark_leaving, with_settings
from totemd.managed.editing.provisional import (
    ProvisionalAddress,
    address_changes,
    applicable,
    with_addresses,
    written_addresses,
)
from totemd.services.changes.majorities import VotingRights, next_votes, with_votes
from worlds.joining_world import cluster, listed, loaded

TEXT = add_node(cluster(), listed(2))
TWO = loaded(TEXT)
VOTES = st.integers(0, 6) | st.integers(0, 300) | st.integers(20_000, 10**9)


@given(st.lists(VOTES, min_size=1, max_size=5), VOTES)
def test_no_step_of_a_vote_change_allows_two_disjoint_majorities(votes, target):
    assume(sum(votes) and sum(votes[1:]) + target)
    old = VotingRights(dict(enumerate(votes)), sum(votes) // 2 + 1, QuorumSettings())
    for _ in range(20):
        if old.votes[0] == target:
            break
        new = with_votes(old, 0, next_votes(old, 0, target))
        assert abs(new.votes[0] - target) < abs(old.votes[0] - target)
        for sides in product((True, False), repeat=len(votes)):
            left = {nodeid for nodeid, side in enumerate(sides) if side}
            assert 2 * old.present(left) <= old.total or 2 * new.present(old.votes.keys() - left) <= new.total
        old = new


@pytest.mark.parametrize(
    "line",
    [
        "two_node: 1",
        "auto_tie_breaker: 1",
        "last_man_standing: 1",
        "allow_downscale: 1",
        "expected_votes: 2",
        "device {\nmodel: net\n}",
    ],
)
def test_votes_change_only_under_a_plain_majority(line):
    check_plain_majority(TWO)
    with pytest.raises(OperatorError, match=f"quorum.{line[:6]}"):
        check_plain_majority(loaded(TEXT.replace("quorum {", f"quorum {{\n{line}")))


@pytest.mark.parametrize(
    ("link", "address", "error"),
    [
        (0, "192.0.2.1", "already the address of n1"),
        (0, "fd00::2", "different IP versions"),
        (0, "127.0.0.2", "loopback"),
        (1, "192.0.2.9", "there is no link 1"),
        *((0, text, "not the IP address") for text in ("", "ling", "0.0.0.0", "224.0.0.1", "fe80::1%a\nnodeid: 7")),
    ],
)
def test_unusable_addresses(link, address, error):
    with pytest.raises(OperatorError, match=error):
        checked_address(TWO, TWO.node(2), link, address)


@pytest.mark.parametrize("name", ["N1", "1", "", "a b", "a\nnodeid: 7"])
def test_unusable_names(name):
    with pytest.raises(OperatorError, match=r"already refers to node 1|invalid node name"):
        check_name(TWO, TWO.node(2), name)


def test_joining_and_leaving_nodes_cannot_be_changed():
    joining = with_settings(TEXT, 2, {"quorum_votes": "0", "joining_votes": "1"})
    for text, error in ((joining, "still joining"), (mark_leaving(TEXT, 2), "is leaving")):
        with pytest.raises(OperatorError, match=error):
            find_changeable(loaded(text), "n2")


def test_addresses_change_only_in_an_encrypted_managed_cluster():
    moved = loaded(with_settings(TEXT, 2, {"ring0_addr": "192.0.2.9"}))
    assert compare(TWO, moved).accepted
    assert not compare(replace(TWO, seal=None), moved).accepted
    assert not compare(replace(TWO, cluster_id=None), moved).accepted
    with pytest.raises(OperatorError, match="unencrypted"):
        checked_address(replace(TWO, seal=None), TWO.node(2), 0, "192.0.2.9")


@st.composite
def nodelists(draw):
    pairs = zip(sorted(draw(st.sets(st.integers(1, 5)))), draw(st.permutations(range(1, 7))), strict=False)
    nodes = "".join(f"node {{\nnodeid: {nodeid}\nring0_addr: 192.0.2.{host}\n}}\n" for nodeid, host in pairs)
    return f"nodelist {{\n{nodes}}}\n"


@given(nodelists(), nodelists())
def test_an_outdated_nodelist_gets_the_current_addresses_without_duplicates(outdated, current):
    changes = address_changes(outdated, current)
    found, wanted = written_addresses(with_addresses(outdated, changes)), written_addresses(current)
    assert all(found[key] == wanted[key] for key in found.keys() & wanted.keys())
    assert len(set(found.values())) == len(found)
    assert applicable(current, changes) == []


def test_provisional_addresses_on_disk(tmp_path):
    for new in ("fd00::3", "fe80::4%eth0"):
        address = ProvisionalAddress(2, 1, "ling.example.org", new)
        store_provisional(tmp_path, address)
        assert load_provisional(tmp_path) == [address]
    (tmp_path / "address-2-1").write_text("a\nb\nnodeid: 7\n")
    with pytest.raises(MachineError, match="address-2-1 is damaged"):
        load_provisional(tmp_path)


def test_only_an_absent_node_can_lose_its_address():
    """[MOVE-9]"""
    assert checked_address(TWO, TWO.node(2), 0, "192.0.2.1", absent={1}) == "192.0.2.1"
    with pytest.raises(OperatorError, match="already the address of n1"):
        checked_address(TWO, TWO.node(2), 0, "192.0.2.1", absent={2})


@given(st.permutations(range(1, 7)), st.sets(st.integers(1, 4)))
def test_any_part_of_a_renumbering_gives_every_node_its_own_address(numbers, corrected):
    wanted = {nodeid: f"192.0.2.{numbers[nodeid]}" for nodeid in corrected}
    moves = [ProvisionalAddress(nodeid, 0, f"192.0.2.{nodeid}", new) for nodeid, new in wanted.items()]
    written = written_addresses(with_addresses(cluster(nodes=4), moves))
    assert len(set(written.values())) == 4
    assert {nodeid: written[nodeid, 0] for nodeid in wanted} == wanted
