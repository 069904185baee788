"""Finds and ends what the instances of our templates have active while systemd shows them as down."""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Final

from totemd.ha.core.templates import Payload, cleanup_of, payload_of
from totemd.ha.definitions import StoreUnavailable
from totemd.ha.runner.lifecycle import drivers
from totemd.ha.runner.scope import Scope
from totemd.ha.runner.systemd import Systemd, UnitState
from totemd.host.clock import clock

PROBE_S: Final = 60.0
RETRY_S: Final = 10.0
"""The pause after a cleanup that has failed."""


class Payloads:
    """The payloads of one service that a kill does not end."""

    def __init__(self, systemd: Systemd, changed: Callable[[], object]) -> None:
        self._systemd, self._changed = systemd, changed
        self.units: list[str] = []
        self.cleanups: dict[str, UnitState] = {}
        self._retry_at: dict[str, float] = {}
        self._probe_at = 0.0

    def follow(self, stop_order: Iterable[str]) -> None:
        for name, state in self.cleanups.items():
            self._systemd.unwatch(name, state)
        before, self.units = self.units, drivers.verifiable(stop_order)
        self.cleanups = {name: self._systemd.watch(name, self._changed) for name in map(cleanup_of, self.units)}
        if self.units != before:
            self._probe_at = 0.0

    async def probe(self, scope: Scope) -> None:
        """Look for payloads that someone else has started, if that is due. Raises OSError."""
        if clock() >= self._probe_at:
            with suppress(StoreUnavailable):
                await drivers.probe(scope, (), adopts=True)
                self._probe_at = clock() + PROBE_S

    def remains(self) -> dict[str, str]:
        """Describe the active payloads, by unit. Raises OSError."""
        found = {unit: seen.evidence for unit, seen in drivers.look(self.units).items() if not seen.is_absent}
        self._retry_at = {unit: at for unit, at in self._retry_at.items() if unit in found}
        return found

    def clean_up(self, states: Mapping[str, UnitState], *, is_in_use: bool = False) -> bool:
        """Begin to end these units' next payload. Return whether that is under way. `is_in_use` makes devices wait."""
        unit = next((unit for unit in self.remains() if unit in states), "")
        if not unit or not states[unit].is_down or self._systemd.silent_s:
            return False
        if not self.cleanups[cleanup_of(unit)].has_job:
            if clock() < self._retry_at.get(unit, 0) or (is_in_use and payload_of(unit) is Payload.DEVICE):
                return False
            self._systemd.start_soon(cleanup_of(unit))
        self._retry_at[unit] = clock() + RETRY_S
        return True
