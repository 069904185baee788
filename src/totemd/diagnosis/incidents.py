"""What the history says about the past: stalls, nodes that have returned, and the last change."""

from collections.abc import Iterator, Sequence
from itertools import takewhile
from math import inf
from typing import Final

from totemd.client.records import HistoryEvent
from totemd.diagnosis.causes import departure_cause
from totemd.diagnosis.event_order import in_ring_order, ring_seq_of
from totemd.diagnosis.finding import Finding, because, found
from totemd.diagnosis.names import event_text
from totemd.ids import NodeId
from totemd.naming import excerpt
from totemd.record import replace

RECENT_S: Final = 600.0
"""How long after a stall or a token loss it is still reported."""

CLOCK_SKEW_S: Final = 60.0
"""Clock skew tolerated when comparing events from different nodes."""

STALL_S: Final = 1.0
"""The shortest stall that is reported even if no token was lost."""
SHORT_STALL_S: Final = 0.5
"""The shortest stall that can have caused a token loss."""
LOST_TOKEN_S: Final = 5.0
"""The longest time between a stall and a token loss that it has caused."""

PAUSE_GRACE_S: Final = 10.0
"""How long a node may overrun a pause announced with `totemctl node pause` before it is reported as a problem."""

OVERLOAD_PERCENT: Final = 40.0
"""Share of time spent waiting for CPU, memory or disk above which a host counts as overloaded."""

_NOTICED_S: Final = 60.0
"""The longest time that the other nodes are assumed to need to notice that a node is unreachable."""

_REJOIN_S: Final = 60.0
"""The longest time that a node is assumed to need to rejoin, once nothing keeps it away."""

_CHANGE_KINDS: Final = ("membership", "quorum_gained", "quorum_lost", "configuration", "link_up", "disk_works")

_OWN_EVENT_KINDS: Final = {"left": "stopped", "crash": "crashed"}
"""For each cause that the others assumed, the kind of the node's own event that confirms it."""


def is_recent(event: HistoryEvent, now: float) -> bool:
    """Return whether an event is still reported."""
    return now - RECENT_S < event.time <= now + CLOCK_SKEW_S


def joined_in(event: HistoryEvent) -> list[NodeId]:
    """Return the nodes that joined in a membership event."""
    joined = event.details.get("joined") if event.kind == "membership" else None
    return [nodeid for nodeid in joined if isinstance(nodeid, int)] if isinstance(joined, list | tuple) else []


def left_in(event: HistoryEvent) -> dict[NodeId, str]:
    """Return the nodes that left in a membership event, each with its cause."""
    left = event.details.get("left") if event.kind == "membership" else None
    ways = [each for each in left.items() if isinstance(each[1], list | tuple)] if isinstance(left, dict) else []
    return {nodeid: departure_cause(how) for how, nodes in ways for nodeid in nodes if isinstance(nodeid, int)}


def lacked_disk(nodeid: NodeId, event: HistoryEvent) -> bool:
    """Return whether a membership event says that the node had to leave because it could not write to its disk."""
    nodes = event.details.get("disk_failed")
    return isinstance(nodes, list | tuple) and nodeid in nodes


def departures(nodeid: NodeId, events: Sequence[HistoryEvent]) -> Iterator[tuple[HistoryEvent, str]]:
    """Yield (event, cause) for each time that the node left the ring, newest first."""
    for event in reversed(events):
        if event.node != nodeid and (cause := left_in(event).get(nodeid)):
            yield event, cause


def paused(events: Sequence[HistoryEvent], time: float) -> set[NodeId]:
    """Return the nodes that had announced a pause (`totemctl node pause`) for a period that includes `time`."""
    return {
        event.node
        for event in events
        if event.kind == "pause" and 0 <= time - event.time <= event.details.get("seconds", 0) + PAUSE_GRACE_S
    }


def host_stalls(events: Sequence[HistoryEvent], now: float) -> Iterator[Finding]:
    """Yield each node's latest recent stall, unless it was announced."""
    events = in_ring_order(events)
    latest = {event.node: event for event in events if event.kind == "stalled" and is_recent(event, now)}
    for event in latest.values():
        seconds = event.details.get("seconds", 0)
        counts = seconds >= STALL_S or (seconds >= SHORT_STALL_S and _cost_the_token(event, events))
        if counts and event.node not in paused(events, event.time):
            yield _stall(event)


def _cost_the_token(stall: HistoryEvent, events: Sequence[HistoryEvent]) -> bool:
    # In the history, a token loss is a new ring with unchanged members.
    if ring_seq_of(stall) is not None:
        events = [each for each in events[events.index(stall) :] if each.kind == "membership"][:1]
    return any(
        event.kind == "membership" and not event.nodes and abs(event.time - stall.time) < LOST_TOKEN_S
        for event in events
    )


def _stall(event: HistoryEvent) -> Finding:
    pressure = event.details.get("pressure")
    shares = pressure.items() if isinstance(pressure, dict) else ()
    high = {name: share for name, share in shares if isinstance(share, int | float) and share >= OVERLOAD_PERCENT}
    name = max(high, key=high.__getitem__, default="")
    resource = {"cpu": "the CPU", "io": "disk I/O"}.get(name, name)
    return found("overload.stall" if name else "frozen", (event.node,), (event,), event=event, resource=resource)


