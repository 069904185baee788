"""An index of a cluster's recorded events, used by all checkers.

The index has three levels:

- `IncarnationLog`: the events of one run of a daemon, from start to exit.
- `Span`: the events of that run within one ring.
- `Piece`: the messages that the daemon's test client received in that ring during one stay in the CPG group.

If the recording began while a daemon was already in a ring, the daemon's first `Span` has no ring id and lacks the
earlier messages.
"""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field

from simulator.history import (
    Accepted,
    Calm,
    ChangeAnswered,
    Configured,
    Delivered,
    Departing,
    Ended,
    Event,
    GroupChanged,
    History,
    LifeId,
    LinksChanged,
    LinksStay,
    Measured,
    Process,
    QuorumChanged,
    Started,
    Stopping,
    Synchronized,
    VersionInForce,
    Watched,
)
from totemd.ids import NodeId, RingId
from totemd.totem.api import MembershipKind


@dataclass(slots=True, eq=False)
class Piece:
    """The part of a ring's lifetime that one client spent in the CPG group, with the messages that it received.

    A client that leaves the group and joins again starts a new piece.
    """

    from_start: bool
    """Whether the test client was already in the CPG group when its daemon installed the ring.

    If so, the messages recorded for the client start at the beginning of the ring.
    """
    to_end: bool = True
    """Whether the client stayed in the process group until the ring ended or the recording stopped."""
    regular: list[Delivered] = field(default_factory=list)
    transitional: list[Delivered] = field(default_factory=list)
    process: Process | None = None
    ordinal: int = 0
    """How many times the test client had joined the CPG group during this ring when this record began.

    It is 0 if the client had been in the group since the ring formed.
    """
    # The key is (joining process, n) for the n-th join of that process.
    joins: dict[tuple[Process, int], int] = field(default_factory=dict)
    """For each CPG join that the test client saw, the number of messages in this record that preceded it.

    The key (process, n) stands for the nth join of that process.
    """
    parted: set[Process] = field(default_factory=set)
    """The processes, on any node, that left the test's CPG group at some time during this ring."""

    def heard_from(self, other: Piece) -> int | None:
        """Return the index in this client's received messages from which a second client was also in the CPG group.

        `other` is the record of the second client's stay in the group. Return None if the index is unknown.
        """
        # Joins are identified by counting them. If this client may have missed an earlier join of the other client, its
        # count cannot be trusted.
        if other.process is None or other.from_start or (not self.from_start and other.process in self.parted):
            return None
        return self.joins.get((other.process, other.ordinal))

    def all(self) -> list[Delivered]:
        """Return the messages delivered in the regular configuration, followed by those of the transitional one."""
        return self.regular + self.transitional


@dataclass(slots=True, eq=False)
class Span:
    """The events that one daemon process recorded while it was in one ring."""

    story: IncarnationLog
    index: int
    """The position of this ring in the daemon's chronological list of rings."""
    configured: Configured | None
    """The event that reported this ring's membership. None if the recording does not show the ring's installation."""
    view: frozenset[Process] | None = None
    """The CPG membership at the start of this ring, as the daemon's test client saw it.

    None if it was not recorded, or if the client was not in the group.
    """
    seen_to_form: bool = False
    """Whether the daemon's recorded events include the whole membership change that created this ring.

    A whole change consists of a transitional configuration followed by a regular one.
    """
    events: list[Event] = field(default_factory=list)
    """The events that the daemon recorded in this ring, up to and including the installation of the next ring."""
    pieces: list[Piece] = field(default_factory=list)
    transition: Configured | None = None
    following: Configured | None = None
    """The event with which the daemon installed its next ring; None if this ring was its last."""

    @property
    def last_piece(self) -> Piece | None:
        """The record of the messages that the test client received in this ring since it last joined the CPG group.

        None if the client was not in the group when the ring ended.
        """
        return self.pieces[-1] if self.pieces and self.pieces[-1].to_end else None

    @property
    def ring(self) -> RingId | None:
        """The id of the ring that the daemon was in during this part of its event log.

        None for the part at the start of the log, before the first recorded ring installation.
        """
        return None if self.configured is None else self.configured.ring

    def delivered(self) -> Iterator[Delivered]:
        """Yield the messages delivered to the node's test client in this ring, in order."""
        for piece in self.pieces:
            yield from piece.regular
            yield from piece.transitional


@dataclass(slots=True, eq=False)
class IncarnationLog:
    """The recorded events of one daemon process, from its start to its exit.

    `process` identifies the daemon's test client, and is set when that client joins the process group.
    """

    life: LifeId
    node: NodeId
    begin: float
    started: Started | None = None
    ended: Ended | None = None
    process: Process | None = None
    hears: bool = False
    view: frozenset[Process] | None = None
    """The CPG membership last reported to this daemon's test client; None while the client is not in the group."""
    spans: list[Span] = field(default_factory=list)
    events: list[Event] = field(default_factory=list)
    accepted: list[Accepted] = field(default_factory=list)

    def __str__(self) -> str:
        return self.node_label

    @property
    def node_label(self) -> str:
        """The name of this run of a daemon in violation messages, such as "node 2 (incarnation 5)"."""
        return f"node {self.node} (incarnation {self.life})"

    @property
    def last(self) -> Span:
        """The events since the daemon installed its last ring."""
        return self.spans[-1]

    def delivered(self) -> Iterator[Delivered]:
        """Yield all messages delivered to this daemon's client, in order."""
        for span in self.spans:
            yield from span.delivered()


