"""Cluster-wide exclusive locks and their wait queues.

All replicas apply lock operations in the same total order. `leases.py` decides when a lock expires.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final

import msgpack

from totemd.errors import BadPacket
from totemd.files.core.errors import FileError
from totemd.files.core.operation_bytes import unpack
from totemd.files.core.operations import Acquire, Expire, Release, Renew, Withdraw
from totemd.record import record

NAME_BYTES_MAX: Final = 255
LOCKS_MAX: Final = 10_000
WAITERS_MAX: Final = 1000
"""Maximum number of waiters for one lock."""

WAITING_MAX: Final = 20_000
"""Maximum number of waiters for all locks together."""

STORED: Final = "lock/"
"""The prefix of the key under which a lock is stored: the lock "db" has the key "lock/db"."""

LEASE_MS: Final = 500, 3_600_000
"""The shortest and the longest lease that a lock may have, in milliseconds."""


@record
class Session:
    """The cluster-wide identity of a client that holds or waits for locks."""

    # `life` is the id that totemd-files on the client's node chose at startup. `number` is the client's connection
    # number there, or 0 if the client got its lock before that process restarted.

    life: bytes
    number: int


@record
class Lock:
    """A cluster-wide lock that a client currently holds, with the queue of clients that wait for it."""

    # `token` is the file system version at which the lock was granted. It is larger than the token of any earlier
    # holder, so the guarded resource can reject a stale holder.

    holder: Session
    token: int
    lease_ms: int
    renewals: int = 0
    waiters: tuple[tuple[Session, int], ...] = ()
    """The wait queue: each waiting client with its requested lease in milliseconds."""

    def encode(self) -> bytes:
        waiters = [[session.life, session.number, lease_ms] for session, lease_ms in self.waiters]
        fields = [self.holder.life, self.holder.number, self.token, self.lease_ms, self.renewals, waiters]
        packed: bytes = msgpack.packb(fields)
        return packed


def lock_from(data: bytes) -> Lock:
    """Decode a lock. Raise BadPacket if `data` is malformed."""
    match unpack(data):
        case [bytes(incarnation), int(number), int(token), int(lease_ms), int(renewals), list(waiting)]:
            waiters = []
            for one in waiting:
                match one:
                    case [bytes(other), int(others), int(others_ms)]:
                        waiters.append((Session(other, others), others_ms))
                    case _:
                        raise BadPacket(
                            "files lock",
                            text="malformed entry in a lock's wait queue: "
                            "expected [id of the totemd-files process, client connection number, lease in ms]",
                        )
            return Lock(Session(incarnation, number), token, lease_ms, renewals, tuple(waiters))
        case _:
            raise BadPacket("files lock", text="the lock record has the wrong number or types of fields")


class Locks:
    """The replicated table of all cluster-wide locks that clients currently hold, by name."""

    def __init__(self) -> None:
        self._locks: dict[str, Lock] = {}
        self._waiting = 0
        self.changed: set[str] = set()
        """The names of the locks that have changed since the caller last cleared this set."""

    def __len__(self) -> int:
        return len(self._locks)

    def get(self, name: str) -> Lock | None:
        """Return the lock, or None if it is free."""
        return self._locks.get(name)

    def all(self) -> Mapping[str, Lock]:
        """Return all held locks, by name."""
        return self._locks

    @staticmethod
    def named(items: Iterable[str]) -> list[str]:
        """Extract the lock names from storage keys: "lock/db" gives "db". Keys of other objects are skipped."""
        return [name.removeprefix(STORED) for name in items if name.startswith(STORED)]

    def load(self, locks: Mapping[str, Lock]) -> None:
        """Replace all locks with `locks`."""
        self.changed.update(self._locks, locks)
        self._locks = dict(locks)
        self._waiting = sum(len(lock.waiters) for lock in locks.values())

    def acquire(self, life: bytes, wanted: Acquire, version: int) -> Lock:
        """Grant a lock to a client or add the client to the wait queue, and return the lock's new state.

        `wanted` is the request, and `life` is the id of the totemd-files process that sent it. If the lock is granted,
        the file system version `version` becomes the fencing token.

        Raise FileError if the request is invalid or exceeds a limit. A non-blocking request for a held lock also raises
        FileError, as does a repeated request from the same client.
        """
        if not wanted.name or len(wanted.name.encode()) > NAME_BYTES_MAX:
            raise FileError(
                "invalid", f"a lock name must have 1 to {NAME_BYTES_MAX} bytes, not {len(wanted.name.encode())}"
            )
        if not LEASE_MS[0] <= wanted.lease_ms <= LEASE_MS[1]:
            text = f"invalid lease of {wanted.lease_ms} ms: expected {LEASE_MS[0]} to {LEASE_MS[1]}"
            raise FileError("invalid", text)
        session = Session(life, wanted.session)
        lock = self._locks.get(wanted.name)
        if lock is None:
            if len(self._locks) >= LOCKS_MAX:
                raise FileError("full", f"the cluster has too many locks: the limit is {LOCKS_MAX}")
            return self._set(wanted.name, Lock(session, version, wanted.lease_ms))
        if lock.holder == session or any(session == waiter for waiter, _ in lock.waiters):
            raise FileError("exists", f"this client already holds or is waiting for lock {wanted.name!r}")
        if not wanted.waits:
            raise FileError("locked", f"lock {wanted.name!r} is taken")
        if len(lock.waiters) >= WAITERS_MAX:
            raise FileError(
                "busy", f"too many clients are waiting for lock {wanted.name!r}: the limit is {WAITERS_MAX}"
            )
        if self._waiting >= WAITING_MAX:
            raise FileError("busy", f"too many clients are waiting for locks: the limit is {WAITING_MAX}")
        return self._set(wanted.name, _with_waiters(lock, (*lock.waiters, (session, wanted.lease_ms))))

    def renew(self, life: bytes, wanted: Renew) -> Lock:
        """Restart the expiry period of the lock `wanted.name`, and return the lock's new state.

        `life` is the id of the totemd-files process that sent the request. Raise FileError unless the request has the
        lock's current fencing token.
        """
        # The token alone proves ownership, so a holder can still renew after totemd-files on its node has restarted.
        lock = self.held(wanted.name, wanted.token)
        holder = lock.holder if lock.holder.life == life else Session(life, 0)
        return self._set(wanted.name, Lock(holder, lock.token, lock.lease_ms, lock.renewals + 1, lock.waiters))

    def release(self, wanted: Release, version: int) -> None:
        """Release the lock `wanted.name`. Raise FileError unless `wanted.token` is its current fencing token.

        If a client is waiting, the lock passes to that client, and `version` becomes the new fencing token.
        """
        self._hand_over(wanted.name, self.held(wanted.name, wanted.token), version)

    def withdraw(self, life: bytes, wanted: Withdraw) -> Lock | None:
        """Handle `wanted`, a client's request to stop waiting for one lock, or for all locks if it names none.

        The client is identified by `wanted.session` together with `life`, the id of the totemd-files process that
        serves it. If the client already holds the named lock, return that lock without releasing it. Otherwise return
        None.
        """
        # Held locks are never released here: a client that has exited may have left child processes that rely on them.
        session = Session(life, wanted.session)
        for name in [wanted.name] if wanted.name else sorted(self._locks):
            self._forget(name, lambda waiter: waiter == session)
        lock = self._locks.get(wanted.name)
        return lock if lock is not None and lock.holder == session else None

    def forget(self, lives: Collection[bytes]) -> None:
        """Remove the clients of departed totemd-files processes from all lock wait queues.

        `lives` holds the ids of the totemd-files processes that are still in the cluster.
        """
        for name in sorted(self._locks):
            self._forget(name, lambda waiter: waiter.life not in lives)

    def _forget(self, name: str, is_gone: Callable[[Session], bool]) -> None:
        lock = self._locks.get(name)
        if lock is not None and any(is_gone(waiter) for waiter, _ in lock.waiters):
            self._set(name, _with_waiters(lock, tuple(one for one in lock.waiters if not is_gone(one[0]))))

    def expire(self, wanted: Expire, version: int) -> None:
        """Release a cluster lock that its holder did not renew in time.

        `wanted` is the request to expire the lock. It is ignored if the lock has since been renewed or has changed
        hands. Otherwise the next waiting client, if any, gets the lock, with `version` as its fencing token.
        """
        lock = self._locks.get(wanted.name)
        if lock is not None and (lock.token, lock.renewals) == (wanted.token, wanted.renewals):
            self._hand_over(wanted.name, lock, version)

    def held(self, name: str, token: int) -> Lock:
        """Return a lock. Raise FileError unless it is held with this token."""
        lock = self._locks.get(name)
        if lock is None or lock.token != token:
            raise FileError(
                "conflict",
                f"lock {name!r} is not held with token {token}: its lease has expired, it was released, "
                "or the fencing token is wrong",
            )
        return lock

    def _hand_over(self, name: str, lock: Lock, version: int) -> None:
        assert version > lock.token
        if lock.waiters:
            (session, lease_ms), *others = lock.waiters
            self._set(name, Lock(session, version, lease_ms, 0, tuple(others)))
        else:
            del self._locks[name]
            self.changed.add(name)

    def _set(self, name: str, lock: Lock) -> Lock:
        before = self._locks.get(name)
        self._waiting += len(lock.waiters) - (0 if before is None else len(before.waiters))
        assert self._waiting >= 0
        self._locks[name] = lock
        self.changed.add(name)
        return lock


def _with_waiters(lock: Lock, waiters: tuple[tuple[Session, int], ...]) -> Lock:
    return Lock(lock.holder, lock.token, lock.lease_ms, lock.renewals, waiters)
