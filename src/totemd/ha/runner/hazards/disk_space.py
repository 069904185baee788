"""Disks of the host that are full or read-only. The daemon judges its own state directory by the same facts."""

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.ha import host_files
from totemd.ha.core.model.conditions import Condition, Effect
from totemd.ha.runner.sources.source import HostSource, Watched
from totemd.host.resources import disk_problem
from totemd.host.shortage.failures import lacking
from totemd.host.state import DEFAULT_STATE_DIR

DISK_SPACE: Final = "disk-space"

STATE_DIRECTORIES: Final = Path(DEFAULT_STATE_DIR), Path("/var/lib/totemd-services")
"""The daemon's and the runner's. On most hosts, the services' own files are on the same disk."""
START_FILES: Final = 3
"""Every start writes at least so many files in /run: the deadline, the resources and the environment."""
_REMEDY: Final = "free some space there, or repair the disk"


class DiskSpace(HostSource):
    """Bars a start only if that is certain to fail. A service may well start on a full disk."""

    topic = "space"
    awaited_s = 10.0
    if_unknown = Effect.LAST_RESORT

    async def examine(self, services: Sequence[Watched]) -> Mapping[str, tuple[Condition, ...]]:
        conditions = await self.in_thread(lambda: tuple(_conditions()))
        return {service.name: conditions for service in services}


def _conditions() -> Iterator[Condition]:
    devices = set()
    for directory in (host_files.RUN, *STATE_DIRECTORIES):
        try:
            device = directory.stat().st_dev
        except FileNotFoundError:
            continue
        problem = None if device in devices else disk_problem(directory)
        devices.add(device)
        if problem is None:
            continue
        if directory == host_files.RUN and not _can_write_start_files():
            yield Condition(DISK_SPACE, str(directory), problem, Effect.BARS, _REMEDY)
        else:
            yield Condition(DISK_SPACE, str(directory), problem, Effect.LAST_RESORT, _REMEDY, is_certain=False)


def _can_write_start_files() -> bool:
    """Try it, because root may have space that statvfs does not count."""
    files = [host_files.RUN / f".trial-{number}" for number in range(START_FILES)]
    try:
        for file in files:
            file.write_bytes(b"\0")
    except OSError as error:
        if lacking(error):
            raise
        return False
    finally:
        for file in files:
            with suppress(OSError):
                os.unlink(file)
    return True


SOURCE: Final = DiskSpace
