"""A node's status and metrics in the Prometheus text format, for `totemctl stats --prometheus` and /metrics.

    from totemd.client import blocking, prometheus

    with blocking.connect() as client:
        body = prometheus.text(client.status(), client.metrics(), client.nodes())

Metric names and labels are stable, because dashboards and alerts depend on them. docs/metrics.md lists them all.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.registry import Collector

from totemd.client.metrics import Metric
from totemd.client.records import Member, Node, NodeLink, Status
from totemd.record import record

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
"""The HTTP Content-Type of the Prometheus text format."""

type Sample = tuple[tuple[str, ...], float]
"""One Prometheus sample: its label values, and its numeric value."""

type _Values = GaugeMetricFamily | CounterMetricFamily


@record
class Family:
    """The definition of one Prometheus gauge: its name, labels and help text, and the function that computes its
    samples from the node's status.
    """

    name: str
    labels: tuple[str, ...]
    help: str
    read: Callable[[Status, Sequence[Node]], Iterable[Sample]]


def text(
    status: Status | None,
    metrics: Iterable[Metric] = (),
    nodes: Sequence[Node] = (),
    gauges: Iterable[GaugeMetricFamily] = (),
) -> bytes:
    """Render a node's status, metrics, node list and any further `gauges` in the Prometheus text format, as UTF-8.

    If the daemon did not reply, pass None for `status`: the result then contains only `totemd_up 0`.
    """
    found: list[_Values] = [gauge("totemd_up", "1 if the daemon answered, otherwise 0", (), [((), status is not None)])]
    if status is not None:
        found += [gauge(family.name, family.help, family.labels, family.read(status, nodes)) for family in FAMILIES]
        found += [_daemon_family(metric) for metric in metrics if metric.value is not None]
        found += gauges
    registry = CollectorRegistry()
    registry.register(_StaticCollector(found))
    return generate_latest(registry)


class _StaticCollector(Collector):
    """A collector that hands precomputed metric families to prometheus_client."""

    def __init__(self, families: Sequence[_Values]) -> None:
        self._families = families

    def collect(self) -> Iterable[_Values]:
        return self._families


def gauge(name: str, text: str, labels: Sequence[str], samples: Iterable[Sample]) -> GaugeMetricFamily:
    """Build a gauge with the help text `text`."""
    family = GaugeMetricFamily(name, text, labels=labels)
    for values, value in samples:
        family.add_metric(values, value)
    return family


# The daemon's own metrics

_SECONDS: Final = {"ms": 0.001, "s": 1.0}
"""Conversion factors to seconds, the only time unit that Prometheus uses."""


def name_of(metric: Metric) -> str:
    """Return the Prometheus name: `ring.orf_token_tx` becomes totemd_ring_orf_token_tx_total."""
    name = f"totemd_{metric.name.replace('.', '_')}"
    if metric.unit:
        name = f"{name.removesuffix(f'_{metric.unit}')}_{'seconds' if metric.unit in _SECONDS else metric.unit}"
    # Prometheus reserves the suffix `_count` (as in `stalls.count`) for histograms.
    return f"{name.removesuffix('_count')}_total" if metric.kind == "counter" else name


def labels_of(metric: Metric) -> tuple[str, ...]:
    """Return a metric's Prometheus label names.

    A metric whose value is a string exports it as a label, as in `totemd_ring_state{state="operational"} 1`.
    """
    if metric.kind == "state":
        return (metric.name.rpartition(".")[2],)
    return (metric.by,) if metric.by else ()


def _daemon_family(metric: Metric) -> _Values:
    make = CounterMetricFamily if metric.kind == "counter" else GaugeMetricFamily
    family = make(name_of(metric), metric.help, labels=labels_of(metric))
    scale = _SECONDS.get(metric.unit, 1)
    if isinstance(metric.value, Mapping):
        for which, value in metric.value.items():
            family.add_metric([str(which)], value * scale)
    elif isinstance(metric.value, str):
        family.add_metric([metric.value], 1)
    elif metric.value is not None:
        family.add_metric([], metric.value * scale)
    return family


# The corosync metrics of ha_cluster_exporter, for existing dashboards


def _quorum_votes(status: Status, nodes: Sequence[Node]) -> Iterable[Sample]:
    if status.provider is not None:
        votes = status.votes
        yield ("expected_votes",), votes.expected
        yield ("highest_expected",), votes.highest
        yield ("total_votes",), votes.total
        yield ("quorum",), votes.quorum


def _member_votes(status: Status, nodes: Sequence[Node]) -> Iterable[Sample]:
    for member in status.members:
        yield (*_node_labels(member), "true" if member.local else "false"), member.votes
    if "Qdevice" in status.flags:
        # corosync's tools also list the quorum device as a node.
        yield ("0", "Qdevice", "false"), max(0, status.votes.total - sum(member.votes for member in status.members))


def _rings(status: Status, nodes: Sequence[Node]) -> Iterable[Sample]:
    """Yield a sample for each of this node's network links: 1 if the link reaches all other members, else 0.

    "Ring" here means a redundant network, as in ring0_addr.
    """
    for member in status.members:
        for link in _links_of(member) if member.local else ():
            remote_links = [way for other in status.members if not other.local for way in other.links]
            works = all(way.up for way in remote_links if way.number == link.number)
            yield (str(status.ring), str(status.nodeid), str(link.number), link.address), works


def _links_of(member: Member) -> Sequence[NodeLink]:
    """Return the status of each link to `member`. If the transport reports none, assume that link 0 is up."""
    return member.links or (NodeLink(0, member.address, up=True),)


def _ring_errors(status: Status, nodes: Sequence[Node]) -> Iterable[Sample]:
    yield (), sum(not works for _, works in _rings(status, nodes))


# Metrics that ha_cluster_exporter does not have


def _node_labels(node: Member | Node) -> tuple[str, str]:
    return str(node.nodeid), node.name or node.address


def _info(status: Status, nodes: Sequence[Node]) -> Iterable[Sample]:
    yield (str(status.nodeid), status.name, status.cluster_name, status.version), 1


def _members(status: Status, nodes: Sequence[Node]) -> Iterable[Sample]:
    members = {member.nodeid for member in status.members}
    return [(_node_labels(node), node.nodeid in members) for node in nodes]


def _of_links(read: Callable[[NodeLink], float | None]) -> Callable[[Status, Sequence[Node]], Iterable[Sample]]:
    def samples(status: Status, nodes: Sequence[Node]) -> Iterable[Sample]:
        for node in nodes:
            for link in () if node.local else node.links:
                value = read(link)
                if value is not None:
                    yield (*_node_labels(node), str(link.number)), value

    return samples


def _latencies(status: Status, nodes: Sequence[Node]) -> Iterable[Sample]:
    for node in nodes:
        if node.hearing is not None and node.hearing.latency_ms is not None:
            yield _node_labels(node), node.hearing.latency_ms / 1000


def _losses(status: Status, nodes: Sequence[Node]) -> Iterable[Sample]:
    for node in nodes:
        if node.hearing is not None:
            ways = ("from", node.hearing.lost_from_percent), ("to", node.hearing.lost_to_percent)
            yield from (((*_node_labels(node), way), lost / 100) for way, lost in ways if lost is not None)


def _warnings(status: Status, nodes: Sequence[Node]) -> Iterable[Sample]:
    kinds = Counter(warning.kind for warning in status.warnings)
    kinds["refused"] += len(status.refused_by)
    kinds["kept out"] += int(status.kept_out is not None)
    return [((kind,), count) for kind, count in sorted(kinds.items())]


def _configuration_version(status: Status, nodes: Sequence[Node]) -> Iterable[Sample]:
    if status.configuration is not None:
        yield (), status.configuration.version


def _configuration_waiting(status: Status, nodes: Sequence[Node]) -> Iterable[Sample]:
    if status.configuration is not None:
        yield (), len(status.configuration.after_restart)


_NODE: Final = ("node_id", "node")
_LINK: Final = (*_NODE, "link")

FAMILIES: Final = (
    Family(
        "ha_cluster_corosync_quorate",
        (),
        "1 if this node's partition has quorum",
        lambda status, nodes: [((), status.quorate)],
    ),
    Family(
        "ha_cluster_corosync_quorum_votes",
        ("type",),
        "votes by type: expected_votes, highest_expected, total_votes (present), quorum (required)",
        _quorum_votes,
    ),
    Family("ha_cluster_corosync_member_votes", (*_NODE, "local"), "votes of each member", _member_votes),
    Family(
        "ha_cluster_corosync_rings",
        ("ring_id", "node_id", "number", "address"),
        "1 if this node reaches all other members over this link",
        _rings,
    ),
    Family(
        "ha_cluster_corosync_ring_errors",
        (),
        "number of this node's links that do not reach all other members",
        _ring_errors,
    ),
    Family(
        "totemd_info",
        (*_NODE, "cluster", "version"),
        "always 1; the labels identify the node, cluster and version",
        _info,
    ),
    Family("totemd_member", _NODE, "1 if the node is a member of this node's ring, for each known node", _members),
    Family("totemd_latency_seconds", _NODE, "round-trip time to another member", _latencies),
    Family(
        "totemd_loss_ratio",
        (*_NODE, "direction"),
        "packet loss between this node and another member, by direction, 0 to 1",
        _losses,
    ),
    Family("totemd_link_up", _LINK, "1 if the other node is reachable over this link", _of_links(lambda link: link.up)),
    Family(
        "totemd_link_latency_seconds",
        _LINK,
        "round-trip time to another node over this link",
        _of_links(lambda link: None if link.latency_ms is None else link.latency_ms / 1000),
    ),
    Family(
        "totemd_link_loss_ratio",
        _LINK,
        "fraction of roughly the last 100 pings on this link that were not answered",
        _of_links(lambda link: None if link.loss_percent is None else link.loss_percent / 100),
    ),
    Family(
        "totemd_warnings",
        ("kind",),
        "number of warnings in `totemctl status`, by the label `kind`. Each node that refuses to admit this node "
        "counts as one `refused` warning. This node's own decision to stay out of the ring counts as one "
        "`kept out` warning",
        _warnings,
    ),
    Family(
        "totemd_configuration_version",
        (),
        "version of the active corosync.conf; nodes that report different versions have different configurations",
        _configuration_version,
    ),
    Family(
        "totemd_configuration_waiting",
        (),
        "number of changed settings in corosync.conf that take effect only after a restart of the daemon",
        _configuration_waiting,
    ),
)
