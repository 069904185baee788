"""Agreed and SAFE delivery, and release of messages that all members have (protocol/, chapter "Ordering")."""

from typing import Final

from totemd.limits import MCAST_HEADER_SIZE
from totemd.totem.core import Core
from totemd.totem.membership.state import State
from totemd.wire.packets import GUARANTEE_APPOINTMENT, GUARANTEE_SAFE

_LEFT: Final = State.LEFT


def deliver(core: Core) -> None:
    """Deliver all messages that are next in the total order.

    A SAFE message, and everything after it, waits until every member is known to have it.
    """
    ordering = core.ordering
    items = ordering.window.items
    while True:
        message = items.get(ordering.high_delivered + 1)
        if message is None:
            return
        if message.guarantee == GUARANTEE_SAFE and ordering.high_delivered >= ordering.safe_up_to:
            return
        ordering.high_delivered += 1
        if message.guarantee == GUARANTEE_APPOINTMENT:
            continue
        core.upper.packet_delivered(message.sender, message.raw[MCAST_HEADER_SIZE:])
        if core.membership.state is _LEFT:
            # The message was a shutdown request.
            return


def note_received_by_all(core: Core, token_aru: int) -> None:
    """Mark messages as safe once two successive token visits show that all members have them.

    Safe messages that have been delivered locally are released from the retransmission buffer.
    """
    ordering = core.ordering
    stable = min(ordering.last_aru, token_aru)
    ordering.safe_up_to = max(ordering.safe_up_to, stable)
    ordering.window.advance(min(stable, ordering.high_delivered))


def note_stable(core: Core, seq: int) -> None:
    """Record that all members have acknowledged the messages up to `seq`."""
    core.ordering.safe_up_to = max(core.ordering.safe_up_to, seq)


def advance_aru(core: Core) -> None:
    """Advance this node's aru (all received up to) to the last message before the first missing one."""
    ordering = core.ordering
    ordering.aru = ordering.window.contiguous_from(ordering.aru)
