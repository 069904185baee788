"""Delivery of the previous ring's last messages, when a new ring is installed (protocol/, chapter "Recovery")."""

from totemd.ids import NodeId
from totemd.totem.core import Core
from totemd.wire.packets import ENCAPSULATED, GUARANTEE_APPOINTMENT, GUARANTEE_SAFE, Mcast, unwrap
from totemd.wire.sequencing import Submission


def take_over_recovered(core: Core) -> tuple[int, list[Submission]]:
    """Add the messages received during recovery to the old ring's message buffer.

    They arrive encapsulated in messages of the new ring. Return the `seq` of the last such outer message, or 0, and the
    submissions that were pending when the old ring ended.
    """
    ordering = core.ordering
    last, pending = 0, []
    for seq, message in ordering.recovery_window.held(0, ordering.aru):
        if message.encapsulated != ENCAPSULATED:
            continue
        last = seq
        inner = unwrap(message)
        if inner is None or inner.ring != core.membership.old_ring:
            continue
        if isinstance(inner, Mcast):
            if ordering.window.add(inner.seq, inner):
                ordering.old_high = max(ordering.old_high, inner.seq)
        elif inner.sender == message.sender and inner.sender in core.membership.recovery.deliver_from:
            pending.append(inner)
    return last, pending


def abort_recovery(core: Core) -> bool:
    """Return to the old ring's numbers, keeping the recovered messages. Return whether submissions were among them.

    Another member may have installed the ring, and has then delivered these messages before the submissions.
    """
    ordering = core.ordering
    _, pending = take_over_recovered(core)
    ordering.old_aru = ordering.window.contiguous_from(ordering.old_aru)
    ordering.restore()
    return bool(pending)


def deliver_in_old_configuration(core: Core, left: tuple[NodeId, ...]) -> int:
    """Deliver the old ring's messages that belong before the transitional configuration, which will lack `left`.

    Stop at the first missing message, or at the first SAFE message not known to have reached every member. Return the
    sequence number up to which no message is missing.
    """
    ordering = core.ordering
    contiguous = min(ordering.window.contiguous_from(ordering.high_delivered), ordering.old_high)
    _deliver_up_to(core, min(contiguous, core.membership.recovery.confirmed_up_to))
    if core.membership.has_left:
        return contiguous
    if left:
        # The transitional configuration cannot come this early: the stores of all releases stop applying writes at it.
        core.upper.members_departing(left)
    _deliver_up_to(core, contiguous)
    return contiguous


def _deliver_up_to(core: Core, last: int) -> None:
    ordering = core.ordering
    confirmed_up_to = core.membership.recovery.confirmed_up_to
    while ordering.high_delivered < last:
        message = ordering.window.get(ordering.high_delivered + 1)
        if message is None or (message.guarantee == GUARANTEE_SAFE and message.seq > confirmed_up_to):
            break
        ordering.high_delivered += 1
        if message.guarantee != GUARANTEE_APPOINTMENT:
            core.upper.packet_delivered(message.sender, message.payload)
        if core.membership.has_left:
            break


def deliver_in_transitional_configuration(core: Core, contiguous: int, pending: list[Submission]) -> None:
    """Deliver the old ring's remaining messages in the transitional configuration.

    No message is missing up to the sequence number `contiguous`. Beyond that, deliver only messages from the
    transitional members, because another node's message might depend on a lost one.
    """
    ordering = core.ordering
    unplaced = {(submission.sender, submission.this_seqno): submission for submission in pending}
    before_gap: list[tuple[NodeId, bytes]] = []
    after_gap: list[tuple[NodeId, bytes]] = []
    for seq, message in ordering.window.held(0, ordering.old_high):
        if message.guarantee == GUARANTEE_APPOINTMENT:
            continue
        ident = message.sender, message.this_seqno
        if seq <= contiguous:
            unplaced.pop(ident, None)
            if seq > ordering.high_delivered:
                before_gap.append((message.sender, message.payload))
        elif message.system_from in core.membership.recovery.deliver_from and ident not in unplaced:
            after_gap.append((message.sender, message.payload))
    # An absent sequencer may have ordered any of these, but only by ascending stamp.
    stamped = sorted([(submission.stamp, submission.sender, submission.payload) for submission in unplaced.values()])
    in_gap = [(sender, payload) for _, sender, payload in stamped]
    for sender, payload in before_gap + in_gap + after_gap:
        core.upper.packet_delivered(sender, payload)
        if core.membership.has_left:
            return
    ordering.high_delivered = ordering.old_high
