"""Simulator checks of failure detection: crashed nodes must be excluded in time, and briefly stalled nodes kept."""

from collections.abc import Iterator
from typing import Final

from simulator.checkers.checker import Finding
from simulator.checkers.chronicle import IncarnationLog, IndexedHistory
from simulator.history import Configured, Limits, Synchronized
from totemd.totem.api import MembershipKind

GONE_S: Final = 2.0
"""Seconds allowed for dropping a node from the ring after its host or daemon goes down."""


def gone_in_time(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that the survivors form a ring without a stopped node, and finish service sync, within GONE_S seconds."""
    for watch in chronicle.watches:
        for gone in chronicle.stories.values():
            ended = gone.ended
            if ended is None or not watch.time < ended.time < watch.until - GONE_S:
                continue
            for story in chronicle.stories.values():
                others = _members_at(story, ended.time)
                lives_on = story.ended is None or story.ended.time > ended.time + GONE_S
                if story is gone or gone.node not in others or story.node not in others or not lives_on:
                    continue
                if gone.node in _members_at(story, ended.time + GONE_S):
                    text = f"node {gone.node} failed {GONE_S:.0f} s ago, but is still in the ring of node {story.node}"
                    yield text, ended.time + GONE_S


def healthy_stay(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that no running node is dropped from the ring, even if it stalls briefly."""
    # This is checked only in the periods that a `Watched` event announces.
    for watch in chronicle.watches:
        for story in chronicle.stories.values():
            for event in story.events:
                if not isinstance(event, Configured) or not watch.time < event.time < watch.until:
                    continue
                for nodeid in event.left:
                    if any(_was_running(other, event.time) for other in chronicle.by_node.get(nodeid, ())):
                        yield f"ring {event.ring} wrongly excludes node {nodeid}, which is still running", event.time


def _was_running(story: IncarnationLog, time: float) -> bool:
    """Return whether the daemon whose event log is `story` was running at `time`, and had not just started."""
    return story.begin < time - GONE_S and (story.ended is None or story.ended.time > time)


def _members_at(story: IncarnationLog, time: float) -> tuple[int, ...]:
    """Return the members of the last ring in which a daemon had completed service synchronization by `time`."""
    members: tuple[int, ...] = ()
    synchronized: tuple[int, ...] = ()
    for event in story.events:
        if event.time > time:
            break
        if isinstance(event, Configured) and event.kind is MembershipKind.REGULAR:
            members = event.members
        elif isinstance(event, Synchronized):
            synchronized = members
    return synchronized
