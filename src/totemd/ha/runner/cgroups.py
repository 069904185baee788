"""Finds and kills the processes of systemd units through the kernel's cgroups, without systemd's help."""

import os
import re
import signal
import time
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

from totemd.ha.runner.units import template_of
from totemd.host.processes import cgroup_processes, process_stat
from totemd.host.shortage.failures import lacking

KILL_ROUNDS_MAX: Final = 100
"""Without cgroup.kill, how often to look for processes that were forked during the previous round."""
_EXEC_WAIT_S: Final = 0.001

_PF_FORKNOEXEC: Final = 0x40


@cache
def root() -> str:
    """Return the directory below which systemd keeps its units, with cgroup version 2, 1 or both."""
    for mount, hierarchy in (("", "0:"), ("/unified", "0:"), ("/systemd", r"\d+:name=systemd")):
        if os.path.exists(f"/sys/fs/cgroup{mount}/cgroup.procs"):
            # In a container without a cgroup namespace, systemd has only a subtree.
            init = re.search(rf"^{hierarchy}:(.*)/init\.scope$", Path("/proc/1/cgroup").read_text(), re.MULTILINE)
            nested = f"/sys/fs/cgroup{mount}{init[1] if init else ''}"
            return nested if os.path.isdir(nested) else f"/sys/fs/cgroup{mount}"
    raise OSError("no cgroup hierarchy is mounted at /sys/fs/cgroup")


def find(units: Collection[str]) -> dict[str, str]:
    """Map the directories of these units' cgroups to their names. A template stands for all its instances."""
    found = {}
    slices = [root()] if units else []
    has_templates = any("@." in name for name in units)
    for parent in slices:
        with suppress(FileNotFoundError):
            for entry in os.listdir(parent):
                # systemd puts "_" before names that could clash with the kernel's files.
                name = entry.removeprefix("_")
                if name.endswith(".slice"):
                    slices.append(f"{parent}/{entry}")
                elif name in units or (has_templates and (name := template_of(name)) in units):
                    found[f"{parent}/{entry}"] = name
    return found


def processes(unit: str) -> set[int]:
    """Return the pids in a unit's cgroup."""
    return _processes_in(find([unit]))


def populated(units: Collection[str]) -> Iterator[str]:
    """Yield those of the units that have a process, or that a shortage keeps from being examined."""
    for cgroup, name in find(units).items():
        try:
            # Unlike cgroup.procs, this also counts a process that is exiting but still has its files open.
            is_populated = b"populated 1" in Path(cgroup, "cgroup.events").read_bytes()
        except OSError as error:
            is_populated = bool(lacking(error)) or may_have_processes(cgroup)
        if is_populated:
            yield name


def may_have_processes(cgroup: str) -> bool:
    """Return whether a cgroup or a descendant lists a process, or a shortage keeps it from being examined."""
    errors: list[OSError] = []
    return bool(cgroup_processes(cgroup, errors)) or any(map(lacking, errors))


def kill(cgroup: str) -> None:
    """Kill all processes in a cgroup and its descendants."""
    try:
        with open(f"{cgroup}/cgroup.kill", "wb", buffering=0) as file:
            file.write(b"1")
    except OSError:
        # cgroup.kill needs version 2 and Linux 5.14.
        kill_each(cgroup)


def kill_each(cgroup: str, spared: Collection[int] = ()) -> None:
    """Kill a cgroup's processes one by one, except the caller and those in `spared`."""
    seen = {os.getpid(), *spared}
    for _ in range(KILL_ROUNDS_MAX):
        if not (new := cgroup_processes(cgroup) - seen):
            return
        seen |= new
        kill_together(new)


class Payload:
    """The processes of some units, except their stop commands.

    An exec hides which of the two a process is. All kills together wait about `patience_s` for execs to end.
    After that, such a process counts as payload.
    """

    def __init__(self, units: Collection[str], patience_s: float) -> None:
        self._units = units
        self._waits_left = round(patience_s / _EXEC_WAIT_S)

    def kill(self) -> None:
        """Kill the payload. While this waits for an exec, the rest of the payload is stopped."""
        directories = find(self._units)
        seen = {os.getpid()}
        # Only SIGKILL aborts a fork that is under way, so the last look must follow a kill.
        for _ in range(KILL_ROUNDS_MAX):
            if not _processes_in(directories) - seen:
                return
            kill_together(self._choose(directories, seen))

    def _choose(self, directories: Collection[str], seen: set[int]) -> Iterator[int]:
        """Yield the payload that is not in `seen`, and add each decided process to that set."""
        while True:
            new = _processes_in(directories) - seen
            for pid in new:
                is_spared = _is_stop_command(pid)
                if is_spared is None and self._waits_left:
                    continue
                seen.add(pid)
                if not is_spared:
                    yield pid
            if new <= seen:
                return
            self._waits_left -= 1
            time.sleep(_EXEC_WAIT_S)


def _processes_in(directories: Iterable[str]) -> set[int]:
    return {pid for cgroup in directories for pid in cgroup_processes(cgroup)}


def kill_together(pids: Iterable[int]) -> None:
    """Stop processes, then kill them. A script that outlived its child would go on, and might report success."""
    stopped = []
    try:
        for pid in pids:
            stopped.append(pid)
            with suppress(OSError):
                os.kill(pid, signal.SIGSTOP)
    finally:
        kill_processes(stopped)


def kill_processes(pids: Iterable[int]) -> None:
    """Send SIGKILL to those of the processes that still exist."""
    for pid in pids:
        with suppress(OSError):
            os.kill(pid, signal.SIGKILL)


def _is_stop_command(pid: int) -> bool | None:
    """Return whether a process belongs to a stop command, or None if its exec hides that for the moment."""
    own: bool | None = False
    with suppress(OSError):
        # Any command of the unit may follow, so the next kill decides.
        if _is_prepared_by_systemd(pid):
            return True
        # Each command of a unit leads a session, and systemd gives $SERVICE_RESULT only to stop commands.
        own = _has_service_result(pid)
        if own or _has_service_result(os.getsid(pid)):
            return True
    return own


def _is_prepared_by_systemd(pid: int) -> bool:
    """Return whether a process is between systemd's fork and the exec of a unit's command."""
    # The flag comes first, because the process may exec systemd-executor between the two reads.
    is_fork = bool(process_stat(pid).flags & _PF_FORKNOEXEC)
    program = _program(pid)
    systemd = _program(1)
    return program == f"{systemd}-executor" or (is_fork and program == systemd)


def _was_in_exec(pid: int) -> bool:
    """Return whether an exec explains why a process's environment has just read as empty."""
    stat = process_stat(pid)
    # The kernel sets the end of the code only after it has written the environment.
    return not stat.end_of_code or stat.environment.start != stat.environment.stop


def _has_service_result(pid: int) -> bool | None:
    """Return whether a process has $SERVICE_RESULT, or None during an exec."""
    environment = Path(f"/proc/{pid}/environ").read_bytes()
    if not environment and _was_in_exec(pid):
        return None
    return b"\0SERVICE_RESULT=" in b"\0" + environment


def _program(pid: int) -> str:
    return os.readlink(f"/proc/{pid}/exe").removesuffix(" (deleted)")


def start_time(pid: int) -> int:
    """Return when a live process started, which tells it from a later one with its pid; 0 if it has exited."""
    try:
        stat = process_stat(pid)
    except FileNotFoundError, ProcessLookupError:
        return 0
    return 0 if stat.state == "Z" else stat.start_time
