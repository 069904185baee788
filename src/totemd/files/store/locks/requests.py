"""Handles client requests to acquire, renew, release and list cluster locks (see protocol/, chapter "Files")."""

import os
from collections.abc import AsyncIterator, Awaitable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from typing import Final

import trio

from totemd.client.files import ELECTION_GROUPS, EXTENDED_MAX
from totemd.files.core.errors import FileError
from totemd.files.core.extensions import AGAIN_S
from totemd.files.core.locks import LEASE_MS, LOCKS_MAX
from totemd.files.core.operations import NUMBER_MAX, Acquire, Operation, Release, Renew, Withdraw
from totemd.files.core.rights import Caller
from totemd.files.store.arguments import (
    NUMBER,
    TEXT,
    TIMEOUT,
    TIMEOUT_S,
    WAIT,
)
from totemd.files.store.locks.waits import LockWaits, Wait
from totemd.files.store.requests import Answer, Handler, Later, Request
from totemd.files.store.store import FileStore
from totemd.ipc.native.arguments import BYTES, Argument, Arguments, Kind, integer
from totemd.limits import CPG_NAME_MAX

LOCK_FEATURES: Final = "lock_tickets", "candidates"
"""Listed in the hello. Release 0.6 reads this; it goes with the next release."""

USER_LOCKS_MAX: Final = 1000
"""Maximum number of locks and leases that one non-root user may hold, so that no user can fill the lock table."""

ROOT_LOCKS: Final = 1000
"""The number of places in the lock table that only root may fill."""

GIVE_UP_AGAIN_S: Final = 1.0
"""Seconds between attempts to remove a client from a lock's wait queue after the client has stopped waiting."""

TICKET_MIN: Final = 2**62
"""The smallest ticket. Smaller session numbers stand for connections."""


def _new_ticket() -> int:
    return int.from_bytes(os.urandom(8)) >> 2 | TICKET_MIN


