"""Decides from a service's units and checks whether it runs, has been stopped on request, or has failed."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from math import inf
from typing import Final
from urllib.parse import urlsplit

import trio

from totemd.ha.core.local import stalls
from totemd.ha.core.local.check_times import CONFIRM_SHARE, Progress, Standbys, StartHistory, attempt_timeout_s
from totemd.ha.core.local.following import DAMPING_S
from totemd.ha.core.model.definitions import Definition, Supervision
from totemd.ha.runner.checks import CommandFailure, NoVerdict, check, io_counters, output_of
from totemd.ha.runner.scope import Role, Scope
from totemd.ha.runner.systemd import UnitState
from totemd.host.clock import clock
from totemd.host.shortage.failures import SHORTAGES
from totemd.ids import NodeId
from totemd.record import record

WORKED_S: Final = 5.0
"""An optional unit that fails sooner than this has failed to start."""
UNCHECKED_S: Final = 120.0
"""After this long without a verdict, a check that cannot be tried counts as failed."""
FIRST_RETRY_S: Final = 0.1
QUIET_S: Final = 1.0
"""A start that passes its check within this time publishes nothing about the earlier attempts."""
SAMPLE_S: Final = 2.0
"""The least time between two readings of a starting service's IO counters."""
OUTPUT_PAUSE_MAX_S: Final = 3600.0
HOLDUP_SHOWS_S: Final = 3 * stalls.SAMPLE_S
"""How long it can take to notice that a disk holds up the service."""
FLUSH_SHOWS_S: Final = HOLDUP_SHOWS_S + stalls.SEARCH_S
"""The same for a flush, which no counter includes."""

type HeldUpAt = Callable[[], float | None]
"""Returns when a disk of the service last held up its IO, or None if it uses none here."""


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


@record
class CheckContext:
    """What outlasts the single runs of a service's check."""

    definition: Callable[[], Definition]
    scope: Callable[[], Scope]
    standbys: Callable[[], Standbys]
    history: StartHistory
    changed: Callable[[], object]
    show_output: Callable[[Sequence[str]], object]
    """Publishes a failed command's output for those who may read logs."""
    held_up_at: HeldUpAt = lambda: None


class _Attempts:
    """Runs one check again and again, and counts its failures in a row."""

    def __init__(self, environment: Mapping[str, str], held_up_at: HeldUpAt) -> None:
        self._environment = environment
        self._held_up_at = held_up_at
        self._first_began = 0.0
        """When the first of the failed attempts began, or else the last attempt."""
        self.failures = 0
        self._timeouts = 0
        self._took_s = 0.0

    async def run(self, definition: Definition, url: str, command: str, *, is_healthy: bool) -> str:
        """Return the result of one attempt."""
        timeout_s = attempt_timeout_s(definition, self._timeouts if is_healthy else 0)
        if not self.failures:
            self._first_began = clock()
        began = trio.current_time()
        failure = await check(url, Supervision(check_command=command, check_timeout_s=timeout_s), self._environment)
        await trio.lowlevel.checkpoint_if_cancelled()
        self._took_s = trio.current_time() - began
        has_timed_out = failure and self._took_s >= timeout_s
        self._timeouts = self._timeouts + 1 if has_timed_out else 0
        return failure

    def count(self, failure: str) -> None:
        """Count the result of an attempt."""
        self.failures = self.failures + 1 if failure else 0

    @property
    def is_excused(self) -> bool:
        held_up_at = self._held_up_at()
        return held_up_at is not None and stalls.is_excused(self._first_began, held_up_at)

    async def have_failed(self, limit: int) -> bool:
        """Return whether `limit` failures count. If a disk may have caused one, the count begins again (STALL-3)."""
        if self.failures >= limit and self._held_up_at() is not None:
            shows_s = FLUSH_SHOWS_S if self._timeouts else HOLDUP_SHOWS_S
            await trio.sleep(max(0.0, self._first_began + shows_s - clock()))
        if self.is_excused:
            self.failures = 0
        return self.failures >= limit

    async def wait_to_retry(self, interval_s: float) -> None:
        """Wait until `interval_s` after the last attempt began."""
        await trio.sleep(max(0.0, interval_s - self._took_s))


class _OutputLog:
    """Passes on the output of failed commands. Each time costs a write of the shared files, so the pauses grow."""

    def __init__(self, show: Callable[[Sequence[str]], object]) -> None:
        self._show = show
        self._shown: Sequence[str] | None = None
        self._next_at = -inf
        self._pause_s = DAMPING_S

    def add(self, failure: str) -> None:
        """Take the result of an attempt."""
        lines = output_of(failure)
        now = trio.current_time()
        if not failure:
            self._shown = None
            self._pause_s = DAMPING_S
            self._next_at = min(self._next_at, now + DAMPING_S)
        elif isinstance(failure, CommandFailure) and lines != self._shown and now >= self._next_at:
            self._shown = lines
            self._next_at = now + self._pause_s
            self._pause_s = min(2 * self._pause_s, OUTPUT_PAUSE_MAX_S)
            self._show(lines)


