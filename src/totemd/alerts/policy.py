"""The rules for which problems cause an alert, when the alert is due, and which node sends it.

Each node's alert monitor watches the cluster and applies these rules. All monitors in a partition arrive at the same
alerts, but only the one with the lowest node id sends them. If that monitor disappears, another resends the last
minute's alerts, since a duplicate is better than a lost alert. A problem that only one node can see is sent by that
node.

The node that sent an alert also sends the matching "resolved" notice, unless it has left. After a network split, the
alerts from both sides therefore get resolved.

A continuing problem fires only one alert. A problem that ends and later returns fires a new alert. One alert can cover
several problems, and stays open until all of them are over.

This module does no I/O; callers supply the time of day, and report each of its steps to `clock_stepped`.
"""

from collections import Counter, deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final

from totemd.alerts.problems import (
    ABSENT,
    DIAGNOSED,
    QUORUM,
    Key,
    Problem,
    check_of,
    inhibited,
    is_local,
    problems,
)
from totemd.client.records import HistoryEvent, Node, Status
from totemd.diagnosis.absences import absent_nodes
from totemd.diagnosis.explanation import Positions
from totemd.diagnosis.finding import Finding, Outcome
from totemd.diagnosis.finding import found as make_finding
from totemd.diagnosis.health.registry import without_probes
from totemd.diagnosis.incidents import paused, rescues, returns, transient_incidents
from totemd.elapsed import SKEW_S
from totemd.ids import NodeId
from totemd.record import record, replace

# Problems that appear within this time share one alert. A problem that ends sooner counts as a transient incident.
SETTLE_S: Final = 5.0
"""How long a problem must last before an alert fires for it."""

MEASURED_S: Final = 15.0
"""How long a health check that is based on measurements must keep failing before an alert fires.

This is longer than the usual delay, because a restart or a load peak can make such a check fail briefly.
"""

DISK_S: Final = 75.0
"""How long the health check of a file replica's disk must keep failing before an alert fires.

A single slow write makes the check fail for a minute, and should not cause an alert.
"""

LEFT_S: Final = 600.0
"""How long a node that left cleanly must be absent before an alert is sent. Most such nodes are just restarting."""

START_S: Final = 60.0
"""How long new alerts are suppressed after the local daemon starts, because other nodes may still be starting."""

# Other nodes have already sent alerts for the problems that the monitor finds at first, and it must not repeat them.
JOIN_S: Final = 15.0
"""Seconds for which a node's alert service only observes the cluster after starting, before it may send alerts."""

HOLD_DOWN_S: Final = 30.0
"""How long a problem must be gone before its alert is resolved. The time doubles whenever the problem returns."""
# The wait doubles each time the problem recurs. The alert for a flapping problem thus stays open instead of firing
# again and again.
HOLD_DOWN_MAX_S: Final = 3600.0
"""The longest delay between the end of a flapping problem and its "resolved" notice."""

REMEMBERED_S: Final = 3600.0
"""How long a problem is remembered after it has ended, so that its return counts as flapping."""

TAKEOVER_S: Final = 60.0

CLOCK_SKEW_S: Final = 60.0
"""The margin for clock differences when timestamps of history events from different nodes are compared."""

IDLE_S: Final = 15.0
"""The longest interval between two checks of the cluster's state, which applies while no events arrive."""

LOOK_MIN_S: Final = 0.5

IDENT_NODES_MAX: Final = 10

LATEST_MAX: Final = 100
"""The maximum number of recent alerts kept, so that this node can resend them if the sending node fails."""

USED_IDENTS_MAX: Final = 1000

# The alerts of a flapping problem resolve together, and their notices must fit into the monitor's queue.
OPEN_PER_PROBLEM_MAX: Final = 20


