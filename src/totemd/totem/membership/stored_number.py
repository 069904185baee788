"""The ring number on the disk: stored ahead of its use, so that no ring waits for a disk (protocol/, [MEM-3]).

The disk holds at least every number that this node has ever used, and most of the time far more.
"""

from totemd.totem.core import RING_SEQ_MARGIN, RING_SEQ_MAX, Core
from totemd.totem.effects import PersistRingSeq


def stored_at_start(stored: int, margin: int = RING_SEQ_MARGIN) -> int:
    """What a new life stores before it uses a number. Where all start again together, the others may have stored up to
    a margin more than this node."""
    return _ahead(stored, 2 * margin)


def begin(core: Core) -> None:
    """A life begins."""
    _store_ahead(core, stored_at_start(core.membership.durable_ring_seq, core.membership.ring_seq_margin))


def look_ahead(core: Core) -> None:
    """The next ring's number may have risen: store more, as soon as half of the margin is used."""
    membership = core.membership
    if membership.asked_ring_seq - membership.token_ring_seq < membership.ring_seq_margin // 2:
        _store_ahead(core, _ahead(membership.token_ring_seq, membership.ring_seq_margin))


def claim(core: Core, seq: int) -> None:
    """This node is about to say that it takes part in ring `seq`: nothing that follows may leave before the disk has a
    number as high. Usually it has."""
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
    """A ring is installed: have the margin whole again, and see whether the disk still writes. Who has gone may come
    back with all that it had stored, which is a margin above the ring: then there is to be one more."""
    _store_ahead(
        core, _ahead(core.membership.token_ring_seq, core.membership.ring_seq_margin * (2 if lost_members else 1))
    )


def is_durable(core: Core) -> None:
    """The disk has answered, and nothing is left to be written."""
    membership = core.membership
    token, membership.withheld_token = membership.withheld_token, None
    if token is not None:
        core.loopback.append(token)
    membership.storing = False
    membership.durable_ring_seq = membership.asked_ring_seq


def _store_ahead(core: Core, seq: int) -> None:
    """Have the disk hold `seq`, which is no less than any number used, at its leisure."""
    membership = core.membership
    if seq == membership.asked_ring_seq:
        return
    membership.asked_ring_seq = seq
    # Until it has answered it may hold the one or the other.
    membership.durable_ring_seq = min(membership.durable_ring_seq, seq)
    if not core.emit(PersistRingSeq(seq, ahead=True)):
        membership.durable_ring_seq = seq


def _ahead(seq: int, margin: int) -> int:
    return max(seq, min(seq + margin, RING_SEQ_MAX - 1))
