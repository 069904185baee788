"""Simulates a host's systemd, units and watchdog, which keep running when the totemd-services process dies."""

from collections.abc import Callable
from math import inf
from typing import Final

from simulator.host import CLOCK_GRAIN_S, Host
from simulator.simulation import Simulation
from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.observation import (
    CLEAR,
    Observation,
    maybe_present,
    present,
)
from totemd.ha.core.model.reports import Exposure, ManagedUnit
from totemd.ha.core.ports import Purpose
from totemd.ids import NodeId
from totemd.ownership.migration import Transfer
from totemd.ownership.states import State

JOB_S: Final = 0.05
"""The time that systemd needs to examine, start or kill a unit."""
STOP_TIMEOUT_S: Final = 1.0
"""A simulated stop or kill is reported as failed when it is overdue by this many seconds."""
STOP_MARGIN_S: Final = 1.0
"""What a simulated host adds to the time at which it expects the result of a stop."""
RESTART_WAIT_S: Final = 2.0
CHECK_S: Final = 0.2
"""The interval of a followed check."""
UNMANAGED: Final = -1
"""Stands for the fencing token of processes that no runner has started."""


class Units:
    """The actual state of a highly available service's processes on one simulated host."""

    def __init__(self) -> None:
        self.token = 0
        """The fencing token of the running processes; 0 if none is running."""
        self.killed = False
        self.may_start = False
        """Whether the guards are open: a runner has started the service, and no stop or kill has begun."""
        self.deadline = inf
        """The time at which the dead man's switch kills this service; inf if never."""


class Systemd:
    """One simulated host's systemd and watchdog.

    Timers follow the host's own clock. Injected faults are timed by the simulation's global clock.
    """

    def __init__(self, sim: Simulation, host: Host, changed: Callable[[str, int], None], reset: Callable[[], None]):
        """Create the systemd of the simulated `host`.

        `changed(name, token)` is called when a service starts or stops. `token` is the service's fencing token, or 0
        for a stop. `reset` is called when the host's watchdog expires.
        """
        self.sim = sim
        self.host = host
        self._changed = changed
        self._reset = reset
        self.units: dict[str, Units] = {}
        self.guards: set[str] = set()
        """The units that a boot does not start, because they have a guard, or the hold that has replaced it."""
        self.stop_s = JOB_S
        self.has_disk = False
        self.has_guest = False
        self.is_stopping = False
        """Whether the host shuts down, so that a guest can start only from its receiver."""
        self.escapes = False
        """Whether the services' processes are outside their units, so that only an orderly stop ends them."""
        self.fails_until = self.jammed_until = self.check_fails_until = 0.0
        self.blind_until = 0.0
        """Until then, a look at a service that is not being supervised gives no answer."""
        self.stuck_until = 0.0
        """A stop that begins before then neither ends nor fails, unless the runner kills the service."""
        self.revives = False
        """Whether another supervisor starts at boot what was active when the power went."""
        self._remembered: list[str] = []
        self._watchdog_s = 0
        self._reset_at = inf
        self.feeds_until = -inf
        """Until when the watchdog may be fed without the runner."""
        self.crashes: list[float] = []
        """When runners have crashed since the boot, or since one has exited cleanly."""
        self.warnings: dict[str, tuple[Condition, ...]] = {}
        """What the runners have stored on the host's disk."""
        self.runner_ends = 0
        self.boots = 0

    @property
    def now(self) -> float:
        """The current time on the simulated host's clock."""
        return self.host.clock(self.sim.now)

    def after(self, seconds: float, action: Callable[[], None]) -> None:
        """Run `action` when the host's clock has advanced by `seconds`, unless the host loses power first."""
        deadline, boots, sim = self.now + max(seconds, CLOCK_GRAIN_S), self.boots, self.sim

        def wait() -> None:
            if self.now < deadline:
                # A stalled host may resume sooner than planned.
                sim.at(min(self.host.moment(deadline), sim.now + 1.0) + CLOCK_GRAIN_S, wait)
            elif boots == self.boots:
                action()

        wait()

    def set_token(self, name: str, token: int) -> None:
        """Start a service's processes with the fencing token `token`, or stop them if `token` is 0."""
        units = self.units.setdefault(name, Units())
        if units.token != token:
            units.token, units.killed = token, False
            units.may_start = False
            self._changed(name, token)

    def kill(self, name: str) -> None:
        """Kill a service's processes. If an injected fault makes them unkillable, they exit after the fault ends."""
        units = self.units[name]

        def reap() -> None:
            if units.killed and self.sim.now < self.jammed_until:
                self.after(JOB_S, reap)
            elif units.killed:
                self.set_token(name, 0)

        units.may_start = False
        if units.token and not units.killed:
            units.killed = True
            self.after(JOB_S, reap)

    def feed_watchdog(self, timeout_s: int) -> None:
        """Arm or feed the watchdog, which resets the simulated host unless it is fed again within `timeout_s`.

        A timeout of 0 disarms the watchdog.
        """
        self._watchdog_s, self._reset_at = timeout_s, self.now + timeout_s if timeout_s else inf
        if timeout_s:
            self.after(timeout_s, lambda: self._reset() if self.now >= self._reset_at else None)

    def runner_ended(self, *, had_watchdog: bool) -> None:
        """Simulate the dead man's switch after its runner's end. Each service keeps its deadline.

        `had_watchdog` means that the runner had the watchdog device open. The watchdog's countdown then restarts,
        as it does on Linux when the device is closed.
        """
        self.runner_ends += 1
        if had_watchdog:
            self.feed_watchdog(self._watchdog_s)
            self._prolong_watchdog()

    def _prolong_watchdog(self) -> None:
        """Feed the watchdog for as long as the last runner has allowed."""
        if self._watchdog_s and self.now < self.feeds_until:
            until = self.feeds_until
            self.feed_watchdog(self._watchdog_s)
            self.after(CHECK_S, lambda: self._prolong_watchdog() if self.feeds_until == until else None)

    def power_off(self) -> None:
        """Simulate a power failure, which ends all of the host's services and timers."""
        self.boots += 1
        self.is_stopping = False
        self.crashes = []
        self.feed_watchdog(0)
        self._remembered = [name for name, units in self.units.items() if units.token and self.revives]
        for name in self.units:
            self.set_token(name, 0)

    def revive(self) -> None:
        """Start what another supervisor remembers from before the boot."""
        while self._remembered:
            self.set_token(self._remembered.pop(), UNMANAGED)


