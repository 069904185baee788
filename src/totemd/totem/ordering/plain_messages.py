"""Plain messages: new ones, next in order, on an operational ring.

Nearly every message is one, and they come in runs: so their header is read from the bytes, and what is alike for all of
a run (delivery above all) is done once. What is left is the arithmetic of `Ring.receive` (protocol/, chapter
"Ordering"); whatever may need more is left to it.
"""

from collections.abc import Callable, Sequence

from totemd.ids import NodeId
from totemd.limits import MCAST_HEADER_SIZE, SEQUENCE_WINDOW
from totemd.totem.core import Core, State
from totemd.totem.lending.direct import note_message
from totemd.totem.ordering.delivery import deliver
from totemd.wire.packets import (
    GUARANTEE_AGREED,
    ORDINARY,
    PLAIN_MCAST_HEAD,
    Mcast,
    unpack_mcast_numbers,
    unpack_plain_mcast,
)


def take_in_order(
    core: Core,
    datagrams: Sequence[tuple[bytes, NodeId | str]],
    begin: int,
    node_of: Callable[[NodeId | str], NodeId | None],
) -> int:
    """Take as many of `datagrams` from `begin` on as are such messages of members, each from its sender's own address
    (`node_of`); gives how many. The first that is left has changed nothing."""
    membership, ordering = core.membership, core.ordering
    if membership.state is not State.OPERATIONAL:
        return 0
    ring, window, lending, memb = membership.ring, ordering.window, core.lending, membership.memb
    rep, ring_seq = ring.rep, ring.seq
    at_home = rep == core.me
    items = window.items
    seq = ordering.aru
    end = min(len(datagrams), begin + window.released + SEQUENCE_WINDOW - 1 - seq)
    if ordering.high != seq:
        return 0
    at = begin
    known: NodeId | str | None = None
    owner: NodeId | None = None
    while at < end:
        data, source = datagrams[at]
        if not data.startswith(PLAIN_MCAST_HEAD) or len(data) < MCAST_HEADER_SIZE:
            break
        if source is not known:
            known, owner = source, node_of(source)
        sender, originator, number, this_seqno, its_rep, its_ring_seq, guarantee = unpack_plain_mcast(data)
        if (
            number != seq + 1
            or its_ring_seq != ring_seq
            or its_rep != rep
            or guarantee != GUARANTEE_AGREED
            or sender != originator
            or sender == core.me
            or sender not in memb
            or owner != sender
        ):
            break
        seq = number
        items[seq] = Mcast(sender, ORDINARY, sender, seq, this_seqno, ring, guarantee, data)
        if at_home:
            lending.note_sender(sender)
        if lending.loan_out or lending.holding:
            note_message(core, sender, seq)
        else:
            lending.note_holder(sender)
        at += 1
    taken = at - begin
    if taken:
        core.stats.mcast_rx += taken
        ordering.aru = ordering.high = seq
        deliver(core)
    return taken


def room_in_a_row(core: Core) -> int:
    """How many messages in a row `take_next` would take if nothing else happened, and nothing would follow from them
    but their delivery."""
    ordering = core.ordering
    lending, aru = core.lending, ordering.aru
    if (
        core.membership.state is not State.OPERATIONAL
        or not ordering.high_delivered == ordering.high == aru
        or core.loopback
        or core.lending.wanted
        or lending.loan_out
        or lending.holding
    ):
        return 0
    return ordering.window.released + SEQUENCE_WINDOW - 1 - aru


def take_next(core: Core, sender: NodeId, data: bytes, now: float) -> bool:
    """Take one message as `take_in_order` does, but have the caller deliver it. All that may be wrong with it are its
    numbers: the rest is known to be plain, of this ring and that member. False, and nothing has changed, if it is not
    the next, or something before it is not delivered yet."""
    membership, ordering = core.membership, core.ordering
    window, lending, seq = ordering.window, core.lending, ordering.aru + 1
    number, this_seqno = unpack_mcast_numbers(data)
    if (
        number != seq
        or ordering.high_delivered + 1 != seq
        or ordering.high + 1 != seq
        or membership.state is not State.OPERATIONAL
        or seq >= window.released + SEQUENCE_WINDOW
        or core.loopback
    ):
        return False
    core.now = now
    window.items[seq] = Mcast(sender, ORDINARY, sender, seq, this_seqno, membership.ring, GUARANTEE_AGREED, data)
    if membership.ring.rep == core.me:
        lending.note_sender(sender)
    if lending.loan_out or lending.holding:
        note_message(core, sender, seq)
    else:
        lending.note_holder(sender)
    core.stats.mcast_rx += 1
    ordering.aru = ordering.high = ordering.high_delivered = seq
    return True
