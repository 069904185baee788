"""What is worth an alert, when, and which node tells it. No IO, and no clock: the time of day comes in.

All who watch a part of the cluster see the same, and come to the same alerts at nearly the same moment. The one with
the lowest id among them tells them. Should it vanish, another one tells again what is younger than `TAKEOVER_S`: rather
twice than never. Who has told an alert also tells its end, as long as it is there; so each side of a partition closes
its own.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final, TypeAlias

from totemd.client.records import HistoryEvent, Node, Status
from totemd.diagnosis.explanation import Explanation, paused, troubles
from totemd.diagnosis.incidents import mishaps, rescues, returns
from totemd.ids import NodeId
from totemd.record import record

SETTLE_S: Final = 5.0
"""So long something has to be wrong: what belongs together is told together, and what ends before is a mishap."""

LEFT_S: Final = 600.0
"""The same for nodes that left in order: most are started again."""

START_S: Final = 60.0
"""After the start of the daemon here: the others may still be on their way."""

JOIN_S: Final = 15.0
"""Who has looked for so long knows what the others have told before."""

STEADY_S: Final = 30.0
STEADY_MAX_S: Final = 3600.0
"""So long all has to be well until an alert is over. Whenever the same comes again within `REMEMBERED_S` that doubles,
up to the second: what comes and goes is one alert."""

REMEMBERED_S: Final = 3600.0

TAKEOVER_S: Final = 60.0

CLOCKS_S: Final = 60.0
"""By so much the clocks of nodes may differ."""

IDLE_S: Final = 30.0
"""How often one looks if nothing happens."""

LOOK_MIN_S: Final = 0.5

IDENT_NODES_MAX: Final = 10

LATEST_MAX: Final = 100
"""Alerts that are remembered in case that who tells them vanishes."""

Key: TypeAlias = tuple[str, NodeId]
"""What is wrong, and with which node (0: with all). The cause of an absence is no part of it: it may turn out to be
another one."""

ABSENT: Final = "absent"
QUORUM: Final = ("quorum", 0)


@record
class Alert:
    """What programs are told."""

    ident: str
    """The same at the beginning and at the end of something, and whenever it is told again."""
    state: str
    """ "firing", "resolved", or "passed": it was over before it could be told."""
    since: float
    found: tuple[Explanation, ...]
    """The most important first."""


@dataclass(slots=True)
class Trouble:
    """Something of which there was an alert, until it is over."""

    ident: str
    since: float
    keys: set[Key]
    cause: str
    sentence: str
    nodes: tuple[NodeId, ...]
    teller: NodeId | None = None
    """Who has told it; None: nobody who is known here."""
    gone_at: float | None = None


@dataclass(slots=True)
class Past:
    """What was told and is over."""

    over_at: float
    steady_s: float
    """How long it has to be over the next time, or is not told again."""
    event_at: float = 0.0
    """Of a mishap, the time of its last event."""


_Told: TypeAlias = tuple[Alert, NodeId | None]
"""With who is to tell it, if that one is there."""


@record
class _Found:
    what: Explanation
    keys: frozenset[Key]


class Judge:
    """Of one node."""

    def __init__(self, me: NodeId) -> None:
        self._me = me
        self._open: dict[str, Trouble] = {}
        self._past: dict[Key, Past] = {}
        self._due: dict[Key, float] = {}
        """When what is new is to be told."""
        self._tellers: tuple[NodeId, ...] = ()
        self._latest: list[tuple[float, Alert, NodeId | None]] = []
        """What was told last: when, and by whom."""
        self._looks_since = 0.0

    # What is seen

    def look(
        self, status: Status, nodes: Sequence[Node], events: Sequence[HistoryEvent], now: float
    ) -> tuple[Alert, ...]:
        """What this node has to tell now. `events` are as for `explain`."""
        members = {member.nodeid for member in status.members}
        absent = {node.nodeid for node in nodes if node.state != "leaving"} - members
        self._past = {key: past for key, past in self._past.items() if past.over_at > now - REMEMBERED_S}
        found, passed = self._troubles(status, nodes, events, absent, now), self._mishaps(events, now)
        present = {key for each in (*found, *passed) for key in each.keys}
        alerts = self._end(present, events, now)
        self._wait_for((*found, *passed), now)
        self._due = {key: due for key, due in self._due.items() if key in present}
        starts = any(each.kind == "started" and each.node == self._me and each.time > now - START_S for each in events)
        if starts or not self._looks_since:
            self._looks_since = now
        if not starts:
            alerts += [*self._begin(found, now), *self._pass(passed, now)]
        return tuple(alert for alert, teller in alerts if self._tells(alert, teller, now))

    def may_tell(self, now: float) -> bool:
        """Whether this node is to be among those who tell."""
        return bool(self._looks_since) and now >= self._looks_since + JOIN_S

    def next_look_s(self, now: float) -> float:
        """How long there is nothing to tell if nothing happens."""
        ends = [trouble.gone_at + self._steady_s(trouble) for trouble in self._open.values() if trouble.gone_at]
        if not self.may_tell(now):
            ends.append(self._looks_since + JOIN_S)
        return max(LOOK_MIN_S, min([IDLE_S, *(moment - now for moment in (*self._due.values(), *ends))]))

    def _troubles(
        self,
        status: Status,
        nodes: Sequence[Node],
        events: Sequence[HistoryEvent],
        absent: Collection[NodeId],
        now: float,
    ) -> list[_Found]:
        quiet, found = paused(events, now), []
        for place, what in enumerate(troubles(status, nodes, events, now)):
            # Who hears nobody lacks all others, though that is said of itself.
            alone = self._me in what.nodes and what.cause in ("isolated", "key", "excluded")
            about = absent if alone else what.nodes
            keys = {(ABSENT if nodeid in absent else what.cause, nodeid) for nodeid in about or (0,)}
            if not status.quorate and not place:
                keys.add(QUORUM)
            if loud := frozenset(key for key in keys if key[1] not in quiet):
                found.append(_Found(what, loud))
        return found

    def _mishaps(self, events: Sequence[HistoryEvent], now: float) -> list[_Found]:
        """But for those that belong to an absence that was told. Unsaved data is always worth an alert of its own."""
        found = []
        absent = {nodeid for trouble in self._open.values() for word, nodeid in trouble.keys if word == ABSENT}
        for what in (*rescues(events, now), *mishaps(events, now)):
            (nodeid,) = what.nodes
            absence, before = self._past.get((ABSENT, nodeid)), self._past.get((what.cause, nodeid))
            is_part = nodeid in absent or (absence is not None and what.evidence[0].time < absence.over_at + CLOCKS_S)
            is_new = before is None or (now >= before.over_at + before.steady_s and _time(what) > before.event_at)
            if is_new and (not is_part or what.cause == "file_rescued"):
                found.append(_Found(what, frozenset({(what.cause, nodeid)})))
        return found

    # What is new

    def _wait_for(self, found: Iterable[_Found], now: float) -> None:
        told = self._told()
        for each in found:
            for key in each.keys - told:
                patience_s = LEFT_S if each.what.cause == "left" and key != QUORUM else SETTLE_S
                self._due[key] = min(self._due.get(key, now + patience_s), now + patience_s)

    def _told(self) -> set[Key]:
        return {key for trouble in self._open.values() for key in trouble.keys}

    def _new(self, found: Iterable[_Found], now: float) -> list[_Found]:
        """All that is new, once some of it is due; but for nodes that left in order, which have their time."""
        told = self._told()
        new = [_Found(each.what, each.keys - told) for each in found if not each.keys <= told]
        if not any(self._due[key] <= now for each in new for key in each.keys):
            return []
        return [each for each in new if any(self._due[key] <= now + SETTLE_S for key in each.keys)]

    def _begin(self, found: Iterable[_Found], now: float) -> list[_Told]:
        new = self._new(found, now)
        if not new:
            return []
        first, keys = new[0].what, {key for each in new for key in each.keys}
        since = _time(first) if first.evidence and QUORUM not in keys else now
        ident = f"{'quorum-' if QUORUM in keys else ''}{_ident(first)}"
        known = self._open.get(ident)
        keys |= set() if known is None else known.keys
        self._open[ident] = Trouble(ident, since, keys, first.cause, first.sentence, first.nodes)
        return [(Alert(ident, "firing", since, tuple(each.what for each in new)), None)]

    def _pass(self, found: Iterable[_Found], now: float) -> list[_Told]:
        new = self._new(found, now)
        for each in new:
            for key in each.keys:
                steady_s = self._past[key].steady_s if key in self._past else STEADY_S
                self._past[key] = Past(now, min(2 * steady_s, STEADY_MAX_S), _time(each.what))
        if not new:
            return []
        first = new[0].what
        return [(Alert(_ident(first), "passed", first.evidence[0].time, tuple(each.what for each in new)), None)]

    # What is over

    def _end(self, present: Collection[Key], events: Sequence[HistoryEvent], now: float) -> list[_Told]:
        found: list[_Told] = []
        for trouble in tuple(self._open.values()):
            if not trouble.keys.isdisjoint(present):
                trouble.gone_at = None
                continue
            trouble.gone_at = trouble.gone_at or now
            steady_s = self._steady_s(trouble)
            if now >= trouble.gone_at + steady_s:
                del self._open[trouble.ident]
                self._past |= {key: Past(trouble.gone_at, min(2 * steady_s, STEADY_MAX_S)) for key in trouble.keys}
                alert = Alert(trouble.ident, "resolved", trouble.since, (self._end_of(trouble, events),))
                found.append((alert, trouble.teller))
        return found

    def _steady_s(self, trouble: Trouble) -> float:
        return max(self._past[key].steady_s if key in self._past else STEADY_S for key in trouble.keys)

    def _end_of(self, trouble: Trouble, events: Sequence[HistoryEvent]) -> Explanation:
        """Who is back tells what it had been."""
        gone = {nodeid for word, nodeid in trouble.keys if word == ABSENT}
        # Who was alone comes back to the others.
        back = [
            found
            for found in returns(events, trouble.since - CLOCKS_S)
            if gone and {self._me, *gone}.issuperset(found.nodes)
        ]
        parts = ["there is quorum again"] * (QUORUM in trouble.keys) + [found.sentence for found in back]
        if not parts:
            return Explanation(trouble.cause, f"no longer so: {trouble.sentence}", "", "", trouble.nodes)
        remedy = next((found.remedy for found in back if found.remedy), "")
        evidence = tuple(event for found in back for event in found.evidence)
        return Explanation("back" if back else trouble.cause, "; ".join(parts), remedy, "", trouble.nodes, evidence)

    # Who tells

    def hear_tellers(self, nodes: Iterable[NodeId], now: float) -> tuple[Alert, ...]:
        """Who watches this part of the cluster, this node included; nobody: that is not known now. Gives what this node
        has to tell in place of somebody who is gone."""
        joins, self._tellers = not self._tellers, tuple(sorted(set(nodes)))
        if not self._tellers:
            return ()
        self._forget(now)
        others = [nodeid for nodeid in self._tellers if nodeid != self._me]
        taken = []
        for place, (at, alert, teller) in enumerate(self._latest):
            if teller in self._tellers:
                continue
            # They have told it before this node came.
            known = joins and others and at < now - SETTLE_S
            teller = others[0] if known else self._tellers[0]
            self._latest[place] = at, alert, teller
            if teller == self._me:
                taken.append(alert)
        told = {alert.ident: teller for _, alert, teller in self._latest}
        for trouble in self._open.values():
            if trouble.teller not in self._tellers:
                trouble.teller = told.get(trouble.ident, self._tellers[0])
        return tuple(taken)

    def _tells(self, alert: Alert, teller: NodeId | None, now: float) -> bool:
        """Whether this node does it; `teller` does if it is there."""
        if teller not in self._tellers:
            teller = self._tellers[0] if self._tellers else None
        if alert.ident in self._open:
            self._open[alert.ident].teller = teller
        self._forget(now)
        self._latest.append((now, alert, teller))
        return teller == self._me

    def _forget(self, now: float) -> None:
        """What is old; but while this node does not know who tells, it cannot know what was told."""
        kept = [each for each in self._latest if each[2] is None or each[0] > now - TAKEOVER_S]
        self._latest = kept[-LATEST_MAX:]

    # Over restarts

    def state(self) -> dict[str, Any]:
        """What `restore` needs, as JSON has it."""
        past = [[*key, *asdict(past).values()] for key, past in self._past.items()]
        return {"open": [{**asdict(each), "keys": sorted(each.keys)} for each in self._open.values()], "past": past}

    def restore(self, state: Mapping[str, Any]) -> None:
        """Go on from there. ValueError, TypeError or KeyError if it is none."""
        troubles = [
            Trouble(**{**each, "keys": {(str(word), int(nodeid)) for word, nodeid in each["keys"]}})
            for each in state["open"]
        ]
        self._past = {(str(word), int(nodeid)): Past(*map(float, times)) for word, nodeid, *times in state["past"]}
        self._open = {trouble.ident: trouble for trouble in troubles}


def _time(what: Explanation) -> float:
    """Of the last that shows it."""
    return what.evidence[-1].time


def _ident(what: Explanation) -> str:
    """A word that all who see it give it."""
    about = ".".join(map(str, what.nodes[:IDENT_NODES_MAX])) or "all"
    event = f"-{what.evidence[-1].node}.{what.evidence[-1].number}" if what.evidence else ""
    return f"{what.cause}-{about}{event}"
