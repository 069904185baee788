"""Replacing a dead node: the join conversation, the votes on the way, and the lock-out of the old host."""

from dataclasses import replace
from itertools import count, pairwise
from math import inf

import pytest

from totemd.daemon.managed.tasks import check_identity
from totemd.errors import OperatorError
from totemd.managed.completion import CompletionPlanner
from totemd.managed.editing.nodelist import mark_leaving, remove_node, set_votes
from totemd.managed.join.joiner import Fail, Finish, Joiner, Propose
from totemd.managed.join.replacement import plan_replacement
from totemd.managed.join.ticket import BadTicket, parse_ticket
from totemd.managed.text import undone_replacements
from totemd.node.links.admission import Admission
from totemd.seal.verdict import Reason
from totemd.services.changes.majorities import can_go_back, problem
from worlds.joining_world import (
    CLUSTER_ID,
    Conversation,
    Cut,
    Disk,
    World,
    cluster,
    hello_of,
    identity,
    introduce,
    loaded,
    report_of,
)


def invite(world, number=1):
    dead = world.configuration.node(2)
    return world.issue(number, node_name="n2", votes=dead.quorum_votes, replaces=world.plan_replacement(dead))


def talk(world, ticket, host=99, *, name="n2", address="192.0.2.99", nodeid=None, links=()):
    joiner = Joiner(ticket, identity(host), name=name, address=address, votes=ticket.votes, nodeid=nodeid)
    return Conversation(world, joiner, Disk(), links=links)


def complete(world, members):
    """Commit all changes that the acting member would ever propose in a ring of `members`."""
    for _ in range(20):
        planner = CompletionPlanner(1)
        planner.update(world.configuration, members, True, 0)
        if planner.next_deadline() == inf:
            return
        due = planner.decide(1e9)
        world.commit(due.kind, due.edit(world.text, 0))
    raise AssertionError("the changes do not end")


@pytest.mark.parametrize("votes", range(4))
@pytest.mark.parametrize("address", ["192.0.2.2", "192.0.2.99"])
def test_an_interrupted_replacement_resumes_with_safe_votes(votes, address, monkeypatch):
    start, survivors = set_votes(cluster(nodes=5), 2, votes), (1, 3, 4, 5)
    texts = []
    monkeypatch.setattr(World, "check", lambda world: texts.append(world.text))
    for cut_at in count():
        world, texts[:] = World(start), [start]
        ticket = invite(world)
        first = talk(world, ticket, address=address)
        first.cut_at = cut_at
        try:
            assert isinstance(first.run(), Finish)
            break
        except Cut:
            assert first.sponsor.disconnected() == []
        world.restart()
        complete(world, survivors)
        assert talk(world, ticket, address=address).run().nodeid == 2
        assert world.configuration.votes[2] == 0
        complete(world, (2, *survivors))
        node = world.configuration.nodes[1]
        assert (node.nodeid, node.name, node.address, node.quorum_votes) == (2, "n2", address, votes)
        assert (node.uuid, node.public_key) == (identity(99).uuid.hex(), identity(99).public_key)
        assert world.changes.count("replace") == 1
        assert not any(problem(loaded(old), loaded(new), survivors) for old, new in pairwise(texts))
    assert cut_at > 8


@pytest.mark.parametrize("withheld", range(3))
def test_a_node_that_returns_during_the_join_keeps_its_place_and_votes(withheld):
    world = World(set_votes(cluster(nodes=5), 2, 3))
    sponsor = world.sponsor()
    introduce(sponsor, replace(hello_of(99, invite(world)), name="n2"), identity(99))
    [action] = sponsor.receive(report_of(99))
    for _ in range(withheld):
        assert action == Propose("withhold-vote")
        [action] = world.carry(sponsor, action.kind)
    world.running = (2,)
    assert "n2: it is running" in str(world.carry(sponsor, action.kind))
    complete(world, range(1, 6))
    node = world.configuration.node(2)
    assert (node.uuid, node.quorum_votes) == (identity(2).uuid.hex(), 3)
    assert not world.tickets.all()[0].users


def test_other_keys_stay_and_all_links_change():
    world = World(cluster((1, "198.51.100.1"), nodes=3).replace("name: n2\n", "name: n_2\n        # rack 7\n"))
    ticket = world.issue(node_name="n_2", replaces=world.plan_replacement(world.configuration.node(2)))
    assert isinstance(talk(world, ticket, name="n_2", links=((1, "198.51.100.99"),)).run(), Finish)
    assert world.configuration.node(2).links == ((0, "192.0.2.99"), (1, "198.51.100.99"))
    assert "name: n_2\n        # rack 7\n" in world.text


@pytest.mark.parametrize(
    ("edit", "options", "reason"),
    [
        (str, {"name": "n9"}, 'is for the node "n2"'),
        (str, {"nodeid": 9}, "omit --node-id"),
        (str, {"address": "192.0.2.3"}, "already used by n3"),
        (str, {"host": 2}, "has the same uuid as"),
        (lambda text: remove_node(text, 2, 2), {}, "after this ticket was issued"),
        (lambda text: text.replace("name: n2", "name: cod"), {}, "after this ticket was issued"),
        (lambda text: text.replace(identity(2).uuid.hex(), "ab" * 16), {}, "after this ticket was issued"),
        (lambda text: mark_leaving(text, 2), {}, "it is leaving"),
        (lambda text: text.replace("aes256", "none"), {}, "not encrypted"),
    ],
)
def test_refusals_change_nothing(edit, options, reason):
    world = World(cluster(nodes=3))
    ticket = invite(world)
    world.text = edit(world.text)
    outcome = talk(world, ticket, **options).run()
    assert isinstance(outcome, Fail)
    assert reason in outcome.reasons[0]
    assert not world.changes


def test_a_node_cannot_replace_itself():
    configuration = loaded(cluster(nodes=3))
    with pytest.raises(OperatorError, match="it is this node"):
        plan_replacement(configuration, configuration.local, ())


def test_every_former_host_stays_out():
    world = World(cluster(nodes=3))
    disks = []
    for host in range(90, 94):
        disks.append(world.text)
        talk(world, invite(world, host), host, address="192.0.2.2").run()
        assert not can_go_back(loaded(disks[-1]), world.configuration)
        reserved = world.text
        complete(world, (1, 2, 3))
        assert undone_replacements(reserved, world.text) == []
        assert verdict(world.text, world.text).admitted
        with pytest.raises(OperatorError, match="was replaced by another host"):
            check_identity(loaded(world.text, "192.0.2.2"), identity(2))
        for old in disks:
            assert verdict(world.text, old).reason is Reason.REMOVED
            # A member that missed the replacement catches up, and does not take the new host for a clone.
            assert verdict(old, world.text).reason is Reason.NEWER
            assert undone_replacements(world.text, old) == ["n2"]


def verdict(own_text, text_of_node_2):
    shown = Admission(loaded(text_of_node_2, "192.0.2.2"), CLUSTER_ID).credentials()
    return Admission(loaded(own_text), CLUSTER_ID).judge(shown)


@pytest.mark.parametrize(
    ("field", "good", "bad"), [("uses", 64, 65), ("replaces", "n_2", "\x1b[2J"), ("cluster_id", CLUSTER_ID, b"short")]
)
def test_optional_ticket_fields_are_validated(field, good, bad):
    ticket = replace(World().issue(), **{field: good})
    assert parse_ticket(ticket.to_text()) == ticket
    with pytest.raises(BadTicket):
        parse_ticket(replace(ticket, **{field: bad}).to_text())
