"""Limits on the tasks, descriptors and memory of one running process."""

import os
import re
import resource
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path

from totemd_lab.scarcity import dissolve, find_controller


def size_of(pid: int, key: str) -> int:
    """Return a size from the process's status file, in bytes."""
    return 1024 * int(re.findall(rf"{key}:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0])


@contextmanager
def in_cgroup(pid: int, controller: str, files: tuple[str, str], limit: int) -> Iterator[None]:
    """Keep the process in a limited cgroup. `files` names the file of the limit in cgroup v1 and v2."""
    root, home, version = find_controller(controller)
    group = (home if version == 1 else root) / f"totemd-limit-{pid}"
    group.mkdir()
    try:
        (group / "cgroup.procs").write_text(str(pid))
        (group / files[version - 1]).write_text(str(limit))
        yield
    finally:
        dissolve(group, home)


@contextmanager
def _rlimit(pid: int, kind: int, limit: int) -> Iterator[None]:
    before = resource.prlimit(pid, kind)
    resource.prlimit(pid, kind, (limit, before[1]))
    try:
        yield
    finally:
        with suppress(ProcessLookupError):
            resource.prlimit(pid, kind, before)


def _count(pid: int, what: str) -> int:
    return len(os.listdir(f"/proc/{pid}/{what}"))


LIMITS: dict[str, Callable[[int, int], AbstractContextManager[None]]] = {
    "tasks": lambda pid, spare: in_cgroup(pid, "pids", ("pids.max", "pids.max"), spare and _count(pid, "task") + spare),
    "descriptors": lambda pid, spare: _rlimit(pid, resource.RLIMIT_NOFILE, _count(pid, "fd") + spare if spare else 3),
    "allocation": lambda pid, spare: _rlimit(pid, resource.RLIMIT_AS, size_of(pid, "VmSize") + spare * 2**20),
}
"""Each leaves a process `spare` more tasks, descriptors or MiB of address space."""
