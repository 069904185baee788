"""One checker for each property that the protocol guarantees (protocol/, chapter "Proof").

A checker reads a history, simulated or recorded from real daemons, and finds the violations in it. Each runs in time
linear in the history's length and documents which information it needs. If information is missing, as when a client
started recording late, the checker checks less; it never reports a false positive.
"""

from typing import Final

from simulator.checkers import (
    configurations,
    failure_detection,
    groups,
    links,
    liveness,
    majority,
    messages,
    order,
    overlap,
    quorum,
    synchrony,
    versions,
)
from simulator.checkers.checker import Checker
from simulator.checkers.chronicle import read
from simulator.history import History, Limits, Violation

ALL: Final[tuple[Checker, ...]] = (
    Checker("integrity", "ORD-28", messages.integrity),
    Checker("self-delivery", "ORD-29", messages.self_delivery),
    Checker("agreed order", "ORD-30", order.agreed_order),
    Checker("no gaps", "ORD-31", order.no_gaps),
    Checker("one configuration", "REC-18", order.one_configuration),
    Checker("virtual synchrony", "REC-14", synchrony.virtual_synchrony),
    Checker("safe delivery", "REC-15", synchrony.safe_delivery),
    Checker("transitional first", "REC-19", configurations.transitional_first),
    Checker("transitional members", "REC-20", configurations.transitional_members),
    Checker("ring ids grow", "MEM-23", configurations.ring_ids_grow),
    Checker("one membership", "MEM-24", configurations.one_membership),
    Checker("synchronized service", "SYN-13", synchrony.synchronized_service),
    Checker("views follow", "CPG-7", groups.views_follow),
    Checker("same views", "CPG-8", groups.same_views),
    Checker("reasons", "CPG-9", groups.reasons),
    Checker("change comes first", "CPG-12", groups.change_comes_first),
    Checker("one quorate", "VQ-13", quorum.one_quorate),
    Checker("verdict in ring", "VQ-14", quorum.verdict_in_ring),
    Checker("verdict by votes", "VQ-18", quorum.verdict_by_votes),
    Checker("one history", "CHG-20", versions.one_history),
    Checker("one version", "CHG-21", versions.one_version),
    Checker("answers hold", "CHG-22", versions.answers_hold),
    Checker("one ring", "MEM-25", liveness.one_ring),
    Checker("leaves at once", "MEM-26", liveness.leaves_at_once),
    Checker("rest under a cut", "CUT-12", links.rest_under_a_cut),
    Checker("links carry the ring", "KNET-21", links.links_carry),
    Checker("all links cut", "KNET-22", links.all_links_cut),
    Checker("gone in time", "LATE-10", failure_detection.gone_in_time),
    Checker("healthy nodes stay", "LATE-11", failure_detection.healthy_stay),
    Checker("no overlap", "LEASE-1", overlap.no_overlap),
    Checker("healthy majority", "QUAR-1", majority.healthy_majority),
    Checker("all delivered", "ORD-32", liveness.all_delivered),
    Checker("bounds", "GRP-19", liveness.bounds),
)

# One early error causes many more, which would only clutter the report.
FINDINGS_MAX: Final = 20
"""Maximum number of violations that one checker reports for a test run."""


def check(checkers: tuple[Checker, ...], history: History, limits: Limits) -> list[Violation]:
    """Run the given checkers and return their violations, earliest first and at most FINDINGS_MAX per checker."""
    chronicle = read(history)
    violations: list[Violation] = []
    for checker in checkers:
        for count, (text, time) in enumerate(checker.find(chronicle, limits), 1):
            violations.append(Violation(checker.name, checker.anchor, text, time))
            if count == FINDINGS_MAX:
                break
    return sorted(violations, key=lambda violation: violation.time)


def check_all(history: History, limits: Limits) -> list[Violation]:
    """Run all checkers and return their violations, earliest first."""
    return check(ALL, history, limits)
