"""Allows for known defects of corosync 3.1.7, so that the other nodes can still be checked.

If a ring ends after corosync has sent part of a message, it sends the rest on the next ring (protocol/, chapter
"Groups", [GRP-18]). Members from the same old ring deliver the message there. New members missed its beginning and
cannot. Such a message is *torn*, and no node is required to deliver it. It is always its sender's first message on the
ring.
"""

from simulator.checkers.chronicle import IndexedHistory, Span, read
from simulator.history import Accepted, Delivered, Event, GroupChanged, History, LifeId, MessageId, Process
from totemd.ids import NodeId


def torn_messages(history: History, real: frozenset[NodeId]) -> frozenset[MessageId]:
    """Return the messages from the `real` nodes that some ring members were unable to deliver."""
    return frozenset(message for message in _torn(read(history), real))


def without(history: History, messages: frozenset[MessageId]) -> History:
    """Return the history as if `messages` had never been sent."""
    return [event for event in history if not _is_of(event, messages)]


def _torn(chronicle: IndexedHistory, real: frozenset[NodeId]) -> set[MessageId]:
    found: set[MessageId] = set()
    for spans in chronicle.by_ring.values():
        heads: dict[LifeId, Delivered] = {}
        for span in spans:
            for event in span.delivered():
                life, number = event.message
                if event.sender[0] in real and (life not in heads or number < heads[life].message[1]):
                    heads[life] = event
        for head in heads.values():
            views = [view for span in spans if (view := _view_at(span, head.message)) is not None]
            due: frozenset[Process] = frozenset().union(*views)
            if any(span.story.process in due and _could_not(chronicle, span, head) for span in spans):
                found.add(head.message)
    return found


def _view_at(span: Span, message: MessageId) -> frozenset[Process] | None:
    """Return the group membership in which this incarnation delivered the message, or None if it did not."""
    view: frozenset[Process] = frozenset()
    spans = span.story.spans
    # A new ring need not change the group; the view of an earlier ring then still applies.
    for event in (event for one in spans[: spans.index(span)] for event in one.events):
        if isinstance(event, GroupChanged):
            view = frozenset(event.members)
    for event in span.events:
        if isinstance(event, GroupChanged):
            view = frozenset(event.members)
        elif isinstance(event, Delivered) and event.message == message:
            return view
    return None


def _could_not(chronicle: IndexedHistory, span: Span, head: Delivered) -> bool:
    """Whether this incarnation was unable to deliver `head`, its sender's first message on the ring.

    True if it did not deliver the message and was separated from the sender at some point since the sender's previous
    message. There may be rings in between on which nothing was sent.
    """
    if any(event.message == head.message for event in span.delivered()):
        return False
    spans = span.story.spans
    for index in range(spans.index(span) - 1, -1, -1):
        before = spans[index]
        if before.transition is None:
            # The earlier history is unknown.
            return False
        if head.sender[0] not in before.transition.members:
            return True
        if before.ring is None or any(_has_sent(other, head) for other in chronicle.by_ring[before.ring]):
            return False
    return False


def _has_sent(span: Span, head: Delivered) -> bool:
    return any(event.message[0] == head.message[0] for event in span.delivered())


def _is_of(event: Event, messages: frozenset[MessageId]) -> bool:
    return isinstance(event, Accepted | Delivered) and event.message in messages
