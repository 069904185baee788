"""Generates schedules in which guests move live, while something happens in one of the phases."""

from itertools import product
from random import Random
from typing import Final

from simulator.schedules.schedule import GUEST_MOVE_WORDS, Action, NetworkPath, Schedule
from simulator.schedules.service_runs import BEGIN_S, TOTEM

ROUNDS: Final = 3
ROUND_S: Final = 30.0
RESET_S: Final = 24.0
"""When, within a round, the administrator ends drains and maintenance, and starts the guests."""


def migration_run(seed: int, nodes: tuple[int, int]) -> Schedule:
    """Return the schedule of a seed. Consecutive seeds go through all combinations of phase, node and event."""
    random = Random(f"migration {seed}")
    count = max(3, random.randint(*nodes))
    causes, *aspects = GUEST_MOVE_WORDS
    cases = list(product(*aspects))
    Random(0).shuffle(cases)
    guests = [str(number) for number in range(random.choice((1, 1, 3)))]

    actions = [Action(0.0, "start", nodeid) for nodeid in range(1, count + 1)]
    actions += [Action(2.0, "service_add", 0, (guest, "3", "2", "0", "1", "0")) for guest in guests]
    for number in range(ROUNDS):
        at_s = BEGIN_S + number * ROUND_S
        case = cases[(seed * ROUNDS + number) % len(cases)]
        delay_s = random.choice((0.0, random.uniform(0.0, 0.1), random.uniform(0.0, 0.3)))
        seconds = random.choice((random.uniform(0.3, 3.0), random.uniform(3.0, 15.0)))
        words = (random.choice(causes), *case, random.choice(guests), f"{delay_s:.3f}", f"{seconds:.2f}")
        actions.append(Action(at_s, "guest_move", 0, words))
        actions.append(Action(at_s + RESET_S, "service_policy", 0, ("0", "0")))
        actions += [Action(at_s + RESET_S, "service_start", 0, (guest, "0")) for guest in guests]
    calm_s = BEGIN_S + ROUNDS * ROUND_S
    return Schedule(seed, count, (1,) * count, NetworkPath(delay_s=0.001), TOTEM, (), tuple(actions), calm_s)
