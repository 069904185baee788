"""Says for how long another node may have run a service too, after a stop has missed its deadline."""

from math import ceil

from totemd.ha.core.lifecycle.context import Context
from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.warning_kinds import LATE_STOP
from totemd.ownership.states import INACTIVE


class LateStop:
    """Keeps that news until the daemon answers again, because the history needs a daemon."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._overdue_s = 0.0
        """By how much a stop has missed its deadline, until that is reported."""
        self._has_reply = False
        """Whether the daemon has replied since the last stop. The last reply of one that hangs still says "quorate"."""

    @property
    def is_unreported(self) -> bool:
        return bool(self._overdue_s)

    def note_stop(self) -> None:
        """Take note of a verified stop."""
        context = self._context
        assert context.state in INACTIVE
        stored = context.ownership.record
        # A late stop does no harm if no other node can have taken over.
        is_kept_here = stored and stored.owner.nodeid == context.nodeid and not stored.terms.allows_takeover
        if not is_kept_here:
            self._overdue_s = max(self._overdue_s, context.workload.overdue_s)
        self._has_reply = False

    def note_reply(self) -> None:
        self._has_reply = True

    def report(self) -> None:
        """Warn of an overlap, if there may have been one. The node has quorum."""
        if not (self._overdue_s and self._has_reply):
            return
        context = self._context
        terms = context.definition.terms
        overlap_s = terms.grace_s + terms.stop_s + self._overdue_s - terms.takeover_s
        if overlap_s > 0:
            text = (
                f"the service stopped {self._overdue_s:.1f} s after its deadline, and may have run on two nodes "
                f"for up to {ceil(10 * overlap_s) / 10:.1f} s; check its data"
            )
            # The time is in the id, so that an acknowledgement does not hide the next one.
            context.incidents.warn(Condition(LATE_STOP, f"{context.timer.now:.0f}", text))
            context.host.note(context.name, "failed", text)
        self._overdue_s = 0.0
