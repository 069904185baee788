"""The results and measurements of the health checks as Prometheus gauges. Their names and labels are stable."""

from collections.abc import Callable, Iterable, Sequence
from typing import Final

from totemd.client import prometheus
from totemd.client.metrics import Metric
from totemd.client.prometheus import Sample
from totemd.client.records import HostFacts, Vitals, WitnessStatus
from totemd.diagnosis.finding import Finding, Outcome
from totemd.diagnosis.health.model import Measured, StoreStatus
from totemd.diagnosis.health.registry import CHECKS, evaluate, verdict
from totemd.files.core.survey_results import StoreReport
from totemd.ha.status import Overview
from totemd.ownership.states import State
from totemd.record import record


@record
class Gauge:
    """The definition of a gauge, with the function that computes its samples."""

    name: str
    labels: tuple[str, ...]
    help: str
    read: Callable[[Measured, Sequence[Finding]], Iterable[Sample]]


def metrics_text(state: Measured, metrics: Iterable[Metric]) -> bytes:
    """Render the daemon's `metrics`, plus the health gauges computed from `state`, in Prometheus text format."""
    results = evaluate(state)
    gauges = [prometheus.gauge(each.name, each.help, each.labels, each.read(state, results)) for each in GAUGES]
    return prometheus.text(state.status, metrics, state.nodes, gauges)


def _of_checks(name: str, text: str, outcome: Outcome) -> Gauge:
    def samples(state: Measured, results: Sequence[Finding]) -> Iterable[Sample]:
        found = {each.check for each in results if each.outcome is outcome}
        return [((check.id, check.severity.value), check.id in found) for check in CHECKS]

    return Gauge(name, ("check", "severity"), text, samples)


def _problems(state: Measured, results: Sequence[Finding]) -> Iterable[Sample]:
    failed = [each for each in results if each.outcome is Outcome.FAILED]
    return {(each.check, each.severity.value, each.subject): 1 for each in failed}.items()


def _of_vitals(name: str, text: str, read: Callable[[Vitals], float | None]) -> Gauge:
    def samples(state: Measured, results: Sequence[Finding]) -> Iterable[Sample]:
        if state.status.vitals is not None and (value := read(state.status.vitals)) is not None:
            yield (), value

    return Gauge(name, (), text, samples)


def _of_witness(name: str, text: str, read: Callable[[WitnessStatus], float | None]) -> Gauge:
    def samples(state: Measured, results: Sequence[Finding]) -> Iterable[Sample]:
        witness = state.status.witness
        if witness is not None and witness.state != "observer" and (value := read(witness)) is not None:
            yield (), value

    return Gauge(name, (), f"{text}; absent without a witness", samples)


def _of_store(name: str, text: str, read: Callable[[StoreStatus], float]) -> Gauge:
    return Gauge(name, (), text, lambda state, _: [] if state.store is None else [((), read(state.store))])


def _of_replicas(name: str, text: str, read: Callable[[StoreStatus, StoreReport], float | None]) -> Gauge:
    def samples(state: Measured, results: Sequence[Finding]) -> Iterable[Sample]:
        if state.store is not None:
            values = {each.nodeid: read(state.store, each) for each in state.store.reports}
            yield from (((str(nodeid),), value) for nodeid, value in values.items() if value is not None)

    return Gauge(name, ("node_id",), text, samples)


def _of_hosts(name: str, text: str, read: Callable[[HostFacts], float | None]) -> Gauge:
    def samples(state: Measured, results: Sequence[Finding]) -> Iterable[Sample]:
        for nodeid, host in state.host_facts.items():
            if (value := read(host)) is not None:
                yield (str(nodeid),), value

    return Gauge(name, ("node_id",), text, samples)


def _of_services(name: str, labels: tuple[str, ...], text: str, read: Callable[[Overview], Iterable[Sample]]) -> Gauge:
    return Gauge(name, labels, text, lambda state, _: [] if state.services is None else read(state.services))


def _lag(store: StoreStatus, report: StoreReport) -> int | None:
    return None if report.stored is None else max(each.stored or 0 for each in store.reports) - report.stored


def _rewritten_rate(store: StoreStatus) -> int:
    files = store.survey.rewritten if store.survey else None
    return sum(each.bytes_per_s for each in files or ())


def _slow_backlog(host: HostFacts) -> int | None:
    if host.slow_clients is None:
        return None
    return sum(each.backlog_bytes for each in host.slow_clients if not each.is_cut_off)


