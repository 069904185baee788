"""Whether the other nodes would be allowed to take a service from an owner that has failed."""

from collections.abc import Collection
from typing import Final

from totemd.ha.core.model.migrations import lacks_fencing
from totemd.ha.core.placing.placement import Placement
from totemd.ha.forecast.cluster import Cluster
from totemd.ids import NodeId
from totemd.ownership.rules import FROZEN, OwnerRecord
from totemd.ownership.states import State

MAINTENANCE: Final = "maintenance is on"


def is_powered_off(cluster: Cluster, nodeid: NodeId, placements: Collection[Placement]) -> bool:
    """Return whether the others would fence a failed node, which frees all its services (OWN-23).

    `placements` are those of its services, after the failure.
    """
    if nodeid not in cluster.fenceable or cluster.why_device_fails(nodeid) or _frozen_service(cluster, nodeid):
        return False
    for placement in placements:
        record = placement.standing.record
        needs_fencing = record is not None and not record.terms.allows_takeover
        if needs_fencing and placement.may_fence(nodeid) and placement.gains_without(nodeid):
            return True
    return False


def _frozen_service(cluster: Cluster, nodeid: NodeId) -> str:
    """Return a service of the node that is in maintenance, and so forbids fencing it; "" if none is."""
    return next(filter(cluster.in_maintenance, cluster.owned_by(nodeid)), "")


def why_not_freed(cluster: Cluster, name: str, *, is_off: bool = False) -> str:
    """Return why a service would wait for an administrator, or "". `is_off` says that its owner would be fenced."""
    if cluster.in_maintenance(name):
        return MAINTENANCE
    if cluster.ring.quorum_overlap:
        return cluster.ring.quorum_overlap
    held = cluster.held(name)
    if held is None:
        return _why_unfenced_anywhere(cluster, name)
    if is_off and not held.may_return:
        return ""
    return _why_manual(cluster, name, held)


def _why_unfenced_anywhere(cluster: Cluster, name: str) -> str:
    """Return why a service that has no owner might get no takeover from its next one, or ""."""
    definition = cluster.snapshot.definitions.get(name)
    nodeids = definition.allow if definition and definition.allow else cluster.labels
    return next(filter(None, (cluster.why_unfenced(name, nodeid) for nodeid in nodeids)), "")


def why_no_proof(cluster: Cluster, name: str, held: OwnerRecord) -> str:
    """Return why a record says that its owner lacks fencing, or that none would help; "" if it does not."""
    if not (held.may_return or lacks_fencing(held)):
        return ""
    nodeid = held.owner.nodeid
    return cluster.why_unfenced(name, nodeid) or f"{cluster.label(nodeid)} has recorded that a unit may outlast a kill"


def _why_manual(cluster: Cluster, name: str, held: OwnerRecord) -> str:
    nodeid = held.owner.nodeid
    owner = cluster.label(nodeid)
    if cause := why_no_proof(cluster, name, held):
        return cause
    if held.power_fenced:
        if frozen := _frozen_service(cluster, nodeid):
            return f"{owner} is not fenced while maintenance is on for {frozen}"
        # If the device works, the only thing that can be missing is a node to take over.
        return cluster.why_unfenceable(name, nodeid)
    if held.terms.allows_takeover:
        return ""
    if held.state == State.BLOCKED:
        return f"the last attempt to stop the service on {owner} failed"
    if held.terms.mode == FROZEN:
        return f"{owner} has yet to end the service's maintenance"
    return f"{owner} has yet to promise that it stops the service without quorum"
