"""What a runner tells other nodes while it cannot write the shared files (OWN-10).

A signal is a further process group that the runner joins, named INSTANCE/SERVICE/KIND/VALUE after the runners' prefix.
So it appears among the contenders that any daemon lists as present, where it matches no instance id.
"""

from collections.abc import Iterable
from typing import Final

SIGNAL_AFTER_S: Final = 2.0
"""How long a write may stay unacknowledged before its news is signalled."""

RELEASED: Final = "released"
"""The value is the last tenure that the runner has ended."""
STATE: Final = "state"
"""The value replaces the state in the runner's owner record."""
STRAY: Final = "stray"
"""The value, 0 or 1, replaces `Fitness.stray` in the runner's report."""


def signal(instance: str, name: str, kind: str, value: object) -> str:
    """Return the signal by which runner `instance` says something about service `name`."""
    return f"{instance}/{name}/{kind}/{value}"


def signals_about(name: str, present: Iterable[str]) -> dict[tuple[str, str], str]:
    """Return the signals in `present` that concern service `name`, as {(instance, kind): value}."""
    infix = f"/{name}/"
    found = [entry.split("/") for entry in present if infix in entry]
    return {(parts[0], parts[2]): parts[3] for parts in found if len(parts) == 4 and parts[1] == name}
