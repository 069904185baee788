"""What a service occupies in the kernel, and how to end it at its deadline [OWN-3].

Nothing here needs systemd or the runner's memory. The imports are few, because `totemd-services kill` must start fast.
"""

import _thread
import json
import os
import time
from collections import deque
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from queue import SimpleQueue
from typing import Final, NamedTuple

from totemd.ha.host_files import ServiceFiles, active_services
from totemd.ha.mounts import table, users
from totemd.ha.mounts.stack import Stack
from totemd.ha.runner import cgroups, migrations
from totemd.ha.runner.address_removal import remove_floating
from totemd.ha.runner.kill_log import log_kill
from totemd.host import netlink
from totemd.host.processes import process_name

UNMOUNT_RETRIES_S: Final = (0.01, 0.02, 0.04, 0.08, 0.15, 0.3, 0.6, 1.0)
_HURRIED_S: Final = (0.0, 0.0, 0.01, 0.0)
_EXEC_PATIENCE_S: Final = 0.5
_FAILURES: Final = (OSError, MemoryError, RuntimeError)
"""Without memory for the lock of its buffer, `open` raises RuntimeError."""
_HUNG_SEARCH_S: Final = 1.0
_LOGGED_MAX: Final = 1000


class Footprint(NamedTuple):
    """The parts of one service that may be active on this host."""

    name: str
    units: Collection[str] = ()
    ips: Collection[str] = ()
    spared: Collection[str] = ()
    """The units whose stop commands are not killed, because they end something outside the unit."""
    escaped: Collection[tuple[int, int]] = ()
    """The pids and start times of processes that have left their unit's cgroup."""
    disks: Collection[str] = ()

    @property
    def mounts(self) -> list[str]:
        return [table.mount_point(name) for name in self.units if name.endswith(".mount")]

    @property
    def can_block(self) -> bool:
        """Whether it takes a thread to end the service."""
        return bool(self.spared or self.escaped or any(name.endswith(".mount") for name in self.units))

    def escaped_pids(self) -> list[int]:
        """Return the escaped processes that are still alive."""
        return [pid for pid, started in self.escaped if cgroups.start_time(pid) == started]

    def remains(self, populated: set[str] | None = None) -> str:
        """Describe a process or mount that the kernel still shows, or return "".

        A caller that looks at many services passes the units with processes, to save a search for each.
        """
        for name in cgroups.populated(self.units) if populated is None else populated.intersection(self.units):
            return f"{name} still has processes"
        for pid in self.escaped_pids():
            return f"process {pid}, which has left its unit, is still running"
        return table.remains(self.mounts, self.disks)


def load(name: str) -> Footprint:
    """Return the recorded footprint of a service, which is empty if it is not active. Raises OSError."""
    with suppress(FileNotFoundError, ValueError, KeyError, TypeError):
        stored = json.loads(ServiceFiles(name).resources.read_bytes())
        return Footprint(**migrations.footprint_in(stored, name))
    return Footprint(name)


def load_all() -> list[Footprint]:
    """Return the footprints of all services that may be active, as far as they can be read."""
    found = []
    with suppress(OSError):
        for name in active_services():
            with suppress(OSError):
                if (footprint := load(name)) != Footprint(name):
                    found.append(footprint)
    return found


