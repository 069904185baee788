"""Defines all metrics of a node. They feed the client requests `stats` and `metrics`, and the cmap statistics map
(cmap_keys(7)).
"""

from collections.abc import Callable, Mapping
from enum import Enum
from math import inf
from operator import attrgetter
from typing import Any, Final, Protocol

from totemd.config.model import CmapType
from totemd.groups.layer import Groups
from totemd.node.context import NodeContext
from totemd.node.links.envelope import Envelope
from totemd.node.links.gate import Gate
from totemd.node.paths.prober import PathProber
from totemd.node.reporting import detector_report
from totemd.record import record
from totemd.sync.engine import SyncEngine
from totemd.totem.membership.state import State
from totemd.totem.ring import Ring

FIREWALL_GATHERS: Final = 3
"""Set the statistic firewall_enabled_or_nic_failure after more than this many failures in a row to form a ring."""

type Value = int | float | str | Mapping[str, int] | None


class MetricInputs(Protocol):
    """Read-only access to the protocol layers (ring, groups and so on) whose counters are exported as metrics."""

    @property
    def context(self) -> NodeContext: ...

    @property
    def envelope(self) -> Envelope: ...

    @property
    def gate(self) -> Gate: ...

    @property
    def ring(self) -> Ring: ...

    @property
    def groups(self) -> Groups: ...

    @property
    def paths(self) -> PathProber: ...

    @property
    def sync(self) -> SyncEngine: ...

    @property
    def client_count(self) -> int: ...

    @property
    def machine_statistics(self) -> Callable[[], Mapping[str, object]]: ...


class MetricKind(Enum):
    """Whether a metric is a counter, a gauge or a named state."""

    COUNTER = "counter"
    """A metric that starts at 0 when the daemon starts and only increases."""
    GAUGE = "gauge"
    STATE = "state"
    """A metric whose value is the name of a state, such as "operational"."""


@record
class Metric:
    """The definition of one metric in `totemctl stats`: its name, type and help text, and how to read its value."""

    name: str
    """The metric's name as `totemctl stats` reports it, in the form section.name, such as ring.mcast_tx."""
    kind: MetricKind
    help: str
    read: Callable[[MetricInputs], Value]
    unit: str = ""
    """The unit of measurement; empty for plain counts."""
    by: str = ""
    """The name of the label by which the metric is broken down, such as "reason"; empty if it has a single value. A
    labelled metric is read as {label value: count}.
    """
    key: str = ""
    """The metric's key in the cmap statistics map; empty if it has none. A metric with several labelled values appears
    there as their sum."""
    key_type: CmapType = CmapType.U64


_COUNTER: Final = MetricKind.COUNTER
_GAUGE: Final = MetricKind.GAUGE
_STATE: Final = MetricKind.STATE


def _ring(name: str, text: str, *, mapped: bool = True) -> Metric:
    """Define a metric for the Totem counter `name`. If `mapped`, also publish it as the cmap key stats.srp.<name>."""
    key = f"stats.srp.{name}" if mapped else ""
    return Metric(f"ring.{name}", _COUNTER, text, attrgetter(f"ring.stats.{name}"), key=key)


def _groups(name: str, text: str) -> Metric:
    return Metric(f"groups.{name}", _COUNTER, text, attrgetter(f"groups.stats.{name}"))


def _sync(name: str, text: str) -> Metric:
    return Metric(f"sync.{name}", _COUNTER, text, attrgetter(f"sync.stats.{name}"))


def _token_age_ms(node: MetricInputs) -> int:
    core = node.ring.core
    if core.ordering.token_deadline == inf or core.membership.state is State.GATHER:  # no token is circulating
        return 0
    return max(int((node.context.now - core.ordering.token_seen_at) * 1000), 0)


def _seems_cut_off(node: MetricInputs) -> int:
    return int(node.ring.stats.continuous_gather > FIREWALL_GATHERS)


def _quarantined_nodes(node: MetricInputs) -> int:
    return len(detector_report.quarantined(node.ring.core, node.context.now))


def _nodes_without_multicast(node: MetricInputs) -> int:
    return len(node.paths.fallback.nodes)


def _avoided_paths(node: MetricInputs) -> int:
    return len(node.ring.core.sequencing.detours)


def _uptime_s(node: MetricInputs) -> float:
    return round(node.context.now - node.context.started_at, 3)


def _sealing(node: MetricInputs) -> Mapping[str, int] | None:
    return node.envelope.statistics()


