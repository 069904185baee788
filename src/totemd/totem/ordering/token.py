"""Handling of the regular token in the OPERATIONAL and RECOVERY states (protocol/, chapter "Ordering").

Do not reorder the steps of token handling: peers use the forwarded token's fields to infer what this node has done.
"""

from math import inf
from typing import Final

from totemd.ids import NodeId, RingId
from totemd.limits import RETRANSMIT_ENTRIES_MAX, SEQUENCE_WINDOW
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.core import Core
from totemd.totem.detector import timeout_change, verdicts
from totemd.totem.membership.gather import enter_gather, fail_to_receive, settle
from totemd.totem.membership.install import install_ring
from totemd.totem.membership.recovery import count_rotations
from totemd.totem.membership.state import State
from totemd.totem.ordering import delivery, gaps, hold, rotation
from totemd.totem.ordering.circulation import handle_copy
from totemd.totem.ordering.flow import allowance, visit_packets, window_packets
from totemd.totem.ordering.sending import send_queued
from totemd.totem.ordering.sequence import MASK, precedes, precedes_or_equals
from totemd.totem.ordering.window import Window
from totemd.totem.sequencing import progress, terms
from totemd.totem.sequencing.timers import US_PER_S
from totemd.wire.packets import OrfToken, encode_orf_token
from totemd.wire.sequencing import MARK_OBJECTIONS, marks_of

RING_SEQ_END: Final = 0x70000000
"""The message sequence number at which a new ring is formed, so that numbering restarts long before it could wrap."""

CALM_VISITS: Final = 3
"""If the token's `fcc` still exceeds the window size after this many idle token visits, it is treated as corrupt."""

# Fewer visits could just mean repeated packet loss, which is common for large, fragmented messages.
UNSERVED_VISITS_MIN: Final = 20
"""Minimum number of token visits with a retransmit request unanswered before the message counts as lost for good."""

REPAIR_WAIT_S: Final = 0.1
"""The longest time for which a missing message keeps a node from sending, so that a lossy link cannot starve it."""

SLOWER_S: Final = 0.005
"""The longest time, in seconds, by which the token is assumed to overtake a multicast.

If a token rotation takes at least this long, a missing message is probably lost rather than late. It is then requested
sooner, by capping miss_count_const at 2.
"""


def handle_token(core: Core, token: OrfToken) -> None:
    """Process a received token.

    Handle retransmit requests, send queued messages, update flow control, forward the token, and deliver messages.
    """
    membership, ordering = core.membership, core.ordering
    core.stats.orf_token_rx += 1
    operational = membership.state is State.OPERATIONAL
    if (
        ordering.discard_tokens
        or token.ring != membership.ring
        or not (operational or membership.state is State.RECOVERY)
    ):
        return
    if precedes_or_equals(token.token_seq, ordering.my_token_seq):
        core.stats.duplicate_tokens += 1
        if token.token_seq == ordering.my_token_seq:
            handle_copy(core)
        return
    window = ordering.window if operational else ordering.recovery_window
    if not ordering.passed_seq <= token.seq <= window.released + 2 * SEQUENCE_WINDOW:
        # Senders keep seq within one window of the messages that all members have, and never decrease it.
        core.stats.implausible_tokens += 1
        return
    # A token that has rested beside a sequencer must go round once, to show that no member has been cut off.
    has_rested = core.sequencing.token_is_idle
    seq = terms.token_arrived(core, token) if operational else token.seq
    awaits_lease = core.now < core.detector.takes_no_messages_until
    may_send = not operational or not (core.sequencing.is_active or has_rested or awaits_lease)
    note_idleness(core, seq)
    retrans_flg = note_rotation(core, token.retrans_flg, token.aru, token.seq)
    if not operational and core.now - ordering.progress_at > 2 * core.parameters.token_timeout_s:
        enter_gather(core, Cause(CauseKind.RECOVERY_STALLED))
        return
    if operational:
        if terms.is_stuck(core, token):
            enter_gather(core, Cause(CauseKind.MESSAGES_MISSING))
            return
        delivery.note_received_by_all(core, token.aru)
    core.upper.token_received()
    previous_last_aru = ordering.last_aru
    ordering.last_aru = token.aru
    queued = len(ordering.current_queue()) if operational else membership.recovery.unsent
    ordering.cbl = queued if may_send else 0
    ordering.calm_visits = ordering.calm_visits + 1 if ordering.seq_unchanged and not token.rtr_list else 0
    fcc = _mcasts_of_last_rotation(core, token)
    rotation.token_arrived(core, window, token, seq, fcc)
    allowed = share(core, token.backlog, fcc) if ordering.cbl or token.rtr_list else 0
    rtr_list: list[tuple[RingId, int]] = []
    served = sent = 0
    if token.rtr_list or ordering.unserved or ordering.aru < seq:
        rtr_list, served = _serve_retransmits(core, window, token, allowed)
        if _is_lost_everywhere(core, window, rtr_list):
            enter_gather(core, Cause(CauseKind.MESSAGES_MISSING))
            return
        gaps.ask(core, token.sender, token.seq)
        if not core.sequencing.token_is_idle or marks_of(token.target) & MARK_OBJECTIONS:
            _request_retransmits(core, window, rtr_list, token.seq)
        if core.parameters.cancel_token_hold_on_retransmit and (rtr_list or served):
            ordering.held = False
        allowed -= served
    ordering.high = max(ordering.high, seq)
    waits_for_repair = operational and _waits_for_repair(core, seq)
    if allowed and may_send and not waits_for_repair:
        reserve = allowed + window_packets(core.parameters, wide=_is_wide(core))
        # corosync fails an assertion if a token is more than one window ahead of the messages that it has.
        if not precedes(window.released + SEQUENCE_WINDOW - reserve, seq):
            seq, sent = send_queued(core, window, seq, allowed, operational=operational)
    ordering.aru = window.contiguous_from(ordering.aru)
    target = token.target
    if operational:
        terms.follow(core)
        target, seq = terms.token_leaves(core, token, seq, token.backlog - ordering.pbl)
        progress.set_timers(core)

    served += rotation.token_leaves(core)
    fcc = (fcc + served + sent - ordering.trc) & MASK
    backlog = (token.backlog + ordering.cbl - ordering.pbl) & MASK
    ordering.trc = served + sent
    ordering.pbl = ordering.cbl
    aru, aru_addr = update_token_aru(core, token.aru, token.aru_addr, seq)
    ordering.aru_count = ordering.aru_count + 1 if aru == previous_last_aru and aru_addr != 0 else 0
    is_deaf = ordering.aru_count > core.parameters.fail_recv_const_rotations and aru_addr == core.me
    if is_deaf and not verdicts.blames_another(core):
        fail_to_receive(core)
        return
    ordering.my_token_seq = token.token_seq

    install = False
    if not operational:
        retrans_flg, install = count_rotations(core, retrans_flg, seq, aru)
    forwarded = OrfToken(
        core.me, target, seq, (token.token_seq + 1) & MASK, aru, aru_addr, token.ring, backlog, fcc,
        retrans_flg, tuple(rtr_list),
    )  # fmt: skip
    hold.pass_on(core, encode_orf_token(forwarded), is_complete=aru == seq)
    if install:
        # Installing takes milliseconds. With the token gone ahead, the members do it at the same time.
        install_ring(core)
        if membership.has_left:
            return
        terms.follow(core)
    if membership.state is State.OPERATIONAL:
        delivery.deliver(core)
        if seq > RING_SEQ_END:
            enter_gather(core, Cause(CauseKind.NUMBERS_USED_UP))
            return
    core.upper.token_sent()
    if operational and not membership.settled and membership.state is State.OPERATIONAL:
        settle(core)


