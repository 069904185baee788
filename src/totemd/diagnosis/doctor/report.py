"""The check results of `totemctl cluster doctor`, and their text format."""

from collections.abc import Iterable
from itertools import pairwise
from typing import Final

from totemd.record import record

OK: Final = "ok"
ADVICE: Final = "advice"
"""The verdict for something that works but could be better or safer."""
PROBLEM: Final = "PROBLEM"
UNKNOWN: Final = "unknown"
"""The verdict for something that could not be checked. The finding's text says why."""

_UNITS: Final = (("d", 86400), ("h", 3600), ("min", 60), ("s", 1))


@record
class Finding:
    """The result of one check by `totemctl cluster doctor`: a verdict, a description and a suggested fix."""

    verdict: str
    check: str
    text: str
    remedy: str = ""

    def __str__(self) -> str:
        remedy = f"\n{'':<25}-> {self.remedy}" if self.remedy else ""
        return f"{self.verdict:<8} {self.check:<15} {self.text}{remedy}"


def ok(check: str, text: str) -> Finding:
    """Return a finding for a check that passed."""
    return Finding(OK, check, text)


def advice(check: str, text: str, remedy: str) -> Finding:
    """Return a finding for something that works but could be better or safer."""
    return Finding(ADVICE, check, text, remedy)


def problem(check: str, text: str, remedy: str) -> Finding:
    """Return a finding for something that does not work, with the fix."""
    return Finding(PROBLEM, check, text, remedy)


def unknown(check: str, text: str, remedy: str = "") -> Finding:
    """Return a finding for a check that could not be made, with the reason."""
    return Finding(UNKNOWN, check, text, remedy)


def duration(seconds: float) -> str:
    """Format a duration such as `0.3 ms`, `1.2 s`, `2 min 5 s`, `5 h` or `3 d 4 h`."""
    for (large, large_s), (small, small_s) in pairwise(_UNITS):
        smalls = round(seconds / small_s)
        if smalls * small_s >= large_s:
            larges, rest = divmod(smalls, large_s // small_s)
            return f"{larges} {large} {rest} {small}" if rest else f"{larges} {large}"
    return f"{round(seconds, 1):g} s" if seconds >= 1 else f"{round(seconds * 1000, 1):g} ms"


def summary(findings: Iterable[Finding]) -> str:
    """Return the last line of the `totemctl cluster doctor` report, which counts the check results by verdict."""
    verdicts = [finding.verdict for finding in findings]
    counts = (f"{verdicts.count(verdict)} {verdict}" for verdict in (OK, ADVICE, PROBLEM, UNKNOWN))
    return ", ".join(counts)