@record
class Alert:
    """A notification to the operator that cluster problems have begun or ended."""

    ident: str
    """The alert's id, which stays the same when the alert fires, resolves or is resent."""
    state: str
    """One of "firing" (the problem began), "resolved" (it ended) and "passed" (it ended before it was reported)."""
    since: float
    found: tuple[Finding, ...]
    """The descriptions of the problems that this alert reports, most important first."""
    check: str = ""
    """The id of the health check that found this alert's first problem. Set only if `state` is "firing"."""


@dataclass(slots=True)
class OpenProblem:
    """A problem whose alert has fired and is not resolved yet."""

    ident: str
    since: float
    keys: set[Key]
    cause: str
    sentence: str
    nodes: tuple[NodeId, ...]
    teller: NodeId | None = None
    """The id of the node that sent the alert about this problem, or None if unknown.

    When the problem ends, the same node should notify the operator that it is resolved.
    """
    gone_at: float | None = None


@dataclass(slots=True)
class EndedProblem:
    """The record of a reported problem that has ended, kept to avoid repeated alerts if the problem recurs."""

    over_at: float
    # The next alert is resolved only after the problem has been gone for this long. A momentary problem, such as a
    # stall, is not reported again within this time.
    steady_s: float
    """The hold-down time, in seconds, that applies if this problem occurs again.

    The problem must then stay away for this long before the operator is told that it is resolved.
    """
    # Occurrences up to this time are not reported again.
    event_at: float = 0.0
    """The time of the problem's latest occurrence for which an alert was raised.

    It is used only for momentary problems, such as a daemon stall, so that one occurrence is not reported twice.
    """


type _AlertAndSender = tuple[Alert, NodeId | None]
"""An alert, paired with the id of the node that should send it, or None if any node may."""

_ALONE: Final = 0
"""A reserved node id meaning that the local node must send an alert, because no other node knows of it."""


