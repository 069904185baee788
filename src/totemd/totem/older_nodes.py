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
    Join,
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
_SEEN_NODELIST: Final = 1
"""In the flags of a sighting: the join had a nodelist."""

# The feature bits of the encryption handshake
PROVES_ANSWERS: Final = 1
KNOWS_LINKS: Final = 2
MOVES_NODES: Final = 16
REPLACES_NODES: Final = 64
HANDSHAKE: Final = {
    capabilities.PROBE_PROOFS: PROVES_ANSWERS,
    capabilities.LINKS: KNOWS_LINKS,
    capabilities.NODE_MOVES: MOVES_NODES,
    capabilities.NODE_REPLACEMENT: REPLACES_NODES,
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


def shown_by(join: Join) -> frozenset[str]:
    """Return all capabilities that `join` shows."""
    names = from_join(join.features, join.flags)
    return names | {capabilities.NODELISTS} if join.nodelist else names


def sighting_bits(names: Set[str]) -> tuple[int, int]:
    """Return the features and flags with which a sighting passes on what `shown_by` has returned."""
    features, flags = join_bits(names)
    return features, flags | _SEEN_NODELIST if capabilities.NODELISTS in names else flags


def from_sighting(features: int, flags: int) -> frozenset[str]:
    """Return the capabilities in a sighting."""
    names = from_join(features, flags)
    return names | {capabilities.NODELISTS} if flags & _SEEN_NODELIST else names


def from_handshake(features: int) -> list[str]:
    """Return the capabilities that an encryption handshake announces."""
    return [name for name, bit in HANDSHAKE.items() if features & bit]
