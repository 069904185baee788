"""Finds and ends what the instances of our templates have active while systemd shows them as down."""

from collections.abc import Callable, Mapping
from math import inf
from typing import Final

import trio

from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.observation import CLEAR, UNEXAMINED, Observation, combine, maybe_present, unseen
from totemd.ha.core.model.templates import Payload, cleanup_of, payload_of
from totemd.ha.definitions import StoreUnavailable
from totemd.ha.runner.scope import Scope
from totemd.ha.runner.systemd import Systemd, UnitState
from totemd.ha.runner.watches import drivers
from totemd.ha.runner.watches.reading import Reading
from totemd.host.clock import clock

PROBE_S: Final = 60.0
REPROBE_S: Final = 5.0
"""The shortest pause after a probe that has failed, or has found something amiss."""
BACKOFF: Final = 0.1
"""The pause grows to this share of the time for which the node has been unable to start."""
PROBE_VALID_S: Final = 180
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
        self._unable_since = inf
        self._scope = Scope()
        self._probe_error = ""
        self._of_others = CLEAR
        """The last result for the payloads that were not present, and that a stop therefore does not touch."""
        self._rescoped = trio.Event()
        self.probed = Reading(CLEAR, self._lapse, changed)
        """What the probes add to `look`. It says nothing about a service that is active here."""

    def follow(self, scope: Scope) -> None:
        self._scope = scope
        stop_order = [unit.name for unit in scope.stop_order()]
        for name, state in self.cleanups.items():
            self._systemd.unwatch(name, state)
        before, self.units = self.units, drivers.verifiable(stop_order)
        self.cleanups = {name: self._systemd.watch(name, self._changed) for name in map(cleanup_of, self.units)}
        if self.units != before:
            self._probe_at = 0.0
            self._of_others = UNEXAMINED if self.units else CLEAR
            self.probed.renew(self._of_others, inf)
            self._rescoped.set()

    def _lapse(self, last: Observation) -> Observation:
        return unseen(self._probe_error or "the probe of its resources does not end", last)

    def note_started(self) -> None:
        """Take note that the next stop concerns all payloads."""
        if self._of_others != CLEAR:
            self._probe_at = 0.0
        self._of_others = CLEAR

    def note_stopped(self) -> None:
        """Take a verified stop for the latest result."""
        self.probed.renew(self._of_others, PROBE_VALID_S if self.units else inf)

    async def keep_probing(self, definition: Callable[[], Definition]) -> None:
        """Probe until cancelled."""
        while True:
            self._rescoped = trio.Event()
            await self.probe(definition())
            with trio.move_on_after(max(self._probe_at - clock(), 0) if self.units else inf):
                await self._rescoped.wait()

    async def probe(self, definition: Definition) -> None:
        """Look for payloads that someone else has started, and for what would keep them from starting, if due."""
        units = self.units
        if not units or clock() < self._probe_at:
            return
        self._probe_at = clock() + REPROBE_S
        try:
            results = await drivers.probe(self._scope, definition, (), adopts=True)
        except (OSError, MemoryError, StoreUnavailable) as error:
            self._probe_error = f"its resources cannot be probed: {error}"
            if self.probed.observation == UNEXAMINED:
                self.probed.renew(self._lapse(UNEXAMINED), inf)
            return
        if units != self.units:
            return
        self._probe_error = ""
        self._of_others = combine(*(result for result in results.values() if not result.is_present))
        # `look` takes over what is present. Until it has, other nodes must not read the service as absent.
        copies = (maybe_present(result.evidence) for result in results.values() if result.is_present)
        seen = combine(*copies, self._of_others)
        self._probe_at = clock() + self._next_pause_s(seen)
        self.probed.renew(seen, PROBE_VALID_S)
        self._changed()

    def _next_pause_s(self, seen: Observation) -> float:
        if seen.is_absent and seen != CLEAR:
            self._unable_since = min(self._unable_since, clock())
            pause_s = BACKOFF * (clock() - self._unable_since)
            return min(max(pause_s, REPROBE_S), PROBE_S)
        self._unable_since = inf
        # A possible copy holds up the other nodes.
        return PROBE_S if seen.is_absent else REPROBE_S

    def look(self) -> dict[str, Observation]:
        """Observe the payloads, by unit. Raises OSError."""
        observations = drivers.look(self.units)
        self._retry_at = {
            unit: at for unit, at in self._retry_at.items() if not observations.get(unit, CLEAR).is_absent
        }
        return observations

    def clean_up(self, states: Mapping[str, UnitState], *, is_in_use: bool = False) -> bool:
        """Begin to end these units' next payload. Return whether that is under way. `is_in_use` makes devices wait."""
        unit = next((unit for unit, seen in self.look().items() if unit in states and not seen.is_absent), "")
        if not unit or not states[unit].is_down or self._systemd.silent_s:
            return False
        if not self.cleanups[cleanup_of(unit)].has_job:
            if clock() < self._retry_at.get(unit, 0) or (is_in_use and payload_of(unit) is Payload.DEVICE):
                return False
            self._systemd.start_soon(cleanup_of(unit))
        self._retry_at[unit] = clock() + RETRY_S
        return True
