"""Raises and lowers timeouts just before and after a schedule's faults, where a change could break a lease."""

from collections.abc import Iterator
from dataclasses import replace
from random import Random
from typing import Final

from simulator.schedules.generator import parts_text
from simulator.schedules.schedule import Action, Schedule
from simulator.schedules.timeouts import timeouts_of

FACTORS: Final = (1, 1, 2, 4)
"""The multiples of the first timeout that a change can set."""
SILENCE_MIN_MS: Final = 500
_FAULTS: Final = frozenset({"split", "oneway", "bridge", "heal", "crash", "will", "start", "pause", "announce"})


def with_timeout_changes(schedule: Schedule) -> Schedule:
    """Return `schedule` with changes of totem.token or totem.silence, and with an outage that tests the last one."""
    random = Random(f"timeouts {schedule.seed}")
    has_silence = "silence" in dict(schedule.totem) or random.random() < 0.3
    times = [action.at_s for action in schedule.actions if action.verb in _FAULTS and action.at_s > 0.1]
    added: list[Action] = []
    for _ in range(random.randint(2, 6)):
        # A change takes a few rotations of the token.
        spread_s = random.choice((1, 10, 50)) * schedule.nodes * schedule.path.delay_s
        if times and random.random() < 0.5:
            at_s = random.choice(times) - random.uniform(-0.2, 1) * spread_s
        else:
            at_s = random.uniform(0.2, 1) * schedule.calm_s
            added += _partition(schedule, at_s + random.uniform(0, spread_s), random)
        added += _change(schedule, max(0.0, at_s), has_silence, random)
    if random.random() < 0.5:
        # No ring follows this one by itself.
        added += _change(schedule, schedule.calm_s + 4 * timeouts_of(schedule).lease_s, has_silence, random)
    added.append(Action(schedule.calm_s, "outage", random.randint(1, schedule.nodes)))
    added = [replace(action, at_s=round(action.at_s, 6)) for action in added]
    actions = sorted([*schedule.actions, *added], key=lambda action: action.at_s)
    return replace(schedule, actions=tuple(actions))


def _partition(schedule: Schedule, at_s: float, random: Random) -> Iterator[Action]:
    if schedule.nodes < 2 or at_s >= schedule.calm_s or random.random() < 0.3:
        return
    nodes = random.sample(range(1, schedule.nodes + 1), schedule.nodes)
    cut = random.randint(1, schedule.nodes // 2)
    yield Action(at_s, "split", 0, (parts_text(nodes[:cut], nodes[cut:]),))
    heal_s = at_s + random.uniform(0.5, 2 * max(FACTORS)) * timeouts_of(schedule).failure_s
    yield Action(min(heal_s, schedule.calm_s), "heal")


def _change(schedule: Schedule, at_s: float, has_silence: bool, random: Random) -> Iterator[Action]:
    factor = random.choice(FACTORS)
    if has_silence:
        first_ms = int(dict(schedule.totem).get("silence", SILENCE_MIN_MS))
        verb, arguments = "silence", [str(first_ms * factor)]
    else:
        verb, arguments = "reload", [str((schedule.token_ms - schedule.token_growth_ms) * factor)]
    nodes = range(1, schedule.nodes + 1)
    if schedule.managed:
        if verb == "reload":
            verb, arguments = "edit", [*arguments, "30"]
        yield Action(at_s, verb, random.choice(nodes), tuple(arguments))
        return
    apart_s = random.choice((0.0, 0.0, 0.01, 0.3))
    for nodeid in random.sample(nodes, random.choice((len(nodes), len(nodes), random.choice(nodes)))):
        yield Action(at_s + random.uniform(0, apart_s), verb, nodeid, tuple(arguments))