def _returned(nodeid: NodeId, joined: HistoryEvent, events: Sequence[HistoryEvent]) -> Finding | None:
    """Return why a node that came back in the event `joined` was away; None if the history lacks its departure."""
    # A node that returns before it is missed leaves and joins in the same membership change.
    for left, cause in departures(nodeid, events[: events.index(joined) + 1]):
        back = _why_away(nodeid, _recorded_while_away(nodeid, left, joined, events), cause, left, joined)
        return replace(back, nodes=(nodeid,), evidence=(*[left][: left != joined], *back.evidence, joined))
    return None


def _recorded_while_away(
    nodeid: NodeId, left: HistoryEvent, joined: HistoryEvent, events: Sequence[HistoryEvent]
) -> list[HistoryEvent]:
    """Return a node's own events, from the last ring that it shared with the others until its return."""
    shared = [
        each
        for each in events[: events.index(left)]
        if isinstance(members := each.details.get("members"), list) and nodeid in members and left.node in members
    ]
    first = ring_seq_of(shared[-1]) if shared else None
    end = ring_seq_of(joined)

    def belongs(event: HistoryEvent) -> bool:
        seq = ring_seq_of(event)
        # A new disk has no ring number. A cluster's very first start can precede a departure by seconds.
        since = left.time if _is_first_start(event) else left.time - CLOCK_SKEW_S
        if seq is None or first is None or end is None or _is_first_start(event):
            is_before_return = seq is None or end is None or seq < end
            return is_before_return and since <= event.time <= joined.time + CLOCK_SKEW_S
        return first <= seq < end and event not in shared[-1:]

    return [each for each in events if each.node == nodeid and belongs(each)]


def _why_away(
    nodeid: NodeId, own: Sequence[HistoryEvent], cause: str, left: HistoryEvent, joined: HistoryEvent
) -> Finding:
    """Explain an absence by what began it, and say so if that was over long before the node's return."""
    reason, until = _first_reason(nodeid, own, cause, left, joined)
    if _has_lasted(until, left, joined):
        return reason
    reason = replace(reason, nodes=(nodeid,))
    later = [event for event in own if _is_end(event) and event not in reason.evidence][:1]
    partly = because(reason, "back.then", event=later[0]) if later else because(reason, "back.partly")
    return replace(partly, evidence=(*reason.evidence, *later))


def _first_reason(
    nodeid: NodeId, own: Sequence[HistoryEvent], cause: str, left: HistoryEvent, joined: HistoryEvent
) -> tuple[Finding, float]:
    """Return what began an absence, and the time until which it is known to have lasted.

    A stop or crash in the node's `own` events overrides the `cause` that the others assumed.
    """
    ends = [event for event in own if _is_end(event)]
    if lacked_disk(nodeid, left):
        return found("back.disk"), _next_start(own)
    # The node may have been started and stopped several times since.
    if ends:
        end, place = ends[0], own.index(ends[0])
        if end.kind == _OWN_EVENT_KINDS.get(cause) or not _has_outlived(left, end, own[:place]):
            return _end_reason(end), _next_start(own[place:]) if end.kind == "stopped" else end.time
    # Nothing tells when a daemon crashed.
    running_until = inf if not ends else ends[0].time if ends[0].kind == "stopped" else left.time
    if cause in ("cut", "quarantined"):
        return found(f"back.{cause}"), running_until
    stalls = [event for event in own if event.kind == "stalled" and _ends_after(event, left)]
    # A node can outlast a stall, so one that does not fit is no cause at all.
    if stalls and not ends and _stalls_fit(stalls, left, joined):
        stall = _stall(stalls[0])
        code = "back.stalled" if stall.code == "frozen" else "back.overload"
        return found(code, (), stall.evidence, stall=stall, **stall.facts), inf
    for event in takewhile(lambda event: not _is_end(event), own):
        if left_in(event) and event.time <= left.time + _NOTICED_S:
            return found("back.alone", (), (event,)), running_until
    return found("back"), inf


def _is_end(event: HistoryEvent) -> bool:
    """Return whether the event shows that a daemon has ended. One on a new disk has no record of its predecessor."""
    return event.kind in ("stopped", "crashed") or _is_first_start(event)


def _is_first_start(event: HistoryEvent) -> bool:
    return event.kind == "started" and event.details.get("first") is True


def _end_reason(end: HistoryEvent) -> Finding:
    if end.kind == "stopped":
        return found("back.stopped", (), (end,), reason=excerpt(event_text(end), str(end.details.get("reason"))))
    if end.kind == "started":
        return found("back.new", (), (end,))
    return found("back.power" if end.details.get("machine") == "restarted" else "back.crash", (), (end,))


def _next_start(own: Sequence[HistoryEvent]) -> float:
    return next((event.time for event in own if event.kind == "started"), inf)