class Killer:
    """Ends services at once. It takes a few system calls for each, and does whatever can block in reserved threads."""

    def __init__(self) -> None:
        self.jobs: set[str] = set()
        """The names of the jobs that threads have yet to finish."""
        self._queue: SimpleQueue[tuple[str, Callable[[], None]]] = SimpleQueue()
        self._threads = 0
        self._search, self._searched_at = _thread.allocate_lock(), 0.0
        self._unmounting: set[str] = set()
        self._logged: deque[int] = deque(maxlen=_LOGGED_MAX)
        """The latest users of mounts that were killed. One that waits for a disk is killed again and again."""

    def reserve(self, threads: int) -> str:
        """Have at least this many threads. Return "", or why that has failed."""
        while self._threads < threads:
            try:
                # `Thread.start` would wait for the new thread, which a lack of memory can hold up.
                _thread.start_new_thread(self._work, ())
            except RuntimeError, MemoryError:
                return "cannot start a thread, because the host is out of tasks or memory"
            self._threads += 1
        return ""

    def kill(self, footprints: Collection[Footprint]) -> None:
        """Kill the services' processes, remove their addresses, and begin to unmount their file systems.

        A step that fails does not hold up the others. Call this again for as long as something remains.
        """
        for footprint in footprints:
            with suppress(*_FAILURES):
                ServiceFiles(footprint.name).owner.unlink()
        with suppress(*_FAILURES):
            for cgroup in cgroups.find({name for one in footprints for name in one.units if name not in one.spared}):
                cgroups.kill(cgroup)
        with suppress(*_FAILURES):
            remove_floating([ip for footprint in footprints for ip in footprint.ips])
        with suppress(*_FAILURES):
            left = {*cgroups.populated({name for one in footprints for name in one.spared})}
            left.update(table.mounted({path for one in footprints for path in one.mounts}))
            for one in footprints:
                if (
                    not left.isdisjoint((*one.spared, *one.mounts))
                    or one.escaped_pids()
                    or table.remains((), one.disks)
                ):
                    self.begin(one.name, partial(self._finish, one, UNMOUNT_RETRIES_S if self._threads else _HURRIED_S))

    def begin(self, name: str, job: Callable[[], None]) -> None:
        """Hand a job to a thread, unless one of this name is under way. Without threads, do it now."""
        if not self._threads:
            with suppress(*_FAILURES):
                job()
        elif name not in self.jobs:
            self.jobs.add(name)
            self._queue.put((name, job))

    def is_busy(self, name: str) -> bool:
        """Return whether a thread still works on this service. An unmount outlasts the entry in the mount table."""
        return name in self.jobs

    def is_unmounting(self, name: str) -> bool:
        """Return whether a thread may still be writing to this service's disk."""
        return name in self._unmounting

    def _finish(self, footprint: Footprint, pauses_s: Collection[float]) -> None:
        cgroups.kill_together(footprint.escaped_pids())
        payload = cgroups.Payload(footprint.spared, min(_EXEC_PATIENCE_S, sum(pauses_s)))
        for attempt, pause_s in enumerate(pauses_s):
            # Each time, because a command that systemd was still preparing may have turned out to be payload.
            payload.kill()
            self._unmounting.add(footprint.name)
            with suppress(*_FAILURES):
                Stack(footprint.mounts, footprint.disks).dismantle()
            self._unmounting.discard(footprint.name)
            if not table.remains(footprint.mounts, footprint.disks):
                return
            # At first, the service's own processes may still be exiting.
            if attempt >= 2:
                self._kill_users(footprint, thorough=attempt > 2)
            time.sleep(pause_s)

    def _kill_users(self, footprint: Footprint, *, thorough: bool) -> None:
        # The reserved memory and descriptors suffice for only a few searches, so they take turns unless one hangs.
        while not (has_turn := self._search.acquire(timeout=_HUNG_SEARCH_S / 10)):
            if time.monotonic() > self._searched_at + _HUNG_SEARCH_S:
                break
        self._searched_at = time.monotonic()
        try:
            # One by one: the rest of the search could wait for a stopped user, such as a FUSE server.
            for pid in users.find(Stack(footprint.mounts, footprint.disks), thorough=thorough):
                self._kill_user(pid, footprint.name)
        finally:
            self._searched_at = time.monotonic() if has_turn else 0.0
            if has_turn:
                self._search.release()

    def _kill_user(self, pid: int, service: str) -> None:
        name = ""
        with suppress(*_FAILURES):
            name = process_name(pid)
        cgroups.kill_processes([pid])
        with suppress(*_FAILURES):
            if pid not in self._logged:
                self._logged.append(pid)
                log_kill(f"{name} (pid {pid}), which uses a mount of service {service}")

    def _work(self) -> None:
        while True:
            name, job = self._queue.get()
            with suppress(*_FAILURES):
                job()
            self.jobs.remove(name)


def rehearse() -> str:
    """Do the lookups of a kill, so that none has a first use at a deadline. Return why one has failed, or ""."""
    try:
        Footprint("", ["totemd-rehearsal.mount"]).remains()
        list(users.find(Stack((), ()), [os.getpid()]))
        netlink.assignments()
    except _FAILURES as error:
        return f"cannot list the host's cgroups, mounts or addresses ({error})"
    return ""
