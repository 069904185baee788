"""Generates random fault schedules for simulations of two nodes and a witness (an external tie-breaker).

A schedule either injects one failure at a time and checks how fast the cluster recovers, or mixes all kinds of fault.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from simulator.schedules.faults import Faults
from simulator.schedules.generator import Generator
from simulator.schedules.schedule import NetworkPath, Schedule

FAILOVER_S: Final = 2.0
"""Seconds within which one node must continue alone after the other fails: 1 s to detect that, plus 1 s."""
RECOVERY_S: Final = 12.0
"""Seconds allowed for a failed node to rejoin, and for the surviving node to give the witness's vote back."""

_IMPAIRMENTS: Final[dict[str, tuple[float, ...]]] = {
    "drop": (0.6, 0.6),
    "delay": (0.4, 0.1, 0.3),
    "flap": (1.3, 0.4),
    "blackhole": (576, 576),
    "steal": (1,),
    "reject": (1,),
    "announce": (5, 3),
}


class WitnessRun(Generator):
    """Generates a random fault schedule for two nodes and a witness (an external tie-breaker).

    Some schedules have a third node, which starts without a vote.
    """

    def __init__(self, seed: int, faults: Faults) -> None:
        count = 3 if seed % 4 == 3 else 2
        super().__init__(seed, (count, count), faults)
        self.votes = tuple(self.random.sample((1, 1, 0)[:count], count))
        self.token_ms = 1000
        self.tight = True

    def schedule(self) -> Schedule:
        """Generate the fault schedule for this run's random seed.

        If the seed is a multiple of 4, faults occur one at a time. Otherwise they may overlap.
        """
        self._boot()
        path = NetworkPath(delay_s=0.001)
        if self.seed % 4 == 0:
            calm_s = self._single_failures(6.0)
        else:
            path, calm_s = replace(self._path(), delay_s=0.002), self._all_faults(self.random.uniform(1.0, 5.0))
        if self.faults.files or (self.count == 2 and self.random.random() < 0.5):
            self._files(3.0, calm_s)
        encrypted = self.faults.sealed or self.random.random() < 0.3
        totem = {"token": str(self.token_ms), "silence": "1000", "token_coefficient": "0", "downcheck": "100"}
        totem |= {"seqno_unchanged_const": "2", "cluster_id": f"{1:032x}", "config_version": "1"}
        totem |= {"secauth": "on"} if encrypted else {"crypto_cipher": "none"}
        actions = tuple(sorted(self.actions, key=lambda action: action.at_s))
        quorum = (("witness", "1"),)
        return Schedule(self.seed, self.count, self.votes, path, tuple(totem.items()), quorum, actions, calm_s)

    def _single_failures(self, at_s: float) -> float:
        random = self.random
        for _ in range(2):
            nodeid, lasts_s = self._victim(), random.uniform(FAILOVER_S + 0.1, 6.0)
            at_s += random.random()
            self._add(at_s, "survivor", 0, FAILOVER_S)
            match random.choice(("off", "crash", "will", "leave", "down", "split", "oneway")):
                case "split" | "oneway" as verb:
                    self._add(at_s, verb, 0, f"{nodeid}{'|' if verb == 'split' else '>'}{3 - nodeid}")
                    self._add(at_s + lasts_s, "heal")
                case verb:
                    self._add(at_s, verb, nodeid, *{"will": (1, 0, 0), "leave": (), "down": (lasts_s,)}.get(verb, (0,)))
                    self._add(at_s + lasts_s, "start", nodeid)
            self._add(at_s + FAILOVER_S, "edit", 3 - nodeid, self.token_ms, 30)
            at_s += lasts_s + RECOVERY_S
        return self._time(at_s - RECOVERY_S + 0.1)

    def _all_faults(self, begin_s: float) -> float:
        random = self.random
        self._faults(begin_s)
        calm_s = self._time(max(begin_s + 8.0, *(action.at_s for action in self.actions)) + 2.0)
        self._changes(begin_s, calm_s)
        self._full_disks(begin_s, calm_s)
        for _ in range(random.choice((0, 0, 1, 3)) + (self.count - 2)):
            at_s = random.uniform(begin_s, calm_s - 1.0)
            self._add(at_s, random.choice(("witness_add", "witness_remove")), self._victim())
            self._interrupt(at_s, calm_s)
        for _ in range(20):
            self._add(random.uniform(begin_s, calm_s), "send", self._victim(), 1, 30, random.randint(0, 1))
        for nodeid in sorted(self.down):
            self._add(calm_s - 0.01, "start", nodeid)
        return calm_s

    def _fault_kinds(self) -> list[tuple[int, Callable[[float], None]]]:
        return [*super()._fault_kinds(), (12, self._witness_fault), (6, self._alternate), (4, self._impair)]

    def _impair(self, at_s: float) -> None:
        nodeid, verb = self._victim(), self.random.choice(list(_IMPAIRMENTS))
        self._add(at_s, verb, nodeid, *_IMPAIRMENTS[verb])
        self._add(at_s + self.random.uniform(0.5, 8.0), "cure", nodeid)

    def _witness_fault(self, at_s: float) -> None:
        random, seconds = self.random, self.random.choice((0.2, 2.0, 8.0))
        match random.choice(("witness_stop", "witness_cut", "witness_lag")):
            case "witness_stop":
                self._add(at_s, "witness_stop", 0, seconds, int(random.random() < 0.1))
            case "witness_cut":
                self._add(at_s, "witness_cut", self._victim(), seconds, random.randint(0, 1))
            case _:
                self._add(at_s, "witness_lag", self._victim(), 2 * seconds, random.choice((1.0, 4.0, 10.0)))

    def _alternate(self, at_s: float) -> None:
        """Schedule two power losses in a row, one for each of the cluster's two voting nodes.

        During each outage, the surviving node proposes a configuration change. Between the outages, both nodes are up
        only briefly or not at all.
        """
        random = self.random
        voters = random.sample([nodeid for nodeid, votes in enumerate(self.votes, 1) if votes], 2)
        for failing, working in (voters, voters[::-1]):
            self._add(at_s, "off", failing, random.randint(0, 1))
            self._add(at_s + 2.5, "edit", working, self.token_ms, 30)
            self._add(at_s + 4.0, "start", failing)
            at_s += 4.0 + random.choice((-0.1, random.uniform(0.0, 0.3), random.uniform(0.0, 3.0)))
