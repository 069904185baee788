"""Comparison of 32-bit sequence numbers, compatible with corosync (protocol/, chapter "Packets").

If either operand is in the upper half, both are first shifted down by 64 Ki, so wraparound is only recognized within 64
Ki of the limit. A ring is renewed long before its message numbers get there, but token_seq does wrap.
"""

from typing import Final

MASK: Final = 0xFFFFFFFF
_HALF: Final = 0x80000000
_SHIFT: Final = 0x10000


def precedes(a: int, b: int) -> bool:
    """Return whether `a` comes before `b`."""
    if a > _HALF or b > _HALF:
        return ((a - _SHIFT) & MASK) < ((b - _SHIFT) & MASK)
    return a < b


def precedes_or_equals(a: int, b: int) -> bool:
    """Return whether `a` comes before `b` or equals it."""
    return a == b or precedes(a, b)
