"""Decides whether a service that has been started runs, is paused, or has failed."""

from collections.abc import Iterable, Sequence
from functools import partial
from math import inf
from typing import Final

import trio

from totemd.ha.core.local.check_times import StartHistory
from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.templates import Payload, payload_of
from totemd.ha.core.model.warning_kinds import PORT_TAKEN, STALLED_DISK
from totemd.ha.runner import checks
from totemd.ha.runner.activation.observer import Observer
from totemd.ha.runner.activation.parts import Parts, WorkloadView
from totemd.ha.runner.activation.readdressing import Readdresser
from totemd.ha.runner.activation.starting import EXPIRED, Starter
from totemd.ha.runner.monitor import CheckContext, Findings, HealthCheck
from totemd.ha.runner.unit_group import RECHECK_S
from totemd.host.clock import clock
from totemd.host.shortage.failures import SHORTAGES
from totemd.ownership.states import State
from totemd.record import record

BIND_WAIT_S: Final = 10.0
"""How long a service whose port was taken stays "starting". Its check may reach the other program meanwhile."""
ESCAPE_CHECK_S: Final = 1.0, 300.0
"""The first and the longest interval between searches for processes that have left their unit."""


@record
class _Failure:
    cause: str
    must_move: bool = False
    """Whether a restart on this host would be of no use."""


