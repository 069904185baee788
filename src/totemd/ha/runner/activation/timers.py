"""Moves the stamps of timers with Persistent=true along with their service.

A stamp is the modification time of a local file. systemd reads it when the timer starts, and then runs the job at once
if it has been due since.
"""

import os
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Final

import trio

from totemd.documents import InvalidDocument, decode, encode
from totemd.ha.core.model.paths import DEFINITIONS
from totemd.ha.core.model.timer_stamps import STAMPS, Job, Stamp, Stamps, Trigger, credible, judge
from totemd.ha.host_files import ServiceFiles
from totemd.ha.runner.scope import Scope
from totemd.ha.runner.systemd import Systemd, UnitState
from totemd.host.paths import path_exists
from totemd.host.shortage.threads import in_thread
from totemd.ownership.rules import Done
from totemd.record import record, replace

DIRECTORY: Final = Path("/var/lib/systemd/timers")
RETRY_S: Final = 1.0
SETTLE_S: Final = 2.0
"""How long a stop waits for a stamp to reach the shared files."""
SKEW_MAX_S: Final = 10.0
"""How long a start waits for this host's clock to reach the former owner's stamp."""
PACE_S: Final = 10.0
"""Each write reaches all nodes' disks, so a timer gets only one in this time, once it has used up BURST more."""
BURST: Final = 6
_POLL_S: Final = 0.02


def _now_us() -> int:
    return time.time_ns() // 1000


def _read_stamp(timer: str) -> int:
    try:
        return (DIRECTORY / f"stamp-{timer}").stat().st_mtime_ns // 1000
    except FileNotFoundError:
        return 0


def _write_stamp(timer: str, at_us: int) -> int:
    """Return the time as the file system has stored it."""
    file = DIRECTORY / f"stamp-{timer}"
    DIRECTORY.mkdir(parents=True, exist_ok=True)
    file.open("a").close()
    os.utime(file, ns=(1000 * at_us, 1000 * at_us))
    return _read_stamp(timer)


@record
class _Offer:
    stamp: Stamp
    is_owner: bool
    due_at: float


class SharedStamps:
    """The record in the shared files, and this host's stamps that have yet to reach it."""

    def __init__(self, write: Callable[[str, bytes, int, Done], object]) -> None:
        self._write = write
        self.stored = Stamps()
        self._version = 0
        self._services: Collection[str] = ()
        self._offers: dict[str, _Offer] = {}
        self._next_at: dict[str, float] = {}
        """By timer, the earliest time for the write of its next offer."""
        self._due = trio.Event()

    def observe(self, files: Mapping[str, tuple[int, bytes]]) -> None:
        """Take the services' files. They are read again between a claim and the start."""
        prefix = f"{DEFINITIONS}/"
        self._services = {path.removeprefix(prefix) for path in files if path.startswith(prefix)}
        version, data = files.get(STAMPS, (0, b""))
        if version != self._version:
            self._version = version
            self.stored = Stamps()
            with suppress(InvalidDocument):
                self.stored = decode(Stamps, data)
            self._due.set()
        self._drop_needless_offers()

    def offer(self, stamp: Stamp, *, is_owner: bool) -> None:
        if waiting := self._offers.get(stamp.timer):
            due_at = waiting.due_at
        else:
            due_at = max(self._next_at.get(stamp.timer, -inf), trio.current_time() - BURST * PACE_S)
            self._next_at[stamp.timer] = min(due_at + PACE_S, trio.current_time() + 2 * PACE_S)
        self._offers[stamp.timer] = _Offer(stamp, is_owner, due_at)
        self._drop_needless_offers()
        self._due.set()

    def _drop_needless_offers(self) -> None:
        for timer, offer in list(self._offers.items()):
            is_news = self.stored.lacks(offer.stamp, _now_us(), is_owner=offer.is_owner)
            if offer.stamp.service not in self._services or not is_news:
                del self._offers[timer]

    async def flush(self, service: str) -> None:
        """Write a service's offers now, and wait until they are in the record."""
        while owed := [offer for offer in self._offers.values() if offer.stamp.service == service]:
            for offer in owed:
                if offer.due_at > trio.current_time():
                    self._offers[offer.stamp.timer] = replace(offer, due_at=-inf)
                    self._due.set()
            await trio.sleep(_POLL_S)

    async def run(self) -> None:
        """Write the offers until cancelled."""
        while True:
            with trio.move_on_after(RETRY_S if self._offers else inf):
                await self._due.wait()
            self._due = trio.Event()
            if stamps := [offer.stamp for offer in self._offers.values() if offer.due_at <= trio.current_time()]:
                await self._store(self.stored.including(stamps, self._services))

    async def _store(self, stamps: Stamps) -> None:
        ended = trio.Event()
        self._write(STAMPS, encode(stamps), self._version, lambda _version, _now: ended.set())
        await ended.wait()