def _errors(node: MetricInputs, name: str) -> Mapping[str, int]:
    shell: Mapping[str, Any] = node.machine_statistics()
    found: Mapping[str, int] = shell.get(name, {})
    return found


def _stalls(node: MetricInputs, name: str) -> int | float:
    shell: Mapping[str, Any] = node.machine_statistics()
    found: int | float = shell.get("stalls", {}).get(name, 0)
    return found


METRICS: Final = (
    _ring("orf_token_tx", "tokens forwarded"),
    _ring("orf_token_rx", "tokens received"),
    _ring("memb_merge_detect_tx", "merge detect packets sent"),
    _ring("memb_merge_detect_rx", "merge detect packets received"),
    _ring("memb_join_tx", "join messages sent"),
    _ring("memb_join_rx", "join and leave messages received, including this node's own"),
    _ring("mcast_tx", "message packets multicast"),
    _ring("mcast_retx", "message packets retransmitted"),
    _ring("mcast_rx", "message packets received"),
    _ring("memb_commit_token_tx", "commit tokens forwarded"),
    _ring("memb_commit_token_rx", "commit tokens received"),
    _ring("token_hold_cancel_tx", "token hold cancel packets sent"),
    _ring("token_hold_cancel_rx", "token hold cancel packets received"),
    _ring("operational_entered", "rings installed"),
    _ring("operational_token_lost", "tokens lost in the operational state"),
    _ring("gather_entered", "times the gather state was entered or restarted"),
    _ring("gather_token_lost", "times consensus was reached but no commit token arrived"),
    _ring("commit_entered", "times the commit state was entered"),
    _ring("commit_token_lost", "tokens lost in the commit state"),
    _ring("recovery_entered", "times the recovery state was entered"),
    _ring("recovery_token_lost", "tokens lost in the recovery state"),
    _ring("consensus_timeouts", "consensus timeouts after which nodes were declared failed"),
    Metric(
        "ring.continuous_gather", _GAUGE, "gather rounds since the last ring was installed",
        attrgetter("ring.stats.continuous_gather"), key="stats.srp.continuous_gather", key_type=CmapType.U32,
    ),
    _ring("retransmits_requested", "packets requested for retransmission", mapped=False),
    _ring("duplicate_tokens", "duplicate tokens received", mapped=False),
    _ring("implausible_tokens", "tokens dropped because their contents were implausible", mapped=False),
    _ring("token_ask_tx", "packets submitted to the sequencer, including repetitions", mapped=False),
    _ring("token_ask_rx", "submitted packets received", mapped=False),
    _ring("token_loan_tx", "times this node appointed a sequencer, or left ordering to the token", mapped=False),
    _ring("token_loan_rx", "times this node became the sequencer", mapped=False),
    _ring("token_return_rx", "times ordering went back from a sequencer to the token", mapped=False),
    _ring("direct_mcast_tx", "message packets that this node ordered as the sequencer", mapped=False),
    _ring("submissions_refused", "times this node submitted packets again because others overtook them", mapped=False),
    _ring(
        "sequencer_timeouts",
        "times this node asked for ordering by the token because the sequencer or a member did not answer",
        mapped=False,
    ),
    _ring("alive_tx", "heartbeats sent to diagnose a stalled ring or to test an excluded node", mapped=False),
    _ring("laps", "token rotations that this node began as the ring's representative", mapped=False),
    Metric(
        "ring.gather_cause", _COUNTER, "gather rounds, by cause",
        attrgetter("ring.stats.gather_causes"), by="cause",
    ),
    Metric(
        "ring.time_since_token_last_received", _GAUGE,
        "time since the token was last seen; reported as 0 when no token is expected, as while a ring forms",
        _token_age_ms, unit="ms", key="stats.srp.time_since_token_last_received",
    ),
    Metric(
        "ring.firewall_enabled_or_nic_failure", _GAUGE, "1 when repeated gather rounds fail to form a ring",
        _seems_cut_off, key="stats.srp.firewall_enabled_or_nic_failure", key_type=CmapType.U8,
    ),
    Metric("ring.quarantined_nodes", _GAUGE, "nodes kept out of the ring for network faults", _quarantined_nodes),
    Metric(
        "ring.nodes_without_multicast", _GAUGE, "nodes to or from which unicast replaces broken multicast",
        _nodes_without_multicast,
    ),
    Metric("ring.avoided_paths", _GAUGE, "members that do not answer this node's unicasts", _avoided_paths),
    Metric("ring.state", _STATE, "current Totem state, such as operational or gather", attrgetter("ring.state.value")),
    Metric(
        "ring.send_queue_free", _GAUGE, "free space in the send queue, in packets",
        attrgetter("ring.send_queue_free"), key="stats.pg.msg_queue_avail", key_type=CmapType.U32,
    ),
    _groups("messages_sent", "messages sent"),
    _groups("messages_refused", "messages rejected because the send queue was full"),
    _groups("messages_held", "messages deferred until service synchronization completed"),
    _groups("packets_sent", "message packets that this node queued for sending on the ring"),
    _groups("packets_refused", "outgoing packets rejected because this node had left the ring"),
    _groups("messages_delivered", "messages delivered"),
    _groups("packets_delivered", "message packets that the ring delivered to this node"),
    Metric(
        "groups.unfinished_bytes", _GAUGE, "memory used by partly received messages",
        attrgetter("groups.reassembly.unfinished_bytes"), unit="bytes",
    ),
    Metric(
        "groups.dropped", _COUNTER, "invalid packets and messages dropped during reassembly or dispatch",
        attrgetter("groups.dropped"), by="reason",
    ),
    Metric("sync.phase", _STATE, "phase of synchronization", attrgetter("sync.phase")),
    _sync("started", "service synchronizations started"),
    _sync("completed", "service synchronizations completed"),
    _sync("aborted", "service synchronizations aborted by another membership change"),
    _sync("strays", "synchronization messages from other rings, from non-members, or out of sequence"),
    _sync("malformed", "malformed synchronization messages"),
    Metric(
        "dropped", _COUNTER, "datagrams received and dropped",
        attrgetter("gate.dropped"), by="reason", key="stats.srp.rx_msg_dropped",
    ),
    Metric(
        "sealing", _COUNTER, "encryption events: datagrams decrypted, datagrams dropped and nodes refused",
        _sealing, by="kind",
    ),
    Metric(
        "send_errors", _COUNTER, "errors when sending datagrams",
        lambda node: _errors(node, "send_errors"), by="error",
    ),
    Metric(
        "receive_errors", _COUNTER, "errors when receiving datagrams",
        lambda node: _errors(node, "receive_errors"), by="error",
    ),
    Metric(
        "stalls.count", _COUNTER, "event loop stalls long enough for other nodes to retransmit the token",
        lambda node: _stalls(node, "count"),
    ),
    Metric(
        "stalls.longest_ms", _GAUGE, "longest event loop stall", lambda node: _stalls(node, "longest_ms"), unit="ms",
    ),
    Metric("clients.connected", _GAUGE, "clients of totemd's own (non-libqb) socket", attrgetter("client_count")),
    Metric("uptime_s", _GAUGE, "time since the daemon started", _uptime_s, unit="s"),
)  # fmt: skip


