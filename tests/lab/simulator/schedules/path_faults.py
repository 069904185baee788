"""Adds the faults of a network that half works to any schedule: lost multicast, and broken unicast paths."""

from collections.abc import Iterator
from dataclasses import replace
from random import Random

from simulator.schedules.schedule import Action, Schedule
from simulator.schedules.timeouts import timeouts_of


def with_path_faults(schedule: Schedule) -> Schedule:
    """Return `schedule` with path faults added. knet has no multicast, and the fault set `links` cuts its paths."""
    # The deadlines of a timed failover allow for no further fault.
    if schedule.links or schedule.nodes < 2 or schedule.locks:
        return schedule
    random = Random(f"paths {schedule.seed}")
    kinds = random.choice(((_multicast,), (_multicast,), (_unicast,), (_unicast,), (_multicast, _unicast)))
    added = [action for kind in kinds for action in kind(schedule, random)]
    # The sort is stable, so a fault at time 0 precedes the first start.
    return replace(schedule, actions=tuple(sorted([*added, *schedule.actions], key=lambda action: action.at_s)))


def _multicast(schedule: Schedule, random: Random) -> Iterator[Action]:
    """Stop multicast for all nodes or for some, up to three times. Sometimes it never returns."""
    nodes = range(1, schedule.nodes + 1)
    times = sorted(round(random.uniform(0.0, schedule.calm_s), 6) for _ in range(random.choice((1, 2, 2, 4, 5))))
    if random.random() < 0.3:
        times[0] = 0.0
    for index in range(0, len(times), 2):
        deaf = nodes if random.random() < 0.5 else sorted(random.sample(nodes, random.randint(1, schedule.nodes - 1)))
        is_last = index + 1 == len(times)
        yield Action(times[index], "nomulticast", 0, (",".join(map(str, deaf)), str(int(is_last))))
        if not is_last:
            yield Action(times[index + 1], "multicast")
    if random.random() < 0.5:
        # A membership change needs more broadcasts than a running ring.
        at_s, nodeid = random.uniform(times[0], schedule.calm_s), random.choice(nodes)
        back_s = at_s + random.uniform(0.0, 5 * timeouts_of(schedule).failure_s)
        if back_s < schedule.calm_s and not schedule.has_witness:
            yield Action(round(at_s, 6), "leave", nodeid)
            yield Action(round(back_s, 6), "start", nodeid)


def _unicast(schedule: Schedule, random: Random) -> Iterator[Action]:
    """Break the unicast path between two nodes, in one direction or in both, for most of the run."""
    one, other = random.sample(range(1, schedule.nodes + 1), 2)
    pairs = f"{one}>{other}" if random.random() < 0.75 else f"{one}>{other},{other}>{one}"
    begin_s = 0.0 if random.random() < 0.2 else random.uniform(0.0, 0.3 * schedule.calm_s)
    yield Action(round(begin_s, 6), "nounicast", 0, (pairs,))
    if random.random() < 0.3:
        yield Action(round(random.uniform(begin_s, schedule.calm_s), 6), "unicast")
