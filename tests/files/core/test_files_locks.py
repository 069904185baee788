"""Locks are held by one session at a time and granted in request order, with increasing fencing tokens."""

from math import inf

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.errors import BadPacket
from totemd.files.core.extensions import TIMEOUT_S, Extensions
from totemd.files.core.leases import GRACE, GRACE_S, Leases
from totemd.files.core.locks import WAITERS_MAX, Lock, Session, lock_from
from totemd.files.core.operations import Acquire, Expire, Release, Renew, Withdraw
from totemd.files.core.state import VotingReplica
from totemd.wire.epochs import BLOCK
from worlds.file_steps import new_state

LIFE = b"12345678"


def apply(state, operation, life=LIFE):
    outcome, _ = state.apply(life, state.count + 1, 0, operation)
    return outcome


@given(st.lists(st.tuples(st.sampled_from(("acquire", "release", "withdraw", "renew", "expire")), st.integers(1, 5))))
def test_locks_are_granted_in_fifo_order(wanted):
    state, queue, tokens = new_state(), [], [0]
    for what, session in wanted:
        lock = state.locks.get("l")
        token, renewals = (0, 0) if lock is None else (lock.token, lock.renewals)
        match what:
            case "acquire":
                outcome = apply(state, Acquire("l", session, 500, waits=True))
                assert outcome.code == ("exists" if session in queue else "")
                queue += [session] * (session not in queue)
                assert (outcome.token != 0) == (queue == [session] and not outcome.code)
            case "release" if queue:
                assert apply(state, Release("l", token)).code == ""
                queue.pop(0)
            case "expire" if queue:
                apply(state, Expire("l", token, renewals))
                queue.pop(0)
            case "renew" if queue:
                assert apply(state, Renew("l", token)).token == token
            case "withdraw":
                held = apply(state, Withdraw(session, "l")).token
                assert held == (token if queue[:1] == [session] else 0)
                queue[1:] = [other for other in queue[1:] if other != session]
        lock = state.locks.get("l")
        there = [] if lock is None else [lock.holder, *(waiter for waiter, _ in lock.waiters)]
        assert [one.number for one in there] == queue
        if lock is not None and lock.token != tokens[-1]:
            tokens.append(lock.token)
    assert tokens == sorted(tokens)


def test_release_requires_the_fencing_token():
    state = new_state()
    token = apply(state, Acquire("l", 1, 500)).token
    assert apply(state, Acquire("l", 2, 500)).code == "locked"
    for wrong in (token - 1, token + 1):
        assert apply(state, Release("l", wrong)).code == "conflict"
        assert apply(state, Renew("l", wrong)).code == "conflict"
    assert apply(state, Release("l", token)).code == ""
    assert apply(state, Release("l", token)).code == "conflict"


def test_a_lock_outlives_its_store():
    state = new_state()
    token = apply(state, Acquire("l", 1, 500)).token
    assert apply(state, Renew("l", token), b"another1").token == token
    # A client with the same number in the new incarnation does not hold the lock.
    assert apply(state, Acquire("l", 1, 500), b"another1").code == "locked"
    assert apply(state, Release("l", token), b"another1").code == ""


def test_a_stale_expiry_changes_nothing():
    state = new_state()
    token = apply(state, Acquire("l", 1, 500)).token
    apply(state, Renew("l", token))
    before = state.locks.get("l")
    apply(state, Expire("l", token, 0))
    apply(state, Expire("l", token - 1, 1))
    assert state.locks.get("l") == before
    apply(state, Expire("l", token, 1))
    assert state.locks.get("l") is None


@pytest.mark.parametrize(("lease_ms", "code"), [(499, "invalid"), (500, ""), (3_600_000, ""), (3_600_001, "invalid")])
def test_leases_have_bounds(lease_ms, code):
    assert apply(new_state(), Acquire("l", 1, lease_ms)).code == code


