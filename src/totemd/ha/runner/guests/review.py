"""Finds faults in the definitions of guests before a start runs into them."""

from collections.abc import Callable, Mapping
from typing import Final

from totemd.client import TotemdClientError
from totemd.client._files import files_at
from totemd.ha.runner.guests import containers, definition
from totemd.ha.runner.guests.memory import memory_mib
from totemd.ha.runner.guests.qemu import blueprint, settings

_ANSWER_S: Final = 2.0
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


def running_mib(kind: str, name: str) -> int:
    """Return the memory that a QEMU guest has last booted with, which a move needs, or 0. Blocks on the store."""
    if kind != settings.KIND:
        return 0
    try:
        with files_at(None, "guest", _ANSWER_S) as files:
            published = blueprint.read(files, name)
    except TotemdClientError as error:
        raise definition.StoreUnavailable(str(error)) from None
    return memory_mib(kind, published.command) if published else 0
