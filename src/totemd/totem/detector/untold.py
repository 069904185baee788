"""Members that are given up while they may be alive, and count on this node for their quorum (protocol/, chapter "Late
tokens").

No ring is proposed without them before they have said that they know, or have had the time to stop by themselves.
"""

from collections.abc import Collection

from totemd.ids import NodeId
from totemd.totem.core import ALONE_SHARE, Core
from totemd.wire.hearing import CHOSEN, WAITS
from totemd.wire.packets import Join


def give_up(core: Core, nodeid: NodeId, heard_at: float) -> None:
    """Put a node into failed of which nobody knows that it is gone, and that may have been heard until `heard_at`."""
    membership = core.membership
    if nodeid in membership.failed:
        return
    membership.failed[nodeid] = None
    if nodeid in membership.memb:
        alone_s = min(core.silence_bound_s(membership.proc), ALONE_SHARE * core.parameters.consensus_timeout_s)
        if core.detector.hearing.states_table(nodeid) or core.detector.suspicion.silence_s:
            membership.untold[nodeid] = heard_at + alone_s
        # Its next join tells that one that it may go on.
        core.reach([each for each in membership.proc if each not in membership.failed])


def listen(core: Core, join: Join, candidates: Collection[NodeId]) -> None:
    """A member's join may show that the wait is over: by its own word, or by that of another who waits for nobody."""
    membership = core.membership
    sender = join.system_from
    if sender not in membership.memb:
        return
    if sender in membership.untold:
        if join.is_leave or set(join.failed_list).issuperset(candidates):
            del membership.untold[sender]
    elif sender in candidates and join.hearing and not join.hearing[0] & WAITS:
        for nodeid in join.failed_list:
            membership.untold.pop(nodeid, None)
    if not membership.untold:
        membership.join_deadline = core.now


def may_be_alive(join: Join) -> bool:
    """Whether some of those that its sender has given up may."""
    return bool(join.hearing and join.hearing[0] & (WAITS | CHOSEN))


def is_waiting(core: Core) -> bool:
    """Whether a member that this node has given up may still count on it."""
    membership = core.membership
    if membership.untold:
        membership.untold = {nodeid: until for nodeid, until in membership.untold.items() if core.now < until}
    return bool(membership.untold)
