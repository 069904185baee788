"""The fast path for multicast messages that arrive in sequence on an operational ring (protocol/, "Ordering").

Nearly all messages qualify. For speed, headers are read from raw bytes and delivery runs once per batch. The result is
the same as with `Ring.receive`, which handles all other cases.
"""

from totemd.ids import NodeId
from totemd.limits import MCAST_HEADER_SIZE, SEQUENCE_WINDOW
from totemd.totem.core import Core
from totemd.totem.membership.state import State
from totemd.totem.sequencing.events import messages_arrived
from totemd.wire.packets import (
    GUARANTEE_AGREED,
    ORDINARY,
    PLAIN_MCAST_HEAD,
    Mcast,
    unpack_plain_mcast,
)


def take_in_order(
    core: Core,
    datagrams: list[tuple[bytes, NodeId | str]],
    begin: int,
    senders: dict[NodeId | str, NodeId],
) -> int:
    """Store and deliver in-sequence multicast messages from `datagrams[begin:]`, and return how many were handled.

    Stop at the first datagram that needs full protocol handling, or that does not come from another listed
    node. `senders` maps source addresses to node ids.
    """
    membership, ordering = core.membership, core.ordering
    if not datagrams[begin][0].startswith(PLAIN_MCAST_HEAD) or membership.state is not State.OPERATIONAL:
        return 0
    ring, window, memb = membership.ring, ordering.window, membership.memb
    rep, ring_seq = ring.rep, ring.seq
    seq = ordering.aru
    end = min(len(datagrams), begin + window.released + SEQUENCE_WINDOW - 1 - seq)
    if ordering.high != seq or core.now < core.detector.takes_no_messages_until:
        return 0
    at = begin
    while at < end:
        data, source = datagrams[at]
        if not data.startswith(PLAIN_MCAST_HEAD) or len(data) < MCAST_HEADER_SIZE:
            break
        sender, originator, number, this_seqno, its_rep, its_ring_seq, guarantee = unpack_plain_mcast(data)
        if (
            number != seq + 1
            or its_ring_seq != ring_seq
            or its_rep != rep
            or guarantee != GUARANTEE_AGREED
            or sender != originator
            or sender not in memb
            or senders.get(source, core.me) == core.me
        ):
            break
        seq = number
        window.add(seq, Mcast(sender, ORDINARY, sender, seq, this_seqno, ring, guarantee, data))
        at += 1
    taken = at - begin
    if taken:
        core.stats.mcast_rx += taken
        ordering.aru = ordering.high = seq
        messages_arrived(core, window.items[seq])
    return taken
