"""The web UI's line charts of the last hour: member count, message rate, latency and packet loss."""

from collections import deque
from collections.abc import Sequence
from math import floor, log10
from typing import Final

from totemd.client.records import Node, Status
from totemd.presentation.status import figures
from totemd.record import record

INTERVAL_S: Final = 10.0
SPAN_S: Final = 3600.0
WIDTH: Final = 360
HEIGHT: Final = 80

_SERIES: Final = {
    "members": ("Members", ""),
    "messages_per_s": ("Messages delivered", "/s"),
    "latency_ms": ("Highest latency", " ms"),
    "loss_percent": ("Highest packet loss", " %"),
}
"""The web UI's charts, as {field of `Sample`: (title, unit)}."""


@record
class Sample:
    """One data point for the web UI's charts, measured by this node.

    `time` is a Unix time. `latency_ms` and `loss_percent` are the worst values among the members.
    """

    time: float
    members: int
    messages_per_s: float | None
    latency_ms: float | None
    loss_percent: float | None


@record
class Chart:
    """A line chart that is ready to render.

    `path` is the line as an SVG path. `latest` is the most recent value with its unit. The y axis goes
    from 0 to `top`.
    """

    title: str
    latest: str
    top: str
    path: str


class Samples:
    """The last hour of measurements for the web UI's charts: members, message rate, latency and packet loss."""

    def __init__(self) -> None:
        self._samples: deque[Sample] = deque(maxlen=int(SPAN_S / INTERVAL_S))
        self._incarnation = ""
        self._delivered = 0

    def add(self, time: float, status: Status, nodes: Sequence[Node], delivered: int) -> None:
        """Record a sample. `delivered` is the number of messages that the daemon has delivered since its start."""
        elapsed_s = time - self._samples[-1].time if self._samples else 0.0
        comparable = elapsed_s > 0 and status.incarnation == self._incarnation and delivered >= self._delivered
        rate = (delivered - self._delivered) / elapsed_s if comparable else None
        self._incarnation, self._delivered = status.incarnation, delivered
        peers = [figures(node) for node in nodes if node.state == "member" and not node.local]
        latency_ms = max((latency for latency, _, _ in peers if latency is not None), default=None)
        loss_percent = max((loss for _, loss, _ in peers if loss is not None), default=None)
        self._samples.append(Sample(time, len(status.members), rate, latency_ms, loss_percent))

    def latest(self) -> tuple[Sample, ...]:
        """Return the stored measurements for the charts, oldest first."""
        return tuple(self._samples)


def draw_charts(samples: Sequence[Sample], now: float) -> list[Chart]:
    """Lay out a chart of the hour before `now` for each series."""
    charts = []
    for name, (title, unit) in _SERIES.items():
        ages = [(now - sample.time, getattr(sample, name)) for sample in samples]
        points = [(age_s, value) for age_s, value in ages if value is not None and 0 <= age_s <= SPAN_S]
        top = _round_up(max([1, *(value for _, value in points)]))
        is_current = points and points[-1][0] <= 3 * INTERVAL_S
        latest = f"{round(points[-1][1], 1):g}{unit}" if is_current else "no data"
        charts.append(Chart(title, latest, f"{top:g}", _line(points, top)))
    return charts


def _round_up(value: float) -> float:
    magnitude = 10.0 ** floor(log10(value))
    return next(step * magnitude for step in (1, 2, 5, 10, 20) if step * magnitude >= value)


def _line(points: Sequence[tuple[float, float]], top: float) -> str:
    """Return the SVG path of a chart line through (age in seconds, value) points, with gaps for missing samples."""
    path, previous_age_s = [], 2 * SPAN_S
    for age_s, value in points:
        point = f"{WIDTH * (1 - age_s / SPAN_S):.1f},{HEIGHT * (1 - value / top):.1f}"
        path.append(f"L{point}" if 0 <= previous_age_s - age_s <= 3 * INTERVAL_S else f"M{point}h0")
        previous_age_s = age_s
    return "".join(path)
