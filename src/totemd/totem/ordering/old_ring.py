"""Delivery of the previous ring's last messages, when a new ring is installed (protocol/, chapter "Recovery")."""

from totemd.totem.core import Core
from totemd.totem.membership.recovery import unwrap
from totemd.wire.packets import ENCAPSULATED, GUARANTEE_SAFE


def take_over_recovered(core: Core) -> int:
    """Add the messages received during recovery to the old ring's message buffer.

    They arrive encapsulated in messages of the new ring. Return the `seq` of the last such outer message, or 0.
    """
    ordering = core.ordering
    last = 0
    for seq, message in ordering.recovery_window.held(0, ordering.aru):
        if message.encapsulated != ENCAPSULATED:
            continue
        last = seq
        inner = unwrap(message)
        if inner is not None and inner.ring == core.membership.old_ring and ordering.window.add(inner.seq, inner):
            ordering.old_high = max(ordering.old_high, inner.seq)
    return last


def deliver_in_old_configuration(core: Core) -> int:
    """Deliver the old ring's messages that belong before the transitional configuration.

    Stop at the first missing message, or at the first SAFE message not known to have reached every member. Return the
    sequence number up to which no message is missing.
    """
    ordering = core.ordering
    contiguous = min(ordering.window.contiguous_from(ordering.high_delivered), ordering.old_high)
    while ordering.high_delivered < contiguous:
        message = ordering.window.get(ordering.high_delivered + 1)
        if message is None or (
            message.guarantee == GUARANTEE_SAFE and ordering.high_delivered >= ordering.old_safe_up_to
        ):
            break
        ordering.high_delivered += 1
        core.upper.packet_delivered(message.sender, message.payload)
        if core.membership.has_left:
            break
    return contiguous


def deliver_in_transitional_configuration(core: Core, contiguous: int) -> None:
    """Deliver the old ring's remaining messages in the transitional configuration.

    No message is missing up to the sequence number `contiguous`. Beyond that, deliver only messages from the
    transitional members, because another node's message might depend on a lost one.
    """
    ordering = core.ordering
    for seq, message in ordering.window.held(ordering.high_delivered, ordering.old_high):
        if seq <= contiguous or message.system_from in core.membership.recovery.deliver_from:
            core.upper.packet_delivered(message.sender, message.payload)
            if core.membership.has_left:
                return
    ordering.high_delivered = ordering.old_high
