"""Schedules in which the holder of a lock steps out (`totemctl node pause --step-out`), and its host freezes.

With an even seed, the others must go on writing, and leave it the lock for the announced time but not much longer.
With an odd seed, any faults overlap with several pauses, and the files and locks need only be safe and recover.
Every third seed has two nodes and a witness.
"""

from random import Random
from typing import Final

from simulator.schedules.lock_runs import SLACK_S, TURN_S
from simulator.schedules.schedule import Action, NetworkPath, Schedule
from totemd.files.core.leases import RETURN_S
from totemd.ids import NodeId

HOLD_AT_S: Final = 4.0
PAUSE_AT_S: Final = 6.0
GO_ON_S: Final = 3.0
"""The time from an announcement until the others have written without its sender."""


class StepOutRun:
    """Generates one such schedule."""

    def __init__(self, seed: int, nodes: tuple[int, int]) -> None:
        random = self._random = Random(f"stepout {seed}")
        self._seed = seed
        self._has_witness = seed % 3 == 2
        self._nodes = range(1, 1 + (2 if self._has_witness else max(3, random.randint(*nodes))))
        self._holder, *self._others = random.sample(self._nodes, len(self._nodes))
        self._lease_s = random.choice((1.0, 2.0, 4.0))
        self._clock_stops = random.randint(0, 1)
        self._actions: list[Action] = []

    def _add(self, at_s: float, verb: str, nodeid: NodeId, *arguments: float | str) -> None:
        words = tuple(one if isinstance(one, str) else repr(round(float(one), 6)) for one in arguments)
        self._actions.append(Action(round(at_s, 6), verb, nodeid, words))

    def schedule(self) -> Schedule:
        """Generate the schedule of this run's seed."""
        random, is_timed = self._random, self._seed % 2 == 0
        end_s = self._timed() if is_timed else self._overlapping()
        for nodeid in self._nodes:
            self._add(0.0, "start", nodeid)
            at_s = HOLD_AT_S + (nodeid != self._holder)
            self._add(at_s, "hold", nodeid, self._lease_s, end_s - at_s, 0.0)
        for _ in range(20):
            self._add(random.uniform(PAUSE_AT_S, end_s), "work", random.choice(self._nodes), random.choice((1, 3)))
        totem = {"token": "1000", "silence": "1000", "token_coefficient": "0", "seqno_unchanged_const": "2"}
        if self._has_witness:
            totem |= {"cluster_id": f"{1:032x}", "config_version": "1", "crypto_cipher": "none"}
        return Schedule(
            seed=self._seed,
            nodes=len(self._nodes),
            votes=(1,) * len(self._nodes),
            path=NetworkPath(delay_s=0.002, loss=0.0 if is_timed else random.choice((0.0, 0.002))),
            totem=tuple(totem.items()),
            quorum=(("witness", "1"),) if self._has_witness else (),
            actions=tuple(sorted(self._actions, key=lambda action: action.at_s)),
            calm_s=round(end_s, 6),
            locks=int(is_timed),
        )

    def _timed(self) -> float:
        """Schedule one pause with its deadlines, and return the end of the run."""
        random = self._random
        seconds = random.randint(10, 14)
        free_s = seconds + RETURN_S + self._lease_s + SLACK_S + TURN_S * len(self._others)
        frozen_s = random.choice((seconds - 1, free_s))
        self._add(PAUSE_AT_S, "stepout", self._holder, seconds, frozen_s, self._clock_stops)
        self._add(PAUSE_AT_S, "spared", 0, min(seconds, frozen_s))
        self._add(PAUSE_AT_S, "failover", 0, free_s)
        self._add(PAUSE_AT_S + 0.5, "write", self._others[0], GO_ON_S - 0.5)
        for _ in range(random.randint(0, 3)):
            # No daemon restarts, because it would not know of the pause.
            verb = random.choice(("respawn", "freeze", "split", "pause"))
            self._fault(PAUSE_AT_S + GO_ON_S + random.uniform(0.0, 3.0), verb, random.choice(self._others))
        return PAUSE_AT_S + free_s + 1.0

    def _overlapping(self) -> float:
        """Schedule pauses with faults near their beginnings and ends, and return the end of the run."""
        random, at_s, end_s = self._random, PAUSE_AT_S, 0.0
        verbs = ["off", "crash", "leave", "split", "split", "oneway", "pause", "respawn", "freeze", "fulldisk"]
        verbs += ["witness_stop", "witness_cut"] * self._has_witness
        for nodeid in (self._holder, *random.choices(self._nodes, k=random.randint(1, 2))):
            seconds = random.randint(2, 6)
            frozen_s = random.choice((0.0, 0.5, 0.9, 0.9, 2.0)) * seconds
            self._add(at_s, "work", nodeid, 3)
            self._add(at_s, "stepout", nodeid, seconds, frozen_s, self._clock_stops)
            self._add(at_s + frozen_s, "work", nodeid, 3)
            for _ in range(random.randint(1, 3)):
                near_s = at_s + random.choice((0.0, 1.0, frozen_s)) + random.uniform(-0.2, 0.5)
                self._fault(near_s, random.choice(verbs), random.choice(self._nodes))
            end_s = max(end_s, at_s + max(seconds, frozen_s) + 4.0)
            at_s = random.choice((at_s, random.uniform(at_s, end_s), end_s))
        for nodeid in self._nodes:
            self._add(end_s - 0.01, "start", nodeid)
        return end_s

    def _fault(self, at_s: float, verb: str, nodeid: NodeId) -> None:
        random = self._random
        seconds = random.choice((0.1, 1.5, 3.0))
        others = [str(other) for other in self._nodes if other != nodeid]
        match verb:
            case "split" | "oneway":
                cut = f"{nodeid}|{','.join(others)}" if verb == "split" else f"{nodeid}>{random.choice(others)}"
                self._add(at_s, verb, 0, cut)
                self._add(at_s + seconds, "heal", 0)
            case "off" | "crash" | "leave":
                self._add(at_s, verb, nodeid, *([] if verb == "leave" else [random.randint(0, 1)]))
                self._add(at_s + seconds, "start", nodeid)
            case "respawn" | "witness_cut" | "witness_stop":
                self._add(at_s, verb, 0 if verb == "witness_stop" else nodeid, seconds, 0)
            case _:
                self._add(at_s, verb, nodeid, seconds)
