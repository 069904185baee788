"""Finds work that a unit has handed to another program, such as tmux, and that neither a stop nor a kill may reach."""

import time
from collections.abc import Mapping, Sequence
from typing import Final

from totemd.errors import printable
from totemd.ha.core.model.conditions import Condition
from totemd.ha.runner import cgroups, escapes, launches
from totemd.ha.runner.launches import Start, Suspect
from totemd.ha.runner.sources.source import HostSource, Watched
from totemd.ha.runner.units import Unit
from totemd.record import record

OUTSIDE_WORK: Final = "outside-work"
GRACE_S: Final = 1.0
"""A server may launch the work this long after the unit's command has returned."""


@record
class _Seen:
    """A unit's start that has yet to be examined."""

    service: str
    unit: Unit
    members: frozenset[str]
    began_s: float
    ended_s: float
    invocation: str


def _units_of(service: Watched) -> list[Unit]:
    """Return the units that stay active without a process, and whose payload is not known in another way."""
    if service.definition.payloads:
        return []
    units = (member.unit for member in service.scope.members.values())
    return [unit for unit in units if unit.remains and not (unit.handover or unit.payload or unit.vital)]


class OutsideWork(HostSource):
    """Searches the host's processes once for each start. What it has found outlasts the unit's stop."""

    topic = "processes"
    interval_s = 2.0

    def __init__(self) -> None:
        self._counts: dict[str, tuple[object, int]] = {}
        """By unit, its state and the number of the last start that was noted."""
        self._pending: list[_Seen] = []
        self._suspects: list[tuple[_Seen, Suspect]] = []

    def concerns(self, service: Watched) -> bool:
        return bool(_units_of(service))

    async def examine(self, services: Sequence[Watched]) -> Mapping[str, list[Condition]]:
        current = {(service.name, unit.name) for service in services for unit in _units_of(service)}
        self._counts = {name: self._counts[name] for _, name in current if name in self._counts}
        for service in services:
            for unit in _units_of(service):
                await self._note_start(service, unit)
        now_s = time.monotonic()
        if due := [seen for seen in self._pending if seen.ended_s <= now_s]:
            self._suspects += await self.in_thread(_search, due)
            self._pending = [seen for seen in self._pending if seen.ended_s > now_s]
        self._suspects = [
            (seen, suspect)
            for seen, suspect in self._suspects
            if (seen.service, seen.unit.name) in current and cgroups.start_time(suspect.pid) == suspect.start_time
        ]
        return self._conditions(now_s)

    async def _note_start(self, service: Watched, unit: Unit) -> None:
        state = service.unit_states.get(unit.name)
        if state is None or not state.is_up or self._counts.get(unit.name) == (state, state.starts):
            return
        count = state.starts
        began_us = await service.systemd.get(unit.name, "Unit", "InactiveExitTimestampMonotonic")
        ended_us = await service.systemd.get(unit.name, "Unit", "ActiveEnterTimestampMonotonic")
        invocation = bytes(await service.systemd.get(unit.name, "Unit", "InvocationID")).hex()
        self._counts[unit.name] = (state, count)
        if 0 < began_us <= ended_us:
            members = frozenset(service.scope.members)
            self._pending.append(
                _Seen(service.name, unit, members, began_us / 1e6, ended_us / 1e6 + GRACE_S, invocation)
            )

    def _conditions(self, now_s: float) -> dict[str, list[Condition]]:
        # What one unit's commands explain is no coincidence of another unit's start.
        explained = {suspect.pid for _, suspect in self._suspects if suspect.is_linked}
        found: dict[str, dict[str, Condition]] = {}
        for seen, suspect in self._suspects:
            if suspect.counts_from_s <= now_s and (suspect.is_linked or suspect.pid not in explained):
                found.setdefault(seen.service, {}).setdefault(seen.unit.name, _warning(seen.unit.name, suspect))
        return {service: list(by_unit.values()) for service, by_unit in found.items()}


def _search(due: Sequence[_Seen]) -> list[tuple[_Seen, Suspect]]:
    processes = launches.Processes()
    found = []
    for seen in due:
        lines = tuple(escapes.start_lines(seen.unit))
        start = Start(seen.began_s, seen.ended_s, seen.invocation, lines, seen.members)
        found += [(seen, suspect) for suspect in launches.suspects(processes, start)]
    return found


def _warning(unit: str, suspect: Suspect) -> Condition:
    evidence = (
        f"{printable(suspect.name)} (pid {suspect.pid} in {printable(suspect.unit)[:80]}) began with {unit}, "
        "but runs outside it, so it could run on two nodes after a move or a failover"
    )
    return Condition(
        OUTSIDE_WORK, unit, evidence, remedy="run it inside the unit, or acknowledge this if it is unrelated"
    )


SOURCE: Final = OutsideWork
