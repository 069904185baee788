"""Generates schedules that test the shared files and locks of two nodes with a witness."""

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from simulator.schedules.schedule import Schedule
from simulator.schedules.witness_runs import FAILOVER_S, RECOVERY_S, WitnessRun
from totemd.files.core.witness import PEER_STUCK_S, REPORT_S

STUCK_FAILOVER_S: Final = PEER_STUCK_S + 4 * REPORT_S + 1.0
"""The deadline for file writes to resume after the other node's totemd-files freezes or its disk fills up."""


class WitnessFileRun(WitnessRun):
    """Generates random fault schedules for two nodes with a witness and shared files, including totemd-files faults."""

    _is_timed = False

    def schedule(self) -> Schedule:
        """Generate the random fault schedule.

        Some schedules require file writes to resume within a deadline after a node fails. These turn off the
        simulator's random stalls of totemd-files, which could make a correct run miss the deadline.
        """
        return replace(super().schedule(), locks=int(self._is_timed))

    def _single_failures(self, at_s: float) -> float:
        """Schedule a failure of each of the two nodes in turn.

        The surviving node must keep its cluster lock, and accept file writes again within a deadline.
        """
        random, self._is_timed = self.random, True
        for nodeid in random.sample((1, 2), 2):
            verb = random.choice(("off", "crash", "leave", "split", "respawn", "freeze", "fulldisk"))
            within_s = STUCK_FAILOVER_S if verb in ("freeze", "fulldisk") else FAILOVER_S
            lasts_s = within_s + random.uniform(0.1, 2.0)
            self._add(at_s, "hold", 3 - nodeid, random.choice((1.0, 2.0)), lasts_s + 6.0, lasts_s + 6.0)
            at_s += 2.0 + random.random()
            if verb == "split":
                self._add(at_s, verb, 0, "1|2")
                self._add(at_s + lasts_s, "heal")
            else:
                arguments = {"leave": (), "respawn": (lasts_s, 0), "freeze": (lasts_s,), "fulldisk": (lasts_s,)}
                self._add(at_s, verb, nodeid, *arguments.get(verb, (0,)))
                self._add(at_s + lasts_s, "start", nodeid)
            self._add(at_s + 0.05, "write", 3 - nodeid, within_s - 0.05)
            at_s += lasts_s + RECOVERY_S
        return self._time(at_s - RECOVERY_S + 4.0)

    def _files(self, begin_s: float, calm_s: float) -> None:
        if not self._is_timed:
            super()._files(begin_s, calm_s)

    def _fault_kinds(self) -> list[tuple[int, Callable[[float], None]]]:
        return [*super()._fault_kinds(), (20, self._store_fault)]

    def _store_fault(self, at_s: float) -> None:
        verb, seconds = self.random.choice(("respawn", "freeze", "fulldisk")), self.random.choice((0.1, 1.0, 4.0))
        self._add(at_s, verb, self._victim(), seconds, *([0] if verb == "respawn" else []))
        # The run must last until the store is back.
        self._add(at_s + seconds, "work", self._victim(), 1)
