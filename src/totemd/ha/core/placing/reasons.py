"""The sentences that tell people why a service is on its node. No decision depends on them."""

from collections.abc import Callable
from typing import Final

from totemd.ha.core.placing.placement import Placement
from totemd.ids import NodeId
from totemd.ownership.migration import Phase
from totemd.ownership.rules import RESERVED, OwnerRecord

REASON_LENGTH_MAX: Final = 300

KEEPS_CRASHING: Final = "its totemd-services keeps crashing"
MOVED: Final = "an administrator moved it"
SETTLED: Final = "it has not moved or restarted recently"


def in_retrospect(reason: str) -> str:
    """Put a former owner's condition into the past tense. The record keeps it after a drain or reboot has ended."""
    return reason.replace("released the service because the node is ", "released the service because the node was ")


def why_inherited(stored: OwnerRecord, boot_id: str) -> str:
    """Say why a runner takes over a record that names its own host."""
    if stored.owner.instance == RESERVED:
        return "the service was already running on this node when it was added"
    if not (stored.boot_id and boot_id):
        event = "a reboot or a restart of totemd-services"
    elif stored.boot_id == boot_id:
        event = "a restart of totemd-services"
    else:
        event = "a reboot or power cut"
    return f"the service stayed assigned to its node across {event}"


def why_claimed(
    nodeid: NodeId, stored: OwnerRecord | None, placement: Placement, label: Callable[[NodeId], str]
) -> str:
    """Say why a node claims a service whose last record is `stored`. `label` gives a node's name."""
    is_target = placement.target == nodeid
    if stored is None:
        return MOVED if is_target else _why_chosen(nodeid, placement)
    choice = "the service went to the node of an unfinished move" if is_target else _why_chosen(nodeid, placement)
    last_owner = label(stored.owner.nodeid)
    if stored.has_ended(placement.sightings.ended):
        return f"{last_owner} gave the service up while it could not write the shared files, and {choice}"
    if stored.owner.instance:
        return f"{last_owner} was lost, and {choice}"
    if is_target:
        # A source that releases the service ends its copy first. This one was fenced, or declared powered off.
        was_copying = stored.migration.is_under_way and stored.migration.progress.phase is not Phase.RESUMING
        return f"{stored.reason}, and {choice}" if was_copying else MOVED
    if stored.left_for_shutdown and stored.owner.nodeid == nodeid:
        return "the service returned to the node that had it before the shutdown"
    if stored.reason and stored.request == placement.definition.request:
        return stored.reason
    return choice


def _why_chosen(nodeid: NodeId, placement: Placement) -> str:
    if placement.definition.apart_from:
        return "the service went to the best eligible node, considering the services that it should be apart from"
    if nodeid in placement.definition.prefer:
        return "the service went to the first available node in its preference list"
    if placement.memory_mib:
        return "the service went to the best eligible node by memory and number of services"
    return "the service went to the eligible node with the fewest services"
