"""The state that all parts of a node share. It refers to none of those parts, so each of them can import it."""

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
        """Callback that returns wall-clock time minus monotonic time, if known. For display only: the wall clock may be
        set at any time."""
        self.membership: RingMembership | None = None
        """The latest regular configuration; None before the first ring has formed."""
        self.latest_members: tuple[NodeId, ...] = ()
        """The members of the latest transitional or regular configuration, who deliver the same messages."""
        self.synchronizing = True
        self.stale_joins = False
        """Whether the socket may still hold join messages that arrived while this process was stalled. While true,
        joins are ignored."""
        self.serving = False
        """Whether clients are served: true from the first completed synchronization until shutdown."""
        self.stopping = False
        """Whether shutdown has begun and clients have been told that the daemon is stopping."""
        self.ended = False
        """Whether this node has left its ring and disconnected its clients."""

    @property
    def members(self) -> tuple[NodeId, ...]:
        """The members of the latest regular configuration; empty before the first ring has formed."""
        return () if self.membership is None else self.membership.members

    def in_ring(self, nodeid: NodeId) -> bool:
        """Return whether a node is in the latest regular configuration."""
        return nodeid in self.members

    def log(self, level: str, subsystem: str, text: str) -> None:
        """Queue a log line; `level` is the name of a syslog priority."""
        self.emit(Log(level, subsystem, text))
