"""The fast path for multicast messages that arrive in sequence on an operational ring (protocol/, "Ordering").

Nearly all messages qualify. For speed, headers are read from raw bytes and delivery runs once per batch. The result is
the same as with `Ring.receive`, which handles all other cases.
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
    """Store and deliver consecutive multicast messages from `datagrams[begin:]`, and return their number.

    Stop at the first datagram that needs full protocol handling, or that comes from the wrong address. `node_of` maps
    source addresses to node ids.
    """
    membership, ordering = core.membership, core.ordering
    if membership.state is not State.OPERATIONAL:
        return 0
    ring, window, lending, memb = membership.ring, ordering.window, core.lending, membership.memb
    rep, ring_seq = ring.rep, ring.seq
    is_rep = rep == core.me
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
        if is_rep:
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


def fast_path_capacity(core: Core) -> int:
    """Return how many more messages the fast path may deliver if they arrive in sequence; 0 if it cannot be used now.

    The result is valid only until the ring handles any other kind of input.
    """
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
    """Accept the multicast `data` if it is the next message to deliver, and return whether it was accepted.

    The caller must have validated its type, ring id and sender. An accepted message is stored and counted as delivered,
    so the caller must deliver it. Nothing changes if it is out of sequence or an earlier message is undelivered.
    """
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
