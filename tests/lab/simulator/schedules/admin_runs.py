"""Adds an administrator to the schedule of a long run. `sim/administrator/world.py` describes the actions."""

from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import Final

from simulator.schedules.schedule import Action, Schedule
from simulator.schedules.timeouts import timeouts_of
from totemd.ids import NodeId

_UNSUPERVISED: Final = ("revote", "unlist")
"""Actions that change nodes without the steps that an administrator's commands take."""


class AdminRun:
    """Extends the schedule `base`. With `has_witness`, the cluster begins as two nodes and a witness."""

    def __init__(self, base: Schedule, *, has_witness: bool) -> None:
        random = self._random = Random(f"administrator {base.seed}")
        founders = max(1, base.nodes - random.choice((0, 0, 1, 2)))
        if has_witness or random.random() < 0.2:
            founders = min(2, base.nodes)
        has_witness = founders == 2 and (has_witness or random.random() < 0.7)
        votes = base.votes if any(base.votes[:founders]) and not has_witness else (1,) * base.nodes
        quorum = (("witness", str(int(has_witness))),)
        self._base = replace(base, founders=founders, votes=votes, quorum=quorum)
        self._actions = [action for action in base.actions if action.verb not in _UNSUPERVISED]
        self._nodes = list(range(1, founders + 1))
        """The nodes that the cluster will have if all commands succeed."""
        self._spares = list(range(founders + 1, base.nodes + 1))
        self._now = 6.0 + timeouts_of(base).failure_s

    def schedule(self) -> Schedule:
        """Return the schedule with a random series of commands, some of which overlap."""
        random = self._random
        kinds: list[tuple[int, Callable[[NodeId], None]]] = [
            (4, self._join),
            (3, self._leave),
            (2, self._remove),
            (2, self._replace),
            (2, lambda nodeid: self._add("move", nodeid)),
            (3, lambda nodeid: self._add("votes", nodeid, random.choice((0, 0, 1, 1, 2, 4)))),
            (3, self._witness),
            (1, lambda nodeid: self._add("override", nodeid, random.choice((0, 0, 1)), random.choice((2, 10)))),
            (2, self._recover),
            (2, self._roll_back),
            (3, lambda nodeid: self._add("clone", nodeid, random.randrange(3), random.choice((3, 12)))),
        ]
        while self._now < self._base.calm_s - 2.0:
            random.choices(kinds, [weight for weight, _ in kinds])[0][1](random.choice(self._nodes))
            self._now += random.choice((0.0, 1.0, 8.0, 20.0, self._base.calm_s / 3)) * random.random()
        actions = (action for action in self._actions if action.at_s <= self._base.calm_s + 0.3)
        return replace(self._base, actions=tuple(sorted(actions, key=lambda action: action.at_s)))

    def _add(self, verb: str, nodeid: NodeId, *arguments: float, after_s: float = 0.0) -> None:
        self._actions.append(Action(round(self._now + after_s, 4), verb, nodeid, tuple(map(str, arguments))))

    def _join(self, _: NodeId) -> None:
        if self._spares:
            self._nodes.append(self._spares.pop(0))
            self._add("add", self._nodes[-1], self._random.choice((1, 1, 1, 0, 2)))

    def _gone(self, nodeid: NodeId, after_s: float) -> None:
        """Expect the node to be removed, and let its host boot again later."""
        if len(self._nodes) > 1:
            self._nodes.remove(nodeid)
        if self._random.random() < 0.7:
            self._add("return", nodeid, after_s=after_s + self._random.choice((0.0, 0.0, 0.5, 10.0)))

    def _leave(self, nodeid: NodeId) -> None:
        self._add("retire", nodeid)
        self._gone(nodeid, 2.0)
        if self._random.random() < 0.4:
            self._now += self._random.choice((0.0, 0.3, 1.0))
            self._leave(self._random.choice(self._nodes))

    def _remove(self, nodeid: NodeId) -> None:
        self._add("remove", nodeid, self._random.randint(0, 1))
        self._gone(nodeid, 6.0)

    def _replace(self, nodeid: NodeId) -> None:
        self._add("replace", nodeid)
        self._add("return", nodeid, after_s=self._random.uniform(3.0, 20.0))

    def _witness(self, nodeid: NodeId) -> None:
        random, seconds = self._random, self._random.choice((0.2, 2.0, 8.0))
        match random.choice(("witness_add", "witness_add", "witness_remove", "witness_stop", "witness_cut")):
            case "witness_stop":
                self._add("witness_stop", 0, seconds, 0)
            case "witness_cut":
                self._add("witness_cut", nodeid, seconds, random.randint(0, 1))
            case verb:
                self._add(verb, nodeid)

    def _recover(self, nodeid: NodeId) -> None:
        others = self._random.choice((0, 0, 1, 2))
        self._add("recover", nodeid, others, self._random.randint(0, 1))
        self._now += 15.0
        for lost in [each for each in self._nodes if each != nodeid][others:]:
            self._gone(lost, 0.0)

    def _roll_back(self, nodeid: NodeId) -> None:
        self._add("snapshot", nodeid)
        self._add("rollback", nodeid, after_s=self._random.choice((1.0, 10.0, 30.0)))
