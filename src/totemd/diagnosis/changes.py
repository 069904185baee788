"""What the history says about one service, and which changes came just before its trouble."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final

from totemd.client.records import HistoryEvent
from totemd.diagnosis.explanation import ALIKE_MAX
from totemd.diagnosis.finding import Finding, found
from totemd.diagnosis.incidents import RECENT_S, is_recent
from totemd.services.history.event import SERVICE_KINDS, EventKind

JUST_BEFORE_S: Final = 300.0
"""Longer than the default startup time, after which a mistaken check first fails a service."""
MENTIONED_MAX: Final = 3
"""For each service."""

_FAILURES: Final = (EventKind.SERVICE_FAILED, EventKind.SERVICE_BLOCKED)


def _items(event: HistoryEvent, key: str) -> Sequence[object]:
    value = event.details.get(key)
    return value if isinstance(value, list | tuple) else ()


def _changes(event: HistoryEvent) -> list[Mapping[str, object]]:
    return [change for change in _items(event, "changes") if isinstance(change, Mapping)]


def service_of(event: HistoryEvent) -> str | None:
    """Return the service that a "service_*" event is about."""
    return str(event.details["service"]) if "service" in event.details else None


def changed_services(event: HistoryEvent) -> list[str]:
    """Return the services that an event names as changed."""
    names = [change.get("service") for change in _changes(event)]
    names += _items(event, "other_services")
    return list(dict.fromkeys(name for name in names if isinstance(name, str)))


def is_about_services(event: HistoryEvent, name: str | None = None) -> bool:
    """Return whether an event may concern the service `name`, or with None any service.

    That includes drains, the maintenance of all services, and a change of more services than the event could name.
    """
    if event.kind in SERVICE_KINDS:
        return name in (None, service_of(event))
    is_general = any("service" not in change and "path" not in change for change in _changes(event))
    if is_general or event.details.get("unnamed_services"):
        return True
    changed = changed_services(event)
    return bool(changed) if name is None else name in changed


def changes_before_trouble(events: Sequence[HistoryEvent], down: Collection[str], now: float) -> list[Finding]:
    """Return the changes that came just before the trouble of the services that are `down`, or have failed recently.

    They only say what happened when. Whether a change was the cause is for the reader to judge.
    """
    changes: dict[str, list[HistoryEvent]] = {}
    failures: dict[str, list[HistoryEvent]] = {}
    for event in events:
        for name in changed_services(event):
            changes.setdefault(name, []).append(event)
        if event.kind in _FAILURES:
            failures.setdefault(service_of(event) or "", []).append(event)
    by_service: list[list[Finding]] = []
    for name, changed in sorted(changes.items()):
        failed = _last_series(failures.get(name, []))
        before: list[Finding] = []
        if failed and (is_recent(failed[-1], now) or (name in down and not _has_run_since(events, name, failed[-1]))):
            before = list(_before(name, changed, failed))
        if not before and name in down and is_recent(changed[-1], now):
            # A service can be down without a failure, as when its followed check passes nowhere.
            before = [found("service_change.last", (), (changed[-1],), name, event=changed[-1])]
        if before:
            by_service.append(before[:MENTIONED_MAX])
    return [finding for findings in by_service[:ALIKE_MAX] for finding in findings]


def _last_series(failures: Sequence[HistoryEvent]) -> Sequence[HistoryEvent]:
    """Return the last failure, and those that have led up to it."""
    for index in range(len(failures) - 1, 0, -1):
        if failures[index].time - failures[index - 1].time > RECENT_S:
            return failures[index:]
    return failures


def _has_run_since(events: Sequence[HistoryEvent], name: str, failure: HistoryEvent) -> bool:
    starts = (event for event in events if event.kind == EventKind.SERVICE_STARTED and event.time > failure.time)
    return any(service_of(event) == name for event in starts)


def _before(name: str, changes: Sequence[HistoryEvent], failures: Sequence[HistoryEvent]) -> Iterator[Finding]:
    """Yield the changes that a failure has followed, the latest first."""
    for change in reversed(changes):
        span_s = change.details.get("span_s")
        # A summary is recorded after its changes.
        began = change.time - (span_s if isinstance(span_s, int) else 0)
        failure = next((one for one in failures if began <= one.time <= change.time + JUST_BEFORE_S), None)
        if failure is None:
            continue
        seconds = round(failure.time - change.time)
        code = "service_change.before" if failure.time >= change.time else "service_change.around"
        yield found(code, (), (change, failure), name, event=change, seconds=seconds)