class Overseer:
    """The phase SUPERVISING, and the second half of STARTING."""

    def __init__(
        self, service: WorkloadView, parts: Parts, observer: Observer, starter: Starter, readdresser: Readdresser
    ) -> None:
        self._readdresser = readdresser
        self._service = service
        self._parts = parts
        self._observer = observer
        self._starter = starter
        self.history = StartHistory()
        self._check_context = CheckContext(
            definition=lambda: service.definition,
            scope=lambda: parts.units.scope,
            standbys=partial(parts.host.standbys, parts.name),
            history=self.history,
            changed=parts.units.wake,
            show_output=self.publish_log,
            held_up_at=lambda: observer.stalls.held_up_at,
        )
        self.culprits: Sequence[str] = ()
        """The units that have made the service FAILED."""
        self.abandoned = False
        """See `Workload.abandoned`."""
        self._broken: Sequence[str] = ()
        """The optional units that did not start."""
        self._taken_port: Condition | None = None
        self._unit_log: Sequence[str] = ()
        """What the units had logged at their last failure, until the service runs again."""

    @property
    def conditions(self) -> list[Condition]:
        return [Condition("failed", name, f"the optional unit {name} has failed to start") for name in self._broken]

    def note_standby(self, conditions: Iterable[Condition]) -> None:
        """Take the conditions that are in force while the service runs on another node."""
        self.history.runs()
        # The warning ends when the owner stops, but it matters for the start that follows.
        self._taken_port = next((one for one in conditions if one.kind == PORT_TAKEN), None)

    def note_start(self) -> None:
        """Decide how much time the start that begins now may need."""
        states = self._parts.units.states
        # A guest that has resumed in a second may need minutes to boot.
        has_guest = any(payload_of(name) is Payload.GUEST for name in states)
        was_killed = any(state.ran and state.active == "failed" for state in states.values())
        if self._parts.environment.has_new_token or has_guest:
            self.history.distrust_durations()
        elif self.culprits or was_killed:
            self.history.crashed()
        self.culprits = ()
        self.abandoned = False

    def note_stopped(self) -> None:
        self.culprits = ()
        self._broken = ()

    def publish_log(self, check_output: Sequence[str]) -> None:
        self._parts.host.publish_log(self._parts.name, (*self._unit_log, *check_output))

    async def run(self) -> None:
        """Judge the service after each event, until cancelled. Raises OSError."""
        parts = self._parts
        units = parts.units
        pause = _Pause()
        check = None
        checked = None
        async with trio.open_nursery() as tasks:
            tasks.start_soon(self._track_escapes)
            if self._taken_port:
                tasks.start_soon(self._wait_for_bind)
            while True:
                if failure := await self._readdresser.run():
                    await self._service.enter(State.FAILED, failure)
                    # A look at the units must not overrule this. The core answers with a stop.
                    await trio.sleep_forever()
                await parts.examine_mount_need(self._service)
                responds = await units.refresh()
                findings = Findings(units.scope, units.states)
                definition = self._service.definition
                is_down = bool(findings.stopped or findings.starting or parts.addresses.interruption)
                # After a restart of a unit, or with a new check, the start-up time begins again.
                checks_now = definition.resources.check, definition.supervision.check_command, definition.follow
                subject = is_down, units.starts, checks_now
                if check is None or subject != checked:
                    if check is not None:
                        check.cancel_scope.cancel()
                    check = HealthCheck(self._check_context, parts.environment.variables)
                    checked = subject
                    if not is_down:
                        tasks.start_soon(check.run)
                returned = pause.update(findings)
                wait_s = pause.since + definition.supervision.restart_wait_s - clock()
                await self._judge(findings, check, responds=responds, is_overdue=wait_s <= 0)
                # Without a deadline, the service is in maintenance.
                if returned and parts.presence.deadline < inf:
                    await units.start_dependents(findings.stopped, returned)
                await units.wait(RECHECK_S if not responds or wait_s <= 0 else wait_s)

    async def _judge(self, findings: Findings, check: HealthCheck, *, responds: bool, is_overdue: bool) -> None:
        service = self._service
        self._broken = findings.broken
        culprits = findings.failed if responds else self._parts.units.without_processes()
        failure = await self._find_failure(findings, check, culprits, responds=responds)
        if failure:
            if service.state is not State.FAILED:
                logged = culprits[:1] or list(self._parts.units.states)
                self._unit_log = await self._parts.systemd.log(logged) if logged else ()
                self.publish_log(checks.output_of(check.failure))
            self.abandoned = failure.must_move
            await service.enter(State.FAILED, failure.cause)
        elif findings.stopped:
            await self._await_restart(findings.stopped[0], is_overdue=is_overdue)
        elif awaited := self._awaited(findings, check):
            await service.enter(State.STARTING if service.state is State.STARTING else State.PAUSED, awaited)
        else:
            self._unit_log = ()
            await service.enter(State.RUNNING)

    async def _find_failure(
        self, findings: Findings, check: HealthCheck, culprits: list[str], *, responds: bool
    ) -> _Failure | None:
        """Return the failure that best explains the others."""
        parts = self._parts
        causes = *parts.units.scope.conflicts, parts.addresses.failure, check.failure, parts.host.deadman.failure
        cause = next(filter(None, causes), "")
        await trio.lowlevel.checkpoint_if_cancelled()
        cause = cause or self._add_last_addresses(findings, check)
        self.culprits = culprits
        if parts.presence.is_killed:
            return _Failure(EXPIRED)
        if condition := self._observer.failure:
            return _Failure(condition.text, must_move=condition.kind == STALLED_DISK)
        if interruption := parts.mount_need.interruption(is_up=not (findings.stopped or findings.starting)):
            # Units that are up may lack their configuration too.
            self.culprits = ()
            return _Failure(interruption)
        if culprits:
            return _Failure(await parts.units.describe_failure(culprits[0]))
        if findings.stopped and responds and not cause:
            cause = await parts.units.lost_binding(findings)
        return _Failure(cause) if cause else None

    def _add_last_addresses(self, findings: Findings, check: HealthCheck) -> str:
        """Add the addresses that come last, if it is time. Return why that has failed, or ""."""
        is_up = not (findings.failed or findings.stopped or findings.starting or check.failure)
        if self._starter.owes_addresses and is_up and not (check.is_pending and check.is_local):
            try:
                self._starter.add_addresses()
            except OSError as error:
                return str(error)
        return ""

    async def _await_restart(self, unit: str, *, is_overdue: bool) -> None:
        limit_s = self._service.definition.supervision.restart_wait_s
        if is_overdue:
            self.abandoned = True
            await self._service.enter(State.FAILED, f"{unit} was stopped, and not started within {limit_s:g} s")
        else:
            text = f"{unit} was stopped on request; the service moves unless it starts within {limit_s:g} s"
            await self._service.enter(State.PAUSED, text)

    def _awaited(self, findings: Findings, check: HealthCheck) -> str:
        """Return why the service does not count as running yet, or ""."""
        if findings.starting:
            return f"{findings.starting[0]} is starting"
        if check.is_pending:
            cause = f": {check.last_failure}" if check.last_failure else ""
            return self._parts.addresses.interruption or f"the service has yet to pass its check{cause}"
        if self._taken_port:
            return f"the service may yet fail, because {self._taken_port.evidence}"
        return ""

    async def _wait_for_bind(self) -> None:
        await trio.sleep(BIND_WAIT_S)
        self._taken_port = None
        self._parts.units.wake()

    async def _track_escapes(self) -> None:
        """Keep the record complete from which the dead man's switch kills."""
        units = self._parts.units
        first_s, longest_s = ESCAPE_CHECK_S
        pause_s = first_s
        while True:
            await trio.sleep(pause_s)
            before = dict(units.escaped)
            longer_s = min(4 * pause_s, longest_s)
            pause_s = first_s
            with SHORTAGES.tolerated():
                await units.track_escapes()
                # This also makes up for an earlier attempt that a shortage has prevented.
                self._parts.presence.record()
                pause_s = longer_s
            if units.escaped != before:
                units.wake()
                pause_s = first_s


class _Pause:
    """The time for which units have been stopped on request."""

    def __init__(self) -> None:
        self.since = inf
        self._down: set[str] = set()

    def update(self, findings: Findings) -> set[str]:
        """Return the units that have come back."""
        before = self._down
        self._down = {*findings.stopped, *findings.starting}
        self.since = min(self.since, clock()) if findings.stopped else inf
        return before - self._down