def stats(node: MetricInputs) -> dict[str, object]:
    """Return the values of all metrics, grouped by section, for the client request `stats`."""
    found: dict[str, object] = {}
    for metric in METRICS:
        section, _, name = metric.name.partition(".")
        value = metric.read(node)
        if not name:
            found[section] = dict(value) if isinstance(value, Mapping) else value
            continue
        values = found.setdefault(section, {})
        assert isinstance(values, dict)
        if isinstance(value, Mapping):
            values.update({f"{name}.{which}": count for which, count in value.items()})
        else:
            values[name] = value
    return found


def described(node: MetricInputs) -> list[dict[str, object]]:
    """Return each metric's value and description, for the client request `metrics`."""
    return [{**description(metric), "value": metric.read(node)} for metric in METRICS]


def description(metric: Metric) -> dict[str, object]:
    """Return a metric's metadata for clients."""
    return {
        "name": metric.name,
        "kind": metric.kind.value,
        "help": metric.help,
        "unit": metric.unit,
        "by": metric.by,
    }


def flight_record(ring: Ring, clock_ahead_s: float) -> list[dict[str, object]]:
    """Return per-second statistics of the token's arrivals at this node over the last few minutes, oldest first.

    `clock_ahead_s` is the offset that converts the ring's clock to Unix time.
    """
    return [
        {
            "time": round(at + clock_ahead_s, 3),
            "visits": visits,
            "longest_ms": longest / 10,
            "sent": sent,
            "received": received,
            "missed": missed,
        }
        for at, visits, longest, sent, received, missed in ring.core.recorder.seconds
    ]
