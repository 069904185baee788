"""The lock of the blocking client."""

from types import TracebackType
from typing import Self

from totemd.client._blocking_connection import Open
from totemd.client._locks.acquisition import NEW_NAME, Acquisition, Lease
from totemd.client._locks.keeper import Keeper
from totemd.client._plans import RELEASE_TIMEOUT_S
from totemd.client.errors import LockLost
from totemd.client.sockets import this_process


class Lock:
    """A cluster-wide lock or a lease, created by `Files.lock` or `Files.lease`.

    It is held for the duration of a `with` block, or from `acquire` to `release`. It can be used again afterwards, but
    serves one acquisition at a time: each thread that waits for the lock needs its own `Lock`.
    """

    def __init__(
        self,
        connect: Open,
        name: str,
        lease_s: float,
        wait_s: float | None,
        *,
        renew: bool = True,
        keeper: Keeper | None = None,
    ) -> None:
        self._keeper = keeper or Keeper(connect)
        self._name = name
        self._lease_s = lease_s
        self._wait_s = wait_s
        self._renews = renew
        self._latest: Acquisition | None = None
        self._in_use: dict[object, Acquisition] = {}
        """The current acquisition, by process. `setdefault` claims it atomically."""

    @property
    def lease(self) -> Lease:
        """This client's time-limited ownership of the cluster lock: its expiry time and its fencing token."""
        return self._acquired().lease()

    @property
    def name(self) -> str:
        """The lock's name. A lease without a given name gets a new one with each acquisition."""
        return self.lease.name if self._name == NEW_NAME else self._name

    @property
    def token(self) -> int:
        """The fencing token: larger than that of every earlier holder, so a resource can reject stale holders."""
        return self.lease.token

    def _acquired(self) -> Acquisition:
        if self._latest is None:
            raise LockLost("this lock has not been acquired: use it in a `with` block, or call acquire()")
        return self._latest

    def check(self) -> None:
        """Raise LockLost unless the lock is guaranteed to be held now."""
        self.lease.check()

    def acquire(self) -> Self:
        """Acquire the lock, as entering a `with` block does. Call `release` afterwards, even if the lock was lost."""
        acquisition = Acquisition(self._keeper, self._name, self._lease_s, self._wait_s, renews=self._renews)
        try:
            if self._in_use.setdefault(acquisition.process, acquisition) is not acquisition:
                raise RuntimeError("this Lock is already held or awaited: call lock() again to get another")
            acquisition.start()
            acquisition.job.wait(acquisition.is_decided)
            acquisition.lease()
            self._latest = acquisition
            return self
        except BaseException:
            self._end(acquisition)
            raise

    def renew(self, timeout_s: float | None = None) -> None:
        """Renew the lease now, retrying for `timeout_s` (by default a quarter of the lease).

        Raises LockLost if it has expired. After any other error, the lease remains valid for `lease.left_s`.
        """
        job = self._acquired().renew(timeout_s)
        job.wait()
        if job.error is not None:
            raise job.error

    def release(self) -> None:
        """Release the lock if this process holds it, as leaving a `with` block does, but without raising LockLost."""
        if (acquisition := self._in_use.get(this_process())) is not None:
            self._end(acquisition)

    def _end(self, acquisition: Acquisition) -> LockLost | None:
        try:
            loss = acquisition.end()
        finally:
            if self._in_use.get(acquisition.process) is acquisition:
                self._in_use.pop(acquisition.process, None)
        acquisition.job.wait(acquisition.may_leave, RELEASE_TIMEOUT_S)
        return loss

    __enter__ = acquire

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        # The block may have called `release` itself.
        if self._latest is not None and self._in_use.get(self._latest.process) is self._latest:
            loss = self._end(self._latest)
            if loss is not None and error is None:
                raise loss
