"""Shrinks a failing schedule by removing everything that is not needed to violate the same property.

This is delta debugging (Zeller and Hildebrandt, "Simplifying and isolating failure-inducing input", 2002) over the
actions. It also tries removing whole nodes, network faults and configuration options.
"""

from collections.abc import Callable, Iterator
from dataclasses import replace

from simulator.schedules.schedule import LINK_VERBS, Action, NetworkPath, Schedule

type Fails = Callable[[Schedule], bool]
"""A function that runs a schedule and returns whether it still causes the violation being investigated."""

RUNS_MAX = 400
"""Maximum number of simulations spent on minimizing one failing schedule."""


def shrink(schedule: Schedule, fails: Fails, runs: int = RUNS_MAX) -> tuple[Schedule, int]:
    """Remove as much as possible from a failing simulation's `schedule`, using at most `runs` simulations.

    The callback `fails` tests a candidate. Return (the smallest schedule that still fails, the simulations used).
    """
    shrinker = _Shrinker(schedule, fails, runs)
    shrinker.work()
    return shrinker.best, runs - shrinker.runs_left


class _Shrinker:
    def __init__(self, schedule: Schedule, fails: Fails, runs: int) -> None:
        self.best = schedule
        self.runs_left = runs
        self._fails = fails

    def work(self) -> None:
        """Keep removing parts of the failing schedule until nothing more can go, or the budget of
        simulations is used up."""
        while self.runs_left > 0:
            before = self.best
            self._fewer_nodes()
            self._fewer_actions()
            self._simplify()
            if self.best == before:
                return

    def _keep_if_failing(self, candidate: Schedule) -> bool:
        if self.runs_left <= 0 or candidate == self.best:
            return False
        self.runs_left -= 1
        if not self._fails(candidate):
            return False
        self.best = candidate
        return True

    def _fewer_nodes(self) -> None:
        while self.best.nodes > 1 and any(
            self._keep_if_failing(without_node(self.best, nodeid)) for nodeid in range(self.best.nodes, 0, -1)
        ):
            pass

    def _fewer_actions(self) -> None:
        """Shrink the failing schedule by removing chunks of actions, halving the chunk size after each pass."""
        size = max(1, len(self.best.actions) // 2)
        while size and self.runs_left > 0:
            position = 0
            while position < len(self.best.actions):
                actions = self.best.actions
                if not self._keep_if_failing(
                    replace(self.best, actions=actions[:position] + actions[position + size :])
                ):
                    position += size
            size //= 2

    def _simplify(self) -> None:
        while self.best.links > 1 and any(
            self._keep_if_failing(without_link(self.best, number)) for number in range(self.best.links - 1, -1, -1)
        ):
            pass
        for candidate in _simplifications(self.best):
            # Each simplification is applied to the best schedule so far, so that they add up.
            self._keep_if_failing(candidate(self.best))


def _simplifications(schedule: Schedule) -> Iterator[Callable[[Schedule], Schedule]]:
    yield lambda best: replace(best, path=NetworkPath(delay_s=best.path.delay_s, jitter=best.path.jitter))
    for name in ("loss", "duplication", "late"):
        yield lambda best, name=name: replace(best, path=replace(best.path, **{name: 0.0}))  # type: ignore[misc]
    yield lambda best: replace(best, one_socket=0)
    yield lambda best: replace(best, votes=(1,) * best.nodes)
    for option in (each for each in schedule.quorum if each[0] != "witness"):
        yield lambda best, option=option: replace(best, quorum=tuple(o for o in best.quorum if o != option))  # type: ignore[misc]
    for option in schedule.totem:
        if option[0] not in ("token", "token_coefficient", *(("cluster_id", "secauth") if schedule.founders else ())):
            yield lambda best, option=option: replace(best, totem=tuple(o for o in best.totem if o != option))  # type: ignore[misc]
    for stop in schedule.stops:
        yield lambda best, stop=stop: replace(best, stops=tuple(s for s in best.stops if s != stop))  # type: ignore[misc]
    yield _one_message_each
    yield lambda best: replace(best, calm_s=max([0.0, *(action.at_s for action in best.actions)]))


def _one_message_each(schedule: Schedule) -> Schedule:
    def less(action: Action) -> Action:
        return replace(action, arguments=("1", "30", action.arguments[2])) if action.verb == "send" else action

    return replace(schedule, actions=tuple(map(less, schedule.actions)))


def without_node(schedule: Schedule, nodeid: int) -> Schedule:
    """Return a copy of a simulation's `schedule` without node `nodeid`. Higher node ids move down by one."""

    def moved(word: str) -> str:
        return str(int(float(word)) - (float(word) > nodeid))

    actions = []
    for action in schedule.actions:
        if action.node == nodeid:
            continue
        arguments: tuple[str, ...] | None = action.arguments
        if action.verb in ("split", "bridge"):
            arguments = _parts_without(action.arguments[0], nodeid, moved)
        elif action.verb == "oneway":
            arguments = _pairs_without(action.arguments[0], nodeid, moved)
        elif action.verb == "cut":
            pairs = _pairs_without(action.arguments[1], nodeid, moved)
            arguments = pairs and (action.arguments[0], *pairs)
        elif action.verb in ("vote", "revote", "unlist", "kill", "accuse", "nojoin"):
            target, *number = action.arguments
            arguments = (moved(target), *number) if float(target) != nodeid else None
        elif action.verb == "list":
            listed = [word for word in action.arguments[0].split(",") if int(word) != nodeid] or [str(action.node)]
            arguments = ",".join(map(moved, listed)), action.arguments[1]
        elif action.verb == "renumber":
            arguments = None if nodeid in map(float, action.arguments) else tuple(map(moved, action.arguments))
        if arguments is not None:
            actions.append(replace(action, node=action.node - (action.node > nodeid), arguments=arguments))
    stops = (
        replace(stop, nodes=tuple(other - (other > nodeid) for other in stop.nodes if other != nodeid))
        for stop in schedule.stops
    )
    votes = tuple(n for i, n in enumerate(schedule.votes, 1) if i != nodeid)
    return replace(
        schedule,
        nodes=schedule.nodes - 1,
        founders=schedule.founders - (1 <= nodeid <= schedule.founders > 1),
        votes=votes if any(votes) else (1,) * len(votes),
        quorum=tuple(option for option in schedule.quorum if option[0] != "two_node" or schedule.nodes > 2),
        actions=tuple(actions),
        stops=tuple(stop for stop in stops if stop.nodes),
    )


def without_link(schedule: Schedule, number: int) -> Schedule:
    """Return a copy of a simulation's `schedule` without link `number`. Higher link numbers move down by one."""
    actions = []
    for action in schedule.actions:
        if action.verb in LINK_VERBS:
            link, *arguments = action.arguments
            if int(link) == number:
                continue
            action = replace(action, arguments=(str(int(link) - (int(link) > number)), *arguments))
        actions.append(action)
    return replace(schedule, links=schedule.links - 1, actions=tuple(actions))


def _parts_without(text: str, nodeid: int, moved: Callable[[str], str]) -> tuple[str, ...] | None:
    parts = [[moved(word) for word in part.split(",") if word and int(word) != nodeid] for part in text.split("|")]
    kept = [",".join(part) for part in parts if part]
    return ("|".join(kept),) if len(kept) > 1 else None


def _pairs_without(text: str, nodeid: int, moved: Callable[[str], str]) -> tuple[str, ...] | None:
    pairs = [pair.split(">") for pair in text.split(",")]
    kept = [f"{moved(a)}>{moved(b)}" for a, b in pairs if nodeid not in (int(a), int(b))]
    return (",".join(kept),) if kept else None
