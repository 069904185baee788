"""Follows the mount of the shared files, whose absence looks like missing files to a service."""

import os
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Final

import trio

from totemd.errors import printable
from totemd.files import MOUNT_UNIT, MOUNTPOINT
from totemd.files.mount.mountpoint import is_mounted
from totemd.ha.core.local.mount_wait import Absence, MountWait
from totemd.ha.core.model.conditions import Condition, Effect
from totemd.ha.core.model.observation import CLEAR, Observation
from totemd.ha.mounts.table import mount_point
from totemd.ha.runner.audits.references import find_reference
from totemd.ha.runner.pacing import with_poll
from totemd.ha.runner.scope import Role
from totemd.ha.runner.systemd import Systemd
from totemd.ha.runner.unit_group import UnitGroup
from totemd.ha.runner.units import Unit
from totemd.host.clock import clock
from totemd.host.shortage.threads import in_thread

LOOK_S: Final = 5.0
"""How often to look although the mount's unit has not changed, as after `umount -l`."""
SEARCH_S: Final = 30.0
"""How often a service's configuration is searched while the mount is away."""
SEARCH_LIMIT_S: Final = 2.0
NOT_MOUNTED: Final = f"{MOUNTPOINT} is not mounted"


class SharedMount:
    """The mount on this host. It is never away if its unit is disabled, or the host has no FUSE."""

    def __init__(self, systemd: Systemd, changed: Callable[[], object]) -> None:
        """`changed()` is called when the mount goes or returns, and from time to time in between."""
        self._systemd = systemd
        self._changed = changed
        self._due = trio.Event()
        self._unit = systemd.watch(MOUNT_UNIT, self._unit_changed)
        self._is_enabled = False
        self.absence = Absence()
        self.searches = trio.CapacityLimiter(2)

    def _unit_changed(self) -> None:
        self.look()
        self._due.set()

    def look(self) -> None:
        """Bring `absence` up to date."""
        is_expected = (self._is_enabled or self._unit.has_job) and os.path.exists("/dev/fuse")
        was_away = self.absence.is_away
        with suppress(OSError, MemoryError):
            is_away = is_expected and (self._unit.active == "deactivating" or not is_mounted())
            self.absence.update(clock(), is_away=is_away)
        if self.absence.is_away != was_away:
            self._due.set()
            self._changed()

    async def run(self) -> None:
        """Follow the mount until cancelled."""
        self._due.set()
        while True:
            if self._due.is_set():
                await self._ask_systemd()
            self.look()
            left_s = self.absence.overdue_at - clock()
            if self.absence.is_away:
                self._changed()
            with trio.move_on_at(trio.current_time() + left_s if 0 < left_s < LOOK_S else with_poll(LOOK_S)):
                await self._due.wait()

    async def _ask_systemd(self) -> None:
        self._due = trio.Event()
        try:
            await self._systemd.refresh([MOUNT_UNIT])
            self._is_enabled = (await self._systemd.get(MOUNT_UNIT, "Unit", "UnitFileState")).startswith("enabled")
        except OSError, MemoryError:
            await trio.sleep(LOOK_S)
            self._due.set()


class MountNeed:
    """Whether one service needs the mount, and what follows from that."""

    def __init__(self, mount: SharedMount, group: UnitGroup) -> None:
        self._mount = mount
        self._group = group
        self._wait = MountWait(mount.absence)
        self._reference = ""
        self._searched_at = -inf

    @property
    def is_lacking(self) -> bool:
        """Whether the mount is away, and the service has a program that could miss it."""
        return self._mount.absence.is_away and bool(self._programs())

    def _programs(self, role: Role = Role.ON_DEMAND) -> list[Unit]:
        members = self._group.scope.members.values()
        return [member.unit for member in members if member.unit.kind == "service" and member.role >= role]

    def update(self, *, is_active: bool) -> None:
        """See `MountWait.update`."""
        self._wait.update(self._group.starts, is_active=is_active)

    async def examine(self, check_command: str, *, is_active: bool) -> None:
        """Look at the mount, and if it has been away, at the service's configuration."""
        self._mount.look()
        self.update(is_active=is_active)
        if not (self.is_lacking or self._wait.has_started_without):
            self._searched_at = -inf
            return
        if clock() < self._searched_at + SEARCH_S and not self._wait.has_started_without:
            return
        # A side job's need must not keep the workers from running.
        units = self._programs(Role.NEEDED) or self._programs()
        mounts = [mount_point(name) for name in self._group.scope.members if name.endswith(".mount")]
        with trio.move_on_after(SEARCH_LIMIT_S), suppress(OSError, MemoryError):
            self._reference = await in_thread(
                find_reference, units, check_command, mounts, abandon_on_cancel=True, limiter=self._mount.searches
            )
        self._searched_at = clock()
        self._wait.take_search(is_user=bool(self._reference))

    def _obstacle(self) -> str:
        if not self._reference:
            return NOT_MOUNTED
        return f"{NOT_MOUNTED}, and {printable(self._reference)} refers to it"

    def observe(self) -> Observation:
        if not self._wait.is_obstacle(clock()):
            return CLEAR
        remedy = f"run: systemctl restart {MOUNT_UNIT.removesuffix('.service')}"
        return Observation(conditions=(Condition("not-mounted", "", self._obstacle(), Effect.BARS, remedy),))

    def try_start(self) -> str:
        """Return what a start must wait for, or "" if it begins now."""
        group = self._group
        is_adoption = all(group.states[name].is_up for name in group.scope.start_order)
        if is_adoption or not self._wait.holds_start(clock()):
            self._wait.begin_start(clock())
            return ""
        return self._obstacle()

    def interruption(self, *, is_up: bool) -> str:
        """Return why the service must stop although it has not failed, or ""."""
        if not self._wait.interrupts(clock(), has_running_workers=is_up and bool(self._programs(Role.NEEDED))):
            return ""
        return self._obstacle() if self.is_lacking else f"the service has started while {MOUNTPOINT} was not mounted"

    def excuse_failure(self, *, was_running: bool) -> bool:
        """See `MountWait.excuse_failure`."""
        return bool(self._programs()) and self._wait.excuse_failure(clock(), was_running=was_running)

    def explain(self, detail: str) -> str:
        """Add the mount's absence to the reason why the service does not run."""
        if self.is_lacking and NOT_MOUNTED not in detail:
            return f"{NOT_MOUNTED}, and {detail}"
        return detail
