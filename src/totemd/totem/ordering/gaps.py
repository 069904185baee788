"""Who lacks a few messages asks one member for them (protocol/, chapter "The direct token").

That takes a packet there and back. The token's requests take several rotations and wake all members; they remain for
whatever is not mended here.
"""

from typing import Final

from totemd.ids import NodeId
from totemd.totem.core import Core, State
from totemd.totem.lending.resting import in_force
from totemd.totem.ordering.flow import BURST_PACKETS
from totemd.wire.packets import FEATURE_GAPS, Gap, encode_gap

PACKETS_MAX: Final = BURST_PACKETS
"""Of a gap that is mended so: as many may get lost together. Who lacks more cannot keep up, and the token's flow
control has to know."""

ANSWER_S: Final = 0.005
"""How long the answer is waited for before the token is made to rotate."""


def ask(core: Core, nodeid: NodeId, up_to: int) -> None:
    """That member has shown that there are messages up to here, beyond the highest one that has come. Each is asked for
    once."""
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
        # Else an older gap is open, and must not be waited for any longer because of this one.
        ordering.gap_awaited_until = core.now + ANSWER_S
    ordering.gap_high = up_to
    core.stats.retransmits_requested += count
    core.unicast(nodeid, encode_gap(Gap(core.me, membership.ring, first, count)))


def handle_gap(core: Core, gap: Gap) -> None:
    """Send a member what it lacks, as far as it is here."""
    membership = core.membership
    if gap.ring != membership.ring or membership.state is not State.OPERATIONAL or gap.sender not in membership.memb:
        return
    for _, message in core.ordering.window.held(gap.first - 1, gap.first - 1 + min(gap.count, PACKETS_MAX)):
        core.stats.mcast_retx += 1
        core.unicast(gap.sender, message.raw)
