"""Finds the nodes whose services need more memory than they have: now, or after a node's failure."""

from collections import Counter
from collections.abc import Mapping

from totemd.ha.core.model.memory import format_mib
from totemd.ha.core.placing.balance import relief
from totemd.ha.forecast.cluster import Cluster
from totemd.ha.forecast.results import Forecast, MemoryShortage, Move, Overcommitment
from totemd.ids import NodeId
from totemd.record import replace


def overcommitments(cluster: Cluster, needed_mib: Mapping[NodeId, int]) -> tuple[Overcommitment, ...]:
    """Return those nodes that are known to have less memory than they need."""
    rows = []
    for nodeid, report in sorted(cluster.snapshot.reports.items()):
        needed = needed_mib.get(nodeid, 0)
        missing = needed - report.memory_mib
        if missing <= 0 or not report.memory_mib:
            continue
        text = (
            f"{cluster.label(nodeid)} lacks {format_mib(missing)} of memory: "
            f"its services need {format_mib(needed)}, and it has {format_mib(report.memory_mib)} for them"
        )
        rows.append(Overcommitment(nodeid, needed, report.memory_mib, missing, text))
    return tuple(rows)


def overcommitted_now(cluster: Cluster) -> tuple[Overcommitment, ...]:
    """Return the nodes that lack memory for the services that they have, each with the moves that end that."""
    placements = cluster.placements
    needed_mib = Counter[NodeId]()
    for placement in placements.values():
        needed_mib[placement.standing.host] += placement.memory_mib
    short = overcommitments(cluster, needed_mib)
    if not short or cluster.snapshot.policy.maintenance:
        return short
    moves = relief(placements, cluster.absent_stores)
    rows = []
    for row in short:
        names = [name for name in moves if placements[name].standing.host == row.nodeid]
        freed_mib = sum(placements[name].memory_mib for name in names)
        if freed_mib < row.missing_mib:
            names = []
        rows.append(replace(row, relief=tuple(Move(name, moves[name].nodeid) for name in names)))
    return tuple(rows)


def shortage_in(forecast: Forecast) -> MemoryShortage | None:
    """Return what a forecast says about the memory for the node's own services, or None if that suffices."""
    cramped = [one for one in forecast.services if one.source == forecast.nodeid and one.fits is False]
    if not cramped:
        return None
    destinations = {one.nodeid for one in cramped}
    missing_mib = sum(row.missing_mib for row in forecast.memory if row.nodeid in destinations)
    return MemoryShortage(forecast.nodeid, tuple(one.name for one in cramped), missing_mib)
