"""Judges new definitions by the services before and after them, and says how to go back. No IO."""

from collections.abc import Collection, Iterator, Mapping
from enum import Enum, auto
from typing import Final

from totemd.client.errors import Refused
from totemd.ha.admin.handovers import is_wanted
from totemd.ha.admin.order import dependents_first, holdup
from totemd.ha.admin.requests import summary
from totemd.ha.admin.settings import keeps_running
from totemd.ha.core.local.check_times import detection_s
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.paths import OWNERS
from totemd.ha.host_files import start_by_hand
from totemd.ha.service_file.writing import export
from totemd.ha.status import View, failure_logs
from totemd.ids import NodeId
from totemd.naming import abbreviated
from totemd.ownership.states import State

NEW_UNITS_S: Final = 1.5
"""How long the units of a service that did not run must last."""
RESTARTED_UNITS_S: Final = 3.0
"""The same for a service that ran, and so has more to lose."""
REPORT_S: Final = 0.5
"""The time from a node's verdict until it shows in the shared files."""
DOWN_S: Final = 3.0
"""A service that is down for less may be between two steps of its recovery."""
WATCH_MAX_S = 12.0
"""This covers a check with the default times that hangs."""


def has_run(view: View, name: str, definition: Definition) -> bool:
    """Return whether the service runs in `view`, or gets a unit or address from one that a node has."""
    stored = view.snapshot.definitions
    if name in stored and (view.placement(name).standing.runs or stored[name].stopped_for_handover):
        return True
    givers = stored.keys() & map(view.snapshot.user_of, definition.resources.exclusive)
    return any(view.held(giver) or stored[giver].stopped_for_handover for giver in givers - {name})


class _Course(Enum):
    UP = auto()
    UNDER_WAY = auto()
    DOWN = auto()
    """It does not run, and nothing but a check or an administrator would change that."""
    FAILED = auto()


class Watch:
    """Follows the services after those in `changed` have got new definitions. `before` precedes the change."""

    def __init__(self, before: View, changed: Collection[str]) -> None:
        self._before = before
        self._changed = frozenset(changed)
        self._marks: dict[str, object] | None = None
        self._steady_since = 0.0
        self._down_since: dict[str, float] = {}

    def pending(self, view: View, now: float) -> str:
        """Return why it is too early to call the change harmless, or "". Raise Refused if it has done harm."""
        courses = {name: self._course(view, name) for name in view.snapshot.definitions if self._is_due(view, name)}
        down = [name for name, course in courses.items() if course is _Course.DOWN]
        self._down_since = {name: self._down_since.get(name, now) for name in down}
        is_lasting = any(now - self._down_since[name] >= _recovery_s(view, name) for name in down)
        failed = [name for name, course in courses.items() if course is _Course.FAILED]
        if failed or is_lasting:
            raise Refused("failed", "\n".join(self._harm(view, sorted(failed + down))))

        awaited = [name for name in courses if name in down or not self._is_moved_by_others(view, name)]
        marks = {name: self._mark(view, name) for name in awaited}
        unsettled = [name for name in awaited if courses[name] is not _Course.UP]
        if unsettled or marks != self._marks:
            self._marks = marks
            self._steady_since = now
        if unsettled:
            return summary(view.service(unsettled[0]))
        periods = {name: min(period_s, WATCH_MAX_S) for name, period_s in self._periods(view, courses).items()}
        young = sorted(name for name, period_s in periods.items() if now - self._steady_since < period_s)
        return f"watching whether {abbreviated(young)} will keep running" if young else ""

    def _is_due(self, view: View, name: str) -> bool:
        """Return whether the service has to run."""
        definition = view.snapshot.definitions[name]
        if not definition.started:
            return False
        if name not in self._changed:
            # After another administrator's request, it is that one's concern.
            old = self._before.snapshot.definitions.get(name)
            return old is not None and old.request == definition.request and self._before.placement(name).standing.runs
        # A new service may well be defined before what it needs.
        return has_run(self._before, name, definition) or not _lacks_prerequisite(view, name)

    def _is_moved_by_others(self, view: View, name: str) -> bool:
        """Return whether a drain or an earlier request moves an unchanged service, which may take minutes."""
        found = self._before.held(name)
        if name in self._changed or not found:
            return False
        has_request = found.request < view.snapshot.definitions[name].request
        return has_request or found.owner.nodeid in view.snapshot.policy.drained

    def _course(self, view: View, name: str) -> _Course:
        placement = view.placement(name)
        standing = placement.standing
        if standing.runs:
            # An owner goes on while its followed check has no result, and until it has acted on a failure.
            report = placement.sightings.fitness.get(standing.owner)
            is_leaving = report is not None and report.check_fails and not view.in_maintenance(name)
            return _Course.UNDER_WAY if is_leaving else _Course.UP
        if _lacks_prerequisite(view, name):
            return _Course.DOWN
        state, _ = view.state(name)
        if state in (State.FAILED, State.BLOCKED, State.LOST):
            return _Course.FAILED
        is_paused = state is State.WAITING and standing.is_held
        had_failed = 0 if name in self._changed else _failures(self._before, name)
        return _Course.DOWN if is_paused or _failures(view, name) > had_failed else _Course.UNDER_WAY

    def _mark(self, view: View, name: str) -> object:
        """Return a value that also changes if the service has failed and recovered between two views."""
        version = view.snapshot.versions.get(f"{OWNERS}/{name}") if name in self._changed else None
        return view.placement(name).standing.owner, _failures(view, name), version

    def _periods(self, view: View, names: Collection[str]) -> dict[str, float]:
        """Return how long each service must run before harm to it would have shown."""
        has_taken_away = any(self._has_lost_part(view, name) for name in self._before.snapshot.definitions)
        periods = {}
        for name in names:
            period_s = self._own_period_s(view, name) if name in self._changed else 0.0
            if has_taken_away and self._before.held(name) and not self._is_disturbed(view, name):
                # Nobody tells us what a check depends on. One that asks an address which has gone hangs.
                period_s = max(period_s, _detection_s(view.snapshot.definitions[name], hangs=True), NEW_UNITS_S)
            periods[name] = period_s
        return periods

    def _own_period_s(self, view: View, name: str) -> float:
        old = self._before.snapshot.definitions.get(name)
        new = view.snapshot.definitions[name]
        is_started = old is None or not self._before.placement(name).standing.runs or self._is_disturbed(view, name)
        period_s = 0.0
        if is_started and new.resources.units:
            period_s = RESTARTED_UNITS_S if has_run(self._before, name, new) else NEW_UNITS_S
        if old is None or is_started or _checking(old) != _checking(new):
            is_stricter = old is not None and new.supervision.check_timeout_s < old.supervision.check_timeout_s
            period_s = max(period_s, _detection_s(new, hangs=is_stricter))
        return period_s

    def _is_disturbed(self, view: View, name: str) -> bool:
        """Return whether the service ran, and has been removed, restarted or moved since."""
        old = self._before.snapshot.definitions.get(name)
        if old is None or not self._before.placement(name).standing.runs:
            return False
        new = view.snapshot.definitions.get(name)
        if new is None:
            return True
        has_moved = view.placement(name).standing.owner != self._before.placement(name).standing.owner
        return has_moved or not keeps_running(self._before, name, old, new)

    def _has_lost_part(self, view: View, name: str) -> bool:
        """Return whether a unit or address of the service has left its place, for a moment or for good."""
        if self._is_disturbed(view, name):
            return True
        if not self._before.placement(name).standing.runs:
            return False
        old = self._before.snapshot.definitions[name]
        return not old.resources.exclusive <= view.snapshot.definitions[name].resources.exclusive

    def _harm(self, view: View, names: Collection[str]) -> Iterator[str]:
        for name in names:
            service = view.service(name)
            had_run = has_run(self._before, name, view.snapshot.definitions[name])
            yield f"{name} ran before the change, but now {summary(service)}" if had_run else summary(service)
            yield from failure_logs(service.nodes)


