"""Cmap keys, such as statistics, whose values are fetched on demand instead of being updated on every change."""

from collections.abc import Callable, Mapping
from typing import Final

from totemd.config.model import CmapEntry

POLL_S: Final = 1.5
"""How often computed keys, such as statistics, are polled for changes while a client tracks them."""


class LiveKeys:
    """A set of cmap keys under one prefix whose values are computed when read.

    The callback `read` returns the current values; it may omit unchanged keys.
    """

    def __init__(self, prefix: str, read: Callable[[], Mapping[str, CmapEntry]]) -> None:
        self.prefix = prefix
        self.read = read

    def concern(self, prefix: str) -> bool:
        """Return whether a cmap query for the keys under `prefix` could match any key under `self.prefix`."""
        return prefix.startswith(self.prefix) or self.prefix.startswith(prefix)
