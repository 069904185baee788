"""Starts, monitors and stops the systemd units and floating IP addresses of one highly available service."""

import subprocess
from collections.abc import Callable, Iterable
from contextlib import suppress
from math import inf
from typing import Final

import trio

from totemd.client._plans import clock
from totemd.ha.core.documents import InvalidDocument, decode, encode
from totemd.ha.core.model import Resources
from totemd.ha.core.ports import Condition
from totemd.ha.core.service import REASON_LENGTH_MAX
from totemd.ha.host_files import DROP_IN, RUN, install_drop_ins, kill_script, update
from totemd.ha.runner.addresses import FloatingAddress
from totemd.ha.runner.checks import check
from totemd.ha.runner.systemd import Systemd, Unit, systemctl
from totemd.ha.runner.watchdog import Watchdog

MONITOR_S: Final = 1.0
STANDBY_MONITOR_S: Final = 3.0
RETRY_S: Final = 0.1
STARTUP_S: Final = 120.0
"""How long a service has to pass its health check after its systemd units have started."""
CHECK_FAILURES: Final = 3
"""A service has failed after this many consecutive failures of its health check or its network interface."""
KILL_WAIT_S: Final = 3.0
"""Seconds to wait after SIGKILL for a service's processes and units to end. After that, the stop has failed."""


def _first(messages: Iterable[str]) -> str:
    return next(filter(None, messages), "")[:REASON_LENGTH_MAX]


