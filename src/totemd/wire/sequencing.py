"""The packets and token marks of the sequencer protocol (protocol/, chapter "The sequencer")."""

from struct import Struct
from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId, RingId
from totemd.record import record

# A submission is as long as an mcast and has its ring id in the same place, because recovery encapsulates both.
SUBMISSION: Final = Struct("<HbbBIIQiIQI4x")
REFUSAL: Final = Struct("<HbbBI4xIQIIQ")
PROGRESS: Final = Struct("<HbbBI4xIQII")

STAMP_MAX: Final = (1 << 62) - 1

# The flags in byte 4 of a submission, and of a progress report.
SAFE: Final = 1
BACKLOG: Final = 2
EXEMPT: Final = 4
ASKS: Final = 1

# The flags in the top bits of the sequencer's clock in an mcast: who shall acknowledge the message.
ASKS_CONFIRMERS: Final = 0x20
ASKS_ALL: Final = 0x40
ASKS_OFFSET: Final = 40
"""The byte of an mcast that has these flags."""
ASKS_SHIFT: Final = 56

# The token's target_nodeid: a magic number, a countdown of rotations since a member objected to a sequencer, and
# whether a sequencer orders.
TOKEN_MARK: Final = 0x0D12EC80
MARK_OBJECTIONS: Final = 3
MARK_IDLE: Final = 4


@record
class Submission:
    """A member's packet for the sequencer to order."""

    sender: NodeId
    ring: RingId
    term: int
    index: int
    """The number of packets that the sender has submitted earlier in this term."""
    stamp: int
    this_seqno: int
    safe: bool
    has_backlog: bool
    payload: bytes
    needs_confirmation: bool = True


@record
class Refusal:
    """The sequencer expects the receiver's submission `index` next, with a stamp above `stamp`."""

    sender: NodeId
    ring: RingId
    term: int
    index: int
    stamp: int


@record
class Progress:
    """The sender has all messages up to `aru`, and knows that every member has those up to `stable`."""

    sender: NodeId
    ring: RingId
    aru: int
    stable: int
    asks: bool


def marks_of(target: int) -> int:
    """Return the MARK_* bits of a token's target_nodeid; 0 if it lacks the magic number."""
    marks = target ^ TOKEN_MARK
    return marks if marks < 2 * MARK_IDLE else 0


def _require(data: bytes, size: int, name: str) -> None:
    if len(data) < size:
        raise BadPacket(f"{name} truncated", f"{len(data)} bytes, expected at least {size}")


def decode_submission(data: bytes) -> Submission:
    _require(data, SUBMISSION.size, "submission")
    _, _, _, flags, sender, term, stamp, this_seqno, rep, seq, index = SUBMISSION.unpack_from(data)
    return Submission(
        sender=sender,
        ring=RingId(rep, seq),
        term=term,
        index=index,
        stamp=stamp,
        this_seqno=this_seqno,
        safe=bool(flags & SAFE),
        has_backlog=bool(flags & BACKLOG),
        payload=data[SUBMISSION.size :],
        needs_confirmation=not flags & EXEMPT,
    )


def decode_refusal(data: bytes) -> Refusal:
    _require(data, REFUSAL.size, "refusal")
    _, _, _, _, sender, rep, seq, term, index, stamp = REFUSAL.unpack_from(data)
    if stamp > STAMP_MAX:
        raise BadPacket("absurd stamp", str(stamp))
    return Refusal(sender, RingId(rep, seq), term, index, stamp)


def decode_progress(data: bytes) -> Progress:
    _require(data, PROGRESS.size, "progress report")
    _, _, _, flags, sender, rep, seq, aru, stable = PROGRESS.unpack_from(data)
    return Progress(sender, RingId(rep, seq), aru, stable, bool(flags & ASKS))
