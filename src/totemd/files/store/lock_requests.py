"""Handles client requests to acquire, renew, release and list cluster locks (see protocol/, chapter "Files")."""

from contextlib import AbstractAsyncContextManager
from typing import Final

import trio

from totemd.files.core.errors import FileError
from totemd.files.core.extensions import AGAIN_S
from totemd.files.core.locks import LEASE_MS, LOCKS_MAX, Session
from totemd.files.core.operations import Acquire, Operation, Release, Renew, Withdraw
from totemd.files.core.rights import Caller
from totemd.files.core.state import Stored
from totemd.files.store.arguments import (
    NUMBER,
    TEXT,
    TIMEOUT,
    TIMEOUT_S,
    WAIT,
)
from totemd.files.store.requests import Answer, Handler, Later, Request
from totemd.files.store.store import FileStore
from totemd.ipc.native.arguments import Argument, Arguments

USER_LOCKS_MAX: Final = 100
"""Maximum number of cluster locks that one non-root user may hold, so that no user can fill the lock table."""

GIVE_UP_AGAIN_S: Final = 1.0
"""Seconds between attempts to remove a client from a lock's wait queue after the client has stopped waiting."""


class LockRequests(Handler):
    """Handles one client's requests to acquire, renew and release cluster-wide locks."""

    def __init__(
        self, store: FileStore, caller: Caller, session: int, spawn: Later, limiter: AbstractAsyncContextManager[object]
    ) -> None:
        super().__init__(store, caller, session, spawn, limiter)
        self._withdrawals: dict[trio.Event, str] = {}
        """The unfinished cancellations of this client's requests for cluster locks, as {completion event: lock name}.

        Cancelling takes time, because the client must be removed from the lock's wait queue on all nodes.
        """

    def _may_use(self, name: str) -> bool:
        return self._caller.is_root or self._token is not None or name.startswith(f"{self._caller.user}/")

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
        if sum(other.startswith(own) for other in locks.all()) >= USER_LOCKS_MAX:
            raise FileError("full", f"{self._caller.user} has too many locks: the limit is {USER_LOCKS_MAX}")

    async def acquire(self, given: Arguments, ident: int) -> Answer:
        """Acquire a lock, waiting up to `wait_s` for it to become free."""
        name, wait_s = self._lock_name(given), given["wait_s"]
        deadline = trio.current_time() + wait_s
        await self._wait_for_withdrawals(name)
        # If the session already holds the lock, it keeps it whatever becomes of this request.
        already_held = self._is_own(name)
        # An abandoned request may still be in the wait queue, or may be granted without the client noticing.
        needs_withdrawal = False
        """Whether the cluster may have queued or granted this lock request without the client being told.

        If so, the request must be cancelled when `acquire` ends, as on a timeout.
        """
        try:
            while True:
                wanted = Acquire(name, self._session, given["lease_ms"], waits=trio.current_time() < deadline)
                needs_withdrawal = True
                try:
                    token = await self._acquire_or_renew(wanted, wanted.lease_ms, TIMEOUT_S)
                except FileError as error:
                    needs_withdrawal = error.code == "open"
                    raise
                if not token:
                    with trio.move_on_at(deadline):
                        token = await self._wait_for_grant(name)
                        if not token:
                            # This node was partitioned for a while, and the session lost its place in the queue.
                            continue
                    if token and not await self._confirm_grant(name, token):
                        continue
                if not token:
                    raise FileError("locked", f"lock {name!r} is taken and did not become free within {wait_s:g} s")
                needs_withdrawal = False
                return {"token": token}
        finally:
            if needs_withdrawal and not already_held:
                await self._withdraw(name, min(TIMEOUT_S, GIVE_UP_AGAIN_S + wait_s))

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
        if presence is None:
            return (await self._commit(operation, timeout_s))[1].token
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
                token = (await self._commit(operation, asked_at + timeout_s - submitted_at))[1].token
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

    async def _withdraw(self, name: str, timeout_s: float) -> None:
        """Remove the client from a lock's wait queue, waiting at most `timeout_s` for that to be committed.

        Retries continue in the background, even after the client disconnects or quorum is lost.
        """
        is_done = trio.Event()
        self._withdrawals[is_done] = name

        async def withdraw() -> None:
            while True:
                try:
                    _, outcome = await self._commit(Withdraw(self._session, name), TIMEOUT_S)
                    if outcome.token:
                        # The lock was granted just before the withdrawal.
                        await self._commit(Release(name, outcome.token), TIMEOUT_S)
                    break
                except FileError:
                    await trio.sleep(GIVE_UP_AGAIN_S)
            del self._withdrawals[is_done]
            is_done.set()

        self._spawn(withdraw)
        with trio.move_on_after(timeout_s):
            await is_done.wait()

    async def _wait_for_withdrawals(self, name: str) -> None:
        """Wait until this client's earlier requests for the lock `name` are fully cancelled.

        Waiting prevents a late cancellation from releasing a lock that a new request has just acquired. Raise FileError
        on timeout.
        """
        with trio.move_on_after(TIMEOUT_S) as timeout_scope:
            while before := [is_done for is_done, other in self._withdrawals.items() if other == name]:
                await before[0].wait()
        if timeout_scope.cancelled_caught:
            raise FileError(
                "busy", f"the outcome of the last attempt to acquire lock {name!r} is not known yet: try again later"
            )

    @property
    def _own_session(self) -> Session:
        """This client's identity, as it appears in the lock table."""
        assert self._store.replica is not None
        return Session(self._store.replica.identity.life, self._session)

    def _is_own(self, name: str) -> bool:
        lock = self._store.state.locks.get(name)
        return lock is not None and self._store.replica is not None and lock.holder == self._own_session

    async def _wait_for_grant(self, name: str) -> int:
        """Wait until this client holds the lock, and return the fencing token. Return 0 if the client is no longer
        queued."""
        changed = trio.Event()

        def follow(changes: Stored) -> None:
            if f"lock/{name}" in changes.items:
                changed.set()

        self._store.followers.append(follow)
        try:
            while True:
                lock = self._store.state.locks.get(name)
                if lock is not None and lock.holder == self._own_session:
                    return lock.token
                if lock is None or self._own_session not in (waiter for waiter, _ in lock.waiters):
                    return 0
                await changed.wait()
                changed = trio.Event()
        finally:
            self._store.followers.remove(follow)

    async def renew(self, given: Arguments, ident: int) -> Answer:
        """Handle a client's request to renew a cluster lock, which restarts the lock's expiry timer."""
        return {"token": await self._renew(self._lock_name(given), given["token"], given["timeout_s"])}

    async def release(self, given: Arguments, ident: int) -> Answer:
        """Release a lock."""
        name = self._lock_name(given)
        if self._store.presence is not None:
            self._store.presence.extensions.drop(name, given["token"])
        await self._commit(Release(name, given["token"]), given["timeout_s"])
        return {}


_LOCK: Final = Argument("name", TEXT), Argument("token", NUMBER)

LOCK_REQUESTS: Final = (
    Request(
        "lock_acquire", (Argument("name", TEXT), Argument("lease_ms", NUMBER), WAIT), LockRequests.acquire, waits=True
    ),
    Request("lock_renew", (*_LOCK, TIMEOUT), LockRequests.renew, waits=True),
    Request("lock_release", (*_LOCK, TIMEOUT), LockRequests.release, waits=True),
)