class AlertPolicy:
    """Tracks the problems that this node sees, and decides when an alert is due and which node must send it."""

    def __init__(self, me: NodeId) -> None:
        self._me = me
        self._open: dict[str, OpenProblem] = {}
        self._past: dict[Key, EndedProblem] = {}
        self._due: dict[Key, float] = {}
        """A map from each newly detected cluster problem to the time at which to alert the operator, if it persists."""
        self._clears_at: dict[Key, float] = {}
        """Maps each reported problem that has disappeared to the time at which it will count as over.

        If the problem recurs after that time, it fires a new alert.
        """
        self._used_idents: deque[str] = deque(maxlen=USED_IDENTS_MAX)
        self._monitors: tuple[NodeId, ...] = ()
        self._latest: list[tuple[float, Alert, NodeId | None]] = []
        """The recent alerts, each with its time and sending node, kept for resending if that node disappears."""
        self._watching_since = 0.0

    # Observation

    def evaluate(
        self,
        status: Status,
        nodes: Sequence[Node],
        events: Sequence[HistoryEvent],
        now: float,
        results: Sequence[Finding] | None = None,
    ) -> tuple[Alert, ...]:
        """Update the tracked problems from the cluster's current state, and return the alerts that this node must send.

        `events` are the latest history events, in order. `results` are the health check results. If omitted, they are
        computed from the other arguments, without testing message delivery or the shared files.
        """
        results = without_probes(status, nodes, events, now) if results is None else results
        self._past = {key: past for key, past in self._past.items() if past.over_at > now - REMEMBERED_S}
        paused_nodes, absent = paused(events, now), absent_nodes(status, nodes)
        unknown = {each.check for each in results if each.outcome is Outcome.UNKNOWN}
        # While the ring synchronizes or the daemon is down, the membership is not known and nothing can be resolved.
        is_blind = status.syncing or "members" in unknown
        if is_blind:
            results = [each for each in results if each.check in ("daemon", "ring_progress")]
        muted = inhibited(results, is_paused=bool(paused_nodes))
        skipped = {each.check for each in muted}
        muted_places = Positions(muted)
        found = problems(status, nodes, [each for each in results if each not in muted_places], paused_nodes)
        passed, alerts = list[Problem](), list[_AlertAndSender]()
        if not is_blind:
            passed = self._incidents(events, absent, now, quorate=status.quorate)
            present = {key for each in (*found, *passed) for key in each.keys}
            # Only a check that was evaluated can end its alert.
            undecided = {key for key in self._open_keys() if check_of(key) in unknown | skipped}
            alerts = self._resolve(present | undecided, events, now)
            self._track_clearing(present | undecided, now)
            self._due = {key: due for key, due in self._due.items() if key in present}
            self._latest = [each for each in self._latest if not _announces_return(each[1], absent)]
        self._schedule((*found, *passed), now)
        # Without the daemon, there are no events, and `status` is its last one.
        has_started = any(event.kind == "started" and event.node == self._me for event in events)
        starts = has_started and status.uptime_s is not None and status.uptime_s < START_S
        if starts or not self._watching_since:
            self._watching_since = now
        if not starts:
            ring_seq = 0 if status.ring is None else status.ring.seq
            for local in (False, True):
                alerts += self._fire([each for each in found if is_local(each.keys) == local], ring_seq, now)
            alerts += self._report_incidents(passed, now)
        return tuple(alert for alert, teller in alerts if self._assign_sender(alert, teller, now))

    def clock_stepped(self, step_s: float) -> None:
        """Move all remembered times along with the clock, so that every delay keeps its length."""
        self._due = {key: at + step_s for key, at in self._due.items()}
        self._clears_at = {key: at + step_s for key, at in self._clears_at.items()}
        self._latest = [(at + step_s, alert, teller) for at, alert, teller in self._latest]
        if self._watching_since:
            self._watching_since += step_s
        for trouble in self._open.values():
            trouble.since += step_s
            if trouble.gone_at:
                trouble.gone_at += step_s
        for past in self._past.values():
            past.over_at += step_s
            # The daemon dates the event anew, and only roughly. It was before its alert in any case.
            if past.event_at and abs(step_s) > SKEW_S:
                past.event_at = past.over_at

    def may_send_alerts(self, now: float) -> bool:
        """Return whether this node's alert service is past its warm-up period and may send alerts.

        For its first JOIN_S seconds, the service only observes the cluster.
        """
        return bool(self._watching_since) and now >= self._watching_since + JOIN_S

    def next_check_s(self, now: float) -> float:
        """Return the seconds until the alert monitor must check the cluster again if no event arrives."""
        ends = [trouble.gone_at + self._hold_down_s(trouble) for trouble in self._open.values() if trouble.gone_at]
        if not self.may_send_alerts(now):
            ends.append(self._watching_since + JOIN_S)
        alerted = self._alerted_keys(now)
        ends += [due for key, due in self._due.items() if key not in alerted]
        return max(LOOK_MIN_S, min([IDLE_S, *(moment - now for moment in ends)]))

    def _incidents(
        self, events: Sequence[HistoryEvent], absent: Collection[NodeId], now: float, *, quorate: bool
    ) -> list[Problem]:
        """Search the cluster's event history for short-lived problems that the operator has not been alerted to.

        Examples are a daemon that stalled, and a node that was briefly out of the ring.

        `absent` lists the nodes now missing from the ring, and `quorate` says whether this node has quorum. Both are
        used to skip problems that are part of an ongoing outage.
        """
        found = []
        outages = self._open_keys() | {(ABSENT, nodeid) for nodeid in absent} | (set() if quorate else {QUORUM})
        for what in (*rescues(events, now), *transient_incidents(events, now)):
            (nodeid,) = what.nodes
            # A node experiences its own absence from the ring as a loss of quorum.
            outage = QUORUM if nodeid == self._me else (ABSENT, nodeid)
            ended, before = self._past.get(outage), self._past.get((what.cause, nodeid))
            is_part = outage in outages or (ended is not None and what.evidence[0].time < ended.over_at + CLOCK_SKEW_S)
            is_new = before is None or (
                now >= before.over_at + before.steady_s and _last_observed_at(what) > before.event_at
            )
            # The alert for a node's absence covers its other problems, except failed writes to the shared files.
            if is_new and (not is_part or what.cause == "file_rescued"):
                found.append(Problem(what, frozenset({(what.cause, nodeid)})))
        return found

    # New problems

    def _schedule(self, found: Iterable[Problem], now: float) -> None:
        alerted = self._alerted_keys(now)
        for each in found:
            for key in each.keys - alerted:
                delay_s = _delay_s(each, key)
                self._due[key] = min(self._due.get(key, now + delay_s), now + delay_s)

    def _open_keys(self) -> set[Key]:
        return {key for trouble in self._open.values() for key in trouble.keys}

    def _alerted_keys(self, now: float) -> set[Key]:
        """Return the ongoing problems for which an alert has already fired."""
        return self._open_keys() - {key for key, at in self._clears_at.items() if at <= now}

    def _track_clearing(self, present: Collection[Key], now: float) -> None:
        """Update the timers that decide when a reported problem counts as over.

        `present` holds the problems that exist now. A timer starts when a problem disappears. If the problem returns
        before the timer expires, the timer is cancelled and no new alert fires. If the problem returns later, it fires
        a new alert.
        """
        # An alert can cover several problems, so it may still be open when one of them recurs and fires a new alert.
        alerted = self._alerted_keys(now)
        open_alerts = Counter(key for trouble in self._open.values() for key in trouble.keys)
        self._clears_at = {
            key: self._clears_at.get(key, now + self._clearing_s(key))
            for key, count in open_alerts.items()
            if count < OPEN_PER_PROBLEM_MAX and (key not in present or key not in alerted)
        }

    def _clearing_s(self, key: Key) -> float:
        """Return how many seconds must pass without the problem `key` before a recurrence fires a new alert.

        The delay grows for a problem that keeps recurring, except for lost quorum and absent nodes.
        """
        if key == QUORUM:
            return 0.0
        return self._past[key].steady_s if key in self._past and key[0] != ABSENT else HOLD_DOWN_S

    def _due_problems(self, found: Iterable[Problem], now: float) -> list[Problem]:
        """Return the problems to report now in one new alert, out of the current problems `found`.

        Each problem has a delay before it is reported. The result is empty until the delay of an unreported problem has
        expired.
        """
        # Once one problem is due, those due within the next few seconds are included, so that related problems share an
        # alert.
        alerted = self._alerted_keys(now)
        new = [Problem(each.what, each.keys - alerted) for each in found if not each.keys <= alerted]
        if not any(self._due[key] <= now for each in new for key in each.keys):
            return []
        return [each for each in new if any(self._due[key] <= now + SETTLE_S for key in each.keys)]

    def _fire(self, found: Iterable[Problem], ring_seq: int, now: float) -> list[_AlertAndSender]:
        new = self._due_problems(found, now)
        if not new:
            return []
        first, keys = new[0].what, {key for each in new for key in each.keys}
        since = _last_observed_at(first) if first.evidence and QUORUM not in keys else now
        ident = self._allocate_ident(f"{'quorum-' if QUORUM in keys else ''}{_ident(first)}", keys, ring_seq)
        self._clears_at = {key: at for key, at in self._clears_at.items() if key not in keys}
        self._open[ident] = OpenProblem(ident, since, keys, first.cause, first.sentence, first.nodes)
        return [
            (
                Alert(ident, "firing", since, tuple(each.what for each in new), first.check),
                _ALONE if is_local(keys) else None,
            )
        ]

    def _allocate_ident(self, base: str, keys: Iterable[Key], ring_seq: int) -> str:
        """Return a unique id for a new alert. Alert handlers would drop an alert with a reused id.

        The id is normally `base`. It gets a suffix if `base` is taken, or if any of the alert's problems (`keys`) has
        occurred before. The suffix consists of `ring_seq` and a counter.
        """
        ident, used = base, {*self._used_idents, *self._open}
        if base in used or any(key in self._clears_at or key in self._past for key in keys):
            # Numbering restarts in each ring, so that monitors that started at different times agree again.
            candidates = (f"{base}-{ring_seq}.{number}" for number in range(len(used) + 1))
            ident = next(each for each in candidates if each not in used)
        self._used_idents.append(ident)
        return ident

    def _report_incidents(self, found: Iterable[Problem], now: float) -> list[_AlertAndSender]:
        new = self._due_problems(found, now)
        for each in new:
            for key in each.keys:
                steady_s = self._past[key].steady_s if key in self._past else HOLD_DOWN_S
                self._past[key] = EndedProblem(now, min(2 * steady_s, HOLD_DOWN_MAX_S), _last_observed_at(each.what))
        if not new:
            return []
        first = new[0].what
        return [(Alert(_ident(first), "passed", first.evidence[0].time, tuple(each.what for each in new)), None)]

    # Resolved problems

    def _resolve(self, present: Collection[Key], events: Sequence[HistoryEvent], now: float) -> list[_AlertAndSender]:
        found: list[_AlertAndSender] = []
        for trouble in tuple(self._open.values()):
            if not trouble.keys.isdisjoint(present):
                trouble.gone_at = None
                continue
            trouble.gone_at = trouble.gone_at or now
            steady_s = self._hold_down_s(trouble)
            if now >= trouble.gone_at + steady_s:
                del self._open[trouble.ident]
                # Only a problem's last alert doubles the hold-down time, which would otherwise delay the others.
                for key in trouble.keys - self._open_keys():
                    self._past[key] = EndedProblem(trouble.gone_at, min(2 * steady_s, HOLD_DOWN_MAX_S))
                alert = Alert(trouble.ident, "resolved", trouble.since, (self._resolution(trouble, events),))
                found.append((alert, _ALONE if is_local(trouble.keys) else trouble.teller))
        return found

    def _hold_down_s(self, trouble: OpenProblem) -> float:
        return max(self._past[key].steady_s if key in self._past else HOLD_DOWN_S for key in trouble.keys)

    def _resolution(self, trouble: OpenProblem, events: Sequence[HistoryEvent]) -> Finding:
        """Build the text of a "resolved" alert. For nodes that have rejoined, include why they were absent."""
        gone = {nodeid for problem_kind, nodeid in trouble.keys if problem_kind == ABSENT}
        # Include this node, because if it was isolated, it is the one that returned.
        back = [
            found
            for found in returns(events, trouble.since - CLOCK_SKEW_S)
            if gone and {self._me, *gone}.issuperset(found.nodes)
        ]
        parts = [make_finding("resolved.quorum")] * (QUORUM in trouble.keys) + back
        told = (
            make_finding("resolved.outage", parts=parts)
            if parts
            else make_finding("resolved", problem=trouble.sentence)
        )
        evidence = tuple(event for found in back for event in found.evidence)
        return replace(told, cause="back" if back else trouble.cause, nodes=trouble.nodes, evidence=evidence)

    # Choosing the sender

    def set_monitors(self, nodes: Iterable[NodeId], now: float) -> tuple[Alert, ...]:
        """Record which `nodes` in this partition can send alerts, and return the alerts that this node must now resend.

        When a sending node disappears, its recent alerts may have been lost, so another node resends them. `nodes`
        includes this node, or is empty while the list is unknown.
        """
        joins, self._monitors = not self._monitors, tuple(sorted(set(nodes)))
        if not self._monitors:
            return ()
        self._forget(now)
        others = [nodeid for nodeid in self._monitors if nodeid != self._me]
        to_resend = []
        for index, (at, alert, teller) in enumerate(self._latest):
            if teller in self._monitors or (teller is not None and _announces_return(alert, (teller,))):
                continue
            # Assume that the other monitors sent the alert before this node joined.
            known = joins and others and at < now - SETTLE_S
            teller = others[0] if known else self._monitors[0]
            self._latest[index] = at, alert, teller
            if teller == self._me:
                to_resend.append(alert)
        senders = {alert.ident: teller for _, alert, teller in self._latest}
        for trouble in self._open.values():
            if trouble.teller not in self._monitors:
                trouble.teller = senders.get(trouble.ident, self._monitors[0])
        return tuple(to_resend)

    def _assign_sender(self, alert: Alert, teller: NodeId | None, now: float) -> bool:
        """Choose which node sends `alert` to the operator, and return True if this node is chosen.

        All nodes compute the same alerts, so a single sender avoids duplicates. `teller` is the preferred sender. The
        fallback is the lowest-numbered node that can send alerts.
        """
        if teller == _ALONE:
            return True
        if teller not in self._monitors:
            teller = self._monitors[0] if self._monitors else None
        if alert.ident in self._open:
            self._open[alert.ident].teller = teller
        self._forget(now)
        self._latest.append((now, alert, teller))
        return teller == self._me

    def _forget(self, now: float) -> None:
        """Drop alerts older than a minute from the list of alerts kept for resending."""
        # Alerts without a known sender are kept, because they may never have been sent.
        kept = [each for each in self._latest if each[2] is None or each[0] > now - TAKEOVER_S]
        self._latest = kept[-LATEST_MAX:]

    # Persistence across restarts

    def state(self) -> dict[str, Any]:
        """Return the open and recently ended problems as JSON data, which `restore` loads after a restart."""
        past = [[*key, *asdict(past).values()] for key, past in self._past.items()]
        troubles = [{**asdict(each), "keys": sorted(each.keys)} for each in self._open.values()]
        return {
            "open": troubles,
            "past": past,
            "clears_at": [[*key, at] for key, at in sorted(self._clears_at.items())],
            "used_idents": list(self._used_idents),
        }

    def restore(self, state: Mapping[str, Any]) -> None:
        """Load the open and recently ended problems from JSON data that the `state` method returned.

        Raise ValueError, TypeError or KeyError if the data is invalid.
        """
        troubles = [
            OpenProblem(**{**each, "keys": {(str(problem_kind), int(nodeid)) for problem_kind, nodeid in each["keys"]}})
            for each in state["open"]
        ]
        self._past = {
            (str(problem_kind), int(nodeid)): EndedProblem(*map(float, times))
            for problem_kind, nodeid, *times in state["past"]
        }
        self._clears_at = {(str(kind), int(nodeid)): float(at) for kind, nodeid, at in state.get("clears_at", ())}
        self._open = {trouble.ident: trouble for trouble in troubles}
        self._used_idents = deque(map(str, state.get("used_idents", self._open)), maxlen=USED_IDENTS_MAX)


