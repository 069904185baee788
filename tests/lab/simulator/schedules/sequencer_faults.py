"""Cuts the sequencer off with submissions in flight, which faults at random times seldom do."""

from collections.abc import Iterator
from dataclasses import replace
from random import Random
from typing import Final

from simulator.schedules.faults import Faults
from simulator.schedules.generator import parts_text
from simulator.schedules.schedule import Action, Schedule
from totemd.totem.sequencing.state import BACKLOG_BYTES

SHARE: Final = 0.35
"""The fraction of the eligible schedules that end with this fault."""

REGROUP_TOKENS: Final = 5
"""The time that a new ring is given to form, in token timeouts."""


def with_lost_sequencer(schedule: Schedule, faults: Faults, token_s: float) -> Schedule:
    """Return `schedule`, sometimes with the loss of the sequencer after its other faults."""
    random = Random(f"sequencer {schedule.seed}")
    reconfigures = faults.managed or faults.nodelists or faults.device or faults.keys
    if schedule.nodes < 3 or not faults.partitions or reconfigures or random.random() >= SHARE:
        return schedule
    added = [replace(action, at_s=round(action.at_s, 6)) for action in _actions(schedule, faults, token_s, random)]
    actions = sorted([*schedule.actions, *added], key=lambda action: action.at_s)
    return replace(schedule, actions=tuple(actions), calm_s=added[-1].at_s)


def _actions(schedule: Schedule, faults: Faults, token_s: float, random: Random) -> Iterator[Action]:
    nodes, hop_s = range(1, schedule.nodes + 1), schedule.path.delay_s
    yield Action(schedule.calm_s, "heal")
    at_s = schedule.calm_s + REGROUP_TOKENS * token_s
    sequencer = random.choice((1, random.choice(nodes)))
    others = [nodeid for nodeid in nodes if nodeid != sequencer]
    if sequencer != 1:
        # Its backlog gets it appointed.
        yield Action(at_s, "send", sequencer, ("1", str(2 * BACKLOG_BYTES), "0"))
        at_s += random.uniform(1, 12) * hop_s
    # Its paths fail one by one, so that the members know different parts of the order.
    for _ in range(random.randint(6, 16)):
        at_s += random.uniform(0, hop_s / 2)
        if random.random() < 0.3:
            member = random.choice(others)
            yield Action(at_s, "oneway", 0, (random.choice((f"{sequencer}>{member}", f"{member}>{sequencer}")),))
        size, safe = random.choice(("30", "30", "3000")), random.choice("00001")
        yield Action(at_s, "send", random.choice(nodes), ("1", size, safe))
        if faults.files:
            yield Action(at_s, "work", random.choice(nodes), ("1",))
    yield Action(at_s, "split", 0, (parts_text([sequencer], others),))
    end_s = at_s + REGROUP_TOKENS * token_s
    if faults.ghosts and random.random() < 0.6:
        # It dies as it installs the next ring, so the members after it abort their recovery.
        yield Action(at_s, "ghost", others[0], ("sync", "0"))
        yield Action(end_s, "start", others[0])
    yield Action(end_s, "heal")
