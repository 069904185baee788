"""Includes the results of the health checks (`totemctl health`) in the report of `totemctl cluster doctor`."""

from collections.abc import Iterator

from totemd.cli.doctor.files import check_redundancy, finding
from totemd.cli.monitoring.health_summary import further_failures, verdict_text
from totemd.diagnosis.doctor.report import Finding, ok, unknown
from totemd.diagnosis.health.model import Measured, Outcome
from totemd.diagnosis.health.registry import Verdict, evaluate, verdict


def check_health(state: Measured) -> Iterator[Finding]:
    """Report each health check that failed or could not be evaluated, or that all passed."""
    results = evaluate(state)
    yield from (finding(each, state.store) for each in further_failures(state.status, results))
    for each in results:
        if each.observation.outcome is Outcome.UNKNOWN:
            yield unknown("health", f"{each.id}: {each.observation.evidence}", each.observation.advice)
    if verdict(results) is Verdict.OK:
        yield ok("health", verdict_text(results))
    if state.store and any(
        each.id == "files_writable" and each.observation.outcome is Outcome.PASSED for each in results
    ):
        witness = state.status.witness
        yield check_redundancy(state.store, witness_is_ready=witness is not None and witness.state == "ready")
