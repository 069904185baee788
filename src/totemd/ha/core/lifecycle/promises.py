"""The terms that an owner can promise, and the watchdog that backs them (OWN-4, OWN-7, OWN-14)."""

from totemd.ha.core.lifecycle.context import Context
from totemd.ha.core.local.situation import Situation
from totemd.ha.core.placing.risks import Proof
from totemd.ownership.rules import (
    AUTOMATIC,
    FROZEN,
    MANUAL,
    Terms,
)


def terms(context: Context, situation: Situation) -> Terms:
    """Return the terms that this node can promise now."""
    configured = context.definition.terms
    grace_s = max(configured.grace_s, situation.grace_s)
    if context.in_maintenance(situation):
        return Terms(grace_s, configured.stop_s, mode=FROZEN)
    # OWN-6: after a failed stop, only the watchdog or an administrator can tell that the service is gone.
    if context.is_blocked and not context.ownership.watchdog_s:
        return Terms(grace_s, configured.stop_s, mode=MANUAL)
    if situation.lease.overlap or context.proof is not Proof.TIME or context.legacy.is_reserved:
        return Terms(grace_s, configured.stop_s, configured.watchdog_s, MANUAL)
    return Terms(grace_s, configured.stop_s, configured.watchdog_s, AUTOMATIC)


def watchdog_s(context: Context, situation: Situation) -> int:
    """Return the watchdog timeout that the service requires now, or 0 if it needs no watchdog."""
    promised_s = context.ownership.watchdog_s
    if not context.is_owner or promised_s == context.definition.terms.watchdog_s:
        return promised_s
    # While the terms change, both the old and the new ones must hold.
    wanted_s = terms(context, situation).watchdog_s
    if promised_s and wanted_s:
        return min(promised_s, wanted_s)
    return promised_s or wanted_s


def is_watchdog_ready(context: Context, situation: Situation) -> bool:
    """Return whether the watchdog is armed as the service requires, or the service needs none."""
    needed_s = watchdog_s(context, situation)
    return not needed_s or 0 < situation.watchdog_s <= needed_s
