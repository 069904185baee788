"""The fast path for a token without retransmit requests, at a node that misses no message (protocol/, "Ordering").

Nearly all token visits qualify, and their duration adds to every message's latency. So this code works on raw bytes and
skips unneeded steps. The result is the same as with `token.handle_token`, which handles all other cases.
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


def handle_token_fast(core: Core, data: bytes, sender: NodeId) -> bool:
    """Handle a datagram on the fast path if it is a token and no message needs retransmission.

    For any other datagram, change nothing and return False.
    """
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
    """A prediction of the next token to arrive.

    A node with nothing to send can forward a matching token at once, and update its own state afterwards.
    """

    __slots__ = ("fcc_max", "like", "me", "sender", "target")

    def __init__(self, me: NodeId, sender: NodeId, target: NodeId, like: bytes, fcc_max: int) -> None:
        self.me = me
        self.sender = sender
        """The previous member in the ring, from which this node receives the token."""
        self.target = target
        """The next member in the ring, to which this node forwards the token."""
        # Its token_seq is that of the previous token, and its other counters are zero.
        self.like = like
        """A sample token in wire format. The next token is recognized by its likeness to this one."""
        self.fcc_max = fcc_max


def next_token(core: Core) -> NextToken | None:
    """Return a template that lets the caller recognize the next token and forward it without delay.

    Return None if the next token may need full processing. Any other input to the ring invalidates the template.

    When the token arrives, the caller must:

    1. Check aru_addr, and not forward the token if a member is missing messages.
    2. Forward a copy with this node as sender, token_seq incremented, and aru set to seq.
    3. Pass the original to `handle_token_fast`, which updates the ring's state and produces the same copy.
    """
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
    """Multicast as many queued packets as flow control allows, and return their number."""
    ordering = core.ordering
    allowed = share(core, backlog, fcc)
    reserve = allowed + window_packets(core.parameters, wide=core.lending.in_ring)
    if ordering.window.released + SEQUENCE_WINDOW - reserve < seq:
        # corosync fails an assertion if a token is more than one window ahead of the messages that it has.
        return 0
    _, sent = send_queued(core, ordering.window, seq, allowed, operational=True)
    ordering.aru = ordering.window.contiguous_from(ordering.aru)
    return sent
