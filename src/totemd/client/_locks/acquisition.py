"""One acquisition of a cluster lock, from the request to the release. See docs/locks.md.

Each request for the lock carries a random ticket. Whenever the client cannot tell what became of the request, it
withdraws the ticket, which also releases a grant that the client never heard of.
"""

import os
from collections.abc import Callable, Generator
from contextlib import suppress
from math import inf, isfinite
from typing import Any, Final, TypeAlias, TypeVar

from totemd.client import files
from totemd.client._blocking_connection import BlockingConnection
from totemd.client._locks.joint import RENEW_SHARE, taking_part, tend
from totemd.client._locks.keeper import Connect, Job, Keeper, Send, Step, Stopped
from totemd.client._plans import ANSWER_S, RELEASE_TIMEOUT_S, RETRY_DELAY_S
from totemd.client.errors import CannotConnect, ConnectionLost, LockLost, Refused, Rejected, TotemdClientError
from totemd.client.sockets import this_process
from totemd.host.clock import clock, earliest_boot_time

T = TypeVar("T")

Steps: TypeAlias = Generator[Step, Any, T]

TRANSIENT_CODES: Final = frozenset({"locked", "busy", "no_quorum", "open", "no_resources"})
"""The error codes after which a lock request is retried."""

WAIT_MAX_S: Final = 1e9
"""The longest wait that the store accepts."""

NEW_NAME: Final = "\0"
"""Stands for a new name, for a lease. No lock can have this one."""


class Lease:
    """A cluster lock that this client holds for a limited time.

    `until` is the earliest time, on CLOCK_BOOTTIME, at which the lock can expire. NTP may slow that clock down, so it
    is up to 10 % of the lease earlier than `left_s` says. `token` is the fencing token, a number that grows with each
    new holder of the lock.
    """

    def __init__(self, name: str, token: int, lease_s: float, sent_at: float) -> None:
        self.name = name
        self.token = token
        self.lease_s = lease_s
        self._expires_at = sent_at + lease_s
        """One lease period after the last successful renewal request was sent, on `clock`."""
        self.until = earliest_boot_time(self._expires_at)
        self.lost = ""
        """The reason why the lock is, or may be, lost. Empty while it is held."""
        self._process = this_process()

    @property
    def left_s(self) -> float:
        """Seconds for which the lock is guaranteed to be held without another renewal."""
        return max(0.0, self._expires_at - clock()) if self.is_held() else 0.0

    def is_held(self) -> bool:
        """Return whether the lock is guaranteed to be held now."""
        if not self.lost and self._process is not this_process():
            self.lost = "it belongs to the process from which this one was forked, or its object was copied"
        if not self.lost and self._expires_at <= clock():
            self.lost = f"the lock could not be renewed for {self.lease_s:g} s"
        return not self.lost

    def check(self) -> None:
        """Raise LockLost unless the lock is guaranteed to be held now."""
        if not self.is_held():
            raise LockLost(f"lock {self.name!r} is lost: {self.lost}")

    def _extend(self, sent_at: float) -> None:
        self._expires_at = max(self._expires_at, sent_at + self.lease_s)
        self.until = earliest_boot_time(self._expires_at)


