"""Sends and handles merge detect packets, by which separate rings find each other (protocol/, "Membership").

Within a ring, totemd also uses these packets to report which members each node can hear.
"""

from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId, RingId
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.core import Core
from totemd.totem.detector import admission, grants
from totemd.totem.membership import gather
from totemd.totem.membership.state import State
from totemd.wire.hearing import decode_heard, encode_heard
from totemd.wire.packets import MergeDetect, encode_merge_detect

MERGE_DETECT_INTERVAL_S: Final = 2.0
"""Maximum seconds between an idle ring's merge detect packets while totemd's own failure detector is active."""


def merge_detect(core: Core, heard: bytes = b"") -> bytes:
    """Encode a merge detect packet, which announces this node's ring and nodelist to other rings.

    `heard` is an optional encoded report of the nodes from which this node receives packets.
    """
    core.stats.memb_merge_detect_tx += 1
    return encode_merge_detect(MergeDetect(core.me, core.me, core.membership.ring, core.membership.nodelist, heard))


def announce_idle_ring(core: Core) -> None:
    """Multicast a merge detect packet so that other rings discover this idle ring.

    Only the representative sends it, at a limited rate that does not depend on how often the token rotates.
    """
    membership = core.membership
    interval_s = min(MERGE_DETECT_INTERVAL_S, core.parameters.token_hold_timeout_s) if core.detector.guards else 0.0
    membership.merge_detect_sent(core.now + interval_s)
    if membership.state is State.OPERATIONAL and membership.is_representative:
        core.broadcast(merge_detect(core), to_self=False)


def answer_roll_call(core: Core) -> None:
    """Multicast this node's periodic reachability report: the list of members that it hears."""
    heard = core.detector.roll_call.speak(core.now)
    if core.membership.state is State.OPERATIONAL:
        core.broadcast(merge_detect(core, b"" if heard is None else encode_heard(heard)), to_self=False)


def handle_merge_detect(core: Core, packet: MergeDetect) -> None:
    """Handle a merge detect packet.

    A packet from another ring may start a merge. A packet from this ring may report which members its sender can hear.
    """
    core.stats.memb_merge_detect_rx += 1
    sender, roll_call = packet.system_from, core.detector.roll_call
    if packet.ring != core.membership.ring:
        handle_other_ring(core, sender, packet.ring, "merge detect", installed=True)
        return
    roll_call.note(sender, core.now)
    if not packet.heard:
        return
    try:
        nodes = decode_heard(packet.heard)
    except BadPacket:
        return
    roll_call.told(sender, nodes)


def handle_other_ring(core: Core, sender: NodeId, ring: RingId, what: str, *, installed: bool) -> None:
    """React to a packet from another ring, normally by entering the GATHER state so that the two rings merge.

    `what` is the name of the packet type, for the log. `installed` is true if the sender's ring has finished forming.
    """
    membership = core.membership
    if installed:
        gather.note_installed(core, sender, ring.seq)
        grants.release(core, sender, ring.seq - 1)
    if membership.state not in (State.OPERATIONAL, State.GATHER) or sender in membership.barred:
        return
    if sender in membership.memb and ring.seq < membership.ring.seq:
        # A delayed packet from a current member's previous ring is ignored.
        return
    if ring == membership.over[0] and core.now < membership.over[1]:
        # The sender may have left since. If it has not, it will send more packets.
        return
    if gather.is_late(core, sender, ring.seq) or admission.ignores(core, sender):
        return
    if membership.state is State.OPERATIONAL:
        gather.meet(core, sender, Cause(CauseKind.OTHER_RING, (sender,), (what, ring)))
    elif sender not in membership.proc:
        gather.add_candidate(core, sender)
        gather.enter_gather(core, Cause(CauseKind.NODE_HEARD, (sender,), (what,)))
