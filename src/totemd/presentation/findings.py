"""Findings as text and as JSON documents, for `why`, `health`, the alerts and the web UI."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from totemd.admin.service_units import advised_unit
from totemd.client.records import HistoryEvent
from totemd.diagnosis.explanation import Positions, grouped, is_consequence, root_of
from totemd.diagnosis.finding import Finding, Names, Outcome, Remedy
from totemd.diagnosis.health.registry import headlines, verdict
from totemd.diagnosis.names import capitalized, with_names
from totemd.errors import printable
from totemd.ids import NodeId
from totemd.presentation.events import line
from totemd.presentation.render import jsonable
from totemd.record import record, replace


@record
class Explanation:
    """A problem or a recent change. `cause` is a keyword for scripts, and `root_cause` a more specific one or "".

    `code` names the rule, and `facts` are its inputs. `action` is the remedy as data. In a list, a consequence comes
    after its root cause, and `caused_by` is the position of that cause. An outage comes first, and its sentence
    includes its cause. `healed` marks the past.
    """

    cause: str
    sentence: str
    remedy: str
    undecided: str = ""
    nodes: tuple[NodeId, ...] = ()
    evidence: tuple[HistoryEvent, ...] = ()
    root_cause: str = ""
    ruled_out: tuple[str, ...] = ()
    code: str = ""
    check: str = ""
    severity: str = ""
    service: str = ""
    facts: dict[str, Any] | None = None
    action: Remedy | None = None
    caused_by: int | None = None
    healed: bool = False


@record
class CheckReport:
    """One result of a health check. `result` is passed, failed, not_applicable or unknown.

    `caused_by` is the check whose failure explains this one, or null.
    """

    id: str
    result: str
    severity: str
    subject: str
    nodes: tuple[NodeId, ...]
    evidence: str
    advice: str
    cause: str | None
    manual: str
    code: str = ""
    caused_by: str | None = None


@record
class HealthReport:
    """The results of all health checks. `verdict` is ok, warning, critical or unknown."""

    verdict: str
    summary: str
    checks: tuple[CheckReport, ...]


def explanations(found: Sequence[Finding], names: Names = None) -> tuple[Explanation, ...]:
    """Put ordered findings into words. With `names`, the sentences are finished, as people read them."""
    told: list[Explanation] = []
    roots = Positions()
    unit = advised_unit()
    for place, each in enumerate(found):
        root = roots.setdefault(root_of(each), place)
        is_folded = root != place and is_consequence(each)
        text, action = each.text(names), each.advice(names, unit)
        is_name = each.begins_with_name and each.outcome is not Outcome.UNKNOWN
        if each.outcome is Outcome.UNKNOWN:
            text = f"check {each.check} could not be evaluated: {text}"
        action = replace(action, text=printable(action.text))
        told.append(
            Explanation(
                cause=each.cause,
                sentence=text if names is None else _finished(text, names, is_name=is_name),
                remedy=action.text,
                undecided=printable(each.doubt(names)),
                nodes=each.nodes,
                evidence=each.evidence,
                root_cause=each.root_cause,
                ruled_out=each.ruled_out,
                code=each.code,
                check=each.check,
                severity=each.severity.value if each.failed else "unknown" * (each.outcome is Outcome.UNKNOWN),
                service=each.service,
                facts=_plain(each)["facts"],
                action=action,
                caused_by=root if is_folded else None,
                healed=each.rule.healed,
            )
        )
    return tuple(told)


def _plain(fact: object) -> Any:
    if isinstance(fact, Finding):
        return {"code": fact.code, "nodes": list(fact.nodes), "facts": {k: _plain(v) for k, v in fact.facts.items()}}
    return [*map(_plain, fact)] if isinstance(fact, list) else jsonable(fact)


def _finished(text: str, names: Mapping[int, str], *, is_name: bool = False) -> str:
    # A node's name keeps its case.
    keeps_case = is_name or text.startswith(("node ", *(name + end for name in names.values() for end in " ,'")))
    return printable(f"{text}." if keeps_case else f"{capitalized(text)}.")


def sentence(text: str, names: Mapping[int, str]) -> str:
    """Return the text of an event as a sentence, with the names of its nodes."""
    return _finished(with_names(text, names), names)


def explanation_lines(found: Sequence[Finding], names: Mapping[int, str]) -> Iterator[str]:
    """Yield the lines of `totemctl why`: the main problem in full, the other problems, their results, and the past."""
    first, *others = explanations(grouped(found), names)
    yield first.sentence
    if first.evidence:
        yield "\nEvidence:"
        yield from (f"  {line(event, names)}" for event in first.evidence)
    if first.ruled_out:
        yield f"\nRuled out: {', '.join(first.ruled_out)}."
    if first.undecided:
        yield f"\nStill uncertain: {first.undecided}."
    if first.remedy:
        yield f"\nTo do: {first.remedy}."
    heading = ""
    for each in others:
        section = "Earlier:" if each.healed else "Other findings:" if each.caused_by is None else "As a result:"
        if section != heading:
            yield f"\n{(heading := section)}"
        yield f"  {each.sentence}"
        if each.remedy and each.caused_by is None and not each.healed:
            yield f"    -> {each.remedy}"


def health_report(results: Sequence[Finding]) -> HealthReport:
    """Summarize the results of the health checks for `--json` and the HTTP API."""
    return HealthReport(verdict(results).name.lower(), health_summary(results), check_reports(results))


def health_summary(results: Sequence[Finding]) -> str:
    """Return the sentence of the most important result."""
    problems = headlines(results)
    return problems[0].sentence if problems else "all applicable checks passed"


def check_reports(results: Sequence[Finding]) -> tuple[CheckReport, ...]:
    """Put each result into words."""
    unit = advised_unit()
    return tuple(_check_report(result, unit) for result in results)


def _check_report(result: Finding, unit: str) -> CheckReport:
    cause, source = result.root_cause or result.cause, result.caused_by
    return CheckReport(
        id=result.check,
        result=result.outcome.value,
        severity=result.severity.value,
        subject=result.subject,
        nodes=result.nodes,
        evidence=result.sentence,
        advice=result.advice(None, unit).text,
        cause=cause if result.failed and cause != result.check else None,
        manual=f"health.md#{result.check}",
        code=result.code,
        caused_by=source.check or None if source else None,
    )
