"""Lock requests at moments that a running store rarely meets, with a virtual clock and no replication."""

from contextlib import nullcontext

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from totemd.files.core.errors import FileError
from totemd.files.core.extensions import Extensions
from totemd.files.core.leases import Leases
from totemd.files.core.operations import Acquire, Release, Renew
from totemd.files.core.rights import ROOT_CALLER, Caller
from totemd.files.store.arguments import TIMEOUT_S
from totemd.files.store.locks import requests
from totemd.files.store.locks.presence import Presence
from totemd.files.store.locks.requests import GIVE_UP_AGAIN_S, TICKET_MIN, LockRequests
from totemd.files.store.locks.waits import LockWaits
from totemd.wire.epochs import BLOCK
from worlds.file_steps import new_state

pytestmark = pytest.mark.trio

LIFE, ELSEWHERE = b"12345678", b"another1"


class Store:
    """The real state and lock requests. Each operation commits at once, after the test's `before` has seen it."""

    def __init__(self, nursery, caller=ROOT_CALLER):
        self.state, self.followers, self.presence = new_state(), [], None
        self.before = lambda operation: None
        self.requests = LockRequests(self, caller, 1, nursery.start_soon, nullcontext(), LockWaits(self))
        self._nursery = nursery

    def tell(self, changes):
        for follower in self.followers:
            follower(changes)

    def apply(self, operation, life=ELSEWHERE):
        outcome, changes = self.state.apply(life, self.state.count + 1, 0, operation)
        self.tell(changes)
        return outcome

    async def do(self, operation, timeout_s, numbered, writer):
        self.before(operation)
        outcome = self.apply(operation, LIFE)
        if outcome.code:
            raise FileError(outcome.code, outcome.text)
        return self.state.count, outcome

    async def acquire(self, name="l", wait_s=0):
        return await result(lambda: self.requests.acquire(given(name, lease_ms=1000, wait_s=wait_s), 0))

    async def queue(self):
        """Wait for lock "l" in the background, and return the list that receives the result."""
        results = []

        async def wait():
            results.append(await self.acquire(wait_s=3600))

        self._nursery.start_soon(wait)
        await wait_all_tasks_blocked()
        return results

    @property
    def lock(self):
        return self.state.locks.get("l")


def given(name="l", **arguments):
    return {"name": name, "ticket": TICKET_MIN, "timeout_s": TIMEOUT_S, **arguments}


async def result(request):
    """Return the answer, or the error's code."""
    try:
        return await request()
    except FileError as error:
        return error.code


@pytest.mark.parametrize("losses", range(4))
async def test_a_grant_that_is_lost_before_its_confirmation_is_not_reported(nursery, losses):
    def lose_grant(operation):
        if isinstance(operation, Renew) and len(lost) < losses:
            lost.append(operation.token)
            store.apply(Release("l", operation.token))
            store.apply(Acquire("l", 1, 1000))

    store, lost = Store(nursery), []
    store.before = lose_grant
    store.apply(Acquire("l", 1, 1000))
    results = await store.queue()
    for _ in range(losses + 1):
        assert (results, store.lock.holder.life, len(store.lock.waiters)) == ([], ELSEWHERE, 1)
        store.apply(Release("l", store.lock.token))
        await wait_all_tasks_blocked()
    assert (results, store.lock.holder.life) == ([{"token": store.lock.token}], LIFE)


async def test_a_grant_that_cannot_be_confirmed_is_given_back(nursery):
    def refuse_renewals(operation):
        if isinstance(operation, Renew):
            raise FileError("no_quorum", "the cluster has no quorum")

    store = Store(nursery)
    store.before = refuse_renewals
    store.apply(Acquire("l", 1, 1000))
    results = await store.queue()
    store.apply(Release("l", store.lock.token))
    await wait_all_tasks_blocked()
    assert (results, store.lock) == (["no_quorum"], None)


async def test_a_waiter_that_lost_its_place_in_a_partition_queues_again(nursery):
    store = Store(nursery)
    store.apply(Acquire("l", 1, 1000))
    results = await store.queue()
    store.tell(store.state.begin_epoch(2 * BLOCK, {ELSEWHERE}))
    assert store.lock.waiters == ()
    await wait_all_tasks_blocked()
    assert (results, len(store.lock.waiters)) == ([], 1)
    store.apply(Release("l", store.lock.token))
    await wait_all_tasks_blocked()
    assert results == [{"token": store.lock.token}]


async def test_a_second_request_with_a_ticket_does_not_disturb_the_first(nursery):
    store = Store(nursery)
    store.apply(Acquire("l", 1, 1000))
    results = await store.queue()
    assert await store.acquire() == "exists"
    store.apply(Release("l", store.lock.token))
    await wait_all_tasks_blocked()
    assert results == [{"token": store.lock.token}]


