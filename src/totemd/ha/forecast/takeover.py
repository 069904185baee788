"""Whether the other nodes would be allowed to take a service from an owner that has failed."""

from collections.abc import Collection
from typing import Final

from totemd.ha.core.model.definitions import Definition, Fencing
from totemd.ha.core.model.warning_kinds import UNFENCED_DISK
from totemd.ha.core.placing.placement import Placement
from totemd.ha.forecast.cluster import Cluster
from totemd.ids import NodeId
from totemd.ownership.rules import FROZEN, OwnerRecord
from totemd.ownership.states import State

ESCAPING: Final = "the service's payload runs outside its units, where totemd cannot be sure to stop it"
RETURNING: Final = "an unidentified container or guest may start again when its former node boots"
UNFENCED_CAUSE: Final = "the service has a disk without fencing"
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
    if held is not None and is_off and not held.may_return:
        return ""
    definition = cluster.snapshot.definitions.get(name)
    if definition and cluster.has_unfenced_disk(definition, held.owner.nodeid if held else None):
        return about_unfenced(name, definition)
    if held is None:
        return ""
    return _why_manual(cluster, name, held)


def _why_manual(cluster: Cluster, name: str, held: OwnerRecord) -> str:
    nodeid = held.owner.nodeid
    owner = cluster.label(nodeid)
    if held.may_return:
        return RETURNING
    if held.power_fenced and not (held.unfenced_disk and nodeid in cluster.fenceable):
        if frozen := _frozen_service(cluster, nodeid):
            return f"{owner} is not fenced while maintenance is on for {frozen}"
        # If the device works, the only thing that can be missing is a node to take over.
        return cluster.why_unfenceable(name, nodeid)
    if held.unfenced_disk:
        return f"{owner} has yet to apply the change to its disk's fencing"
    if held.escapes:
        return ESCAPING
    if held.terms.allows_takeover:
        return ""
    if held.state == State.BLOCKED:
        return f"the last attempt to stop the service on {owner} failed"
    if held.terms.mode == FROZEN:
        return f"{owner} has yet to end the service's maintenance"
    return f"{owner} has yet to promise that it stops the service without quorum"


def about_unfenced(name: str, definition: Definition) -> str:
    """Say why a service with an unfenced disk is not taken over, and how to change that."""
    devices = "`totemctl fence set` for each node"
    if definition.fencing == Fencing.NONE:
        devices += f" and `totemctl service set {name} --fencing auto`"
    return (
        f"{UNFENCED_CAUSE}. Run `totemctl service set {name} --watchdog SECONDS`, or {devices}. "
        "Or accept that two nodes write to the disk if an unmount hangs: "
        f"`totemctl service acknowledge {name} {UNFENCED_DISK}`"
    )
