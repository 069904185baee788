"""Finds faults in the definitions of guests before a start runs into them."""

from collections.abc import Callable, Mapping
from typing import Final

from totemd.ha.runner.guests import containers, definition
from totemd.ha.runner.guests.qemu import settings

PARSERS: Final[Mapping[str, Callable[[str, str], object]]] = {
    "nspawn": containers.nspawn_command,
    "podman": containers.podman_command,
    "qemu": settings.parse,
}
"""By kind of guest. Each takes a guest's name and the text of its definition, and raises OperatorError."""


def review(kind: str, name: str) -> None:
    """Raise OperatorError if a guest's definition is unusable. Blocks on the local store."""
    PARSERS[kind](name, definition.read(kind, name, wait_s=0))
