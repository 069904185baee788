"""Records what happens on a node in the cluster history, the cluster's event log.

To avoid duplicates, an event that all members observe is recorded only by the member with the lowest id. After a merge,
the member with the lowest id in the largest of the previous rings records it. See protocol/, chapter "History".
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Final

from totemd import __version__
from totemd.errors import refusal_sentence
from totemd.ids import NodeId
from totemd.naming import listed, mention, say
from totemd.node.context import NodeContext
from totemd.node.links.envelope import Envelope
from totemd.node.links.link_messages import LINK_DOWN
from totemd.node.links.mtu_exclusion import MtuExclusion
from totemd.node.nodelist.report import RingWarning
from totemd.node.reporting.detector_report import cuts_of
from totemd.node.reporting.path_report import UNICAST
from totemd.services.base import Host
from totemd.services.history.event import EventKind, HistoryEvent
from totemd.services.history.event_texts import membership_text, quorum_text
from totemd.services.history.repetitions import EventRateLimiter
from totemd.services.history.service import History
from totemd.services.votequorum.service import VoteQuorum
from totemd.totem import capabilities
from totemd.totem.api import MembershipKind, RingMembership
from totemd.totem.causes import Cause, Departure
from totemd.totem.membership.state import State
from totemd.totem.ring import Ring
lazy from totemd.knet.link import Link
lazy from totemd.services.changes.service import ReplicatedConfiguration

# One cable can affect the links to several nodes, and that should be a single event.
LINKS_S: Final = 1.0
"""Time for which link up and down changes are collected before they are recorded in the cluster history."""

CHECK_INTERVAL_S: Final = 5.0
"""Interval at which a node checks for new and resolved status warnings, to record them in the cluster history."""
# Each member then sees what the previous one recorded in the cluster history, and does not record it again.
TURN_S: Final = 0.25
"""Seconds by which the members stagger their periodic checks for new status warnings.

The members record such warnings in one shared event log. Taking turns keeps them from recording the same one twice.
"""

WARNINGS_MAX: Final = 1000
"""Maximum number of other nodes' active warnings that are remembered to avoid duplicate history events."""

_LINKS: Final = "history links"
_WARNINGS: Final = "history warnings"

type Note = tuple[EventKind, str, Collection[NodeId], Mapping[str, object]]
"""The kind, text, nodes and details of an event."""


