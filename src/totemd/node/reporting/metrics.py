"""The table of a node's metrics, from which `stats`, `metrics` and the statistics map (cmap_keys(7)) are built."""

from collections.abc import Callable, Mapping
from enum import Enum
from math import inf
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from totemd.config.model import CmapType
from totemd.node.reporting import detector_report
from totemd.record import record
from totemd.totem.core import State

if TYPE_CHECKING:
    from totemd.node.node import Node

FIREWALL_GATHERS: Final = 3
"""More consecutive failed gather rounds than this suggest a firewall or a dead interface."""

Value: TypeAlias = int | float | str | Mapping[str, int] | None


class MetricKind(Enum):
    """The type of a metric."""

    COUNTER = "counter"
    """Starts at 0 when the daemon starts and only increases."""
    GAUGE = "gauge"
    STATE = "state"
    """A string value."""


@record
class Metric:
    """The definition of one metric."""

    name: str
    """The name in `stats`, in the form section.name."""
    kind: MetricKind
    help: str
    read: "Callable[[Node], Value]"
    unit: str = ""
    """The unit of measurement; empty for plain counts."""
    by: str = ""
    """The label name if the metric has several values, which are then a mapping."""
    key: str = ""
    """The key in the statistics map. Labelled values are summed there."""
    key_type: CmapType = CmapType.U64


_COUNTER: Final = MetricKind.COUNTER
_GAUGE: Final = MetricKind.GAUGE
_STATE: Final = MetricKind.STATE


def _ring(name: str, text: str, *, mapped: bool = True) -> Metric:
    """Define a metric for a `RingStats` counter. `mapped` means that corosync has it too, under stats.srp."""
    key = f"stats.srp.{name}" if mapped else ""
    return Metric(f"ring.{name}", _COUNTER, text, attrgetter(f"ring.stats.{name}"), key=key)


def _groups(name: str, text: str) -> Metric:
    return Metric(f"groups.{name}", _COUNTER, text, attrgetter(f"groups.stats.{name}"))


def _sync(name: str, text: str) -> Metric:
    return Metric(f"sync.{name}", _COUNTER, text, attrgetter(f"sync.stats.{name}"))


def _token_age_ms(node: "Node") -> int:
    core = node.ring.core
    if core.ordering.token_deadline == inf or core.membership.state is State.GATHER:  # no token is circulating
        return 0
    return max(int((node.now - core.ordering.token_seen_at) * 1000), 0)


def _seems_cut_off(node: "Node") -> int:
    return int(node.ring.stats.continuous_gather > FIREWALL_GATHERS)


def _quarantined_nodes(node: "Node") -> int:
    return len(detector_report.quarantined(node.ring.core, node.now))


def _uptime_s(node: "Node") -> float:
    return round(node.now - node.started_at, 3)


def _sealing(node: "Node") -> Mapping[str, int] | None:
    return node.envelope.statistics()


def _errors(node: "Node", name: str) -> Mapping[str, int]:
    shell: Mapping[str, Any] = node.machine_statistics()
    found: Mapping[str, int] = shell.get(name, {})
    return found


def _stalls(node: "Node", name: str) -> int | float:
    shell: Mapping[str, Any] = node.machine_statistics()
    found: int | float = shell.get("stalls", {}).get(name, 0)
    return found


