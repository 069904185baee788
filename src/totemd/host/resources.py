"""Host state for the node: the boot id, resource pressure and free disk space."""

import os
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

FREE_BYTES_MIN: Final = 256 * 1024
"""The free disk space below which the daemon reports that its state directory's disk is full."""

LINES_SIZE: Final = 512
"""The number of bytes read from the kernel's scheduler and pressure statistics files."""

_BOOT: Final = Path("/proc/sys/kernel/random/boot_id")
_PRESSURE: Final = Path("/proc/pressure")
_SCHEDSTAT: Final = Path("/proc/self/schedstat")
_UPTIME: Final = Path("/proc/uptime")
_CGROUP: Final = Path("/proc/self/cgroup")
_CGROUP_ROOT: Final = Path("/sys/fs/cgroup")


def read_boot_id() -> str:
    """Return the boot id, which changes on every boot, or "" if the kernel has none."""
    try:
        return _BOOT.read_text().strip()
    except OSError:
        # Units that hide /proc/sys pass it on. systemd leaves out the dashes.
        digits = os.environ.get("TOTEMD_BOOT_ID", "")
        if len(digits) != 32:
            return ""
        return f"{digits[:8]}-{digits[8:12]}-{digits[12:16]}-{digits[16:20]}-{digits[20:]}"


class Pressure:
    """A meter of the time spent waiting for CPU, memory and disk.

    CPU waits are those of this process. Memory and disk waits are those of its cgroup or, failing that, the whole host.
    Figures that the kernel does not provide are omitted.
    """

    def __init__(self) -> None:
        group = _own_cgroup()
        self._schedstat = _open_first(_SCHEDSTAT)
        # The systemd sandbox hides /proc/uptime. A container may mount a FUSE file there, and reading that could block.
        usage = _CGROUP_ROOT / "cpu.stat"
        self._host_cpu = _open_first(usage) if os.path.ismount(_UPTIME) else _open_first(_UPTIME, usage)
        self._cpus = os.cpu_count() or 1
        self._others = {name: _open_first(group / f"{name}.pressure", _PRESSURE / name) for name in ("memory", "io")}
        waits = self._cpu_waits()
        self._last_cpu_waits = waits or (0, 0)
        self._before = self._waited_s(waits)

    def close(self) -> None:
        """Close the statistics files."""
        for descriptor in (self._schedstat, self._host_cpu, *self._others.values()):
            if descriptor is not None:
                os.close(descriptor)

    def sample(self) -> float:
        """Return the daemon's average scheduling delay since the last call, in seconds.

        Also take a new baseline of the CPU, memory and disk wait times. Call this regularly, so that old waits are not
        blamed for the next event loop stall.
        """
        waits = self._cpu_waits()
        self._before = self._waited_s(waits)
        (waited_before_ns, slices_before), self._last_cpu_waits = self._last_cpu_waits, waits or (0, 0)
        waited_ns, slices = self._last_cpu_waits
        return (waited_ns - waited_before_ns) / (slices - slices_before) / 1e9 if slices > slices_before else 0.0

    def cpu_wait_s(self) -> float:
        """Return the total CPU wait time since the daemon started."""
        waits = self._cpu_waits()
        return 0.0 if waits is None else waits[0] / 1e9

    def host_idle_s(self) -> float:
        """Return a counter of the idle time of all the host's CPUs, accurate to about 10 ms.

        If the kernel does not provide the figure, the host counts as always idle.
        """
        try:
            words = _read(self._host_cpu).split()
            if words[0] != b"usage_usec":
                return float(words[1])
            busy_s = int(words[1]) / 1e6
        except OSError, ValueError, IndexError:
            busy_s = 0.0
        return self._cpus * time.monotonic() - busy_s

    def during(self, length_s: float) -> dict[str, float]:
        """Estimate the percentage of an event loop stall that was spent waiting for each of CPU, memory and disk.

        `length_s` is the duration of the stall, which has just ended. The estimate can be too high, because it includes
        all waiting since the last sample taken before the stall.
        """
        before, self._before = self._before, self._waited_s(self._cpu_waits())
        waited = {name: waited_s - before.get(name, waited_s) for name, waited_s in self._before.items()}
        return {name: round(min(100.0, 100 * waited_s / length_s), 1) for name, waited_s in waited.items()}

    def _waited_s(self, waits: tuple[int, int] | None) -> dict[str, float]:
        """Return the total seconds spent waiting for CPU, memory and disk so far, keyed by resource.

        The memory and disk totals cover the daemon's cgroup or, failing that, the whole host. The CPU total covers the
        daemon's main thread. It comes from `waits`: (nanoseconds waited, times scheduled), or None if unknown.
        """
        found = {}
        if waits is not None:
            # A stopped or frozen process accumulates no wait time, however busy the host is.
            found["cpu"] = waits[0] / 1e9
        for name, descriptor in self._others.items():
            with suppress(OSError, ValueError, IndexError):
                # some avg10=1.23 avg60=4.56 avg300=7.89 total=1234567
                found[name] = int(_read(descriptor).split()[4].partition(b"=")[2]) / 1e6
        return found

    def _cpu_waits(self) -> tuple[int, int] | None:
        """Return the main thread's total CPU wait time in ns, and the number of times it was scheduled."""
        try:
            _, waited_ns, slices = _read(self._schedstat).split()
            return int(waited_ns), int(slices)
        except OSError, ValueError:
            return None


def _open_first(*files: Path) -> int | None:
    """Open the first readable file in `files` and return its descriptor, or None if none is readable."""
    # The caller keeps the file open, because it reads the file every few seconds.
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


def _own_cgroup() -> Path:
    """Return the directory of this process's cgroup."""
    # Pressure statistics (PSI) are read from there, because the systemd sandbox hides /proc/pressure.
    with suppress(OSError):
        return _CGROUP_ROOT / _CGROUP.read_text().partition("0::/")[2].strip()
    return _CGROUP_ROOT


def disk_problem(directory: Path) -> str | None:
    """Return the reason why `directory` is not writable, judging by statvfs alone, or None."""
    try:
        found = os.statvfs(directory)
    except OSError as error:
        return f"{directory}: {error.strerror}"
    if found.f_flag & os.ST_RDONLY:
        return f"{directory} is on a read-only file system"
    if found.f_bavail * found.f_frsize < FREE_BYTES_MIN:
        return f"no space is left on the disk of {directory}"
    if found.f_files and not found.f_favail:
        return f"no inodes are left on the disk of {directory}"
    return None
