"""GATHER where some nodes do not hear others: who is left out, and when it is met again (protocol/, chapter "Partial
connectivity")."""

from collections.abc import Collection
from math import inf
from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.limits import IP_UDP_HEADERS
from totemd.totem.core import Core, State
from totemd.totem.detector import untold
from totemd.totem.detector.hearing import SHOW_S
from totemd.totem.membership.commit import RING_SEQ_STEP
from totemd.wire.hearing import CALLS, ROLL, decode_heard, encode_heard
from totemd.wire.packets import (
    FEATURE_DIRECT_TOKEN,
    Join,
    MergeDetect,
    encode_join,
    encode_merge_detect,
    silence_feature,
)

ANSWER_AGAIN_S: Final = 1.0
"""How often at most a member shows itself because others call, and answers who is kept apart."""


def own_join(core: Core, ring_seq: int, proc: tuple[NodeId, ...], failed: tuple[NodeId, ...], table: bytes) -> bytes:
    """A join with all that this node has to say; without the table if that makes it too long for a packet."""
    membership = core.membership
    features = FEATURE_DIRECT_TOKEN if core.parameters.direct_token else 0
    features |= silence_feature(core.parameters.silence_s) | membership.announced
    data = encode_join(Join(core.me, core.me, ring_seq, proc, failed, features, membership.nodelist, table))
    if len(data) > core.parameters.netmtu_bytes - IP_UDP_HEADERS[True]:
        data = encode_join(Join(core.me, core.me, ring_seq, proc, failed, features, membership.nodelist))
    return data


def look(core: Core) -> None:
    """Before a join is said: leave out with whom no ring can be, if all is known by now."""
    membership, detector = core.membership, core.detector
    if detector.hearing.said > 1:
        candidates = [nodeid for nodeid in membership.proc if nodeid not in membership.failed]
        _leave_out(core, detector.hearing.choose(membership.proc, candidates))
        # There are none where a node that receives nothing has given up everybody: it begins anew, alone.
        if candidates and detector.hearing.waits_in_vain(candidates):
            # Whoever waits for a commit token listens to no older joins.
            membership.refused_ring_seq = max(membership.refused_ring_seq, membership.token_ring_seq + RING_SEQ_STEP)
            membership.consensus_deadline = core.now + core.parameters.consensus_timeout_s


def follow(core: Core, join: Join) -> None:
    """Another node has chosen; all choose alike."""
    if core.membership.proc.keys() == set(join.proc_list) and _leave_out(core, core.detector.hearing.follow(join)):
        core.membership.join_deadline = core.now


def _leave_out(core: Core, nodes: Collection[NodeId]) -> bool:
    membership = core.membership
    new = [nodeid for nodeid in nodes if nodeid not in membership.failed]
    if not new:
        return False
    for nodeid in new:
        untold.give_up(core, nodeid, core.now)
    membership.consensus = {core.me}
    membership.consensus_deadline = core.now + core.parameters.consensus_timeout_s
    for speaker, listener in sorted(core.detector.hearing.cuts):
        core.log("warning", f"node {listener} does not hear node {speaker}")
    core.log("warning", f"no ring is possible with node {', '.join(map(str, new))} as long as that is so")
    return True


def is_kept_apart(core: Core, sender: NodeId, join: Join | None = None) -> bool:
    """Whether what a node of another ring says is to be ignored: a ring with it and those it is with would not work."""
    membership = core.membership
    hearing = core.detector.hearing
    if not hearing.cuts or sender in membership.proc:
        return False
    if join is None:
        theirs = set(hearing.companions(sender))
    else:
        theirs = set(join.proc_list).difference(join.failed_list)
    # Who may not be in the next ring is in nobody's way.
    ours = (
        set(membership.memb) - membership.barred
        if membership.state is State.OPERATIONAL
        else membership.proc.keys() - membership.failed.keys()
    )
    if not hearing.keeps_apart(theirs.union(ours)):
        return False
    if membership.state is State.OPERATIONAL:
        hearing.show_deadline = min(hearing.show_deadline, core.now + SHOW_S)
    return True


def tell_why(core: Core, nodeid: NodeId) -> None:
    """A node that is kept apart would like to join, so it does not know why it cannot: it has started anew."""
    membership = core.membership
    hearing = core.detector.hearing
    if membership.state is not State.OPERATIONAL or core.now - hearing.told_at < ANSWER_AGAIN_S:
        return
    reason = hearing.reason_for(nodeid, membership.memb)
    if reason is not None:
        hearing.told_at = core.now
        nodes, table = reason
        core.unicast(nodeid, own_join(core, membership.ring.seq, tuple(sorted(nodes)), (), table))


def note_heard(core: Core, packet: Join | MergeDetect) -> None:
    """That this packet came here shows that a link works. Messages show nothing: others may have sent them again."""
    core.detector.hearing.hears(packet.system_from, core.now, packet if isinstance(packet, Join) else None)
    if isinstance(packet, MergeDetect):
        if packet.ring == core.membership.ring:
            core.detector.roll_call.note(packet.system_from, core.now)
        if packet.heard:
            _take_heard(core, packet)


def speak(core: Core) -> None:
    """It is this node's turn to be heard by the other members."""
    if core.membership.state is not State.OPERATIONAL:
        core.detector.roll_call.deadline = inf
        return
    heard = core.detector.roll_call.speak(core.now)
    _send_merge_detect(core, b"" if heard is None else encode_heard(ROLL, heard))


def show(core: Core, flags: int) -> None:
    """Show this node to the others, whoever speaks for the ring."""
    core.detector.hearing.shown_at = core.now
    _send_merge_detect(core, whom_we_hear(core, flags))


def _send_merge_detect(core: Core, heard: bytes) -> None:
    core.stats.memb_merge_detect_tx += 1
    core.broadcast(
        encode_merge_detect(MergeDetect(core.me, core.me, core.membership.ring, core.membership.nodelist, heard)),
        to_self=False,
    )


def whom_we_hear(core: Core, flags: int = 0) -> bytes:
    """What a merge detect says of nodes of other rings; nothing while no cuts are known."""
    hearing = core.detector.hearing
    return encode_heard(flags, hearing.outside(core.membership.memb, core.now)) if hearing.cuts or flags else b""


def show_again(core: Core) -> None:
    """It is time to."""
    hearing = core.detector.hearing
    after_s = (
        hearing.show_after_s(core.membership.memb, core.now) if core.membership.state is State.OPERATIONAL else inf
    )
    hearing.show_deadline = core.now + after_s
    if after_s != inf:
        show(core, CALLS)


def _take_heard(core: Core, packet: MergeDetect) -> None:
    """A node says whom it hears outside of its ring."""
    membership, detector = core.membership, core.detector
    try:
        flags, nodes = decode_heard(packet.heard)
    except BadPacket:
        return
    if flags & ROLL:
        if packet.ring == membership.ring:
            detector.roll_call.told(packet.system_from, nodes)
        return
    detector.hearing.cuts.difference_update([(nodeid, packet.system_from) for nodeid in nodes])
    called = flags & CALLS and packet.ring == membership.ring and membership.state is State.OPERATIONAL
    if called and core.now - detector.hearing.shown_at >= ANSWER_AGAIN_S:
        # It hears somebody who is kept apart, and we perhaps do not, nor know of it.
        show(core, 0)
