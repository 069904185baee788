"""Queries and controls systemd units through systemctl."""

import os
import re
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, Generic, TypeVar

import trio

T = TypeVar("T")

BATCH_S: Final = 0.002
"""How long a request waits for others that can share its systemctl process."""
CONNECT_ATTEMPTS: Final = 25
RECONNECT_S: Final = 0.2

_DISCONNECTED: Final = re.compile(rb"Failed to connect|onnection (reset|terminated|refused)|not connected|disconnected")
"""Matches the connection errors that systemctl prints while systemd re-executes itself, as during an upgrade."""
_PROPERTIES: Final = (
    "Id,LoadState,ActiveState,Job,Result,Type,RemainAfterExit,KillMode,ControlGroup,UnitFileState,DropInPaths,"
    "Triggers,CanStart,CanStop,ActiveEnterTimestampMonotonic,InactiveExitTimestampMonotonic"
)
_CGROUP_ROOTS: Final = ("/sys/fs/cgroup", "/sys/fs/cgroup/systemd")


class Unit:
    """A snapshot of a systemd unit's properties."""

    def __init__(self, name: str, shown: str) -> None:
        """Parse `shown`, the output of `systemctl show` for the unit `name`."""
        self.name = name
        self._properties = dict(line.partition("=")[::2] for line in shown.splitlines())
        self.has_job = self["Job"] not in ("", "0")
        self.survives_kill = self["RemainAfterExit"] == "yes" or name.endswith(".mount")
        """Whether the unit may leave something active, such as a mount, if it is killed instead of stopped."""

    def __getitem__(self, key: str) -> str:
        return self._properties.get(key, "")

    def problem(self) -> str:
        """Return why this systemd unit cannot be started, such as being masked, or "" if it can."""
        if self["LoadState"] != "loaded":
            causes = {"not-found": "is not installed", "masked": "is masked"}
            return f"{self.name} {causes.get(self['LoadState'], 'has an invalid unit file')}"
        if "no" in (self["CanStart"], self["CanStop"]):
            return f"{self.name} refuses manual starts or stops: check its RefuseManualStart= and RefuseManualStop="
        return ""

    def warning(self, listed: Sequence[str], *, has_watchdog: bool) -> str:
        """Return a warning if this systemd unit has a setting that is unsuitable for failover, or else "".

        `listed` names all units of the highly available service. `has_watchdog` says whether that service uses a
        watchdog.
        """
        if self["Type"] == "oneshot" and self["RemainAfterExit"] == "no":
            return (
                f"{self.name} has Type=oneshot, so it counts as failed when its command ends: set RemainAfterExit=yes"
            )
        if self["KillMode"] in ("none", "process"):
            return (
                f"{self.name} has KillMode={self['KillMode']}, "
                "but totemd-services will still kill any processes that remain after the unit stops"
            )
        if unlisted := [name for name in self["Triggers"].split() if name not in listed]:
            return (
                f"{self.name} activates {unlisted[0]}, which the cluster will not stop "
                "because it is not listed among the units of the highly available service"
            )
        if self.survives_kill and not has_watchdog:
            return (
                f"{self.name} is a mount or has RemainAfterExit=yes, so killing its processes may not stop it. "
                "It could be active on two nodes during a failover. To prevent that, "
                "use `totemctl service add --watchdog`"
            )
        if self["UnitFileState"] == "enabled":
            return f"{self.name} is enabled at boot, but the cluster now starts it: run systemctl disable {self.name}"
        return ""

    def failure(self) -> str:
        """Return why the unit is not running, or "" if it is, or if a job such as a restart is in progress."""
        if self.has_job or self["ActiveState"] in ("active", "reloading", "refreshing"):
            return ""
        cause = "is not active" if self["Result"] in ("", "success") else f"failed ({self['Result']})"
        return f"{self.name} {cause}"

    def remains(self) -> str:
        """Return why the unit does not count as stopped, or "" if it does."""
        # A pending job does not matter: the drop-in makes systemd skip a start.
        if self["ActiveState"] not in ("inactive", "failed"):
            return f"{self.name} is still {self['ActiveState']}"
        if self["ControlGroup"] and _has_processes(self["ControlGroup"]):
            return f"{self.name} has left processes behind"
        started = int(self["ActiveEnterTimestampMonotonic"] or 0) >= int(self["InactiveExitTimestampMonotonic"] or 0)
        if (self["RemainAfterExit"], self["ActiveState"]) == ("yes", "failed") and started:
            return (
                f"{self.name} did not stop cleanly; stop by hand whatever the unit started, "
                f"then run: systemctl reset-failed {self.name}"
            )
        return ""


