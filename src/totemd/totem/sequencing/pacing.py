"""When the sequencer may multicast (protocol/, "The sequencer").

Its messages ask for the acknowledgements that decide that. A burst asks the *confirmers*, which make a majority
together with the sequencer. A few times per congestion window, a *poll* asks all.
"""

from typing import Final

from totemd.ids import NodeId
from totemd.limits import MCAST_HEADER_SIZE
from totemd.totem.core import Core
from totemd.totem.ordering.traffic import PACKETS_PER_WINDOW, WINDOW_BYTES_MAX
from totemd.wire.sequencing import ASKS_ALL, ASKS_CONFIRMERS, Submission

WINDOW_PACKETS: Final = 512
"""The limit on messages that are not stable, so that no receive buffer overflows."""

POLL_BYTES: Final = 8000
"""Light traffic asks all members at most once per this many bytes, times the ring's `thrift`."""

LATE_FACTOR: Final = 1.25
"""A confirmation is late after this many times the quickest."""

MEMBERS_PER_THRIFT: Final = 8


def thrift(core: Core) -> int:
    """Return by what factor this ring spaces the requests whose cost grows with its size."""
    return max(1, len(core.membership.memb) // MEMBERS_PER_THRIFT)


def confirmers_needed(core: Core) -> int:
    """Return how many other members, together with the sequencer, are more than half of the ring."""
    return len(core.membership.memb) // 2


def is_confirmer(core: Core, nodeid: NodeId, sequencer: NodeId) -> bool:
    """Return whether a member is among the sequencer's successors that confirm its bursts."""
    memb = core.membership.memb
    distance = (memb.index(nodeid) - memb.index(sequencer)) % len(memb)
    return 0 < distance <= confirmers_needed(core)


def submissions_need_confirmation(core: Core) -> bool:
    """Return False if a submission's sender and the sequencer, which both have it, are a majority."""
    return confirmers_needed(core) > 1


def _window_packets(core: Core) -> int:
    if core.parameters.limits_window:
        return min(WINDOW_PACKETS, core.parameters.window_size_packets)
    return WINDOW_PACKETS


def begin_burst(core: Core) -> None:
    """Bring the window and the bytes in flight up to date."""
    window = core.traffic.window
    flight = core.sequencing.flight
    flight.update_estimates(core.now, core.sequencing.round_trip.seconds)
    window_bytes = window.refresh(core.now)
    flight.drain(core.now, window_bytes / window.allowed_s(flight.baseline_s))


def is_buffer_full(core: Core) -> bool:
    window = core.ordering.window
    held_packets = core.ordering.aru - window.released
    return held_packets >= _window_packets(core) or window.held_bytes >= WINDOW_BYTES_MAX


def fits(core: Core, payload_bytes: int) -> bool:
    """Return whether the members' buffers and the congestion window have room for a packet."""
    if is_buffer_full(core):
        return False
    flight = core.sequencing.flight
    if not flight.polls:
        # No answer would open a full window. This packet then becomes the poll.
        return True
    return flight.size_bytes + MCAST_HEADER_SIZE + payload_bytes <= core.traffic.window.size_bytes


def members_lag(core: Core, *, is_bulk: bool) -> bool:
    """Return whether new messages shall wait for a late confirmation, and then share packets.

    Full packets gain nothing by waiting, so they stop only when this node may be cut off.
    """
    state = core.sequencing
    flight = state.flight
    if not flight.unconfirmed:
        return False
    if is_bulk:
        return state.confirmation_retry.is_overdue
    expected_s = flight.quickest_s or state.round_trip.seconds
    return core.now > flight.unconfirmed[0].sent_at + LATE_FACTOR * expected_s


def note_submission(core: Core, submission: Submission, *, ends_burst: bool) -> int:
    """Like `note_packet`, for a member's packet."""
    needs_confirmation = submission.needs_confirmation and submissions_need_confirmation(core)
    return note_packet(core, len(submission.payload), ends_burst=ends_burst, needs_confirmation=needs_confirmation)


def note_packet(core: Core, payload_bytes: int, *, ends_burst: bool, needs_confirmation: bool) -> int:
    """Count the packet with the number after `aru`, and return its ASKS_* flags."""
    if len(core.membership.memb) == 1:
        return 0
    flight = core.sequencing.flight
    term = core.sequencing.term
    seq = core.ordering.aru + 1
    flight.note_sent(MCAST_HEADER_SIZE + payload_bytes)
    flags = 0
    if needs_confirmation or term.must_ask:
        flight.await_confirmation(seq, core.now)
        term.must_ask = not ends_burst
        if ends_burst:
            flags = ASKS_CONFIRMERS
    if _is_poll_due(core, seq):
        flight.begin_poll(seq, core.now)
        flags |= ASKS_ALL
    return flags


def _is_poll_due(core: Core, seq: int) -> bool:
    """Return whether message `seq` must ask all members, so that their answers arrive before a window is full."""
    flight = core.sequencing.flight
    window_bytes = core.traffic.window.size_bytes
    is_half_full = 2 * flight.size_bytes >= window_bytes
    if is_half_full and not flight.polls:
        return True
    unpolled_bytes = flight.sent_bytes - flight.polled_bytes
    is_light = not is_half_full and unpolled_bytes < POLL_BYTES * thrift(core)
    if not is_light and PACKETS_PER_WINDOW * unpolled_bytes >= window_bytes:
        return True
    unpolled_packets = seq - max(flight.polled_seq, core.ordering.safe_up_to)
    return PACKETS_PER_WINDOW * unpolled_packets >= _window_packets(core)


def take_acknowledgements(core: Core) -> None:
    """End the rounds and the waits for confirmation that the members' reports or the token have completed."""
    flight = core.sequencing.flight
    stable = core.ordering.safe_up_to
    while flight.polls and flight.polls[0].seq <= stable:
        poll = flight.end_poll(core.now)
        core.traffic.window.note_round(poll.sent_at, core.now, poll.flight_bytes, flight.baseline_s, may_grow=True)
    reported = _reported_by_majority(core) if flight.unconfirmed else 0
    flight.confirm(max(stable, reported), core.now)


def _reported_by_majority(core: Core) -> int:
    """Return up to which message a majority, this node included, is known to have all."""
    arus = core.sequencing.arus
    needed = confirmers_needed(core)
    assert 2 * (needed + 1) > len(core.membership.memb), "both sides of a partition could confirm"
    assert core.me not in arus, "this node would count twice"
    if len(arus) < needed:
        return 0
    return sorted(arus.values())[-needed]
