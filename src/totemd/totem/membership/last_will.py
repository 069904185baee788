"""The last will: a leave message that a helper process sends if the daemon crashes (protocol/, chapter "Membership").

The daemon encodes the message in advance, and again when the ring sequence number changes. Nodes that are forming a
ring would ignore a message with an outdated number.
"""

from typing import Final

from totemd.ids import NodeId
from totemd.limits import PROCESSOR_COUNT_MAX
from totemd.totem.core import Core
from totemd.totem.effects import LastWill
from totemd.totem.membership.state import State
from totemd.wire.packets import FEATURE_LAST_WILL, LEAVE_SENDER, Join, encode_join

NO_WILL: Final = LastWill(b"", repeat=False)


def encode_leave(core: Core, ring_seq: int, features: int = 0) -> bytes:
    """Encode the message that announces that this node is leaving the ring."""
    membership = core.membership
    omitted = set(membership.failed)
    if membership.unilateral and core.detector.guards and not features & FEATURE_LAST_WILL:
        # Receivers take an omitted member for failed, and could not tell that only a minority thinks so.
        omitted &= membership.leavers | membership.crashed
    proc = tuple(nodeid for nodeid in membership.proc if nodeid != core.me and nodeid not in omitted)
    # Only this node is listed as failed, because corosync hits an assertion if a message leaves no live node.
    return encode_join(Join(LEAVE_SENDER, core.me, ring_seq, proc, (core.me,), features))


def renew_will(core: Core) -> None:
    """Update the prepared leave message that a helper process sends if this daemon crashes."""
    will = _will(core)
    if will != core.membership.will:
        core.membership.will = will
        core.emit(will)


def _will(core: Core) -> LastWill:
    membership = core.membership
    others = [nodeid for nodeid in membership.proc if nodeid != core.me and nodeid not in membership.failed]
    is_alone = membership.state is not State.GATHER and not others
    # Before its first ring, a node knows too little about its peers, and its next incarnation may use the same number.
    if is_alone or membership.silent or membership.state is State.LEFT or not (membership.saved or membership.memb):
        return NO_WILL
    if core.me in core.detector.watchdog_nodes:
        # The others would start their fencing timer earlier than with corosync, and the safety margin would shrink.
        return NO_WILL
    features = FEATURE_LAST_WILL
    data = encode_leave(core, membership.join_ring_seq, features)
    # A repeated will would make a corosync node abandon its new ring.
    tolerant = totemd_peers(core)
    return LastWill(data, repeat=len(tolerant) == len(others), copies=tolerant if core.sends_copies else ())


def totemd_peers(core: Core) -> tuple[NodeId, ...]:
    """Return the other candidates that run totemd, to which a duplicate leave does no harm."""
    membership = core.membership
    others = [nodeid for nodeid in membership.proc if nodeid != core.me and nodeid not in membership.failed]
    return tuple(sorted([nodeid for nodeid in others if core.records.seems_to_run_totemd(nodeid)]))


def counts(core: Core, will: Join) -> bool:
    """Return whether to act on `will`, a leave message sent on behalf of a crashed daemon. If so, record it as seen."""
    # Reject duplicates and wills of unknown nodes. Also reject a will if its node has since used a higher ring number,
    # so that a delayed will cannot evict a restarted node.
    membership = core.membership
    sender = will.system_from
    newest = max(membership.join_ring_seqs.get(sender, 0), membership.wills.get(sender, -1) + 1)
    if sender not in membership.proc or will.ring_seq < newest:
        return False
    if membership.is_credible(will.ring_seq) and (
        sender in membership.wills or len(membership.wills) < PROCESSOR_COUNT_MAX
    ):
        membership.wills[sender] = will.ring_seq
    return True
