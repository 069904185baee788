"""The witness lets one daemon at a time act for a node, and no removed node ([IDENT-11], [IDENT-12], [IDENT-13])."""

from functools import partial

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.managed.witness import decide
from totemd.managed.witness_daemons import COPIES_MAX, IN_CONTACT_S, MOVED_S, Daemons
from totemd.wire.witness import Action, Reply, Request, Result, WitnessRecord

A, B, C = (bytes([n]) * 32 for n in (1, 2, 3))
FIRST, SECOND, THIRD, PEER = (b"hostrun" + bytes([n]) for n in (1, 2, 3, 4))
OTHER_HOST = b"copyrun1"
ID = bytes(16)


class Witness:
    """The witness's rules, with all messages encoded. Each daemon has one connection."""

    def __init__(self):
        self.record, self.now = WitnessRecord((A, B), config_version=5), 0.0
        self.restart()

    def restart(self):
        self.record = WitnessRecord.decode(self.record.encode())
        self.daemons = Daemons(self.record, self.now)

    def ask(self, key, daemon, action=Action.POLL, config_version=5, **fields):
        request = Request(ID, 1, action, self.record.number, config_version=config_version, daemon=daemon, **fields)
        request = Request.decode(request.encode())
        decide_on = partial(decide, sender=key, request=request)
        reply = Reply.decode(self.daemons.answer(self.record, key, request, daemon, self.now, decide_on).encode())
        self.record = reply.record or self.record
        return reply.result


STEPS = st.tuples(st.floats(0, IN_CONTACT_S - 0.01), st.sampled_from([SECOND, THIRD, b""]), st.sampled_from(Action))


@given(st.booleans(), st.lists(STEPS, max_size=12))
def test_a_clone_changes_nothing_while_the_original_is_in_contact(holds, steps):
    witness = Witness()
    witness.ask(A, FIRST, Action.CLAIM if holds else Action.POLL)
    before = witness.record
    for delay_s, clone, action in steps:
        witness.now += delay_s
        result = witness.ask(A, clone, action)
        assert result is (Result.DUPLICATE if clone else Result.OK if action is Action.POLL else Result.UNKNOWN)
        assert (witness.ask(A, FIRST), witness.record) == (Result.OK, before)


@pytest.mark.parametrize("closes", [False, True])
def test_a_restarted_holder_regains_the_vote(closes):
    witness = Witness()
    witness.ask(A, FIRST, Action.CLAIM)
    if closes:
        witness.daemons.disconnected(FIRST)
    else:
        witness.now += IN_CONTACT_S
    assert (witness.ask(A, SECOND, Action.CLAIM), witness.record.daemon) == (Result.OK, SECOND)
    assert witness.ask(A, FIRST) is Result.DUPLICATE


@pytest.mark.parametrize("returns", [False, True])
def test_another_host_waits_for_a_holder_that_it_may_have_cut_off(returns):
    witness = Witness()
    witness.ask(A, FIRST, Action.CLAIM)
    witness.daemons.disconnected(FIRST)
    witness.now += MOVED_S - 1
    assert witness.ask(A, OTHER_HOST, Action.CLAIM) is Result.MOVED
    if returns:
        witness.ask(A, FIRST)
    witness.now += 2 * IN_CONTACT_S
    assert witness.ask(A, OTHER_HOST, Action.CLAIM) is (Result.DUPLICATE if returns else Result.OK)


def test_more_copies_than_the_witness_remembers_are_refused_too():
    witness, copies = Witness(), [b"copy%04d" % number for number in range(2 * COPIES_MAX)]
    witness.ask(A, FIRST, Action.CLAIM)
    assert {witness.ask(A, copy, Action.CLAIM) for copy in copies} == {Result.MOVED}
    witness.ask(A, FIRST)
    results = [witness.ask(A, copy, Action.CLAIM) for copy in copies]
    assert results == [Result.DUPLICATE] * COPIES_MAX + [Result.MOVED] * COPIES_MAX
    assert witness.record.daemon == FIRST


def test_a_restarted_witness_waits_for_the_holder():
    witness = Witness()
    witness.ask(A, FIRST, Action.CLAIM)
    witness.now += 100
    witness.restart()
    assert witness.ask(A, SECOND, Action.CLAIM) is Result.DUPLICATE
    assert witness.ask(A, FIRST) is Result.OK


def test_a_restart_of_the_witness_begins_the_wait_of_another_host_again():
    witness = Witness()
    witness.ask(A, FIRST, Action.CLAIM)
    witness.now += 100
    witness.restart()
    witness.now += 119
    assert witness.ask(A, OTHER_HOST, Action.CLAIM) is Result.MOVED
    witness.now += 1
    assert witness.ask(A, OTHER_HOST, Action.CLAIM) is Result.OK


def test_the_other_node_speaks_for_an_original_that_cannot_reach_the_witness():
    witness = Witness()
    witness.ask(A, SECOND)
    witness.ask(B, PEER, peer_daemon=FIRST)
    assert witness.ask(A, SECOND, Action.CLAIM) is Result.ELSEWHERE
    assert witness.ask(A, FIRST) is Result.OK


def test_a_clone_in_the_ring_does_not_displace_the_holder():
    witness = Witness()
    witness.ask(A, FIRST, Action.CLAIM)
    witness.ask(B, PEER, peer_daemon=SECOND)
    assert (witness.ask(A, SECOND), witness.ask(A, FIRST)) == (Result.DUPLICATE, Result.OK)


@pytest.mark.parametrize("holder", [None, A, B])
@pytest.mark.parametrize("action", [Action.POLL, Action.RETIRE])
def test_a_removed_node_is_refused_whoever_has_the_vote(holder, action):
    witness = Witness()
    if holder:
        witness.ask(holder, FIRST if holder == A else PEER, Action.CLAIM)
    witness.ask(A, FIRST, action, 6, nodes=(A,), removed=B, removed_in=6)
    witness.restart()
    for wanted in Action:
        assert witness.ask(B, SECOND, wanted, 99) is Result.REMOVED
        assert witness.ask(B, b"", wanted, 99) is Result.UNKNOWN


@pytest.mark.parametrize("order", [(A, B), (B, A)])
@pytest.mark.parametrize("is_held", [False, True])
def test_the_holder_or_else_the_first_wins_if_both_nodes_have_removed_each_other(order, is_held):
    witness, daemons = Witness(), {A: FIRST, B: PEER}
    witness.ask(B, PEER, Action.CLAIM if is_held else Action.POLL)
    for key in order * 2:
        witness.ask(key, daemons[key], removed=A if key == B else B, removed_in=6)
    assert witness.record.removed == (A if is_held else order[1],)


def test_a_restored_node_cannot_remove_a_later_member():
    witness = Witness()
    witness.ask(A, FIRST, Action.CLAIM)
    witness.ask(A, FIRST, Action.RELEASE, 8, nodes=(A, C), removed=B, removed_in=7)
    witness.ask(A, FIRST, removed=C, removed_in=3)
    assert witness.record.removed == (B,)


def test_a_stored_record_may_lack_the_optional_fields():
    old = WitnessRecord((A, B), 3, A, 5)
    new = WitnessRecord((A, B), 3, A, 5, daemon=FIRST, removed=(C,), nodes_since=2)
    assert msgpack.unpackb(old.encode()) == msgpack.unpackb(new.encode())[:-1] == [1, [A, B], 3, A, 5, b"", 0, False]
    assert (WitnessRecord.decode(old.encode()), WitnessRecord.decode(new.encode())) == (old, new)
