"""Multicasting packets from the send queue (protocol/, chapter "Ordering", [ORD-11])."""

from totemd.totem.core import Core
from totemd.totem.membership.recovery import next_to_recover
from totemd.totem.ordering.window import Window
from totemd.wire.packets import (
    ENCAPSULATED,
    GUARANTEE_AGREED,
    GUARANTEE_SAFE,
    ORDINARY,
    Mcast,
    encode_mcast,
)


def send_queued(core: Core, window: Window, seq: int, allowed: int, *, operational: bool) -> tuple[int, int]:
    """Multicast up to `allowed` queued packets, with sequence numbers starting at `seq` + 1.

    If `operational` is false, the ring is in recovery, and the old ring's messages are sent instead. Return (last
    sequence number used, number of packets sent).
    """
    ordering = core.ordering
    sent = 0
    queue = ordering.current_queue()
    while sent < allowed:
        if operational:
            if not queue:
                break
            outgoing = queue.popleft()
            payload, safe, goes_on = outgoing
            if goes_on:
                ordering.started.append(outgoing)
            elif ordering.started:
                ordering.started = []
            kind, guarantee = ORDINARY, GUARANTEE_SAFE if safe else GUARANTEE_AGREED
            if safe:
                core.lending.note_safe(seq + 1)
        else:
            old = next_to_recover(core)
            if old is None:
                break
            payload, kind, guarantee = old.raw, ENCAPSULATED, GUARANTEE_AGREED
        seq += 1
        data = encode_mcast(
            core.me, kind, seq, ordering.this_seqno & 0x7FFFFFFF, core.membership.ring, guarantee, payload
        )
        message = Mcast(core.me, kind, core.me, seq, ordering.this_seqno, core.membership.ring, guarantee, data)
        ordering.this_seqno += 1
        window.add(seq, message)
        core.stats.mcast_tx += 1
        core.broadcast(data, to_self=False)
        sent += 1
    if sent:
        core.lending.note_sender(core.me)
    ordering.high = max(ordering.high, seq)
    ordering.passed_seq = seq if sent else ordering.passed_seq
    return seq, sent
