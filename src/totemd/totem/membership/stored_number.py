"""The ring number on disk, reserved in advance so that no ring waits for a write (protocol/, [MEM-3]).

The stored number is at least as high as any that this node has ever used, and usually much higher.
"""

from totemd.totem.core import RING_SEQ_MARGIN, RING_SEQ_MAX, Core
from totemd.totem.effects import PersistRingSeq


def stored_at_start(stored: int, margin: int = RING_SEQ_MARGIN) -> int:
    """Return the ring sequence number that a starting daemon writes to disk before it uses any, given the `stored` one.

    It reserves twice `margin` numbers: if all nodes restart together, the others may have stored up to `margin` more.
    """
    return _ahead(stored, 2 * margin)


def begin(core: Core) -> None:
    """Reserve ring numbers for a new incarnation."""
    _store_ahead(core, stored_at_start(core.membership.durable_ring_seq, core.membership.ring_seq_margin))


def look_ahead(core: Core) -> None:
    """Reserve more ring sequence numbers on disk, in the background, if half of the current reserve has been used."""
    membership = core.membership
    if membership.asked_ring_seq - membership.token_ring_seq < membership.ring_seq_margin // 2:
        _store_ahead(core, _ahead(membership.token_ring_seq, membership.ring_seq_margin))


def claim(core: Core, seq: int) -> None:
    """Make sure that a ring number of at least `seq` is on disk before any later packet is sent. Usually it already
    is."""
    membership = core.membership
    if seq > membership.durable_ring_seq:
        asked = membership.asked_ring_seq
        membership.asked_ring_seq = asked if asked >= seq else _ahead(seq, membership.ring_seq_margin)
        if core.emit(PersistRingSeq(membership.asked_ring_seq)):
            membership.storing = True
            membership.withheld_token = None
        else:
            membership.durable_ring_seq = membership.asked_ring_seq


def renew(core: Core, *, lost_members: bool) -> None:
    """Refill the reserve of ring numbers on disk after a ring is installed. This also checks that the disk is writable.

    If members were lost, reserve twice as many: they may return with their stored number, which is one reserve above
    the ring's.
    """
    _store_ahead(
        core, _ahead(core.membership.token_ring_seq, core.membership.ring_seq_margin * (2 if lost_members else 1))
    )


def is_durable(core: Core) -> None:
    """Record that the ring number is now on disk, and release any token that was held back during the write."""
    membership = core.membership
    token, membership.withheld_token = membership.withheld_token, None
    if token is not None:
        core.loopback.append(token)
    membership.storing = False
    membership.durable_ring_seq = membership.asked_ring_seq


def _store_ahead(core: Core, seq: int) -> None:
    """Write ring number `seq` to disk in the background. It must be at least as high as any ring number used."""
    membership = core.membership
    if seq == membership.asked_ring_seq:
        return
    membership.asked_ring_seq = seq
    # Until the write completes, the disk may hold either number.
    membership.durable_ring_seq = min(membership.durable_ring_seq, seq)
    if not core.emit(PersistRingSeq(seq, ahead=True)):
        membership.durable_ring_seq = seq


def _ahead(seq: int, margin: int) -> int:
    return max(seq, min(seq + margin, RING_SEQ_MAX - 1))
