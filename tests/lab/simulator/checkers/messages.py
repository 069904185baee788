"""Checks of message delivery in a simulated run.

Messages must arrive unchanged and at most once, and senders must receive their own messages.
"""

from collections.abc import Iterator

from simulator.checkers.checker import Finding
from simulator.checkers.chronicle import IncarnationLog, IndexedHistory
from simulator.history import Accepted, Delivered, GroupChanged, Limits, MessageId


def integrity(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that each delivered message was really sent, is unchanged, and reaches each daemon process at most once."""
    # Collect all `Accepted` events first: a client may learn that its message was accepted only after the deliveries.
    # If the daemon ends before it replies, the request is recorded as accepted at that point.
    accepted = {event.message: event for story in chronicle.stories.values() for event in story.accepted}
    first: dict[MessageId, Delivered] = {}
    for story in chronicle.stories.values():
        seen: set[MessageId] = set()
        for event in story.delivered():
            where = f"{story.node_label}: message {event.message}"
            if event.message in seen:
                yield f"{where} is delivered twice", event.time
                continue
            seen.add(event.message)
            source = accepted.get(event.message)
            if source is None:
                yield f"{where} was delivered, but never sent", event.time
                continue
            if source.safe != event.safe:
                yield (
                    (
                        f"the delivery guarantee changed: {where} was sent as {_guarantee_name(source.safe)} "
                        f"but delivered as {_guarantee_name(event.safe)}"
                    ),
                    event.time,
                )
            if source.node != event.sender[0]:
                yield f"{where} names node {event.sender[0]} as its sender, expected node {source.node}", event.time
            if source.digest is not None and source.digest != event.digest:
                yield f"{where} was delivered with different content than was sent", event.time
                continue
            other = first.setdefault(event.message, event)
            if other.digest != event.digest:
                yield f"{where} has different content than on node {other.node}", event.time
            if other.sender != event.sender:
                text = f"{where} has the sender {event.sender}, but node {other.node} saw the sender {other.sender}"
                yield text, event.time


def _guarantee_name(safe: bool) -> str:
    return "safe" if safe else "agreed"


def self_delivery(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that a process receives its own messages in sending order, without gaps, and before it leaves the group."""
    # Whether its last messages arrive at all is checked in the module `liveness`.
    for story in chronicle.stories.values():
        yield from _own_messages(story)


def _own_messages(story: IncarnationLog) -> Iterator[Finding]:
    due = iter(event.message for event in story.accepted)
    came = 0
    where = str(story)
    for event in story.events:
        if isinstance(event, Delivered) and event.message[0] == story.life:
            expected = next(due, event.message)
            if expected != event.message:
                yield f"{where} delivered its own message {event.message} out of order, expected {expected}", event.time
                return
            came += 1
        elif isinstance(event, GroupChanged) and story.process is not None and came < len(story.accepted):
            waiting = story.accepted[came]
            if (*story.process, "leave") in event.left and _accepted_before_leave(story, waiting, event):
                yield f"{where} left the group before its own message {waiting.message} was delivered", event.time
                return


def _accepted_before_leave(story: IncarnationLog, accepted: Accepted, left: GroupChanged) -> bool:
    """Return whether a client's message was accepted for sending before the client left the process group."""
    # Equal times do not count, because the client may have left, rejoined and sent the message in the same instant.
    return accepted.time < left.time
