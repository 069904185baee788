"""Checkers for process groups: all members see the same views, at the same points in the message order."""

from collections import defaultdict
from collections.abc import Iterator

from simulator.checkers.checker import Finding
from simulator.checkers.chronicle import IncarnationLog, IndexedHistory, Span
from simulator.history import Configured, Delivered, Departing, GroupChanged, Limits, MessageId, Process, Synchronized
from totemd.ids import NodeId, RingId
from totemd.totem.api import MembershipKind

type View = frozenset[Process]

type _Point = MessageId | str
"""An event at which the nodes' CPG member lists are compared.

It is the delivery of a message, the end of service synchronization, or the start of the next ring.
"""


def views_follow(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that each process group view (member list) equals the previous one plus the joins and minus the leaves.

    A joining process must be new, and a leaving one must have been a member. A process is in each of its own views
    until it leaves. In a synchronized ring, the sender of each message is in the current view.
    """
    for story in chronicle.stories.values():
        yield from _check_view_sequence(story)


def _check_view_sequence(story: IncarnationLog) -> Iterator[Finding]:
    view: View | None = None
    synchronized = True
    for event in story.events:
        where = str(story)
        if isinstance(event, GroupChanged):
            now = frozenset(event.members)
            joined = {(nodeid, pid) for nodeid, pid, _ in event.joined}
            left = {(nodeid, pid) for nodeid, pid, _ in event.left}
            if view is not None and (now != view - left | joined or joined & view or not left <= view):
                text = (
                    f"{where}: inconsistent CPG membership event: the group changed from {sorted(view)} to "
                    f"{sorted(now)}, which contradicts joined={event.joined} left={event.left}"
                )
                yield text, event.time
            elif not joined <= now or left & now:
                text = f"{where}: the group members {sorted(now)} contradict joined={event.joined} left={event.left}"
                yield text, event.time
            # A process that has left sees no further changes until it rejoins.
            view = None if story.process in left and story.process not in now else now
            if view is not None and story.process is not None and story.process not in view:
                yield f"{where}: its own process {story.process} is missing from the group {sorted(view)}", event.time
        elif isinstance(event, Configured) and event.kind is MembershipKind.REGULAR:
            synchronized = False
        elif isinstance(event, Synchronized):
            synchronized = True
        elif isinstance(event, Delivered) and synchronized and view is not None and event.sender not in view:
            text = (
                f"{where} delivered message {event.message} from process {event.sender}, which is not among the "
                f"group members {sorted(view)}"
            )
            yield text, event.time


def reasons(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that each join or leave of a process group is reported with the correct cpg reason.

    While a new ring synchronizes, the reasons must be:

    - "nodeup" for a join;
    - "nodedown" for a leave, if the node has dropped out of the ring since the last synchronization;
    - "procdown" for any other leave.

    At other times, "nodeup" and "nodedown" must not occur. A client must see its own departure as "leave".
    """
    for story in chronicle.stories.values():
        stayed: set[NodeId] | None = None
        changing = renewed = False
        members: tuple[NodeId, ...] = ()
        for event in story.events:
            if isinstance(event, Configured):
                if renewed:
                    # The groups were synchronized in that ring, although not all services were.
                    stayed = set(members)
                changing, renewed, members = event.kind is MembershipKind.REGULAR, False, event.members
                if not changing and stayed is not None:
                    stayed &= set(members)
            elif isinstance(event, Synchronized):
                changing, renewed, stayed = False, False, set(members)
            elif isinstance(event, GroupChanged) and stayed is not None:
                yield from _wrong_reasons(story, event, stayed if changing else None)
                renewed = changing


def _wrong_reasons(story: IncarnationLog, event: GroupChanged, stayed: set[NodeId] | None) -> Iterator[Finding]:
    """Yield a violation for each process that a CPG membership `event` reports with the wrong join or leave reason.

    The right reason, such as "nodedown" or "procdown", depends on whether a new ring is synchronizing. If one is,
    `stayed` holds the nodes that remained members throughout the ring change. Otherwise `stayed` is None.
    """
    where = str(story)
    for nodeid, pid, word in event.left:
        lost = stayed is not None and nodeid not in stayed
        if word == ("procdown" if lost else "nodedown") or (word != "leave" and (nodeid, pid) == story.process):
            yield f"{where}: process {(nodeid, pid)} left the group with the wrong reason {word!r}", event.time
    for nodeid, pid, word in event.joined:
        if (word == "nodeup") is (stayed is None):
            yield f"{where}: process {(nodeid, pid)} joined the group with the wrong reason {word!r}", event.time


def change_comes_first(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that a client hears of a change before the old ring's last messages, such as unconfirmed SAFE ones.

    At each delivery, the members that the client knows must be exactly the group's processes in the current
    configuration, or already those in the coming transitional one. Clients that move to the next ring together must
    know the same members.
    """
    # With "safe delivery", it follows that the nodes of all those members have a SAFE message.
    together: dict[tuple[RingId, MessageId], tuple[View, IncarnationLog]] = {}
    for story in chronicle.stories.values():
        if story.node not in limits.native:
            continue
        for span, event, view, departing, absent in _deliveries_with_departures(story):
            where = f"{story.node_label} delivered message {event.message}"
            if departing != absent and not _is_early(story, span, departing, view):
                text = (
                    f"{where} when the members {sorted(absent)} were outside its configuration, "
                    f"but its client had been told that of {sorted(departing)}"
                )
                yield text, event.time
            if span.following is None:
                continue
            known, other = together.setdefault((span.following.ring, event.message), (departing, story))
            if known != departing:
                text = f"{where} after the departure of {sorted(departing)}, but {other} after that of {sorted(known)}"
                yield text, event.time


def _is_early(story: IncarnationLog, span: Span, departing: View, view: View) -> bool:
    """Return whether `departing` are the members that the transitional configuration at the end of `span` lacks."""
    if span.transition is None:
        # The daemon may have stopped between the announcement and that configuration.
        return story.ended is not None
    return departing == {process for process in view if process[0] in span.transition.left}


def _deliveries_with_departures(story: IncarnationLog) -> Iterator[tuple[Span, Delivered, View, View, View]]:
    """Yield each delivery with the view, its members that were reported as departing, and those that are absent."""
    view: View = frozenset()
    departing: View = frozenset()
    for span in story.spans:
        absent: tuple[NodeId, ...] = ()
        for event in span.events:
            if isinstance(event, GroupChanged):
                view, departing = frozenset(event.members), frozenset()
            elif isinstance(event, Departing):
                departing = frozenset(event.processes)
            elif isinstance(event, Configured):
                absent = event.left
            elif isinstance(event, Delivered):
                yield span, event, view, departing, frozenset(process for process in view if process[0] in absent)


def same_views(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that all members of a process group see the same membership changes, at the same points in message
    order.
    """
    # When synchronization ends, all must have the same view, which contains only processes on the ring's members.
    # During the regular configuration, all members are compared. Members that move to the next ring together are also
    # compared during the transitional configuration.
    for ring, spans in chronicle.by_ring.items():
        regular = _SameViews(ring, whole=False)
        together: defaultdict[RingId, list[Span]] = defaultdict(list)
        for span in spans:
            yield from regular.check(span)
            if span.following is not None:
                together[span.following.ring].append(span)
        for companions in together.values():
            whole = _SameViews(ring, whole=True)
            for span in companions if len(companions) > 1 else ():
                yield from whole.check(span)


class _SameViews:
    """Checks that all nodes of one ring saw the same CPG member list at the same point in the message order."""

    def __init__(self, ring: RingId, *, whole: bool) -> None:
        self.ring = ring
        self.whole = whole
        """Whether the daemons' CPG member lists are also compared during the transitional configuration that ends a
        ring.

        If False, the comparison covers only the ring's regular configuration.
        """
        self.at: dict[_Point, tuple[View, IncarnationLog]] = {}
        self.between: dict[tuple[_Point, _Point], tuple[list[GroupChanged], IncarnationLog]] = {}

    def check(self, span: Span) -> Iterator[Finding]:
        """Compare the CPG memberships that one daemon saw with those of the daemons already checked.

        `span` holds the daemon's events in this ring. Yield a violation for each difference.
        """
        story = span.story
        view = span.view
        previous: _Point | None = None
        changes: list[GroupChanged] = []
        synchronized = False
        for event in span.events:
            here: _Point
            if isinstance(event, GroupChanged):
                if any(process[:2] == story.process for process in (*event.joined, *event.left)):
                    # Changes before the process's own join or after its own leave cannot be compared.
                    previous = None
                in_group = story.process is None or story.process in event.members
                view = frozenset(event.members) if in_group else None
                changes.append(event)
                continue
            if isinstance(event, Synchronized):
                synchronized = True
                here = "synchronization"
                yield from self._check_only_ring_members(span, view, event)
            elif isinstance(event, Delivered):
                here = event.message
            elif isinstance(event, Configured):
                if not self.whole:
                    return
                if event is not span.following:
                    continue
                here = f"ring {event.ring}"
            else:
                continue
            if synchronized and view is not None:
                yield from self._compare_view(here, view, story, event.time)
                if previous is not None:
                    yield from self._compare_changes((previous, here), changes, story, event.time)
            previous, changes = here if synchronized else None, []

    def _compare_view(self, here: _Point, view: View, story: IncarnationLog, time: float) -> Iterator[Finding]:
        known, other = self.at.setdefault(here, (view, story))
        if known != view:
            text = (
                f"the group members differ in ring {self.ring} at {here}: {sorted(view)} on {story.node_label}, "
                f"{sorted(known)} on {other}"
            )
            yield text, time

    def _compare_changes(
        self, place: tuple[_Point, _Point], changes: list[GroupChanged], story: IncarnationLog, time: float
    ) -> Iterator[Finding]:
        known, other = self.between.setdefault(place, (changes, story))
        if [_content(change) for change in known] != [_content(change) for change in changes]:
            text = (
                f"two nodes saw different CPG membership changes in ring {self.ring}, "
                f"after event {place[0]} and before event {place[1]}: "
                f"{story.node_label} saw {len(changes)} changes, {other} saw {len(known)}"
            )
            yield text, time

    def _check_only_ring_members(self, span: Span, view: View | None, event: Synchronized) -> Iterator[Finding]:
        assert span.configured is not None
        strangers = sorted(process for process in view or () if process[0] not in span.configured.members)
        if strangers:
            text = (
                f"{span.story.node_label} finished synchronization in ring {self.ring}, but still lists CPG members "
                f"on nodes outside the ring: {strangers}"
            )
            yield text, event.time


def _content(change: GroupChanged) -> object:
    return sorted(change.members), sorted(change.joined), sorted(change.left)
