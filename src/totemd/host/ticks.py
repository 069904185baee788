"""Common moments for a process's periodic tasks. Waking up costs an idle process more than the work that follows."""

import trio

from totemd.host.clock import next_multiple


def next_tick(period_s: float) -> float:
    """Return the next multiple of `period_s` on trio's clock."""
    return next_multiple(trio.current_time(), period_s)
