"""The failure detector's part of the daemon's status (protocol/, "Native socket").

It shows the failure timeout, whose votes currently count towards quorum, and which nodes are kept out of the ring
because of bad links.
"""

from collections.abc import Collection, Iterator
from math import ceil
from typing import Final

from totemd.ids import NodeId
from totemd.naming import join_texts, listed, mention, mentions_of, say
from totemd.node.nodelist.report import RingWarning
from totemd.node.reporting.link_report import link_warnings
from totemd.totem.core import Core
from totemd.totem.detector import admission, evidence, timeout_change
from totemd.totem.detector.blame import Cut
from totemd.totem.detector.quarantine import Case, Reason
from totemd.totem.detector.timing import failover_s
from totemd.wire.heartbeat import Condition

QUARANTINE: Final = "quarantine"
"""Identifier of the status warning that a node is quarantined: kept out of the ring because its links are bad."""
_WHY_WITHHELD: Final = (
    "after a restart or membership change, a node waits until its previous ring can no longer count its vote"
)


def without_lease(core: Core) -> list[NodeId]:
    """Return the members that give no quorum lease (a time-limited promise not to vote in another partition).

    Leases are part of totemd's failure detector, which these members lack or have turned off.
    """
    return [
        nodeid
        for nodeid in core.membership.memb
        if (not core.parameters.silence_s if nodeid == core.me else nodeid in core.membership.without_lease)
    ]


def failure_timeout(core: Core, now: float, *, is_pending: bool) -> dict[str, object]:
    """Return the status fields for the timeout after which an unreachable node is declared failed.

    The fields give this node's timeout, the setting that it comes from, and the timeout that the ring uses.
    """
    parameters, detector, members = core.parameters, core.detector, core.membership.memb
    # Before its first ring with others a node has only its own timeout.
    alone_s = parameters.silence_s if len(members) < 2 else 0.0
    in_force_s = detector.timing.timeout_s if detector.timeouts else alone_s
    # While a change is open, the members may already promise their votes for the longer of the two timeouts.
    awaited_s = max(in_force_s, timeout_change.target_s(core), detector.agreement.promised_s)
    # After the timeout was lowered, a failover still waits for the promises that were made before.
    earlier_s = min(detector.agreement.longer_until, detector.lease.owes(())) - now
    return {
        "seconds": parameters.silence_s,
        "source": parameters.silence_source.value,
        "ring_seconds": in_force_s or None,
        "failover_seconds": round(max(failover_s(parameters, awaited_s, len(members)), earlier_s), 3),
        "without_lease": without_lease(core),
        "pending": is_pending,
    }


def lease(core: Core, now: float, blocks_quorum: str | None) -> dict[str, object] | None:
    """Return the status fields that describe this node's quorum leases, or None if the ring uses no leases.

    A quorum lease from a member lets this node count that member's vote for some time. `blocks_quorum` is the message
    to report if missing leases leave this node without quorum, and None otherwise.
    """
    detector = core.detector
    members = detector.lease.members
    if not members:
        return None
    return {
        "granted_by": list(members) if detector.counted is None else sorted(detector.counted),
        "withheld_by": sorted(detector.lease.withheld),
        "own_vote_in_s": round(max(0.0, detector.lease.owes(members) - now), 1),
        "blocks_quorum": blocks_quorum,
        "mentions": mentions_of(blocks_quorum),
    }


def missing_grants(core: Core, now: float) -> str | None:
    """Return a message that explains why some members' votes do not count towards quorum at the moment.

    Return None if all votes count.
    """
    # A vote does not count while its member withholds the quorum lease, or after the lease has lapsed.
    held, counted = core.detector.lease, core.detector.counted
    if counted is None or not held.members:
        return None
    if held.forfeited:
        return "a new ring is forming, and no votes count towards quorum until it is installed"
    parts = []
    if core.me in held.withheld:
        wait_s = ceil(max(0.0, held.owes(held.members) - now))
        parts.append(f"this node withholds its vote for another {wait_s} s ({_WHY_WITHHELD})")
    if others := tuple(sorted(held.withheld - {core.me})):
        withhold = "withholds its vote" if len(others) == 1 else "withhold their votes"
        parts.append(say("{} {} ({})", listed(others), withhold, _WHY_WITHHELD))
    if lapsed := tuple(sorted(set(held.members) - counted - held.withheld)):
        parts.append(
            say("{} did not renew the quorum lease in time, and votes without a lease do not count", listed(lapsed))
        )
    return join_texts("; ", parts) or None


