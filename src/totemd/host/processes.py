"""Looks up processes in /proc and in the cgroup hierarchy."""

import errno
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.host.clock import suspended_s

EXAMINED_MAX: Final = 64
"""How many processes of a cgroup are examined for a stop by a signal."""


def monotonic_s(start_time: int) -> float:
    """Return a process's start time on the clock of systemd's timestamps, which leaves out the time in suspension."""
    # Rounded, so that the result stays the same from call to call.
    return start_time / os.sysconf("SC_CLK_TCK") - round(suspended_s(), 2)


class ProcessStat:
    """The content of /proc/PID/stat. A number is 0 if the kernel hides it, or an emulator leaves it out."""

    def __init__(self, content: bytes) -> None:
        # The name is in parentheses, and may itself contain any character.
        head, _, tail = content.rpartition(b")")
        self.name = head.partition(b"(")[2].decode(errors="replace")
        self._fields = tail.split()
        self.state = self._fields[0].decode()

    def _number(self, field: int) -> int:
        """Return a field by its number in proc_pid_stat(5)."""
        index = field - 3
        return int(self._fields[index]) if index < len(self._fields) else 0

    @property
    def parent(self) -> int:
        return self._number(4)

    @property
    def flags(self) -> int:
        """The kernel's PF_* bits."""
        return self._number(9)

    @property
    def threads(self) -> int:
        return self._number(20)

    @property
    def start_time(self) -> int:
        """In clock ticks since the boot. It tells a process from an earlier one with the same id."""
        return self._number(22)

    @property
    def end_of_code(self) -> int:
        return self._number(27)

    @property
    def ignored_signals(self) -> int:
        """A mask in which bit 0 stands for signal 1."""
        return self._number(33)

    @property
    def arguments(self) -> range:
        """The addresses of the command line in the process's memory."""
        return range(self._number(48), self._number(49))

    @property
    def environment(self) -> range:
        """The addresses of the environment in the process's memory."""
        return range(self._number(50), self._number(51))


def process_stat(pid: int | str, thread: int | str | None = None) -> ProcessStat:
    """Read the status of a process, or of one of its threads. Raise OSError if it is gone or hidden."""
    path = f"/proc/{pid}/stat" if thread is None else f"/proc/{pid}/task/{thread}/stat"
    content = _read(path)
    if not content:
        raise ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH), path)
    return ProcessStat(content)


def process_name(pid: int) -> str:
    """Return a process's current name, or "" if it has exited or is in another pid namespace."""
    try:
        name = Path(f"/proc/{pid}/comm").read_bytes()
    except OSError:
        return ""
    return name.rstrip(b"\n").decode(errors="replace").replace("\0", "?")


def _read(path: str) -> bytes:
    """Like `Path.read_bytes`, at a fraction of its cost. A runner reads hundreds of these files in each audit."""
    with open(path, "rb", buffering=0) as file:
        return file.readall()


def cgroup_processes(cgroup: str, errors: list[OSError] | None = None) -> set[int]:
    """Return the processes in a cgroup and its descendants, as far as they can be read. Add failures to `errors`."""
    if errors is None:
        errors = []
    found: set[int] = set()
    for directory, _, _ in os.walk(cgroup, onerror=errors.append):
        try:
            found.update(map(int, _read(f"{directory}/cgroup.procs").split()))
        except OSError as error:
            errors.append(error)
    # 0 stands for a process in another pid namespace.
    return found - {0}


def is_frozen(cgroup: str) -> bool:
    """Return whether a cgroup is frozen, or one of its processes has been stopped by a signal."""
    with suppress(OSError):
        if b"frozen 1" in _read(f"{cgroup}/cgroup.events"):
            return True
    for pid in sorted(cgroup_processes(cgroup))[:EXAMINED_MAX]:
        with suppress(OSError):
            if process_stat(pid).state == "T":
                return True
    return False
