"""Finds the services that could not start, because one that they start after would not run."""

from collections import defaultdict
from collections.abc import Callable, Mapping

from totemd.ha.core.placing.placement import Placement


def stranded(
    placements: Mapping[str, Placement], starting: Mapping[str, bool], keeps_running: Callable[[str], bool]
) -> dict[str, str]:
    """Return the services that would wait for good, each with one that it waits for.

    `starting` has those that need a start, and whether that start is expected to work.
    """
    awaited: dict[str, set[str]] = {}
    dependents = defaultdict[str, list[str]](list)
    for name in starting:
        after = placements[name].definition.after
        awaited[name] = {needed for needed in after if needed in placements and not keeps_running(needed)}
        for needed in awaited[name]:
            dependents[needed].append(name)

    started = [name for name in starting if not awaited[name]]
    # The list grows while it is read. Services in a cycle never get into it.
    for name in started:
        if not starting[name]:
            continue
        for dependent in dependents[name]:
            awaited[dependent].remove(name)
            if not awaited[dependent]:
                started.append(dependent)
    return {name: min(needed) for name, needed in awaited.items() if needed}
