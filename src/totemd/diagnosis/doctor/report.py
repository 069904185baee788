"""The check results of `totemctl doctor`, and their text format."""

from collections.abc import Iterable
from itertools import pairwise
from typing import Final

from totemd.diagnosis import finding
from totemd.diagnosis.finding import Finding, Names, Outcome, Remedy, Severity
from totemd.errors import printable
from totemd.record import record, replace

OK: Final = "ok"
ADVICE: Final = "advice"
"""The verdict for something that works but could be better or safer."""
PROBLEM: Final = "PROBLEM"
UNKNOWN: Final = "unknown"
"""The verdict for something that could not be checked. The finding's text says why."""

_UNITS: Final = (("d", 86400), ("h", 3600), ("min", 60), ("s", 1))


@record
class ReportLine:
    """The result of one check by `totemctl doctor`: a verdict, a description and a suggested fix."""

    verdict: str
    check: str
    text: str
    remedy: str = ""
    code: str = ""
    action: Remedy | None = None

    def __str__(self) -> str:
        remedy = f"\n{'':<25}-> {self.remedy}" if self.remedy else ""
        return f"{self.verdict:<8} {self.check:<15} {self.text}{remedy}"


def ok(check: str, text: str) -> Finding:
    """Return the finding of a check that passed."""
    return replace(finding.passed(text), cause=check)


def unknown(check: str, text: str, *, needs_root: bool = False) -> Finding:
    """Return the finding of a check that could not be made."""
    return replace(finding.found("unknown.access" if needs_root else "unknown.check", text=text), cause=check)


def as_problem(check: str, fault: Finding) -> Finding:
    """Return a finding of another diagnosis as a problem that the doctor's `check` has found."""
    return replace(fault, cause=check, severity=Severity.CRITICAL)


def line_of(found: Finding, unit: str = "totemd", names: Names = None) -> ReportLine:
    """Put a finding into words."""
    verdict = {Outcome.PASSED: OK, Outcome.UNKNOWN: UNKNOWN}.get(found.outcome, ADVICE)
    verdict = PROBLEM if found.failed and found.severity is Severity.CRITICAL else verdict
    link = f"link {found.facts['link']}: " if found.facts.get("of_several") else ""
    action = found.advice(names, unit)
    text, remedy = printable(link + found.text(names)), printable(action.text)
    return ReportLine(verdict, found.cause, text, remedy, found.code, action if remedy else None)


def duration(seconds: float) -> str:
    """Format a duration such as `0.3 ms`, `1.2 s`, `2 min 5 s`, `5 h` or `3 d 4 h`."""
    for (large, large_s), (small, small_s) in pairwise(_UNITS):
        smalls = round(seconds / small_s)
        if smalls * small_s >= large_s:
            larges, rest = divmod(smalls, large_s // small_s)
            return f"{larges} {large} {rest} {small}" if rest else f"{larges} {large}"
    return f"{round(seconds, 1):g} s" if seconds >= 1 else f"{round(seconds * 1000, 1):g} ms"


def summary(findings: Iterable[ReportLine]) -> str:
    """Return the last line of the `totemctl doctor` report, which counts the check results by verdict."""
    verdicts = [line.verdict for line in findings]
    counts = (f"{verdicts.count(verdict)} {verdict}" for verdict in (OK, ADVICE, PROBLEM, UNKNOWN))
    return ", ".join(counts)
