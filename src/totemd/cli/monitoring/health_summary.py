"""The short form of the health checks' results that `status`, `cluster status`, `top` and `doctor` show."""

from collections.abc import Sequence
from typing import Final

from totemd.client.records import Status
from totemd.diagnosis.detector_messages import warning_texts
from totemd.diagnosis.health.model import Outcome, Result
from totemd.diagnosis.health.registry import SERVICES, Verdict, concerns, verdict

_ADVICE: Final = "see totemctl health"


def verdict_text(results: Sequence[Result]) -> str:
    """Return one line with the overall health (such as WARNING) and the checks that failed or could not be run."""
    overall = verdict(results)
    if overall is Verdict.OK:
        return "OK: all applicable checks passed"
    ending = "could not be evaluated" if overall is Verdict.UNKNOWN else "failed"
    return f"{overall.name}: {', '.join(dict.fromkeys(each.id for each in concerns(results)))} {ending}; {_ADVICE}"


def service_texts(results: Sequence[Result]) -> list[str]:
    """Return the status lines that say where the highly available services run, if all are healthy.

    Failures are left out, because they are shown with the other health problems. The list is also empty if no service
    is defined.
    """
    found = [each.observation for each in results if each.id == SERVICES.id]
    return [each.evidence for each in found if each.outcome is Outcome.PASSED]


def verdict_facts(results: Sequence[Result]) -> dict[str, object]:
    """Return the overall health for `--json`, with details of the checks that failed or could not be run."""
    checks = [
        {"id": each.id, "subject": each.subject, "evidence": each.observation.evidence} for each in concerns(results)
    ]
    return {"verdict": verdict(results).name.lower(), "checks": checks}


def further_failures(status: Status, results: Sequence[Result]) -> list[Result]:
    """Return the failed health checks, omitting lost quorum and anything that the daemon's status already warns of."""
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
    """Return one message per problem: first the daemon's warnings, then any other failed health checks.

    If a warning and a check report the same problem, the warning is used, because scripts may search for its text.
    """
    return [*warning_texts(status), *(each.observation.evidence for each in further_failures(status, results))]