def test_waiters_are_bounded_and_removed_with_their_store():
    state = new_state()
    codes = [apply(state, Acquire("l", session, 500, waits=True)).code for session in range(WAITERS_MAX + 2)]
    assert codes == [""] * (WAITERS_MAX + 1) + ["busy"]
    state.begin_epoch(2 * BLOCK, {b"another1"})
    assert state.locks.get("l").waiters == ()
    assert state.locks.get("l").holder.life == LIFE


def test_the_number_of_locks_is_bounded(monkeypatch):
    monkeypatch.setattr("totemd.files.core.locks.LOCKS_MAX", 2)
    state = new_state()
    assert [apply(state, Acquire(name, 1, 500)).code for name in "abc"] == ["", "", "full"]
    assert apply(state, Acquire("a", 2, 500, waits=True)).code == ""


def test_a_stored_lock_with_a_wrong_or_missing_field_is_refused():
    def spoilt(fields):
        for at in range(len(fields)):
            yield [*fields[:at], "text", *fields[at + 1 :]]
            yield [*fields[:at], *fields[at + 1 :]]

    state = new_state()
    for session in (1, 2):
        apply(state, Acquire("l", session, 500, waits=True))
    lock = state.locks.get("l")
    assert lock_from(lock.encode()) == lock
    *head, (waiter,) = msgpack.unpackb(lock.encode())
    for fields in (*spoilt([*head, [waiter]]), *([*head, [bad]] for bad in spoilt(waiter))):
        with pytest.raises(BadPacket):
            lock_from(msgpack.packb(fields))


WAIT_S = GRACE + GRACE_S
"""The time until a one-second lease expires."""

HOLDER, OTHER, ME = (1, 10), (2, 20), (3, 30)


class Judge:
    """A store's lease timers, and a state in which incarnation LIFE holds lock "l" with a one-second lease."""

    def __init__(self, life=b"bystande"):
        self.state, self.sent = new_state(), []
        self.token = apply(self.state, Acquire("l", 1, 1000)).token
        self.leases = Leases(life, self.sent.append)

    def round(self, now, members, *, silent=(), later_s=0.0, name=b"round"):
        self.leases.round_ended()
        self.leases.set_members(members)
        for member in set(members) - set(silent):
            self.leases.note_incarnation(member, LIFE if member == HOLDER else bytes(member))
        self.leases.begin(name, self.state.locks.all(), later_s, now)
        return self.leases.next_deadline()

    def renew(self, now):
        apply(self.state, Renew("l", self.token))
        self.leases.follow("l", self.state.locks.get("l"), now)


def test_the_lease_of_an_absent_store_counts_from_its_last_renewal():
    judge = Judge()
    leases, end = judge.leases, WAIT_S + 1.0
    assert judge.round(10.0, [ME], later_s=1.0) == pytest.approx(10.0 + end)
    leases.follow("l", judge.state.locks.get("l"), 10.5)
    assert leases.next_deadline() == pytest.approx(10.0 + end)
    judge.renew(11.0)
    assert leases.take_expired(10.9 + end) == []
    assert leases.take_expired(11.1 + end) == [Expire("l", judge.token, 1)]
    assert leases.take_expired(100.0) == []
    for renewal in range(5000):
        judge.renew(100.0 + renewal)
    assert leases.next_deadline() == pytest.approx(5099.0 + end)
    leases.follow("l", None, 5100.0)
    assert leases.next_deadline() == inf


@given(st.lists(st.tuples(st.floats(0.0, 2.0), st.sets(st.sampled_from((HOLDER, OTHER)))), min_size=1))
def test_a_countdown_starts_with_the_first_round_without_the_holder(rounds):
    judge, now, end = Judge(), 0.0, inf
    for pause_s, others in rounds:
        now += pause_s
        if HOLDER not in others:
            end = min(end, now + WAIT_S)
        assert judge.round(now, [ME, *others]) == pytest.approx(end)
        # An expiry that was submitted in an earlier round did not count.
        assert len(judge.leases.take_expired(now + 100)) == (end != inf)


