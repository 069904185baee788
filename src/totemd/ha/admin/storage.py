"""What a disk or a guest means for a proposed definition: other defaults, and the need for fencing. No IO."""

from collections.abc import Iterable, Mapping
from typing import Final

from totemd.client.errors import Refused
from totemd.errors import printable
from totemd.ha.admin.settings import same_parts
from totemd.ha.core.model import MOUNT, UNFENCED_DISK, Assessment, Definition
from totemd.ha.status import NodeFitness, View
from totemd.ids import NodeId

_GUEST_UNITS: Final = ("ha-qemu@", "ha-nspawn@", "ha-podman@")


def is_stateful(new: Definition, answers: Mapping[NodeId, Assessment]) -> bool:
    """Return whether the service has a disk or a guest, listed or pulled in."""
    units = (*new.resources.units, *(unit.name for answer in answers.values() for unit in answer.units))
    return any(answer.disks for answer in answers.values()) or any(unit.startswith(_GUEST_UNITS) for unit in units)


def mount_warnings(nodes: Iterable[Assessment | NodeFitness]) -> set[str]:
    """Return the ids of the warnings for which UNFENCED_DISK stands."""
    return {one.id for node in nodes for one in node.warnings if one.id.partition(":")[0] == MOUNT}


def check_fenced(view: View, name: str, new: Definition, answers: Mapping[NodeId, Assessment]) -> None:
    """Raise Refused if the change leaves a disk without a watchdog, unless that is accepted or was so before."""
    old = view.snapshot.definitions.get(name)
    disks = {disk for nodeid, one in answers.items() if not new.allow or nodeid in new.allow for disk in one.disks}
    if old and not old.terms.watchdog_s:
        managed = (unit.name for node in view.service(name).nodes for unit in node.units)
        disks = set() if same_parts(old, new) else disks.difference(old.resources.units, managed)
    unaccepted = sorted(disk for disk in disks if f"{MOUNT}:{disk}" not in new.acknowledged)
    if unaccepted and not new.terms.watchdog_s:
        raise Refused(
            "invalid",
            f"nothing was changed: {name} would mount a block device without fencing "
            f"({printable(', '.join(unaccepted))}). If an unmount hangs during a failover, two nodes write to it: "
            f"add --watchdog SECONDS, or accept the risk with --acknowledge {UNFENCED_DISK}",
        )
