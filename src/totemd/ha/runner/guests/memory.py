"""Finds how much memory a guest's definition gives it."""

from collections.abc import Sequence
from itertools import pairwise, takewhile
from typing import Final

from totemd.ha.core.model.memory import parse_mib

QEMU_DEFAULT_MIB: Final = 128


def memory_mib(kind: str, words: Sequence[str]) -> int:
    """Return the memory that the words of a definition ask for; 0 if they set no limit."""
    if kind == "qemu":
        return _of_qemu(words)
    if kind == "podman":
        return _of_podman(words)
    return 0


def _of_podman(words: Sequence[str]) -> int:
    limit_mib = 0
    for option in takewhile(lambda word: word.startswith("-"), words):
        key, _, value = option.partition("=")
        if key == "--memory":
            limit_mib = parse_mib(value, "B") or 0
    return limit_mib


def _of_qemu(words: Sequence[str]) -> int:
    main_mib = 0
    backends_mib = 0
    for option, value in pairwise(words):
        if option in ("-m", "--m"):
            main_mib = _size_in(value, "M") or main_mib
        elif option in ("-object", "--object") and "memory-backend-" in value:
            backends_mib += _size_in(value, "B")
    # Backends usually provide the memory that -m names.
    return max(main_mib, backends_mib) or QEMU_DEFAULT_MIB


def _size_in(properties: str, default_unit: str) -> int:
    for part in properties.split(","):
        if size_mib := parse_mib(part.removeprefix("size="), default_unit):
            return size_mib
    return 0