class Reporter:
    """Records this node's events, such as starts, membership changes and link failures, in the cluster's event
    history.
    """

    def __init__(
        self,
        context: NodeContext,
        host: Host,
        ring: Ring,
        votequorum: VoteQuorum | None,
        changes: ReplicatedConfiguration | None,
        warnings: Callable[[], Iterable[RingWarning]],
        boot: str,
    ) -> None:
        """Set up the recording of this node's events, such as membership changes, in the cluster history.

        `boot` is the host's boot id. It is used to tell a reboot from a mere restart of the daemon.
        """
        self._context = context
        self._host = host
        self._ring = ring
        self._votequorum = votequorum
        self._changes = changes
        self._warnings = warnings
        self._boot = boot
        self.history = History(host, lambda: context.now + context.clock_ahead_s(), self._supports_history)
        self._repetitions = EventRateLimiter(host)
        # Changes accumulated since the last synchronized ring.
        self._cause: Cause | None = None
        self._left: dict[NodeId, Departure] = {}
        self._diskless: set[NodeId] = set()
        self._joined: set[NodeId] = set()
        self._cuts: list[tuple[NodeId, NodeId]] = []
        self._quorate = False
        """Whether this node had quorum at the previous check. A change is recorded in the cluster history."""
        # The flag says whether another link to the same peer is up.
        self._links: dict[tuple[NodeId, int], tuple[Link, bool]] = {}
        """The links that went up or down and have yet to be recorded in the cluster history."""
        self._down: set[tuple[NodeId, int]] = set()
        """The links, as (node id, link number), whose latest event in the cluster history is "link down"."""
        self.standing: dict[EventKind, Note] = {}
        """The disk's failure and the refusal of the configuration file, while they last."""
        # The keys are "write" for a failed write, and "room" for the periodic disk check.
        self.write_error: dict[str, str] = {}
        """The `errno` and `directory` of the latest failed write of a state file."""
        self._disk: dict[str, str] = {}
        """The current problems with this node's disk, as {how it was detected: error message}; empty if it is
        writable.
        """
        self._warned: dict[object, RingWarning] = {}
        """The unresolved status warnings that this node has recorded in the cluster history."""
        self._known_warnings: dict[object, NodeId] = {}
        """Maps each unresolved status warning in the cluster's event log to the node that recorded it there.

        This node consults the map so that it does not record the same warning again.
        """
        self.history.watch(self)

    def _supports_history(self, nodeid: NodeId) -> bool:
        return self._ring.records.has(nodeid, capabilities.TOTEMD)

    def _note(
        self, what: str, kind: EventKind, text: str, nodes: Collection[NodeId], details: Mapping[str, object]
    ) -> None:
        """Record an event in the cluster's event log, subject to a rate limit.

        `what` is a label such as "disk". Events with the same label and the same `nodes` count as repeats. Rapid
        repeats are merged into one entry, which has the latest event and the number of occurrences.
        """
        happened = self._context.now
        details = self._with_ring_seq(details)

        def note(times: int) -> None:
            found = {**details, "times": times} if times > 1 else details
            age_s = self._context.now - happened
            self.history.note(kind, text, nodes, found, at=self.history.unix_time() - age_s)

        self._repetitions.record_occurrence((what, tuple(nodes)), note)

    def _begin(self, what: str, fault: Note) -> None:
        self.standing[fault[0]] = fault
        self._note(what, *fault)

    def _with_ring_seq(self, details: Mapping[str, object]) -> Mapping[str, object]:
        """Return a history event's `details` with the current ring sequence number added.

        The number allows events from different nodes to be ordered even if their clocks differ.
        """
        installed = self._context.membership
        return {**details, "ring_seq": self._ring.ring.seq if installed is None else installed.ring.seq}

    # Startup and shutdown

    def started(self) -> None:
        """Record the daemon's start in the cluster history.

        If the daemon's previous run did not record a clean shutdown, record a crash first.
        """
        me, last = self._context.nodeid, self.history.last_own()
        before = self.history.last_own(EventKind.STARTED)
        machine = "unknown"
        if before is not None and self._boot and before.details.get("boot"):
            machine = "same" if before.details["boot"] == self._boot else "restarted"
        if last is not None and last.kind != EventKind.STOPPED:
            text = say(
                "the daemon of {} did not shut down cleanly: it crashed or was killed, or could not write to its disk",
                mention(me),
            )
            if machine == "restarted":
                text = say("the host of {} was powered off or rebooted while the daemon was running", mention(me))
            self.history.note(
                EventKind.CRASHED, text, (me,), self._with_ring_seq({"machine": machine, "last_event": last.time})
            )
        details = {"version": __version__, "machine": machine, "boot": self._boot, "first": last is None}
        self.history.note(
            EventKind.STARTED,
            say("the daemon of {} started (totemd {})", mention(me), __version__),
            (me,),
            self._with_ring_seq(details),
        )
        # By then most nodes know their position in the ring.
        self._context.timers.set(_WARNINGS, self._context.now + CHECK_INTERVAL_S, self._schedule_warning_check)

    def stops(self, reason: str, exit_status: int) -> None:
        """Record that the daemon is stopping, and why."""
        me = self._context.nodeid
        text = say("the daemon of {} stopped: {}", mention(me), reason)
        self.history.note(
            EventKind.STOPPED, text, (me,), self._with_ring_seq({"reason": reason, "status": exit_status})
        )
        self.history.store_others()

    # The ring

    def membership_changed(self, change: RingMembership) -> None:
        """Remember which nodes joined or left, and why. The history event is recorded later, when the new ring has
        synchronized.
        """
        if self._cause is None:
            self._cause = change.cause
        self._left.update(zip(change.left, change.departures, strict=False))
        self._diskless |= self._ring.core.membership.diskless_leavers.intersection(change.left)
        if change.kind is MembershipKind.REGULAR:
            self._joined.update(change.joined)
        elif change.left:
            self._cuts = sorted(cuts_of(self._ring.core, change.left))

    def synchronized(self) -> None:
        """Record the latest membership change in the cluster history, once the services have synchronized."""
        membership, cause = self._context.membership, self._cause
        assert membership is not None
        joined, left, cuts = self._joined, self._left, self._cuts
        self._cause, self._joined, self._left, self._cuts = None, set(), {}, []
        diskless, self._diskless = self._diskless, set()
        quorate, self._quorate = self._quorate, self._host.has_quorum
        # The ring's recorder may be the node whose start has driven them out. It has not seen them leave.
        tells_reason = diskless and self._context.nodeid == min(set(membership.members) - joined, default=0)
        if (self._records_for_ring() or tells_reason) and cause is not None:
            members = membership.members
            joined = joined.intersection(members)
            text = membership_text(members, joined, left, cuts, cause.text(), diskless)
            ways = {way.value: [nodeid for nodeid in left if left[nodeid] is way] for way in Departure}
            details = {
                "ring": str(membership.ring),
                "members": members,
                "joined": sorted(joined),
                "left": {way: nodes for way, nodes in ways.items() if nodes},
                "cuts": cuts,
                "cause": {"kind": cause.kind.value, "nodes": cause.nodes, "text": str(cause)},
            }
            if diskless:
                details["disk_failed"] = sorted(diskless)
            self._note("membership", EventKind.MEMBERSHIP, text, sorted({*joined, *left}), details)
            if quorate != self._quorate and self._records_for_ring():
                self._note_quorum()
        self.history.synchronized()

    def _records_for_ring(self) -> bool:
        """Return whether it is this node's job to record the events that all members see, such as a new ring."""
        membership = self._context.membership
        if membership is None:
            return False
        known = [
            nodeid for nodeid in membership.members if nodeid == self._context.nodeid or self._supports_history(nodeid)
        ]
        return self._context.nodeid == min([each for each in known if each in membership.largest_part] or known)

    def quorum_changed(self) -> None:
        """Log in the cluster history that quorum was gained or lost without a membership change."""
        context = self._context
        if context.synchronizing or self._host.has_quorum == self._quorate:
            return
        self._quorate = self._host.has_quorum
        votequorum = self._votequorum
        if votequorum is not None and votequorum.electorate.quorate and not self._quorate:
            text = say(
                "{} lost quorum: it reaches too few nodes, and the others may continue without it",
                mention(context.nodeid),
            )
            self._note("quorum", EventKind.QUORUM_LOST, text, (context.nodeid,), {"alone": True})
        elif self._records_for_ring():
            self._note_quorum()

    def _note_quorum(self) -> None:
        if self._votequorum is None:
            return
        votes = self._votequorum.get_info()
        details = {"votes": votes.total_votes, "expected": votes.expected_votes, "quorum": votes.quorum}
        text = quorum_text(self._quorate, votes.total_votes, votes.expected_votes, votes.quorum)
        self._note("quorum", EventKind.QUORUM_GAINED if self._quorate else EventKind.QUORUM_LOST, text, (), details)

    def pauses(self, nodeid: NodeId, seconds: int) -> None:
        """Record in the cluster history that this node has announced a planned pause, as for a VM snapshot. Do
        nothing if `nodeid` is another node, which records its own pauses.
        """
        if nodeid == self._context.nodeid:
            text = say(
                "{} announced that it may be unresponsive for up to {} s (totemctl node pause)",
                mention(nodeid),
                seconds,
            )
            self._note("pause", EventKind.PAUSE, text, (nodeid,), {"seconds": seconds})

    # The configuration

    def configured(self, keys: Collection[str]) -> None:
        """Record in the cluster history that a new configuration is active. `keys` are the cmap keys that changed."""
        context = self._context
        keys = [key for key in keys if not key.startswith("runtime.")]
        details: dict[str, object] = {"keys": sorted(keys), "version": context.configuration.config_version}
        was_refused = self.standing.pop(EventKind.CONFIGURATION_REFUSED, None) is not None
        if was_refused and (self._changes is not None or not keys):
            text = say("{} has reloaded its configuration", mention(context.nodeid))
            self._note("configuration", EventKind.CONFIGURATION, text, (context.nodeid,), details)
        elif self._changes is None:
            if keys:
                text = say(
                    "{} reloaded its configuration: {} changed", mention(context.nodeid), ", ".join(sorted(keys)[:10])
                )
                self._note("configuration", EventKind.CONFIGURATION, text, (context.nodeid,), details)
        elif self._records_for_ring():
            change = self._changes.active()
            text = f"version {change.version} of the configuration is in effect: {change.what or change.kind}"
            details |= {"who": change.who, "kind": change.kind}
            self._note("configuration", EventKind.CONFIGURATION, text, (), details)

    def reload_rejected(self, why: str) -> None:
        """Record that the configuration file was rejected."""
        me = self._context.nodeid
        text = say("{} rejected the new configuration and keeps the previous one: {}", mention(me), why)
        self._begin("configuration", (EventKind.CONFIGURATION_REFUSED, text, (me,), {"why": why}))

    # Links

    def link_changed(self, link: Link, links: Collection[Link]) -> None:
        """Schedule a cluster history entry for `link`, which has gone down or come up.

        `links` holds all links to the same peer, and shows whether that peer is still reachable another way.
        """
        has_other_link = any(other.up for other in links if other is not link)
        self._links[link.nodeid, link.number] = link, has_other_link
        if len(self._links) == 1:
            self._context.timers.set(_LINKS, self._context.now + LINKS_S, self._note_links)

    def _note_links(self) -> None:
        """Record in the cluster history which links have gone up or down since the last call."""
        # If the last link to a node fails, that node leaves the ring. The membership change is recorded instead.
        changed, self._links = self._links, {}
        events: dict[tuple[EventKind, int, str], list[NodeId]] = {}
        for place, (link, has_other_link) in changed.items():
            if link.up and place in self._down:
                self._down.remove(place)
                events.setdefault((EventKind.LINK_UP, link.number, ""), []).append(link.nodeid)
            elif not link.up and has_other_link and place not in self._down:
                self._down.add(place)
                events.setdefault((EventKind.LINK_DOWN, link.number, link.reason), []).append(link.nodeid)
        for (kind, number, reason), nodes in events.items():
            self._note(f"link {number}", *link_note(kind, self._context.nodeid, nodes, number, reason))

    # The host

    def stalled(self, seconds: float, what: str, pressure: Mapping[str, float]) -> None:
        """Record in the cluster's event log that this node's daemon stalled for `seconds`.

        `what` gives the cause, such as "the process was not scheduled". `pressure` is the host's pressure stall
        information (Linux PSI), as a percentage for each resource.
        """
        me = self._context.nodeid
        text = say("the daemon of {} was unresponsive for {:.1f} s ({})", mention(me), seconds, what)
        details = {"seconds": round(seconds, 3), "what": what, "pressure": pressure}
        self._note("stalled", EventKind.STALLED, text, (me,), details)

    def disk(self, how: str, problem: str | None) -> None:
        """Record in the cluster history when this node's disk becomes unwritable, or writable again.

        `how` is the name of the disk check that has just run. `problem` is the error text, or None if the check passed.
        The disk counts as writable while no check fails.
        """
        before = bool(self._disk)
        if problem is None:
            self._disk.pop(how, None)
        else:
            self._disk[how] = problem
        me = self._context.nodeid
        if problem is not None and not before:
            text = say("the disk of {} is not writable: {}", mention(me), problem)
            details = {"problem": problem, "errno": "", **(self.write_error if how == "write" else {})}
            self._begin("disk", (EventKind.DISK_FAILED, text, (me,), details))
            self.history.share_unstored()
        elif before and not self._disk:
            del self.standing[EventKind.DISK_FAILED]
            self._note("disk", EventKind.DISK_WORKS, say("the disk of {} is writable again", mention(me)), (me,), {})

    # Warnings

    def push(self, event: object) -> None:
        """Update the set of active warnings from a new `event` in the cluster's event log.

        The event may come from any node. Events that neither raise nor resolve a warning are ignored.
        """
        # This keeps the local node from recording the same warning again.
        if isinstance(event, HistoryEvent) and event.kind in (EventKind.WARNING, EventKind.WARNING_OVER):
            key = _key(str(event.details.get("warning")), event.nodes, str(event.details.get("text")))
            if event.kind == EventKind.WARNING and len(self._known_warnings) < WARNINGS_MAX:
                self._known_warnings[key] = event.node
            elif event.kind == EventKind.WARNING_OVER:
                self._known_warnings.pop(key, None)

    def _schedule_warning_check(self) -> None:
        context = self._context
        members = context.members
        turn = members.index(context.nodeid) if context.nodeid in members else 0
        context.timers.set(_WARNINGS, context.now + CHECK_INTERVAL_S + TURN_S * turn, self._check_warnings)

    def _check_warnings(self) -> None:
        """Record in the cluster history which status warnings have appeared or been resolved since the last check."""
        context = self._context
        self.history.watch_clock()
        if self._ring.state is State.OPERATIONAL and not context.synchronizing:
            found = {_key(warning.kind, warning.nodes, warning.text): warning for warning in self._warnings()}
            for key in [key for key in self._warned if key not in found]:
                warning = self._warned.pop(key)
                self._note_warning(EventKind.WARNING_OVER, say("resolved: {}", warning.text), warning)
            for key, warning in found.items():
                recorder = self._known_warnings.get(key)
                if key not in self._warned and (
                    recorder is None or recorder == context.nodeid or not context.in_ring(recorder)
                ):
                    self._warned[key] = warning
                    self._note_warning(EventKind.WARNING, warning.text, warning)
        self._schedule_warning_check()

    def _note_warning(self, kind: EventKind, text: str, warning: RingWarning) -> None:
        details = {"warning": warning.kind, "text": warning.text}
        if warning.kind == UNICAST:
            # The diagnosis on other members needs the parts.
            details |= {"problem": warning.problem, "remedy": warning.remedy}
        self._note(f"warning {warning.kind}", kind, text, warning.nodes, details)