class Timers:
    """The persistent timers of one service on this host."""

    def __init__(self, service: str, systemd: Systemd, shared: SharedStamps, log: Callable[[str], object]) -> None:
        self._service = service
        self._systemd = systemd
        self._shared = shared
        self._log = log
        self._jobs: dict[str, str] = {}
        """By timer, the unit that it starts."""
        self._states: dict[str, UnitState] = {}
        self._served: dict[str, int] = {}
        """By timer, the last local stamp that stands for no missed job."""
        self._lock = trio.Lock()
        self._due = trio.Event()

    def follow(self, scope: Scope) -> None:
        """Replace the scope."""
        for name, state in self._states.items():
            self._systemd.unwatch(name, state)
        timers = [member.unit for member in scope.members.values() if member.unit.is_persistent]
        self._jobs = {timer.name: job for timer in timers for job in timer.triggers}
        self._states = {name: self._systemd.watch(name, self._wake) for name in {*self._jobs, *self._jobs.values()}}
        self._wake()

    def _wake(self) -> None:
        self._due.set()

    async def run(self) -> None:
        """Publish each new stamp at once, because this host may crash. Runs until cancelled."""
        while True:
            await self._due.wait()
            self._due = trio.Event()
            try:
                await self._look()
            except (OSError, MemoryError):
                await trio.sleep(RETRY_S)
                self._wake()

    async def settle(self) -> None:
        """Wait briefly until the next owner can know all stamps."""
        if not self._jobs:
            return
        with trio.move_on_after(SETTLE_S), suppress(OSError, MemoryError):
            await self._look()
            await self._shared.flush(self._service)

    async def restore(self) -> None:
        """Give the timers that are about to start the cluster's stamps. Raises OSError."""
        if not self._jobs:
            return
        await self._look()
        for timer, active in (await self._systemd.refresh(self._jobs)).items():
            if active == "active":
                continue
            # Otherwise the moment of the last job would come again on this host.
            ahead_s = (self._latest(timer) - _now_us()) / 1e6
            if 0 < ahead_s <= SKEW_MAX_S:
                await trio.sleep(ahead_s)
            async with self._lock:
                await self._reset(timer)

    def _latest(self, timer: str) -> int:
        known = (self._served.get(timer, 0), self._shared.stored.latest(self._service, timer))
        return max(credible(at_us, _now_us()) for at_us in known)

    async def _reset(self, timer: str) -> None:
        # systemd ignores a stamp in the future.
        at_us = min(self._latest(timer), _now_us())
        if not at_us:
            return
        try:
            self._served[timer] = await in_thread(_write_stamp, timer, at_us, abandon_on_cancel=True)
        except OSError as error:
            self._log(f"service {self._service}: cannot set the stamp of {timer}, which may repeat its job: {error}")

    async def _look(self) -> None:
        async with self._lock:
            for timer, job in self._jobs.items():
                at_us = await in_thread(_read_stamp, timer, abandon_on_cancel=True)
                if at_us != self._served.get(timer):
                    await self._account_for(Stamp(self._service, timer, at_us), job)

    async def _account_for(self, stamp: Stamp, unit: str) -> None:
        properties = await self._systemd.properties(unit)
        job = Job(bool(properties["Job"][0]), properties["InactiveExitTimestamp"], properties["ConditionTimestamp"])
        is_owner = path_exists(ServiceFiles(self._service).owner)
        trigger = judge(stamp.at_us, job, is_guard_open=is_owner, is_first_look=stamp.timer not in self._served)
        if trigger is Trigger.SERVED:
            self._served[stamp.timer] = stamp.at_us
            self._shared.offer(stamp, is_owner=is_owner)
        elif trigger is Trigger.MISSED:
            await self._reset(stamp.timer)
