"""The units of one service as systemd and the kernel show them, and the steps that start and stop them."""

from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from contextlib import suppress
from math import inf
from typing import Final

import trio

from totemd.ha.core.model.observation import (
    CLEAR,
    Observation,
    combine,
    maybe_present,
    present,
    unable,
)
from totemd.ha.core.model.reports import ManagedUnit
from totemd.ha.core.model.warning_kinds import KEPT_UNIT
from totemd.ha.runner import cgroups, escapes
from totemd.ha.runner.bus import SILENCE_MAX_S, SILENT, Silent
from totemd.ha.runner.monitor import Findings
from totemd.ha.runner.patience import KILL_WAIT_S, Patience
from totemd.ha.runner.scope import Role, Scope
from totemd.ha.runner.supervisors.watch import Supervised
from totemd.ha.runner.systemd import Systemd, UnitState
from totemd.ha.runner.units import Unit
from totemd.ha.runner.watches import drivers
from totemd.ha.runner.watches.payloads import Payloads
from totemd.host.clock import clock
from totemd.host.shortage.failures import SHORTAGES

SELF_TIMED_MAX_S: Final = 86400.0
"""By how much a step of a stop that systemd times may outlast its timeout. A unit can extend that again and again."""
EXIT_WAIT_S: Final = 300.0
"""How long a runner that is to exit still waits for a silent engine. After that, the stop has failed."""
RECHECK_S: Final = 1.0
_EXIT_POLL_S: Final = 0.05
_AT_ONCE: Final = "ignore-dependencies"


