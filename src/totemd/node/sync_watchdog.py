"""A watchdog that forms a new ring if service synchronization stalls after a membership change.

Without the watchdog, a corrupted message or an unresponsive member could block synchronization forever, even though the
token circulates.
"""

from typing import Final

from totemd.node.context import NodeContext
from totemd.sync.engine import SyncEngine
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.ring import Ring

SYNC_STALL_S: Final = 60.0
"""Minimum time without progress before service synchronization counts as stalled, and a new ring is formed."""
SYNC_STALL_TOKEN_TIMEOUTS: Final = 10
"""Minimum time without progress before service synchronization counts as stalled, as a multiple of the token
timeout.
"""
# A node may legitimately make no progress for that timeout while it waits for its quorum device.
SYNC_STALL_DEVICE_TIMEOUTS: Final = 2
"""Minimum time before service synchronization counts as stalled, as a multiple of quorum.device.sync_timeout."""

_TIMER: Final = "synchronization"


class SyncWatchdog:
    """Forms a new ring if the services' synchronization after a membership change makes no progress for too long."""

    def __init__(self, context: NodeContext, ring: Ring, sync: SyncEngine) -> None:
        self._context = context
        self._ring = ring
        self._sync = sync
        self._progress: object = None

    def watch(self) -> None:
        """Start or restart the timer that detects a stalled service synchronization."""
        context = self._context
        if context.ended:
            return
        configuration = context.configuration
        stall_s = max(
            SYNC_STALL_S,
            SYNC_STALL_TOKEN_TIMEOUTS * configuration.totem.token_timeout_s,
            SYNC_STALL_DEVICE_TIMEOUTS * configuration.quorum.device_sync_timeout_s,
        )
        self._progress = self._current_progress()
        context.timers.set(_TIMER, context.now + stall_s, self._check)

    def end(self) -> None:
        """Stop the timer when synchronization has completed."""
        self._context.timers.cancel(_TIMER)

    def _current_progress(self) -> object:
        sync = self._sync
        return sync.stats.started, sync.phase, sync.missing

    def _check(self) -> None:
        if self._progress == self._current_progress():
            missing = self._sync.missing
            waits_for = ", ".join(map(str, missing))
            self._context.log(
                "warning", "SYNC", f"synchronization is stalled (waiting for node {waits_for}); forming a new ring"
            )
            self._ring.gather_again(Cause(CauseKind.SYNC_STALLED, tuple(missing)), self._context.now)
        self.watch()
