"""What one node makes of its peers' nodelists, for all small cases (protocol/, chapter "Nodelists that differ")."""

from dataclasses import replace
from functools import cache
from itertools import product
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from totemd import record
from totemd.node.context import NodeContext
from totemd.node.effects import SendNow
from totemd.node.nodelist.in_force import Nodelists, announced_nodelist
from totemd.wire.nodelists import decode_nodelist, decode_statement, encode_nodelist, encode_statement
from worlds.small_configuration import small_configuration

BASE = small_configuration(*(f"10.0.0.{nodeid}" for nodeid in range(1, 6)))
THREE = 1, 2, 3
FOUR = 1, 2, 3, 4
FIVE = 1, 2, 3, 4, 5
RING_SEQ = 8


@cache
def file_with(nodeids):
    return replace(BASE, nodes=tuple(node for node in BASE.nodes if node.nodeid in nodeids))


@cache
def list_of(nodeids, **fields):
    return record.replace(announced_nodelist(file_with(nodeids)), **fields)


class Member:
    """Node 1 in a synchronized ring."""

    def __init__(self, listed, members, *, quorate=True, corosync=()):
        self.effects = []
        self.context = NodeContext(file_with(listed), self.effects.append, 100.0)
        self.sent = []
        self.has_room = True
        self.agreed = []
        self.advertised = []
        records = SimpleNamespace(
            has=lambda nodeid, _: nodeid not in corosync,
            declare=lambda _, supported: None,
        )
        core = SimpleNamespace(
            membership=SimpleNamespace(nodelist=self.advertised, advertise_nodelist=self.advertised.append),
            detector=SimpleNamespace(renounced=False),
        )
        self.ring = Mock(records=records, core=core)
        self.gate = Mock()
        votes = SimpleNamespace(set_agreed=self.agreed.append, nodelists_changed=lambda: None, keeps_device_votes=False)
        self.lists = Nodelists(self.context, self.ring, self.gate, Mock(), votes, lambda: quorate, self.multicast)
        self.form(members)

    def multicast(self, message):
        if self.has_room:
            self.sent.append(decode_statement(message))
        return self.has_room

    def form(self, members):
        self.ring.members = members
        self.context.membership = SimpleNamespace(members=members, ring=SimpleNamespace(seq=RING_SEQ))
        self.lists.ring_begins(members)
        self.lists.synchronized(members)

    def hear(self, sender, nodeids, **fields):
        self.lists.heard(sender, encode_nodelist(list_of(nodeids, **fields)))

    def deliver(self, sender, nodeids, **fields):
        self.lists.receive(sender, encode_statement(list_of(nodeids, **fields)))
        self.wait(0)

    def wait(self, seconds):
        self.context.now += seconds
        self.context.timers.run(self.context.now)

    @property
    def in_force(self):
        return tuple(sorted(self.lists.in_force.votes))


@pytest.mark.parametrize(("old", "new"), [(THREE, FOUR), (FOUR, THREE)])
def test_a_quorate_ring_changes_its_list_when_all_members_that_can_have_stated_it(old, new):
    """[LST-3], [LST-4], [LST-11]"""
    for files in product((old, new), (old, new, "silent"), (old, new, "corosync")):
        member = Member(old, THREE, corosync=[3] if "corosync" in files else [])
        member.lists.configured(file_with(files[0]))
        for sender, nodeids in enumerate(files, 1):
            if nodeids in (old, new):
                member.deliver(sender, nodeids)
        assert member.in_force == (old if {old, "silent"}.intersection(files) else new)
        assert member.lists.unlisted_votes(THREE) == (files[0] == THREE and FOUR in files)
        assert member.lists.unlisted_votes((1, 5)) == 1


def test_a_member_is_removed_only_by_a_majority_without_corosync():
    """[LST-4], [LST-6]"""
    for listed, members, corosync in product((FOUR, FIVE), ((1, 2), THREE, FOUR), ((), (2,), (3,))):
        member = Member(listed, members, corosync=corosync)
        remaining = tuple(nodeid for nodeid in listed if nodeid != 2)
        others = set(members) - {2}
        member.lists.configured(file_with(remaining))
        for sender in others - set(corosync):
            member.deliver(sender, remaining)
        is_removed = len(others) > len(remaining) / 2 and others.isdisjoint(corosync)
        assert member.in_force == (remaining if is_removed else listed)
        member.wait(0.099)
        assert not member.ring.gather_again.called
        member.wait(0.002)
        assert member.ring.gather_again.called == is_removed
        assert any(call.args[0] == [2] for call in member.ring.exclude.mock_calls) == is_removed
        assert not member.ring.renounce_grants.called