class SimulatedWorkload:
    """Starts, stops and monitors one service on a simulated host. Implements `totemd.ha.core.ports.Workload`."""

    detail = "a simulated fault"
    check_result: str | None = ""
    abandoned = False
    is_excused = False
    lacks_mount = False
    running_job = None
    started_versions = ()
    overdue_s = 0.0
    start_timeouts_s = 0.0
    stop_ends_by = 0.0
    transfer = Transfer()
    purpose: Purpose | None = None

    def __init__(
        self,
        systemd: Systemd,
        name: str,
        definition: Definition,
        later: Callable[[float, Callable[[], None]], None],
        expired: Callable[[], None],
    ) -> None:
        """Begin managing the service `name` on behalf of a simulated totemd-services process.

        `later(seconds, action)` sets a timer in totemd-services, which then looks at this workload. If the service has
        not stopped by its deadline, it is killed. If it was the last one, `expired()` kills totemd-services.
        """
        self.resources = definition.resources
        self.exposure = Exposure()
        self.state = State.UNKNOWN
        self._systemd = systemd
        self._name = name
        self._later = later
        self._expired = expired
        self._units = systemd.units.setdefault(name, Units())
        self._of_standby = CLEAR
        self._blocked_at = inf
        self._starts = 0
        self._follows = self._is_checking = self._halts = False
        later(JOB_S, self._examine)
        if self.is_intact and self._units.deadline < inf:
            later(self._units.deadline - systemd.now + JOB_S, lambda: None)
        self.configure(definition)

    @property
    def is_recorded(self) -> bool:
        return self.state is not State.STOPPED

    @property
    def is_intact(self) -> bool:
        return self._units.may_start and self._systemd.now < self._units.deadline

    @property
    def units(self) -> tuple[ManagedUnit, ...]:
        systemd = self._systemd
        name = f"ha-qemu@{self._name}.service" if systemd.has_guest else self._name
        return (ManagedUnit(name, disk=systemd.has_disk, escapes=systemd.escapes),)

    @property
    def observation(self) -> Observation:
        return self._of_standby if self.state is State.STOPPED else present(self.detail)

    def look(self) -> None:
        """Have the runner notice a change on a standby."""
        self._later(JOB_S, self._examine_standby)

    @property
    def _is_blind(self) -> bool:
        return self._systemd.sim.now < self._systemd.blind_until

    def _examine_standby(self) -> None:
        if self.state not in (State.UNKNOWN, State.STOPPED):
            return
        self._systemd.guards.update(self.resources.units)
        # What a runner has started is on record, whatever a look shows.
        is_hidden = self._is_blind and self._units.token == UNMANAGED
        self.state = State.STRAY if self._units.token and not is_hidden else State.STOPPED
        self._of_standby = maybe_present(self.detail) if self._is_blind else CLEAR
        if self._is_blind:
            self._later(CHECK_S, self._examine_standby)

    def readdress(self) -> None:
        self.resources = self._defined
        self._later(0.0, lambda: None)

    def configure(self, definition: Definition) -> None:
        self._defined = definition.resources
        if self._follows != bool(definition.follow):
            self._follows, self.check_result = bool(definition.follow), None if definition.follow else ""
        if self._follows and not self._is_checking:
            self._is_checking = True
            self._later(CHECK_S, self._check)

    def _check(self) -> None:
        self._is_checking = self._follows
        if self._follows:
            self.check_result = self.detail if self._systemd.sim.now < self._systemd.check_fails_until else ""
            self._later(CHECK_S, self._check)

    def _examine(self) -> None:
        systemd, state = self._systemd, self.state
        if state is State.UNKNOWN:
            self._examine_standby()
        elif state is State.STARTING:
            is_killed = self._units.killed or not self._units.token
            self.state = State.FAILED if is_killed or systemd.sim.now < systemd.fails_until else State.RUNNING
        elif state in (State.STOPPING, State.BLOCKED):
            if not (self._units.token or self._is_blind):
                self._of_standby = CLEAR
                self.state = State.STOPPED
                return
            if self._halts and not self._units.killed:
                self.state = State.HALTED
                return
            if systemd.now >= self._blocked_at:
                self.state = State.BLOCKED
            self._later(JOB_S, self._examine)

    def fail(self) -> None:
        """Simulate a failed health check. The service's processes keep running."""
        if self.state is State.RUNNING:
            self.state = State.FAILED
            self._later(0.0, lambda: None)

    def pause(self, seconds: float) -> None:
        """Simulate that someone stops one of the units, and starts it again after `seconds`."""
        starts = self._starts

        def resume() -> None:
            if self.state is State.PAUSED and starts == self._starts:
                self.abandoned = seconds > RESTART_WAIT_S
                self.state = State.FAILED if self.abandoned else State.RUNNING

        if self.state is State.RUNNING:
            self.state = State.PAUSED
            self._later(0.0, lambda: None)
            self._later(min(seconds, RESTART_WAIT_S), resume)

    def start(self, token: int) -> None:
        assert self.state is State.STOPPED or self._units.token in (0, UNMANAGED, token), "the stop was not verified"
        assert not self.observation.bar, "the node cannot tell whether it has a copy"
        assert self.check_result == "", "the followed check has not passed"
        self.state, self.abandoned = State.STARTING, False
        self._starts += 1
        self._systemd.set_token(self._name, token)
        self._units.may_start = not self._units.killed
        self._later(JOB_S, self._examine)

    def stop(self, purpose: Purpose) -> None:
        self.purpose = purpose
        self._units.may_start = False
        # Every other restart leaves something active, as that of a service with a mount does.
        self._halts = purpose is Purpose.RESTART and self._starts % 2 == 1
        systemd, before = self._systemd, (self._starts, self._units.token)
        self.state, self._blocked_at = State.STOPPING, systemd.now + systemd.stop_s + STOP_TIMEOUT_S
        self.stop_ends_by = self._blocked_at + STOP_MARGIN_S

        def finish() -> None:
            if before == (self._starts, self._units.token) and not self._halts:
                systemd.kill(self._name)

        if systemd.sim.now < systemd.stuck_until:
            self._halts = False
            self._blocked_at = inf
        else:
            systemd.after(systemd.stop_s, finish)
        self._later(JOB_S, self._examine)

    def migrate(self, target: NodeId, *, must_leave: bool = False) -> None:
        """Refuse, as a guest without a StateDirectory does."""
        self.transfer = Transfer(is_impossible=True)
        self._units.may_start = False
        self.state = State.STOPPING
        self.stop_ends_by = self._systemd.now + STOP_MARGIN_S
        self._halts = True
        self._later(JOB_S, self._examine)

    def hold_jobs(self, *, is_held: bool) -> None:
        """Simulated services have no jobs."""

    def interrupt_migration(self) -> None:
        """The refusal is on its way."""

    def kill(self) -> None:
        self._blocked_at = min(self._blocked_at, self._systemd.now + STOP_TIMEOUT_S)
        self.stop_ends_by = max(self.stop_ends_by, self._blocked_at + STOP_MARGIN_S)
        if not self._systemd.escapes:
            self._systemd.kill(self._name)

    def expire_at(self, deadline: float | None) -> None:
        units, systemd, deadline = self._units, self._systemd, inf if deadline is None else deadline

        def check() -> None:
            if units.token and not units.killed and units.deadline == deadline:
                if units.token != UNMANAGED and not systemd.escapes:
                    systemd.kill(self._name)
                if not any(other.token and systemd.now < other.deadline < inf for other in systemd.units.values()):
                    self._expired()

        is_active = self.state in (State.STARTING, State.RUNNING, State.PAUSED)
        if is_active and deadline > units.deadline and systemd.now >= units.deadline:
            self.state = State.FAILED
            self._later(0.0, lambda: None)
        if deadline not in (inf, units.deadline):
            systemd.after(deadline - systemd.now, check)
        units.deadline = deadline

    def close(self) -> None:
        assert not self._units.token, "a running service was abandoned"
        self._follows = False
