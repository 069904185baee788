"""Finds programs that still have files of a former mount of the shared files open. Each access to those fails."""

import os
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final

from totemd.errors import printable
from totemd.files import MOUNTPOINT
from totemd.files.mount.mountpoint import DEAD_MOUNT_ERRORS, FILES
from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.warning_kinds import DEAD_FILES
from totemd.ha.mounts import table
from totemd.ha.mounts.users import cached_device
from totemd.ha.runner import cgroups
from totemd.ha.runner.sources.source import HostSource, Watched
from totemd.host.processes import cgroup_processes
from totemd.host.shortage.failures import unless_shortage

PATH_LENGTH_MAX: Final = 150


def _is_dead(path: str) -> bool:
    """The kernel reuses the numbers of devices, so only the error is proof."""
    try:
        os.statvfs(path)
    except OSError as error:
        return error.errno in DEAD_MOUNT_ERRORS
    return False


def _links_of(pid: int) -> Iterator[str]:
    for number in os.listdir(f"/proc/{pid}/fd"):
        yield f"/proc/{pid}/fd/{number}"
    yield f"/proc/{pid}/cwd"


def dead_path(pid: int, devices: Collection[str]) -> str:
    """Return a path that a process has open or mounted on one of these devices, if that has ended. Raises OSError."""
    own_mounts = [mount for mount in table.read(pid) if mount.device in devices]
    for link in _links_of(pid):
        with unless_shortage():
            if cached_device(link) in devices and _is_dead(link):
                path = os.readlink(link).removesuffix(" (deleted)")
                # A path on a mount that has been detached begins at its root.
                return path if own_mounts else os.path.normpath(MOUNTPOINT + path)
    # A container keeps its bind mount.
    for mount in own_mounts:
        if mount.source == FILES and _is_dead(f"/proc/{pid}/root{mount.path}"):
            return mount.path
    return ""


class DeadFiles(HostSource):
    topic = "descriptors"

    def __init__(self) -> None:
        self._devices: set[str] = set()
        """Those of the mounts that the services may still use. Nothing is searched while all of them are there."""
        self._former: set[str] = set()
        """Those that had gone at the last search."""
        self._culprits: set[str] = set()
        """The units that it has found. No other can open a file on those mounts."""

    def concerns(self, service: Watched) -> bool:
        return service.is_active and bool(service.scope.members)

    async def examine(self, services: Sequence[Watched]) -> dict[str, list[Condition]]:
        owners = {unit: service.name for service in services for unit in service.scope.members}
        return await self.in_thread(self._find, owners)

    def _find(self, owners: Mapping[str, str]) -> dict[str, list[Condition]]:
        current = {mount.device for mount in table.read() if mount.source == FILES}
        self._devices |= current
        former = self._devices - current
        suspects = owners.keys() & self._culprits if former <= self._former else owners.keys()
        paths = {}
        for cgroup, unit in cgroups.find(suspects).items():
            if path := _first_dead_path(cgroup_processes(cgroup), former):
                paths[unit] = printable(path)[:PATH_LENGTH_MAX]
        if not paths:
            self._devices = current
        self._former = self._devices - current
        self._culprits = set(paths)
        found: dict[str, list[Condition]] = {}
        for unit, path in sorted(paths.items()):
            evidence = f"{unit} can no longer use {path}, which it opened before the mount ended"
            found.setdefault(owners[unit], []).append(Condition(DEAD_FILES, unit, evidence))
        return found


def _first_dead_path(pids: Collection[int], devices: Collection[str]) -> str:
    for pid in sorted(pids):
        with unless_shortage():
            if path := dead_path(pid, devices):
                return path
    return ""


SOURCE = DeadFiles
