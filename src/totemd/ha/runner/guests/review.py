"""Finds faults in the definitions of guests before a start runs into them."""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from totemd.errors import OperatorError
from totemd.ha.runner.guests import containers, definition
from totemd.ha.runner.guests.qemu import settings

PARSERS: Final[Mapping[str, Callable[[str, str], object]]] = {
    "nspawn": containers.nspawn_command,
    "podman": containers.podman_command,
    "qemu": settings.parse,
}
"""By kind of guest. Each takes a guest's name and the text of its definition, and raises OperatorError."""

_UNIT: Final = re.compile(r"ha-(\w+)@(.+)\.service")


def faults(units: Iterable[str]) -> Iterator[tuple[str, str]]:
    """Yield the path and the fault of each unusable definition of these units' guests. Blocks on the local store."""
    for match in map(_UNIT.fullmatch, units):
        if match and match[1] in PARSERS:
            kind, name = match.groups()
            try:
                PARSERS[kind](name, definition.read(kind, name, wait_s=0))
            except definition.StoreUnavailable:
                return
            except OperatorError as error:
                yield definition.path_of(kind, name), str(error)