@dataclass(slots=True, eq=False)
class IndexedHistory:
    """A cluster's recorded history, indexed by daemon incarnation, node and ring for the checkers.

    `by_node` lists each node's incarnations in the order in which they started.
    """

    history: History
    stories: dict[LifeId, IncarnationLog]
    by_node: dict[NodeId, list[IncarnationLog]]
    # The daemons are listed in the order in which they first appear in the history.
    by_ring: dict[RingId, list[Span]]
    """The records of each ring: one `Span` for every daemon that installed it."""
    calm: Calm | None
    """The event that marks when the test stopped injecting faults, so that the cluster had to recover; or None.

    If the test recorded several such events, this is the last.
    """
    stops: list[Stopping]
    stays: list[LinksStay]
    watches: list[Watched]


def common_begin(one: Piece, two: Piece) -> tuple[int, int] | None:
    """Align two test clients' message logs, `one` and `two`, at the point where both had joined the CPG group.

    From that point on, the logs should match. Return an index into each log, or None if the point was not recorded.
    """
    if one is two or (one.from_start and two.from_start):
        return 0, 0
    if one.process == two.process:
        return None
    joined = two.heard_from(one)
    if joined is not None:
        return 0, joined
    joined = one.heard_from(two)
    return None if joined is None else (joined, 0)


def read(history: History) -> IndexedHistory:
    """Index the events of `history` by daemon incarnation, node and ring, for the checkers."""
    stories: dict[LifeId, IncarnationLog] = {}
    calm: Calm | None = None
    stops: list[Stopping] = []
    stays: list[LinksStay] = []
    watches: list[Watched] = []
    for event in history:
        if isinstance(event, Calm):
            calm = event
            continue
        if isinstance(event, Stopping):
            stops.append(event)
            continue
        if isinstance(event, Watched):
            watches.append(event)
            continue
        if isinstance(event, LinksChanged):
            continue
        if isinstance(event, LinksStay):
            stays.append(event)
            continue
        story = stories.get(event.life)
        if story is None:
            story = stories[event.life] = IncarnationLog(event.life, event.node, event.time)
            story.spans.append(Span(story, 0, None))
        story.events.append(event)
        _note(story, event)
    by_node: defaultdict[NodeId, list[IncarnationLog]] = defaultdict(list)
    by_ring: defaultdict[RingId, list[Span]] = defaultdict(list)
    for story in stories.values():
        by_node[story.node].append(story)
        for span in story.spans:
            if span.ring is not None:
                by_ring[span.ring].append(span)
    for spans in by_ring.values():
        parted = {
            (nodeid, pid)
            for span in spans
            for event in span.events
            if isinstance(event, GroupChanged)
            for nodeid, pid, word in event.left
            if word != "nodedown"
        }
        for span in spans:
            for piece in span.pieces:
                piece.parted = parted
    return IndexedHistory(history, stories, dict(by_node), dict(by_ring), calm, stops, stays, watches)


def _note(story: IncarnationLog, event: Event) -> None:
    span = story.spans[-1]
    span.events.append(event)
    if isinstance(event, Delivered):
        _deliver(story, span, event)
    elif isinstance(event, Accepted):
        story.accepted.append(event)
    elif isinstance(event, Configured):
        if event.kind is MembershipKind.TRANSITIONAL:
            span.transition = event
        else:
            span.following = event
            formed = span.transition is not None
            story.spans.append(Span(story, len(story.spans), event, story.view, formed))
            if story.hears:
                story.last.pieces.append(Piece(from_start=True, process=story.process))
    elif isinstance(event, GroupChanged):
        _change_group(story, span, event)
    elif isinstance(event, Started):
        story.started = event
    elif isinstance(event, Ended):
        story.ended = event
    else:
        assert isinstance(event, Departing | Synchronized | QuorumChanged | Measured | VersionInForce | ChangeAnswered)


def _deliver(story: IncarnationLog, span: Span, event: Delivered) -> None:
    if not story.hears:
        # The process's join was not recorded, because the recording started later.
        story.hears = True
        span.pieces.append(Piece(from_start=False))
    piece = span.pieces[-1]
    (piece.regular if span.transition is None else piece.transitional).append(event)


def _change_group(story: IncarnationLog, span: Span, event: GroupChanged) -> None:
    story.view = frozenset(event.members)
    if story.process is None:
        own = [(nodeid, pid) for nodeid, pid, _ in event.joined if nodeid == story.node]
        story.process = own[0] if own else None
    if story.hears and any(process[:2] == story.process for process in event.left):
        story.hears = False
        story.view = None
        span.pieces[-1].to_end = False
        return
    if not story.hears and (story.process is None or story.process in event.members):
        story.hears = True
        ordinal = 1 + sum(not piece.from_start for piece in span.pieces)
        span.pieces.append(Piece(from_start=False, process=story.process, ordinal=ordinal))
    if story.hears:
        piece = span.pieces[-1]
        place = len(piece.regular) + len(piece.transitional)
        for nodeid, pid, word in event.joined:
            if word == "join":
                count = 1
                while ((nodeid, pid), count) in piece.joins:
                    count += 1
                piece.joins[(nodeid, pid), count] = place
