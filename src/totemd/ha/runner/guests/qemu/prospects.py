"""Announces what the next planned move or boot would do to a running guest."""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

from totemd.ha.core.model.conditions import EVIDENCE_LENGTH_MAX, Condition
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.warning_kinds import COLD_MOVE, NOT_LIVE, OTHER_IMAGE, PENDING_EDIT
from totemd.ha.runner.guests.qemu import custody, last_writes, mobility, orders, sharing
from totemd.ha.runner.guests.qemu.orders import Order, Reply, Verdict
from totemd.ha.runner.guests.qemu.running import Running
from totemd.ids import NodeId
from totemd.record import record

NO_RECEIVER: Final = "no other node can receive it"


@record
class Targets:
    """What the other nodes have in place of a guest's images."""

    exist: bool
    difference: str = ""

    @property
    def why_not_live(self) -> str:
        return self.difference if self.exist else NO_RECEIVER


class _NoTarget(Exception):
    """The node has no runner or lacks an image, and so would not get the guest."""


def not_live(name: str, why_not_live: str, why_not_saved: str) -> Condition:
    """Word the dry run's answers as a warning."""
    if why_not_saved:
        reasons = ", and ".join(dict.fromkeys([why_not_live, why_not_saved]))
        text = f"a planned move would shut the guest down and boot it cold, because {reasons}"
    else:
        text = f"a planned move would not be live: the guest would be saved and resumed, because {why_not_live}"
    return Condition(NOT_LIVE, name, text[:EVIDENCE_LENGTH_MAX])


def other_image(name: str, service_name: str, difference: str) -> Condition:
    text = f"the guest cannot move to every node, because {difference}"
    return Condition(OTHER_IMAGE, name, text[:EVIDENCE_LENGTH_MAX], remedy=last_writes.remedy(name, service_name))


def of_move(
    name: str, service: Definition, guest: Running, why_not_live: str, why_not_saved: str, lack_of_room: str = ""
) -> Iterator[Condition]:
    """Yield the owner's warnings, given its answers to a dry run."""
    # A pause has a warning of its own, and a guest that is confined to one node is only ever saved.
    is_save_expected = guest.status != "running" or len(service.allow) == 1
    why_not_saved = why_not_saved or lack_of_room
    if why_not_live and (why_not_saved or not is_save_expected):
        warning = not_live(name, why_not_live, why_not_saved)
    elif lack_of_room:
        text = f"a shutdown without a live move may boot the guest cold, because {lack_of_room}"
        warning = Condition(NOT_LIVE, name, text[:EVIDENCE_LENGTH_MAX])
    else:
        return
    yield warning
    # Accepting what the definition implies must not hide a later hot-plug, a full disk or a lost record.
    change = mobility.change(guest)
    if why_not_live and guest.settings.state_directory and not mobility.obstacle(guest):
        change = why_not_saved
    if change and warning.id in service.acknowledged:
        text = f"a planned move would boot the guest cold, because {change}"
        yield Condition(COLD_MOVE, name, text[:EVIDENCE_LENGTH_MAX])


def of_targets(name: str, service_name: str, service: Definition, guest: Running, members: Iterable[NodeId]) -> Targets:
    """Find out whether there is a target, and whether one has other images. Raises OSError or OperatorError."""

    def ask(nodeid: NodeId, order: Order, timeout_s: float) -> Reply:
        reply = orders.ask(nodeid, order, timeout_s)
        if reply.verdict is not Verdict.DONE:
            raise _NoTarget
        return reply

    has_target = False
    with custody.hold(guest.images) as held:
        for target in members:
            if service.allow and target not in service.allow:
                continue
            with suppress(_NoTarget):
                if cause := sharing.obstacle(guest, held, service_name, name, target, ask):
                    return Targets(exist=True, difference=cause)
                has_target = True
    return Targets(has_target)


def pending_edit(service_name: str, text: str) -> Condition:
    """It has no subject, and so is no warning."""
    return Condition(
        PENDING_EDIT, "", text, remedy=f"once the file is right, apply it with: totemctl service restart {service_name}"
    )
