"""Measurements for the health checks: latency and loss of links, slow operations, and heavy clients."""

from collections.abc import Iterable
from math import inf
from typing import Final

from totemd.record import record

LOSS_PACKETS: Final = 100
"""Approximate number of recent packets over which loss is averaged."""

SLOW_S: Final = 1.0
"""A message or a write is slow if it takes this long. Both normally take milliseconds."""
SLOW_COUNT: Final = 3
SLOW_WINDOW_S: Final = 60.0


def median_low(values: Iterable[float]) -> float:
    """Return the lower median, without the megabyte that importing `statistics` would cost the daemon."""
    ordered = sorted(values)
    return ordered[(len(ordered) - 1) // 2]


class Latencies:
    """Statistics of ping round-trip times."""

    __slots__ = ("average_s", "count", "largest_s", "latest_s", "smallest_s")

    def __init__(self) -> None:
        self.count = 0
        self.average_s = self.largest_s = self.latest_s = 0.0
        self.smallest_s = inf

    def add(self, latency_s: float, precision: int) -> None:
        """Record one round-trip time. The moving average covers approximately the last `precision` samples."""
        # Until there are more samples than that, this is the exact mean.
        self.count += 1
        self.latest_s = latency_s
        self.average_s += (latency_s - self.average_s) / min(self.count, max(precision, 1))
        self.largest_s = max(self.largest_s, latency_s)
        self.smallest_s = min(self.smallest_s, latency_s)


class Losses:
    """A moving average of the packet loss on a network link, as a fraction from 0 to 1."""

    __slots__ = ("count", "share", "window")

    def __init__(self, window: int = LOSS_PACKETS) -> None:
        """Average over approximately the last `window` packets."""
        self.window = window
        self.count = 0
        self.share = 0.0

    def add(self, *, lost: bool) -> None:
        """Record one packet as lost or received."""
        self.count = min(self.count + 1, self.window)
        self.share += (lost - self.share) / self.count


class SlowOperations:
    """Notices that operations keep being slow. It times one at a time, so that a single stall counts once."""

    __slots__ = ("_began_at", "_slow", "timed")

    def __init__(self) -> None:
        self.timed = 0
        """The number of the operation that is being timed, or 0."""
        self._began_at = 0.0
        self._slow: list[tuple[float, float]] = []
        """The end and the duration of the latest slow operations."""

    def begin(self, number: int, now: float) -> None:
        """Time the operation `number`, unless another one is being timed."""
        if not self.timed:
            self.timed, self._began_at = number, now

    def end(self, now: float) -> None:
        """Record that the timed operation has finished."""
        if self.timed and now - self._began_at >= SLOW_S:
            self._slow = [*self._slow, (now, now - self._began_at)][-SLOW_COUNT:]
        self.timed = 0

    def reset(self) -> None:
        """Forget everything, after a membership change: it explains a delay, and may have removed its cause."""
        self.timed, self._slow = 0, []

    def slow_s(self, now: float) -> float:
        """Return the median of SLOW_COUNT slow operations within SLOW_WINDOW_S, or 0 if there were fewer."""
        recent = sorted(duration_s for ended_at, duration_s in self._slow if now - ended_at <= SLOW_WINDOW_S)
        return recent[SLOW_COUNT // 2] if len(recent) == SLOW_COUNT else 0.0


@record
class ConnectionUsage:
    """How many of `limit` connections to a socket are open, and the process that holds the most of them."""

    open: int
    limit: int
    pid: int
    program: str
    held: int
    users: str = ""
    """Whose connections the limit counts, such as "uid 1000"; empty if it counts all."""


@record
class Flood:
    """A process that submits changes faster than they are replicated, and the cost of those that wait."""

    pid: int
    program: str
    waiting_bytes: int


@record
class SlowClient:
    """A client of a daemon that keeps being behind with reading, or was recently disconnected for that."""

    name: str
    """The name that the client gave when it connected or, with corosync's libraries, its process name."""
    pid: int
    uid: int
    backlog_bytes: int
    is_cut_off: bool = False


@record
class RewrittenFile:
    """A shared file that keeps being rewritten at a high rate."""

    path: str
    is_hidden: bool
    """Whether some users may not see the file's name. `path` is then a directory above it."""
    owner: str
    author: str
    """Who wrote it last and on which node, as in the file's history."""
    bytes_per_s: int


@record
class LockUser:
    """A user near the limit on locks and leases. `held_here` of those are held through the reporting node."""

    user: str
    held: int
    limit: int
    held_here: int
    programs: str
    """Some of the user's processes that are connected to that node's store."""


@record
class Mount:
    """A FUSE mount on the reporting node. `state` is one of MOUNT_STATES, or "silent"."""

    path: str
    state: str
    is_unit: bool
    """Whether systemd runs it."""
    error: str = ""


ROUTINE_AGE_MAX_S: Final = 14.0
"""Less than the 15 s for which a fault must last to raise an alert, so that one report alone raises none."""


def reuse_s(least_s: float, members: int, *, routine: bool) -> float:
    """Return how long the members' health reports are reused.

    Every member receives every report. So for periodic checks the interval grows with the group, as in RTCP (RFC 3550).
    """
    if not routine:
        return least_s
    return max(least_s, min(members / 2, ROUTINE_AGE_MAX_S))
