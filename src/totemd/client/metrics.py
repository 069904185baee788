"""The daemon's metrics with their descriptions, as returned by the `metrics` request."""

from collections.abc import Mapping
from typing import Any

from totemd.client import records
from totemd.client._decoding import decode
from totemd.client.errors import ProtocolError
from totemd.record import record


@record
class Metric:
    """One of the daemon's monitoring metrics: its name, type, help text, unit and current value."""

    name: str
    """The metric's name, prefixed with its section in the `stats` reply, such as `ring.orf_token_tx`."""
    kind: str
    """The type: "counter" (starts at 0 when the daemon starts and only grows), "gauge" or "state" (a string)."""
    help: str
    unit: str
    """The unit: "ms", "s" or "bytes". Empty for plain counts."""
    by: str
    """The name of the Prometheus-style label by which this metric is broken down. Empty if it has a single value."""
    value: int | float | str | Mapping[str, int | float] | None
    """The current value, or None if the daemon has none at the moment."""


def decode_metrics(value: object) -> tuple[Metric, ...]:
    """Decode the daemon's reply to a `metrics` request into `Metric` records."""
    return tuple(_metric(found) for found in records.items(value, "metrics"))


def _metric(fields: dict[str, Any]) -> Metric:
    value = fields.get("value")
    metric = decode(Metric, fields, value=value)
    if not metric.name:
        raise ProtocolError("invalid message from the server: a metric has no name")
    samples = value.values() if isinstance(value, dict) else () if value is None else (value,)
    if not all(isinstance(sample, int | float | str) for sample in samples):
        raise ProtocolError(f"invalid value of metric {metric.name!r}: expected a number, a string or a map of numbers")
    return metric
