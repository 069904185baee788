"""Decides from a service's units and checks whether it runs, has been stopped on request, or has failed."""

from collections.abc import Callable, Mapping
from typing import Final
from urllib.parse import urlsplit

import trio

from totemd.ha.core.model import Definition, Supervision
from totemd.ha.runner.checks import NoVerdict, check
from totemd.ha.runner.scope import Role, Scope
from totemd.ha.runner.systemd import UnitState
from totemd.host.clock import clock
from totemd.ids import NodeId

WORKED_S: Final = 5.0
"""An optional unit that fails sooner than this has failed to start."""
UNCHECKED_S: Final = 120.0
"""After this long without a verdict, a check that cannot be tried counts as failed."""
FIRST_RETRY_S: Final = 0.1
CONFIRM_SHARE: Final = 0.25
"""A followed check that has begun to fail is repeated after this share of its interval."""


class Findings:
    """A service's watched units, by what has become of them."""

    def __init__(self, scope: Scope, states: Mapping[str, UnitState]) -> None:
        self.failed: list[str] = []
        self.stopped: list[str] = []
        """Stopped or stopping on someone's request."""
        self.starting: list[str] = []
        self.broken: list[str] = []
        """Optional units that did not start."""
        for name, state in states.items():
            if (kind := self._classify(scope, states, name, state)) is not None:
                kind.append(name)
        # A unit that has failed by itself explains the others.
        self.failed.sort(key=lambda name: states[name].active != "failed")

    def _classify(self, scope: Scope, states: Mapping[str, UnitState], name: str, state: UnitState) -> list[str] | None:
        unit, role = scope.members[name].unit, scope.members[name].role
        if role is Role.ON_DEMAND or state.active == "unknown":
            return None
        has_crashed = (state.ran and state.active == "failed" and not state.requested) or bool(state.job_failure)
        if role is Role.OPTIONAL:
            if state.has_job or not has_crashed:
                return None
            return self.failed if state.ran and state.uptime_s >= WORKED_S else self.broken
        if state.is_up:
            # A unit made from an init script stays active when its daemon dies.
            return self.failed if unit.type == "forking" and state.had_process and state.sub == "exited" else None
        if unit.is_task and not scope.ends_by_itself(name):
            return self.failed if has_crashed else None
        if state.has_job or state.active == "activating":
            return self.stopped if state.active == "deactivating" else self.starting
        if has_crashed:
            return self.failed
        if not state.ran:
            # A member may have been skipped by a condition of its own, or have been added after the start.
            return self.failed if name in scope.listed else None
        if any(one.endswith(".socket") and one in states and states[one].is_up for one in unit.triggered_by):
            return None
        if state.requested:
            return self.stopped
        return self.failed if role is Role.WORKER else None


class HealthCheck:
    """Runs a service's check, from a start or restart of its units until cancelled."""

    def __init__(
        self, definition: Callable[[], Definition], environment: Mapping[str, str], changed: Callable[[], object]
    ) -> None:
        self._definition = definition
        self._environment = environment
        self._changed = changed
        self.cancel_scope = trio.CancelScope()
        has_check = definition().resources.check or definition().supervision.check_command
        self.is_pending = bool(has_check) and not definition().follow
        """Whether the service is within its start-up time, and has not passed yet."""
        self.failure = ""

    @property
    def is_local(self) -> bool:
        """Whether the check is sure not to need a floating address."""
        definition = self._definition()
        host = urlsplit(definition.resources.check).hostname or ""
        return (host in ("localhost", "::1") or host.startswith("127.")) and not definition.supervision.check_command

    async def run(self) -> None:
        """Check repeatedly, and call `changed` when `is_pending` or `failure` changes."""
        if not self.is_pending:
            return
        began, judged_at, failures = clock(), clock(), 0
        with self.cancel_scope:
            while True:
                settings = self._definition().supervision
                failure = await check(self._definition().resources.check, settings, self._environment)
                if not isinstance(failure, NoVerdict):
                    judged_at = clock()
                elif clock() < judged_at + UNCHECKED_S:
                    await trio.sleep(settings.check_interval_s)
                    continue
                if self.is_pending and failure and clock() < began + settings.startup_s:
                    await trio.sleep(min(settings.check_interval_s, FIRST_RETRY_S + (clock() - began) / 4))
                    continue
                failures = failures + 1 if failure else 0
                if not (self.is_pending or self.failure or failures >= settings.check_failures):
                    failure = ""
                if self.is_pending or failure != self.failure:
                    self.is_pending, self.failure = False, failure
                    self._changed()
                await trio.sleep(settings.check_interval_s)


class CheckFollower:
    """Runs the check that a service follows, whether or not this node owns the service."""

    def __init__(self, name: str, nodeid: NodeId, definition: Definition, changed: Callable[[], object]) -> None:
        self._environment = {"TOTEMD_SERVICE": name}
        self._nodeid = nodeid
        self._changed = changed
        self._url, self._settings = "", Supervision()
        self._round = trio.CancelScope()
        self._closed = False
        self.result: str | None = ""
        """See `Workload.check_result`."""
        self.configure(definition)

    def configure(self, definition: Definition) -> None:
        """Apply changed settings. The result of another check no longer counts."""
        is_allowed = not definition.allow or self._nodeid in definition.allow
        url, settings = definition.follow if is_allowed else "", definition.supervision
        if (url, settings.check_command) != (self._url, self._settings.check_command):
            self.result = None if url else ""
        if (url, settings) != (self._url, self._settings):
            self._url, self._settings = url, settings
            self._round.cancel()

    def close(self) -> None:
        """Make `run` return."""
        self._closed = True
        self._round.cancel()

    async def run(self) -> None:
        """Check repeatedly, and call `changed` when `result` changes."""
        while not self._closed:
            with trio.CancelScope() as self._round:
                await (self._repeat(self._url, self._settings) if self._url else trio.sleep_forever())

    async def _repeat(self, url: str, settings: Supervision) -> None:
        failures = 0
        while True:
            failure = await check(url, settings, self._environment)
            await trio.lowlevel.checkpoint_if_cancelled()
            # An untried check does count as a failure, because the role that it tests may have moved.
            failures = failures + 1 if failure else 0
            is_unconfirmed = self.result == "" and 0 < failures < settings.check_failures
            if not is_unconfirmed and failure != self.result:
                self.result = failure
                self._changed()
            await trio.sleep(settings.check_interval_s * (CONFIRM_SHARE if is_unconfirmed else 1))