def _delay_s(problem: Problem, key: Key) -> float:
    """Return how long a problem must last before its alert fires."""
    # Other nodes report a crashed daemon at once. Its own monitor cannot tell the crash from maintenance.
    if problem.what.check == "daemon" or (problem.what.cause == "left" and key != QUORUM):
        return LEFT_S
    if problem.what.check == "files_disk":
        return DISK_S
    return MEASURED_S if problem.what.check and problem.what.check not in DIAGNOSED else SETTLE_S


def _announces_return(alert: Alert, nodes: Collection[NodeId]) -> bool:
    """Return whether `alert` reports nothing except that some of `nodes` have rejoined the ring.

    Such an alert is outdated if those nodes have left again.
    """
    return alert.state == "passed" and all(each.cause == "back" and each.nodes[0] in nodes for each in alert.found)


def _last_observed_at(what: Finding) -> float:
    """Return when a diagnosed problem was last observed: the time of the newest event that it cites as evidence."""
    return what.evidence[-1].time


def _ident(what: Finding) -> str:
    """Derive an alert id from the diagnosis `what`. All nodes that see the same problem derive the same id."""
    about = ".".join(map(str, what.nodes[:IDENT_NODES_MAX])) or "all"
    event = f"-{what.evidence[-1].node}.{what.evidence[-1].number}" if what.evidence else ""
    return f"{what.cause}-{about}{event}"
