"""RECOVERY: members of one old ring give each other its missing messages (protocol/, chapter "Recovery")."""

from totemd.errors import BadPacket
from totemd.ids import NodeId, RingId
from totemd.totem.core import Core, State
from totemd.totem.detector import grants, rings
from totemd.totem.membership import commit
from totemd.totem.ordering.circulation import begin_lap, forward_token, start_token_timers
from totemd.totem.ordering.sequence import MASK, precedes
from totemd.wire.packets import (
    LEASE_WITHHELD,
    CommitEntry,
    CommitToken,
    Mcast,
    OrfToken,
    decode_packet,
    encode_orf_token,
)

UNSET_ARU = 0xFFFFFFFF


def enter_recovery(core: Core, token: CommitToken) -> None:
    """Pass the complete commit token on and queue every old message that somebody may lack."""
    timeouts = commit.timeouts_of(token)
    if not grants.is_covered(core, max(timeouts, default=0.0)):
        # Another member wants a longer failure timeout, which has to be on the disk first. The token is sent again.
        return
    membership = core.membership
    core.stats.recovery_entered += 1
    membership.change_state(State.RECOVERY)
    core.ordering.begin_recovery(core.now)
    membership.recovery_queue.clear()
    membership.recovered.clear()
    membership.commit_seq = (token.token_seq + 1) & MASK
    commit.pass_on(
        core,
        CommitToken(
            core.me, membership.commit_seq, token.ring, token.memb_index, token.members, token.entries, token.leases
        ),
    )
    membership.tried_timeouts = timeouts
    withheld = [nodeid for nodeid, lease in zip(token.members, token.leases, strict=False) if lease & LEASE_WITHHELD]
    membership.tried_withheld = tuple(withheld) if timeouts else ()
    rings.recovery_begins(core)
    _plan(core, dict(zip(token.members, token.entries, strict=True)))
    membership.install_seq = 0
    # Counters of an earlier attempt would let this node install before the others.
    membership.retrans_flg_count = membership.rotation_counter = 0
    membership.set_retrans_flg = False
    membership.originated = False


def _plan(core: Core, entries: dict[int, CommitEntry]) -> None:
    membership, ordering = core.membership, core.ordering
    membership.trans = tuple(
        nodeid for nodeid in membership.memb if nodeid in entries and entries[nodeid].ring == membership.old_ring
    )
    membership.deliver_from = frozenset(membership.trans)
    parts: dict[RingId, list[NodeId]] = {}
    for nodeid, entry in entries.items():
        parts.setdefault(entry.ring, []).append(nodeid)
    membership.largest_part = tuple(max(parts.values(), key=lambda part: (len(part), -part[0])))
    old = [entries[nodeid] for nodeid in membership.trans]
    if all(entry.received_flg for entry in old):
        return
    low = min((entry.aru for entry in old), default=ordering.old_high)
    for _, message in ordering.window.held(low, ordering.old_high):
        membership.recovery_queue.append(message)
    if membership.recovery_queue:
        core.log(
            "notice",
            f"re-sending {len(membership.recovery_queue)} messages of ring {membership.old_ring} to its survivors",
        )


def handle_commit_token_in_recovery(core: Core, token: CommitToken) -> None:
    """The commit token came back to the representative: everybody is in recovery, the ordering token may start."""
    membership = core.membership
    if not membership.is_representative or membership.originated or token.ring != membership.ring:
        return
    if precedes(token.token_seq, membership.commit_seq):
        # A copy of the one that began this: others have yet to enter recovery, and would have no token to do it with.
        return
    membership.originated = True
    membership.set_retrans_flg = bool(membership.recovery_queue)
    first = OrfToken(core.me, 0, 0, 0, UNSET_ARU, core.me, membership.ring, 0, 0, int(membership.set_retrans_flg), ())
    forward_token(core, encode_orf_token(first))
    start_token_timers(core)
    begin_lap(core)


def note_recovered(core: Core, message: Mcast) -> None:
    """An old message has a number on the new ring: all will get it, so nobody need send it once more."""
    inner = unwrap(message)
    if inner is not None and inner.ring == core.membership.old_ring:
        core.membership.recovered.add(inner.seq)


def next_to_recover(core: Core) -> Mcast | None:
    """The next old message that has not been sent again yet. If every survivor sent all it has, what one of many nodes
    missed of a busy ring would be more than a window holds, and the recovery could not end."""
    membership = core.membership
    while membership.recovery_queue:
        message = membership.recovery_queue.popleft()
        if message.seq not in membership.recovered:
            membership.recovered.add(message.seq)
            return message
    return None


def unwrap(message: Mcast) -> Mcast | None:
    """The old message inside a recovery message; None if there is none."""
    try:
        inner = decode_packet(message.payload)
    except BadPacket:
        return None
    return inner if isinstance(inner, Mcast) else None


def count_rotations(core: Core, retrans_flg: int, token_seq_high: int, token_aru: int) -> tuple[int, bool]:
    """One visit's bookkeeping of who still has old messages to send: gives the token's new retrans_flg, and whether
    this is the visit in which the ring is installed. All members must count alike, or one would send ordinary messages
    to others that are not ready for them."""
    membership = core.membership
    if membership.recovery_queue:
        if not retrans_flg:
            retrans_flg = 1
            membership.set_retrans_flg = True
    elif retrans_flg and membership.set_retrans_flg:
        retrans_flg = 0
        membership.set_retrans_flg = False
    membership.retrans_flg_count = 0 if retrans_flg else membership.retrans_flg_count + 1
    if membership.retrans_flg_count == 2:
        membership.install_seq = token_seq_high
    if (
        membership.retrans_flg_count >= 2
        and not membership.received_flg
        and membership.install_seq <= core.ordering.aru
    ):
        membership.received_flg = True
    if membership.retrans_flg_count >= 3 and membership.install_seq <= token_aru:
        membership.rotation_counter += 1
    else:
        membership.rotation_counter = 0
    if membership.rotation_counter < 2:
        return retrans_flg, False
    membership.rotation_counter = membership.retrans_flg_count = 0
    return retrans_flg, True
