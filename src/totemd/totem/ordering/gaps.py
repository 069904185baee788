"""Direct retransmit requests: a node asks one member for a few missing messages (protocol/, "The sequencer").

This takes one round trip, whereas requests in the token take several rotations and wake all members.
"""

from collections.abc import Collection
from typing import Final

from totemd.ids import NodeId
from totemd.totem import capabilities
from totemd.totem.core import Core
from totemd.totem.membership.state import State
from totemd.totem.ordering.flow import BURST_PACKETS
from totemd.totem.ordering.window import Window
from totemd.wire.packets import Gap, encode_gap

# Enough for the loss of one whole burst of packets. A node that misses more is overloaded, and must not be flooded.
PACKETS_MAX: Final = BURST_PACKETS
"""Maximum number of missing messages that a node requests at a time."""


def ask(core: Core, informant: NodeId, up_to: int) -> None:
    """Request the messages after `high` and through `up_to`, which a packet of `informant` has revealed."""
    first = core.ordering.high + 1
    if first <= up_to and core.sequencing.capable and core.membership.state is State.OPERATIONAL:
        _request(core, informant, first, min(up_to, first + PACKETS_MAX - 1))


def ask_again(core: Core) -> int:
    """Request the oldest missing messages, and return the highest number among them."""
    ordering = core.ordering
    first = ordering.aru + 1
    last = first
    for seq in ordering.window.missing(first, min(ordering.high, ordering.aru + PACKETS_MAX)):
        if seq > last + 1:
            _request(core, core.membership.ring.rep, first, last)
            first = seq
        last = seq
    _request(core, core.membership.ring.rep, first, last)
    return last


def catch_up(core: Core, members: Collection[NodeId]) -> None:
    """Ask `members` for whatever follows the messages that this node has, because their side is about to lose quorum.

    The recovery would deliver these messages between the loss of quorum and the membership change, where corosync
    shows a libcpg client none.
    """
    if not core.keeps_corosync_order or core.now < core.traffic.caught_up_at + core.detector.timing.interval_s:
        return
    core.traffic.caught_up_at = core.now
    request = encode_gap(Gap(core.me, core.membership.ring, core.ordering.aru + 1, PACKETS_MAX, True))
    for nodeid in members:
        if core.records.has(nodeid, capabilities.TOTEMD):
            core.unicast(nodeid, request)


def _request(core: Core, informant: NodeId, first: int, last: int) -> None:
    # Asking the sequencer also tests the path on which its further messages have to come.
    nodeid = core.sequencing.term.sequencer or informant
    if nodeid != core.me and nodeid in core.membership.memb:
        count = last + 1 - first
        assert 0 < count <= PACKETS_MAX, "the request would not be answered in full"
        core.stats.retransmits_requested += count
        for seq in range(first, last + 1):
            core.traffic.requested_at.setdefault(seq, core.now)
        gap = Gap(core.me, core.membership.ring, first, count, core.traffic.reordering.is_likely)
        core.unicast(nodeid, encode_gap(gap))


def may_be_overtaken(core: Core, window: Window, token_seq: int) -> bool:
    """Time the messages that are missing at a visit of the token, and return whether such messages tend to be late."""
    # A recovery numbers its messages anew, and does not time their arrival.
    if core.membership.state is State.OPERATIONAL:
        for seq in window.missing(core.ordering.aru, token_seq):
            core.traffic.requested_at.setdefault(seq, core.now)
    return core.traffic.reordering.is_likely


def note_arrival(core: Core, seq: int) -> None:
    """Note that a missing message is here. If no answer can have come yet, the network has only reordered it."""
    traffic = core.traffic
    if seq in traffic.requested_at:
        hop_s = core.sequencing.round_trip.lap_s / len(core.membership.memb)
        was_late = core.now - traffic.requested_at.pop(seq) < hop_s
        traffic.reordering.note(was_late=was_late)


def handle_gap(core: Core, gap: Gap) -> None:
    """Answer a member's unicast retransmit request with those of the requested messages that this node has.

    In each round, the answers load no port more than a window of broadcasts does, but every member gets one message.
    """
    membership = core.membership
    if gap.ring != membership.ring or membership.state is not State.OPERATIONAL or gap.sender not in membership.memb:
        return
    core.sequencing.note_loss()
    ordering = core.ordering
    traffic = core.traffic
    repairs = core.traffic.repairs
    round_s = core.sequencing.round_trip.seconds + traffic.window.queueing_s(core.now)
    repairs.advance(core.now, round_s)
    before_gap = gap.first - 1
    held = ordering.window.held(before_gap, before_gap + min(gap.count, PACKETS_MAX))
    wanted = [message for seq, message in held if not repairs.is_on_its_way(gap.sender, seq)]
    if not wanted:
        return
    is_first = gap.sender not in repairs.lost_bytes
    lost_bytes = repairs.lost_bytes.get(gap.sender, 0) + sum([len(message.raw) for message in wanted])
    repairs.lost_bytes[gap.sender] = lost_bytes
    if not gap.is_doubtful and traffic.window.is_overflow(lost_bytes):
        traffic.window.note_overflow(max(ordering.safe_up_to, ordering.last_aru), ordering.high)
        traffic.overflowed_packets = min(PACKETS_MAX, traffic.overflowed_packets + len(wanted))
    for message in wanted:
        if not is_first and not traffic.may_repair(gap.sender, len(message.raw)):
            return
        is_first = False
        repairs.note_sent(gap.sender, message.seq, len(message.raw))
        core.stats.mcast_retx += 1
        core.unicast(gap.sender, message.raw)
