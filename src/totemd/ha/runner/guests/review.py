"""Finds faults in the definitions of guests before a start runs into them."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from totemd.errors import OperatorError
from totemd.ha.core.model.templates import instance_of
from totemd.ha.runner.guests import containers, definition
from totemd.ha.runner.guests.memory import memory_mib
from totemd.ha.runner.guests.qemu import settings

PARSERS: Final[Mapping[str, Callable[[str, str], object]]] = {
    "nspawn": containers.nspawn_command,
    "podman": containers.podman_command,
    "qemu": settings.parse,
}
"""By kind of guest. Each takes a guest's name and the text of its definition, and raises OperatorError."""


def review(kind: str, name: str) -> int:
    """Return a guest's memory in MiB, or raise OperatorError if its definition is unusable. Blocks on the store."""
    text = definition.read(kind, name, wait_s=0)
    PARSERS[kind](name, text)
    return memory_mib(kind, definition.words(kind, name, text))


def faults(units: Iterable[str]) -> Iterator[tuple[str, str]]:
    """Yield the path and the fault of each unusable definition of these units' guests. Kept for users of 0.3.0."""
    for instance in map(instance_of, units):
        if instance and instance.kind in PARSERS:
            try:
                review(*instance)
            except definition.StoreUnavailable:
                return
            except OperatorError as error:
                yield definition.path_of(*instance), str(error)