class LockRequests(Handler):
    """Handles one client's requests to acquire, renew and release cluster-wide locks.

    Each acquisition has its own session number in the lock table, the ticket. Nothing ties it to the connection, except
    that closing the connection withdraws the acquisitions that are still waiting.
    """

    def __init__(
        self,
        store: FileStore,
        caller: Caller,
        session: int,
        spawn: Later,
        limiter: AbstractAsyncContextManager[object],
        waits: LockWaits,
    ) -> None:
        super().__init__(store, caller, session, spawn, limiter)
        self._waits = waits

    def _lock_name(self, given: Arguments) -> str:
        """Return the lock name from a request. Raise FileError if a non-root user's lock name lacks the prefix
        "USER/".
        """
        name: str = given["name"]
        if not self._may_use(name):
            text = (
                f"permission denied: {self._caller.user} may only use locks whose names begin with {self._caller.user}/"
            )
            raise FileError("access", text)
        return name

    def _check_quota(self, operation: Operation) -> None:
        locks, own = self._store.state.locks, f"{self._caller.user}/"
        if not isinstance(operation, Acquire) or self._caller.is_root or locks.get(operation.name) is not None:
            return
        # API tokens may use any name, so their locks cannot be counted by prefix.
        if self._token is not None and len(locks) >= LOCKS_MAX // 2:
            text = (
                f"cannot create another lock: the cluster already has {len(locks)}, "
                f"and non-admin API tokens may create locks only while it has fewer than {LOCKS_MAX // 2}"
            )
            raise FileError("full", text)
        if len(locks) >= LOCKS_MAX - ROOT_LOCKS:
            text = f"the cluster has {len(locks)} locks, and only root may create more than {LOCKS_MAX - ROOT_LOCKS}"
            raise FileError("full", text)
        if len(locks) >= USER_LOCKS_MAX and sum(other.startswith(own) for other in locks.all()) >= USER_LOCKS_MAX:
            raise FileError("full", f"{self._caller.user} has too many locks: the limit is {USER_LOCKS_MAX}")

    async def _commit_ahead(self, operation: Operation, timeout_s: float) -> int:
        """Commit a renewal or release ahead of the users' writes and acquisitions. Return the outcome's token."""
        limiter = None if self._caller.is_root else self._waits.upkeep
        return (await self._commit(operation, timeout_s, limiter=limiter))[1].token

    async def _commit_in_turn(self, operation: Acquire | Withdraw, timeout_s: float) -> int:
        """Commit a change of a lock's queue. Return the outcome's token."""
        limiter = self._waits.queueing if self._caller.is_root else None
        return (await self._commit(operation, timeout_s, limiter=limiter))[1].token

    def acquire(self, given: Arguments, ident: int) -> Awaitable[Answer]:
        """Acquire a lock, waiting up to `wait_s` for it to become free."""
        # The wait is registered before its task starts, so that a withdrawal cannot overtake it.
        ticket = given["ticket"] or _new_ticket()
        wait = self._waits.add(self._lock_name(given), ticket, self._caller)
        return self._acquire(wait, given["lease_ms"], given["wait_s"])

    async def _acquire(self, wait: Wait, lease_ms: int, wait_s: float) -> Answer:
        name, deadline = wait.name, trio.current_time() + wait_s
        # Whether the cluster may have queued or granted the request without the client being told.
        needs_withdrawal = False
        try:
            with wait.scope:
                while True:
                    wanted = Acquire(name, wait.ticket, lease_ms, waits=trio.current_time() < deadline)
                    was_queued, needs_withdrawal = needs_withdrawal, True
                    try:
                        token = await self._acquire_or_renew(wanted, lease_ms, TIMEOUT_S)
                    except FileError as error:
                        needs_withdrawal = was_queued or error.code == "open"
                        raise
                    if not token:
                        with trio.move_on_at(deadline) as waiting:
                            token = await self._waits.granted(wait)
                        if waiting.cancelled_caught:
                            text = f"lock {name!r} is taken and did not become free within {wait_s:g} s"
                            raise FileError("locked", text)
                        # Without a token, this node was partitioned for a while and lost its place in the queue.
                        if not token or not await self._confirm_grant(name, token):
                            continue
                    needs_withdrawal = False
                    return {"token": token}
            raise FileError("locked", f"the request for lock {name!r} was withdrawn")
        finally:
            if needs_withdrawal:
                self._spawn(partial(self._withdraw_until_done, wait))
                with trio.move_on_after(min(TIMEOUT_S, GIVE_UP_AGAIN_S + wait_s)):
                    await wait.ended.wait()
            else:
                self._waits.remove(wait)

    async def _renew(self, name: str, token: int, timeout_s: float) -> int:
        lock = self._store.state.locks.get(name)
        return await self._acquire_or_renew(
            Renew(name, token), LEASE_MS[1] if lock is None else lock.lease_ms, timeout_s
        )

    async def _acquire_or_renew(self, operation: Acquire | Renew, lease_ms: int, timeout_s: float) -> int:
        """Acquire or renew a lock, and return its fencing token; 0 if the client was put in the wait queue."""
        # The lease counts from the time of this call. If `Extensions` allows it, this node renews the lock by itself,
        # without a message to the other nodes.
        presence = self._store.presence

        if isinstance(operation, Renew):
            commit = partial(self._commit_ahead, operation)
        else:
            commit = partial(self._commit_in_turn, operation)

        if presence is None:
            return await commit(timeout_s)
        extensions, name, asked_at = presence.extensions, operation.name, trio.current_time()
        extensions.expect(lease_ms / 1000)

        async def is_extended() -> bool:
            await presence.confirm()
            now = trio.current_time()
            return isinstance(operation, Renew) and extensions.extend(name, operation.token, asked_at, now)

        async def keep_trying(scope: trio.CancelScope) -> None:
            while extensions.may_extend(name, trio.current_time()):
                await trio.sleep(AGAIN_S)
                if await is_extended():
                    scope.cancel()

        token = operation.token if isinstance(operation, Renew) else 0
        with trio.move_on_after(timeout_s) as timeout_scope:
            if await is_extended():
                return token
        if timeout_scope.cancelled_caught:
            raise FileError(
                "busy", f"cannot acquire or renew lock {name!r}: the daemon did not answer within {timeout_s:g} s"
            )
        term, submitted_at, failure = extensions.term, trio.current_time(), None
        async with trio.open_nursery() as nursery:
            if token:
                nursery.start_soon(keep_trying, nursery.cancel_scope)
            try:
                token = await commit(asked_at + timeout_s - submitted_at)
                extensions.committed(name, token, term, submitted_at)
            except FileError as error:
                # Raised outside the nursery, so that it is not wrapped in an exception group.
                failure = error
            nursery.cancel_scope.cancel()
        if failure is not None:
            raise failure
        return token

    async def _confirm_grant(self, name: str, token: int) -> bool:
        """Renew the lock `name` once, to test whether this client really holds it with the fencing token `token`."""
        # This node sees a grant before a majority has committed it, so the grant could still be lost. A successful
        # renewal proves that it was committed.
        try:
            await self._renew(name, token, TIMEOUT_S)
        except FileError as error:
            if error.code != "conflict":
                raise
            return False
        return True

    async def _withdraw(self, name: str, ticket: int, timeout_s: float) -> None:
        """Take an acquisition out of the lock's queue, and release the lock if it was granted."""
        await self._commit_in_turn(Withdraw(ticket, name), timeout_s)
        # The grant may have gone to an earlier run of this process, so only the ticket is compared.
        lock = self._store.state.locks.get(name)
        if lock is not None and lock.holder.number == ticket:
            try:
                await self._release(name, lock.token, timeout_s)
            except FileError as error:
                if error.code != "conflict":
                    raise

    async def _withdraw_until_done(self, wait: Wait) -> None:
        """Withdraw an acquisition, retrying even after the client has disconnected or quorum is lost."""
        while True:
            with suppress(FileError):
                await self._withdraw(wait.name, wait.ticket, TIMEOUT_S)
                break
            await trio.sleep(GIVE_UP_AGAIN_S)
        self._waits.remove(wait)

    async def withdraw(self, given: Arguments, ident: int) -> Answer:
        """Undo the acquisition with a ticket, whichever connection made it and whatever became of it."""
        name, ticket, timeout_s = self._lock_name(given), given["ticket"], given["timeout_s"]
        if (wait := self._waits.get(name, ticket)) is not None:
            wait.scope.cancel()
            with trio.move_on_after(timeout_s):
                await wait.ended.wait()
            if not wait.ended.is_set():
                raise FileError("open", f"the request for lock {name!r} is not withdrawn yet: try again")
            lock = self._store.state.locks.get(name)
            if lock is None or lock.holder.number != ticket:
                return {}
        await self._withdraw(name, ticket, timeout_s)
        return {}

    @asynccontextmanager
    async def _holding(self, name: str, lease_ms: int) -> AsyncIterator[int]:
        """Hold a lock for work of the store itself, and yield its token. It guards nothing once that store is gone."""
        wait = self._waits.add(name, _new_ticket(), self._caller)
        needs_withdrawal = True
        try:
            try:
                token = await self._acquire_or_take_over(Acquire(name, wait.ticket, lease_ms))
            except FileError as error:
                needs_withdrawal = error.code == "open"
                raise
            yield token
        finally:
            if needs_withdrawal:
                self._spawn(partial(self._withdraw_until_done, wait))
            else:
                self._waits.remove(wait)
        with trio.move_on_after(TIMEOUT_S):
            await wait.ended.wait()

    async def _acquire_or_take_over(self, wanted: Acquire) -> int:
        """Acquire a lock that is free, or whose holder's store is gone. Return the token."""
        try:
            return await self._commit_in_turn(wanted, TIMEOUT_S)
        except FileError as error:
            if error.code != "locked":
                raise
        lock = self._store.state.locks.get(wanted.name)
        replica = self._store.replica
        if lock is not None and replica is not None and not replica.nodeid_of(lock.holder.life):
            # Another store may release it first.
            with suppress(FileError):
                await self._release(wanted.name, lock.token, TIMEOUT_S)
        return await self._commit_in_turn(wanted, TIMEOUT_S)

    def release_untold(self, name: str, token: int) -> None:
        """Release a lock whose grant could not be sent, because the client had disconnected."""
        self._spawn(partial(self._release_later, name, token))

    async def _release_later(self, name: str, token: int) -> None:
        with suppress(FileError):
            await self._release(name, token, TIMEOUT_S)

    async def renew(self, given: Arguments, ident: int) -> Answer:
        """Handle a client's request to renew a cluster lock, which restarts the lock's expiry timer."""
        return {"token": await self._renew(self._lock_name(given), given["token"], given["timeout_s"])}

    async def extend(self, given: Arguments, ident: int) -> Answer:
        """Renew those of the given locks that need no operation. One answer of the daemon serves them all."""
        presence, timeout_s = self._store.presence, given["timeout_s"]
        if presence is None:
            return {"extended": [False] * len(given["locks"])}
        asked_at = trio.current_time()
        with trio.move_on_after(timeout_s) as waiting:
            await presence.confirm()
        if waiting.cancelled_caught:
            raise FileError("busy", f"cannot extend locks: the daemon did not answer within {timeout_s:g} s")
        now = trio.current_time()
        extended = [
            self._may_use(name) and presence.extensions.extend(name, token, asked_at, now)
            for name, token in given["locks"]
        ]
        return {"extended": extended}

    async def release(self, given: Arguments, ident: int) -> Answer:
        """Release a lock."""
        await self._release(self._lock_name(given), given["token"], given["timeout_s"])
        return {}

    async def _release(self, name: str, token: int, timeout_s: float) -> None:
        if self._store.presence is not None:
            self._store.presence.extensions.drop(name, token)
        await self._commit_ahead(Release(name, token), timeout_s)

    async def candidate_present(self, given: Arguments, ident: int) -> Answer:
        """Tell whether an election's candidate is connected. Users without access to the daemon ask this here."""
        if not given["group"].startswith(ELECTION_GROUPS) or len(given["group"]) > CPG_NAME_MAX:
            raise FileError("access", "only the groups of elections can be looked up here")
        presence, replica = self._store.presence, self._store.replica
        if presence is None or replica is None:
            return {"present": False}
        return {"present": await presence.has_member(given["group"]) and replica.quorate}


