"""Handles Totem's token timeout and consensus timeout (protocol/, chapter "Membership").

With the heartbeat failure detector enabled, these timeouts are only a fallback. They end the stalls for which the
detector finds no cause.
"""

from math import inf

from totemd.totem.causes import Cause, CauseKind
from totemd.totem.core import Core
from totemd.totem.detector import verdicts
from totemd.totem.membership.gather import candidates, enter_gather
from totemd.totem.membership.state import State


def token_expired(core: Core) -> None:
    """Handle the expiry of the token timeout, normally by entering GATHER."""
    membership, ordering, stats = core.membership, core.ordering, core.stats
    if verdicts.postpones(core):
        ordering.expect_token_by(core.now + core.detector.timing.interval_s)
        return
    ordering.expect_token_by(inf)
    if membership.state is State.OPERATIONAL:
        timeout_ms = round(core.parameters.token_timeout_s * 1000)
        stats.operational_token_lost += 1
        core.log("warning", f"the token was lost: not seen for {timeout_ms} ms")
        enter_gather(core, Cause(CauseKind.TOKEN_LOST, (), (timeout_ms,)))
    elif membership.state is State.GATHER:
        stats.gather_token_lost += 1
        consensus_expired(core)
        if ordering.token_deadline != inf:
            enter_gather(core, Cause(CauseKind.NO_PROPOSAL))
    elif membership.state is State.COMMIT:
        stats.commit_token_lost += 1
        enter_gather(core, Cause(CauseKind.TOKEN_LOST_IN_COMMIT))
    elif membership.state is State.RECOVERY:
        stats.recovery_token_lost += 1
        enter_gather(core, Cause(CauseKind.TOKEN_LOST_IN_RECOVERY))


def consensus_expired(core: Core) -> None:
    """Handle the consensus timeout: declare failed the nodes that have not agreed on the membership.

    If all have agreed, wait one token timeout for the commit token.
    """
    membership = core.membership
    missing = sorted(candidates(core) - membership.consensus)
    if verdicts.postpones(core):
        membership.consensus_deadline = core.now + core.detector.timing.interval_s
    elif not missing:
        membership.consensus_deadline = inf
        membership.consensus = {core.me}
        core.ordering.expect_token_by(core.now + core.parameters.token_timeout_s)
    else:
        core.stats.consensus_timeouts += 1
        core.log(
            "notice",
            f"forming a new ring: no agreement within the consensus timeout; "
            f"giving up on node {', '.join(map(str, missing))}",
        )
        verdicts.give_up(core, Cause(CauseKind.NO_ANSWER, tuple(missing)))
