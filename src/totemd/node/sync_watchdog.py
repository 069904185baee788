"""A watchdog that forms a new ring when synchronization stalls."""

from typing import TYPE_CHECKING, Final

from totemd.totem.causes import Cause, CauseKind

if TYPE_CHECKING:
    from totemd.node.node import Node

SYNC_STALL_S: Final = 60.0
SYNC_STALL_TOKEN_TIMEOUTS: Final = 10
SYNC_STALL_DEVICE_TIMEOUTS: Final = 2
"""The limits for a stalled synchronization: in seconds, in token timeouts and in quorum device timeouts. A new ring is
formed when the longest of the three has passed without progress.

Such a synchronization would never complete although the token circulates: a message was corrupted, or a member does not
answer. (A node with a quorum device may legitimately take up to device.sync_timeout, 30 s by default.)
"""

_TIMER: Final = "synchronization"


class SyncWatchdog:
    """Periodically checks that the current synchronization makes progress."""

    def __init__(self, node: "Node") -> None:
        self._node = node
        self._progress: object = None

    def watch(self) -> None:
        """Start or restart the timer for the current synchronization."""
        node = self._node
        if node.ended:
            return
        configuration = node.configuration
        stall_s = max(
            SYNC_STALL_S,
            SYNC_STALL_TOKEN_TIMEOUTS * configuration.totem.token_timeout_s,
            SYNC_STALL_DEVICE_TIMEOUTS * configuration.quorum.device_sync_timeout_s,
        )
        self._progress = self._now()
        node.timers.set(_TIMER, node.now + stall_s, self._check)

    def end(self) -> None:
        """Stop the timer when synchronization has completed."""
        self._node.timers.cancel(_TIMER)

    def _now(self) -> object:
        sync = self._node.sync
        return sync.stats.started, sync.phase, sync.missing

    def _check(self) -> None:
        node = self._node
        if self._progress == self._now():
            missing = node.sync.missing
            waits_for = ", ".join(map(str, missing))
            node.log("warning", "SYNC", f"synchronization is stalled (waiting for node {waits_for})")
            node.ring.gather_again(Cause(CauseKind.SYNC_STALLED, tuple(missing)), node.now)
        self.watch()
