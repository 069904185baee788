"""Definitions of the metrics, and their computation from raw measurements."""

import math
import statistics
from array import array
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

type Figures = dict[str, float]
"""The metrics of one round, keyed by the names in KINDS. Metrics that cannot be computed are omitted."""


@dataclass(frozen=True)
class Kind:
    """A metric's title, unit and preferred direction."""

    title: str
    unit: str
    lower_is_better: bool = True


KINDS: Final[Mapping[str, Kind]] = {
    "own_p50": Kind("p50 at the sender", "us"),
    "own_p99": Kind("p99 at the sender", "us"),
    "own_p999": Kind("p99.9 at the sender", "us"),
    "far_p50": Kind("p50 at the farthest", "us"),
    "far_p99": Kind("p99 at the farthest", "us"),
    "far_p999": Kind("p99.9 at the farthest", "us"),
    "far_max": Kind("longest at the farthest", "us"),
    "worst_p50": Kind("p50 at the worst node", "us"),
    "worst_p99": Kind("p99 at the worst node", "us"),
    "hops_p99": Kind("p99 at the worst node, in one-way delays", ""),
    "ring_age": Kind("age of the ring at the start", "s"),
    "send_lag": Kind("mean delay before the client sends", "us"),
    "samples": Kind("messages measured", "", lower_is_better=False),
    "datagrams": Kind("datagrams sent per message, all nodes", ""),
    "wakeups": Kind("daemon wake-ups per message, all nodes", ""),
    "switch_frames": Kind("frames through the switch, per receiver", ""),
    "switch_lost": Kind("frames lost on purpose", ""),
    "switch_dropped": Kind("frames that the switch failed to forward", ""),
    "switch_late_p50": Kind("p50 of the switch's lateness", "us"),
    "switch_late_p99": Kind("p99 of the switch's lateness", "us"),
    "switch_late_max": Kind("longest lateness of the switch", "us"),
    "switch_cpu": Kind("processor use of the switch", "%"),
    "rate": Kind("messages", "1/s", lower_is_better=False),
    "throughput": Kind("throughput", "MB/s", lower_is_better=False),
    "cpu_per_message": Kind("processor time per delivered message", "us"),
    "idle_cpu": Kind("processor", "%"),
    "rss": Kind("resident memory", "MiB"),
    "pss": Kind("proportional memory", "MiB"),
    "peak": Kind("peak of resident memory", "MiB"),
    "packets": Kind("packets that a node sends", "1/s"),
    "timeout": Kind("failure timeout", "s"),
    "detected": Kind("until all others are in a ring, p50", "s"),
    "stood": Kind("messages stood still", "s"),
    "evicted": Kind("failures that threw out a healthy node", ""),
    "for_nothing": Kind("rings with the same members again", ""),
    "disturbances": Kind("disturbances of healthy nodes", "", lower_is_better=False),
    "cost_a_member": Kind("of them that threw out a node", ""),
    "cost_quorum": Kind("of them that cost a node quorum", ""),
    "working": Kind("time in which most nodes had a working ring", "%", lower_is_better=False),
    "rings": Kind("rings while the link was cut", ""),
    "healed": Kind("until all are in one ring after it", "s"),
    "ended": Kind("daemons that ended by it", ""),
    "transfer": Kind("until all nodes have the burst", "s"),
    "wire_ratio": Kind("bytes per byte of payload", ""),
    "port_use": Kind("use of the slowest port", "%", lower_is_better=False),
    "bystander": Kind("longest wait of a bystander's small message", "s"),
    "upsets": Kind("changes of ring or quorum", ""),
    "quota": Kind("largest CPU quota", "%"),
    "write_p50": Kind("p50 of a write", "ms"),
    "write_p99": Kind("p99 of a write", "ms"),
    "writes": Kind("writes", "1/s", lower_is_better=False),
    "read_p50": Kind("p50 of a read", "ms"),
    "read_p99": Kind("p99 of a read", "ms"),
    "reads": Kind("reads", "1/s", lower_is_better=False),
    "slowed": Kind("p99 at the farthest, to that without files", ""),
    "duration": Kind("until all agree", "s"),
    "from_start": Kind("from the first process's start", "s"),
    "from_first_packet": Kind("from the first daemon's first packet", "s"),
    "from_last_packet": Kind("from the last daemon's first packet", "s"),
    "start_cpu": Kind("processor time of a daemon", "s"),
}

SHARES: Final = {"p50": 0.5, "p99": 0.99, "p999": 0.999}
SAMPLES_BEYOND: Final = 1
"""A percentile is reported only if at least this many samples lie above it."""
P99_SAMPLES: Final = 2000
"""Minimum messages for a p99 of mixed traffic."""


def percentile[Number: (int, float)](ascending: Sequence[Number], share: float) -> Number | None:
    """Return the nearest-rank percentile, or None if there are too few samples."""
    rank = math.ceil(share * len(ascending))
    if rank < 1 or len(ascending) - rank < SAMPLES_BEYOND:
        return None
    return ascending[rank - 1]


