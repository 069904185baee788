"""The host's use of CPU, memory and disks, from sources that the daemon's systemd sandbox leaves readable."""

import os
import time
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

_MEMINFO: Final = Path("/proc/meminfo"), Path("/dev/meminfo")
"""totemd.service hides the first, and binds it to the second."""


class CpuUsage:
    """The share of the host's CPU time that was in use since the last but one call of `sample`."""

    def __init__(self, idle_s: Callable[[], float]) -> None:
        self._idle_s = idle_s
        self._samples: deque[tuple[float, float]] = deque(maxlen=2)
        self.sample()

    def sample(self) -> None:
        self._samples.append((time.monotonic(), self._idle_s()))

    def percent(self) -> float:
        began, idle_s = self._samples[0]
        idle = (self._idle_s() - idle_s) / ((time.monotonic() - began) * (os.cpu_count() or 1))
        return round(100 * min(1.0, max(0.0, 1 - idle)), 1)


def memory() -> tuple[int, int | None]:
    """Return the total and the available bytes. The latter is None if it cannot be read."""
    for file in _MEMINFO:
        with suppress(OSError, ValueError, KeyError):
            found = {name: int(value) for name, value, *_ in map(str.split, file.read_text().splitlines())}
            return 1024 * found["MemTotal:"], 1024 * found["MemAvailable:"]
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"), None


def disks(paths: Iterable[Path]) -> list[dict[str, object]]:
    """Return the usage of the file systems that hold `paths`. Each is named by the first of its paths."""
    found: dict[int, dict[str, object]] = {}
    for path in paths:
        with suppress(OSError):
            space = os.statvfs(path)
            # Some file systems, such as ramfs, report no size, and btrfs no inodes.
            if space.f_blocks:
                usage = {
                    "path": str(path),
                    "total_bytes": space.f_blocks * space.f_frsize,
                    "free_bytes": space.f_bavail * space.f_frsize,
                    "free_inodes": space.f_favail if space.f_files else None,
                }
                found.setdefault(path.stat().st_dev, usage)
    return list(found.values())
