"""Simulator checks that all nodes agree on the versions of corosync.conf, and on when each takes effect."""

from collections.abc import Iterator

from simulator.checkers.checker import Finding
from simulator.checkers.chronicle import IncarnationLog, IndexedHistory, Span
from simulator.history import (
    ChangeAnswered,
    Configured,
    Delivered,
    GroupChanged,
    Limits,
    QuorumChanged,
    Synchronized,
    VersionInForce,
)
from totemd.ids import RingId
from totemd.totem.api import MembershipKind


def one_history(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that the committed versions of the cluster's configuration form one linear history."""
    # A version number must stand for the same content on all nodes, and each version must be based on the previous one.
    # These two rules are skipped if a quorum option allows split brain. In any case, a running daemon's committed
    # version must never decrease.
    contents: dict[int, tuple[bytes, int]] = {}
    for story in chronicle.stories.values():
        highest = 0
        for event in story.events:
            if not isinstance(event, VersionInForce):
                continue
            if event.committed < highest:
                text = (
                    f"{story.node_label}: the committed configuration version decreased from {highest} to "
                    f"{event.committed}"
                )
                yield text, event.time
            highest = max(highest, event.committed)
            known = contents.setdefault(event.committed, (event.committed_ident, event.committed_base))
            if known[0] != event.committed_ident and not limits.quorum_gives_up:
                text = (
                    "two different changes were committed under one version number: configuration version "
                    f"{event.committed} is change {event.committed_ident.hex()[:8]} on {story.node_label}, but "
                    f"change {known[0].hex()[:8]} elsewhere"
                )
                yield text, event.time
    if limits.quorum_gives_up:
        return
    before: int | None = None
    for version, (_, base) in sorted(contents.items()):
        if before is not None and base != before:
            text = (
                f"configuration version {version} is based on version {base}, expected {before}, the previous "
                "committed version"
            )
            yield text, _end(chronicle)
        before = version


def one_version(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that all members of a ring switch to each configuration version at the same point in the message order."""
    for ring, spans in chronicle.by_ring.items():
        paths = [path for span in spans if (path := _path(span)) is not None]
        model = max(paths, key=lambda path: len(path.versions), default=None)
        for path in paths:
            if model is not None and path is not model:
                yield from _compare(ring, model, path)


class _VersionSequence:
    """The configuration versions that one daemon activated in one ring, with their positions in the message order."""

    def __init__(self, span: Span) -> None:
        self.story: IncarnationLog = span.story
        self.versions: list[tuple[int, bytes]] = []
        self.places: list[tuple[int, int] | None] = []
        self.times: list[float] = []


def _path(span: Span) -> _VersionSequence | None:
    """Return the sequence of corosync.conf versions that a daemon used during `span`, its time in one ring.

    Return None if service synchronization never finished, or if the initial version is unknown.
    """
    before = _version_before(span)
    path = _VersionSequence(span)
    last: tuple[int, int] | None = None
    synchronized = False
    for event in span.events:
        if isinstance(event, Synchronized):
            synchronized = True
            if before is None:
                return None
            path.versions, path.places, path.times = [before], [None], [event.time]
        elif isinstance(event, VersionInForce):
            before = (event.version, event.ident)
            if synchronized:
                path.versions.append(before)
                path.places.append(last)
                path.times.append(event.time)
        elif isinstance(event, Delivered):
            last = event.message
        elif isinstance(event, GroupChanged) and any(left[0] == span.story.node for left in event.left):
            last = None
        elif isinstance(event, Configured) and event.kind is MembershipKind.TRANSITIONAL:
            break
    return path if synchronized else None


def _version_before(span: Span) -> tuple[int, bytes] | None:
    found: tuple[int, bytes] | None = None
    for earlier in span.story.spans[: span.index]:
        for event in earlier.events:
            if isinstance(event, VersionInForce):
                found = event.version, event.ident
    return found


def _compare(ring: RingId, one: _VersionSequence, two: _VersionSequence) -> Iterator[Finding]:
    for index, (mine, other) in enumerate(zip(one.versions, two.versions, strict=False)):
        time = max(one.times[index], two.times[index])
        if mine != other:
            text = (
                f"two nodes activated different configurations in ring {ring}: "
                f"version {mine[0]} (change id {mine[1].hex()[:8]}) on {one.story.node_label}, "
                f"version {other[0]} (change id {other[1].hex()[:8]}) on {two.story.node_label}"
            )
            yield text, time
            return
        places = one.places[index], two.places[index]
        if None not in places and places[0] != places[1]:
            text = (
                f"two nodes activated configuration version {mine[0]} at different points in ring {ring}: "
                f"{one.story.node_label} after message {places[0]}, {two.story.node_label} after message {places[1]}"
            )
            yield text, time


def answers_hold(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that clients were told the true outcome of their changes to corosync.conf.

    A refused change must never take effect, and an accepted change must take effect. At the end of the run, every
    quorate node must have the accepted version or a later one.
    """
    in_force: dict[bytes, float] = {}
    for event in chronicle.history:
        if isinstance(event, VersionInForce):
            in_force.setdefault(event.committed_ident, event.time)
    latest = max((story.events[-1].time for story in chronicle.stories.values() if story.events), default=0.0)
    for event in chronicle.history:
        if not isinstance(event, ChangeAnswered):
            continue
        change_id = event.ident.hex()[:8]
        if event.word == "refused" and event.ident in in_force:
            text = (
                f"a client was told that configuration change {change_id} was refused, "
                f"but the change took effect at {in_force[event.ident]:.3f} s"
            )
            yield text, event.time
        elif event.word == "accepted" and event.ident not in in_force:
            yield f"configuration change {change_id} was accepted, but never took effect on any node", latest
        elif event.word == "accepted" and not limits.quorum_gives_up:
            yield from _check_change_kept(chronicle, event)


def _check_change_kept(chronicle: IndexedHistory, answer: ChangeAnswered) -> Iterator[Finding]:
    calm = chronicle.calm
    for nodeid in calm.nodes if calm is not None else ():
        story = chronicle.by_node[nodeid][-1] if nodeid in chronicle.by_node else None
        if story is None or story.ended is not None:
            continue
        verdicts = [event.quorate for event in story.events if isinstance(event, QuorumChanged)]
        if not (verdicts and verdicts[-1]):
            # Without quorum, this node may be cut off from all nodes that have the change.
            continue
        known = [event.committed for event in story.events if isinstance(event, VersionInForce)]
        if known and known[-1] < answer.version:
            text = (
                f"an accepted change was lost: {story.node_label} ends with configuration version {known[-1]}, "
                f"although version {answer.version} was accepted"
            )
            yield text, _end(chronicle)


def _end(chronicle: IndexedHistory) -> float:
    return chronicle.history[-1].time if chronicle.history else 0.0
