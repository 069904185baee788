"""Single rules of the exchange between a node and the witness."""

from functools import partial
from itertools import count, product
from unittest.mock import Mock

import pytest

from totemd.managed.witness import POLL_INTERVAL_S, decide
from totemd.managed.witness_daemons import IN_CONTACT_S, MOVED_S, Daemons
from totemd.node.witness.exchange import RETRY_S, Exchange
from totemd.node.witness.replica import LocalReplica
from totemd.node.witness.report import describe
from totemd.node.witness.retirement import Retirement
from totemd.node.witness.service import WitnessService
from totemd.wire.witness import HOST_SIZE, Action, Reply, Request, Result, StoreReport, StoreState, WitnessRecord

ID, A, B, DAEMON = b"witness", b"key a", b"key b", b"hostrun1"


def answered(action, result=Result.OK, **record):
    """Return node A's exchange after one request and its reply, at time 0."""
    exchange = Exchange(ID, A, count(1))
    request = exchange.begin(Request(ID, 0, action, 0), 0.0)
    exchange.answered(Reply(request.serial, result, WitnessRecord((A, B), **record)), 0.0)
    return exchange


@pytest.mark.parametrize("floor", [4, 5, 6])
@pytest.mark.parametrize("store", [b"", b"a", b"b", b"c"])
def test_the_floor_of_a_file_system_only_rises_and_another_one_brings_its_own(store, floor):
    before = WitnessRecord((A, B), store=b"b", floor=5)
    after = decide(before, A, Request(ID, 1, Action.POLL, 0, store=store, floor=floor)).record
    assert (after.store, after.floor) == {b"": (b"b", 5), b"b": (b"b", max(5, floor))}.get(store, (store, floor))


def test_a_takeover_fails_only_if_the_holder_is_known_to_be_active():
    take_over = partial(decide, WitnessRecord((A, B), holder=B), A, Request(ID, 1, Action.TAKEOVER, 0))
    assert (take_over().record.holder, take_over(holder_is_active=True).record.holder) == (A, B)


@pytest.mark.parametrize(("now", "reserved"), [(0, DAEMON), (IN_CONTACT_S, DAEMON[:HOST_SIZE]), (MOVED_S, b"")])
def test_the_vote_is_reserved_for_the_daemon_in_contact_and_then_for_its_host(now, reserved):
    record, poll = WitnessRecord((A, B), holder=B, daemon=DAEMON), Request(ID, 1, Action.POLL, 0)
    reply = Daemons(record, 0.0).answer(record, A, poll, None, now, partial(decide, sender=A, request=poll))
    assert reply.reserved == reserved


@pytest.mark.parametrize("action", Action)
def test_only_a_claim_counts_as_a_refused_claim(action):
    assert answered(action, Result.HELD, holder=B).claim_was_refused == (action is Action.CLAIM)


@pytest.mark.parametrize("action", Action)
def test_a_repeated_request_waits_for_the_poll_interval(action):
    exchange, again = answered(action), Request(ID, 0, action, 0)
    assert exchange.begin(again, 0.9 * POLL_INTERVAL_S) is None
    assert exchange.begin(again, POLL_INTERVAL_S) is not None


def test_the_witness_gets_a_new_floor_every_five_seconds():
    replica, floors = LocalReplica(answered(Action.POLL)), set()
    for second in range(16):
        replica.reported(StoreReport(ID, 1, StoreState.SETTLED, b"files", second), second)
        floors.add(replica.position(second)[1])
    assert floors == {0, 5, 10, 15}


@pytest.mark.parametrize("files_alone", [False, True])
def test_the_holder_says_whether_it_waits_for_the_files(files_alone):
    exchange = answered(Action.CLAIM, holder=A, files_alone=files_alone)
    state, message = describe(Mock(in_ring=lambda nodeid: True), exchange, 2, 1, suspended=False)
    assert (state, "totemd-files" in message) == ("holding", files_alone)


