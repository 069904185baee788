"""Includes the results of the health checks (`totemctl health`) in the report of `totemctl cluster doctor`."""

from collections.abc import Iterator

from totemd.cli.doctor.files import check_redundancy, finding
from totemd.diagnosis.doctor.report import Finding, ok, unknown
from totemd.diagnosis.finding import Outcome
from totemd.diagnosis.health.model import Measured
from totemd.diagnosis.health.registry import Verdict, evaluate, further_failures, verdict
from totemd.presentation.health_summary import verdict_text


def check_health(state: Measured) -> Iterator[Finding]:
    """Report each health check that failed or could not be evaluated, or that all passed."""
    results = evaluate(state)
    yield from (finding(each, state.store) for each in further_failures(results))
    for each in results:
        if each.outcome is Outcome.UNKNOWN:
            yield unknown("health", f"{each.check}: {each.sentence}", each.remedy)
    if verdict(results) is Verdict.OK:
        yield ok("health", verdict_text(results))
    if state.store and any(each.check == "files_writable" and each.outcome is Outcome.PASSED for each in results):
        witness = state.status.witness
        yield check_redundancy(state.store, witness_is_ready=witness is not None and witness.state == "ready")
