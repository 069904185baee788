"""Says for how long another node may have run a service too, after a stop has missed its deadline."""

from math import ceil

from totemd.ha.core.lifecycle.context import Context
from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.warning_kinds import LATE_STOP
from totemd.ownership.states import INACTIVE


def warn_of_overlap(context: Context) -> None:
    """Judge a stop that has just been verified."""
    assert context.state in INACTIVE
    overdue_s = context.workload.overdue_s
    stored = context.ownership.record
    # A late stop does no harm if no other node can have taken over.
    is_kept_here = stored and stored.owner.nodeid == context.nodeid and not stored.terms.allows_takeover
    terms = context.definition.terms
    overlap_s = terms.grace_s + terms.stop_s + overdue_s - terms.takeover_s
    if is_kept_here or overlap_s <= 0:
        return
    text = (
        f"the service stopped {overdue_s:.1f} s after its deadline, and may have run on two nodes "
        f"for up to {ceil(10 * overlap_s) / 10:.1f} s; check its data"
    )
    # The time is in the id, so that an acknowledgement does not hide the next one.
    context.data_warnings.add(Condition(LATE_STOP, f"{context.timer.now:.0f}", text))
    context.host.note(context.name, "failed", text)
