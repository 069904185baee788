"""Acknowledgements and the repair of lost messages while a sequencer orders.

One packet, `Progress`, serves as a member's acknowledgement, as the announcement that all members have a message, and
to reveal the loss of the last message of a burst.
"""

from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.limits import SEQUENCE_WINDOW
from totemd.totem.core import Core
from totemd.totem.ordering import delivery, gaps
from totemd.totem.sequencing import fallback, pacing
from totemd.totem.sequencing.state import CLEAN_DELIVERIES, CLEAN_DELIVERIES_MAX, TOKEN
from totemd.totem.sequencing.timers import Retry
from totemd.wire.packets import encode_progress
from totemd.wire.sequencing import Progress

# Members free their copies of stable messages when they are told, which is at least this often.
ANNOUNCE_PACKETS: Final = 128
ANNOUNCE_BYTES: Final = 1 << 18

TAIL_REPEAT_ROUND_TRIPS: Final = 8
"""The least wait before a tail probe is repeated."""


def _encoded(core: Core, *, asks: bool = False) -> bytes:
    ordering = core.ordering
    return encode_progress(Progress(core.me, core.membership.ring, ordering.aru, ordering.safe_up_to, asks))


def report(core: Core, nodeid: NodeId) -> None:
    core.unicast(nodeid, _encoded(core))


def handle_progress(core: Core, packet: Progress) -> None:
    state = core.sequencing
    # A report counts only for messages that this node has too, and may have been overtaken by a later one.
    reported = min(packet.aru, core.ordering.aru)
    state.arus[packet.sender] = max(reported, state.arus.get(packet.sender, 0))
    delivery.note_stable(core, min(packet.stable, core.ordering.aru))
    note_sent(core, packet.sender, packet.aru)
    if packet.asks:
        report(core, packet.sender)
    state.wanted = True


# Stability


def owes_report(core: Core) -> bool:
    """Return whether the sequencer waits for this node: for a SAFE message, or for one that asks."""
    state = core.sequencing
    ordering = core.ordering
    if state.asked_high > state.acknowledged:
        return True
    return state.safe_high > max(state.acknowledged, ordering.safe_up_to)


def acknowledge(core: Core) -> None:
    state = core.sequencing
    assert state.term.is_ordered_by_another(core.me), "there is no sequencer to report to"
    if owes_report(core):
        state.acknowledged = core.ordering.aru
        report(core, state.term.sequencer)


def collect(core: Core) -> None:
    """On the sequencer, find how far all members have acknowledged, and tell them if they wait for that."""
    state = core.sequencing
    ordering = core.ordering
    stable = ordering.aru
    for nodeid in core.membership.memb:
        if nodeid != core.me:
            stable = min(stable, state.arus.get(nodeid, 0))
            if stable <= ordering.safe_up_to:
                break
    delivery.note_stable(core, stable)
    if len(core.membership.memb) == 1:
        return
    releases_safe_message = state.announced < min(state.safe_high, ordering.safe_up_to)
    unannounced_packets = ordering.safe_up_to - state.announced
    if releases_safe_message:
        _announce(core)
        guard_tail(core, is_urgent=False)
    elif unannounced_packets >= ANNOUNCE_PACKETS or ordering.window.added_bytes >= state.announce_at:
        _announce(core)


def _announce(core: Core) -> None:
    core.sequencing.announced = core.ordering.safe_up_to
    core.sequencing.announce_at = core.ordering.window.added_bytes + ANNOUNCE_BYTES
    core.broadcast(_encoded(core), to_self=False)


def _needed_by_all(core: Core) -> int:
    """Return the oldest message for whose stability this node waits as a sequencer; 0 for none."""
    state = core.sequencing
    stable = core.ordering.safe_up_to
    if state.term.sequencer != core.me:
        return 0
    if state.safe_high > stable or pacing.is_buffer_full(core):
        return stable + 1
    return state.flight.polls[0].seq if state.flight.polls else 0


def _needed_by_majority(core: Core) -> int:
    """Return the oldest message for whose confirmation this node waits; 0 for none."""
    unconfirmed = core.sequencing.flight.unconfirmed
    return unconfirmed[0].last_seq if unconfirmed else 0


