"""The short form of the health checks' results that `status`, `cluster status`, `top` and `doctor` show."""

from collections.abc import Sequence
from typing import Final

from totemd.client.records import Status
from totemd.diagnosis.detector_messages import warning_texts
from totemd.diagnosis.explanation import Positions, Tier, grouped, is_consequence, tier_of
from totemd.diagnosis.finding import Finding, Outcome
from totemd.diagnosis.health.registry import SERVICES, Verdict, concerns, further_failures, verdict
from totemd.diagnosis.rules.ring import BUSY

_ADVICE: Final = "see totemctl health"


def _all_concerns(results: Sequence[Finding]) -> list[Finding]:
    # `concerns` leaves out a failure that another one's sentence includes.
    found = concerns(results)
    places = Positions(found)
    return [*found, *(each for each in results if each.failed and each not in places)]


def verdict_text(results: Sequence[Finding]) -> str:
    """Return one line with the overall health (such as WARNING) and the checks that failed or could not be run."""
    overall = verdict(results)
    if overall is Verdict.OK:
        return "OK: all applicable checks passed"
    ending = "could not be evaluated" if overall is Verdict.UNKNOWN else "failed"
    found = _all_concerns(results)
    roots = dict.fromkeys(each.check for each in found if not is_consequence(each))
    others = ", ".join(dict.fromkeys(each.check for each in found if each.check not in roots))
    return f"{overall.name}: {', '.join(roots)} {ending}{others and f', and as a result {others}'}; {_ADVICE}"


def service_texts(results: Sequence[Finding]) -> list[str]:
    """Return the status lines that say where the highly available services run, if all are healthy.

    Failures are left out, because they are shown with the other health problems. The list is also empty if no service
    is defined.
    """
    return [each.sentence for each in results if each.check == SERVICES.id and each.outcome is Outcome.PASSED]


def verdict_facts(results: Sequence[Finding]) -> dict[str, object]:
    """Return the overall health for `--json`, with details of the checks that failed or could not be run."""
    checks = [{"id": each.check, "subject": each.subject, "evidence": each.sentence} for each in _all_concerns(results)]
    return {"verdict": verdict(results).name.lower(), "checks": checks}


def problem_texts(status: Status, results: Sequence[Finding]) -> list[str]:
    """Return one message per problem: outages, the daemon's warnings, other failed checks, and last a lack of CPU time.

    If a warning and a check report the same problem, the warning is used, because scripts may search for its text.
    """
    failures = grouped(further_failures(results))
    texts = [each.sentence for each in failures if tier_of(each) is Tier.OUTAGE]
    texts += warning_texts(status)
    texts += [each.sentence for each in failures if tier_of(each) is not Tier.OUTAGE]
    return sorted(texts, key={each.text for each in status.warnings if each.kind in BUSY}.__contains__)
