"""The lock of the async client.

The keeper's thread sends the requests, but the event loop asks for each renewal. A hung loop thus loses its locks.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from math import inf
from typing import Any, Final

import anyio
from anyio.lowlevel import checkpoint_if_cancelled, current_token

from totemd.client._background import in_background
from totemd.client._locks.acquisition import Acquisition, Lease
from totemd.client._locks.joint import taking_part, tend
from totemd.client._locks.keeper import Job, Keeper
from totemd.client._plans import RELEASE_TIMEOUT_S
from totemd.client.errors import TotemdClientError
from totemd.host.clock import clock, sleep_s

# A single timer for the expiry could fire too late, because the event loop's clock may stop during a host suspend.
CHECK_INTERVAL_S: Final = 1.0
"""Seconds between checks of a lease or a job, in the absence of a wakeup."""


class AsyncLease(Lease):
    """A lock or lease that an async client holds."""

    _acquisition: Acquisition

    def __getstate__(self) -> dict[str, object]:
        return {name: value for name, value in vars(self).items() if name != "_acquisition"}

    async def renew(self, timeout_s: float | None = None) -> None:
        """Renew the lease now, retrying for `timeout_s` (by default a quarter of the lease).

        Raises LockLost if it has expired. After any other error, the lease remains valid for `left_s`.
        """
        self.check()
        job = self._acquisition.renew(timeout_s)
        await _wait(job)
        if job.error is not None:
            raise job.error


@asynccontextmanager
async def holding(
    keeper: Callable[[], Keeper], name: str, lease_s: float, wait_s: float | None, *, renews: bool
) -> AsyncIterator[AsyncLease]:
    """Hold a lock during a block. If the lock is lost, cancel the block and raise LockLost.

    `keeper` raises an error once the client is closed, which ends the wait and the renewals.
    """
    await checkpoint_if_cancelled()
    acquisition = Acquisition(keeper(), name, lease_s, wait_s, renews=False, make_lease=AsyncLease)

    def is_decided() -> bool:
        keeper()
        return acquisition.is_decided()

    try:
        acquisition.start()
        await _wait(acquisition.job, is_decided)
        lease = acquisition.lease()
        assert isinstance(lease, AsyncLease)
        lease._acquisition = acquisition
        keep = partial(_keep, lease, keeper) if renews else anyio.sleep_forever
        async with in_background(keep, until=partial(_lost, lease)):
            yield lease
    finally:
        loss = acquisition.end()
        await _wait_shielded(acquisition.job, RELEASE_TIMEOUT_S, acquisition.may_leave)
    if loss is not None:
        raise loss


async def close(keeper: Keeper) -> None:
    """Wait for releases that are still being retried."""
    for job in keeper.closing():
        await _wait_shielded(job, job.holds_up_until - clock())


async def _keep(lease: AsyncLease, keeper: Callable[[], Keeper]) -> None:
    with suppress(TotemdClientError), taking_part(keeper(), lease):
        while True:
            while due_s := tend(keeper(), lease):
                await anyio.sleep(min(CHECK_INTERVAL_S, due_s))
            await lease.renew(inf)


async def _lost(lease: AsyncLease) -> None:
    while left_s := lease.left_s:
        await anyio.sleep(min(CHECK_INTERVAL_S, sleep_s(left_s)))


async def _wait_shielded(job: Job, timeout_s: float, until: Callable[[], bool] = lambda: False) -> None:
    if not job.is_done:
        with anyio.move_on_after(max(0.0, timeout_s), shield=True):
            await _wait(job, until)


async def _wait(job: Job, until: Callable[[], bool] = lambda: False) -> None:
    loop: Any = current_token().native_token
    call_soon = getattr(loop, "call_soon_threadsafe", None) or loop.run_sync_soon
    woken = anyio.Event()

    def wake() -> None:
        # The loop may have been closed.
        with suppress(RuntimeError):
            call_soon(lambda: woken.set())

    job.listeners.append(wake)
    try:
        while not (job.is_done or until()):
            with anyio.move_on_after(CHECK_INTERVAL_S):
                await woken.wait()
            woken = anyio.Event()
    finally:
        job.listeners.remove(wake)
