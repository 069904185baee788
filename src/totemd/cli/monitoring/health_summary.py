"""The short form of the health checks' results that `status`, `cluster status`, `top` and `doctor` show."""

from collections.abc import Sequence
from typing import Final

from totemd.client.records import Status
from totemd.diagnosis.detector_messages import warning_texts
from totemd.diagnosis.health.model import Outcome, Result
from totemd.diagnosis.health.registry import Verdict, concerns, verdict

_ADVICE: Final = "see totemctl health"


def verdict_text(results: Sequence[Result]) -> str:
    """Return the verdict, and the ids of the checks that it is due to."""
    overall = verdict(results)
    if overall is Verdict.OK:
        return "OK: all applicable checks passed"
    ending = "could not be evaluated" if overall is Verdict.UNKNOWN else "failed"
    return f"{overall.name}: {', '.join(dict.fromkeys(each.id for each in concerns(results)))} {ending}; {_ADVICE}"


def verdict_facts(results: Sequence[Result]) -> dict[str, object]:
    """Return the verdict, and the results that it is due to, for `--json`."""
    checks = [
        {"id": each.id, "subject": each.subject, "evidence": each.observation.evidence} for each in concerns(results)
    ]
    return {"verdict": verdict(results).name.lower(), "checks": checks}


def further_failures(status: Status, results: Sequence[Result]) -> list[Result]:
    """Return the failed results, except those that repeat the quorum state or a warning in the daemon's status."""
    shown = [*warning_texts(status), *(each.text for each in status.refused_by)]
    shown += [status.kept_out.text] if status.kept_out else []
    return [
        each
        for each in results
        if each.observation.outcome is Outcome.FAILED
        and each.id != "quorum"
        and not any(each.observation.evidence in text or text in each.observation.evidence for text in shown)
    ]


def problem_texts(status: Status, results: Sequence[Result]) -> list[str]:
    """Return the daemon's warnings, which scripts may search for, and the evidence of the other failed checks."""
    return [*warning_texts(status), *(each.observation.evidence for each in further_failures(status, results))]
