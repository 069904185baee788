"""Extends all leases of a client together, shortly before the first of them would be renewed by itself.

Nothing depends on success. A lease that is not extended in time is still renewed by its own request, and only that
request decides whether it is lost. This also serves stores that do not know `lock_extend`.
"""

from collections.abc import Generator, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, Final

from totemd.client import files
from totemd.client._locks.keeper import Job, Keeper, Send, Step
from totemd.client.errors import TotemdClientError
from totemd.host.clock import clock

if TYPE_CHECKING:
    from totemd.client._locks.acquisition import Lease

RENEW_SHARE: Final = 1 / 4
"""The fraction of a lease after which it is renewed by itself."""

LEAD_SHARE: Final = 1 / 5
"""The fraction of a lease after which it starts a joint extension."""

JOIN_SHARE: Final = 1 / 16
"""The fraction of a lease after which it takes part in one, so that a short lease does not set the pace of all.

It is small enough that two leases of one length always fall into step.
"""


@contextmanager
def taking_part(keeper: Keeper, lease: "Lease") -> Iterator[None]:
    """Let `lease` be extended together with the keeper's other leases."""
    keeper.offered[lease] = None
    try:
        yield
    finally:
        # A fork empties the map.
        keeper.offered.pop(lease, None)


def tend(keeper: Keeper, lease: "Lease") -> float:
    """Start a joint extension if `lease` calls for one.

    Return the seconds until the next call, or 0 if the lease has to be renewed by itself now.
    """
    if lead_s := _until_s(lease, LEAD_SHARE):
        return lead_s
    if lease.is_held() and keeper.offered[lease] != lease._expires_at:
        _start(keeper)
    return _until_s(lease, RENEW_SHARE)


def _until_s(lease: "Lease", share: float) -> float:
    """Return the seconds until `share` of the lease has passed."""
    return max(0.0, lease.left_s - lease.lease_s * (1 - share))


def _start(keeper: Keeper) -> None:
    ripe = []
    for lease, offered in list(keeper.offered.items()):
        if offered != lease._expires_at and not _until_s(lease, JOIN_SHARE) and lease.is_held():
            keeper.offered[lease] = lease._expires_at
            ripe.append(lease)
    if len(ripe) > 1:
        for first in range(0, len(ripe), files.EXTENDED_MAX):
            keeper.start(Job(_extend(ripe[first : first + files.EXTENDED_MAX])))


def _extend(leases: list["Lease"]) -> Generator[Step, Any, None]:
    timeout_s = min(lease.lease_s for lease in leases) * RENEW_SHARE
    request = files.lock_extend([(lease.name, lease.token) for lease in leases], timeout_s=timeout_s)
    sent_at = clock()
    with suppress(TotemdClientError):
        extended = yield Send(request, timeout_s)
        for lease, is_extended in zip(leases, extended, strict=True):
            if is_extended and lease.is_held():
                lease._extend(sent_at)
