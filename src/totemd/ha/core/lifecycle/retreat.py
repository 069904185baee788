"""Times the move away from a node on which the service cannot serve its clients (OWN-40)."""

from typing import Final

from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.placing.refuges import Plight
from totemd.ha.core.timer import Stopwatch, Timer
from totemd.ids import NodeId

WAIT_S: Final = 10.0
"""How long the same node must be better off. That outlasts a blip, and the reports of a loss that all nodes have."""
CARRIER_WAIT_S: Final = 3.0
"""The same, if the interface itself has had no carrier for all that time."""
REPEAT_WAIT_S: Final = 30.0
RETREATS_MAX: Final = 2
RETREAT_EXPIRY_S: Final = 600.0
"""A node gives the service up at most RETREATS_MAX times in this period."""


class Retreat:
    """One runner's part in this. A service that goes back and forth must leave each node again and again."""

    def __init__(self, timer: Timer) -> None:
        self._timer = timer
        self._better_off: dict[NodeId, Stopwatch] = {}
        self._no_carrier = Stopwatch(timer)
        self._left_at: list[float] = []
        self.due: Condition | None = None
        """Why the service is to move now."""

    def update(self, plight: Plight | None, *, is_owner: bool, is_stopping: bool) -> None:
        """Set `due`. `plight` is None unless this node has one, and the service is free to move."""
        timer = self._timer
        if self.due and not is_owner:
            self._left_at.append(timer.now)
        elif self.due and is_stopping:
            # The stop may end the condition, and is not to be in vain.
            return
        self.due = None
        self._left_at = [at for at in self._left_at if not timer.reached(at + RETREAT_EXPIRY_S)]
        if plight is None or not is_owner:
            self._better_off = {}
            self._no_carrier.reset()
            return
        self._better_off = {nodeid: self._better_off.get(nodeid) or Stopwatch(timer) for nodeid in plight.refuges}
        for stopwatch in self._better_off.values():
            stopwatch.run_if(True)
        self._no_carrier.run_if(plight.lacks_carrier)
        wait_s = self._wait_s()
        has_lasted = any(stopwatch.reached(wait_s) for stopwatch in self._better_off.values())
        if has_lasted and len(self._left_at) < RETREATS_MAX:
            self.due = plight.condition

    def _wait_s(self) -> float:
        if self._left_at:
            return REPEAT_WAIT_S
        return CARRIER_WAIT_S if self._no_carrier.reached(CARRIER_WAIT_S) else WAIT_S
