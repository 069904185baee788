"""Queries and controls systemd's units, and follows their states through its signals."""

import re
import subprocess
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from typing import Any, Final

import trio
from jeepney import DBusAddress

from totemd.ha.host_files import bound_mounts
from totemd.ha.runner.bus import MANAGER, Body, Bus, body_of
from totemd.ha.runner.properties import changed_properties
from totemd.ha.runner.units import PROBE, Unit, template_of
from totemd.host.clock import clock
from totemd.host.shortage.threads import in_thread

LOG_LINES: Final = 10
LOG_TIMEOUT_S: Final = 1.0

_PROPERTIES: Final = "org.freedesktop.DBus.Properties"
_UNIT: Final = b"org.freedesktop.systemd1.Unit\0"


class UnitState:
    """A unit's current state, and how it got there."""

    def __init__(self, changed: Callable[[], object] = lambda: None) -> None:
        self.changed = changed
        self.active = self.sub = "unknown"
        self.has_job = False
        self.starts = 0
        self.uptime_s = 0.0
        """How long the unit was up before it last went down."""
        self._up_since = 0.0
        self.forget()

    def forget(self) -> None:
        """Forget what happened before the service's current start."""
        self.ran = self.is_up
        self.had_process = self.sub == "running"
        self.job_failure = ""
        self.requested = False
        """Whether a job took the unit down, rather than the end of its process."""

    @property
    def is_up(self) -> bool:
        return self.active in ("active", "reloading", "refreshing")

    @property
    def is_down(self) -> bool:
        return self.active in ("inactive", "failed")

    def update(self, active: str, sub: str, has_job: bool) -> None:
        """Take a state that systemd has reported."""
        if (active, sub, has_job) == (self.active, self.sub, self.has_job):
            return
        was_up = self.is_up
        self.active, self.sub, self.has_job = active, sub, has_job
        if self.is_up and not was_up:
            self.forget()
            self.starts, self._up_since = self.starts + 1, clock()
        elif was_up and not self.is_up:
            self.uptime_s = clock() - self._up_since
        self.changed()

    def finish_job(self, result: str) -> None:
        """Note the end of a job. systemd reports the state that it led to first."""
        self.has_job = False
        if result != "canceled" and not self.is_up:
            self.requested = result == "done"
            self.job_failure = "" if result in ("done", "skipped") else result
        self.changed()


def _path(name: str) -> str:
    escaped = re.sub(r"^\d|[^A-Za-z0-9]", lambda match: f"_{ord(match[0]):02x}", name)
    return f"{MANAGER.object_path}/unit/{escaped}"


def _properties_of(name: str) -> DBusAddress:
    return DBusAddress(_path(name) if name else MANAGER.object_path, MANAGER.bus_name, _PROPERTIES)