class Acquisition:
    """Waits for a lock, keeps it, and gives it back when told to `end`.

    A `wait_s` of None is unlimited.
    """

    def __init__(
        self,
        keeper: Keeper,
        name: str,
        lease_s: float,
        wait_s: float | None,
        *,
        renews: bool,
        make_lease: Callable[[str, int, float, float], Lease] = Lease,
    ) -> None:
        if not isfinite(lease_s):
            raise Rejected("invalid", f"invalid lease of {lease_s} s: expected 0.5 to 3600")
        self.job = Job(self._run())
        self.process = this_process()
        self._keeper = keeper
        self._name = name
        self._is_anonymous = name == NEW_NAME
        self._lease_s = lease_s
        self._deadline = clock() + (inf if wait_s is None else wait_s)
        self._renews = renews
        self._make_lease = make_lease
        self._lease: Lease | None = None
        self._error: TotemdClientError | None = None
        self._has_ended = False
        self._was_held = False
        self._has_tried_undo = False
        self._undo: Send | None = None
        """The request that gives back what the store has, or may have, granted or queued."""

    # These methods run in the application's threads.

    def start(self) -> None:
        """Ask for the lock. The caller must call `end` in any case, even if this call is interrupted."""
        self._keeper.start(self.job)

    def is_decided(self) -> bool:
        """Return whether `lease` can be called."""
        return self._lease is not None or self._error is not None or self.job.is_done

    def lease(self) -> Lease:
        """Return the lease, or raise the reason why the lock was not acquired."""
        if self._lease is None:
            raise self._error or self.job.error or ConnectionLost("the wait for the lock was ended")
        return self._lease

    def renew(self, timeout_s: float | None) -> Job:
        """Start a renewal, or raise LockLost. The job's `error` says if it failed."""
        lease = self.lease()
        lease.check()
        job = Job(_renew(lease, self._lease_s * RENEW_SHARE if timeout_s is None else timeout_s))
        self._keeper.start(job)
        return job

    def end(self) -> LockLost | None:
        """Withdraw the request or release the lock, without waiting. Return the error if the lock had been lost."""
        lease, loss, wait_s = self._lease, None, RELEASE_TIMEOUT_S
        try:
            if lease is not None:
                wait_s = min(ANSWER_S, lease.left_s)
                lease.check()
                lease.lost, self._was_held = "it was released", True
        except LockLost as error:
            loss = error
        finally:
            if self.process is this_process():
                self._has_ended = True
                self.job.holds_up_until = self.job.holds_up_until or clock() + wait_s
                self._keeper.stop(self.job)
            else:
                self.job.is_done = True
        return loss

    def may_leave(self) -> bool:
        """Return whether to stop waiting after `end`. Retries are worth a wait only for a lock that was still held."""
        return self._has_tried_undo and not self._was_held

    # The rest runs in the keeper's thread.

    def _run(self) -> Steps[None]:
        with suppress(Stopped):
            try:
                self._lease = lease = yield from self._acquire()
            except TotemdClientError as error:
                self._error = error
            self.job.notify()
            if self._lease is not None and self._renews:
                yield from _keep(self._keeper, lease)
            while not self._has_ended:
                yield inf
        # After this time the lock has expired, unless the cluster was down.
        deadline = clock() + self._lease_s + ANSWER_S
        while self._undo is not None and clock() < deadline:
            with suppress(Stopped):
                try:
                    yield from self._give_back()
                except TotemdClientError:
                    self._has_tried_undo = True
                    self.job.notify()
                    yield RETRY_DELAY_S / 5

    def _acquire(self) -> Steps[Lease]:
        while True:
            try:
                yield from self._give_back()
                return (yield from self._attempt())
            except TotemdClientError as error:
                if self._has_ended or not _is_transient(error) or not clock() < self._deadline:
                    raise
            yield min(RETRY_DELAY_S, self._deadline - clock())

    def _attempt(self) -> Steps[Lease]:
        connection: BlockingConnection = yield Connect()
        if self._is_anonymous:
            self._name = f"{connection.welcome.user}/lease/{os.urandom(12).hex()}"
        name, sent_at = self._name, clock()
        wait_s = min(max(0.0, self._deadline - sent_at), WAIT_MAX_S)
        ticket = int.from_bytes(os.urandom(8)) >> 2 | 1 << 62
        request = files.lock_acquire(name, round(self._lease_s * 1000), wait_s=wait_s, ticket=ticket)
        # On another connection, the withdrawal could overtake the request.
        self._undo = Send(files.lock_withdraw(name, ticket), files.TIMEOUT_S + ANSWER_S, via=connection)
        timeout_s = wait_s + files.TIMEOUT_S + connection._timeout_s
        try:
            token = yield Send(request, timeout_s, via=connection)
        except Rejected:
            self._undo = None
            raise
        self._undo = Send(files.lock_release(name, token), files.TIMEOUT_S + ANSWER_S)
        if clock() - sent_at > self._lease_s * RENEW_SHARE and not self._has_ended:
            # The lock was granted at an unknown time during the wait, so the remaining lease is unknown.
            sent_at = clock()
            try:
                yield _renewal(name, token, self._lease_s * RENEW_SHARE)
            except TotemdClientError as error:
                raise Rejected(
                    "locked",
                    f"lock {name!r} was not acquired: it was granted after a wait, "
                    f"but the check that it had not already expired failed: {error}",
                ) from None
        if self._has_ended:
            raise Stopped
        return self._make_lease(name, token, self._lease_s, sent_at)

    def _give_back(self) -> Steps[None]:
        """Make one attempt to release or withdraw. Raise the error if another attempt is needed."""
        if self._undo is not None:
            try:
                yield self._undo
            except TotemdClientError as error:
                if _is_transient(error):
                    raise
            self._undo = None


def _is_transient(error: TotemdClientError) -> bool:
    if isinstance(error, Refused):
        return error.code in TRANSIENT_CODES
    return isinstance(error, ConnectionLost | CannotConnect)


def _renewal(name: str, token: int, timeout_s: float) -> Send:
    return Send(files.lock_renew(name, token, timeout_s=timeout_s), timeout_s + min(timeout_s, 1.0))


def _renew(lease: Lease, timeout_s: float) -> Steps[None]:
    """Renew `lease`, retrying for up to `timeout_s`. Raise LockLost, or the last error if the lease is still valid."""
    deadline, pause_s = clock() + timeout_s, min(RETRY_DELAY_S, lease.lease_s / 10)
    while True:
        sent_at = clock()
        try:
            yield _renewal(lease.name, lease.token, min(max(pause_s, deadline - sent_at), lease.lease_s * RENEW_SHARE))
            lease._extend(sent_at)
            return lease.check()
        except LockLost:
            raise
        except TotemdClientError as error:
            if isinstance(error, Refused) and not _is_transient(error):
                lease.lost = lease.lost or error.message or error.code
            lease.check()
            if clock() + pause_s >= deadline:
                raise
        yield pause_s


def _keep(keeper: Keeper, lease: Lease) -> Steps[None]:
    """Renew `lease` periodically. Return only when it is lost."""
    with suppress(LockLost), taking_part(keeper, lease):
        while True:
            while due_s := tend(keeper, lease):
                yield due_s
            lease.check()
            yield from _renew(lease, inf)