def latency_figures(records: Sequence[array[int]], nodes_of_senders: Sequence[int]) -> Figures:
    """Compute one round's latencies from all nodes' records (load.h's format, in delivery order).

    `nodes_of_senders` maps each sender to the index of its node's records. Raises ValueError if the nodes recorded
    different messages.
    """
    first = records[0]
    senders, sent = first[0::3], first[1::3]
    if any(other[0::3] != senders or other[1::3] != sent for other in records[1:]):
        raise ValueError("the nodes do not have the same messages in the same order")
    delivered = [record[2::3] for record in records]
    own = sorted(delivered[nodes_of_senders[s]][i] - sent[i] for i, s in enumerate(senders))
    far = sorted(max(times) - at for at, times in zip(sent, zip(*delivered, strict=True), strict=True))
    found: Figures = {"far_max": far[-1] / 1000} if far else {}
    for prefix, latencies in (("own", own), ("far", far)):
        for name, share in SHARES.items():
            value = percentile(latencies, share)
            if value is not None:
                found[f"{prefix}_{name}"] = value / 1000
    return found


def worst_node_figures(records: Sequence[array[int]]) -> Figures:
    """Compute each node's p50 and p99 and return the highest. Raises ValueError like `latency_figures`."""
    samples = len(records[0]) // 3
    found = latency_figures(records, range(len(records))) | {"samples": float(samples)}
    nodes = [sorted(end - due for due, end in zip(one[1::3], one[2::3], strict=True)) for one in records]
    for name in ("p50", "p99"):
        if values := [value for node in nodes if (value := percentile(node, SHARES[name])) is not None]:
            found[f"worst_{name}"] = max(values) / 1000
    return {
        name: value
        for name, value in found.items()
        if not name.endswith("p999") and (samples >= P99_SAMPLES or not name.endswith("p99"))
    }


@dataclass(frozen=True)
class ClientReport:
    """A load generator's final report; see load.h."""

    delivered: int
    first_sent: int
    last_delivered: int
    cpu: int
    order: int
    wakeups: int = 0
    datagrams: int = 0
    lag: int = 0


def parse_client(text: str) -> ClientReport:
    """Read a client's last line. Raises ValueError if it is something else."""
    lines = text.strip().splitlines()
    pairs = dict(word.split("=", 1) for word in (lines[-1] if lines else "").split())
    # load_python.py does not count these.
    pairs = {"wakeups": "0", "datagrams": "0", "lag": "0"} | pairs
    try:
        return ClientReport(*(int(pairs[name]) for name in ClientReport.__dataclass_fields__))
    except KeyError:
        raise ValueError(f"no report: {text[-200:]!r}") from None


def load_figures(reports: Sequence[ClientReport], size_bytes: int) -> Figures:
    """Compute one round's rates at the slowest node, and the daemon CPU time per message and node.

    Raises ValueError when the nodes differ in what they delivered.
    """
    first = reports[0]
    if any((r.delivered, r.order) != (first.delivered, first.order) for r in reports):
        raise ValueError("the nodes do not have the same messages in the same order")
    if not first.delivered:
        raise ValueError("nothing was delivered")
    elapsed_s = (max(r.last_delivered for r in reports) - min(r.first_sent for r in reports)) / 1e9
    rate = first.delivered / elapsed_s
    cpu_ns = sum(r.cpu for r in reports) / len(reports)
    return {
        "rate": rate,
        "throughput": rate * size_bytes / 1e6,
        "cpu_per_message": cpu_ns / first.delivered / 1000,
    }


def cost_figures(reports: Sequence[ClientReport]) -> Figures:
    """Compute the datagrams and daemon wake-ups that one message causes in the whole cluster."""
    messages = reports[0].delivered
    return {
        "datagrams": sum(report.datagrams for report in reports) / messages,
        "wakeups": sum(report.wakeups for report in reports) / messages,
    }


def medians(rounds: Sequence[Figures]) -> Figures:
    """Each figure's median over the rounds that have it."""
    return {name: statistics.median(found) for name in KINDS if (found := [one[name] for one in rounds if name in one])}


@dataclass(frozen=True)
class Overall:
    """A metric that aggregates all rounds by something other than the median."""

    of: str
    """The per-round metric to aggregate."""
    kind: Kind
    make: Callable[[Sequence[float]], float | None]


OVER_ALL: Final[Mapping[str, Overall]] = {
    "failures": Overall("detected", Kind("failures measured", ""), len),
    "detected_p99": Overall(
        "detected", Kind("until all others are in a ring, p99", "s"), lambda values: percentile(sorted(values), 0.99)
    ),
    "detected_max": Overall("detected", Kind("until all others are in a ring, longest", "s"), max),
    "stood_max": Overall("stood", Kind("longest time that messages stood still", "s"), max),
    "waited_max": Overall("far_max", KINDS["far_max"], max),
    "evictions": Overall("evicted", KINDS["evicted"], sum),
    "rings_for_nothing": Overall("for_nothing", KINDS["for_nothing"], sum),
    "all_disturbances": Overall("disturbances", KINDS["disturbances"], sum),
    "all_cost_a_member": Overall("cost_a_member", KINDS["cost_a_member"], sum),
    "all_cost_quorum": Overall("cost_quorum", KINDS["cost_quorum"], sum),
    "all_ended": Overall("ended", KINDS["ended"], sum),
}


def kind_of(figure: str) -> Kind:
    """Return a metric's title and unit."""
    return OVER_ALL[figure].kind if figure in OVER_ALL else KINDS[figure]


def ratio(ours: float, theirs: float) -> float | None:
    """Return ours / theirs, or None if the baseline is zero."""
    return ours / theirs if theirs else None