@pytest.mark.parametrize("serial", [6, 7, 8])
def test_only_the_reply_to_the_notice_ends_a_retirement(serial):
    context = Mock(now=0.0)
    context.configuration.quorum.witness = None
    retirement = Retirement(context)
    retirement.begin(Mock(), Request(ID, 7, Action.RETIRE, 0))
    retirement.answered(Reply(serial, Result.OK, None))
    assert retirement.is_pending == (serial != 7)


@pytest.mark.parametrize(("holder", "reserved", "told"), [(B, DAEMON, (2, DAEMON)), (B, b"", None), (A, DAEMON, None)])
def test_a_node_learns_which_daemon_has_the_vote_outside_its_ring(holder, reserved, told):
    context, standing = Mock(now=0.0, nodeid=1), Mock()
    context.configuration = Mock(
        voter_keys={1: A, 2: B}, local=Mock(public_key=A, quorum_votes=1), quorum=Mock(witness=None)
    )
    service = WitnessService(context, Mock(), Mock(), Mock(), Mock(), standing)
    request = service.exchange.begin(Request(ID, 0, Action.POLL, 0), 0.0)
    service.answered(Reply(request.serial, Result.HELD, WitnessRecord((A, B), holder=holder, daemon=DAEMON), reserved))
    standing.holder_is_elsewhere.assert_called_with(told)


def test_only_a_running_replica_of_the_registered_files_writes_alone_and_only_with_the_vote():
    cases = product((A, B), (True, False), StoreState, (b"", b"a", b"b", b"c"), (b"", b"b"), (2.5, 3.0, 3.5))
    for holder, files_alone, state, store, registered, age_s in cases:
        replica = LocalReplica(answered(Action.CLAIM, holder=holder, files_alone=files_alone, store=registered))
        replica.reported(StoreReport(ID, 7, state, store, 9, has_locks=True), 10.0)
        now = 10.0 + age_s
        runs = age_s == 2.5
        is_known = runs and store == registered == b"b"
        may_be_ahead = files_alone and state is not StoreState.SETTLED
        is_current = (runs and state is StoreState.SETTLED) or (is_known and holder == A)
        assert replica.has_locks(now) == runs
        assert replica.wants_vote(now) == (is_known and state is StoreState.ALONE)
        assert replica.view(now).granted == (7 if is_known and holder == A and may_be_ahead else 0)
        assert replica.position(now) == ((store, 9) if is_current else (b"", 0))
        assert replica.permits_release != may_be_ahead
        replica.taken_over()
        assert replica.permits_release != files_alone


def test_only_the_reply_to_a_claim_gives_the_vote_and_only_a_later_revision_revokes_it():
    for action, result, holder, daemon in product(Action, Result, (b"", A, B), (b"", DAEMON)):
        exchange = answered(action, result, holder=holder, daemon=daemon, number=5)
        has_won = action in (Action.CLAIM, Action.TAKEOVER) and (result, holder, daemon) == (Result.OK, A, b"")
        assert exchange.peer_revoked_at == (0 if holder == B else 5)
        assert exchange.deadline == {Result.CONFLICT: 0.0, Result.DEFERRED: RETRY_S}.get(result, POLL_INTERVAL_S)
        for revision in (4, 5, 6):
            exchange.revoked(revision)
            assert exchange.holds == (has_won and revision != 6)


def test_a_request_displaces_only_a_poll_and_a_release_counts_although_its_reply_is_lost():
    for first, second in product(Action, repeat=2):
        exchange = answered(Action.CLAIM, holder=A)
        sent = [exchange.begin(Request(ID, 0, action, 0), 10.0) for action in (first, second)]
        assert bool(sent[1]) == (first is Action.POLL and second is not Action.POLL)
        assert exchange.deadline == 13.0
        for serial in (exchange.pending.serial - 1, exchange.pending.serial + 1):
            assert exchange.answered(Reply(serial, Result.OK, None), 11.0) is None
        for retry_at in (13.0, 13.0 + POLL_INTERVAL_S):
            exchange.failed("timeout", 13.0)
            assert exchange.deadline == retry_at
        assert exchange.holds == all(request.action is not Action.RELEASE for request in sent if request)
