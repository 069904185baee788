"""How a node interprets its configured nodelist and reports differences."""

from dataclasses import replace

from totemd.node.nodelist.in_force import announced_nodelist
from totemd.node.nodelist.report import Difference, differences
from totemd.wire.nodelists import decode_nodelist, encode_nodelist, fnv1a
from worlds.small_configuration import small_configuration

HERE, THERE = "10.0.0.1", "2001:db8:0::4"


def test_the_digest_is_that_of_the_specification():
    stated = announced_nodelist(small_configuration("10.0.0.1", "10.0.0.2", quorum="two_node: 1"))
    lines = [
        "node 1 1",
        "node 2 1",
        "expected_votes 2",
        "two_node 1",
        "wait_for_all 1",
        "last_man_standing 0",
        "auto_tie_breaker 0",
        "allow_downscale 0",
        "expected_votes_tracking 0",
        "device_votes 0",
    ]
    assert stated.digest == fnv1a("".join(f"{line}\n" for line in lines).encode())
    assert fnv1a(b"foobar") == (0x85944171F73967E8).to_bytes(8, "little")


def test_announced_nodelist_round_trips():
    """An address has many spellings; two nodes with the same file must not seem to differ."""
    stated = announced_nodelist(small_configuration("2001:db8:0::1", "2001:0db8::2", totem="ip_version: ipv6"))
    assert decode_nodelist(encode_nodelist(stated)) == stated


def list_of(*nodeids):
    return announced_nodelist(small_configuration(*(f"10.0.0.{nodeid}" for nodeid in range(1, max(nodeids) + 1))))


def test_differences_name_who_lacks_which_node():
    found = differences((1, 2, 3), {1: list_of(4)}, ring=(1, 2, 3), in_force=(1, 2, 3))
    assert list(found) == [Difference(4, (2, 3), False)]
    found = differences((1, 2, 3), {1: list_of(2)}, ring=(1, 2, 3), in_force=(1, 2, 3))
    assert list(found) == [Difference(3, (1,), True)]
    assert "node 3 stays in the ring" in str(Difference(3, (1,), True))


def test_a_node_that_nobody_lists_any_more_is_no_difference():
    told = dict.fromkeys((1, 2), list_of(2))
    assert list(differences((1, 2), told, ring=(1, 2, 3), in_force=(1, 2))) == []


def test_a_node_that_joins_changes_nobodys_quorum_before_it_has_a_vote() -> None:
    """So two_node still applies to the survivor of two, even if the dead node never learned of the third."""
    configuration = small_configuration("10.0.0.1", "10.0.0.2", "10.0.0.3", quorum="two_node: 1")
    first, second, third = configuration.nodes
    joining = replace(configuration, nodes=(first, second, replace(third, quorum_votes=0, votes_later=True)))
    without = replace(configuration, nodes=(first, second))
    assert (
        announced_nodelist(joining).digest
        == announced_nodelist(without).digest
        != announced_nodelist(configuration).digest
    )
