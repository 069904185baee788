"""Cmap keys, such as statistics, whose values are fetched on demand instead of being updated on every change."""

from collections.abc import Callable, Mapping
from typing import Final

from totemd.config.model import CmapEntry

POLL_S: Final = 1.5
"""Seconds between refreshes of on-demand cmap keys, such as statistics, while a client tracks them for changes."""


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
