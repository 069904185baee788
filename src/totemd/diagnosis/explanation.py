"""Puts findings in order: outages first, then the other root causes, their consequences, and the healed faults."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from enum import IntEnum, auto
from typing import Final

from totemd.client.records import HistoryEvent, Node, Status
from totemd.diagnosis.finding import Finding, Severity, because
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


class Tier(IntEnum):
    """The parts of the ranking. Within each, `_rank` orders the problems."""

    OUTAGE = auto()
    """A critical check fails. It does not matter whether the cause is known, or was planned."""
    CAUSE = auto()
    CONSEQUENCE = auto()
    HEALED = auto()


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


def ranked(findings: Sequence[Finding]) -> list[Finding]:
    """Return the failed `findings`, the most important first. Every list of problems has this order."""
    return sorted((each for problem in by_root_cause(findings) for each in problem), key=tier_of)


def tier_of(finding: Finding) -> Tier:
    """Return the part of the ranking to which a failed finding belongs."""
    if finding.rule.healed:
        return Tier.HEALED
    if finding.severity is Severity.CRITICAL:
        return Tier.OUTAGE
    if is_consequence(finding):
        return Tier.CONSEQUENCE
    return Tier.CAUSE


def outages_with_causes(findings: Sequence[Finding]) -> list[Finding]:
    """Merge each cause that ranks below its outage into the sentence of that outage. `findings` are ranked.

    As with lost quorum, the result has the check of the outage, and the keywords, nodes and remedy of the cause.
    """
    roots = Positions()
    told: list[Finding] = []
    for finding in findings:
        place = roots.setdefault(root_of(finding), len(told))
        if place == len(told):
            told.append(finding)
        elif tier_of(finding) is Tier.CAUSE and _is_bare_outage(told[place]):
            told[place] = _with_cause(told[place], finding)
        else:
            told.append(finding)
    return told


def _is_bare_outage(finding: Finding) -> bool:
    return tier_of(finding) is Tier.OUTAGE and is_consequence(finding)


def _with_cause(outage: Finding, cause: Finding) -> Finding:
    lead_in = "" if cause.rule.is_reaction else "the cause: "
    merged = because(cause, "outage", outage=outage, lead_in=lead_in)
    return replace(merged, check=outage.check, severity=outage.severity, service=outage.service)


def root_of(finding: Finding) -> Finding:
    """Return the finding at the start of a chain of causes."""
    return finding if finding.caused_by is None else root_of(finding.caused_by)


def is_consequence(finding: Finding) -> bool:
    """Return whether a finding has a cause that its own sentence does not give."""
    return finding.caused_by is not None and "cause" not in finding.facts


def _rank(problem: Sequence[Finding]) -> tuple[bool, ...]:
    first = problem[0]
    is_known = first.check == "members" or is_measured(first)
    has_outage = any(tier_of(each) is Tier.OUTAGE for each in problem)
    is_busy = first.cause in BUSY and first.check != "members"
    # A node that left cleanly does not disturb the others, so a measured fault matters more.
    return not has_outage, first.check != "quorum", is_busy, not is_known, first.cause == "left"


def current_problems(
    status: Status, nodes: Sequence[Node], events: Sequence[HistoryEvent], now: float
) -> tuple[Finding, ...]:
    """Return the problems that the daemon alone shows, the most important first."""
    return tuple(ranked(ring_problems(status, nodes, events, now)))


def explain(status: Status, nodes: Sequence[Node], events: Sequence[HistoryEvent], now: float) -> tuple[Finding, ...]:
    """Return the problems that the daemon alone shows, and recent stalls; without problems, the last change."""
    problems = current_problems(status, nodes, events, now)
    return (*problems, *(host_stalls(events, now) if problems else recent_past(events, now, all_checked=True)))