def test_the_first_list_that_a_member_states_for_this_ring_binds():
    """[LST-2]"""
    for sender, ring in product((2, 4), (RING_SEQ - 4, RING_SEQ)):
        member = Member(THREE, THREE)
        member.deliver(sender, FOUR, quorate=True, ring=ring)
        member.deliver(3, FIVE, quorate=True, ring=RING_SEQ)
        assert member.in_force == (FOUR if (sender, ring) == (2, RING_SEQ) else FIVE)
        assert member.sent == [list_of(THREE, unconfirmed=True)]


def test_statements_wait_for_room_and_are_answered_in_each_ring():
    """[LST-2]"""
    member = Member(THREE, THREE)
    for _ in range(2):
        member.has_room = False
        member.deliver(2, THREE)
        assert not member.lists.retry_pending()
        member.has_room = True
        assert member.lists.retry_pending()
        assert member.sent == [list_of(THREE), list_of(THREE, quorate=True, ring=RING_SEQ)]
        member.sent.clear()
        member.deliver(1, THREE, quorate=True, ring=RING_SEQ)
        member.deliver(3, THREE)
        member.form(THREE)
        assert not member.sent


def test_an_outsiders_newer_list_counts_for_a_while_without_quorum_and_on_the_same_transport():
    """[LST-5], [LST-8]"""
    kept_s = 3 * BASE.totem.consensus_timeout_s
    for quorate, transport in product((False, True), (1, 2)):
        member = Member(THREE, (1, 2), quorate=quorate)
        member.hear(3, FOUR, version=9, transport=transport)
        member.wait(kept_s - 0.01)
        if transport == 1:
            assert member.in_force == (1, 2)
        else:
            assert member.in_force == (THREE if quorate else FOUR)
        member.wait(0.02)
        assert member.in_force == THREE


def test_an_excluded_node_is_told_once_a_second():
    """[LST-7]"""
    member = Member(THREE, THREE)
    member.hear(4, FOUR)
    for quarter in range(9):
        member.effects.clear()
        member.lists.refused(4)
        assert member.effects == [SendNow("10.0.0.4", member.ring.shown())] * (quarter % 4 == 0)
        member.wait(0.25)


def test_relaxing_options_wait_from_any_doubt_until_every_listed_node_agrees():
    """[LST-9]"""
    statements = {"same": {}, "other": {"digest": bytes(8)}, "unconfirmed": {"unconfirmed": True}}
    for second, third, stranger in product(statements, repeat=3):
        member = Member(THREE, (1, 2))
        pending = {2, 3}
        waits = False
        for sender, kind in ((4, stranger), (2, second), (3, third), (2, "same"), (3, "same")):
            member.hear(sender, THREE, **statements[kind])
            if sender in THREE:
                pending = pending | {sender} if kind == "other" else pending - {sender}
                waits = bool(pending) and (waits or kind != "same")
            assert member.agreed[-1] != waits
            assert decode_nodelist(member.advertised[-1]).unconfirmed == waits
            assert set(member.lists.waits_for) == (pending if waits else set())


def test_after_a_reload_only_members_have_confirmed_in_advance():
    """[LST-9]"""
    member = Member(FOUR, THREE, corosync=[3])
    member.hear(2, FIVE)
    member.hear(4, FIVE)
    member.lists.join_without_nodelist(5)
    member.lists.configured(file_with(FIVE))
    assert member.lists.waits_for == (4, 5)


@pytest.mark.parametrize("quorate", [False, True])
def test_a_quorate_ring_that_omits_this_node_suspends_the_options_until_they_meet(quorate):
    """[LST-9]"""
    member = Member(THREE, (1,), quorate=False)
    member.hear(4, (3, 4), quorate=quorate)
    assert member.agreed[-1] != quorate
    member.form((1, 2))
    assert member.agreed[-1] != quorate
    member.form(THREE)
    assert member.agreed[-1]