def _held_locks(value: object) -> list[tuple[str, int]]:
    if type(value) is not list or not 0 < len(value) <= EXTENDED_MAX:
        raise ValueError
    if any(type(pair) is not list or len(pair) != 2 for pair in value):
        raise ValueError
    return [(TEXT.convert(name), NUMBER.convert(token)) for name, token in value]


_LOCKS: Final = Argument("locks", Kind(f"a list of 1 to {EXTENDED_MAX} pairs of a name and a token", _held_locks))
_NAME: Final = Argument("name", TEXT)
_TOKEN: Final = Argument("token", NUMBER)
_TICKET: Final = integer(TICKET_MIN, NUMBER_MAX)

ACQUIRE: Final = "lock_acquire"

LOCK_REQUESTS: Final = (
    Request(
        ACQUIRE,
        (_NAME, Argument("lease_ms", NUMBER), WAIT, Argument("ticket", _TICKET, required=False)),
        LockRequests.acquire,
        waits=True,
    ),
    Request("lock_withdraw", (_NAME, Argument("ticket", _TICKET), TIMEOUT), LockRequests.withdraw, waits=True),
    Request("lock_renew", (_NAME, _TOKEN, TIMEOUT), LockRequests.renew, waits=True),
    Request("lock_extend", (_LOCKS, TIMEOUT), LockRequests.extend, waits=True),
    Request("lock_release", (_NAME, _TOKEN, TIMEOUT), LockRequests.release, waits=True),
)

CANDIDATE_PRESENT: Final = Request(
    "candidate_present", (Argument("group", BYTES),), LockRequests.candidate_present, waits=True
)