class Systemd:
    """The host's service manager. Requests raise OSError, in particular `Silent`."""

    def __init__(self, reconfigured: Callable[[], object], job_queued: Callable[[str], object]) -> None:
        """`reconfigured()` says that any unit may have changed, and `job_queued(name)` reports unwatched units."""
        self._reconfigured = reconfigured
        self._job_queued = job_queued
        self._bus = Bus(self._signalled, self._reset)
        self._watched: dict[str, list[UnitState]] = {}
        self._reloading = False
        self._journal = trio.CapacityLimiter(2)

    async def run(self) -> None:
        """Follow systemd until cancelled."""
        await self._bus.run()

    @property
    def silent_s(self) -> float:
        """For how long systemd has counted as unresponsive; 0 while it responds."""
        return 0.0 if self._bus.silent_since is None else clock() - self._bus.silent_since

    # States

    def watch(self, name: str, changed: Callable[[], object]) -> UnitState:
        """Follow a unit's state, which is unknown until the first `refresh`."""
        state = UnitState(changed)
        self._watched.setdefault(_path(name), []).append(state)
        return state

    def unwatch(self, name: str, state: UnitState) -> None:
        """Undo `watch`. No news will reach the state, so it shows nothing that is worth waiting for."""
        state.update("inactive", "unwatched", has_job=False)
        self._watched[_path(name)].remove(state)
        if not self._watched[_path(name)]:
            del self._watched[_path(name)]

    async def refresh(self, names: Iterable[str]) -> dict[str, str]:
        """Bring the watched states of these units up to date, and return each unit's ActiveState."""
        asked = list(names)

        def apply(body: Body) -> None:
            # A row has the unit's real name, which differs if it has become an alias.
            for name, row in zip(asked, body[0], strict=True) if len(body[0]) == len(asked) else ():
                for state in self._watched.get(_path(name), ()):
                    state.update(row[3], row[4], bool(row[7]))

        rows = (await self._bus.call(MANAGER, "ListUnitsByNames", "as", asked, apply=apply))[0] if asked else []
        if len(rows) != len(asked):
            raise OSError(f"systemd rejects one of the unit names {', '.join(asked)}")
        return {name: row[3] for name, row in zip(asked, rows, strict=True)}

    def _signalled(self, member: str, path: str, message: bytes) -> None:
        if member == "Reloading":
            (self._reloading,) = body_of(message)
            if not self._reloading:
                self._reset()
        elif self._reloading:
            # systemd takes all units apart and rebuilds them, so these signals mean nothing.
            pass
        elif member == "PropertiesChanged" and path in self._watched:
            changes = changed_properties(message, _UNIT)
            for state in self._watched[path] if "ActiveState" in changes else ():
                state.update(changes["ActiveState"], changes["SubState"], bool(changes["Job"][0]))
        elif member == "JobRemoved":
            _, _, name, result = body_of(message)
            for state in self._watched.get(_path(name), ()):
                state.finish_job(result)
        elif member == "JobNew" and _path(name := body_of(message)[2]) not in self._watched:
            self._job_queued(name)

    def _reset(self) -> None:
        self._reloading = False
        self._reconfigured()
        for states in self._watched.values():
            for state in states:
                state.changed()

    # Queries

    async def properties(self, name: str) -> dict[str, Any]:
        """Return all properties of a unit."""
        (found,) = await self._bus.call(_properties_of(name), "GetAll", "s", "")
        return dict(found)

    async def get(self, name: str, interface: str, key: str) -> Any:
        """Return one property of a unit, or of the manager if `name` is empty."""
        (variant,) = await self._bus.call(_properties_of(name), "Get", "ss", f"{MANAGER.bus_name}.{interface}", key)
        return variant[1]

    async def describe(self, name: str, guards: Mapping[str, str] | None = None) -> Unit:
        """Return the configuration of a unit or template, without the bindings that only its guard adds."""
        found = await self.properties(name.replace("@.", f"@{PROBE}.") if name == template_of(name) else name)
        texts, own = guards or {}, found["Id"]

        def is_added(unit: str, mount: str) -> bool:
            return mount in bound_mounts(texts.get(unit) or texts.get(template_of(unit), ""))

        for key, reverse in (("PartOf", "ConsistsOf"), ("StopPropagatedFrom", "PropagatesStopTo")):
            found[key] = [mount for mount in found.get(key, ()) if not is_added(own, mount)]
            found[reverse] = [unit for unit in found.get(reverse, ()) if not is_added(unit, own)]
        return Unit(found)

    async def instances(self, template: str) -> list[str]:
        """Return the instances of a template that are not down."""
        states, pattern = ["active", "activating", "deactivating", "reloading"], template.replace("@.", "@*.")
        (rows,) = await self._bus.call(MANAGER, "ListUnitsByPatterns", "asas", states, [pattern])
        return [row[0] for row in rows]

    async def is_shutting_down(self) -> bool:
        """Return whether the host is shutting down."""
        return bool(await self.get("", "Manager", "SystemState") == "stopping")

    async def log(self, names: Collection[str]) -> list[str]:
        """Return the last lines that these units have logged, or none if that takes too long."""
        words = ["journalctl", "--boot", "--quiet", "--no-hostname", f"--lines={LOG_LINES}"]
        words += (f"--unit={name}" for name in names)
        with trio.move_on_after(LOG_TIMEOUT_S), suppress(OSError, MemoryError, subprocess.TimeoutExpired):
            done = await in_thread(
                lambda: subprocess.run(words, stdout=subprocess.PIPE, timeout=LOG_TIMEOUT_S, check=False),
                abandon_on_cancel=True,
                limiter=self._journal,
            )
            return done.stdout.decode(errors="replace").splitlines()[-LOG_LINES:]
        return []

    # Requests

    async def start(self, name: str, mode: str = "replace") -> None:
        """Queue a start job."""
        await self._bus.call(MANAGER, "StartUnit", "ss", name, mode)

    def start_soon(self, name: str) -> None:
        """Like `start`, without waiting for systemd's answer."""
        self._bus.send(MANAGER, "StartUnit", "ss", name, "replace")

    def stop(self, name: str, mode: str = "replace") -> None:
        """Queue a stop job, even while systemd is silent. Only the state afterwards tells whether it has worked."""
        self._bus.send(MANAGER, "StopUnit", "ss", name, mode)

    async def signal(self, name: str, number: int) -> None:
        """Send a signal to a unit's main process."""
        await self._bus.call(MANAGER, "KillUnit", "ssi", name, "main", int(number))

    async def power_off(self) -> None:
        """Begin what `systemctl poweroff` does."""
        await self._bus.call(MANAGER, "StartUnit", "ss", "poweroff.target", "replace-irreversibly")

    def reset_failed(self, name: str) -> None:
        """Make a failed unit inactive."""
        self._bus.send(MANAGER, "ResetFailedUnit", "s", name)

    async def reload(self) -> None:
        """Make systemd read all unit files again."""
        await self._bus.call(MANAGER, "Reload")
