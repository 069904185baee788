"""Delivery in the agreed order, SAFE delivery, and release of what everybody has (protocol/, chapter "Ordering")."""

from typing import Final

from totemd.limits import MCAST_HEADER_SIZE
from totemd.totem.core import Core, State
from totemd.wire.packets import GUARANTEE_SAFE

_LEFT: Final = State.LEFT


def deliver(core: Core) -> None:
    """Hand up all that is next in order. A SAFE message, and with it all that follows, waits until two successive
    visits of the token have shown that every member has it."""
    ordering = core.ordering
    items, packet_delivered = ordering.window.items, core.upper.packet_delivered
    while True:
        message = items.get(ordering.high_delivered + 1)
        if message is None:
            return
        if message.guarantee == GUARANTEE_SAFE and ordering.high_delivered >= ordering.safe_up_to:
            return
        ordering.high_delivered += 1
        packet_delivered(message.sender, message.raw[MCAST_HEADER_SIZE:])
        if core.membership.state is _LEFT:
            # That message was the order to stop.
            return


def note_received_by_all(core: Core, token_aru: int) -> None:
    """What two successive visits showed as received by all is safe; what is also delivered here may be forgotten."""
    ordering = core.ordering
    shown = min(ordering.last_aru, token_aru)
    ordering.safe_up_to = max(ordering.safe_up_to, shown)
    ordering.window.release(min(shown, ordering.high_delivered))


def advance_aru(core: Core) -> None:
    """Move aru over what has become contiguous."""
    ordering = core.ordering
    ordering.aru = ordering.window.contiguous_from(ordering.aru)
