"""The status warning for a host that gives the daemon too little CPU time."""

from collections.abc import Iterator
from typing import Final

from totemd.ids import NodeId
from totemd.node.nodelist.report import RingWarning

PROCESSOR: Final = "processor"

SHORT_S: Final = 0.002
"""Scheduling delay per wake-up that counts as CPU starvation. At this level it dominates message latency."""

ENOUGH_S: Final = 0.001
"""Scheduling delay below which a starved host counts as recovered."""

LOOKS: Final = 5
"""Approximate number of samples in the moving average of the scheduling delay."""

LASTS_LOOKS: Final = 60
"""Number of consecutive samples with high scheduling delay (two minutes) before a warning, so that brief episodes are
not reported."""


class Processor:
    """Tracks whether the daemon gets a CPU when it needs one."""

    def __init__(self) -> None:
        self._wait_s = 0.0
        self._starved_samples = 0
        """Number of consecutive samples in which the average scheduling delay was too high."""

    def looked_at(self, wait_s: float) -> None:
        """Record the average scheduling delay per wake-up since the previous sample."""
        self._wait_s += (wait_s - self._wait_s) / LOOKS
        self._starved_samples = (
            self._starved_samples + 1 if self._wait_s >= (ENOUGH_S if self._starved_samples else SHORT_S) else 0
        )

    def warnings(self, me: NodeId) -> Iterator[RingWarning]:
        """Yield a warning if the host has been short of CPU time for a sustained period. Its text is always the
        same."""
        if self._starved_samples >= LASTS_LOOKS:
            text = f"the host of node {me} is short of CPU time, which delays messages"
            yield RingWarning(PROCESSOR, (me,), f"{text}: reduce other load, or give the host more CPUs")
