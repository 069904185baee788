"""Translates between capabilities and what releases up to 0.3.0 announce instead (protocol/, "Member records").

Those announcements are frozen. A new capability goes only into the member record.
"""

from collections.abc import Set
from typing import Final

from totemd.totem import capabilities
from totemd.wire.packets import (
    FEATURE_AT_ONCE,
    FEATURE_BEATS,
    FEATURE_GAPS,
    FEATURE_HISTORY,
    JOIN_COPIES,
    JOIN_ECHO,
)

_FEATURES: Final = {
    capabilities.TOTEMD: FEATURE_GAPS,
    capabilities.BEATS: FEATURE_BEATS,
    capabilities.HISTORY: FEATURE_HISTORY,
    capabilities.SYNC_AT_ONCE: FEATURE_AT_ONCE,
}
# JOIN_SEQUENCER is neither sent nor read: the sequencer of 0.3.0 differs, so a ring with such a member uses the token.
_FLAGS: Final = {
    capabilities.ECHO: JOIN_ECHO,
    capabilities.COPIES: JOIN_COPIES,
}


def join_bits(names: Set[str]) -> tuple[int, int]:
    """Return the feature bits and the flags with which a join announces the capabilities `names`."""
    return (
        sum([bit for name, bit in _FEATURES.items() if name in names]),
        sum([bit for name, bit in _FLAGS.items() if name in names]),
    )


def from_join(features: int, flags: int) -> frozenset[str]:
    """Return the capabilities that a join announces. corosync's joins have no feature bits."""
    if not features:
        return frozenset()
    names = [name for name, bit in _FEATURES.items() if features & bit]
    return frozenset([capabilities.TOTEMD, *names, *from_flags(flags)])


def from_flags(flags: int) -> list[str]:
    """Return the capabilities that the header of a join announces."""
    return [name for name, bit in _FLAGS.items() if flags & bit]
