"""Finds work that a unit has handed to another program, such as tmux, and that neither a stop nor a kill may reach.

Such a service needs fencing (OWN-14). Work that outlasts the service's stop may be a copy of it (OWN-33).
"""

import time
from collections.abc import Callable
from math import inf
from typing import Final

import trio

from totemd.errors import printable
from totemd.ha.core.model.observation import CLEAR, Observation, maybe_present
from totemd.ha.core.placing.risks import Reason, accepts
from totemd.ha.runner import cgroups, escapes, launches
from totemd.ha.runner.launches import Start, Suspect
from totemd.ha.runner.sources.source import ServiceSource, Watched
from totemd.ha.runner.units import Unit
from totemd.record import replace

GRACE_S: Final = 1.0
"""A server may launch the work this long after the unit's command has returned."""


def _units_of(service: Watched) -> list[Unit]:
    """Return the units that hand work over or stay active without a process, unless their payload is known."""
    if service.definition.payloads:
        return []
    units = (member.unit for member in service.scope.members.values())
    return [unit for unit in units if (unit.remains or unit.handover) and not (unit.payload or unit.vital)]


class OutsideWork(ServiceSource):
    """Searches the host's processes once for each start of a unit. Its result counts while the service is stopped."""

    topic = "processes"
    interval_s = 2.0

    def __init__(self, changed: Callable[[], object]) -> None:
        """`changed()` is called when `evidence` has changed."""
        self._changed = changed
        self._searched: dict[str, tuple[object, int]] = {}
        """By unit, its state and the number of the last start for which there was a search."""
        self._suspects: list[tuple[str, Suspect]] = []
        self._is_idle = False
        self.evidence: dict[str, str] = {}
        """By unit, a process that it has had launched."""

    def concerns(self, service: Watched) -> bool:
        return bool(self._suspects or self.evidence or _units_of(service))

    def pause_s(self) -> float:
        return inf if self._is_idle else self.interval_s

    async def examine(self, service: Watched) -> Observation:
        for unit in _units_of(service):
            await self._search(service, unit)
        self._suspects = [
            (name, suspect)
            for name, suspect in self._suspects
            if name in service.scope.members and cgroups.start_time(suspect.pid) == suspect.start_time
        ]
        self._is_idle = not (service.is_active or self._suspects)
        evidence: dict[str, str] = {}
        for name, suspect in self._suspects:
            if suspect.counts_from_s <= time.monotonic():
                where = f"pid {suspect.pid} in {printable(suspect.unit)[:80]}"
                evidence.setdefault(name, f"it has had {printable(suspect.name)} launched as {where}")
        if evidence != self.evidence:
            self.evidence = evidence
            self._changed()
        for name, text in evidence.items():
            if not accepts(service.definition, name, Reason.OUTSIDE_WORK):
                return maybe_present(f"the work of {name} has outlasted its stop: {text}")
        return CLEAR

    async def _search(self, service: Watched, unit: Unit) -> None:
        state = service.unit_states.get(unit.name)
        if state is None or not state.is_up or self._searched.get(unit.name) == (state, state.starts):
            return
        count = state.starts
        began_us = await service.systemd.get(unit.name, "Unit", "InactiveExitTimestampMonotonic")
        ended_us = await service.systemd.get(unit.name, "Unit", "ActiveEnterTimestampMonotonic")
        invocation = bytes(await service.systemd.get(unit.name, "Unit", "InvocationID")).hex()
        ended_s = ended_us / 1e6 + GRACE_S
        await trio.sleep(min(max(ended_s - time.monotonic(), 0), GRACE_S))
        if 0 < began_us <= ended_us:
            start = Start(began_us / 1e6, ended_s, invocation, (), frozenset(service.scope.members))
            self._suspects += [(unit.name, suspect) for suspect in await self.in_thread(_suspects, unit, start)]
        self._searched[unit.name] = (state, count)


def _suspects(unit: Unit, start: Start) -> list[Suspect]:
    return list(launches.suspects(launches.Processes(), replace(start, lines=tuple(escapes.start_lines(unit)))))
