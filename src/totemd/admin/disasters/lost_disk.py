"""Lets a service continue with an outdated DRBD disk, after the only current one is lost."""

import time
from contextlib import closing

from totemd.admin.errors import CommandError
from totemd.admin.operation import Declaration, Name, operation
from totemd.admin.session import Session
from totemd.client.records import sees_peer
from totemd.errors import OperatorError, printable
from totemd.ha.admin.requests import find_service
from totemd.ha.core.model.conditions import bar_among
from totemd.ha.core.model.reports import Fitness
from totemd.ha.core.model.warning_kinds import MISJUDGED_DISK, OUTDATED_DISK, REPLICATION
from totemd.ha.status import View
from totemd.ha.storage.drbd import commands, core
from totemd.ha.storage.drbd.ledger import Ledger
from totemd.ha.storage.drbd.resource import Resource
from totemd.record import record


@record
class Loss:
    """What a resource loses. `host` has had the only current disk `since` a Unix time, if that was recorded."""

    resource: str
    host: str | None
    since: float | None

    def __str__(self) -> str:
        if self.host is None:
            return f"{self.resource} loses any writes that only the other disk has; it is unknown whether there are any"
        since = time.strftime("%Y-%m-%d %H:%M:%S %Z", time.localtime(self.since))
        return f"{self.resource} loses all that was written on {self.host} since about {since}"


@record
class DataLoss:
    """The losses of a service, and whether they have been accepted."""

    service: str
    losses: tuple[Loss, ...]
    changed: bool
    still_running: str = ""
    """The other server, if it is outside the ring but in contact with the witness."""

    def __str__(self) -> str:
        if not self.losses:
            return f"Nothing to do: this node's disks of {self.service} are current."
        end = f"{self.service} can now run on this node." if self.changed else "Nothing was changed."
        if self.still_running and not self.changed:
            end += (
                f"\n{self.still_running} is still in contact with the witness, so its disk may be intact. "
                "Repair the link to it instead."
            )
        return "\n".join([*(f"DRBD resource {one}." for one in self.losses), end])


@operation(
    Declaration(
        "Accept data loss",
        "service accept-data-loss NAME",
        risk="The writes that only the other disk has are lost.",
        local="It forces this host's disk, and only someone who knows that the other is lost for good may do that.",
    )
)
def accept_data_loss(session: Session, name: Name, yes: bool = False) -> DataLoss:
    """Make this node's DRBD disks the current ones. Without `yes`, only say what would be lost."""
    view = session.services.view()
    try:
        losses = tuple(filter(None, map(_loss, _resources(view, name))))
        for nodeid, report in view.placement(name).sightings.fitness.items():
            if nodeid != view.ring.nodeid and any(_is_current(report, loss.resource) for loss in losses):
                raise OperatorError(f"the disk of {view.label(nodeid)} is current: run the service there, or resync")
        if (
            losses
            and (held := view.held(name))
            and view.present.get(held.owner.instance) not in (None, view.ring.nodeid)
        ):
            raise OperatorError(f"{view.label(held.owner.nodeid)} still has it: run `totemctl service stop {name}`")
        for loss in losses if yes else ():
            with closing(Ledger(loss.resource)) as ledger:
                commands.accept_loss(Resource(loss.resource), ledger)
    except (OperatorError, OSError) as error:
        raise CommandError(f"cannot continue {name} with this node's disk: {error}") from None
    return DataLoss(name, losses, yes and bool(losses), _running_elsewhere(view))


def _running_elsewhere(view: View) -> str:
    absent = [node.nodeid for node in view.nodes if node.votes and node.nodeid not in view.members]
    return view.label(*absent) if absent and sees_peer(view.ring) else ""


def _is_current(report: Fitness, resource: str) -> bool:
    ids = {one.id for one in report.conditions if one.is_warning}
    if f"{MISJUDGED_DISK}:{resource}" in ids:
        return True
    if bar_among(report.conditions) is None:
        return True
    return f"{REPLICATION}:{resource}" in ids and f"{OUTDATED_DISK}:{resource}" not in ids


def _resources(view: View, name: str) -> list[str]:
    service = find_service(view, name)
    units = [unit.name for node in service.nodes for unit in node.units]
    units += service.definition.resources.units if service.definition else ()
    if names := core.resources_of(units):
        return names
    raise OperatorError("the service has no unit ha-drbd@RESOURCE.service")


def _loss(name: str) -> Loss | None:
    resource = Resource(name)
    resource.show()
    with closing(Ledger(name)) as ledger:
        (found, _), look = ledger.read(consistent=True), resource.look()
    if not core.obstacle(found, look):
        return None
    # This raises now what the change would raise.
    core.accept_loss(found, look)
    names_host = found and found.alone and found != core.RESTORED
    is_known = found and names_host and (found.host != look.host or look.is_in_sync)
    return Loss(name, printable(found.host), found.since) if found and is_known else Loss(name, None, None)