@pytest.mark.parametrize("is_granted", [False, True])
async def test_a_withdrawal_succeeds_only_once_it_is_committed(nursery, autojump_clock, is_granted):
    def refuse(operation):
        raise FileError("no_quorum", "the cluster has no quorum")

    store = Store(nursery)
    store.apply(Acquire("l", 1, 1000))
    results = await store.queue()
    store.before = refuse
    assert await result(lambda: store.requests.withdraw(given(), 0)) == "open"
    if is_granted:
        store.apply(Release("l", store.lock.token))
    store.before = lambda operation: None
    await trio.sleep(2 * GIVE_UP_AGAIN_S)
    assert results == ["locked"]
    assert store.lock is None if is_granted else (store.lock.holder.life, store.lock.waiters) == (ELSEWHERE, ())
    assert await store.requests.withdraw(given(), 0) == {}


async def test_no_lock_is_granted_or_renewed_while_the_daemon_is_silent(nursery, autojump_clock):
    store = Store(nursery)
    token = (await store.acquire())["token"]
    store.presence = Presence(Extensions(LIFE, store.state, Leases(LIFE, print)))
    version = store.state.version
    assert await result(lambda: store.requests.renew(given(token=token), 0)) == "busy"
    assert await extend(store, [("l", token)]) == "busy"
    assert await store.acquire("other") == "busy"
    assert store.state.version == version


async def holding_two(nursery, caller=ROOT_CALLER):
    """Return a store that may extend two locks, their names and tokens, and the daemon's answers so far."""
    store, answers = Store(nursery, caller), []
    extensions = Extensions(LIFE, store.state, Leases(LIFE, print))
    store.presence = Presence(extensions)
    store.term = 1

    async def confirm():
        await trio.sleep(0.1)
        answers.append(store.term)
        extensions.confirmed(store.term, [replica.nodeid for replica in store.state.copies.values()])

    store.presence.confirm = confirm
    locks = [(name, (await store.acquire(name))["token"]) for name in ("alice/a", "alice/b")]
    answers.clear()
    return store, locks, answers


async def extend(store, locks):
    return await result(lambda: store.requests.extend(given(locks=locks), 0))


async def test_one_answer_of_the_daemon_extends_each_lock_that_is_held(nursery, autojump_clock):
    store, (first, second), answers = await holding_two(nursery)
    version, asked_at = store.state.version, trio.current_time()
    locks = [first, (second[0], first[1]), ("free", 1), second]
    assert await extend(store, locks) == {"extended": [True, False, False, True]}
    assert (answers, store.state.version) == ([1], version)
    assert store.presence.extensions.may_extend(first[0], asked_at + 0.99)
    assert not store.presence.extensions.may_extend(first[0], asked_at + 1.01)


@pytest.mark.parametrize("obstacle", ["no quorum", "new term", "expired", "no daemon", "other user"])
async def test_locks_are_extended_together_only_if_each_could_be_alone(nursery, autojump_clock, obstacle):
    store, locks, _ = await holding_two(nursery)
    store.term = {"no quorum": 0, "new term": 2}.get(obstacle, 1)
    if obstacle == "expired":
        await trio.sleep(0.95)
    elif obstacle == "no daemon":
        store.presence = None
    elif obstacle == "other user":
        store.requests = LockRequests(store, Caller("bob", ()), 2, nursery.start_soon, nullcontext(), LockWaits(store))
    assert await extend(store, locks) == {"extended": [False, False]}


async def test_a_lock_that_is_released_during_a_joint_extension_is_left_out(nursery, autojump_clock):
    store, locks, _ = await holding_two(nursery, Caller("alice", ()))
    nursery.start_soon(store.requests.release, given(locks[0][0], token=locks[0][1]), 0)
    assert await extend(store, locks) == {"extended": [False, True]}


@pytest.mark.parametrize("taken", range(5))
async def test_users_leave_room_for_the_locks_of_root(nursery, monkeypatch, taken):
    monkeypatch.setattr(requests, "LOCKS_MAX", 5)
    monkeypatch.setattr(requests, "ROOT_LOCKS", 2)
    alice, root = Store(nursery, Caller("alice", ("alice",))), Store(nursery)
    for store in (alice, root):
        for number in range(taken):
            store.apply(Acquire(f"bob/{number}", 1, 1000))
    assert (await alice.acquire("alice/l") == "full") == (taken >= 3)
    assert await root.acquire() == {"token": root.lock.token}
