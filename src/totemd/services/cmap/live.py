"""Live keys: values that the daemon keeps elsewhere and copies into the configuration map when they are read."""

from collections.abc import Callable, Mapping
from typing import Final

from totemd.config.model import CmapEntry

POLL_S: Final = 1.5
"""Interval at which computed cmap keys are refreshed while a client tracks them for changes."""


class LiveKeys:
    """A set of cmap keys under one prefix whose values are computed when read.

    The callback `read` returns the current values; it may omit unchanged keys.
    """

    def __init__(self, prefix: str, read: Callable[[], Mapping[str, CmapEntry]]) -> None:
        self.prefix = prefix
        self.read = read

    def concern(self, prefix: str) -> bool:
        """Return whether a cmap lookup for `prefix` could match any key in this set of computed keys."""
        return prefix.startswith(self.prefix) or self.prefix.startswith(prefix)
