"""Supplies the cmap statistics keys stats.srp (the ring), stats.pg (its send queue) and stats.schedmiss.

Keys and types match corosync's (cmap_keys(7)). Values that totemd does not measure stay 0; they are usually 0 in
corosync too.
"""

from collections import deque
from collections.abc import Iterable, Mapping
from typing import Final

from totemd.config.model import CmapEntry, CmapType
from totemd.node.reporting.metrics import METRICS, Metric, MetricInputs, MetricKind
from totemd.services.cmap import Statistics

RING_PREFIX: Final = "stats.srp."
QUEUE_PREFIX: Final = "stats.pg."
PAUSES_PREFIX: Final = "stats.schedmiss."

PAUSES_MAX: Final = 10
"""Number of the daemon's most recent scheduling stalls that are kept under stats.schedmiss in the cmap."""

_UNMEASURED: Final = (
    *("stats.srp.mtt_rx_token", "stats.srp.avg_token_workload", "stats.srp.avg_backlog_calc"),
    *("stats.srp.continuous_sendmsg_failures", "stats.pg.msg_reserved"),
)


class MetricsSource:
    """Supplies one group of keys of the cmap statistics map, such as stats.srp.*, from the node's metrics."""

    def __init__(self, node: MetricInputs, prefix: str) -> None:
        self._node = node
        self._metrics = {metric.key: metric for metric in METRICS if metric.key.startswith(prefix)}
        self._names = sorted([*self._metrics, *(key for key in _UNMEASURED if key.startswith(prefix))])
        # Subtracted on each read. The counters themselves are not reset, so clearing does not affect `totemctl stats`.
        self._before: dict[str, int] = {}
        """Each counter's baseline: its value when a client last cleared the cmap statistics."""

    def names(self) -> Iterable[str]:
        return self._names

    def find(self, key: str) -> CmapEntry | None:
        metric = self._metrics.get(key)
        if metric is None:
            return CmapEntry(CmapType.U32, 0) if key in self._names else None
        return CmapEntry(metric.key_type, self._read(metric) - self._before.get(key, 0))

    def clear(self) -> None:
        counters = (metric for metric in self._metrics.values() if metric.kind is MetricKind.COUNTER)
        self._before = {metric.key: self._read(metric) for metric in counters}

    def _read(self, metric: Metric) -> int:
        value = metric.read(self._node)
        if isinstance(value, Mapping):
            return sum(value.values())
        assert isinstance(value, int), "only integer metrics have a key in the statistics map"
        return value


class StallsSource:
    """Provides the cmap keys stats.schedmiss.*, which list the daemon's recent scheduling stalls, newest first."""

    def __init__(self, statistics: Statistics) -> None:
        self._statistics = statistics
        self._pauses: deque[tuple[int, float]] = deque(maxlen=PAUSES_MAX)

    def add(self, at_ms: int, late_ms: float) -> None:
        """Record a scheduling stall of `late_ms` milliseconds that ended at `at_ms` (wall-clock time, if known)."""
        known = set(self.names())
        self._pauses.appendleft((at_ms, late_ms))
        self._statistics.came([name for name in self.names() if name not in known])

    def names(self) -> Iterable[str]:
        return sorted(self._read())

    def find(self, key: str) -> CmapEntry | None:
        return self._read().get(key)

    def clear(self) -> None:
        self._pauses.clear()

    def _read(self) -> Mapping[str, CmapEntry]:
        values = {}
        for number, (at_ms, late_ms) in enumerate(self._pauses):
            values[f"{PAUSES_PREFIX}{number}.timestamp"] = CmapEntry(CmapType.U64, at_ms)
            values[f"{PAUSES_PREFIX}{number}.delay"] = CmapEntry(CmapType.FLOAT, late_ms)
        return values


def add_sources(statistics: Statistics, node: MetricInputs) -> StallsSource:
    """Make the node's statistics readable as stats.* keys in the cmap.

    The caller must report the daemon's scheduling stalls to the returned object, which supplies stats.schedmiss.
    """
    pauses = StallsSource(statistics)
    statistics.add_source(RING_PREFIX, MetricsSource(node, RING_PREFIX), cleared_by="totem")
    statistics.add_source(QUEUE_PREFIX, MetricsSource(node, QUEUE_PREFIX), cleared_by="totem")
    statistics.add_source(PAUSES_PREFIX, pauses, cleared_by="schedmiss")
    node.envelope.add_statistics(statistics)
    return pauses
