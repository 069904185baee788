"""Watches one service's disks for stalled IO. It is apart from the other watches, which a hung disk can block."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from math import inf
from typing import Final, NamedTuple

import trio

from totemd.errors import OperatorError
from totemd.ha.core.local.stalls import SAMPLE_S, SEARCH_S, STALL_S, Device, Drops, Partner, Stalls, Verdict
from totemd.ha.core.model.reports import Caveat
from totemd.ha.core.model.warning_kinds import STALLED_DISK, STALLED_STANDBY
from totemd.ha.host_files import ServiceFiles, update
from totemd.ha.runner.watches import block_devices
from totemd.ha.storage import counters
from totemd.ha.storage.drbd import dropping
from totemd.ha.storage.drbd.core import resources_of
from totemd.ha.storage.drbd.resource import Resource
from totemd.host.clock import clock
from totemd.host.shortage.threads import in_thread
from totemd.record import record

DROP_RETRY_S: Final = 20.0


@record
class StallContext:
    """What the watch needs to know about its service."""

    files: ServiceFiles
    is_active: Callable[[], bool]
    timeout_s: Callable[[], float]
    partner: Callable[[], Partner]
    changed: Callable[[], object]
    log: Callable[[str], object]


class StallReport(NamedTuple):
    warnings: tuple[Caveat, ...] = ()
    resources: frozenset[str] = frozenset()
    """The DRBD resources whose local disk has stalled."""
    problem: str = ""
    """Why the service cannot start here."""
    failure: str = ""
    """Why it must leave this host."""


class StallWatch:
    """Samples the disks of an active service, and the DRBD disks of a standby."""

    def __init__(self, context: StallContext) -> None:
        self._context = context
        self._units: list[str] = []
        self._due = trio.Event()
        self._stalls = Stalls()
        self._used: set[str] = set()
        """The devices of the last search."""
        self._of_host: set[str] = set()
        """Those of them that do not move with the service."""
        self._search_at = -inf
        self._volumes: dict[str, list[str]] = {}
        """The devices of each DRBD resource."""
        self._drops: dict[str, Drops] = defaultdict(Drops)
        self._dropping: set[str] = set()
        self.report = StallReport()
        self.held_up_at: float | None = None
        """When a disk of the service last held up its IO; None while it uses none here."""

    def follow(self, units: Iterable[str]) -> None:
        self._units = list(filter(block_devices.may_use_disk, units))
        self.wake()

    def wake(self) -> None:
        """Take note that the service may have become active."""
        self._due.set()

    async def run(self) -> None:
        """Watch until cancelled, and call `changed` when `report` changes."""
        async with trio.open_nursery() as tasks:
            while True:
                self._due = trio.Event()
                try:
                    await self._step(tasks)
                except (OSError, MemoryError) as error:
                    warning = Caveat("unwatched:disks", f"a stalled disk would go unnoticed: {error}")
                    others = (other for other in self.report.warnings if other.id != warning.id)
                    self._publish(self.report._replace(warnings=(*others, warning), failure=""))
                has_traces = self._stalls.devices or self.held_up_at is not None or self.report != StallReport()
                has_work = self._units and (self._context.is_active() or resources_of(self._units) or has_traces)
                await (trio.sleep(SAMPLE_S) if has_work else self._due.wait())

    async def _step(self, tasks: trio.Nursery) -> None:
        context = self._context
        units = self._units
        resources = resources_of(units)
        active_units = units if context.is_active() else []
        devices = {}
        if active_units or resources:
            devices = await in_thread(self._read, active_units, resources, abandon_on_cancel=True)
        self._stalls.sample(devices, clock())
        verdicts = {}
        for name in resources:
            verdicts[name] = self._stalls.judge(name, self._volumes[name], context.partner(), context.timeout_s())
            if verdicts[name].must_drop_peer and name not in self._dropping:
                self._dropping.add(name)
                tasks.start_soon(self._drop_peer, name)
        self._note_holdup(verdicts)
        self._publish(self._describe(verdicts))

    def _read(self, active_units: list[str], resources: list[str]) -> dict[str, Device]:
        waiting = {name for name, device in self._stalls.devices.items() if device.has_requests}
        is_search_due = clock() >= self._search_at
        if not active_units:
            self._used = set()
        elif is_search_due:
            usage = block_devices.used_by(active_units)
            self._of_host = usage.of_host
            # A file system leaves the mount table before its last writes.
            self._used = usage.own | usage.of_host | (self._used & waiting)
        if is_search_due:
            self._search_at = clock() + SEARCH_S
        self._volumes = {name: [] for name in resources}
        for name in resources:
            # DRBD's watch reports an invalid name.
            with suppress(OperatorError):
                self._volumes[name] = [f"drbd{minor}" for minor in Resource(name).volumes()]
                if name not in self._dropping:
                    dropping.forget_if_over(name)
        return counters.read(self._used.union(*self._volumes.values()), lambda name: is_search_due or name in waiting)

    def _note_holdup(self, verdicts: Mapping[str, Verdict]) -> None:
        disks = (self._used - self._of_host) & self._stalls.devices.keys()
        stands_still = any(self._stalls.stall_of(disk).lasted_s for disk in disks)
        if not (disks or any(verdict.is_primary for verdict in verdicts.values())):
            self.held_up_at = None
        elif stands_still or any(verdict.holds_up_service for verdict in verdicts.values()):
            self.held_up_at = clock()
            with suppress(OSError):
                update(self._context.files.held_up, str(self.held_up_at))
        elif self.held_up_at is None:
            self.held_up_at = -inf

    def _describe(self, verdicts: Mapping[str, Verdict]) -> StallReport:
        warnings = []
        problem = ""
        failure = ""
        for name, verdict in verdicts.items():
            if verdict.stalled_disk:
                problem = f"the disk {verdict.stalled_disk} of DRBD resource {name} has stalled"
                kind = STALLED_DISK if verdict.is_primary else STALLED_STANDBY
                warnings.append(Caveat(f"{kind}:{name}", problem))
                if verdict.must_leave:
                    failure = problem
            elif verdict.is_peer_late:
                warnings.append(Caveat(f"{STALLED_DISK}:{name}", f"DRBD resource {name} waits for its peer"))
        disks = {stall.device for stall in map(self._stalls.stall_of, self._used) if stall.lasted_s >= STALL_S}
        disks -= {verdict.stalled_disk for verdict in verdicts.values()}
        warnings += [Caveat(f"{STALLED_DISK}:{disk}", f"the disk {disk} has stalled") for disk in sorted(disks)]
        resources = frozenset(name for name, verdict in verdicts.items() if verdict.stalled_disk)
        return StallReport(tuple(warnings), resources, problem, failure)

    def _publish(self, report: StallReport) -> None:
        if report == self.report:
            return
        for warning in report.warnings:
            if warning not in self.report.warnings:
                self._context.log(warning.text)
        self.report = report
        self._context.changed()

    async def _drop_peer(self, name: str) -> None:
        self._context.log(f"disconnecting DRBD resource {name}, whose peer's disk has stalled")
        try:
            await in_thread(dropping.drop_peer, name, self._drops[name].add(clock()), abandon_on_cancel=True)
        except (OSError, MemoryError, OperatorError) as error:
            self._context.log(f"cannot disconnect DRBD resource {name}: {error}")
            await trio.sleep(DROP_RETRY_S)
        self._dropping.remove(name)
