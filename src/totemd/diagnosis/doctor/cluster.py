"""The results of the health checks as the doctor reports them, and its check of the shared files' redundancy."""

from collections.abc import Iterator

from totemd.diagnosis.detector_messages import warning_texts
from totemd.diagnosis.doctor.report import ok
from totemd.diagnosis.explanation import grouped
from totemd.diagnosis.finding import Finding, Outcome, Severity, because, found
from totemd.diagnosis.health import file_checks
from totemd.diagnosis.health.model import Measured, StoreStatus
from totemd.diagnosis.health.registry import Verdict, evaluate, further_failures, verdict
from totemd.diagnosis.names import counted
from totemd.limits import FEW_SERVICES_MAX
from totemd.naming import abbreviated
from totemd.record import replace


def check_health(state: Measured) -> Iterator[Finding]:
    """Report each health check that failed or could not be evaluated, or that all passed."""
    results = evaluate(state)
    failures = further_failures(results)
    if state.services and len(state.services.services) > FEW_SERVICES_MAX:
        # In smaller clusters, scripts may expect a line for each service.
        failures = grouped(failures)
    yield from map(_rated, failures)
    for each in results:
        if each.outcome is Outcome.UNKNOWN:
            yield replace(because(each, "health.unknown", name=each.check), cause="health")
    if verdict(results) is Verdict.OK:
        yield ok("health", "OK: all applicable checks passed")
    if state.store and any(each.check == "files_writable" and each.outcome is Outcome.PASSED for each in results):
        witness = state.status.witness
        yield check_redundancy(state.store, witness_is_ready=witness is not None and witness.state == "ready")
    yield from (found("ring.warning", text=text) for text in warning_texts(state.status))


def check_store(store: StoreStatus) -> Iterator[Finding]:
    """Check the status of totemd-files alone, for when the daemon does not run."""
    if store.reason:
        yield _rated(replace(file_checks.accepts_writes(store), severity=Severity.CRITICAL))
    results = (*file_checks.disks(store), *file_checks.replicas(store), file_checks.space(store))
    yield from (_rated(each) for each in results if each.failed)
    if not store.reason:
        yield check_redundancy(store)


def _rated(failed: Finding) -> Finding:
    name = failed.check or failed.cause
    severity = Severity.CRITICAL if failed.code == "files_disk.error" else failed.severity
    return replace(failed, cause="files" if name.startswith("files_") else name, severity=severity)


def check_redundancy(store: StoreStatus, *, witness_is_ready: bool = False) -> Finding:
    """Report how many more replicas can fail before the shared files become read-only."""
    count, absent = len(store.copies), len(store.offline)
    replicas = f"{count - absent} of " * bool(absent) + counted(count, "replica")
    # The witness must both vote for quorum (totemd's view) and know that the replicas are current (totemd-files' view).
    spare = count - absent - count // 2 - 1 + (witness_is_ready and store.witness == "ready")
    if spare > 0:
        text = f"the shared files are writable with {replicas} online"
        return ok("files", f"{text}, and would stay writable after losing {spare} of them")
    code = "absent" if absent else "witness" if store.witness else "two" if count == 2 else "one"
    names = abbreviated(copy.name for copy in store.copies if not copy.here)
    return found(f"files.{code}", store.offline, replicas=replicas, names=names)
