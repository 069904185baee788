"""Watches one service's disks for stalled IO. It is apart from the other watches, which a hung disk can block."""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final

import trio

from totemd.errors import OperatorError
from totemd.ha.core.local.stalls import SAMPLE_S, SEARCH_S, STALL_S, Device, Drops, Partner, Stalls, Verdict
from totemd.ha.core.model.conditions import Condition, Effect
from totemd.ha.core.model.warning_kinds import STALLED_DISK, STALLED_STANDBY, UNWATCHED
from totemd.ha.host_files import ServiceFiles, update
from totemd.ha.runner.sources.source import ServiceSource, Watched
from totemd.ha.runner.watches import block_devices
from totemd.ha.storage import counters
from totemd.ha.storage.drbd import dropping
from totemd.ha.storage.drbd.core import resources_of
from totemd.ha.storage.drbd.resource import Resource
from totemd.host.clock import clock
from totemd.host.shortage.threads import in_thread

DROP_RETRY_S: Final = 20.0


class StallWatch(ServiceSource):
    """Samples the disks of an active service, and the DRBD disks of a standby."""

    topic = "disks"

    def __init__(self, files: ServiceFiles, partner: Callable[[], Partner], log: Callable[[str], object]) -> None:
        self._files = files
        self._partner = partner
        self._log = log
        self._has_work = False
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
        self._conditions: list[Condition] = []
        self.resources: frozenset[str] = frozenset()
        """The DRBD resources whose local disk has stalled."""
        self.held_up_at: float | None = None
        """When a disk of the service last held up its IO; None while it uses none here."""

    @property
    def _has_traces(self) -> bool:
        return bool(self._stalls.devices or self._conditions) or self.held_up_at is not None

    def concerns(self, service: Watched) -> bool:
        return self._has_traces or any(map(block_devices.may_use_disk, service.scope.members))

    def pause_s(self) -> float:
        return inf if self.follows_changes else SAMPLE_S

    async def examine(self, service: Watched) -> list[Condition]:
        try:
            conditions = await self._sample(service)
        except (OSError, MemoryError) as error:
            # What has stalled stays so for all that is known, but that is no reason to kill the service.
            conditions = [one for one in self._conditions if one.effect is not Effect.FAILS and one.kind != UNWATCHED]
            conditions.append(Condition(UNWATCHED, self.topic, f"a stalled disk would go unnoticed: {error}"))
        for condition in conditions:
            if condition.is_warning and condition not in self._conditions:
                self._log(condition.text)
        self._conditions = conditions
        # While it samples, it keeps its rhythm.
        self.follows_changes = not (self._has_work or self._has_traces)
        return conditions

    async def _sample(self, service: Watched) -> list[Condition]:
        units = list(filter(block_devices.may_use_disk, service.scope.members))
        resources = resources_of(units)
        active_units = units if service.is_active else []
        self._has_work = bool(active_units or resources)
        devices = {}
        if self._has_work:
            devices = await self.in_thread(self._read, active_units, resources)
        self._stalls.sample(devices, clock())
        timeout_s = service.definition.supervision.stall_timeout_s
        verdicts = {}
        for name in resources:
            verdicts[name] = self._stalls.judge(name, self._volumes[name], self._partner(), timeout_s)
            if verdicts[name].must_drop_peer and name not in self._dropping:
                assert self.schedule is not None
                self._dropping.add(name)
                self.schedule.start_soon(partial(self._drop_peer, name))
        self._note_holdup(verdicts)
        self.resources = frozenset(name for name, verdict in verdicts.items() if verdict.stalled_disk)
        return list(self._describe(verdicts))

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
                update(self._files.held_up, str(self.held_up_at))
        elif self.held_up_at is None:
            self.held_up_at = -inf

    def _describe(self, verdicts: Mapping[str, Verdict]) -> Iterator[Condition]:
        for name, verdict in verdicts.items():
            if verdict.stalled_disk:
                text = f"the disk {verdict.stalled_disk} of DRBD resource {name} has stalled"
                kind = STALLED_DISK if verdict.is_primary else STALLED_STANDBY
                yield Condition(kind, name, text, harms_clients=verdict.is_primary)
                yield Condition(kind, "", text, Effect.BARS)
                if verdict.must_leave:
                    yield Condition(STALLED_DISK, "", text, Effect.FAILS)
            elif verdict.is_peer_late:
                yield Condition(STALLED_DISK, name, f"DRBD resource {name} waits for its peer", harms_clients=True)
        disks = {stall.device for stall in map(self._stalls.stall_of, self._used) if stall.lasted_s >= STALL_S}
        disks -= {verdict.stalled_disk for verdict in verdicts.values()}
        for disk in sorted(disks):
            yield Condition(STALLED_DISK, disk, f"the disk {disk} has stalled", harms_clients=True)
        for disk in sorted(set().union(*map(self._stalls.unwatched, self._used))):
            evidence = f"a stall of the disk {disk} would go unnoticed, because it keeps no statistics"
            yield Condition(UNWATCHED, disk, evidence, remedy=f"run: echo 1 > /sys/block/{disk}/queue/iostats")

    async def _drop_peer(self, name: str) -> None:
        self._log(f"disconnecting DRBD resource {name}, whose peer's disk has stalled")
        try:
            await in_thread(dropping.drop_peer, name, self._drops[name].add(clock()), abandon_on_cancel=True)
        except (OSError, MemoryError, OperatorError) as error:
            self._log(f"cannot disconnect DRBD resource {name}: {error}")
            await trio.sleep(DROP_RETRY_S)
        self._dropping.remove(name)
