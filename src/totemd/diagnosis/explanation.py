"""Puts findings in order: current root causes first, then their consequences, and healed faults last."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from totemd.client.records import HistoryEvent, Node, Status
from totemd.diagnosis.finding import Finding, Severity
from totemd.diagnosis.incidents import host_stalls, recent_past
from totemd.diagnosis.ring import is_measured, ring_problems
from totemd.diagnosis.rules.ring import BUSY
from totemd.ids import NodeId
from totemd.naming import abbreviated
from totemd.record import replace

_CLUSTER_WIDE: Final = ("quorum", "ring_progress")
"""The checks whose failure can affect any node."""

ALIKE_MAX: Final = 5
"""If more services have one kind of problem, people are told the details of only the first."""


class Positions:
    """Looks up findings among thousands. They cannot be the keys of a dict, because their facts are not hashable."""

    def __init__(self, findings: Iterable[Finding] = ()) -> None:
        self._buckets: defaultdict[object, list[tuple[Finding, int]]] = defaultdict(list)
        for place, finding in enumerate(findings):
            self.setdefault(finding, place)

    def setdefault(self, finding: Finding, place: int) -> int:
        """Return the position of an equal finding. If there is none, give this one `place`."""
        bucket = self._bucket(finding)
        for known, known_place in bucket:
            if known == finding:
                return known_place
        bucket.append((finding, place))
        return place

    def __contains__(self, finding: Finding) -> bool:
        return any(known == finding for known, _ in self._bucket(finding))

    def _bucket(self, finding: Finding) -> list[tuple[Finding, int]]:
        return self._buckets[finding.code, finding.service, tuple(finding.nodes), str(finding.facts.get("path"))]


def grouped(findings: Sequence[Finding]) -> list[Finding]:
    """Shorten `findings` for people: of many services with one kind of problem, only name those after the first."""
    groups: dict[object, list[Finding]] = {}
    for finding in findings:
        if finding.service:
            groups.setdefault(_kind(finding), []).append(finding)
    large = {kind: group for kind, group in groups.items() if len({alike.service for alike in group}) > ALIKE_MAX}
    shown = []
    for finding in findings:
        group = large.get(_kind(finding)) if finding.service else None
        if group is None:
            shown.append(finding)
        elif finding is group[0]:
            shown += [finding, _rest_of(group)]
    return shown


def _kind(finding: Finding) -> object:
    cause = finding.caused_by
    return finding.code, finding.facts.get("state"), cause and (cause.code, tuple(cause.nodes))


def _rest_of(group: Sequence[Finding]) -> Finding:
    first = group[0]
    others = sorted({finding.service for finding in group} - {first.service})
    nodes = tuple(sorted({nodeid for finding in group for nodeid in finding.nodes}))
    code = "services.alike_earlier" if first.rule.healed else "services.alike"
    facts = {"count": len(others), "first": first.service, "others": abbreviated(others)}
    return replace(first, code=code, nodes=nodes, service="", facts=facts, evidence=())


def with_causes(findings: Sequence[Finding], absent: Collection[NodeId]) -> list[Finding]:
    """Fill in `caused_by` where a finding's rule allows it, and other findings account for all of its nodes."""
    failed = [each for each in findings if each.failed and not each.rule.healed]

    by_name: dict[str, list[Finding]] = {}
    for finding in failed:
        for name in {finding.check, finding.root_cause or finding.cause}:
            by_name.setdefault(name, []).append(finding)

    def cause_of(finding: Finding) -> Finding | None:
        involved = set(finding.facts.get("involves", finding.nodes))
        for name in finding.rule.follows:
            causes = by_name.get(name, [])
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
    included: dict[object, list[object]] = {}
    for finding in failed:
        for part in [*finding.parts()][1:]:
            included.setdefault((part.code, part.nodes), []).append(part.facts)
    roots = Positions()
    problems: list[list[Finding]] = []
    for finding in failed:
        if finding.facts in included.get((finding.code, finding.nodes), ()):
            continue
        place = roots.setdefault(root_of(finding), len(problems))
        if place == len(problems):
            problems.append([])
        problems[place].append(finding)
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
