"""What the node is told of the machine: when it was started, what it is short of, whether its disk has room."""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

ROOM_BYTES: Final = 256 * 1024
"""With less than this the daemon's files do not fit on a disk any more."""

LINES_SIZE: Final = 512
"""Of a file in which the kernel counts."""

_BOOT: Final = Path("/proc/sys/kernel/random/boot_id")
_PRESSURE: Final = Path("/proc/pressure")
_SCHEDULED: Final = Path("/proc/self/schedstat")
_GROUP: Final = Path("/proc/self/cgroup")
_GROUPS: Final = Path("/sys/fs/cgroup")


def boot_word() -> str:
    """A word that is new whenever the machine has started; empty if the kernel has none."""
    try:
        return _BOOT.read_text().strip()
    except OSError:
        return ""


class Pressure:
    """For how long this process had to wait for a processor, and its service, or else the machine, for memory or disks.
    Kernels that do not count it tell nothing."""

    def __init__(self) -> None:
        group = _own_group()
        self._processor = _opened(_SCHEDULED)
        self._others = {name: _opened(group / f"{name}.pressure", _PRESSURE / name) for name in ("memory", "io")}
        waits = self._processor_waits()
        self._turns = waits or (0, 0)
        self._before = self._waited_s(waits)

    def close(self) -> None:
        """Look no more."""
        for descriptor in (self._processor, *self._others.values()):
            if descriptor is not None:
                os.close(descriptor)

    def look(self) -> float:
        """Begin anew: what is to be judged later should have begun not long after a look. Gives for how long, since the
        last one, the daemon had to wait for a processor whenever it had something to do."""
        waits = self._processor_waits()
        self._before = self._waited_s(waits)
        (waited_before_ns, turns_before), self._turns = self._turns, waits or (0, 0)
        waited_ns, turns = self._turns
        return (waited_ns - waited_before_ns) / (turns - turns_before) / 1e9 if turns > turns_before else 0.0

    def processor_waited_s(self) -> float:
        """Since the daemon's start."""
        waits = self._processor_waits()
        return 0.0 if waits is None else waits[0] / 1e9

    def during(self, length_s: float) -> dict[str, float]:
        """Per cent of a time of that length, which ends now."""
        before, self._before = self._before, self._waited_s(self._processor_waits())
        waited = {name: waited_s - before.get(name, waited_s) for name, waited_s in self._before.items()}
        return {name: round(min(100.0, 100 * waited_s / length_s), 1) for name, waited_s in waited.items()}

    def _waited_s(self, waits: tuple[int, int] | None) -> dict[str, float]:
        """Since the machine was started; `waits` are those for the processor."""
        found = {}
        if waits is not None:
            # Who is stopped or frozen does not wait, however busy the machine is.
            found["cpu"] = waits[0] / 1e9
        for name, descriptor in self._others.items():
            with suppress(OSError, ValueError, IndexError):
                # some avg10=1.23 avg60=4.56 avg300=7.89 total=1234567
                found[name] = int(_read(descriptor).split()[4].partition(b"=")[2]) / 1e6
        return found

    def _processor_waits(self) -> tuple[int, int] | None:
        """How long the thread that drives the node has waited for a processor (ns), and how often it got one."""
        with suppress(OSError, ValueError):
            _, waited_ns, turns = _read(self._processor).split()
            return int(waited_ns), int(turns)
        return None


def _opened(*files: Path) -> int | None:
    """The first of them that can be read. It stays open, for it is read every few seconds."""
    for file in files:
        with suppress(OSError):
            descriptor = os.open(file, os.O_RDONLY | os.O_CLOEXEC)
            try:
                os.pread(descriptor, 1, 0)
            except OSError:
                os.close(descriptor)
            else:
                return descriptor
    return None


def _read(descriptor: int | None) -> bytes:
    return b"" if descriptor is None else os.pread(descriptor, LINES_SIZE, 0)


def _own_group() -> Path:
    """Our service's control group: the service sees nothing of /proc/pressure."""
    with suppress(OSError):
        return _GROUPS / _GROUP.read_text().partition("0::/")[2].strip()
    return _GROUPS


def disk_problem(directory: Path) -> str | None:
    """Why nothing can be stored there, as far as that can be told without trying."""
    try:
        found = os.statvfs(directory)
    except OSError as error:
        return f"{directory}: {error.strerror}"
    if found.f_flag & os.ST_RDONLY:
        return f"{directory} is on a read-only file system"
    if found.f_bavail * found.f_frsize < ROOM_BYTES:
        return f"no space is left for {directory}"
    if found.f_files and not found.f_favail:
        return f"no more files fit on the disk of {directory}"
    return None
