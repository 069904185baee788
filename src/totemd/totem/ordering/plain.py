"""The plain visit: a token that asks for nothing comes to a node that lacks nothing.

Nearly every visit is one, and each is in the way of all messages of the ring: so it works on the bytes, without records
and without the steps of `token.handle_token` that would find nothing to do. What is left is that function's arithmetic
(protocol/, chapter "Ordering"); whatever may need more is left to it.
"""

from totemd.ids import NodeId
from totemd.limits import SEQUENCE_WINDOW
from totemd.totem.core import Core, State
from totemd.totem.lending.resting import note_visit, pass_on
from totemd.totem.ordering.delivery import deliver, note_received_by_all
from totemd.totem.ordering.flow import window_packets
from totemd.totem.ordering.sending import send_queued
from totemd.totem.ordering.sequence import MASK, precedes_or_equals
from totemd.totem.ordering.token import RING_SEQ_END, note_idleness, note_rotation, share
from totemd.wire.packets import PLAIN_TOKEN_HEAD, PLAIN_TOKEN_SIZE, pack_plain_token, unpack_plain_token


def visit_plainly(core: Core, data: bytes, sender: NodeId) -> bool:
    """Take the datagram `data` of the member `sender` if it is such a token; False, and nothing is changed, if not."""
    membership, ordering = core.membership, core.ordering
    if len(data) != PLAIN_TOKEN_SIZE or data[:4] != PLAIN_TOKEN_HEAD or membership.state is not State.OPERATIONAL:
        return False
    claimed, target, seq, token_seq, aru, aru_addr, rep, ring_seq, backlog, fcc, retrans_flg, requests = (
        unpack_plain_token(data)
    )
    ring = membership.ring
    window = ordering.window
    if (
        requests
        or seq != ordering.aru
        or claimed != sender
        or claimed == core.me
        or rep != ring.rep
        or ring_seq != ring.seq
        or ordering.unserved
        or ordering.discard_tokens
        or not membership.settled
        or aru > seq
        or seq < ordering.passed_seq
        or seq > RING_SEQ_END - SEQUENCE_WINDOW
        or seq > window.released + SEQUENCE_WINDOW
        or fcc > window_packets(core.parameters, wide=core.lending.in_ring)
        or precedes_or_equals(token_seq, ordering.my_token_seq)
    ):
        return False
    upper = core.upper
    core.stats.orf_token_rx += 1
    note_idleness(core, seq)
    retrans_flg = note_rotation(core, retrans_flg, aru, seq)
    if not aru == ordering.last_aru == ordering.safe_up_to == window.released:
        note_received_by_all(core, aru)
    if awaited := upper.waits_for_token():
        upper.token_received()
    ordering.calm_visits = ordering.calm_visits + 1 if ordering.seq_unchanged else 0
    previous_last_aru, ordering.last_aru = ordering.last_aru, aru
    ordering.cbl = len(ordering.current_queue())
    sent = _send(core, seq, backlog, fcc) if ordering.cbl else 0
    seq += sent
    fcc = (fcc + sent - ordering.trc) & MASK
    backlog = (backlog + ordering.cbl - ordering.pbl) & MASK
    ordering.trc, ordering.pbl = sent, ordering.cbl
    if aru_addr in (core.me, 0) or aru_addr not in membership.new_memb:
        aru, aru_addr = seq, 0
    ordering.aru_count = ordering.aru_count + 1 if aru == previous_last_aru and aru_addr != 0 else 0
    ordering.my_token_seq = token_seq
    target = note_visit(core, target)
    token = pack_plain_token(
        core.me, target, seq, (token_seq + 1) & MASK, aru, aru_addr, rep, ring_seq, backlog, fcc, retrans_flg
    )
    pass_on(core, token, seq, aru)
    if ordering.high_delivered != seq:
        deliver(core)
        awaited = True
    if awaited:
        upper.token_sent()
    return True


class NextToken:
    """What the next token of a ring is like at a node that only has to pass it on."""

    __slots__ = ("fcc_max", "like", "me", "sender", "target")

    def __init__(self, me: NodeId, sender: NodeId, target: NodeId, like: bytes, fcc_max: int) -> None:
        self.me = me
        self.sender = sender
        self.target = target
        """Whose it is before, and whose after."""
        self.like = like
        """Its datagram, but for the numbers in it: token_seq is that of the last one."""
        self.fcc_max = fcc_max


def next_token(core: Core) -> NextToken | None:
    """For who passes the token on by itself, as long as nothing else happens, and has `visit_plainly` know of it later:
    which sends then what has gone, the same token but for its sender, the next token_seq, and seq as aru. None: it may
    need more, as it does if it says that somebody lacks something (aru_addr)."""
    membership, ordering = core.membership, core.ordering
    ring, members = membership.ring, membership.new_memb
    if (
        membership.state is not State.OPERATIONAL
        or ring.rep == core.me
        or core.loopback
        or membership.storing
        or ordering.unserved
        or ordering.discard_tokens
        or not membership.settled
        or ordering.passed_seq > ordering.aru
        or ordering.aru > RING_SEQ_END - 2 * SEQUENCE_WINDOW
        or ordering.trc
        or ordering.pbl
        or ordering.current_queue()
        or core.upper.waits_for_token()
    ):
        return None
    sender = members[members.index(core.me) - 1]
    like = pack_plain_token(sender, 0, 0, ordering.my_token_seq, 0, 0, ring.rep, ring.seq, 0, 0, 0)
    return NextToken(
        core.me, sender, membership.successor(members), like, window_packets(core.parameters, wide=core.lending.in_ring)
    )


def _send(core: Core, seq: int, backlog: int, fcc: int) -> int:
    """Multicast what the queue holds and the token allows; gives how many that were."""
    ordering = core.ordering
    allowed = share(core, backlog, fcc)
    reserve = allowed + window_packets(core.parameters, wide=core.lending.in_ring)
    if ordering.window.released + SEQUENCE_WINDOW - reserve < seq:
        # Peers stop (assert) when a token is further ahead of what they have than the window is long.
        return 0
    _, sent = send_queued(core, ordering.window, seq, allowed, operational=True)
    ordering.aru = ordering.window.contiguous_from(ordering.aru)
    return sent
