"""Checks of Totem's agreed delivery: all nodes deliver messages in one order, and skip none within a ring."""

from collections import defaultdict
from collections.abc import Iterator
from itertools import pairwise

from simulator.checkers.checker import Finding
from simulator.checkers.chronicle import IncarnationLog, IndexedHistory, Piece, Span, common_begin
from simulator.history import Delivered, LifeId, Limits, MessageId
from totemd.ids import RingId


def agreed_order(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that the message deliveries of all daemons are consistent with one total order."""
    # Comparing the daemons in pairs would miss a cycle, in which one delivers a before b, another b before c, and a
    # third c before a.
    after: dict[MessageId, dict[MessageId, Delivered]] = defaultdict(dict)
    waits_for: dict[MessageId, int] = defaultdict(int)
    for story in chronicle.stories.values():
        previous: MessageId | None = None
        for event in story.delivered():
            message = event.message
            if previous is not None and previous != message and message not in after[previous]:
                after[previous][message] = event
                waits_for[message] += 1
            previous = message
    ready = [message for message in after if not waits_for[message]]
    placed = 0
    while ready:
        placed += 1
        for message in after.get(ready.pop(), ()):
            waits_for[message] -= 1
            if not waits_for[message]:
                ready.append(message)
    if any(waits_for.values()):
        yield _describe_cycle(after, {message for message, count in waits_for.items() if count})


def _describe_cycle(after: dict[MessageId, dict[MessageId, Delivered]], left: set[MessageId]) -> Finding:
    """Describe a cycle of messages that were delivered in contradictory orders.

    `after` is the graph of delivery order: it maps each message to its successors. `left` holds the messages that a
    topological sort of this graph could not place.
    """
    before = {later: message for message in left for later in after.get(message, ()) if later in left}
    path: dict[MessageId, None] = {}
    message = min(left)
    while message not in path:
        path[message] = None
        message = before[message]
    cycle = [*list(path)[list(path).index(message) :], message][::-1]
    steps = list(pairwise(cycle))
    text = ", ".join(f"{one} before {two} on node {after[one][two].node}" for one, two in steps[:6])
    return f"messages were delivered in contradictory orders: {text}", max(after[one][two].time for one, two in steps)


def one_configuration(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that no message is delivered in two different rings.

    A transitional configuration counts as part of the ring that it ends.
    """
    home: dict[MessageId, tuple[RingId, IncarnationLog]] = {}
    for ring, spans in chronicle.by_ring.items():
        for span in spans:
            for event in span.delivered():
                known, first = home.setdefault(event.message, (ring, span.story))
                if known != ring:
                    text = (
                        f"message {event.message} was delivered in two rings: in {known} by {first.node_label}, and "
                        f"in {ring} by {span.story.node_label}"
                    )
                    yield text, event.time


def no_gaps(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that members deliver a ring's messages without gaps.

    In a regular configuration, all members must deliver the same sequence, although a client may join it late or stop
    early. In a transitional configuration, only each sender's own messages must be free of gaps.
    """
    for ring, spans in chronicle.by_ring.items():
        yield from _same_prefix(ring, spans)
    for story in chronicle.stories.values():
        for span in story.spans:
            for piece in span.pieces:
                yield from _sender_order(span, piece)


def _same_prefix(ring: RingId, spans: list[Span]) -> Iterator[Finding]:
    pieces = [piece for span in spans for piece in span.pieces]
    whole = [piece for piece in pieces if piece.from_start]
    model = max(whole or pieces, key=lambda piece: len(piece.regular), default=None)
    if model is None:
        return
    reference = [event.message for event in model.regular]
    place = {message: index for index, message in enumerate(reference)}
    for span in spans:
        for piece in span.pieces:
            messages = [event.message for event in piece.regular]
            begins = common_begin(piece, model)
            if begins is None and messages:
                begins = (0, place[messages[0]]) if messages[0] in place else None
            if begins is None:
                continue
            skip, begin = begins
            if not (piece.from_start and model.from_start):
                # This process may have received more than any that was present from the start.
                messages = messages[: max(0, len(reference) - begin) + skip]
            for index, message in enumerate(messages[skip:], begin):
                if index >= len(reference) or message != reference[index]:
                    due = reference[index] if index < len(reference) else "nothing"
                    text = f"{span.story.node_label} delivered message {message} in ring {ring}, expected {due}"
                    yield text, piece.regular[index - begin + skip].time
                    break


def _sender_order(span: Span, piece: Piece) -> Iterator[Finding]:
    last: dict[LifeId, int] = {}
    for event in piece.all():
        life, number = event.message
        if last.get(life, number - 1) != number - 1:
            text = (
                f"{span.story.node_label} in ring {span.ring}: gap in a sender's messages, "
                f"expected message {(life, last[life] + 1)} next but delivered message {event.message}"
            )
            yield text, event.time
        last[life] = number