GAUGES: Final = (
    Gauge(
        "totemd_health",
        (),
        "overall health: 0 OK, 1 warning, 2 critical, 3 unknown",
        lambda _, results: [((), verdict(results).value)],
    ),
    _of_checks("totemd_check_failed", "1 if the health check failed", Outcome.FAILED),
    _of_checks("totemd_check_unknown", "1 if the health check could not be evaluated", Outcome.UNKNOWN),
    Gauge(
        "totemd_problem",
        ("check", "severity", "subject"),
        "always 1; each problem that a health check has found gets its own series, and "
        "the label `subject` names the affected nodes or service, or the whole cluster",
        _problems,
    ),
    _of_vitals(
        "totemd_progress_pending_packets",
        "number of ring packets that this node has yet to send or deliver",
        lambda vitals: vitals.pending_packets,
    ),
    _of_vitals(
        "totemd_progress_token_overdue_seconds",
        "seconds since this node last saw the token, minus the time for which an idle ring normally holds the token; "
        "never below 0",
        lambda vitals: vitals.token_overdue_s,
    ),
    _of_vitals(
        "totemd_quorum_device_voting",
        "1 if the quorum device votes for this node; absent without a device",
        lambda vitals: None if vitals.quorum_device == "none" else vitals.quorum_device == "voting",
    ),
    _of_witness("totemd_witness_reachable", "1 if the witness answers this node", lambda seen: seen.reachable),
    _of_witness(
        "totemd_witness_ready",
        "1 if the witness is ready to give its vote to either node should the other fail",
        lambda seen: seen.state == "ready",
    ),
    _of_witness(
        "totemd_witness_holding", "1 if this node has the witness's vote", lambda seen: seen.state == "holding"
    ),
    _of_witness(
        "totemd_witness_stale",
        "1 if this node may lack the latest writes to the shared files",
        lambda seen: seen.state == "stale",
    ),
    _of_witness("totemd_witness_latency_seconds", "round-trip time to the witness", lambda seen: seen.round_trip_s),
    _of_hosts(
        "totemd_web_certificate_expiry_seconds",
        "seconds until the certificate of the node's web UI expires; negative once it has",
        lambda host: host.web_certificate_s,
    ),
    Gauge(
        "totemd_web_authority_expiry_seconds",
        (),
        "seconds until the web UI's certificate authority expires; absent without remote access",
        lambda state, _: [] if state.authority is None else [((), state.authority.end - state.time)],
    ),
    _of_hosts(
        "totemd_api_token_expiry_seconds",
        "seconds until the next API token expires that was created for 30 days or more; absent without one",
        lambda host: host.api_token_s,
    ),
    _of_store("totemd_files_writable", "1 if the shared files are writable on this node", lambda store: store.writable),
    _of_store(
        "totemd_files_version",
        "version of the shared files on this node",
        lambda store: store.applied,
    ),
    _of_store(
        "totemd_files_committed_version", "latest committed version of the shared files", lambda store: store.committed
    ),
    _of_store("totemd_files_entries", "number of shared files, directories and links", lambda store: store.entries),
    _of_store(
        "totemd_files_limit_entries",
        "limit on the number of shared files, directories and links",
        lambda store: store.limits.entries,
    ),
    _of_store("totemd_files_bytes", "total size of the shared files", lambda store: store.bytes),
    _of_store(
        "totemd_files_limit_bytes",
        "limit on the total size of the shared files",
        lambda store: store.limits.total_bytes,
    ),
    _of_store("totemd_files_replicas", "number of replicas", lambda store: len(store.copies)),
    _of_store("totemd_files_replicas_offline", "number of offline replicas", lambda store: len(store.offline)),
    _of_replicas(
        "totemd_files_replica_lag",
        "number of changes to the shared files by which the node's disk is behind the most current replica",
        _lag,
    ),
    _of_replicas(
        "totemd_files_disk_write_seconds",
        "duration of the node's latest disk write for the shared files; 0 after a minute without one",
        lambda _, report: report.disk_write_s,
    ),
    _of_replicas(
        "totemd_files_disk_free_bytes",
        "free space on the disk that holds the node's replica of the shared files",
        lambda _, report: report.disk_free_bytes,
    ),
    _of_store("totemd_locks", "number of cluster locks that are held", lambda store: store.locks),
    _of_replicas(
        "totemd_locks_heaviest_user",
        "number of locks and leases of the node's user who is nearest to the limit; 0 if no user is near it",
        lambda _, report: max((each.held for each in report.lock_users), default=0),
    ),
    _of_store(
        "totemd_files_rewritten_bytes_per_second",
        "rate at which the files that the check files_wear names are written; 0 if it names none",
        _rewritten_rate,
    ),
    _of_hosts(
        "totemd_slow_client_backlog_bytes",
        "output queued for the node's connected clients that the check slow_clients names; 0 if it names none",
        _slow_backlog,
    ),
    _of_services(
        "totemd_service_state",
        ("name", "state"),
        "always 1; the labels give each highly available service's name and current state",
        lambda seen: [((each.name, each.state), 1) for each in seen.services],
    ),
    _of_services(
        "totemd_service_running",
        ("name",),
        "1 if the highly available service is running on some node; absent if this node cannot tell",
        lambda seen: [
            ((each.name,), each.state == State.RUNNING) for each in seen.services if each.state != State.UNKNOWN
        ],
    ),
    _of_services(
        "totemd_service_owner",
        ("name",),
        "id of the node that owns the highly available service, or 0 if none does; absent if this node cannot tell",
        lambda seen: [((each.name,), each.nodeid or 0) for each in seen.services if each.state != State.UNKNOWN],
    ),
    _of_services(
        "totemd_service_failures",
        ("name",),
        "number of recent failures of the highly available service, summed over all connected nodes",
        lambda seen: [
            ((each.name,), sum(node.failures for node in each.nodes)) for each in seen.services if each.nodes
        ],
    ),
    _of_services(
        "totemd_services_maintenance",
        (),
        "1 in maintenance mode, in which highly available services are neither restarted nor moved",
        lambda seen: [((), seen.maintenance)],
    ),
    _of_services(
        "totemd_node_drained",
        ("node_id",),
        "1 for each node that is drained, meaning that highly available services are kept off it",
        lambda seen: [((str(nodeid),), 1) for nodeid in seen.drained],
    ),
)