def test_a_silent_member_may_be_the_holder_unless_seen_elsewhere():
    assert Judge().round(0.0, [ME, OTHER], silent=[OTHER]) == inf
    judge = Judge()
    assert judge.round(0.0, [ME, HOLDER]) == inf
    assert judge.round(1.0, [ME, HOLDER], silent=[HOLDER]) == inf
    assert judge.round(2.0, [ME, OTHER], silent=[OTHER]) == pytest.approx(2.0 + WAIT_S)


def test_a_replica_that_fell_behind_forgets_its_countdowns():
    """An unchanged renewal count may belong to a later renewal than the one the replica saw."""
    judge = Judge()
    judge.round(0.0, [ME])
    judge.leases.fell_behind()
    assert judge.round(1.0, [ME, HOLDER]) == inf


@pytest.mark.parametrize("is_behind", [False, True])
@pytest.mark.parametrize("name", [b"round", b"another"])
def test_a_new_store_takes_over_the_countdowns_of_its_own_round(is_behind, name):
    old, new = Judge(), Judge(b"newcomer")
    old.round(0.0, [OTHER])
    old.round(1.0, [OTHER, ME])
    if not is_behind:
        new.round(101.0, [OTHER, ME], name=name)
    new.leases.shared(old.sent[-1].data, new.state.locks.all(), 101.0)
    if is_behind:
        new.round(101.0, [OTHER, ME], name=name)
    assert new.leases.next_deadline() == pytest.approx((100.0 if name == b"round" else 101.0) + WAIT_S, abs=0.002)


@pytest.mark.parametrize("left_s", [0.1, 100.0])
@pytest.mark.parametrize("about", ["this lease", "an earlier renewal", "another holder", "a free lock", "an own lock"])
def test_a_shared_countdown_only_shortens_that_of_the_same_lease_elsewhere(about, left_s):
    judge = Judge(LIFE if about == "an own lock" else b"bystande")
    judge.round(0.0, [ME])
    judge.renew(0.0)
    name, token = "m" if about == "a free lock" else "l", judge.token - (about == "another holder")
    row = [name, token, 0 if about == "an earlier renewal" else 1, round(1000 * left_s)]
    judge.leases.shared(msgpack.packb([b"round", [row]]), judge.state.locks.all(), 0.0)
    assert judge.leases.next_deadline() == pytest.approx(min(left_s, WAIT_S) if about == "this lease" else WAIT_S)


@pytest.mark.parametrize(
    "message", [0, [b"", []], [b"r", [["l", 1, 0]]], [b"r", [["l", 1, 0, -1]]], [b"r", [0] * 1001]]
)
def test_malformed_countdowns_are_refused(message):
    with pytest.raises(BadPacket):
        Judge().leases.shared(msgpack.packb(message), {}, 0.0)


@pytest.fixture
def holder():
    """The holder's store, one of three, after the lock was committed in term 7 at time 0."""
    judge = Judge(LIFE)
    judge.state.copies = {bytes([nodeid]): VotingReplica(nodeid, "") for nodeid in (1, 2, 3)}
    judge.round(0.0, [HOLDER], later_s=5.0)
    judge.extensions = Extensions(LIFE, judge.state, judge.leases)
    judge.extensions.confirmed(7, (1, 2))
    judge.extensions.committed("l", judge.token, judge.extensions.term, 0.0)
    return judge


def test_an_extension_restarts_the_countdown_of_the_store(holder):
    for now in (0.9, 1.8, 2.7):
        assert holder.extensions.extend("l", holder.token, now, now)
        assert holder.leases.next_deadline() == pytest.approx(now + WAIT_S)
    assert not holder.extensions.extend("l", holder.token + 1, 3.0, 3.0)
    assert not holder.extensions.extend("l", holder.token, 3.6, 3.7)


@pytest.mark.parametrize(
    ("answers", "is_extended"),
    [
        ([(0, ())], False),
        ([(0, ()), (7, (1, 3))], True),
        ([(8, (1, 2, 3))], False),
        # The granting nodes have a majority of the votes, but not half of the replicas.
        ([(7, (1, 4, 5)), (7, (1, 2, 3))], False),
    ],
)
def test_an_extension_needs_unbroken_presence(holder, answers, is_extended):
    for answer in answers:
        holder.extensions.confirmed(*answer)
    assert holder.extensions.extend("l", holder.token, 0.5, 0.5) == is_extended