class UnitGroup:
    """Follows and controls the units in a service's scope."""

    def __init__(self, systemd: Systemd) -> None:
        self._systemd = systemd
        self.scope = Scope()
        self.states: dict[str, UnitState] = {}
        self.escaped: dict[str, dict[int, int]] = {}
        """By unit, the processes that were last seen outside its cgroup, with their start times."""
        self.patience = Patience()
        self._exit_by = inf
        self._woken = trio.Event()
        self.payloads = Payloads(systemd, self.wake)
        self.supervised = Supervised(self._is_up, self.wake)

    def _is_up(self, name: str) -> bool:
        return name in self.states and self.states[name].is_up

    def follow(self, scope: Scope) -> None:
        """Replace the scope. A start or stop that is under way leaves the units alone that are no longer in it."""
        names = [name for name, member in scope.members.items() if not member.unit.is_template]
        for name in self.states.keys() - names:
            self._systemd.unwatch(name, self.states[name])
        self.scope = scope
        self.states = {name: self.states.get(name) or self._systemd.watch(name, self.wake) for name in names}
        self.payloads.follow(scope)
        self.supervised.follow(scope)

    def note_exit(self) -> None:
        """Take note that the runner has been told to exit."""
        self._exit_by = min(self._exit_by, clock() + EXIT_WAIT_S)

    def wake(self) -> None:
        """End the current or next `wait`."""
        self._woken.set()

    async def wait(self, timeout_s: float = inf) -> bool:
        """Wait for a change. Return whether there was one."""
        with trio.move_on_after(max(timeout_s, 0)):
            await self._woken.wait()
        has_changed = self._woken.is_set()
        self._woken = trio.Event()
        return has_changed

    async def refresh(self) -> bool:
        """Confirm the units' states, including the effects of earlier requests. Return False if systemd is silent."""
        try:
            await self._systemd.refresh([*self.states, *self.payloads.cleanups])
        except Silent:
            return False
        return True

    async def wait_for_systemd(self) -> None:
        """Refresh as soon as systemd responds. Raise Silent if that takes too long."""
        await self._wait_until(lambda: True)

    async def _wait_until(self, is_done: Callable[[], bool]) -> None:
        """Wait for the units' states. The caller limits that in a stop, and the core in a start. Raises Silent."""
        while not (await self.refresh() and is_done()):
            self.patience.allow()
            if self._systemd.silent_s > SILENCE_MAX_S:
                raise Silent(SILENT)
            await self.wait(RECHECK_S)

    # Running

    async def start(self, names: Iterable[str], before_next: Callable[[], Awaitable[None]]) -> None:
        """Start these units in order, until one fails. Call `wait_for_systemd` first. Raises OSError."""
        for state in self.states.values():
            state.forget()
        for name in names:
            if name not in self.states:
                continue
            await self._guard_payloads(name)
            await before_next()
            if name not in self.states:
                continue
            # systemd refuses to start the socket of a service that is running already.
            with suppress(Silent if name in self.scope.listed else OSError):
                await self._systemd.start(name)
            await self._wait_until(lambda: not self._has_job(self._watched()))
            if name in self.scope.listed and self.states[name].job_failure:
                return
        await before_next()

    async def start_despite_shutdown(self, before_next: Callable[[], Awaitable[None]]) -> None:
        """Like `start`, on a host that is shutting down. systemd then starts a unit only without its dependencies."""
        for state in self.states.values():
            state.forget()
        needed = self.scope.reach(self.scope.start_order, lambda unit: unit.pulls) & self.states.keys()
        for name in [unit.name for unit in reversed(self.scope.stop_order()) if unit.name in needed]:
            if name not in self.states or not self.states[name].is_down:
                continue
            await self.supervised.guard()
            await before_next()
            await self._systemd.start(name, _AT_ONCE)
            await self._wait_for_job(name)
            if name in self.states and self.states[name].job_failure:
                raise OSError(await self.describe_failure(name))
        await before_next()

    async def _wait_for_job(self, name: str) -> None:
        await self._wait_until(lambda: not self._has_job([name]))

    def _has_job(self, names: Iterable[str]) -> bool:
        return any(self.states[name].has_job for name in names if name in self.states)

    async def _guard_payloads(self, name: str) -> None:
        """Guard what a unit's start will hand to other supervisors, which remember it from their first moment."""
        await self.supervised.guard()
        brought = self.scope.reach([name], lambda unit: unit.pulls)
        readers = set(filter(self.supervised.lacks_files, brought))
        # The files may be on a mount that systemd would start in the same transaction.
        earlier = self.scope.reach(readers, lambda unit: brought.intersection(unit.after)) - readers
        storage = [unit for unit in reversed(self.scope.stop_order()) if unit.name in earlier & self.scope.storage]
        # A task that prepares the disk would run a second time.
        if not storage or any(unit.is_task for unit in storage):
            return
        for unit in storage:
            await self._systemd.start(unit.name)
            await self._wait_until(lambda: not self._has_job(earlier))
            if not self._is_up(unit.name):
                break
        await self.supervised.guard()

    def _watched(self) -> list[str]:
        return [name for name in self.states if self.scope.members[name].role >= Role.NEEDED]

    @property
    def start_timeouts_s(self) -> float:
        """The sum of the members' own limits for a start. A member that has none adds nothing."""
        return sum(member.unit.start_timeout_s for member in self.scope.members.values())

    @property
    def starts(self) -> int:
        """A number that changes when a watched unit has restarted."""
        return sum(self.states[name].starts for name in self._watched())

    def without_processes(self) -> list[str]:
        """Return the workers that the kernel shows as dead, although systemd last reported them as running."""
        workers = {name for name, member in self.scope.members.items() if member.role is Role.WORKER}
        running = {name for name, state in self.states.items() if state.sub == "running" and name.endswith(".service")}
        expected = (workers & running) - self.escaped.keys()
        return sorted(expected - set(cgroups.populated(expected)))

    async def skipped(self) -> set[str]:
        """Return the unlisted members whose last start a condition has skipped, as far as systemd tells."""
        inactive = [name for name, state in self.states.items() if state.active == "inactive" and not state.has_job]
        skipped = set()
        with suppress(OSError):
            for name in inactive:
                found = await self._systemd.properties(name)
                is_unmet = found["ConditionTimestamp"] and not found["ConditionResult"]
                if is_unmet or found.get("Result") == "exec-condition":
                    skipped.add(name)
        return skipped.difference(self.scope.listed)

    async def describe_failure(self, name: str) -> str:
        """Return how a unit has failed."""
        state, result = self.states[name], "success"
        if state.is_up:
            return f"{name} has no process left"
        with suppress(OSError):
            if reason := drivers.last_failure(name):
                return f"{name} failed: {reason}"
            result = await self._systemd.get(name, name.rpartition(".")[2].capitalize(), "Result")
        cause = state.job_failure if result == "success" else result
        return f"{name} failed ({cause})" if cause else f"{name} is not active"

    async def lost_binding(self, findings: Findings) -> str:
        """Return why systemd, rather than a person, has requested a stop: a unit named in BindsTo= is gone."""
        bound = {other: name for name in findings.stopped for other in self.scope.members[name].unit.binds_to}
        for other, state in (await self._systemd.refresh(bound.keys() - self.states.keys())).items():
            if state == "failed" or (state == "inactive" and other.endswith(".device")):
                return f"{bound[other]} has stopped because {other} is {state}"
        return ""

    async def start_dependents(self, stopped: Iterable[str], returned: set[str]) -> None:
        """Start the stopped units that need one of `returned`. systemd passes on a stop, but not the later start."""
        units = [self.scope.members[name].unit for name in stopped if name in self.scope.start_order]
        for unit in units:
            needs = self.states.keys() & {*unit.requires, *unit.part_of, *self.scope.bindings.get(unit.name, ())}
            if needs & returned and all(self.states[name].is_up for name in needs):
                await self._systemd.start(unit.name)

    async def track_escapes(self) -> None:
        """Look for processes that have left their unit."""
        for name, member in self.scope.members.items():
            known = [pid for pid, started in self.escaped.get(name, {}).items() if cgroups.start_time(pid) == started]
            is_active = name in self.states and not self.states[name].is_down
            if (known or is_active) and (found := await escapes.observe(self._systemd, member.unit, known)):
                self.escaped[name] = found
            else:
                self.escaped.pop(name, None)

    def managed(self) -> Iterator[ManagedUnit]:
        """Yield the members, with what has been learned about their payloads."""
        for unit in self.scope.managed:
            evidence = escapes.OBSERVED if unit.name in self.escaped else ""
            yield self.supervised.describe(escapes.with_evidence(unit, evidence))

    # Stopping

    async def stop(self, unit: Unit, limit_s: float, guest_limit_s: float) -> None:
        """Stop a unit as its own settings say, and kill what it leaves. Raises OSError."""
        if unit.is_template:
            mode = _AT_ONCE if await self._systemd.is_shutting_down() else "replace"
            for name in await self._systemd.instances(unit.name):
                self._systemd.stop(name, mode)
            await self._wait_for_exit(unit, KILL_WAIT_S)
        elif (state := self.states.get(unit.name)) and (state.has_job or not state.is_down):
            await self._stop_unit(unit, state, limit_s)
        if unit.name in self.payloads.units:
            # The unit may have failed or never have run, and later units may have to wait for its payload.
            # An agent has its own timeout.
            states = {unit.name: self.states[unit.name]}
            with trio.move_on_after(limit_s if unit.is_device else unit.stop_timeout_s + SELF_TIMED_MAX_S):
                await self._wait_until(lambda: not self.payloads.clean_up(states))
        await self._stop_guests(unit.name, guest_limit_s)
        # Leftover processes could keep a later unit, such as a mount, from stopping.
        if unit.kind == "service" and unit.name in self.scope.members:
            with SHORTAGES.tolerated():
                cgroups.kill_together(
                    pid
                    for pid, started in self.escaped.get(unit.name, {}).items()
                    if cgroups.start_time(pid) == started
                )
                for cgroup in cgroups.find([unit.name]):
                    cgroups.kill(cgroup)
                await self._wait_for_exit(unit, KILL_WAIT_S)

    async def _stop_guests(self, name: str, limit_s: float) -> None:
        tracker = self.supervised.tracker
        self.patience.allow(limit_s)
        await tracker.stop(name, limit_s)
        # A failed stop would cost the host. The core still ends this wait at the deadline for lost quorum.
        if await tracker.wait_for_engines(name, self._extend_wait_for_engines):
            self.patience.allow(limit_s)
            await tracker.stop(name, limit_s)

    async def _extend_wait_for_engines(self) -> bool:
        """Return False once the runner must exit, as at a host shutdown, which ends an engine only after it."""
        self.patience.allow()
        if clock() >= self._exit_by:
            return False
        with suppress(OSError):
            return not await self._systemd.is_shutting_down()
        return True

    async def finish_starts(self, names: Iterable[str]) -> None:
        """Wait until none of these units is starting, for as long as their own timeouts allow."""
        if states := [self.states[name] for name in names]:
            with suppress(Silent), trio.move_on_after(SELF_TIMED_MAX_S):
                await self._wait_until(lambda: all(state.active != "activating" for state in states))

    async def _stop_unit(self, unit: Unit, state: UnitState, limit_s: float) -> None:
        if unit.needs_stop_command and state.active == "activating":
            # systemd skips the stop command after an interrupted start.
            with trio.move_on_after(limit_s):
                await self._wait_until(lambda: state.active != "activating")
        if not await self._systemd.is_shutting_down():
            await self._request_stop(unit, state, "replace", limit_s)
            if not (state.has_job and state.is_up):
                return
        # The job waits for a slow dependent or, at a host shutdown, for the runner itself to exit.
        await self._request_stop(unit, state, _AT_ONCE, limit_s)

    async def _request_stop(self, unit: Unit, state: UnitState, mode: str, limit_s: float) -> None:
        if unit.name not in self.states:
            return
        self._systemd.stop(unit.name, mode)
        began = clock()

        def is_over() -> bool:
            if not state.has_job:
                return True
            # A reload can take the timeout away.
            timeout_s = self.scope.members[unit.name].unit.stop_timeout_s
            if timeout_s and state.active == "deactivating":
                return clock() >= began + timeout_s + SELF_TIMED_MAX_S
            return clock() >= began + limit_s

        while True:
            self.patience.allow()
            await self._wait_until(lambda: is_over() or (state.is_up and mode != _AT_ONCE))
            # A shutdown may begin while the job waits for its turn.
            if is_over() or (await self._systemd.is_shutting_down() and state.is_up):
                return
            await self.wait(RECHECK_S)

    async def unblock_jobs(self) -> None:
        """At a host shutdown, let the next stop job run, which would otherwise wait for the runner to exit."""
        with suppress(OSError):
            if await self._systemd.is_shutting_down():
                names = (unit.name for unit in self.scope.stop_order() if unit.name in self.states)
                name = next((name for name in names if self.states[name].has_job), "")
                if name and self.states[name].active != "deactivating":
                    self._systemd.stop(name, _AT_ONCE)

    def forget_busy_mounts(self) -> None:
        """Keep an unmount that worked only at a later try from marking the host as degraded."""
        for name, state in self.states.items():
            if name.endswith(".mount") and state.ran and state.active == "failed":
                self._systemd.reset_failed(name)

    async def _wait_for_exit(self, unit: Unit, limit_s: float) -> None:
        with trio.move_on_after(limit_s):
            while any(cgroups.populated([unit.name])):
                await trio.sleep(_EXIT_POLL_S)

    def stop_all(self) -> None:
        """Ask systemd to stop all units at once, which also cancels their starts."""
        for name in self.states:
            self._systemd.stop(name)

    def needing_stop_command(self) -> list[str]:
        """Return the units that a kill may not end."""
        units = (member.unit for member in self.scope.members.values())
        named = self.supervised.named_units
        return [unit.name for unit in units if unit.needs_stop_command or unit.handover or unit.name in named]

    async def is_reduced_to(self, kept: Collection[str]) -> bool:
        """Return whether these units are as a running service needs them, and all others are gone."""
        others = self.scope.members.keys() - kept
        if not (await self.observe(kept)).is_absent or self._systemd.silent_s or any(cgroups.populated(others)):
            return False
        with trio.move_on_after(KILL_WAIT_S) as wait:
            escaped = [process for name in others for process in self.escaped.get(name, {}).items()]
            while any(cgroups.start_time(pid) == started for pid, started in escaped):
                await trio.sleep(_EXIT_POLL_S)
        found = Findings(self.scope, self.states)
        return not wait.cancelled_caught and others.issuperset((*found.failed, *found.stopped, *found.starting))

    async def observe(self, kept: Collection[str] = ()) -> Observation:
        """Observe the units and their payloads, except those in `kept`."""
        units = await self._observe_units(kept)
        units = combine(units, await self.supervised.observe(kept))
        return combine(units, *(seen for name, seen in self.payloads.look().items() if name not in kept))

    def suspicion(self) -> Observation:
        """Return why a stopped service may be active here all the same."""
        seen = CLEAR
        for name, other in self.scope.awaited.items():
            evidence = f"{name} has yet to stop as a part of service {other}"
            seen = combine(maybe_present(evidence), unable(evidence, KEPT_UNIT), seen)
        return seen

    async def _observe_units(self, kept: Collection[str]) -> Observation:
        unkillable = self.needing_stop_command()
        if not await self.refresh():
            # The kernel's view suffices, unless systemd has a stop command to run or a start to continue.
            for name, state in self.states.items():
                if state.active in ("activating", "unknown") or (name in unkillable and state.active != "inactive"):
                    return maybe_present(f"{name} may still be active, and {SILENT}")
            return CLEAR
        for name, state in self.states.items():
            # A pending start does not matter, because the guard makes systemd skip it.
            if not (state.is_down or name in kept):
                return present(f"{name} is still {state.active}")
            if await self._is_in_doubt(name):
                return present(
                    f"{name} did not stop cleanly; stop by hand whatever the unit started, "
                    f"then run: systemctl reset-failed {name}"
                )
        return CLEAR

    async def _is_in_doubt(self, name: str) -> bool:
        """Return whether only a unit's stop command could have shown that its payload has ended, and has not."""
        if name not in self.states or self.states[name].active != "failed" or name not in self.needing_stop_command():
            return False
        if name in self.payloads.units or self.supervised.sees_all_of(name):
            return False
        found = await self._systemd.properties(name)
        has_started = found["ActiveEnterTimestampMonotonic"] >= found["InactiveExitTimestampMonotonic"]
        # A client such as `docker run` that exits by itself passes on the status of a payload that has ended.
        return bool(has_started and (found["RemainAfterExit"] or found["Result"] != "exit-code"))
