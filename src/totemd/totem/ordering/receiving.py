"""Handles received multicasts that carry the current ring id (protocol/, chapter "Ordering")."""

from totemd.totem.core import Core
from totemd.totem.membership.recovery import note_recovered
from totemd.totem.membership.state import State
from totemd.totem.ordering import delivery, gaps
from totemd.totem.sequencing.events import messages_arrived
from totemd.wire.packets import Mcast


def handle_message(core: Core, message: Mcast) -> None:
    """Store a message of this ring, and deliver what has become deliverable."""
    membership, ordering = core.membership, core.ordering
    state = membership.state
    if state is State.OPERATIONAL or (state is State.GATHER and not membership.saved):
        if core.now >= core.detector.takes_no_messages_until and ordering.window.add(message.seq, message):
            _new_message(core, message)
    elif state is State.RECOVERY and ordering.recovery_window.add(message.seq, message):
        ordering.high = max(ordering.high, message.seq)
        ordering.miss_counts.pop(message.seq, None)
        ordering.aru = ordering.recovery_window.contiguous_from(ordering.aru)
        if membership.recovery.queue:
            note_recovered(core, message)


def _new_message(core: Core, message: Mcast) -> None:
    ordering = core.ordering
    ordering.miss_counts.pop(message.seq, None)
    gaps.note_arrival(core, message.seq)
    if message.seq > ordering.high:
        gaps.ask(core, message.system_from, message.seq - 1)
        ordering.high = message.seq
    delivery.advance_aru(core)
    if core.membership.state is State.OPERATIONAL:
        messages_arrived(core, message)
