"""Finds the settings that commands refuse, in definitions that have arrived as files (OWN-37)."""

from collections.abc import Collection, Mapping

from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.migrations import lacks_setup
from totemd.ownership.rules import OwnerRecord


def has_run_with(checksum: int, record: OwnerRecord | None) -> bool:
    """Return whether the units and addresses with this checksum are those with which a service last ran."""
    if record is None:
        return False
    if record.ran_with.parts:
        return record.ran_with.parts == checksum
    return lacks_setup(record) or bool(record.owner.instance)


def awaits_vetting(definition: Definition | None, record: OwnerRecord | None) -> bool:
    """Return whether the runners must look for objections to a definition (OWN-44). Its first run ends that."""
    if definition is None or not definition.is_unchecked:
        return False
    return record is None or record.ran_with.parts != definition.resources.checksum


def idle_setting(name: str, definition: Definition) -> str:
    """Return which setting has no effect, or "". That is no reason to wait: a restore that drops a node causes it."""
    if name in definition.apart_from:
        return f"{name} cannot run apart from itself"
    if definition.allow and not set(definition.prefer) <= set(definition.allow):
        return "every node in --prefer must also be allowed"
    if definition.failback and not definition.prefer:
        return "--failback needs --prefer, which names the nodes to return to"
    if definition.address_last and not (definition.resources.units and definition.resources.addresses):
        return "--address-last needs both --unit and --address"
    return ""


def contradictions(
    definitions: Mapping[str, Definition], names: Collection[str], unproven: Collection[str]
) -> dict[str, str]:
    """Return what is wrong with each service that has a fault. `definitions` has the older files first.

    `names` include the services with an invalid definition. The `unproven` have not run with their units and addresses.
    """
    found = _watchdog_clashes(definitions, unproven) | _cycles(definitions)
    for name, definition in definitions.items():
        if missing := [other for other in definition.after if other not in names]:
            found[name] = f"it starts after {missing[0]}, but there is no such service"
    return found


def _watchdog_clashes(definitions: Mapping[str, Definition], unproven: Collection[str]) -> dict[str, str]:
    """The services share the host's watchdog, which must not reset it while one of them is still stopping.

    Of two that clash, the fault lies with an unproven one, and otherwise with the later one.
    """
    terms = {name: definition.terms for name, definition in definitions.items() if definition.terms.watchdog_s}
    found = {}
    extremes: list[str] = []
    for name in sorted(terms, key=unproven.__contains__):
        short = min((*extremes, name), key=lambda one: terms[one].watchdog_s)
        slow = max((*extremes, name), key=lambda one: terms[one].stop_s)
        if name in (short, slow) and terms[short].watchdog_s < terms[slow].stop_s + 1:
            found[name] = (
                f"the --watchdog timeout of service {short} must be at least 1 s longer than "
                f"the --stop-timeout of service {slow}"
            )
        if name not in found or name not in unproven:
            extremes = [short, slow]
    return found


def _cycles(definitions: Mapping[str, Definition]) -> dict[str, str]:
    """Return the services of at least one cycle wherever there are any, in linear time."""
    found: dict[str, str] = {}
    visited: set[str] = set()
    for first in sorted(name for name, definition in definitions.items() if definition.after):
        # The path from `first`, with the services that each has yet to visit.
        path = {first: list(definitions[first].after)} if first not in visited else {}
        visited.add(first)
        while path:
            remaining = path[next(reversed(path))]
            if not remaining:
                path.popitem()
                continue
            other = remaining.pop()
            if other in path:
                cycle = list(path)[list(path).index(other) :]
                found |= dict.fromkeys(cycle, f"--after makes a cycle: {_spelled(cycle)}")
            elif other in definitions and other not in visited:
                visited.add(other)
                path[other] = list(definitions[other].after)
    return found


def _spelled(cycle: list[str]) -> str:
    shown = cycle if len(cycle) <= 5 else [*cycle[:4], "..."]
    return " after ".join([*shown, cycle[0]])


def with_dependents(
    held_back: Mapping[str, str], definitions: Mapping[str, Definition], unproven: Collection[str]
) -> dict[str, str]:
    """Add the `unproven` services that start after those that are held back. They would start without them."""
    dependents: dict[str, list[str]] = {}
    for name in sorted(unproven):
        for needed in definitions[name].after:
            dependents.setdefault(needed, []).append(name)
    found = dict(held_back)
    # The list grows while it is read.
    names = sorted(held_back)
    for needed in names:
        for name in dependents.get(needed, ()):
            if name not in found:
                found[name] = f"it starts after {needed}, whose definition has to be corrected first"
                names.append(name)
    return found
