"""Finds a disk that a unit uses without saying so, because its program or an administrator has mounted it (OWN-14).

The kernel does not record who has mounted a file system, and the time proves nothing. So a mount counts only if the
unit uses it. It is the host's own if the boot mounts it, unless another node would mount it for the service.
A container uses all its writable volumes, so its main process tells enough.
"""

import os
import re
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from itertools import islice
from typing import Final

from totemd.ha.core.model.observation import CLEAR, Observation
from totemd.ha.core.model.reports import ManagedUnit
from totemd.ha.core.placing.risks import reasons_of
from totemd.ha.mounts import table
from totemd.ha.mounts.stack import namespaces
from totemd.ha.runner import cgroups
from totemd.ha.runner.scope import Scope
from totemd.ha.runner.sources.source import ServiceSource, Watched
from totemd.ha.runner.supervisors.engines import Guest
from totemd.ha.runner.systemd import Systemd
from totemd.ha.runner.units import Unit, is_unshared
from totemd.ha.runner.watches.block_devices import DESCRIPTORS_MAX, PROCESSES_MAX
from totemd.host.shortage.failures import unless_shortage
from totemd.record import replace

PAUSE_MIN_S: Final = 1.0
PAUSE_MAX_S: Final = 15.0

_PATH: Final = re.compile(r"""(?<![\w.:/-])/[^\s"';&|<>()]+""")


def with_mount(unit: ManagedUnit, path: str) -> ManagedUnit:
    """Mark a unit as having the disk at this mount point, if there is one."""
    return replace(unit, disk=True, used_mount=path) if path else unit


def _programs(scope: Scope) -> list[Unit]:
    """Return the units that are not yet known to have a disk, by their commands or by their kind."""
    services = (member.unit for member in scope.members.values() if member.unit.kind == "service")
    return [unit for unit in services if not reasons_of(ManagedUnit(unit.name, disk=unit.shares_storage))]


class UsedDisks(ServiceSource):
    topic = "disks"

    def __init__(
        self, changed: Callable[[], object] = lambda: None, guests: Callable[[], Mapping[Guest, str]] = dict
    ) -> None:
        """`changed()` is called when `found` has changed. `guests()` has the named payloads, each with its unit."""
        self._changed = changed
        self._guests = guests
        self._state: object = None
        self._state_since = 0.0
        self.found: dict[str, str] = {}
        """By unit, the mount point of such a disk."""

    def concerns(self, service: Watched) -> bool:
        return bool(self.found or (service.is_active and _programs(service.scope)))

    def pause_s(self) -> float:
        # Most programs mount at their start, and a node may have hundreds of services.
        return min(max(time.monotonic() - self._state_since, PAUSE_MIN_S), PAUSE_MAX_S)

    async def examine(self, service: Watched) -> Observation:
        if service.state is not self._state:
            self._state = service.state
            self._state_since = time.monotonic()
        elsewhere = {unit.name for report in service.reports() for unit in report.units if unit.disk}
        shared = service.definition.resources.shared
        found = await self.search(service.systemd, service.scope, shared, elsewhere) if service.is_active else {}
        if found != self.found:
            self.found = found
            self._changed()
        return CLEAR

    async def search(
        self, systemd: Systemd, scope: Scope, shared: Collection[str], elsewhere: Collection[str] = ()
    ) -> dict[str, str]:
        """Look now. `elsewhere` has the units that any node counts as the service's disks. Raises OSError."""
        found = {}
        guests = self._guests()
        for unit, path in await self.in_thread(lambda: list(_used_mounts(_programs(scope), guests))):
            mount = table.mount_unit(path)
            if mount in scope.members or mount in shared:
                continue
            if mount in elsewhere or not await _is_of_host(systemd, mount):
                found[unit] = path
        return found


async def _is_of_host(systemd: Systemd, mount: str) -> bool:
    """Return whether the last boot has made a mount, or the next one will."""
    mounted_us = await systemd.get(mount, "Unit", "ActiveEnterTimestampMonotonic")
    is_active = await systemd.get(mount, "Unit", "ActiveState") == "active"
    if is_active and mounted_us <= await systemd.get("basic.target", "Unit", "ActiveEnterTimestampMonotonic"):
        return True
    unit = await systemd.describe(mount)
    return bool(unit.triggered_by) or any(name.endswith(".target") for name in unit.pulled_by)


def _used_mounts(units: Iterable[Unit], guests: Mapping[Guest, str]) -> Iterator[tuple[str, str]]:
    """Yield the units' names with the first mount point of each writable disk that they use, except the root."""
    host = table.read()
    for unit in units:
        named = [table.mount_point(name) for name in unit.after if name.endswith(".mount")]
        named += (path for words in unit.starts for word in words for path in _PATH.findall(word))
        pids = sorted(cgroups.processes(unit.name))[:PROCESSES_MAX]
        pids += (guest.pid for guest, name in guests.items() if name == unit.name and guest.pid)
        views = {pid: mounts for group, mounts in namespaces(pids) for pid in group}
        used = _holding(named, host)
        for pid in pids:
            used |= _holding(_open_paths(pid), views.get(pid, host))
        for view in views.values():
            used |= _volumes(view, host)
        for mount in used:
            # A bind mount is judged by its source.
            first = next((one for one in host if one.device == mount.device), mount)
            is_writable = "rw" in first.options.split(",") and not is_unshared(first.kind)
            # ZFS mounts each new dataset of the host's own pools, without a unit that says so.
            if first.path != "/" and is_writable and first.disk and first.kind != "zfs":
                yield unit.name, first.path


def _volumes(view: list[table.Mount], host: list[table.Mount]) -> set[table.Mount]:
    """Return the writable mounts of a container. A namespace that has the host's root has merely inherited its own."""
    roots = {(mount.device, mount.root) for mount in view if mount.path == "/"}
    if all((root.device, root.root) in roots for root in _holding(["/"], host)):
        return set()
    return {mount for mount in view if "rw" in mount.options.split(",")}


def _holding(paths: Iterable[str], mounts: list[table.Mount]) -> set[table.Mount]:
    """Return the mounts that hold these paths. Unlike stat, this asks no file system."""
    by_path = {mount.path: mount for mount in mounts}
    holding = set()
    for path in paths:
        while path not in by_path and path != os.path.dirname(path):
            path = os.path.dirname(path)
        if path in by_path:
            holding.add(by_path[path])
    return holding


def _open_paths(pid: int) -> Iterator[str]:
    with unless_shortage(), os.scandir(f"/proc/{pid}/fd") as entries:
        for link in (f"/proc/{pid}/cwd", *(entry.path for entry in islice(entries, DESCRIPTORS_MAX))):
            with unless_shortage():
                yield os.readlink(link)
