"""Read a process's CPU time, memory, children and packet count from /proc."""

import re
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple


def cpu_ns(pid: int) -> int:
    """Return the CPU time of all threads in nanoseconds. Raises OSError if the process has exited."""
    return sum(int(path.read_text().split()[0]) for path in _of_threads(pid, "schedstat"))


def children(pid: int) -> list[int]:
    return [int(child) for path in _of_threads(pid, "children") for child in path.read_text().split()]


def _of_threads(pid: int, name: str) -> list[Path]:
    return [thread / name for thread in Path(f"/proc/{pid}/task").iterdir()]


@dataclass(frozen=True)
class Memory:
    """A process's memory use in bytes."""

    resident: int
    proportional: int
    """Proportional set size (PSS)."""
    peak: int
    """Peak resident set size."""


def memory(pid: int) -> Memory:
    """Return the current memory use. Raises OSError if the process has exited."""
    status = Path(f"/proc/{pid}/status").read_text()
    return Memory(
        resident=kilobytes(status, "VmRSS"),
        proportional=kilobytes(Path(f"/proc/{pid}/smaps_rollup").read_text(), "Pss"),
        peak=kilobytes(status, "VmHWM"),
    )


class Locked(NamedTuple):
    """Locked memory in bytes."""

    mapped: int
    """VmLck, which includes pages that were never touched, and counts shared ones for each process."""
    resident: int
    """Locked, in which each process has its share of a page."""


def locked(pids: Iterable[int]) -> Locked:
    """Return the sum for those of the processes that still exist."""
    mapped = resident = 0
    for pid in pids:
        with suppress(FileNotFoundError, ProcessLookupError):
            mapped += kilobytes(Path(f"/proc/{pid}/status").read_text(), "VmLck")
            resident += kilobytes(Path(f"/proc/{pid}/smaps_rollup").read_text(), "Locked")
    return Locked(mapped, resident)


def kilobytes(text: str, key: str) -> int:
    """A line "KEY:  123 kB" of a file in /proc, in bytes; 0 if there is none."""
    found = re.search(rf"^{key}:\s+(\d+) kB$", text, re.MULTILINE)
    return int(found[1]) * 1024 if found else 0


def packets_sent(pid: int) -> int:
    """Return the transmit counter of eth0 in the process's network namespace."""
    lines = Path(f"/proc/{pid}/net/dev").read_text().splitlines()
    return next(int(line.split()[10]) for line in lines if line.lstrip().startswith("eth0:"))


def written_bytes(pid: int) -> int:
    """Return the bytes that the process has sent to disks."""
    return int(Path(f"/proc/{pid}/io").read_text().partition("\nwrite_bytes:")[2].split()[0])
