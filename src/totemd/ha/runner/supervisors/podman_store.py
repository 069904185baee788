"""Finds podman's containers and their processes without podman, which waits for each container's lock. Blocks."""

import json
import os
import time
import tomllib
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple

from totemd.ha.runner import cgroups
from totemd.ha.runner.supervisors.state_files import names_in, stamp, text_of
from totemd.host.processes import process_name, process_stat

SETTINGS: Final = Path("/etc/containers/storage.conf")
DEFAULT_SETTINGS: Final = Path("/usr/share/containers/storage.conf")
GRAPH_ROOT: Final = Path("/var/lib/containers/storage")
RUN_ROOT: Final = Path("/run/containers/storage")
RUNC: Final = Path("/run/runc")
CRUN: Final = Path("/run/crun")
_INDEXES: Final = ("containers.json", "volatile-containers.json")
_MONITOR_WAIT_S: Final = 1.0
_MONITOR_POLL_S: Final = 0.02


class Trace(NamedTuple):
    """What may outlast a container's main process."""

    monitor: int = 0
    """Its conmon, whose exit command applies the restart policy."""
    cgroup: str = ""
    """The directory of its own cgroup, if it has one."""


class Store:
    """The system-wide storage at one moment. Raises OSError, and ValueError or the like for an unknown format."""

    def __init__(self) -> None:
        settings = _settings()
        run_root = settings.get("runroot") or RUN_ROOT
        graph_root = settings.get("graphroot") or GRAPH_ROOT
        self._run_directories = _driver_directories(run_root)
        directories = _driver_directories(graph_root) + self._run_directories
        indexes = (f"{directory}/{name}" for directory in directories for name in _INDEXES)
        self.names = _names_at(tuple((path, stamp(path)) for path in indexes))
        """The name of each container, by its id."""

    def pid(self, container: str) -> int:
        """Return a container's main process, or 0."""
        return next((pid for pid in self._recorded_pids(container) if _is_inside(pid, container)), 0)

    def _recorded_pids(self, container: str) -> Iterator[int]:
        yield from self._pid_files(container, "pidfile")
        # --pidfile moves that file.
        for path, key in (
            (f"{RUNC}/{container}/state.json", "init_process_pid"),
            (f"{CRUN}/{container}/status", "pid"),
        ):
            if text := text_of(path):
                yield json.loads(text)[key]

    def _pid_files(self, container: str, name: str) -> Iterator[int]:
        for directory in self._run_directories:
            if text := text_of(f"{directory}/{container}/userdata/{name}").strip():
                yield int(text)

    def trace(self, container: str, pid: int, earlier: Trace) -> Trace:
        """Return what exists of a container besides its main process `pid`."""
        monitors = (_parent(pid), earlier.monitor, *self._pid_files(container, "conmon.pid"))
        monitor = next((other for other in monitors if _is_monitor(other, container)), 0)
        cgroup = _own_cgroup(pid, container) or earlier.cgroup
        return Trace(monitor, cgroup if cgroup and cgroups.may_have_processes(cgroup) else "")


def _settings() -> dict[str, str]:
    """Return the table [storage]. From podman 6 on, drop-ins override it in the order of their names."""
    drop_ins: dict[str, Path] = {}
    # Of two with the same name, the later one counts.
    for file in (DEFAULT_SETTINGS, SETTINGS):
        for directory in (file.with_name("storage.conf.d"), file.with_name("storage.rootful.conf.d")):
            drop_ins |= {name: directory / name for name in names_in(directory) if name.endswith(".conf")}
    settings: dict[str, str] = tomllib.loads(text_of(SETTINGS) or text_of(DEFAULT_SETTINGS)).get("storage", {})
    for name in sorted(drop_ins):
        settings |= tomllib.loads(text_of(drop_ins[name])).get("storage", {})
    return settings


def _driver_directories(root: str | Path) -> list[str]:
    return [f"{root}/{name}" for name in names_in(root) if name.endswith("-containers")]


@lru_cache(1)
def _names_at(stamps: tuple[tuple[str, object], ...]) -> Mapping[str, str]:
    names = {}
    for path, _ in stamps:
        for entry in json.loads(text_of(path) or "[]") or ():
            names[entry["id"]] = next(iter(entry.get("names") or ()), "")
    return names


def _is_inside(pid: int, container: str) -> bool:
    if not cgroups.start_time(pid):
        return False
    if container in text_of(f"/proc/{pid}/cgroup"):
        return True
    # Without a cgroup of its own, it still has files such as /run/.containerenv from its directory.
    try:
        return f"/{container}/userdata/.containerenv " in text_of(f"/proc/{pid}/mountinfo")
    except OSError:
        # An exiting process has no mounts.
        return bool(cgroups.start_time(pid))


def _parent(pid: int) -> int:
    with suppress(FileNotFoundError, ProcessLookupError):
        return process_stat(pid).parent
    return 0


def _is_monitor(pid: int, container: str) -> bool:
    return process_name(pid) == "conmon" and f"\0{container}\0" in text_of(f"/proc/{pid}/cmdline")


def _own_cgroup(pid: int, container: str) -> str:
    of_systemd = _cgroups_of(1)
    for hierarchy, path in _cgroups_of(pid).items():
        # In a container, systemd may have only a subtree.
        subtree = of_systemd.get(hierarchy, "").removesuffix("/init.scope").rstrip("/")
        before, found, after = path.removeprefix(subtree).partition(container)
        if found and os.path.isdir(directory := cgroups.root() + before + found + after.partition("/")[0]):
            return directory
    return ""


def _cgroups_of(pid: int) -> dict[str, str]:
    rows = (line.split(":", 2) for line in text_of(f"/proc/{pid}/cgroup").splitlines())
    return {hierarchy: path for hierarchy, _, path in rows}


def kill_remains(trace: Trace) -> None:
    """Kill what is in the cgroup, and the command that would restart the container once podman goes on."""
    if trace.cgroup:
        cgroups.kill(trace.cgroup)
    deadline = time.monotonic() + _MONITOR_WAIT_S
    # The monitor is spared at first, because podman learns of the exit only from it.
    while process_name(trace.monitor) == "conmon" and cgroups.start_time(trace.monitor):
        pids = (int(name) for name in names_in("/proc") if name.isdigit())
        victims = [pid for pid in pids if _parent(pid) == trace.monitor]
        if time.monotonic() > deadline:
            cgroups.kill_together([trace.monitor, *victims])
            return
        cgroups.kill_processes(victims)
        time.sleep(_MONITOR_POLL_S)
