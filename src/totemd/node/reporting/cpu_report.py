"""The status warnings for hosts that give their daemons too little CPU time."""

from collections.abc import Iterator
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.naming import listed, mention, say
from totemd.node.nodelist.report import RingWarning
from totemd.totem.core import Core

PROCESSOR: Final = "processor"
OVERLOAD: Final = "overload"
_ADVICE: Final = "reduce other load, or give the host more CPUs"

# At this level, waiting for a CPU is the largest part of message latency.
STARVED_S: Final = 0.002
"""Average scheduling delay per wake-up at which the daemon counts as short of CPU time."""

RECOVERED_S: Final = 0.001
"""Average scheduling delay per wake-up below which the host no longer counts as short of CPU time."""

AVERAGE_SAMPLES: Final = 5
"""Approximate number of samples in the moving average of the scheduling delay."""

# Two minutes of samples, so that brief episodes are not reported.
WARN_AFTER_SAMPLES: Final = 60
"""Number of consecutive samples with a high scheduling delay that triggers the CPU shortage warning."""

DELAYED_S: Final = 0.01
"""Average scheduling delay per wake-up from which round trips say little about the network."""
REMEMBERED_S: Final = 90.0
"""Slow operations and round trips are still reported for about this long after their cause has ended."""


def overload_warnings(core: Core, now: float) -> Iterator[RingWarning]:
    """Yield a warning if the ring is disturbed or incomplete while daemons keep missing their deadlines."""
    detector = core.detector
    nodes = tuple(sorted(detector.late_peers(now) + [core.me] * detector.timing.is_late))
    if nodes and detector.active:
        text = say("the ring is delayed by a lack of CPU time on {}", listed(nodes))
        yield RingWarning(OVERLOAD, nodes, text, "reduce other load there, or raise the daemon's CPU quota or priority")


class CpuMonitor:
    """Detects CPU starvation from a moving average of the time that the daemon waits in the kernel's run queue."""

    def __init__(self) -> None:
        self._wait_s = 0.0
        self._starved_samples = 0
        """Number of consecutive samples in which the average scheduling delay was too high."""
        self._delayed_at = -inf
        """When a lack of CPU time last delayed the daemon."""

    def add_sample(self, wait_s: float) -> None:
        """Add a sample to the moving average of the daemon's scheduling delay.

        `wait_s` is the mean time per wake-up that the daemon has waited for a CPU since the previous sample.
        """
        self._wait_s += (wait_s - self._wait_s) / AVERAGE_SAMPLES
        self._starved_samples = (
            self._starved_samples + 1 if self._wait_s >= (RECOVERED_S if self._starved_samples else STARVED_S) else 0
        )

    def note_delay(self, now: float, wait_s: float, *, is_late: bool) -> None:
        """Remember a long scheduling delay, or missed deadlines, which also reveal a quota or a busy hypervisor."""
        if is_late or wait_s >= DELAYED_S:
            self._delayed_at = now

    def was_delayed(self, now: float) -> bool:
        """Return whether a lack of CPU time has recently delayed the daemon."""
        return now - self._delayed_at <= REMEMBERED_S

    def warnings(self, me: NodeId) -> Iterator[RingWarning]:
        """Yield a status warning if the host has been short of CPU time for a sustained period."""
        # The text has no measurements, so that it stays the same while the shortage lasts.
        if self._starved_samples >= WARN_AFTER_SAMPLES:
            text = say("the host of {} is short of CPU time, which delays messages", mention(me))
            yield RingWarning(PROCESSOR, (me,), text, _ADVICE, ": ")
