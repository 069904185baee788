"""Find new schedules for the planted faults that their stored schedules no longer expose.

    PYTHONPATH=tests/lab python tests/sim/find_schedules.py [PART OF A FAULT'S NAME ...]

Without arguments all faults are checked. The table in protocol/09-proof.md is updated too.
"""

import sys
import time
from collections import Counter
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from mutations import MUTATIONS, TESTED_MUTATIONS, Mutation, planted
from simulator.run import Outcome, run_seed
from simulator.schedules.generate import generate
from simulator.schedules.schedule import Schedule, decode_schedule, encode_schedule
from simulator.schedules.shrink import shrink
from totemd.errors import ConfigError

if TYPE_CHECKING:
    from collections.abc import Iterator

CHAPTER = Path(__file__).parents[2] / "protocol" / "09-proof.md"
TABLE_HEAD = "| in | planted fault | must violate one of |\n|---|---|---|\n"

RESEEDS = 50
"""How many other seeds a stored schedule is tried with before new schedules are generated."""

SHRINK_CPU_S = 30.0


def stored(mutation: Mutation) -> Schedule:
    return decode_schedule(mutation.path.read_text(), str(mutation.path))


def simulate(mutation: Mutation, schedule: Schedule, *, fault: bool) -> Outcome:
    """Run a schedule in the mutation's environment, with or without the fault itself."""
    with planted(mutation, fault=fault):
        return run_seed(schedule.seed, nodes=mutation.nodes, faults=mutation.faults, schedule=schedule)


def detected_at(mutation: Mutation, outcome: Outcome) -> float | None:
    """Return the time of the first violation of a property that should detect the fault, or None."""
    return min((found.time for found in outcome.violations if found.property in mutation.finds), default=None)


def exposes(mutation: Mutation, schedule: Schedule) -> bool:
    """Return whether the schedule violates an expected property with the fault, and no property without it."""
    detected = detected_at(mutation, simulate(mutation, schedule, fault=True)) is not None
    return detected and not simulate(mutation, schedule, fault=False).violations


def generated(mutation: Mutation, seed: int) -> Schedule:
    schedule = generate(seed, mutation.nodes, mutation.faults)
    return schedule if mutation.detector else replace(schedule, totem=(*schedule.totem, ("silence", "0")))


def candidates(mutation: Mutation) -> Iterator[Schedule]:
    """Yield the stored schedule with other seeds, which change only its timing and losses; then generated ones."""
    if mutation.path.exists():
        yield from (replace(stored(mutation), seed=seed) for seed in range(RESEEDS))
    if not mutation.schedule:
        yield from (generated(mutation, seed) for seed in range(mutation.seeds))


def minimize(mutation: Mutation, schedule: Schedule, cpu_s: float = SHRINK_CPU_S) -> Schedule:
    """Shrink a schedule that exposes the fault, for about `cpu_s`. Reject steps that make it much slower to replay."""
    deadline = time.process_time() + cpu_s
    accepted = [schedule]
    first = simulate(mutation, schedule, fault=True)
    steps = first.steps

    def fails(candidate: Schedule) -> bool:
        nonlocal steps
        if time.process_time() > deadline:
            return False
        try:
            outcome = simulate(mutation, candidate, fault=True)
        except ConfigError:
            return False
        if detected_at(mutation, outcome) is None or outcome.steps > 1.2 * steps + 300:
            return False
        steps = min(steps, outcome.steps)
        accepted.append(candidate)
        return True

    # Cutting off the end leaves the run up to there unchanged, so it is the step most likely to succeed.
    end_s = min(detected_at(mutation, first) or 0.0, schedule.calm_s)
    for calm_s in (round(share * end_s + 0.01, 2) for share in (0.25, 0.5, 1.0)):
        actions = tuple(action for action in schedule.actions if action.at_s <= calm_s)
        shorter = replace(schedule, actions=actions, calm_s=calm_s)
        if fails(replace(shorter, stops=())):
            break
    for verb, _ in Counter(action.verb for action in accepted[-1].actions).most_common():
        fails(replace(accepted[-1], actions=tuple(action for action in accepted[-1].actions if action.verb != verb)))
    shrink(accepted[-1], fails)
    return next(best for best in reversed(accepted) if not simulate(mutation, best, fault=False).violations)


def renew(mutation: Mutation) -> bool:
    """Replace the fault's schedule unless it still works. Return whether the stored schedule now exposes the fault."""
    if mutation.path.exists() and exposes(mutation, stored(mutation)):
        return True
    found = next((schedule for schedule in candidates(mutation) if exposes(mutation, schedule)), None)
    if found is None:
        print(f"{mutation.name}: no schedule found; raise the mutation's `seeds`, or write {mutation.path}")
        return False
    if mutation.schedule:
        # Other faults or a regression test may depend on this file's seed.
        print(f"{mutation.name}: set `seed {found.seed}` in {mutation.path}, or in a copy if the file is shared")
        return False
    mutation.path.write_text(encode_schedule(minimize(mutation, found)))
    print(f"{mutation.name}: wrote {mutation.path}")
    return True


def with_current_table(chapter: str) -> str:
    """Return the chapter's text with an up-to-date table of the planted faults."""
    before, _, rest = chapter.partition(TABLE_HEAD)
    faults = MUTATIONS + TESTED_MUTATIONS
    rows = (f"| {one.package} | {one.name} | {', '.join(dict.fromkeys(one.finds))} |\n" for one in faults)
    return before + TABLE_HEAD + "".join(rows) + "\n" + rest.partition("\n\n")[2]


def main(parts: list[str]) -> None:
    chosen = [mutation for mutation in MUTATIONS if not parts or any(part in mutation.name for part in parts)]
    if not chosen:
        sys.exit(f"no planted fault has a name that contains {' or '.join(map(repr, parts))}")
    CHAPTER.write_text(with_current_table(CHAPTER.read_text()))
    if missing := [mutation for mutation in chosen if not renew(mutation)]:
        sys.exit(f"planted faults without a working schedule: {len(missing)}")


if __name__ == "__main__":
    main(sys.argv[1:])
