"""What the order between services (`Definition.after`) means for an administrator's requests. No IO."""

from collections.abc import Collection
from graphlib import CycleError, TopologicalSorter

from totemd.client.errors import Refused
from totemd.ha.core.model.definitions import Definition
from totemd.ha.status import View
from totemd.ownership.states import State


def check_acyclic(view: View, name: str, new: Definition) -> None:
    """Raise Refused if the service would wait for itself, through any number of others."""
    definitions = {**view.snapshot.definitions, name: new}
    paths, seen = [[name]], {name}
    for path in paths:
        for other in definitions[path[-1]].after:
            if other == name:
                cycle = " after ".join([*path, name])
                raise Refused("invalid", f"--after would make a cycle, in which no service can start: {cycle}")
            if other in definitions and other not in seen:
                seen.add(other)
                paths.append([*path, other])


def dependents(view: View, name: str) -> list[str]:
    """Return the services that start after the service `name`."""
    return sorted(other for other, one in view.snapshot.definitions.items() if name in one.after and other != name)


def dependents_first(view: View, names: Collection[str]) -> list[str]:
    """Return the services so that each precedes those that it starts after. Raise Refused if there is a cycle."""
    sorter = TopologicalSorter[str](dict.fromkeys(names, ()))
    for name in names:
        for needed in view.snapshot.definitions[name].after:
            if needed in names:
                sorter.add(needed, name)
    try:
        return list(sorter.static_order())
    except CycleError as error:
        cycle = " after ".join(error.args[1])
        raise Refused("invalid", f"--after makes a cycle, in which no service could start again: {cycle}") from None


def check_unneeded(view: View, name: str, leaving: Collection[str] = ()) -> None:
    """Raise Refused if the service exists, and others than those `leaving` with it start after it."""
    commands = []
    for other in dependents(view, name) if name in view.names else ():
        if other in leaving:
            continue
        kept = " ".join(f"--after {one}" for one in view.snapshot.definitions[other].after if one != name)
        commands.append(f"`totemctl service set {other} {kept or '--clear after'}`")
    if commands:
        text = f"{name} cannot be removed while other services start after it: first run {' and '.join(commands)}"
        raise Refused("invalid", text)


def holdup(view: View, definition: Definition) -> str:
    """Name a service that keeps this one from starting and is not on its way, with the remedy; "" if there is none."""
    needed = list(definition.after)
    for name in needed:
        if name not in view.snapshot.definitions or view.placement(name).standing.runs:
            continue
        other = view.snapshot.definitions[name]
        if not other.started:
            return f"{name}, which is stopped: run `totemctl service start {name}`"
        needs_repair = view.service(name).state in (State.FAILED, State.BLOCKED, State.LOST)
        if needs_repair or view.in_maintenance(name) or view.awaits_check(name):
            return f"{name}, which cannot start now: see `totemctl service status {name}`"
        needed.extend(one for one in other.after if one not in needed)
    return ""


def check_startable(view: View, name: str) -> None:
    """Raise Refused if the service might stay down after a restart or move."""
    placement = view.placement(name)
    cause = holdup(view, placement.definition)
    if not cause and placement.standing.runs and placement.awaited:
        cause = f"{placement.awaited[0]}, which does not run yet: try again when it does"
    if cause:
        raise Refused("invalid", f"nothing was changed, because {name} cannot start again without {cause}")
