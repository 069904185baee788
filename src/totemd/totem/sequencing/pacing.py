"""When the sequencer may multicast, and when it may deliver its own messages (protocol/, "The sequencer").

Its messages ask for the acknowledgements that decide both: a majority's for each burst, and all members' a few times
per congestion window.
"""

from typing import Final

from totemd.ids import NodeId
from totemd.limits import MCAST_HEADER_SIZE
from totemd.totem.core import Core
from totemd.totem.ordering.state import NOTHING_WITHHELD, Outgoing
from totemd.totem.ordering.traffic import PACKETS_PER_WINDOW, WINDOW_BYTES_MAX
from totemd.totem.sequencing.flight import Question
from totemd.wire.groups import count_pieces
from totemd.wire.sequencing import ASKS_ALL, ASKS_WITNESSES, Submission

WINDOW_PACKETS: Final = 512
"""The limit on messages that are not stable, so that no receive buffer overflows."""

QUESTION_BYTES: Final = 8000
"""Light traffic asks all members at most once per this many bytes."""

LATE_FACTOR: Final = 1.25
"""A confirmation is late after this many times the quickest."""


def witnesses_needed(core: Core) -> int:
    """Return how many members make a majority together with the sequencer."""
    return len(core.membership.memb) // 2


def is_witness(core: Core, nodeid: NodeId, sequencer: NodeId) -> bool:
    """Return whether a member is among the sequencer's successors that acknowledge each burst."""
    memb = core.membership.memb
    return 0 < (memb.index(nodeid) - memb.index(sequencer)) % len(memb) <= witnesses_needed(core)


def _window_packets(core: Core) -> int:
    parameters = core.parameters
    return min(WINDOW_PACKETS, parameters.window_size_packets) if parameters.limits_window else WINDOW_PACKETS


def _baseline_s(core: Core) -> float:
    return core.sequencing.flight.baseline.seconds or core.sequencing.flight.unloaded_s


def begin_burst(core: Core) -> None:
    """Bring the window and the bytes in flight up to date."""
    window, flight = core.traffic.window, core.sequencing.flight
    flight.update_estimates(core.now, core.sequencing.round_trip.seconds)
    flight.drain(core.now, window.refresh(core.now) / window.allowed_s(_baseline_s(core)))


def is_buffer_full(core: Core) -> bool:
    window = core.ordering.window
    return core.ordering.aru - window.released >= _window_packets(core) or window.held_bytes >= WINDOW_BYTES_MAX


def fits(core: Core, payload_bytes: int) -> bool:
    """Return whether the windows have room for a packet. Without an open question one always fits, and asks."""
    flight = core.sequencing.flight
    size_bytes = flight.size_bytes + MCAST_HEADER_SIZE + payload_bytes
    return (size_bytes <= core.traffic.window.size_bytes or not flight.questions) and not is_buffer_full(core)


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
    return core.now > flight.unconfirmed[0][1] + LATE_FACTOR * (flight.quickest_s or state.round_trip.seconds)


def may_order(core: Core, submission: Submission) -> bool:
    """Return whether a submission fits, and its sender has got back no earlier one that is still unconfirmed.

    A member delivers its message at once. So in a minority, a program that waits for each gets back only one.
    """
    flight = core.sequencing.flight
    is_ahead = submission.seen > flight.confirmed and bool(flight.unconfirmed) and witnesses_needed(core) > 1
    return not is_ahead and fits(core, len(submission.payload))


def note_packet(core: Core, payload_bytes: int, *, ends_burst: bool, is_own: bool) -> int:
    """Count the packet with the number after `aru`, and return its ASKS_* flags."""
    flight, seq = core.sequencing.flight, core.ordering.aru + 1
    if len(core.membership.memb) == 1:
        return 0
    flight.size_bytes += MCAST_HEADER_SIZE + payload_bytes
    flight.sent_bytes += MCAST_HEADER_SIZE + payload_bytes
    window_bytes, unasked = core.traffic.window.size_bytes, flight.sent_bytes - flight.asked_bytes
    is_filling = 2 * flight.size_bytes >= window_bytes
    flags = 0
    # The sender of a submission has it too.
    if is_own or witnesses_needed(core) > 1:
        if flight.unconfirmed and flight.unconfirmed[-1][1] == core.now:
            flight.unconfirmed.pop()
        flight.unconfirmed.append((seq, core.now))
        flags = ASKS_WITNESSES if ends_burst else 0
    if (
        (is_filling and not flight.questions)
        or (PACKETS_PER_WINDOW * unasked >= window_bytes and (is_filling or unasked >= QUESTION_BYTES))
        or PACKETS_PER_WINDOW * (seq - max(flight.asked_seq, core.ordering.safe_up_to)) >= _window_packets(core)
    ):
        flight.questions.append(Question(seq, core.now, flight.size_bytes, flight.sent_bytes))
        flight.asked_seq, flight.asked_bytes = seq, flight.sent_bytes
        flags |= ASKS_ALL
    return flags


def note_own(core: Core, outgoing: Outgoing) -> None:
    """Note that this node's packet has been multicast with the number `aru`."""
    if not outgoing[2] and len(core.membership.memb) > 1:
        core.sequencing.flight.own.append((core.ordering.aru, count_pieces(outgoing[0]) == 1))
        _withhold(core)


def _withhold(core: Core) -> None:
    """Let this node deliver at most one message of its own that is not confirmed."""
    own = core.sequencing.flight.own
    first = 1 if own and own[0][1] else 0
    core.ordering.withhold(own[first][0] if first < len(own) else NOTHING_WITHHELD)


def take_acknowledgements(core: Core) -> None:
    """End the rounds and the waits for confirmation that the members' reports or the token have completed."""
    state, traffic, now = core.sequencing, core.traffic, core.now
    flight, stable = state.flight, core.ordering.safe_up_to
    while flight.questions and flight.questions[0].seq <= stable:
        question = flight.questions.popleft()
        flight.baseline.note(now - question.sent_at, question.flight_bytes)
        flight.note_answer(question.sent_at, now)
        traffic.window.note_round(question.sent_at, now, question.flight_bytes, _baseline_s(core), may_grow=True)
        flight.size_bytes = min(flight.size_bytes, flight.sent_bytes - question.sent_bytes)
        flight.drained_at = now
    if not flight.unconfirmed:
        return
    needed = witnesses_needed(core)
    by_majority = sorted(state.arus.values())[-needed] if len(state.arus) >= needed else 0
    flight.confirmed = max(flight.confirmed, max(stable, by_majority))
    while flight.unconfirmed and flight.unconfirmed[0][0] <= flight.confirmed:
        flight.note_confirmation(flight.unconfirmed.popleft()[1], now)
    while flight.own and flight.own[0][0] <= flight.confirmed:
        flight.own.popleft()
    _withhold(core)
