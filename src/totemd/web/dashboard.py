"""Prepares the content of the dashboard: problem cards, the quorum margin and the rows of the node table."""

from collections.abc import Collection, Mapping, Sequence

from totemd.client.records import HistoryEvent, Node, Status
from totemd.diagnosis.doctor.checks import may_fail
from totemd.diagnosis.explanation import grouped
from totemd.diagnosis.finding import Finding
from totemd.diagnosis.health.model import StoreStatus
from totemd.diagnosis.health.registry import headlines
from totemd.diagnosis.names import names_of
from totemd.diagnosis.witness import spare_votes
from totemd.ha.forecast.voters import Voters
from totemd.presentation import render
from totemd.presentation.findings import Explanation, explanations
from totemd.presentation.status import LOSS_PERCENT, figures
from totemd.presentation.times import ago
from totemd.record import record
from totemd.web.gauges import Gauge
from totemd.web.source import ClusterSnapshot


@record
class Card:
    """A problem with its consequences. Its severity is "critical", "warning", "unknown" or "healed"."""

    severity: str
    check: str
    problem: Explanation
    consequences: tuple[Explanation, ...] = ()


@record
class NodeRow:
    """A node's row in the node table. A value that is not known is an empty string."""

    node: Node
    state: str
    uptime: str
    replica: str
    latency: str
    loss: str
    is_lossy: bool


def problem_cards(seen: ClusterSnapshot, service: str = "") -> list[Card]:
    """Return a card per problem, in the order of `totemctl why`. With `service`, omit those of other services."""
    findings: Sequence[Finding] = seen.found
    if service:
        findings = headlines([result for result in seen.results if result.service in ("", service)])
    cards, told = [], explanations(grouped(findings), names_of(seen.nodes))
    for place, problem in enumerate(told):
        if problem.check and problem.caused_by is None:
            consequences = tuple(each for each in told if each.caused_by == place)
            severity = "healed" if problem.healed else problem.severity
            cards.append(Card(severity, problem.check, problem, consequences))
    return cards


def quorum_margin(status: Status, voters: Voters | None = None) -> int | None:
    """Return how many nodes may fail before quorum is lost; None without quorum or a quorum provider."""
    if status.provider is None or not status.quorate:
        return None
    # This node's status alone does not show whether the other one could get the witness's vote.
    if voters is not None and not all(voters.quorum_without([member.nodeid]).kept for member in status.members):
        return 0
    return may_fail((member.votes for member in status.members), spare_votes(status))


def node_row(node: Node, seen: ClusterSnapshot, starts: Mapping[int, HistoryEvent]) -> NodeRow:
    """Return a node's row in the dashboard's node table.

    `starts` maps each node id to the event of its daemon's latest start, from which the uptime is calculated.
    """
    latency_ms, loss_percent, _ = figures(node)
    uptime_s = seen.status.uptime_s if node.local else None
    if uptime_s is None and node.state == "member" and node.nodeid in starts:
        uptime_s = max(0.0, seen.time - starts[node.nodeid].time)
    is_quarantined = any(case.nodeid == node.nodeid for case in seen.status.quarantined)
    return NodeRow(
        node=node,
        state="quarantined" if is_quarantined else render.state_text(node.state),
        uptime="" if uptime_s is None else ago(uptime_s),
        replica=_replica_state(node, seen.store),
        latency="" if latency_ms is None else render.latency_text(latency_ms),
        loss="" if loss_percent is None else render.loss_text(loss_percent),
        is_lossy=(loss_percent or 0.0) >= LOSS_PERCENT,
    )


def by_urgency(
    rows: Sequence[NodeRow], drained: Collection[int], gauges: Mapping[int, Sequence[Gauge]]
) -> list[NodeRow]:
    """Return the rows of the absent nodes, then those of the drained or overloaded ones, then the rest."""

    def rank(row: NodeRow) -> int:
        if row.node.state != "member":
            return 0
        is_overloaded = any(gauge.is_high for gauge in gauges.get(row.node.nodeid, ()))
        return 1 if is_overloaded or row.node.nodeid in drained else 2

    return sorted(rows, key=rank)


def _replica_state(node: Node, store: StoreStatus | None) -> str:
    if store is None:
        return ""
    replicas = [replica for replica in store.copies if replica.nodeid == node.nodeid]
    if any(replica.damaged for replica in replicas):
        return "damaged"
    for report in store.reports:
        if report.nodeid == node.nodeid and (report.is_unresponsive or report.disk_error or report.behind):
            return "unresponsive" if report.is_unresponsive else "disk error" if report.disk_error else "catching up"
    return "online" if any(replica.here for replica in replicas) else "offline" if replicas else "none"
