"""Holds back the first start of new units and addresses until all nodes have looked for their own copies (OWN-12)."""

from typing import Final

from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.migrations import lacks_examination
from totemd.ha.core.placing.placement import Placement
from totemd.ha.core.timer import Stopwatch, Timer
from totemd.ids import NodeId
from totemd.ownership.rules import LeaseState, OwnerRecord
from totemd.ownership.states import State

NO_RUNNER_WAIT_S: Final = 30.0
"""How long to wait for a member's runner to connect."""
SILENT_RUNNER_WAIT_S: Final = 60.0
"""How long to wait for the report of a runner that is connected."""


def was_examined(definition: Definition, found: OwnerRecord | None) -> bool:
    """Return whether the owner record shows that the wait for this definition is over."""
    if found is None:
        return False
    runs = found.state == State.RUNNING and found.request == definition.request
    return found.examined == definition.revision or (runs and lacks_examination(found))


class Examination:
    """The wait for one set of resources. Once it is complete it stays so, and therefore delays no failover."""

    def __init__(self, nodeid: NodeId, timer: Timer) -> None:
        self._nodeid = nodeid
        self._quorate = Stopwatch(timer)
        self.complete = False

    @property
    def ends_by(self) -> float:
        """When the wait is over at the latest, if the node keeps its quorum."""
        return self._quorate.reaches_at(SILENT_RUNNER_WAIT_S)

    def step(self, definition: Definition, found: OwnerRecord | None, placement: Placement, lease: LeaseState) -> None:
        """Update `complete`."""
        if self.complete or was_examined(definition, found):
            self.complete = True
        elif not lease.quorate:
            self._quorate.reset()
        elif lease.present is not None:
            self._quorate.run_if(lease.quorate)
            awaited = set(placement.sightings.unexamined(lease.members)) - {self._nodeid}
            wait_s = NO_RUNNER_WAIT_S if awaited.isdisjoint(lease.present.values()) else SILENT_RUNNER_WAIT_S
            self.complete = not awaited or self._quorate.reached(wait_s)
