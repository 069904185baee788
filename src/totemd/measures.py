"""Moving averages of the latency and packet loss on the network links between nodes."""

from math import inf
from typing import Final

LOSS_PACKETS: Final = 100
"""Approximate number of recent packets over which loss is averaged."""


class Latencies:
    """Statistics of ping round-trip times."""

    __slots__ = ("average_s", "count", "largest_s", "smallest_s")

    def __init__(self) -> None:
        self.count = 0
        self.average_s = self.largest_s = 0.0
        self.smallest_s = inf

    def add(self, latency_s: float, precision: int) -> None:
        """Record one round-trip time. The moving average covers approximately the last `precision` samples."""
        # Until there are more samples than that, this is the exact mean.
        self.count += 1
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
