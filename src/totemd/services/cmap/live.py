"""Live keys: values that the daemon keeps elsewhere and copies into the configuration map when they are read."""

from collections.abc import Callable, Mapping
from typing import Final

from totemd.config.model import CmapEntry

POLL_S: Final = 1.5
"""Polling interval for tracked cmap keys whose values are otherwise computed only when read."""


class LiveKeys:
    """A set of cmap keys under one prefix whose values are computed when read. `read` returns those whose value may
    have changed."""

    def __init__(self, prefix: str, read: Callable[[], Mapping[str, CmapEntry]]) -> None:
        self.prefix = prefix
        self.read = read

    def concern(self, prefix: str) -> bool:
        """Return whether any of these keys may start with `prefix`."""
        return prefix.startswith(self.prefix) or self.prefix.startswith(prefix)