class HealthCheck:
    """Runs a service's check, from a start or restart of its units until cancelled."""

    def __init__(self, context: CheckContext, environment: Mapping[str, str]) -> None:
        self._context = context
        self._attempts = _Attempts(environment, context.held_up_at)
        self._judged_at = clock()
        self.cancel_scope = trio.CancelScope()
        self.is_pending = context.definition().has_health_check
        """Whether the service is within its start-up time, and has not passed yet."""
        self.last_failure = ""
        """Why it is pending. Empty for the first moments, in which failures are normal."""
        self.failure = ""

    @property
    def is_local(self) -> bool:
        """Whether the check is sure not to need a floating address."""
        definition = self._context.definition()
        host = urlsplit(definition.resources.check).hostname or ""
        return (host in ("localhost", "::1") or host.startswith("127.")) and not definition.health_command

    @property
    def _settings(self) -> Supervision:
        return self._context.definition().supervision

    async def run(self) -> None:
        """Check repeatedly, and call `changed` when an attribute changes."""
        if not self.is_pending:
            return
        with self.cancel_scope:
            self._conclude(await self._await_start())
            await self._watch()

    def _conclude(self, failure: str) -> None:
        if not failure:
            self._context.history.runs()
        self.is_pending = False
        self.last_failure = ""
        self.failure = failure
        self._context.changed()

    async def _verdict(self) -> str:
        is_healthy = not (self.is_pending or self.failure)
        while True:
            definition = self._context.definition()
            url = definition.resources.check
            failure = await self._attempts.run(definition, url, definition.health_command, is_healthy=is_healthy)
            if not isinstance(failure, NoVerdict):
                self._judged_at = clock()
                return failure
            if clock() >= self._judged_at + UNCHECKED_S:
                return failure
            await trio.sleep(self._settings.check_interval_s)

    async def _await_start(self) -> str:
        """Check until the service passes or its time is over. Return the last result."""
        context = self._context
        began = clock()
        progress = Progress()
        output = _OutputLog(context.show_output)
        explain_at = QUIET_S
        waited_s = 0.0
        while failure := await self._verdict():
            if self._attempts.is_excused:
                # The start-up time stands still.
                began = clock() - waited_s
            waited_s = clock() - began
            if await self._has_expired(waited_s, progress):
                return failure
            if waited_s >= QUIET_S:
                output.add(failure)
            if waited_s >= explain_at and failure != self.last_failure:
                explain_at = waited_s + DAMPING_S
                self.last_failure = failure
                context.changed()
            await self._attempts.wait_to_retry(min(self._settings.check_interval_s, FIRST_RETRY_S + waited_s / 4))
        context.history.started(clock() - began)
        return ""

    async def _has_expired(self, waited_s: float, progress: Progress) -> bool:
        context = self._context
        scope = context.scope()
        if scope.members and waited_s >= progress.sampled_at + SAMPLE_S:
            with SHORTAGES.tolerated(), suppress(OSError):
                progress.sample(waited_s, await io_counters(tuple(scope.members)))
        await trio.lowlevel.checkpoint_if_cancelled()
        # Neither the volumes of a container show here, nor its kill, nor its recovery.
        keeps_data = bool(scope.storage) or any(unit.is_stateful or unit.escapes for unit in scope.managed)
        standbys = context.standbys()
        return context.history.expire(context.definition(), waited_s, progress, standbys, keeps_data=keeps_data)

    async def _watch(self) -> None:
        attempts = self._attempts
        while True:
            if attempts.failures and not self.failure:
                await attempts.wait_to_retry(self._settings.check_interval_s)
            else:
                await trio.sleep(self._settings.check_interval_s)
            failure = await self._verdict()
            attempts.count(failure)
            if not self.failure and await attempts.have_failed(self._settings.check_failures):
                self._context.history.check_failed()
                self._conclude(failure)
            elif self.failure and failure != self.failure:
                self._conclude(failure)


class CheckFollower:
    """Runs the check that a service follows, whether or not this node owns the service."""

    def __init__(
        self,
        name: str,
        nodeid: NodeId,
        definition: Definition,
        changed: Callable[[], object],
        show_output: Callable[[Sequence[str]], object],
        held_up_at: HeldUpAt = lambda: None,
    ) -> None:
        self._held_up_at = held_up_at
        self._environment = {"TOTEMD_SERVICE": name}
        self._nodeid = nodeid
        self._changed = changed
        self._show_output = show_output
        self._definition = definition
        self._followed = ""
        self._round = trio.CancelScope()
        self._closed = False
        self.result: str | None = ""
        """See `Workload.check_result`."""
        self.configure(definition)

    def configure(self, definition: Definition) -> None:
        """Apply changed settings. The result of another check no longer counts."""
        is_allowed = not definition.allow or self._nodeid in definition.allow
        followed = definition.follow if is_allowed else ""
        before = self._definition
        if followed != self._followed or definition.supervision.check_command != before.supervision.check_command:
            self.result = None if followed else ""
        # A new revision also deletes the published output.
        is_revised = definition.supervision != before.supervision or definition.revision != before.revision
        if followed != self._followed or is_revised:
            self._round.cancel()
        self._followed = followed
        self._definition = definition

    def close(self) -> None:
        """Make `run` return."""
        self._closed = True
        self._round.cancel()

    async def run(self) -> None:
        """Check repeatedly, and call `changed` when `result` changes."""
        while not self._closed:
            with trio.CancelScope() as self._round:
                await (self._repeat(self._definition) if self._followed else trio.sleep_forever())

    async def _repeat(self, definition: Definition) -> None:
        settings = definition.supervision
        attempts = _Attempts(self._environment, self._held_up_at)
        output = _OutputLog(self._show_output)
        while True:
            passes = self.result == ""
            failure = await attempts.run(definition, definition.followed_url, settings.check_command, is_healthy=passes)
            # An untried check does count as a failure, because the role that it tests may have moved.
            attempts.count(failure)
            if passes and failure and not await attempts.have_failed(settings.check_failures):
                await attempts.wait_to_retry(settings.check_interval_s * CONFIRM_SHARE)
                continue
            output.add(failure)
            if failure != self.result:
                self.result = str(failure)
                self._changed()
            await trio.sleep(settings.check_interval_s)
