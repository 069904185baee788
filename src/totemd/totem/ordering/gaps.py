"""Direct retransmit requests: a node asks one member for a few missing messages (protocol/, "The direct token").

This takes one round trip, whereas requests in the token take several rotations and wake all members. The token remains
the fallback for anything that is not recovered here.
"""

from typing import Final

from totemd.ids import NodeId
from totemd.totem.core import Core, State
from totemd.totem.lending.resting import in_force
from totemd.totem.ordering.flow import BURST_PACKETS
from totemd.wire.packets import FEATURE_GAPS, Gap, encode_gap

# Enough for the loss of one whole burst of packets. A node that misses more is overloaded, and must use the token so
# that flow control slows the senders.
PACKETS_MAX: Final = BURST_PACKETS
"""Maximum number of missing messages that a node requests directly from a member, instead of through the token."""

ANSWER_S: Final = 0.005
"""Time to wait for a member to answer a unicast retransmit request, before requesting the messages through the
token.
"""


def ask(core: Core, nodeid: NodeId, up_to: int) -> None:
    """Ask member `nodeid` by unicast to retransmit the newly missing messages, up to sequence number `up_to`.

    Each message is requested this way only once.
    """
    membership, ordering = core.membership, core.ordering
    first = max(ordering.high, ordering.gap_high) + 1
    count = up_to + 1 - first
    if (
        not 0 < count <= PACKETS_MAX
        or nodeid == core.me
        or nodeid not in membership.memb
        or not membership.features.get(nodeid, 0) & FEATURE_GAPS
        or not in_force(core)
    ):
        return
    if ordering.aru + 1 == first:
        # Extend the wait only if no older gap is open: this gap must not delay the recovery of that one.
        ordering.gap_awaited_until = core.now + ANSWER_S
    ordering.gap_high = up_to
    core.stats.retransmits_requested += count
    core.unicast(nodeid, encode_gap(Gap(core.me, membership.ring, first, count)))


def handle_gap(core: Core, gap: Gap) -> None:
    """Answer a member's unicast retransmit request with those of the requested messages that this node has."""
    membership = core.membership
    if gap.ring != membership.ring or membership.state is not State.OPERATIONAL or gap.sender not in membership.memb:
        return
    core.lending.note_loss(core.now)
    for _, message in core.ordering.window.held(gap.first - 1, gap.first - 1 + min(gap.count, PACKETS_MAX)):
        core.stats.mcast_retx += 1
        core.unicast(gap.sender, message.raw)
