"""Persistence of the ring sequence number (protocol rule [MEM-3]).

Numbers are reserved on disk in advance, so that forming a ring need not wait for a write. The stored number is
therefore at least as high as any that this node has used, and usually much higher.
"""

from totemd.totem.core import Core
from totemd.totem.effects import PersistRingSeq
from totemd.totem.membership.state import RING_SEQ_MARGIN, RING_SEQ_MAX


def stored_at_start(stored: int, margin: int = RING_SEQ_MARGIN) -> int:
    """Return the ring sequence number to write to disk at startup: normally `stored` plus twice `margin`.

    `stored` is the number found on disk. Writing a higher one reserves numbers, so that new rings need not wait for the
    disk. `margin` is the usual size of that reserve.
    """
    # The range is twice the usual reserve (`margin`), because peers that restart too may begin one reserve higher.
    return _ahead(stored, 2 * margin)


def begin(core: Core) -> None:
    """Reserve a range of ring sequence numbers on disk when the daemon starts."""
    _store_ahead(core, stored_at_start(core.membership.stored.durable, core.membership.stored.margin))


def look_ahead(core: Core) -> None:
    """Reserve more ring sequence numbers in the background, if less than half of the reserve is left.

    The reserve is the gap between the number in use and the higher number stored on disk. It allows a ring to form
    without waiting for a disk write.
    """
    membership, stored = core.membership, core.membership.stored
    if stored.requested - membership.token_ring_seq < stored.margin // 2:
        _store_ahead(core, _ahead(membership.token_ring_seq, stored.margin))


def claim(core: Core, seq: int) -> None:
    """Ensure that the ring sequence number on disk is at least `seq`.

    If that needs a write, which is rare, outgoing packets wait until the write is complete.
    """
    membership, stored = core.membership, core.membership.stored
    if seq > stored.durable:
        asked = stored.requested
        stored.requested = asked if asked >= seq else _ahead(seq, stored.margin)
        if core.emit(PersistRingSeq(stored.requested)):
            membership.storing = True
            membership.withheld_token = None
        else:
            stored.durable = stored.requested


def renew(core: Core, *, lost_members: bool) -> None:
    """After installing a ring, store a ring sequence number on disk that is well above the current number.

    Future rings can then form without waiting for a disk write. The margin is doubled if `lost_members` is true.
    """
    # The write also checks that the disk is writable. If members were lost, reserve twice as many: a restarted member
    # continues from the end of its own reserve, and so returns with a much higher number.
    _store_ahead(
        core, _ahead(core.membership.token_ring_seq, core.membership.stored.margin * (2 if lost_members else 1))
    )


def retry(core: Core) -> None:
    """Repeat the latest write, which has failed. Until it succeeds, only the numbers up to `durable` can be used."""
    _store(core, core.membership.stored.requested)


def give_up(core: Core) -> None:
    """Make this node's leave say that it cannot write to its disk."""
    core.membership.lacks_disk = True


def note_durable(core: Core) -> None:
    """Record that the ring number is now on disk, and release any token that was held back during the write."""
    membership = core.membership
    token, membership.withheld_token = membership.withheld_token, None
    if token is not None:
        core.loopback.append(token)
    membership.storing = False
    membership.stored.durable = membership.stored.requested


def _store_ahead(core: Core, seq: int) -> None:
    """Reserve the ring sequence numbers up to `seq`, by writing `seq` to disk in the background.

    `seq` must not be lower than any ring sequence number that this node has used so far.
    """
    if seq != core.membership.stored.requested:
        _store(core, seq)


def _store(core: Core, seq: int) -> None:
    stored = core.membership.stored
    stored.requested = seq
    # Until the write completes, the disk may hold either number.
    stored.durable = min(stored.durable, seq)
    if not core.emit(PersistRingSeq(seq, ahead=True)):
        stored.durable = seq


def _ahead(seq: int, margin: int) -> int:
    return max(seq, min(seq + margin, RING_SEQ_MAX - 1))