def retry_stability(core: Core) -> None:
    _ask(core, core.sequencing.stability_retry, _needed_by_all(core), asks_all=True)


def retry_confirmation(core: Core) -> None:
    """Ask the confirmers. From the second time on, any member may take the place of one."""
    retry = core.sequencing.confirmation_retry
    _ask(core, retry, _needed_by_majority(core), asks_all=retry.is_overdue)


def _ask(core: Core, retry: Retry, seq: int, *, asks_all: bool) -> None:
    """Ask for the overdue reports of message `seq`."""
    at_least_s = core.traffic.paced_s if retry.expiries > 1 else 0.0
    if not retry.back_off(core.now, at_least_s):
        fallback.give_up(core)
        return
    for nodeid in core.membership.memb:
        is_behind = nodeid != core.me and core.sequencing.arus.get(nodeid, 0) < seq
        if is_behind and (asks_all or pacing.is_confirmer(core, nodeid, core.me)):
            core.unicast(nodeid, _encoded(core, asks=True))


def set_timers(core: Core) -> None:
    """Run a timer for each kind of progress that this node waits for."""
    state = core.sequencing
    ordering = core.ordering
    # A daemon that is late itself repeats less.
    late_s = core.budget.lateness_s(core.now) / 2
    if state.is_active and ordering.aru < ordering.high:
        is_request_answered = 0 < state.requested <= ordering.aru
        if is_request_answered:
            _request_oldest(core)
        state.gap_retry.expect(ordering.aru, core.now, usual_s=late_s)
    else:
        state.requested = 0
        state.gap_retry.stop()

    usual_s = max(state.flight.usual_s, late_s)
    if _needed_by_majority(core):
        state.confirmation_retry.expect(state.flight.confirmed, core.now, usual_s=usual_s)
    else:
        state.confirmation_retry.stop()

    if _needed_by_all(core):
        state.stability_retry.expect(ordering.safe_up_to, core.now, usual_s=usual_s)
    elif state.term.sequencer != TOKEN and state.safe_high > ordering.safe_up_to:
        # A member cannot speed up the release of a SAFE message, but can give up on the sequencer.
        state.stability_retry.expect(ordering.safe_up_to, core.now, repeats=False)
    else:
        state.stability_retry.stop()


# Lost messages


def note_sent(core: Core, informant: NodeId, seq: int) -> None:
    """Note that `informant` knows of the messages up to `seq`, and request those that are news."""
    ordering = core.ordering
    if ordering.high < seq < ordering.window.released + SEQUENCE_WINDOW:
        gaps.ask(core, informant, seq)
        ordering.note_sent(seq)
        set_timers(core)


def _request_oldest(core: Core) -> None:
    core.sequencing.requested = gaps.ask_again(core)


def retry_gap(core: Core) -> None:
    if core.sequencing.gap_retry.back_off(core.now):
        _request_oldest(core)
    else:
        fallback.give_up(core)


def note_multicast(core: Core, packets: int) -> None:
    state = core.sequencing
    copies = packets * (len(core.membership.memb) - 1)
    state.clean_deliveries = min(state.clean_deliveries + copies, CLEAN_DELIVERIES_MAX * pacing.thrift(core))
    guard_tail(core, is_urgent=False)


def guard_tail(core: Core, *, is_urgent: bool) -> None:
    """Plan a tail probe, in case no further multicast reveals the loss of the last one."""
    state = core.sequencing
    if len(core.membership.memb) > 1:
        round_trip_s = state.round_trip.seconds
        spacing_s = 0.0 if is_urgent else round_trip_s * state.clean_deliveries / CLEAN_DELIVERIES
        state.tail_deadline = max(core.now + round_trip_s, state.tail_sent_at + spacing_s)
        state.tail_repeats = is_urgent or state.clean_deliveries < CLEAN_DELIVERIES_MAX


def probe_tail(core: Core) -> None:
    state = core.sequencing
    _announce(core)
    state.tail_sent_at = core.now
    state.tail_deadline = inf
    if state.tail_repeats:
        state.tail_repeats = False
        round_trips = max(TAIL_REPEAT_ROUND_TRIPS, state.clean_deliveries // CLEAN_DELIVERIES)
        state.tail_deadline = core.now + round_trips * state.round_trip.seconds