def link_note(kind: EventKind, me: NodeId, peers: list[NodeId], number: int, reason: str) -> Note:
    """Describe a link to `peers` that is down, or up again."""
    state = "works again" if kind is EventKind.LINK_UP else f"does not work: {reason}"
    text = say("link {} from {} to {} {}", number, mention(me), listed(peers), state)
    return kind, text, sorted({me, *peers}), {"link": number, "to": peers, "reason": reason}


def history_warnings(
    context: NodeContext, status_warnings: Iterable[RingWarning], envelope: Envelope, mtu_exclusion: MtuExclusion
) -> Iterator[RingWarning]:
    """Yield the warnings to record in the cluster history.

    These are the status warnings, plus any reasons why this node cannot join the ring. "Link down" warnings are left
    out, because the history already records link failures as separate events.
    """
    yield from (warning for warning in status_warnings if warning.kind != LINK_DOWN)
    me = context.nodeid
    for nodeid, verdict in sorted(envelope.refusals.items()):
        if not context.in_ring(nodeid):
            reason = refusal_sentence(mention(me), verdict.text)
            text = say("{} refuses to let {} join: {}; to do: {}", mention(nodeid), mention(me), reason, verdict.remedy)
            yield RingWarning("refused", (me,), text)
    excluded = mtu_exclusion.status()
    if excluded is not None:
        text = say("{} is excluded from the ring: {}; to do: {}", mention(me), excluded["text"], excluded["remedy"])
        yield RingWarning("kept out", (me,), text)


def _key(kind: str, nodes: tuple[NodeId, ...], text: str) -> object:
    """Return a dictionary key for a warning, so that two reports of the same problem compare equal."""
    # Each reporting node words a warning differently, so the text is used only if there are no nodes to go by.
    return (kind, tuple(sorted(nodes))) if nodes else (kind, text)
