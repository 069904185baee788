"""Common moments for a process's periodic tasks. Waking up costs an idle process more than the work that follows."""

from math import floor
from typing import Final

import trio

_ROUNDING: Final = 1e-6
"""A tick that is this share of a period away is the present one."""


def next_tick(period_s: float) -> float:
    """Return the next multiple of `period_s` on trio's clock."""
    return (floor(trio.current_time() / period_s + _ROUNDING) + 1) * period_s
