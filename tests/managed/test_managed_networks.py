"""Clusters with several networks: joiners need an address on each, and networks can change at runtime."""

from dataclasses import replace

import pytest

from totemd.errors import OperatorError
from totemd.managed.editing.links import check_removable, plan_link, without_link
from totemd.managed.join.joiner import JOIN_TIMEOUT_S, Fail, Finish, Joiner
from totemd.managed.join.link_addresses import choose_links
from totemd.managed.join.messages import Hello, decode, encode
from totemd.managed.link_trial import Participant, Trial, TrialResult, TriedLink, trial_problems
from worlds.joining_world import (
    CLUSTER_ID,
    Conversation,
    Disk,
    World,
    cluster,
    hello_of,
    identity,
    listed,
    loaded,
)

FIRST, SECOND = (1, "198.51.100.1"), (1, "198.51.100.2")


def conversation(world, *links):
    node = listed(2)
    ticket = world.issue()
    joiner = Joiner(ticket, identity(2), name=node.name, address=node.address, votes=1, nodeid=None)
    return Conversation(world, joiner, Disk(), links=links)


def test_a_newcomer_is_listed_with_its_address_on_each_network():
    world = World(cluster(FIRST, (3, "203.0.113.1")))
    assert conversation(world, SECOND, (3, "203.0.113.2")).run() == Finish(2, JOIN_TIMEOUT_S)
    assert world.configuration.node(2).links == ((0, "192.0.2.2"), SECOND, (3, "203.0.113.2"))


@pytest.mark.parametrize(
    ("links", "told"),
    [
        ((), "an address on each of the cluster's links"),
        (((2, "198.51.100.2"),), "an address on each"),
        ((FIRST,), "the address 198.51.100.1 on link 1 is already used by n1"),
    ],
)
def test_a_newcomer_that_lacks_an_address_is_refused(links, told):
    world = World(cluster(FIRST))
    before = world.text
    outcome = conversation(world, *links).run()
    assert isinstance(outcome, Fail)
    assert told in outcome.reasons[0]
    assert world.text == before


def test_probe_proofs_are_required_for_the_second_link_too():
    world = World(cluster(FIRST))
    talk = conversation(world, SECOND)
    talk._links = ()
    talk.joiner.probed, probed = (
        (lambda problems, proofs, links: probed(problems, proofs, (SECOND,))),
        talk.joiner.probed,
    )
    outcome = talk.run()
    assert outcome == Fail("unreachable", ("the joining node reported no connectivity test results for node 1",))


def test_a_link_added_meanwhile_aborts_the_join():
    world = World()
    talk = conversation(world)
    carry = world.carry

    def carry_later(sponsor, kind):
        world.text = cluster(FIRST)
        return carry(sponsor, kind)

    world.carry = carry_later
    outcome = talk.run()
    assert outcome.code == "rejected"
    assert "a link was added or removed during the join" in outcome.reasons[0]


def test_link_information_round_trips():
    world = World(cluster(FIRST))
    order, _ = world.probe_order()
    assert [further.link for further in order.further] == [1]
    assert decode(encode(order)[4:]) == order
    assert isinstance(decode(encode(hello_of(2, world.issue()))[4:]), Hello)


MACHINE = [("127.0.0.1", 8), ("192.0.2.9", 24), ("198.51.100.9", 24), ("203.0.113.9", 32)]


def test_the_only_address_in_the_members_subnet_is_taken():
    order, _ = World(cluster(FIRST)).probe_order()
    assert choose_links(order, (), MACHINE) == ((1, "198.51.100.9"),)
    assert choose_links(order, ("203.0.113.9",), MACHINE) == ((1, "203.0.113.9"),)


@pytest.mark.parametrize(
    ("given", "machine", "told"),
    [
        ((), [*MACHINE, ("198.51.100.10", 24)], "2 addresses in the members' subnet of link 1"),
        ((), MACHINE[:2], "0 addresses in the members' subnet of link 1"),
        (("198.51.100.9", "203.0.113.9"), MACHINE, "3 addresses given"),
    ],
)
def test_ambiguous_link_choice_lists_links_and_local_addresses(given, machine, told):
    order, _ = World(cluster(FIRST)).probe_order()
    with pytest.raises(OperatorError) as caught:
        choose_links(order, given, machine)
    text = str(caught.value)
    assert told in text
    assert "link 0: n1 192.0.2.1\n  link 1: n1 198.51.100.1\n" in text
    assert f"this host has {', '.join(address for address, _ in machine)}" in text


# a running cluster