def _has_processes(cgroup: str) -> bool:
    for root in _CGROUP_ROOTS:
        for file in Path(root + cgroup).rglob("cgroup.procs"):
            with suppress(FileNotFoundError):
                if file.read_bytes():
                    return True
    return False


async def systemctl(*words: str) -> str:
    """Run systemctl and return its output. On failure, raise OSError with systemctl's error message."""
    environment = {name: value for name, value in os.environ.items() if name != "NOTIFY_SOCKET"} | {"LC_ALL": "C"}
    for _ in range(CONNECT_ATTEMPTS):
        done = await trio.run_process(
            ["systemctl", *words], capture_stdout=True, capture_stderr=True, check=False, env=environment
        )
        if not (done.returncode and _DISCONNECTED.search(done.stderr)):
            break
        await trio.sleep(RECONNECT_S)
    if done.returncode:
        lines = done.stderr.decode(errors="replace").splitlines()
        lines = [line for line in lines if not line.startswith("Warning:")]
        raise OSError(lines[0] if lines else f"systemctl {words[0]} exited with status {done.returncode}")
    return done.stdout.decode(errors="replace")


class Batched(Generic[T]):
    """Combines concurrent requests for the same systemd operation into one batch.

    A request never joins a batch that has already started, so its result is never stale.
    """

    def __init__(self, nursery: trio.Nursery, operation: Callable[[list[str]], Awaitable[T]]) -> None:
        self._nursery = nursery
        self._operation = operation
        self._running = trio.Lock()
        self._waiting: list[tuple[Iterable[str], trio.MemorySendChannel[T | OSError]]] = []

    async def __call__(self, units: Iterable[str] = ()) -> T:
        """Add `units` to the next batched systemd operation, and return the whole batch's result. Raises OSError."""
        if not self._waiting:
            self._nursery.start_soon(self._run)
        sender, receiver = trio.open_memory_channel[T | OSError](1)
        self._waiting.append((units, sender))
        result = await receiver.receive()
        if isinstance(result, OSError):
            raise result
        return result

    async def _run(self) -> None:
        await trio.sleep(BATCH_S)
        async with self._running:
            waiting, self._waiting = self._waiting, []
            result = await self._attempt(unit for units, _ in waiting for unit in units)
            # One caller's bad unit must not fail the others.
            separately = isinstance(result, OSError) and len(waiting) > 1
            for units, sender in waiting:
                sender.send_nowait(await self._attempt(units) if separately else result)

    async def _attempt(self, units: Iterable[str]) -> T | OSError:
        try:
            return await self._operation(list(units))
        except OSError as error:
            return error


class Systemd:
    """Batches the systemd requests of all services, so that concurrent requests share one systemctl process."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.show = Batched(nursery, _show)
        self.reload = Batched(nursery, lambda _: systemctl("daemon-reload"))


async def _show(names: list[str]) -> Mapping[str, Unit]:
    parts = (await systemctl("show", f"--property={_PROPERTIES}", *names)).split("\n\n") if names else []
    if len(parts) != len(names):
        raise OSError(f"systemctl show returned {len(parts)} units, expected {len(names)}")
    return {name: Unit(name, part) for name, part in zip(names, parts, strict=True)}
