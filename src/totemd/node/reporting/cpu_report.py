"""What status says where the machine has too little processor time for the daemon."""

from collections.abc import Iterator
from typing import Final

from totemd.ids import NodeId
from totemd.node.nodelist.report import RingWarning

PROCESSOR: Final = "processor"

SHORT_S: Final = 0.002
"""Who waits so long for a processor whenever there is something to do delays every message by more than all else."""

ENOUGH_S: Final = 0.001
"""Such a machine has enough again when it is no more than this."""

LOOKS: Final = 5
"""About so many looks count together."""

LASTS_LOOKS: Final = 60
"""For so many in a row it is to be like this, two minutes: what is over by itself is nothing to be warned of."""


class Processor:
    """Whether the daemon of this node gets a processor when it needs one."""

    def __init__(self) -> None:
        self._wait_s = 0.0
        self._looks = 0
        """For how many the processor has been short."""

    def looked_at(self, wait_s: float) -> None:
        """It has waited so long for each of its turns since the last look."""
        self._wait_s += (wait_s - self._wait_s) / LOOKS
        self._looks = self._looks + 1 if self._wait_s >= (ENOUGH_S if self._looks else SHORT_S) else 0

    def warnings(self, me: NodeId) -> Iterator[RingWarning]:
        """At most one, always in the same words."""
        if self._looks >= LASTS_LOOKS:
            text = f"the machine of node {me} is short of processor time, and messages wait for it"
            yield RingWarning(PROCESSOR, (me,), f"{text}: run less beside totemd, or give the machine more")
