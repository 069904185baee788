"""Checkers for extended virtual synchrony: the guarantees across a configuration change."""

from collections import defaultdict
from collections.abc import Iterator

from simulator.checkers.checker import Finding
from simulator.checkers.chronicle import IncarnationLog, IndexedHistory, Span, common_begin
from simulator.history import Configured, Delivered, Limits, Synchronized
from totemd.ids import RingId
from totemd.totem.api import MembershipKind


def virtual_synchrony(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that two daemons that both go from ring A to ring B have delivered the same messages in A."""
    # This includes the transitional configuration. A process that joined the group later is checked from its join on.
    for ring, spans in chronicle.by_ring.items():
        together: defaultdict[RingId, list[Span]] = defaultdict(list)
        for span in spans:
            if span.following is not None and span.last_piece is not None:
                together[span.following.ring].append(span)
        for following, companions in together.items():
            if len(companions) > 1:
                yield from _same_messages(ring, following, companions)


def _same_messages(ring: RingId, following: RingId, spans: list[Span]) -> Iterator[Finding]:
    last = [(span, span.last_piece) for span in spans if span.last_piece is not None]
    whole = [(span, piece) for span, piece in last if piece.from_start]
    # If no process was present from the start, the earliest to join has the most messages.
    model_span, model = max(whole or last, key=lambda pair: len(pair[1].all()))
    reference = [event.message for event in model.all()]
    for span, piece in last:
        messages = [event.message for event in piece.all()]
        skip, begin = common_begin(piece, model) or (0, max(0, len(reference) - len(messages)))
        messages, due = messages[skip:], reference[begin:]
        if set(messages) != set(due):
            assert span.following is not None
            lacking = sorted(set(due) - set(messages))[:5]
            foreign = sorted(set(messages) - set(due))[:5]
            text = (
                f"{span.story.node_label} moved from ring {ring} to {following} together with "
                f"{model_span.story.node_label}, but delivered a different set of messages: "
                f"missing {lacking}, extra {foreign}"
            )
            yield text, span.following.time


def safe_delivery(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that a SAFE message delivered in a regular configuration reaches every member that keeps running."""
    # The other members may deliver it as late as the following transitional configuration.
    for ring, spans in chronicle.by_ring.items():
        pieces = [piece for span in spans for piece in span.pieces]
        safe = {event.message: event for piece in pieces for event in piece.regular if event.safe}
        if not safe:
            continue
        whole = [piece for piece in pieces if piece.from_start]
        model = max(whole or pieces, key=lambda piece: len(piece.regular))
        for span in spans:
            piece = span.last_piece
            begins = None if piece is None else common_begin(piece, model)
            if span.following is None or begins is None:
                continue
            has = {event.message for event in span.delivered()}
            due = [event.message for event in model.regular[begins[1] :]]
            lacking = [message for message in due if message in safe and message not in has]
            if lacking:
                text = (
                    f"{span.story.node_label} left ring {ring} without delivering the SAFE messages {lacking[:5]}, "
                    f"although node {safe[lacking[0]].node} delivered {lacking[0]}"
                )
                yield text, span.following.time
        yield from _never_installed(chronicle, ring, spans, next(iter(safe.values())))


def _never_installed(
    chronicle: IndexedHistory, ring: RingId, spans: list[Span], delivery: Delivered
) -> Iterator[Finding]:
    """Yield a violation for each node that missed a SAFE message because it skipped `ring`.

    A node skipped the ring if the other nodes listed it as a member, but it went straight on to a later ring.
    `delivery` is the event in which one of the other nodes delivered the message.
    """
    configured = spans[0].configured
    assert configured is not None
    known = {span.story.node for span in spans}
    for nodeid in configured.members:
        if nodeid in known:
            continue
        for story in chronicle.by_node.get(nodeid, ()):
            passed = _first_later_ring(story, configured)
            if passed is not None:
                text = (
                    f"node {delivery.node} delivered the SAFE message {delivery.message} in ring {ring}, "
                    f"but the member {story.node_label} never installed that ring"
                )
                yield text, passed.time


def _first_later_ring(story: IncarnationLog, configured: Configured) -> Configured | None:
    """Return the first event in a daemon's log (`story`) that installs a newer ring than `configured.ring`.

    Return None if there is no such event, or if the log begins too late to tell.
    """
    before = [span.configured for span in story.spans if span.configured is not None]
    if not before or (story.started is None and before[0].ring.seq > configured.ring.seq):
        return None
    if story.begin > configured.time:
        return None
    return next((event for event in before if event.ring.seq > configured.ring.seq), None)


def synchronized_service(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that no process group message is delivered in a new ring before service synchronization has finished."""
    # This applies to the regular configuration. The end of synchronization must also be reported only once, and for the
    # installed ring.
    for story in chronicle.stories.values():
        for span in story.spans:
            if span.configured is not None and span.seen_to_form:
                yield from _check_sync_order(span)


def _check_sync_order(span: Span) -> Iterator[Finding]:
    done = False
    where = f"{span.story.node_label} in ring {span.ring}"
    for event in span.events:
        if isinstance(event, Synchronized):
            if event.ring != span.ring or done:
                yield (
                    f"{where}: {'repeated' if done else 'unexpected'} synchronization of ring {event.ring}",
                    event.time,
                )
            done = True
        elif isinstance(event, Configured) and event.kind is MembershipKind.TRANSITIONAL:
            return
        elif isinstance(event, Delivered) and not done:
            yield f"{where}: message {event.message} was delivered before synchronization was complete", event.time
            return
