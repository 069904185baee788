"""Finds and ends what the instances of our templates have active while systemd shows them as down."""

import re
from collections.abc import Callable, Mapping
from math import inf
from typing import Final

import trio

from totemd.ha.core.model.observation import CLEAR, UNEXAMINED, Observation, combine, maybe_present, unseen
from totemd.ha.core.model.templates import Payload, cleanup_of, payload_of
from totemd.ha.definitions import StoreUnavailable
from totemd.ha.runner.scope import Scope
from totemd.ha.runner.sources.source import ServiceSource, Watched
from totemd.ha.runner.systemd import Systemd, UnitState
from totemd.ha.runner.watches import drivers
from totemd.host.clock import clock
from totemd.ownership.states import State
from totemd.record import replace

PROBE_S: Final = 60.0
REPROBE_S: Final = 5.0
"""The shortest pause after a probe that has failed, or has found something amiss."""
BACKOFF: Final = 0.1
"""The pause grows to this share of the time for which the node has been unable to start."""
PROBE_VALID_S: Final = 180
RETRY_S: Final = 10.0
"""The pause after a cleanup that has failed."""
_PROBED: Final = (State.UNKNOWN, State.STOPPED, State.STRAY, State.BLOCKED)


class Payloads(ServiceSource):
    """The payloads of one service that a kill does not end.

    As a source, it says what the probes add to `look`. That means nothing unless the service is stopped.
    """

    topic = "resources"
    valid_s = PROBE_VALID_S
    follows_changes = False

    def __init__(self, systemd: Systemd, changed: Callable[[], object]) -> None:
        self._systemd = systemd
        self._changed = changed
        self.units: list[str] = []
        self.cleanups: dict[str, UnitState] = {}
        self._retry_at: dict[str, float] = {}
        self._probe_at = 0.0
        self._unable_since = inf
        self._probe_error = ""
        self._last = CLEAR
        """The result that the scheduler has."""
        self._of_others = CLEAR
        """The last result for the payloads that were not present, and that a stop therefore does not touch."""

    def follow(self, scope: Scope) -> None:
        for name, state in self.cleanups.items():
            self._systemd.unwatch(name, state)
        before = self.units
        self.units = drivers.verifiable(unit.name for unit in scope.stop_order())
        self.cleanups = {name: self._systemd.watch(name, self._changed) for name in map(cleanup_of, self.units)}
        if self.units != before:
            self._probe_at = 0.0
            self._of_others = UNEXAMINED if self.units else CLEAR
            self.restart()

    def note_started(self) -> None:
        """Take note that the next stop concerns all payloads."""
        if self._of_others != CLEAR:
            self._probe_at = 0.0
        self._of_others = CLEAR

    def note_stopped(self) -> None:
        """Take a verified stop for the latest result."""
        self.restart()

    def concerns(self, service: Watched) -> bool:
        return bool(self.units) and service.state in _PROBED

    def pause_s(self) -> float:
        return max(self._probe_at - clock(), 0)

    def first_result(self) -> Observation:
        self._last = self._of_others
        return self._last

    def lapse(self, last: Observation, cause: str) -> Observation:
        self._last = unseen(self._probe_error or "the probe of its resources does not end", last)
        return self._last

    async def examine(self, service: Watched) -> Observation | None:
        """Look for payloads that someone else has started, and for what would keep them from starting, if due."""
        if clock() < self._probe_at:
            return None
        self._probe_at = clock() + REPROBE_S
        try:
            results = await drivers.probe(service.scope, service.definition, (), adopts=True)
        except (OSError, MemoryError, StoreUnavailable) as error:
            self._probe_error = f"its resources cannot be probed: {error}"
            return self.lapse(UNEXAMINED, "") if self._last == UNEXAMINED else None
        # The units may have changed at the last moment.
        await trio.lowlevel.checkpoint_if_cancelled()
        self._probe_error = ""
        self._of_others = combine(*(result for result in results.values() if not result.is_present))
        # `look` takes over what is present. Until it has, other nodes must not read the service as absent.
        copies = (maybe_present(result.evidence) for result in results.values() if result.is_present)
        seen = combine(*copies, self._of_others)
        self._probe_at = clock() + self._next_pause_s(seen)
        # Agents print times and pids, and each change costs a write of the shared files.
        if _without_numbers(seen) != _without_numbers(self._last):
            self._last = seen
        self._changed()
        return self._last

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


def _without_numbers(seen: Observation) -> Observation:
    conditions = tuple(replace(one, evidence=re.sub(r"\d{2,}", "", one.evidence)) for one in seen.conditions)
    return replace(seen, evidence=re.sub(r"\d{2,}", "", seen.evidence), conditions=conditions)
