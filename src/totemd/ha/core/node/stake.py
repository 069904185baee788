"""What the services would lose if a node lost quorum. The witness prefers the node with more at stake (WIT-14)."""

from collections.abc import Set

from totemd.ha.core.placing.placement import Placement
from totemd.ids import NodeId
from totemd.ownership.rules import MANUAL, OwnerRecord
from totemd.wire.witness import Stake


def stake_of(nodeid: NodeId, owner: NodeId, able: Set[NodeId]) -> Stake:
    """Return a node's stake in a service that the nodes `able` can run."""
    if able == {nodeid}:
        return Stake.INDISPENSABLE
    return Stake.OWNER if nodeid == owner else Stake.NONE


def stake_in(placement: Placement, held: OwnerRecord | None, nodeid: NodeId) -> Stake:
    """Return a node's stake in a service whose owner record is `held`."""
    able: set[NodeId] = set()
    if placement.definition.started and not placement.standing.is_suspended:
        able = set(placement.eligibility.candidates) - placement.eligibility.last_resorts
    if placement.standing.runs:
        # What prevents a start need not end a running service.
        able.add(placement.standing.host)
    if placement.standing.host and held is not None and held.terms.mode == MANUAL:
        can_be_fenced = held.power_fenced and placement.standing.host in placement.switchable
        if not (can_be_fenced and placement.may_fence(placement.standing.host)):
            # However ready the other node is, it would wait for an administrator.
            able &= {placement.standing.host}
    return stake_of(nodeid, placement.standing.host, able)
