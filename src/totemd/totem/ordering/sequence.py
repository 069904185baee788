"""Comparison of 32-bit sequence numbers with wraparound, compatible with corosync (protocol/, chapter "Packets").

Wraparound is recognized only for numbers within 65536 of the wrap point. In practice only token_seq wraps, because a
new ring is formed long before message numbers get that high.
"""

from typing import Final

MASK: Final = 0xFFFFFFFF
_HALF: Final = 0x80000000
_SHIFT: Final = 0x10000


def precedes(a: int, b: int) -> bool:
    """Return whether sequence number `a` comes before `b`, allowing for wraparound."""
    if a > _HALF or b > _HALF:
        return ((a - _SHIFT) & MASK) < ((b - _SHIFT) & MASK)
    return a < b


def precedes_or_equals(a: int, b: int) -> bool:
    """Return whether sequence number `a` comes before `b` or equals it, allowing for wraparound."""
    return a == b or precedes(a, b)
