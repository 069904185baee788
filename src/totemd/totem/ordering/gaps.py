"""Direct retransmit requests: a node asks one member for a few missing messages (protocol/, "The sequencer").

This takes one round trip, whereas requests in the token take several rotations and wake all members.
"""

from typing import Final

from totemd.ids import NodeId
from totemd.totem.core import Core, State
from totemd.totem.ordering.flow import BURST_PACKETS
from totemd.wire.packets import Gap, encode_gap

# Enough for the loss of one whole burst of packets. A node that misses more is overloaded, and must not be flooded.
PACKETS_MAX: Final = BURST_PACKETS
"""Maximum number of missing messages that a node requests at a time."""


def ask(core: Core, witness: NodeId, up_to: int) -> None:
    """Request the messages after `high` and through `up_to`, which a packet of `witness` has revealed."""
    first = core.ordering.high + 1
    if 0 <= up_to - first < PACKETS_MAX and core.sequencing.capable and core.membership.state is State.OPERATIONAL:
        _request(core, witness, first, up_to)


def ask_again(core: Core) -> int:
    """Request the oldest missing messages, and return the highest number among them."""
    ordering = core.ordering
    first = last = ordering.aru + 1
    for seq in ordering.window.missing(first, min(ordering.high, ordering.aru + PACKETS_MAX)):
        if seq > last + 1:
            _request(core, core.membership.ring.rep, first, last)
            first = seq
        last = seq
    _request(core, core.membership.ring.rep, first, last)
    return last


def _request(core: Core, witness: NodeId, first: int, last: int) -> None:
    # Asking the sequencer also tests the path on which its further messages have to come.
    nodeid = core.sequencing.term.sequencer or witness
    if nodeid != core.me and nodeid in core.membership.memb:
        core.stats.retransmits_requested += last + 1 - first
        core.unicast(nodeid, encode_gap(Gap(core.me, core.membership.ring, first, last + 1 - first)))


def handle_gap(core: Core, gap: Gap) -> None:
    """Answer a member's unicast retransmit request with those of the requested messages that this node has."""
    membership = core.membership
    if gap.ring != membership.ring or membership.state is not State.OPERATIONAL or gap.sender not in membership.memb:
        return
    core.sequencing.note_loss()
    for _, message in core.ordering.window.held(gap.first - 1, gap.first - 1 + min(gap.count, PACKETS_MAX)):
        core.stats.mcast_retx += 1
        core.unicast(gap.sender, message.raw)