METRICS: Final = (
    _ring("orf_token_tx", "tokens passed on"),
    _ring("orf_token_rx", "tokens received"),
    _ring("memb_merge_detect_tx", "packets sent to show this ring to others"),
    _ring("memb_merge_detect_rx", "packets that show a ring, received"),
    _ring("memb_join_tx", "joins sent"),
    _ring("memb_join_rx", "joins and leaves received, this node's own too"),
    _ring("mcast_tx", "packets of messages multicast"),
    _ring("mcast_retx", "packets of messages multicast again, for who lacked them"),
    _ring("mcast_rx", "packets of messages received"),
    _ring("memb_commit_token_tx", "tokens of proposed rings passed on"),
    _ring("memb_commit_token_rx", "tokens of proposed rings received"),
    _ring("token_hold_cancel_tx", "packets sent to have the resting token rotate"),
    _ring("token_hold_cancel_rx", "packets received that have it rotate"),
    _ring("operational_entered", "rings installed"),
    _ring("operational_token_lost", "tokens lost in a ring that worked"),
    _ring("gather_entered", "searches for members begun, or begun again"),
    _ring("gather_token_lost", "rings that all agreed on and nobody proposed"),
    _ring("commit_entered", "rings proposed that this node agreed to"),
    _ring("commit_token_lost", "tokens lost while a ring was proposed"),
    _ring("recovery_entered", "rings for which old messages were exchanged"),
    _ring("recovery_token_lost", "tokens lost meanwhile"),
    _ring("consensus_timeouts", "searches in which nodes were given up because they did not agree in time"),
    Metric(
        "ring.continuous_gather", _GAUGE, "searches for members begun since the last ring",
        attrgetter("ring.stats.continuous_gather"), key="stats.srp.continuous_gather", key_type=CmapType.U32,
    ),
    _ring("retransmits_requested", "packets asked for because they did not arrive", mapped=False),
    _ring("duplicate_tokens", "tokens that had been here before", mapped=False),
    _ring("implausible_tokens", "tokens dropped because nobody could mean what they say", mapped=False),
    _ring("token_ask_tx", "packets sent to ask for the resting token", mapped=False),
    _ring("token_ask_rx", "packets received that ask for it", mapped=False),
    _ring("token_loan_tx", "tokens lent, handed over or given back", mapped=False),
    _ring("token_loan_rx", "tokens received so", mapped=False),
    _ring("token_return_rx", "tokens given back to this node", mapped=False),
    _ring("direct_mcast_tx", "packets of messages multicast without a visit of the rotating token", mapped=False),
    _ring("alive_tx", "heartbeats sent: the ring made no progress, or a node was on probation", mapped=False),
    _ring("laps", "rotations that this node began as the ring's representative", mapped=False),
    Metric(
        "ring.gather_cause", _COUNTER, "searches for members begun, by what began them",
        attrgetter("ring.stats.gather_causes"), by="cause",
    ),
    Metric(
        "ring.time_since_token_last_received", _GAUGE, "time since the token was here; 0 while there is none",
        _token_age_ms, unit="ms", key="stats.srp.time_since_token_last_received",
    ),
    Metric(
        "ring.firewall_enabled_or_nic_failure", _GAUGE, "1 when searches for members are in vain",
        _seems_cut_off, key="stats.srp.firewall_enabled_or_nic_failure", key_type=CmapType.U8,
    ),
    Metric("ring.quarantined_nodes", _GAUGE, "nodes that this ring keeps in quarantine", _quarantined_nodes),
    Metric("ring.state", _STATE, "state of the membership protocol", attrgetter("ring.state.value")),
    Metric(
        "ring.send_queue_free", _GAUGE, "packets that the send queue still takes",
        attrgetter("ring.send_queue_free"), key="stats.pg.msg_queue_avail", key_type=CmapType.U32,
    ),
    _groups("messages_sent", "messages sent"),
    _groups("messages_refused", "messages refused for want of room in the send queue"),
    _groups("messages_held", "messages kept back until synchronization completed"),
    _groups("packets_sent", "packets given to the ring"),
    _groups("packets_refused", "packets that the ring did not take any more, because it has left"),
    _groups("messages_delivered", "messages delivered"),
    _groups("packets_delivered", "packets delivered by the ring"),
    Metric(
        "groups.unfinished_bytes", _GAUGE, "memory that messages take whose end has not come",
        attrgetter("groups.reassembly.unfinished_bytes"), unit="bytes",
    ),
    Metric(
        "groups.dropped", _COUNTER, "packets and messages dropped behind the ring",
        attrgetter("groups.dropped"), by="reason",
    ),
    Metric("sync.phase", _STATE, "phase of synchronization", attrgetter("sync.phase")),
    _sync("started", "synchronizations begun"),
    _sync("completed", "synchronizations completed"),
    _sync("aborted", "synchronizations ended by another membership change"),
    _sync("strays", "messages of other rings, of nodes that are no members, or out of place"),
    _sync("malformed", "messages of synchronization that nobody understands"),
    Metric(
        "dropped", _COUNTER, "datagrams that were read and did not count",
        attrgetter("gate.dropped"), by="reason", key="stats.srp.rx_msg_dropped",
    ),
    Metric(
        "sealing", _COUNTER, "datagrams opened and dropped by a sealed ring's seal, and nodes refused",
        _sealing, by="kind",
    ),
    Metric(
        "send_errors", _COUNTER, "datagrams that the machine would not send",
        lambda node: _errors(node, "send_errors"), by="error",
    ),
    Metric(
        "receive_errors", _COUNTER, "datagrams that the machine would not give",
        lambda node: _errors(node, "receive_errors"), by="error",
    ),
    Metric(
        "stalls.count", _COUNTER, "times the daemon's loop stood still for so long that others send the token again",
        lambda node: _stalls(node, "count"),
    ),
    Metric(
        "stalls.longest_ms", _GAUGE, "the longest such time", lambda node: _stalls(node, "longest_ms"), unit="ms",
    ),
    Metric("clients.connected", _GAUGE, "clients of the native socket", attrgetter("client_count")),
    Metric("uptime_s", _GAUGE, "time since the start", _uptime_s, unit="s"),
)  # fmt: skip


def stats(node: "Node") -> dict[str, object]:
    """Return the reply to `stats`: all metrics, grouped by section."""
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


def described(node: "Node") -> list[dict[str, object]]:
    """Return the reply to `metrics`: each metric's value with its description."""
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


def flight_record(node: "Node") -> list[dict[str, object]]:
    """Return the reply to `flight_record`: token visits in the last few minutes, oldest first."""
    ahead_s = node.clock_ahead_s()
    return [
        {
            "time": round(at + ahead_s, 3),
            "visits": visits,
            "longest_ms": longest / 10,
            "sent": sent,
            "received": received,
            "missed": missed,
        }
        for at, visits, longest, sent, received, missed in node.ring.core.recorder.seconds
    ]