class SystemdWorkload:
    """Starts, stops and monitors one highly available service through systemd.

    Implements `totemd.ha.core.ports.Workload`.
    """

    def __init__(
        self,
        name: str,
        resources: Resources,
        systemd: Systemd,
        changed: Callable[[], object],
        watchdog: Callable[[], Watchdog | None],
    ) -> None:
        """Prepare to manage the systemd units and floating addresses of the service `name`.

        `changed` is called when the service's state changes. `watchdog` returns the watchdog device, or None if the
        service is not configured to use one.
        """
        self._started = RUN / f"{name}.resources"
        # What an earlier runner has started must be stopped first. The core then replaces this workload.
        with suppress(FileNotFoundError, InvalidDocument):
            resources = decode(Resources, self._started.read_bytes())
        self.resources = resources
        self.condition = Condition.UNKNOWN
        self.detail = self._problem = self.warning = ""
        self.addresses = [FloatingAddress(address, resources.interface) for address in resources.addresses]
        self._name = name
        self._systemd = systemd
        self._changed = changed
        self._watchdog = watchdog
        self._owner, self._environment, self._script, self._frozen = (
            RUN / f"{name}.{suffix}" for suffix in ("owner", "env", "kill", "kill.frozen")
        )
        self._kill_commands = ""
        self._killer: subprocess.Popen[bytes] | None = None
        self._deadline = inf
        self._token = self._check_failures = 0
        self._address_error = ""
        self._activity = trio.CancelScope()
        self.closed = False

    @property
    def problem(self) -> str:
        watchdog = self._watchdog()
        return self._problem or (watchdog.problem() if watchdog else "")

    @property
    def deadline(self) -> float:
        """The time at which systemd must kill the service, as a fallback if totemd-services fails to stop it.

        The value is infinite if the service has already stopped, is being killed, or has no deadline (maintenance).
        """
        return inf if self.condition is Condition.STOPPED or self._killer else self._deadline

    def start(self, token: int) -> None:
        self.condition, self._token = Condition.STARTING, token
        self._activity.cancel()

    def stop(self) -> None:
        self.condition = Condition.STOPPING
        self._owner.unlink(missing_ok=True)
        self._activity.cancel()

    def kill(self) -> None:
        if self._killer is None:
            # If this raises an exception, the runner exits and systemd runs the same commands.
            self._killer = subprocess.Popen(["sh", "-c", self._kill_commands])
            self._remove_addresses()

    def expire_at(self, deadline: float) -> None:
        self._deadline, self._address_error = deadline, ""
        if self.condition is Condition.STOPPED:
            return
        if deadline < inf:
            self._frozen.unlink(missing_ok=True)
        else:
            with suppress(OSError):
                update(self._frozen, "")
        for address in self.addresses:
            try:
                address.maintain(deadline, clock())
            except OSError as error:
                self._address_error = str(error)

    def close(self) -> None:
        self.closed = True
        self._activity.cancel()

    async def run(self) -> None:
        """Manage the service until `close` is called."""
        activities = {Condition.STARTING: self._start, Condition.STOPPING: self._stop}
        while not self.closed:
            with trio.CancelScope() as self._activity:
                try:
                    await activities.get(self.condition, self._monitor)()
                except OSError as error:
                    # A failed query says nothing about the service, so try again.
                    self._problem = _first([f"cannot examine the service: {error}"])
                    self._changed()
                # All services wake at the same moments, so that they share one query.
                period_s = STANDBY_MONITOR_S if self.condition is Condition.STOPPED else MONITOR_S
                await trio.sleep(period_s - trio.current_time() % period_s)

    async def _enter(self, condition: Condition, detail: str = "") -> None:
        # A call of `start` or `stop` during the last await has made this finding obsolete.
        await trio.lowlevel.checkpoint_if_cancelled()
        if condition is Condition.STOPPED and self.condition is not condition:
            self._killer = None
            self._remove_addresses()
            for file in (self._owner, self._environment, self._script, self._frozen, self._started):
                file.unlink(missing_ok=True)
        self.condition, self.detail = condition, _first([detail])
        self._changed()

    async def _units(self) -> list[Unit]:
        found = await self._systemd.show(self.resources.units)
        return [found[name] for name in self.resources.units]

    def _why_not_stopped(self, units: list[Unit]) -> str:
        if self._killer is not None and self._killer.poll() is None:
            return "systemd has not yet killed the service's units"
        return _first(unit.remains() for unit in units) or _first(address.remains() for address in self.addresses)

    def _remove_addresses(self) -> None:
        for address in self.addresses:
            # The verification of the stop notices a failure.
            with suppress(OSError):
                address.remove()

    async def _examine(self) -> list[Unit]:
        """Check the service's systemd units, and return the state of each unit.

        Missing or outdated drop-in files are rewritten. Any findings are stored in the attributes `problem` and
        `warning`.
        """
        units, problem = await self._units(), ""
        await trio.lowlevel.checkpoint_if_cancelled()
        unaware = any(unit["LoadState"] == "loaded" and DROP_IN not in unit["DropInPaths"] for unit in units)
        try:
            if install_drop_ins(self._name, self.resources.units) or unaware:
                await self._systemd.reload()
                units = await self._units()
        except OSError as error:
            problem = f"cannot install the systemd drop-ins: {error}"
        self._problem = _first([*map(Unit.problem, units), *map(FloatingAddress.problem, self.addresses), problem])
        self.warning = _first(unit.warning(self.resources.units, has_watchdog=bool(self._watchdog())) for unit in units)
        surviving = [unit.name for unit in units if unit.survives_kill]
        ips = [str(address.ip) for address in self.addresses]
        self._kill_commands = kill_script(self._name, self.resources.units, surviving, ips)
        return units

    async def _monitor(self) -> None:
        units = await self._examine()
        if self.condition in (Condition.RUNNING, Condition.FAILED):
            failure = _first(map(Unit.failure, units)) or await self._check_health(units)
            await self._enter(Condition.FAILED if failure else Condition.RUNNING, failure)
        elif not (remains := self._why_not_stopped(units)):
            await self._enter(Condition.STOPPED)
        elif self.condition is Condition.BLOCKED:
            await self._enter(Condition.BLOCKED, remains)
        else:
            await self._enter(Condition.STRAY)
            update(self._script, self._kill_commands)

    async def _check_health(self, units: list[Unit]) -> str:
        failure = _first([self._address_error, *map(FloatingAddress.problem, self.addresses)])
        if self.resources.check and not (failure or any(unit.has_job for unit in units)):
            failure = await check(self.resources.check)
        self._check_failures = self._check_failures + 1 if failure else 0
        return failure if self._check_failures >= CHECK_FAILURES or self.condition is Condition.FAILED else ""

    async def _start(self) -> None:
        self._check_failures = 0
        try:
            update(self._script, self._kill_commands)
            update(self._started, encode(self.resources).decode())
            update(self._environment, f"TOTEMD_SERVICE={self._name}\nTOTEMD_FENCING_TOKEN={self._token}\n")
            update(self._owner, "")
            for address in self.addresses:
                address.add(self._deadline, clock())
            for unit in self.resources.units:
                await systemctl("start", unit)
            failure = await self._wait_until_healthy()
        except OSError as error:
            failure = str(error)
        await self._enter(Condition.FAILED if failure else Condition.RUNNING, failure)

    async def _wait_until_healthy(self) -> str:
        began = clock()
        while not (failure := _first(map(Unit.failure, await self._units()))):
            failure = self.resources.check and await check(self.resources.check)
            if not failure or clock() > began + STARTUP_S:
                break
            await trio.sleep(min(MONITOR_S, RETRY_S + (clock() - began) / 4))
        return failure

    async def _stop(self) -> None:
        for unit in reversed(await self._units()):
            if unit.survives_kill and unit["ActiveState"] == "activating" and self._killer is None:
                # systemd skips the stop command after an interrupted start, so wait for the start to end.
                with suppress(OSError), trio.move_on_after(STARTUP_S):
                    await systemctl("start", "--job-mode=fail", unit.name)
            # The state afterwards decides whether the stop has worked, not the exit status.
            with suppress(OSError):
                # At a host shutdown, the queued stop job of a mount or socket waits for the runner itself to exit.
                shuts_down = unit.has_job and await systemctl("show", "--value", "-pSystemState") == "stopping\n"
                await systemctl("stop", f"--job-mode={'ignore-dependencies' if shuts_down else 'replace'}", unit.name)
                if unit["KillMode"] in ("none", "process"):
                    # Leftover processes could keep an earlier unit, such as a mount, from stopping.
                    await systemctl("kill", "--signal=KILL", unit.name)
        self._remove_addresses()
        give_up_at = inf
        while (remains := self._why_not_stopped(await self._units())) and clock() < give_up_at:
            self.kill()
            assert self._killer is not None
            if self._killer.poll() is not None:
                give_up_at = min(give_up_at, clock() + KILL_WAIT_S)
            await trio.sleep(RETRY_S)
        await self._enter(Condition.BLOCKED if remains else Condition.STOPPED, remains)