def update_token_aru(core: Core, aru: int, aru_addr: NodeId, seq: int) -> tuple[int, NodeId]:
    """Return the token's new (aru, aru_addr), given which messages this node has received ([ORD-13])."""
    if precedes(core.ordering.aru, aru) or aru_addr in (core.me, 0) or aru_addr not in core.membership.new_memb:
        aru = core.ordering.aru
        aru_addr = 0 if aru == seq else core.me
    return aru, aru_addr


def _waits_for_repair(core: Core, seq: int) -> bool:
    """Return whether to send nothing behind a missing message ([SEQ-38]).

    If this node were cut off now, it would deliver what it has sent only after its lease has ended.
    """
    ordering = core.ordering
    if ordering.aru >= seq:
        ordering.behind_since = inf
        return False
    ordering.behind_since = min(ordering.behind_since, core.now)
    is_recent = core.now < ordering.behind_since + REPAIR_WAIT_S
    return is_recent and core.detector.guards and core.keeps_corosync_order


def _is_wide(core: Core) -> bool:
    return core.sequencing.capable and core.membership.state is State.OPERATIONAL


def note_rotation(core: Core, retrans_flg: int, aru: int, seq: int) -> int:
    """Tell the failure detector that the token has arrived. Return the `retrans_flg` to forward with the token.

    Outside recovery, totemd may use that field to carry timing data for the detector.
    """
    # Outside recovery, rings with a quorum lease or a sequencer repurpose retrans_flg. It then carries the time, in
    # microseconds, for which the representative held the token before this rotation.
    membership, ordering, detector = core.membership, core.ordering, core.detector
    is_settled = membership.state is State.OPERATIONAL and membership.settled
    ordering.reports_rest = is_settled and (detector.guards or core.sequencing.capable)
    if ordering.reports_rest and membership.is_representative:
        retrans_flg = 0
    rested_s = max(0, retrans_flg) / US_PER_S if ordering.reports_rest else 0.0
    detector.lease.token_arrived(core.now, rested_s)
    if detector.lease.lap_begun_at > detector.agreement.agreed_at:
        timeout_change.finish_raise(core)
    if is_settled and detector.guards:
        detector.note_progress(core.now, aru, seq, rested_s)
    lap_s = core.now - detector.lease.lap_begun_at - rested_s
    hold.note_lap(core, lap_s)
    if 0 < lap_s < inf:
        core.sequencing.round_trip.note_lap(lap_s, len(membership.new_memb))
    return retrans_flg


