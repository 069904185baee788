"""Times the moves that the plan asks for, and backs off from a node that does not keep the service."""

from typing import Final

from totemd.ha.core.placing.placement import Placement
from totemd.ha.core.ports import Purpose, Stop
from totemd.ha.core.timer import Stopwatch, Timer
from totemd.ids import NodeId
from totemd.ownership.rules import OwnerRecord
from totemd.record import replace

FAILBACK_S: Final = 30.0
"""How long a better node must be available before a service moves there, for failback or to be apart."""
DELAYS_S: Final = (FAILBACK_S, 300.0, 3600.0, 6 * 3600.0, 24 * 3600.0)
"""That time, by the number of such moves in a row that did not last."""
PROVEN_S: Final = 600.0
"""A move has lasted once the service has run this long on its target."""


class Failback:
    """One runner's part in this. The count is in the owner record, so that it follows the service."""

    def __init__(self, nodeid: NodeId, timer: Timer) -> None:
        self._nodeid = nodeid
        self._outranked, self._running = Stopwatch(timer), Stopwatch(timer)
        self._target = 0
        self.due: Stop | None = None
        self.remark = ""
        """Says that a move is put off, as an addition to the reason for the service's place."""

    def update(self, found: OwnerRecord | None, placement: Placement, *, is_owner: bool, is_running: bool) -> None:
        """Set `due` and `remark`."""
        # Other moves change the plan, but a stop that has begun is not to be in vain.
        if self.due and is_owner and not is_running:
            return
        # Elsewhere it could not start before the services that it needs.
        self._target = placement.chosen if is_owner and placement.reason_to_move and not placement.awaited else 0
        self._outranked.run_if(self._target)
        self._running.run_if(is_running)
        # Two bad nodes must not clear each other's count, so it holds for any target.
        has_left = found is not None and found.failback_to != self._nodeid
        tries = min(found.failbacks, len(DELAYS_S) - 1) if found and self._target and has_left else 0
        is_due = self._outranked.reached(DELAYS_S[tries])
        self.due = Stop(Purpose.MOVE, placement.reason_to_move, is_planned=True) if is_due else None
        self.remark = ""
        if tries:
            self.remark = f"; a move to a better node waits {DELAYS_S[tries] / 60:g} min, because the last did not last"

    def has_settled(self) -> bool:
        """Return whether the service has run here for PROVEN_S."""
        return self._running.reached(PROVEN_S)

    def kept(self, found: OwnerRecord, request: int) -> OwnerRecord:
        """Return `found` without its count if the move has lasted, or an administrator has made a new request."""
        has_lasted = found.failback_to == self._nodeid and self.has_settled()
        return replace(found, failbacks=0, failback_to=0) if has_lasted or found.request != request else found

    def counted(self, found: OwnerRecord) -> OwnerRecord:
        """Return `found` with the move that is due counted."""
        return replace(found, failbacks=found.failbacks + 1, failback_to=self._target) if self.due else found