def _has_outlived(left: HistoryEvent, end: HistoryEvent, before: Sequence[HistoryEvent]) -> bool:
    """Return whether a daemon still ran after the others had missed it. `before` are its events before `end`."""
    missed = left.time + LOST_TOKEN_S
    if end.time <= missed:
        return False
    # A crash is only recorded at the next start.
    return end.kind == "stopped" or any(left_in(event) or event.time > missed for event in before)


def _ends_after(stall: HistoryEvent, left: HistoryEvent) -> bool:
    # The others may take as long again to agree on a new ring.
    return bool(stall.time + stall.details.get("seconds", 0) + LOST_TOKEN_S >= left.time)


def _stalls_fit(stalls: Sequence[HistoryEvent], left: HistoryEvent, joined: HistoryEvent) -> bool:
    """Return whether the first stall began with an absence, and all of them together fill it."""
    lengths_s = [stall.details.get("seconds", 0) for stall in stalls]
    # The stall was over when the node returned, even if its clock is ahead.
    began = min(stalls[0].time, joined.time) - lengths_s[0]
    if lengths_s[0] < SHORT_STALL_S or began > left.time + LOST_TOKEN_S:
        return False
    return _has_lasted(began + sum(lengths_s), left, joined)


def _has_lasted(until: float, left: HistoryEvent, joined: HistoryEvent) -> bool:
    """Return whether something that ended at `until` accounts for most of an absence."""
    return joined.time - until <= max(_REJOIN_S, (joined.time - left.time) / 2)


def returns(events: Sequence[HistoryEvent], since: float) -> Iterator[Finding]:
    """For each node that rejoined the ring after the time `since`, yield why it had last left."""
    events = in_ring_order(events)
    latest: dict[NodeId, HistoryEvent] = {}
    for event in reversed(events):
        latest |= {nodeid: event for nodeid in joined_in(event) if event.time > since and nodeid not in latest}
    yield from filter(None, (_returned(nodeid, event, events) for nodeid, event in latest.items()))


def recent_past(events: Sequence[HistoryEvent], now: float, *, all_checked: bool) -> list[Finding]:
    """Return the last change and the recent stalls of a cluster without known problems, newest first."""
    events = in_ring_order(events)
    last = _last_change(events, all_checked)
    stalls = [stall for stall in host_stalls(events, now) if stall.evidence[0] not in last.evidence]
    # A stall explains why the ring re-formed with the same members.
    if last.cause == "membership" and not last.nodes and any(_cost_the_token(s.evidence[0], events) for s in stalls):
        return [*stalls, last]
    return sorted([last, *stalls], key=lambda each: [-events.index(event) for event in each.evidence[-1:]])


def _last_change(events: Sequence[HistoryEvent], all_checked: bool) -> Finding:
    changes = [event for event in reversed(events) if event.kind in _CHANGE_KINDS]
    caveat = "no problem was found, but some checks could not be evaluated"
    if not changes:
        return found("nothing", verdict="nothing is wrong, and" if all_checked else f"{caveat};")
    last = changes[0]
    # If a node's return has restored quorum, report the return.
    came = changes[1] if last.kind == "quorum_gained" and len(changes) > 1 else last
    for back in filter(None, (_returned(nodeid, came, events) for nodeid in joined_in(came))):
        return because(back, "back.well", verdict="all is well again:" if all_checked else f"{caveat};")
    change = found("change", last.nodes, (last,), event=last, verdict="all is well" if all_checked else caveat)
    return replace(change, cause=last.kind)


def transient_incidents(events: Sequence[HistoryEvent], now: float) -> tuple[Finding, ...]:
    """Return the recent incidents that alerts report: nodes that failed and have rejoined, and hosts that stalled."""
    back = [
        each
        for each in returns(events, now - RECENT_S)
        if all(left_in(event).get(each.nodes[0]) != "left" for event in each.evidence)
        and not _was_only_paused(each, events)
    ]
    reported = [event for each in back for event in each.evidence]
    return (*back, *(stall for stall in host_stalls(events, now) if stall.evidence[0] not in reported))


def _was_only_paused(back: Finding, events: Sequence[HistoryEvent]) -> bool:
    return all(event.kind != "started" and back.nodes[0] in paused(events, event.time) for event in back.evidence)


def rescues(events: Sequence[HistoryEvent], now: float) -> tuple[Finding, ...]:
    """Return each node's latest failed write to a shared file, if the others learned of it recently."""
    latest = {event.node: event for event in events if event.kind == "file_rescued"}
    recent = [event for event in latest.values() if _known_since(event, events) > now - RECENT_S]
    return tuple(found("file_rescued", (event.node,), (event,), event=event) for event in recent)


def _known_since(event: HistoryEvent, events: Sequence[HistoryEvent]) -> float:
    """Return when the other nodes learned of an event: at once or, if its node was cut off, when that rejoined."""
    for change in events:
        if change.node == event.node or change.time <= event.time:
            continue
        if event.node in joined_in(change):
            return change.time
        if event.node in left_in(change) and change.time > event.time + _NOTICED_S:
            break
    return event.time