def test_a_lock_that_is_being_released_is_not_extended(holder):
    holder.extensions.drop("l", holder.token)
    assert not holder.extensions.extend("l", holder.token, 0.5, 0.5)


def test_a_lock_that_was_committed_without_a_term_is_not_extended(holder):
    """Too few replicas confirm this node, so the daemon's term does not count."""
    extensions = holder.extensions
    extensions.confirmed(7, (1, 4, 5))
    extensions.committed("l", holder.token, extensions.term, 0.0)
    assert not extensions.extend("l", holder.token, 0.5, 0.5)


def test_a_former_holder_does_not_affect_the_extension_of_its_successor(holder):
    holder.extensions.drop("l", holder.token - 1)
    holder.extensions.committed("l", holder.token - 1, 7, 0.4)
    assert holder.extensions.extend("l", holder.token, 0.5, 0.5)


def test_the_daemon_waits_for_half_the_shortest_local_lease(holder):
    extensions = holder.extensions
    apply(holder.state, Release("l", holder.token))
    apply(holder.state, Acquire("l", 1, 1000), b"another1")
    extensions.expect(30.0)
    timeouts = [extensions.timeout_s]
    for operation in (Withdraw(1), Withdraw(1), Acquire("l", 1, 20_000, waits=True), Acquire("m", 1, 500)):
        apply(holder.state, operation)
        extensions.review(0.0)
        timeouts.append(extensions.timeout_s)
    assert timeouts == [15.0, 15.0, TIMEOUT_S[1], 10.0, TIMEOUT_S[0]]


@pytest.mark.parametrize("name", ["", "é" * 128])
def test_a_lock_needs_a_name_of_bounded_length(name):
    assert apply(new_state(), Acquire(name, 1, 500)).code == "invalid"


def test_the_waiters_of_all_locks_together_are_bounded(monkeypatch):
    monkeypatch.setattr("totemd.files.core.locks.WAITING_MAX", 2)
    state = new_state()
    codes = [apply(state, Acquire(name, session, 500, waits=True)).code for name in "abc" for session in (1, 2)]
    assert codes == [""] * 5 + ["busy"]
    apply(state, Withdraw(2, "a"))
    assert apply(state, Acquire("c", 2, 500, waits=True)).code == ""


@pytest.mark.parametrize("returns", [False, True])
@pytest.mark.parametrize("catches_up", [False, True])
def test_a_paused_node_keeps_its_lock_until_the_pause_ends(returns, catches_up):
    leases, locks = Leases(b"me", lambda effect: None), {"l": Lock(Session(b"other", 1), 7, 1000)}
    leases.note_incarnation((2, 1), b"other")
    leases.begin(b"round", locks, 0.0, 0.0)
    leases.spare({2: 60.0}, 0.0)
    assert not leases.take_expired(3.0)
    if catches_up:
        leases._incarnations.clear()
        leases.fell_behind()
        leases.begin(b"later", locks, 0.0, 4.0)
    leases.spare({} if returns else {2: 55.0}, 5.0)
    assert bool(leases.take_expired(11.0)) == returns
    assert bool(leases.take_expired(66.0)) != returns


def test_a_pause_spares_the_locks_of_unknown_stores_but_not_those_of_other_nodes():
    leases = Leases(b"restarted", lambda effect: None)
    leases.spare({2: 60.0}, 0.0)
    leases.note_incarnation((3, 1), b"failed")
    leases.begin(b"round", {name: Lock(Session(name.encode(), 1), 7, 1000) for name in ("failed", "unknown")}, 0.0, 0.0)
    assert leases.take_expired(59.0) == [Expire("failed", 7, 0)]
    assert leases.take_expired(66.0) == [Expire("unknown", 7, 0)]