def note_idleness(core: Core, seq: int) -> None:
    """Count the token rotations in which no new message was sent.

    After seqno_unchanged_const such rotations, the ring is idle and the representative starts to hold the token.
    """
    membership, ordering = core.membership, core.ordering
    if seq == ordering.last_seq:
        membership.ring_is_idle(core.now + core.parameters.merge_timeout_s)
        ordering.seq_unchanged += 1
    else:
        membership.ring_is_busy()
        ordering.seq_unchanged = 0
        ordering.progress_at = core.now
    ordering.last_seq = ordering.passed_seq = seq
    limit = core.parameters.seqno_unchanged_const_rotations
    if membership.is_representative:
        # The representative waits one more rotation, so that all other members already expect the token to be parked.
        # It never parks the token while a ring forms, because all members are waiting for it.
        ordering.held = ordering.seq_unchanged > limit and membership.state is State.OPERATIONAL
    else:
        ordering.held = ordering.seq_unchanged >= limit


def share(core: Core, token_backlog: int, fcc: int) -> int:
    """Return this node's share of the flow control window: how many packets it may send while it has the token.

    The caller must first update this node's backlog, `ordering.cbl`.
    """
    return allowance(
        max_messages=visit_packets(core.parameters, wide=_is_wide(core)),
        window_size=window_packets(core.parameters, wide=_is_wide(core)),
        fcc=fcc,
        token_backlog=token_backlog,
        own_backlog=core.ordering.cbl,
        own_previous_backlog=core.ordering.pbl,
    )


def _mcasts_of_last_rotation(core: Core, token: OrfToken) -> int:
    """Return the number of multicasts in the last token rotation, from the token's flow control count (fcc)."""
    # On an idle ring, a count above the flow control window must be corrupt. It is discarded, or it would block all
    # senders forever.
    calm = core.ordering.calm_visits >= CALM_VISITS and token.fcc > window_packets(core.parameters, wide=_is_wide(core))
    return core.ordering.trc if calm else token.fcc


def _serve_retransmits(
    core: Core, window: Window, token: OrfToken, allowed: int
) -> tuple[list[tuple[RingId, int]], int]:
    """Retransmit the messages that the token requests, as far as this node has them.

    Return the remaining requests and the number of messages retransmitted.
    """
    # Invalid requests are dropped, so that they do not fill the token. A repeated request is served but also left in
    # the token for other nodes, because the requester may be unable to receive from this node.
    ordering = core.ordering
    if not token.rtr_list:
        return [], 0
    remaining: list[tuple[RingId, int]] = []
    before, ordering.resent = ordering.resent, set()
    served = 0
    for ring, seq in token.rtr_list:
        if ring != core.membership.ring or not window.released < seq <= token.seq:
            continue
        message = window.get(seq) if served < allowed else None
        if message is None or not rotation.take_room_for_repair(core, len(message.raw)):
            remaining.append((ring, seq))
        else:
            core.stats.mcast_retx += 1
            rotation.retransmit(core, message.raw, token.aru_addr)
            ordering.resent.add(seq)
            served += 1
            if seq in before:
                remaining.append((ring, seq))
    return remaining, served


def _is_lost_everywhere(core: Core, window: Window, rtr_list: list[tuple[RingId, int]]) -> bool:
    """Return whether a retransmit request has gone unanswered for so long that evidently no member has the message."""
    ordering = core.ordering
    if not rtr_list and not ordering.unserved:
        return False
    before = ordering.unserved
    ordering.unserved = {}
    is_lost = False
    for _, seq in rtr_list:
        if seq not in window:
            since, visits = before.get(seq, (core.now, 0))
            ordering.unserved[seq] = since, visits + 1
            is_lost |= visits >= UNSERVED_VISITS_MIN and core.now - since > core.parameters.token_timeout_s
    return is_lost


def _request_retransmits(core: Core, window: Window, rtr_list: list[tuple[RingId, int]], token_seq: int) -> None:
    """Add retransmit requests to the token for messages that have been missing for several token visits.

    The delay avoids requesting a multicast that the token has merely overtaken.
    """
    ordering = core.ordering
    if ordering.aru >= token_seq or len(rtr_list) >= RETRANSMIT_ENTRIES_MAX:
        return
    requested = {seq for _, seq in rtr_list}
    miss_limit = core.parameters.miss_count_const_visits
    if core.now - ordering.token_seen_at >= SLOWER_S:
        miss_limit = min(miss_limit, 2)
    if miss_limit < 2 and gaps.may_be_overtaken(core, window, token_seq):
        # Needless retransmissions would look like an overflow to all senders, and keep their windows closed.
        miss_limit = 2
    counts = ordering.miss_counts
    for seq in window.missing(ordering.aru, token_seq):
        count = counts.get(seq, 0) + 1
        counts[seq] = count
        if count >= miss_limit and seq not in requested:
            rtr_list.append((core.membership.ring, seq))
            core.stats.retransmits_requested += 1
            if len(rtr_list) >= RETRANSMIT_ENTRIES_MAX:
                return
