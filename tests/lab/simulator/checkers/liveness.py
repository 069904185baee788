"""Checks that a simulated cluster recovers after the last fault, and that its queues stay within their limits.

The checks assume that the simulation ran until the cluster recovered or its recovery deadline passed. They also assume
that clients stopped sending before the end. A message that is still undelivered at the end is therefore a violation.
"""

from collections.abc import Iterator

from simulator.checkers.checker import Finding
from simulator.checkers.chronicle import IncarnationLog, IndexedHistory, Span, common_begin
from simulator.history import Calm, End, Limits, Measured, Synchronized
from totemd.ids import NodeId


def one_ring(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that the nodes form one synchronized ring within `limits.settle_s` after the last fault, and stay in it."""
    calm = chronicle.calm
    if calm is None:
        return
    deadline = calm.time + limits.settle_s
    stories = _survivors(chronicle, calm, limits)
    members = tuple(story.node for story in stories)
    for nodeid in sorted(set(calm.nodes) - set(members) - limits.apart):
        last = chronicle.by_node[nodeid][-1] if nodeid in chronicle.by_node else None
        # A leave that was requested before `Calm` may complete after it.
        if last is None or last.ended is None or last.ended.how is not End.LEAVE:
            yield f"node {nodeid} is no longer running at the end of the run", deadline
    for story in stories:
        span = story.last
        together = () if span.configured is None else span.configured.members
        if span.configured is None or tuple(node for node in together if node not in limits.apart) != members:
            actual_ring = "no ring" if span.configured is None else f"ring {span.ring} with {span.configured.members}"
            yield f"{story.node_label} ended the run in {actual_ring}, expected a ring with members {members}", deadline
            continue
        done = [event.time for event in span.events if isinstance(event, Synchronized)]
        if not done or span.transition is not None:
            yield f"{story.node_label}: ring {span.ring} is not synchronized at the end of the run", deadline
        elif done[0] > deadline:
            yield (
                (
                    f"{story.node_label}: the final ring {span.ring} synchronized late, "
                    f"{done[0] - calm.time:.1f} s after the last fault ended"
                ),
                done[0],
            )
        elif span.ring != stories[0].last.ring:
            text = (
                f"the nodes did not merge into one ring: {story.node_label} is in ring {span.ring}, "
                f"but {stories[0]} is in ring {stories[0].last.ring}"
            )
            yield text, deadline


def leaves_at_once(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that when nodes stop cleanly, the remaining nodes form a new ring without waiting for a timeout.

    The nodes may stop together or in quick succession. No other node may be excluded meanwhile.
    """
    for stop in chronicle.stops:
        due = stop.time + stop.within_s
        others = [
            story
            for story in chronicle.stories.values()
            if story.begin <= stop.time
            and story.node not in stop.nodes
            and (story.ended is None or story.ended.time > due)
        ]
        members = tuple(sorted(story.node for story in others))
        for story in others:
            done = (_synchronized(span, members) for span in story.spans)
            at = min((time for time in done if time is not None and time > stop.time), default=None)
            if at is None or at > due:
                problem = (
                    f"node {story.node} failed to form a ring of {members} after nodes {stop.nodes} were stopped"
                    if at is None
                    else f"node {story.node} took {at - stop.time:.3f} s to form a ring of {members} "
                    f"after nodes {stop.nodes} were stopped, which is too long"
                )
                yield f"{problem}; the limit is {stop.within_s:.3f} s", due
            # Only the members matter: a node that enters a ring slightly late may appear as new in the next one.
            for event in (span.configured for span in story.spans if span.configured is not None):
                if stop.time < event.time <= due and not set(members) <= set(event.members):
                    text = (
                        f"after nodes {stop.nodes} were stopped, node {story.node} installed ring {event.ring} with "
                        f"members {event.members}, expected all of {members}"
                    )
                    yield text, event.time


def _synchronized(span: Span, members: tuple[NodeId, ...]) -> float | None:
    """Return when service synchronization finished in `span`, which is one node's record of one ring.

    Return None if it never finished, or if the ring's members differ from `members`.
    """
    if span.configured is None or span.configured.members != members:
        return None
    return next((event.time for event in span.events if isinstance(event, Synchronized)), None)


def all_delivered(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that the messages of all surviving senders are delivered in time after the last fault."""
    # Each sender must receive its own messages within `limits.settle_s`. All processes in the group must also have
    # delivered the same messages in the last ring, and have the same view.
    calm = chronicle.calm
    if calm is None:
        return
    stories = _survivors(chronicle, calm, limits)
    for story in stories:
        yield from _own_delivered(story, calm, limits)
    members = [story for story in stories if story.hears]
    if len({story.last.ring for story in members}) != 1:
        return
    model = max(members, key=lambda story: len(_in_last_piece(story)))
    reference = _in_last_piece(model)
    for story in members:
        messages = _in_last_piece(story)
        mine, models = story.last.last_piece, model.last.last_piece
        begins = common_begin(mine, models) if mine is not None and models is not None else None
        skip, begin = begins or (0, max(0, len(reference) - len(messages)))
        messages, due = messages[skip:], reference[begin:]
        if messages != due:
            lacking = sorted(set(due) - set(messages))[:5]
            text = (
                f"{story.node_label} and {model.node_label} delivered different messages in the last ring; "
                f"{story.node_label} is missing {lacking}"
            )
            yield text, calm.time + limits.settle_s
        if story.view != model.view:
            text = (
                f"the final group members differ: {sorted(story.view or ())} on {story.node_label}, "
                f"{sorted(model.view or ())} on {model.node_label}"
            )
            yield text, calm.time + limits.settle_s


def _own_delivered(story: IncarnationLog, calm: Calm, limits: Limits) -> Iterator[Finding]:
    came = {event.message: event.time for event in story.delivered() if event.message[0] == story.life}
    for accepted in story.accepted:
        due = max(accepted.time, calm.time) + limits.settle_s
        if accepted.message not in came:
            yield f"{story.node_label} never delivered its own message {accepted.message}", due
            return
        if came[accepted.message] > due:
            text = (
                f"{story.node_label} delivered its own message {accepted.message} too late, at "
                f"{came[accepted.message]:.1f} s"
            )
            yield text, came[accepted.message]
            return


def _survivors(chronicle: IndexedHistory, calm: Calm, limits: Limits) -> list[IncarnationLog]:
    lasts = [chronicle.by_node[nodeid][-1] for nodeid in sorted(calm.nodes) if nodeid in chronicle.by_node]
    return [story for story in lasts if story.ended is None and story.node not in limits.apart]


def _in_last_piece(story: IncarnationLog) -> list[tuple[int, int]]:
    pieces = story.last.pieces
    return [event.message for event in pieces[-1].regular] if pieces else []


def bounds(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that no daemon's queue or buffer was seen above its size limit during the simulation."""
    for event in chronicle.history:
        if isinstance(event, Measured) and event.amount > event.bound:
            text = (
                f"node {event.node}: the size of its {event.name} is {event.amount}, above the limit of {event.bound}"
            )
            yield text, event.time
