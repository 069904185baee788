"""A service's own file systems that run out of space or inodes. They would move along, so this only warns."""

from enum import IntEnum
from threading import Event
from typing import Final

from totemd.errors import OperatorError
from totemd.ha import programs
from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.warning_kinds import LOW_SPACE
from totemd.ha.mounts import table
from totemd.ha.runner.sources.source import ServiceSource, Watched
from totemd.ha.runner.units import Unit
from totemd.ha.runner.watches import block_devices
from totemd.ownership.states import State

LOW_FRACTION: Final = 0.1
LOW_MAX: Final = {"space": 10 << 30, "inodes": 100_000}
"""A large file system has enough as long as this much is free."""
EXHAUSTED_FRACTION: Final = 0.01
"""Of the limit for LOW."""
RELIEF: Final = 1.25
"""A level ends only when this multiple of its limit is free."""

_REMEDY: Final = "delete files there, or grow the file system"
_ANSWER_S: Final = 600.0
_STAT: Final = ("stat", "--file-system", "--format=%S %b %f %a %c %d", "--")


class Level(IntEnum):
    ENOUGH = 0
    LOW = 1
    EXHAUSTED = 2


def level_of(resource: str, free: int, total: int, before: Level) -> Level:
    """Judge the bytes or the inodes of a file system. One without a fixed number, such as btrfs, has a total of 0."""
    low = min(total * LOW_FRACTION, LOW_MAX[resource])
    for level, limit in ((Level.EXHAUSTED, low * EXHAUSTED_FRACTION), (Level.LOW, low)):
        if free < limit * (RELIEF if before >= level else 1):
            return level
    return Level.ENOUGH


def _measure(path: str, stop: Event) -> dict[str, tuple[int, int]]:
    """Return what is free and the total, without the blocks that are reserved for root."""
    # A thread that waits for a dead server would keep the mount busy. A process can be ended.
    done = programs.run([*_STAT, path], _ANSWER_S, stop=stop)
    if done.status:
        raise OperatorError(f"{path} does not tell its free space")
    block_bytes, blocks, unused, available, inodes, free_inodes = map(int, done.output.split())
    if free_inodes < 0:
        # CephFS says so that it has no limit.
        inodes = free_inodes = 0
    usable = blocks - unused + available
    return {"space": (available * block_bytes, usable * block_bytes), "inodes": (free_inodes, inodes)}


def _measure_all(units: list[Unit], used_mounts: tuple[str, ...], stop: Event) -> dict[str, dict[str, tuple[int, int]]]:
    paths = block_devices.mount_points([unit.name for unit in units])
    paths.update(path for unit in units for path in unit.mounted_paths)
    paths.update(used_mounts)
    on_top = {mount.path: mount for mount in table.read() if mount.path in paths}
    writable = sorted(path for path, mount in on_top.items() if "rw" in mount.options.split(","))
    return {path: _measure(path, stop) for path in writable if not stop.is_set()}


class OwnSpace(ServiceSource):
    topic = "mounts"

    def __init__(self) -> None:
        self._levels: dict[tuple[str, str], Level] = {}
        """By path and resource."""

    def concerns(self, service: Watched) -> bool:
        is_up = service.state in (State.RUNNING, State.PAUSED)
        units = (member.unit for member in service.scope.members.values())
        may_mount = any(unit.mounted_paths or block_devices.may_mount(unit.name) for unit in units)
        return is_up and (may_mount or bool(service.exposed.exposure.used_mounts))

    def pause_s(self) -> float:
        # Each look costs a process for each mount, and a node may have hundreds.
        return 10.0 if any(self._levels.values()) else 30.0

    async def examine(self, service: Watched) -> list[Condition]:
        units = [member.unit for member in service.scope.members.values()]
        stop = Event()
        try:
            measured = await self.in_thread(_measure_all, units, service.exposed.exposure.used_mounts, stop)
        finally:
            # The scheduler cancels this as the service begins to stop.
            stop.set()
        levels = {}
        conditions = []
        for path, amounts in measured.items():
            for resource, (free, total) in amounts.items():
                before = self._levels.get((path, resource), Level.ENOUGH)
                levels[path, resource] = level_of(resource, free, total, before)
            level = max(levels[path, resource] for resource in LOW_MAX)
            lacking = " and ".join(resource for resource in LOW_MAX if levels[path, resource] is level)
            if level is not Level.ENOUGH:
                evidence = f"{path} is {'nearly ' if level is Level.LOW else ''}out of {lacking}"
                harms = level is Level.EXHAUSTED
                conditions.append(Condition(LOW_SPACE, path, evidence, remedy=_REMEDY, harms_clients=harms))
        self._levels = levels
        return conditions


SOURCE: Final = OwnSpace
