"""Puts findings in order: current root causes first, then their consequences, and healed faults last."""

from collections.abc import Collection, Sequence
from typing import Final

from totemd.client.records import HistoryEvent, Node, Status
from totemd.diagnosis.finding import Finding, Severity
from totemd.diagnosis.incidents import host_stalls, recent_past
from totemd.diagnosis.ring import is_measured, ring_problems
from totemd.diagnosis.rules.ring import BUSY
from totemd.ids import NodeId
from totemd.record import replace

_CLUSTER_WIDE: Final = ("quorum", "ring_progress")
"""The checks whose failure can affect any node."""


def with_causes(findings: Sequence[Finding], absent: Collection[NodeId]) -> list[Finding]:
    """Fill in `caused_by` where a finding's rule allows it, and other findings account for all of its nodes."""
    failed = [each for each in findings if each.failed and not each.rule.healed]

    def cause_of(finding: Finding) -> Finding | None:
        involved = set(finding.facts.get("involves", finding.nodes))
        for name in finding.rule.follows:
            causes = [each for each in failed if name in (each.check, each.root_cause or each.cause)]
            covered = {nodeid for each in causes for nodeid in (absent if each.check == "members" else each.nodes)}
            if causes and (name in _CLUSTER_WIDE or involved <= covered):
                return min(causes, key=lambda each: involved.isdisjoint(each.nodes))
        return None

    def linked(finding: Finding) -> Finding:
        cause = finding.caused_by or cause_of(finding)
        return finding if cause is None else replace(finding, caused_by=linked(cause))

    return [*map(linked, findings)]


def by_root_cause(findings: Sequence[Finding]) -> list[list[Finding]]:
    """Return one list for each problem among the failed `findings`: the root cause, and then its consequences.

    A finding whose sentence includes others takes their place, as lost quorum does with the absence that caused it.
    """
    failed = [each for each in findings if each.failed]
    included = [(part.code, part.nodes, part.facts) for each in failed for part in [*each.parts()][1:]]
    roots: list[Finding] = []
    problems: list[list[Finding]] = []
    for finding in failed:
        if (finding.code, finding.nodes, finding.facts) in included:
            continue
        root = root_of(finding)
        if root not in roots:
            roots.append(root)
            problems.append([])
        problems[roots.index(root)].append(finding)
    for problem in problems:
        problem.sort(key=is_consequence)
    return sorted(problems, key=_rank)


def causes_first(findings: Sequence[Finding]) -> list[Finding]:
    """Return the failed `findings`: all root causes, then all consequences, then the healed faults."""
    ranked = (each for problem in by_root_cause(findings) for each in problem)
    return sorted(ranked, key=lambda each: (each.rule.healed, is_consequence(each)))


def root_of(finding: Finding) -> Finding:
    """Return the finding at the start of a chain of causes."""
    return finding if finding.caused_by is None else root_of(finding.caused_by)


def is_consequence(finding: Finding) -> bool:
    """Return whether a finding has a cause that its own sentence does not give."""
    return finding.caused_by is not None and "cause" not in finding.facts


def _rank(problem: Sequence[Finding]) -> tuple[bool, ...]:
    first = problem[0]
    is_known = first.check == "members" or is_measured(first)
    is_critical = any(each.severity is Severity.CRITICAL for each in problem)
    is_busy = first.cause in BUSY and first.check != "members"
    # A node that left cleanly does not disturb the others, so a measured fault matters more.
    return first.rule.healed, first.check != "quorum", is_busy, not is_known, first.cause == "left", not is_critical


def current_problems(
    status: Status, nodes: Sequence[Node], events: Sequence[HistoryEvent], now: float
) -> tuple[Finding, ...]:
    """Return the problems that the daemon alone shows, the most important first."""
    return tuple(causes_first(ring_problems(status, nodes, events, now)))


def explain(status: Status, nodes: Sequence[Node], events: Sequence[HistoryEvent], now: float) -> tuple[Finding, ...]:
    """Return the problems that the daemon alone shows, and recent stalls; without problems, the last change."""
    problems = current_problems(status, nodes, events, now)
    return (*problems, *(host_stalls(events, now) if problems else recent_past(events, now, all_checked=True)))
