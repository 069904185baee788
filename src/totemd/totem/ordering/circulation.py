"""Sending the token, its timers, and its retransmission when it is lost (protocol/, chapter "Ordering", [ORD-34])."""

from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.totem.core import Core
from totemd.totem.membership.state import State
from totemd.totem.ordering.state import LAP_ANSWER_S, LAP_TIMEOUT_FACTOR
from totemd.wire.packets import PacketType

LAP_GROWS: Final = 2
"""Maximum factor by which the estimated token rotation time grows per rotation, so that one stall cannot inflate it."""
RETRANSMITS_PER_BACKOFF: Final = 4
"""Number of retransmissions of an overdue token after which the representative doubles the wait between them."""
BACKOFF_STEPS_MAX: Final = 10
"""Maximum number of times that the representative doubles its wait between retransmissions of an overdue token."""
SEARCH_S: Final = 0.1
"""Maximum wait between retransmissions of an overdue token, so that the ring resumes promptly after a short outage.

It applies only to rings that use totemd's failure detector.
"""


def send_token(core: Core, nodeid: NodeId, data: bytes) -> None:
    """Send a token and keep it, byte for byte, for retransmission."""
    core.ordering.token_copy = (nodeid, data)
    core.unicast(nodeid, data)


def forward_token(core: Core, data: bytes) -> None:
    """Send the rotating token to the next member."""
    core.stats.orf_token_tx += 1
    send_token(core, core.membership.successor(core.membership.new_memb), data)


def start_heartbeat_timer(core: Core) -> None:
    """Start the heartbeat timer if `heartbeat_failures_allowed` is configured.

    As in corosync, this timer detects token loss before the token timeout does [MEM-16].
    """
    if core.heartbeat_timeout_s is not None:
        core.ordering.heartbeat_deadline = core.now + core.heartbeat_timeout_s


def resend_token(core: Core) -> None:
    """Retransmit the token that this node sent last, and schedule the next retransmission."""
    membership, ordering = core.membership, core.ordering
    if ordering.token_copy is None:
        return
    _warn_of_late_token(core)
    core.unicast(*ordering.token_copy)
    answer_s = core.parameters.token_retransmit_timeout_s
    if membership.commit_answer_s != inf and ordering.token_copy[1][3] == PacketType.COMMIT_TOKEN:
        answer_s = min(answer_s, membership.back_off_commit())
    elif membership.is_representative and membership.state is not State.COMMIT:
        ordering.searches += 1
        answer_s = min(answer_s, _retransmit_backoff_s(core))
    ordering.retransmit_deadline = core.now + answer_s


def _retransmit_backoff_s(core: Core) -> float:
    """Return how long the representative waits before it retransmits an overdue token again, with exponential
    backoff.
    """
    # Several attempts may be needed in a large ring, because retransmissions can be lost too.
    answer_s = _rotation_timeout_s(core)
    again_s: float = answer_s * (1 << min(core.ordering.searches // RETRANSMITS_PER_BACKOFF, BACKOFF_STEPS_MAX))
    return min(again_s, max(SEARCH_S, answer_s)) if core.detector.guards else again_s


def _rotation_timeout_s(core: Core) -> float:
    """Return the timeout for one token rotation (lap). When it expires, the representative resends the token."""
    lap_s = max(core.ordering.lap_s, core.traffic.window.queueing_s(core.now))
    return min(max(LAP_TIMEOUT_FACTOR * lap_s, _patience_s(core)), core.parameters.token_retransmit_timeout_s)


def _patience_s(core: Core) -> float:
    """Return the least wait between searches. Among late daemons the token is slow, and each copy slows it more.

    A node with quorum cannot afford to wait: on a lossy network its lease would end first.
    """
    detector = core.detector
    return detector.timing.late_s if detector.timing.backs_off and not detector.voting.claims_quorum() else 0.0


def begin_lap(core: Core) -> None:
    """Record that the representative starts a token rotation, and start the token retransmit timer."""
    ordering = core.ordering
    ordering.lap_begun_at = core.now
    ordering.searches = 0
    ordering.retransmit_deadline = core.now + _rotation_timeout_s(core)


def end_lap(core: Core) -> None:
    """Record that the token is back at the representative, and update the estimated rotation time."""
    ordering = core.ordering
    ordering.found_at = core.now if ordering.searches else -inf
    # A token that needed a search may have been lost, so this rotation's time does not predict the next.
    if ordering.lap_begun_at != inf and not ordering.searches:
        took_s = min(core.now - ordering.lap_begun_at, ordering.lap_s * LAP_GROWS)
        ordering.lap_s = max(LAP_ANSWER_S / LAP_TIMEOUT_FACTOR, took_s)


def handle_copy(core: Core) -> None:
    """Handle a duplicate of the last token received, which results from a retransmission.

    An ordinary member resends its own last token, so that the retransmission reaches the hop where the token was lost.
    The representative instead raises its timeout if the duplicate shows that the token was only slow.
    """
    # The chain of retransmissions starts at the representative, when the token is overdue.
    ordering = core.ordering
    if core.membership.is_representative:
        # A duplicate soon after a search shows that the token was only slow. Later duplicates come from members that
        # are waiting for the next token, or that were stalled and now forward their backlog.
        retransmit_s = core.parameters.token_retransmit_timeout_s
        if core.now - ordering.found_at < retransmit_s / 2:
            ordering.found_at = -inf
            ordering.lap_s = min(ordering.lap_s * LAP_GROWS, retransmit_s)
    elif ordering.token_copy is not None and core.now - ordering.copied_at > max(LAP_ANSWER_S, _patience_s(core)) / 2:
        # A member that was stalled finds many duplicates; forwarding one is enough.
        ordering.copied_at = core.now
        core.unicast(*ordering.token_copy)


def _warn_of_late_token(core: Core) -> None:
    """Log one warning when the token has not been seen for totem.token_warning percent of the token timeout."""
    ordering = core.ordering
    # Use the timeout of the running timer, which a reload may have made differ from the configured one.
    timeout_s = ordering.token_deadline - ordering.token_seen_at
    away_s = core.now - ordering.token_seen_at
    percent = core.parameters.token_warning_percent
    if percent and not ordering.token_warned and away_s >= timeout_s * percent / 100:
        ordering.token_warned = True
        text = f"the token has not been seen for {away_s * 1000:.0f} ms; token timeout: {timeout_s * 1000:.0f} ms"
        core.log("warning", text)


def start_token_timers(core: Core) -> None:
    """Restart the token loss and retransmit timers, and count the token's arrival in the per-second statistics."""
    now, ordering, recorder = core.now, core.ordering, core.recorder
    if now >= recorder.ends_at:
        recorder.turn(now)
    recorder.visits += 1
    if now - ordering.token_seen_at > recorder.longest_s and ordering.token_seen_at:
        recorder.longest_s = now - ordering.token_seen_at
    ordering.token_seen_at = now
    ordering.token_deadline = now + core.parameters.token_timeout_s
    ordering.token_warned = False
    ordering.retransmit_deadline = now + core.parameters.token_retransmit_timeout_s