def _lacks_prerequisite(view: View, name: str) -> bool:
    if view.placement(name).standing.runs:
        return False
    return view.awaits_check(name) or bool(holdup(view, view.snapshot.definitions[name]))


def _failures(view: View, name: str) -> int:
    return sum(report.failures for report in view.placement(name).sightings.fitness.values())


def _checking(definition: Definition) -> object:
    settings = definition.supervision
    times = settings.check_interval_s, settings.check_timeout_s, settings.check_failures
    return definition.resources.check, definition.follow, settings.check_command, times


def _detection_s(definition: Definition, *, hangs: bool) -> float:
    """Return how long it takes to learn of a check that passes once more, and then fails; 0 without a check."""
    if not (definition.has_health_check or definition.follow):
        return 0.0
    failing_s = detection_s(definition, is_followed=not definition.has_health_check, hangs=hangs)
    return definition.supervision.check_interval_s + failing_s + REPORT_S


def _recovery_s(view: View, name: str) -> float:
    """Return how long a service may be down although its cause has just ended."""
    return DOWN_S + min(view.snapshot.definitions[name].supervision.check_interval_s, WATCH_MAX_S)


def way_back(
    before: View, after: View, changed: Collection[str], removed: Collection[str], node_names: Mapping[NodeId, str]
) -> str:
    """Return the shell commands that undo a change. `after` has its definitions."""
    new = after.snapshot.definitions
    old = dict(before.snapshot.definitions)
    for name in old.keys() & removed:
        # To add a stopped service again starts it for a moment. That is only worth it to undo a rename.
        if not (is_wanted(old[name]) or any(map(after.snapshot.user_of, old[name].resources.exclusive))):
            del old[name]
    added = {name for name in changed if name in new and name not in old}
    restored = {name: old[name] for name in (*changed, *removed) if name in old}
    is_needed = any(added.intersection(one.after) for name, one in new.items() if name not in added)
    if is_needed or not all(new[name].started for name in added):
        # Only one transaction can do that. What others have changed meanwhile must stay.
        kept = {name: one for name, one in new.items() if name not in added}
        commands = [_applying(export(kept | restored, node_names), " --prune")]
    else:
        commands = [f"totemctl service remove {name}" for name in dependents_first(after, sorted(added))]
        if restored:
            commands.append(_applying(export(restored, node_names, is_excerpt=True), ""))
    commands += [f"totemctl service stop {name}" for name in removed if name in old and not is_wanted(old[name])]
    for name in sorted(added):
        if new[name].adopt and not has_run(before, name, new[name]):
            # The removal stops the units, which ran before the change.
            start = start_by_hand(name, new[name].resources.units)
            commands.append(f"# Then, on {after.label(new[name].adopt)}: {start}")
    return "\n".join(commands)


def _applying(file: str, options: str) -> str:
    lines = filter(None, file.splitlines())
    return "\n".join([f"totemctl service apply{options} - <<'END'", *lines, "END"])
