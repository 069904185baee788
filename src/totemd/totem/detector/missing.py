"""Who does not answer while a ring is agreed on, and whether it is gone (protocol/, chapter "Late tokens").

Whoever gathers hears from all who are there many times a second. A member of the last ring that says nothing, and whose
machine is as silent, need not be waited for as long as the consensus timeout says.
"""

from typing import Final

from totemd.totem.core import STOOD_STILL_S, Core
from totemd.totem.detector.suspicion import (
    DEAD_BY_ONE_S,
    ask_machines,
    give_up,
    rested_s,
    still_counting,
    waited_for_until,
)
from totemd.totem.membership.gather import SILENT_JOINS, candidates, join_interval_s
from totemd.wire.packets import Sign

LOOK_AGAIN_S: Final = 0.1

ASKED_TIMES: Final = 2
"""How often a machine was asked, if its silence says something: then the first answer would be here."""


def look(core: Core) -> None:
    """GATHER goes on for longer than it takes who is there to agree."""
    membership, detector = core.membership, core.detector
    suspicion, now = detector.suspicion, core.now
    stood_still = now - detector.late_deadline > STOOD_STILL_S
    detector.late_deadline = now + LOOK_AGAIN_S
    if stood_still:
        # What the others said meanwhile may be waiting to be read.
        suspicion.asked_at = now
        if not suspicion.stood_still:
            if detector.alone_deadline <= now:
                core.reach(still_counting(core, membership.proc))
            detector.alone_deadline = max(detector.alone_deadline, now + LOOK_AGAIN_S)
    suspicion.stood_still = stood_still
    said = detector.hearing.counts(membership.proc)
    if suspicion.said is not None:
        suspicion.heard.update({nodeid: now for nodeid, _ in said - suspicion.said if nodeid != core.me})
    suspicion.said = said
    nodes = candidates(core)
    missing = nodes - membership.consensus
    since = {nodeid: max(suspicion.asked_at, suspicion.heard.get(nodeid, 0.0)) for nodeid in sorted(nodes - {core.me})}
    unheard = [nodeid for nodeid, at in since.items() if now - at > SILENT_JOINS * join_interval_s(core)]
    silent = [nodeid for nodeid in unheard if nodeid in missing]
    # Also those that had agreed before this node went deaf.
    hears_nobody = len(unheard) == len(since) and len(membership.memb) > 2
    if not silent or len(silent) < len(missing) or hears_nobody or not missing.issubset(membership.memb):
        return
    ask_machines(core, silent)
    gone_at, bound_s = now, core.silence_bound_s(nodes) + rested_s(silent)
    for nodeid in silent:
        sign = suspicion.sign(nodeid)
        if sign is Sign.REFUSES:
            gone_at = max(gone_at, since[nodeid] + DEAD_BY_ONE_S)
        elif sign is Sign.SILENT and suspicion.times_asked >= ASKED_TIMES:
            gone_at = max(gone_at, waited_for_until(core, nodeid, since[nodeid] + bound_s))
        else:
            return
    if now >= gone_at:
        give_up(core, silent, now - min(since[nodeid] for nodeid in silent))