def test_a_network_is_added_and_removed():
    text = cluster(nodes=3)
    plan = plan_link(loaded(text), {"n1": "198.51.100.1", "2": "198.51.100.2", "n3": "198.51.100.3"})
    changed = plan.edit(text)
    assert [dict(node.links)[1] for node in loaded(changed).nodes] == ["198.51.100.1", "198.51.100.2", "198.51.100.3"]
    assert [link.port for link in loaded(changed).transport.links] == [5405, 5407]
    check_removable(loaded(changed), 1)
    assert loaded(without_link(changed, 1)).nodes == loaded(text).nodes
    with pytest.raises(OperatorError, match="changed meanwhile"):
        plan.edit(changed)
    with pytest.raises(OperatorError, match="changed meanwhile"):
        plan.edit(cluster(nodes=2))


@pytest.mark.parametrize(
    ("given", "told"),
    [
        ({"n1": "198.51.100.1"}, "missing: n2=ADDRESS, n3=ADDRESS"),
        ({"n9": "198.51.100.1"}, '"n9" is not a node of this cluster'),
        ({"n1": "198.51.100.1", "1": "198.51.100.2"}, "n1 is named twice"),
        ({"n1": "198.51.100.1", "n2": "198.51.100.1"}, "given to two nodes"),
        ({"n1": "192.0.2.3"}, "already the address of n3 on link 0"),
        ({"n1": "hake.example"}, "is not the IP address"),
        ({"n1": "239.1.1.1"}, "is not the IP address of a host"),
        ({"n1": "2001:db8::1"}, "different IP versions"),
        ({"n1": "127.0.0.1"}, "loopback address"),
    ],
)
def test_invalid_link_addresses_are_rejected(given, told):
    with pytest.raises(OperatorError) as caught:
        plan_link(loaded(cluster(nodes=3)), given)
    assert told in str(caught.value)


def test_a_cluster_has_up_to_eight_networks():
    text = cluster(*((number, f"198.51.{number}.1") for number in range(1, 8)))
    with pytest.raises(OperatorError, match="maximum of 8 links"):
        plan_link(loaded(text), {"n1": "203.0.113.1"})


@pytest.mark.parametrize(
    ("links", "number", "told"),
    [((), 0, "only link"), ((FIRST,), 0, "link 0 cannot be removed"), ((FIRST,), 4, "there is no link 4")],
)
def test_links_that_cannot_be_removed(links, number, told):
    with pytest.raises(OperatorError, match=told):
        check_removable(loaded(cluster(*links)), number)


NETWORK = TriedLink(5407, "239.192.1.1", 1472)
TRIAL = Trial(b"t" * 16, 1, {nodeid: f"198.51.100.{nodeid}" for nodeid in (1, 2, 3)})


def tried(lost=(), network=NETWORK, secrets=None):
    """Run a network trial and return its problems. `lost` lists dropped paths: (sender, receiver, multicast)."""
    members = {
        nodeid: Participant(
            nodeid, TRIAL, network, CLUSTER_ID, lambda nodeid=nodeid: [(secrets or {}).get(nodeid, b"s")]
        )
        for nodeid in TRIAL.addresses
    }
    for sender, member in members.items():
        for target, data in member.due():
            assert len(data) == network.size_bytes
            for receiver, address in TRIAL.addresses.items():
                if target in (None, address) and (sender, receiver, target is None) not in lost:
                    members[receiver].receive(data)
    assert all(member.complete for member in members.values()) == (not lost and not secrets)
    heard = {nodeid: member.heard for nodeid, member in members.items()}
    return trial_problems(TRIAL, heard, network, lambda nodeid: f"n{nodeid}")


def test_a_network_that_works_has_no_problems():
    assert tried() == []
    assert tried(network=replace(NETWORK, group=None)) == []


def test_each_pair_that_does_not_work_is_named_with_its_direction():
    [one_way] = tried([(1, 2, False)])
    assert one_way.startswith(
        "n1 (198.51.100.1) cannot reach n2 (198.51.100.2), but the reverse works: allow UDP ports 5406"
    )
    [both] = tried([(1, 2, False), (2, 1, False), (2, 1, True)])
    assert both.startswith("n1 (198.51.100.1) and n2 (198.51.100.2) cannot reach each other")
    [to_all] = tried([(3, 2, True)])
    assert to_all.startswith("multicasts from n3 (198.51.100.3) to 239.192.1.1 port 5407 do not reach n2")


def test_a_node_with_another_key_fails_the_trial():
    assert len(tried(secrets={3: b"other"})) == 2


def test_members_that_could_not_take_part_are_named():
    heard = {1: TrialResult(frozenset({2}), frozenset({2})), 2: TrialResult(problem="the address is not up")}
    assert trial_problems(TRIAL, heard, NETWORK, str) == ["2: the address is not up", "3 has not answered"]
