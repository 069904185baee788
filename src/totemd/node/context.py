"""`NodeContext`, which gives the daemon's protocol code the current configuration, time and ring membership."""
# This module must not refer to those parts, so that each of them can import it.

from collections.abc import Callable

from totemd.config.model import Configuration
from totemd.ids import NodeId
from totemd.node.effects import NodeEffect
from totemd.node.timers import Timers
from totemd.totem.api import RingMembership
from totemd.totem.effects import Log


class NodeContext:
    """A node's configuration, clock, timers, membership and lifecycle flags, and its callback for IO requests."""

    def __init__(self, configuration: Configuration, emit: Callable[[NodeEffect], bool | None], now: float) -> None:
        self.configuration = configuration
        self.nodeid: NodeId = configuration.local.nodeid
        self.emit = emit
        self.timers = Timers()
        self.now = now
        """The time of the input being handled, in seconds on a monotonic clock."""
        self.started_at = now
        self.clock_ahead_s: Callable[[], float] = float
        """Callback that returns the seconds to add to a monotonic time to get wall-clock time; 0 if unknown. Use it
        only for display, because the wall clock can jump.
        """
        self.membership: RingMembership | None = None
        """The ring's latest regular membership; None before the first ring has formed."""
        # Virtual synchrony guarantees that all of these nodes deliver the same messages.
        self.latest_members: tuple[NodeId, ...] = ()
        """The node ids in the latest membership change. Unlike `members`, this also follows transitional
        memberships.
        """
        self.synchronizing = True
        self.stale_joins = False
        """Whether the socket may still hold join messages that arrived while this process was stalled. While true,
        joins are ignored."""
        self.serving = False
        """Whether clients are served: true from the first completed synchronization until shutdown."""
        self.barred = ""
        """Why this node must not claim quorum, whatever the votes; empty if it may."""
        self.stopping = False
        """Whether shutdown has begun and clients have been told that the daemon is stopping."""
        self.ended = False
        """Whether this node has left its ring and disconnected its clients."""

    @property
    def members(self) -> tuple[NodeId, ...]:
        """The node ids of the ring's latest regular membership; empty before the first ring has formed."""
        return () if self.membership is None else self.membership.members

    def in_ring(self, nodeid: NodeId) -> bool:
        """Return whether a node is in the ring's latest regular membership."""
        return nodeid in self.members

    def log(self, level: str, subsystem: str, text: str) -> None:
        """Queue a log line; `level` is the name of a syslog priority."""
        self.emit(Log(level, subsystem, text))
