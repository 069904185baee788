"""Which node the witness prefers, and for how long (WIT-14)."""

from functools import partial
from itertools import count, product

import pytest

from totemd.managed.witness import decide
from totemd.managed.witness_daemons import IN_CONTACT_S, Daemons
from totemd.node.witness.exchange import RETRY_S, Exchange
from totemd.node.witness.need import Need
from totemd.wire.witness import Action, Reply, Request, Result, Stake, WitnessRecord

ID = b"i" * 16
A = b"a" * 32
B = b"b" * 32


class Witness:
    """A witness at which B has reserved the vote until time 2."""

    def __init__(self, stake, holder=b""):
        self.record = WitnessRecord((A, B), holder=holder, config_version=1, nodes_since=1)
        self.daemons = Daemons(self.record, 0.0)
        self.ask(B, Action.POLL, 0.0, stake=stake, reserve_ms=2000)

    def ask(self, sender, action, now, **fields):
        sent = Request(ID, 1, action, 0, config_version=1, daemon=sender[:8], **fields)
        request = Request.decode(sent.encode())
        rule = partial(decide, sender=sender, request=request)
        return Reply.decode(self.daemons.answer(self.record, sender, request, sender, now, rule).encode())


def test_a_claim_waits_only_for_a_higher_stake_that_is_still_reserved():
    for own, rival, now in product(Stake, Stake, (1.9, 2.0, 2.9, 3.0)):
        witness = Witness(rival)
        reply = witness.ask(A, Action.CLAIM, now, stake=own, yields=True)
        until = 3 if (own, rival) == (Stake.NONE, Stake.INDISPENSABLE) else 2
        if rival > own and now < until:
            assert (reply.result, reply.record) == (Result.DEFERRED, witness.record)
        else:
            assert (reply.result, reply.record.holder) == (Result.OK, A)
        assert reply.sees_peer == (now < IN_CONTACT_S)


def test_only_a_yielding_claim_of_a_free_vote_is_deferred():
    for action, yields, holder in product(Action, (False, True), (b"", A, B)):
        reply = Witness(Stake.OWNER, holder).ask(A, action, 1.0, yields=yields)
        assert (reply.result is Result.DEFERRED) == (action is Action.CLAIM and yields and not holder)


@pytest.mark.parametrize(("closed", "result"), [(A, Result.DEFERRED), (B, Result.OK)], ids=["own", "rival"])
def test_a_reservation_ends_with_its_connection(closed, result):
    witness = Witness(Stake.OWNER)
    witness.daemons.disconnected(closed)
    assert witness.ask(A, Action.CLAIM, 1.0, yields=True).result is result


def test_a_deferred_claim_is_repeated_soon_and_is_no_refusal():
    exchange = Exchange(ID, A, count(1))
    exchange.begin(Request(ID, 0, Action.CLAIM, 0), 0.0)
    exchange.answered(Reply(1, Result.DEFERRED, WitnessRecord((A, B))), 0.0)
    assert (exchange.is_usable, exchange.claim_was_refused, exchange.deadline) == (True, False, RETRY_S)


@pytest.mark.parametrize("is_seen", [True, False])
def test_the_last_reply_says_whether_the_witness_sees_the_peer(is_seen):
    exchange = Exchange(ID, A, count(1))
    exchange.begin(Request(ID, 0, Action.POLL, 0), 0.0)
    exchange.answered(Reply(1, Result.HELD, WitnessRecord((A, B), holder=B), B[:8], sees_peer=is_seen), 0.0)
    assert exchange.sees_peer == is_seen
    exchange.failed("timed out", 1.0)
    assert not exchange.sees_peer


def test_claims_yield_unless_only_the_store_has_failed_or_the_other_node_never_claims():
    need = Need()
    steps = [
        (0, 8, True, False, True),
        (1, 9, True, False, False),
        (2, 10, False, False, True),
        (4, 10, True, False, True),
        (11, 11, True, True, True),
        (42, 11, True, True, True),
        (43, 11, True, True, False),
        (44, 52, False, False, True),
    ]
    for now, grant_ends_at, store_wants_vote, is_cut_off, yields in steps:
        need.update(now, grant_ends_at, store_wants_vote=store_wants_vote, is_cut_off=is_cut_off)
        assert need.may_yield(now, 8.0) == yields, now