def quarantined(core: Core, now: float) -> list[dict[str, object]]:
    """Return a status entry for each node that is quarantined (kept out of the ring because of bad links).

    Each entry describes the observed faults and the time until the node may try to rejoin.
    """
    found: list[dict[str, object]] = []
    for nodeid, case in _reported_cases(core, now):
        wait_s, text = max(0.0, case.not_before - now), _evidence_text(core, nodeid, case)
        found.append(
            {
                "nodeid": nodeid,
                "reason": evidence.explained(core, nodeid, case.reason).value,
                "evidence": text,
                "mentions": mentions_of(text),
                "strikes": case.strikes,
                "since_s": round(now - case.since, 1),
                "state": "waiting" if wait_s else "probation",
                "next_attempt_in_s": round(wait_s, 1),
                "probation_s": round(case.probation_s(core.detector.timing), 1),
            }
        )
    return found


def excluded_by(core: Core, now: float) -> list[NodeId]:
    """Return the nodes that refuse to let this node into their ring because they have quarantined it for bad links."""
    if admission.is_strict(core):
        # The minority objects to broken links too, but it is the side that is excluded.
        return []
    return [nodeid for nodeid in sorted(core.detector.quarantine.cases) if admission.is_refused_by(core, nodeid, now)]


def _reported_cases(core: Core, now: float) -> list[tuple[NodeId, Case]]:
    """Return (node id, fault record) for each node that the status shows as kept out of the ring for bad links."""
    # Nodes that are simply down are omitted, because they are admitted as soon as they start.
    if not admission.is_strict(core):
        return []
    return [
        (nodeid, case)
        for nodeid, case in sorted(core.detector.quarantine.cases.items())
        if case.is_present(now) or (now < case.not_before and case.reason is not Reason.SILENT)
    ]


def _evidence_text(core: Core, nodeid: NodeId, case: Case) -> str:
    reason = evidence.explained(core, nodeid, case.reason)
    if reason is Reason.SLOW_LINK:
        return f"slow link: it carries about {evidence.slow_link_kbit(core, nodeid) / 1000:.2g} Mbit/s"
    if reason is Reason.OVERLOAD:
        return "its daemon is short of CPU time, and answers late"
    paths = case.evidence.values()
    peers = sorted({end for cut in case.evidence for end in cut} - {nodeid})
    between = say(" between it and {}", mention(*peers)) if peers else ""
    if case.reason is Reason.LOSS:
        loss = max((path.loss for path in paths if path.condition is Condition.LOSSY), default=0.0)
        return say("{:.0%} of the packets{} are lost", loss, between)
    if case.reason is Reason.DELAY:
        round_trip_s = max((path.round_trip_s for path in paths), default=0.0)
        return say("a round trip{} takes {:.1f} s", between, round_trip_s)
    lost = sorted(cut for cut, path in case.evidence.items() if path.condition is Condition.NO_UNICAST)
    way = say(" (from {} to {})", mention(lost[0][0]), mention(lost[0][1])) if len(lost) == 1 else ""
    causes = "check for a wrong route, a duplicate address or a firewall"
    return {
        Reason.MTU: say("small packets{} arrive and full-size ones do not: check the MTU on the path", between),
        Reason.UNICAST: say("multicast{} works and unicast does not{}: {}", between, way, causes),
        Reason.CUT: say("no packets get through{}, in at least one direction", between),
        Reason.FLAPPING: "the node repeatedly became unreachable and came back",
        Reason.SILENT: "the node was unreachable for longer than the failure timeout",
    }[case.reason]


def cuts_of(core: Core, nodes: Collection[NodeId]) -> set[Cut]:
    """Return the broken network paths for which the failure detector keeps any of `nodes` out of the ring.

    Each path is a pair of node ids, (sender, receiver).
    """
    return {
        cut
        for nodeid, case in core.detector.quarantine.cases.items()
        if nodeid in nodes and evidence.explained(core, nodeid, case.reason) is Reason.CUT
        for cut in case.cuts
    }


def warnings(core: Core, now: float) -> Iterator[RingWarning]:
    """Yield a status warning for each node that is excluded from the ring because its links are broken, lossy or
    otherwise unreliable.
    """
    members, cases = core.membership.memb, core.detector.quarantine.cases
    present = [nodeid for nodeid, case in cases.items() if case.is_present(now)]
    here = (len(members), -min(members, default=0)) >= (len(present), -min(present, default=0))
    yield from link_warnings(core.me, members, cuts_of(core, present), here=here or admission.is_strict(core))
    for nodeid, case in _reported_cases(core, now):
        if evidence.explained(core, nodeid, case.reason) not in (Reason.CUT, Reason.SILENT):
            text = say(
                "{} is quarantined: {}; it rejoins automatically when its links are healthy",
                mention(nodeid),
                _evidence_text(core, nodeid, case),
            )
            yield RingWarning(QUARANTINE, (nodeid,), text)
