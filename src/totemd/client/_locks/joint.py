"""Extends all leases of a client together, at regular ticks that come before their own renewals.

Nothing depends on success. A lease that is not extended in time is still renewed by its own request, and only that
request decides whether it is lost.
"""

from collections.abc import Generator, Iterator
from contextlib import contextmanager, suppress
from math import floor, log2
from typing import Any, Final, Protocol

from totemd.client import files
from totemd.client._locks.keeper import Job, Keeper, Send, Step
from totemd.client.errors import TotemdClientError
from totemd.host.clock import clock, next_multiple

RENEW_SHARE: Final = 1 / 4
"""The fraction of a lease after which it is renewed by itself."""

TICK_SHARE: Final = 1 / 5
"""The longest time between two extensions, as a fraction of the lease. The reply has until RENEW_SHARE."""


class Extendable(Protocol):
    """What an extension needs of a lease."""

    name: str
    token: int
    lease_s: float
    _expires_at: float

    @property
    def left_s(self) -> float: ...

    def is_held(self) -> bool: ...

    def _extend(self, sent_at: float, /) -> None: ...


@contextmanager
def taking_part(keeper: Keeper, lease: Extendable) -> Iterator[None]:
    """Let `lease` be extended together with the keeper's other leases."""
    keeper.ticks[lease] = _next_tick(lease, lease._expires_at - lease.lease_s)
    try:
        yield
    finally:
        # A fork empties the map.
        keeper.ticks.pop(lease, None)


def tend(keeper: Keeper, lease: Extendable) -> float:
    """Start a joint extension if the tick of `lease` has come.

    Return the seconds until the next call, or 0 if the lease has to be renewed by itself now.
    """
    if not lease.is_held():
        return 0.0
    now = clock()
    if keeper.ticks[lease] <= now:
        _start(keeper, now)
    renewal_s = max(0.0, lease.left_s - lease.lease_s * (1 - RENEW_SHARE))
    return min(renewal_s, keeper.ticks[lease] - now)


def _next_tick(lease: Extendable, now: float) -> float:
    # Ticks are multiples of a power of two on the host's clock. So those of all lengths and of all clients coincide,
    # and the store wakes and asks its daemon once for many.
    period_s = 2.0 ** floor(log2(lease.lease_s * TICK_SHARE))
    return next_multiple(now, period_s)


def _start(keeper: Keeper, now: float) -> None:
    due = [lease for lease, tick in keeper.ticks.items() if tick <= now]
    for lease in due:
        keeper.ticks[lease] = _next_tick(lease, now)
    held = [lease for lease in due if lease.is_held()]
    if len(held) > 1:
        for first in range(0, len(held), files.EXTENDED_MAX):
            keeper.start(Job(_extend(held[first : first + files.EXTENDED_MAX])))


def _extend(leases: list[Extendable]) -> Generator[Step, Any, None]:
    timeout_s = min(lease.lease_s for lease in leases) * RENEW_SHARE
    request = files.lock_extend([(lease.name, lease.token) for lease in leases], timeout_s=timeout_s)
    sent_at = clock()
    with suppress(TotemdClientError):
        extended = yield Send(request, timeout_s)
        for lease, is_extended in zip(leases, extended, strict=True):
            if is_extended and lease.is_held():
                lease._extend(sent_at)
