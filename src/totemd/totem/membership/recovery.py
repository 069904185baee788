"""The RECOVERY state: nodes from the same old ring resend the messages that some of them have missed.

See protocol/, chapter "Recovery".
"""

from collections import deque

from totemd.ids import NodeId, RingId
from totemd.totem.capabilities import TOTEMD
from totemd.totem.core import Core
from totemd.totem.detector import grants, rings
from totemd.totem.membership import commit, introductions
from totemd.totem.membership.state import State
from totemd.totem.ordering.circulation import begin_lap, forward_token, start_token_timers
from totemd.totem.ordering.sequence import MASK, precedes
from totemd.wire.packets import (
    LEASE_WITHHELD,
    CommitEntry,
    CommitToken,
    Mcast,
    OrfToken,
    encode_orf_token,
    encode_submission,
    unwrap,
)

UNSET_ARU = 0xFFFFFFFF


def enter_recovery(core: Core, token: CommitToken) -> None:
    """Enter RECOVERY: forward the commit token, and queue the old ring's messages that a member may be missing."""
    timeouts = commit.timeouts_of(token)
    if not grants.is_covered(core, max(timeouts, default=0.0)):
        # Another member wants a longer failure timeout, which must be on disk first. The token will be retransmitted.
        return
    membership, recovery = core.membership, core.membership.recovery
    core.stats.recovery_entered += 1
    membership.change_state(State.RECOVERY)
    core.ordering.begin_recovery(core.now)
    core.traffic.begin_ring(len(token.members))
    recovery.queue.clear()
    recovery.resent.clear()
    recovery.submissions = deque([encode_submission(each.submission) for each in core.sequencing.term.pending])
    recovery.commit_seq = (token.token_seq + 1) & MASK
    commit.pass_on(
        core,
        CommitToken(
            core.me, recovery.commit_seq, token.ring, token.memb_index, token.members, token.entries, token.leases
        ),
    )
    recovery.timeouts = timeouts
    withheld = [nodeid for nodeid, lease in zip(token.members, token.leases, strict=False) if lease & LEASE_WITHHELD]
    recovery.withheld = tuple(withheld) if timeouts else ()
    rings.recovery_begins(core)
    _plan(core, dict(zip(token.members, token.entries, strict=True)))
    recovery.introducing = deque(introductions.introduce(core))
    recovery.install_seq = 0
    # Counters of an earlier attempt would let this node install before the others.
    recovery.retrans_flg_count = recovery.rotation_counter = 0
    recovery.set_retrans_flg = False
    recovery.originated = False


def _plan(core: Core, entries: dict[int, CommitEntry]) -> None:
    membership, ordering = core.membership, core.ordering
    membership.trans = tuple(
        nodeid for nodeid in membership.memb if nodeid in entries and entries[nodeid].ring == membership.old_ring
    )
    membership.recovery.deliver_from = frozenset(membership.trans)
    # Only the commit token counts, so that all transitional members put the change between the same two messages.
    # A delivery by corosync proves nothing, because it does not make SAFE messages wait.
    proving = [nodeid for nodeid in membership.trans if core.records.has(nodeid, TOTEMD)]
    membership.recovery.confirmed_up_to = max((entries[nodeid].high_delivered for nodeid in proving), default=0)
    parts: dict[RingId, list[NodeId]] = {}
    for nodeid, entry in entries.items():
        parts.setdefault(entry.ring, []).append(nodeid)
    membership.recovery.largest_part = tuple(max(parts.values(), key=lambda part: (len(part), -part[0])))
    old = [entries[nodeid] for nodeid in membership.trans]
    if all(entry.received_flg for entry in old):
        return
    low = min((entry.aru for entry in old), default=ordering.old_high)
    for _, message in ordering.window.held(low, ordering.old_high):
        membership.recovery.queue.append(message)
    if membership.recovery.queue:
        core.log(
            "notice",
            f"recovery: resending {len(membership.recovery.queue)} messages of the previous ring {membership.old_ring}",
        )


def handle_commit_token_in_recovery(core: Core, token: CommitToken) -> None:
    """Send the new ring's first regular token when the commit token returns to the representative.

    At that point, all members are in RECOVERY.
    """
    membership, recovery = core.membership, core.membership.recovery
    if not membership.is_representative or recovery.originated or token.ring != membership.ring:
        return
    if precedes(token.token_seq, recovery.commit_seq):
        # This is a duplicate from the previous rotation. Other members still need the commit token to enter RECOVERY.
        return
    recovery.originated = True
    recovery.set_retrans_flg = bool(recovery.unsent)
    first = OrfToken(core.me, 0, 0, 0, UNSET_ARU, core.me, membership.ring, 0, 0, int(recovery.set_retrans_flg), ())
    forward_token(core, encode_orf_token(first))
    start_token_timers(core)
    begin_lap(core)


def note_recovered(core: Core, message: Mcast) -> None:
    """Record that another member has resent a message of the old ring during recovery, so that this node need not."""
    inner = unwrap(message)
    if isinstance(inner, Mcast) and inner.ring == core.membership.old_ring:
        core.membership.recovery.resent.add(inner.seq)


def next_to_recover(core: Core) -> bytes | None:
    """Return the next part of this node's record, or else an old packet that no member has resent yet, or None."""
    # If every member resent every message, the duplicates could fill the window of a large, busy ring and block
    # recovery.
    recovery = core.membership.recovery
    if recovery.introducing:
        return recovery.introducing.popleft()
    while recovery.queue:
        message = recovery.queue.popleft()
        if message.seq not in recovery.resent:
            recovery.resent.add(message.seq)
            return message.raw
    return recovery.submissions.popleft() if recovery.submissions else None


def count_rotations(core: Core, retrans_flg: int, token_seq_high: int, token_aru: int) -> tuple[int, bool]:
    """Detect the end of RECOVERY by counting token rotations in which no member had old messages to resend.

    Call this at each token arrival. Return the token's new retrans_flg, and whether to install the ring now.
    """
    # All members must count identically. One that installed the ring too early would send ordinary messages to others
    # that are not ready for them.
    membership, recovery = core.membership, core.membership.recovery
    if recovery.unsent:
        if not retrans_flg:
            retrans_flg = 1
            recovery.set_retrans_flg = True
    elif retrans_flg and recovery.set_retrans_flg:
        retrans_flg = 0
        recovery.set_retrans_flg = False
    recovery.retrans_flg_count = 0 if retrans_flg else recovery.retrans_flg_count + 1
    if recovery.retrans_flg_count == 2:
        recovery.install_seq = token_seq_high
    if recovery.retrans_flg_count >= 2 and not membership.received_flg and recovery.install_seq <= core.ordering.aru:
        membership.received_flg = True
    if recovery.retrans_flg_count >= 3 and recovery.install_seq <= token_aru:
        recovery.rotation_counter += 1
    else:
        recovery.rotation_counter = 0
    if recovery.rotation_counter < 2:
        return retrans_flg, False
    recovery.rotation_counter = recovery.retrans_flg_count = 0
    return retrans_flg, True
