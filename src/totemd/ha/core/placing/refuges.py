"""Finds the nodes that are proven to be better off than an owner that cannot serve its clients (OWN-40)."""

from collections.abc import Collection, Mapping

from totemd.ha.core.model.conditions import Condition, Effect, first, in_force
from totemd.ha.core.model.reports import Fitness
from totemd.ha.core.model.warning_kinds import NO_CARRIER
from totemd.ids import NodeId
from totemd.record import record


@record
class Plight:
    """A condition for which a service leaves its node."""

    condition: Condition
    lacks_carrier: bool
    """Whether the interface itself has lost its carrier, and not only what lies below it."""
    refuges: frozenset[NodeId]
    """The nodes that are better off. Without any, the service stays."""


def plight_of(
    owner: NodeId,
    reports: Mapping[NodeId, Fitness],
    acknowledged: Collection[str],
    candidates: Collection[NodeId],
    last_resorts: Collection[NodeId],
) -> Plight | None:
    """Return why the service should leave the node that has it, or last had it."""
    if owner not in reports:
        return None
    conditions = in_force(reports[owner].conditions, acknowledged)
    leaving = [condition for condition in conditions if condition.effect is Effect.LEAVES]
    if not leaving:
        return None
    lacks_carrier = any(condition.kind == NO_CARRIER for condition in leaving)
    refuges = set()
    for nodeid in candidates:
        report = reports[nodeid]
        if first(in_force(report.conditions, acknowledged), Effect.LEAVES):
            continue
        # A candidate's own interface has a carrier. Its silence about the rest proves nothing.
        is_proven = all(condition.id in report.exposure.ruled_out for condition in leaving)
        if lacks_carrier or (is_proven and nodeid not in last_resorts):
            refuges.add(nodeid)
    return Plight(leaving[0], lacks_carrier, frozenset(refuges))
