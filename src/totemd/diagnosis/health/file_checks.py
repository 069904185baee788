"""The health checks of the replicated file system (totemd-files). They evaluate collected data and do no I/O."""

from collections.abc import Callable, Collection, Iterable
from operator import attrgetter
from typing import Final

from totemd.client.records import sees_peer
from totemd.diagnosis.absences import is_managed
from totemd.diagnosis.finding import Finding, Outcome, found, not_applicable, passed, unknown
from totemd.diagnosis.health.model import Measured, StoreStatus
from totemd.diagnosis.rules import RULES
from totemd.errors import printable
from totemd.files.core.survey_results import StoreReport
from totemd.files.usage import DirectoryUsage, FileUsage
from totemd.ids import NodeId
from totemd.naming import listed, say

SLOW_WRITE_S: Final = 1.0
DISK_LOW_BYTES: Final = 16 * 2**20
FULL: Final = 0.8
"""The fraction of the limit on bytes or on entries above which the shared files count as nearly full."""

_LACKS_DATA: Final = {
    "no_majority": "too few replicas are present: a majority is required",
    "no_witness_vote": "the other replica is absent, and this node does not have the witness's vote: "
    "the witness is unreachable, or the other replica may have newer writes",
    "stale": "the witness reports that this replica is missing recent writes: "
    "the replica was offline, or a disk was rolled back",
    "damaged": "a replica has lost writes (a damaged journal, or a disk that was rolled back)",
}
"""The reasons for read-only files that mean that replicas are absent or have lost writes."""


def of_store[T](check: Callable[[StoreStatus], T]) -> Callable[[Measured], T | Finding]:
    """Wrap a health check that needs the status of totemd-files, so that it is skipped if there is no status.

    The result is then "unknown", or "not applicable" if totemd-files is not set up on this node.
    """
    return lambda state: without_store(state) if state.store is None else check(state.store)


def without_store(state: Measured) -> Finding:
    """Return a health check's result for when totemd-files is not set up or does not respond."""
    if state.store_reply.outcome is Outcome.NOT_APPLICABLE:
        return state.store_reply
    return unknown("the status of totemd-files is unavailable")


def _ids(reports: Iterable[StoreReport]) -> tuple[NodeId, ...]:
    return tuple(sorted({report.nodeid for report in reports}))


def _not_reported(nodes: tuple[NodeId, ...]) -> Finding:
    return unknown(say("totemd-files on {} has not reported its status yet", listed(nodes)))


def missing_reports(store: StoreStatus) -> Finding | None:
    """Return the result of a check that has found no fault, if it has not heard from all stores."""
    survey = store.survey
    if survey is not None and (waiting := _ids(each for each in survey.stores if each.silent_s is not None)):
        return _not_reported(waiting)
    if survey is not None and survey.undelivered_s is not None:
        return unknown("not all replicas of the shared files could be queried in time; run the check again")
    return None


def _passed_if_all_reported(store: StoreStatus, evidence: str) -> Finding:
    if missing := missing_reports(store):
        return missing
    reporting = {each.nodeid for each in store.reports if each.disk_write_s is not None}
    # A store may have joined or left between the request for the status and the survey.
    if silent := tuple(copy.nodeid for copy in store.copies if copy.here and copy.nodeid not in reporting):
        return _not_reported(silent)
    return passed(evidence)


def _lacking_data(store: StoreStatus, state: Measured | None) -> Finding:
    absent, reason = store.offline, _LACKS_DATA[store.reason]
    # If a node's store answers while its replica is absent, that store has a new, empty replica.
    gone = set(_ids(store.reports))
    if state is not None:
        gone |= set(absent) - {node.nodeid for node in state.nodes}
    # `cluster recover` cannot edit a configuration that is kept by hand.
    by_hand = state is not None and not is_managed(state.status) and len(state.status.members) < len(state.nodes)
    way_out = "files forget --lost" if by_hand else "cluster recover"
    stopped = tuple(nodeid for nodeid in absent if nodeid not in gone)
    if stopped and state is not None and sees_peer(state.status):
        return found("files_writable.peer_runs", absent, reason=reason, stopped=stopped)
    code = "files_writable.offline" if stopped else "files_writable.lost"
    return found(code, absent, reason=reason, stopped=stopped, way_out=way_out)


def accepts_writes(store: StoreStatus, state: Measured | None = None) -> Finding:
    """Check that the replicated file system is writable, and that a majority of its replicas can write to disk."""
    if store.reason in _LACKS_DATA:
        return _lacking_data(store, state)
    if store.reason or not store.writable:
        return found("files_writable", reason=store.text or store.reason or "this node's replica is catching up")
    stuck = _ids(each for each in store.reports if each.is_unresponsive or each.disk_error)
    if depends_on(store, stuck):
        return found("files_writable.stuck", stuck)
    return passed("the shared files are writable")


def depends_on(store: StoreStatus, nodes: Collection[NodeId]) -> bool:
    """Return whether no write can be committed without one of the replicas on `nodes`."""
    working = sum(copy.here and copy.nodeid not in nodes for copy in store.copies)
    # With a witness, this node's replica is enough.
    suffices_alone = store.witness in ("ready", "alone") and store.nodeid not in nodes
    return bool(nodes) and 2 * working <= len(store.copies) and not suffices_alone


def writable(state: Measured) -> Finding:
    """Check that writes to the shared files are accepted and committed."""
    store, commit = state.store, state.commit
    if store is None:
        return without_store(state)
    if store.reason == "no_store" and any(not each.local and not each.version for each in state.status.members):
        # Automatic initialization needs a store on every node, and a corosync node has none.
        text = "the shared files are not initialized automatically while some members run corosync"
        return not_applicable(text)
    if (accepted := accepts_writes(store, state)).failed:
        return accepted
    if commit is None:
        return unknown(
            "writes were not tested: the shared files were still read-only when this check began; run it again",
        )
    return found("files_writable.stalled", symptom=commit) if commit.failed else commit


def replicas(store: StoreStatus) -> list[Finding]:
    """Check that all replicas are present, responsive, intact and current."""
    hung = _ids(each for each in store.reports if each.is_unresponsive)
    faults = {
        "hung": hung,
        "offline": tuple(nodeid for nodeid in store.offline if nodeid not in hung),
        "damaged": tuple(copy.nodeid for copy in store.copies if copy.damaged),
        "behind": _ids(each for each in store.reports if each.behind),
    }
    if store.reason in _LACKS_DATA and not any(faults.values()):
        return [unknown("all replicas are online, but they may lack acknowledged writes")]
    text = f"all replicas of the shared files are online and up to date ({len(store.copies)} in total)"
    failures = [found(f"files_replicas.{fault}", nodes) for fault, nodes in faults.items() if nodes]
    return failures or [_passed_if_all_reported(store, text)]


def disks(store: StoreStatus) -> list[Finding]:
    """Check that each replica's disk has room and completes writes promptly."""
    slowest_s = max(each.disk_write_s or 0.0 for each in store.reports)
    text = (
        f"the slowest recent disk write of any replica took {slowest_s:.3f} s"
        if slowest_s
        else "no disk problem is reported; there were no recent writes to measure"
    )
    return [*filter(None, map(_disk_fault, store.reports))] or [_passed_if_all_reported(store, text)]


def _disk_fault(report: StoreReport) -> Finding | None:
    who = (report.nodeid,)
    if report.disk_error:
        # To SQLite, an immutable file is an I/O error.
        may_be_immutable = report.directory and report.disk_fault in ("io_error", "unwritable")
        immutable = found("step.immutable_replica", who, directory=report.directory) if may_be_immutable else None
        return found("files_disk.error", who, error=report.disk_error, immutable=immutable)
    if f"files_disk.{report.disk_fault}" in RULES:
        return found(f"files_disk.{report.disk_fault}", who, path=printable(report.directory))
    if report.disk_free_bytes is not None and report.disk_free_bytes < DISK_LOW_BYTES:
        return found("files_disk.full", who, free_mib=report.disk_free_bytes // 2**20)
    is_slow = (report.disk_write_s or 0.0) >= SLOW_WRITE_S
    return found("files_disk.slow", who, seconds=report.disk_write_s) if is_slow else None


def secrets(store: StoreStatus) -> Finding:
    """Check that no secret file is replicated over an unencrypted ring."""
    if store.exposes_secrets:
        return found("files_secrets")
    return passed("totemd-files reports no secret files on an unencrypted ring")


def space(store: StoreStatus) -> Finding:
    """Check that the replicated file system is well below its limits on total size and number of entries."""
    limits = store.limits
    usage = f"{store.entries} entries of {limits.entries}, {store.bytes} bytes of {limits.total_bytes}"
    if not is_nearly_full(store):
        return found("files_space.quotas") if store.quotas_damaged else passed(usage)
    if store.usage is None or not store.usage.owners:
        return found("files_space", usage=usage)
    unit = "entries"
    if store.bytes * limits.entries >= store.entries * limits.total_bytes:
        unit = "bytes"
    amount = attrgetter(unit)
    user = max(store.usage.owners, key=amount)
    directory = _largest_directory(store.usage, amount)
    usage += f"; the user {printable(user.owner)} has {amount(user)} {unit}"
    usage += f", and {printable(directory.path)} holds {amount(directory)}"
    return found("files_space", usage=usage, user=user.owner, directory=directory.path)


def is_nearly_full(store: StoreStatus) -> bool:
    limits = store.limits
    return store.entries > FULL * limits.entries or store.bytes > FULL * limits.total_bytes


def _largest_directory(usage: FileUsage, amount: Callable[[DirectoryUsage], int]) -> DirectoryUsage:
    """Return the deepest directory that holds most of the space, or else the largest."""
    most = [one for one in usage.directories if 2 * amount(one) > amount(usage.total)]
    if most:
        return max(most, key=lambda one: len(one.path))
    in_directories = sum(amount(one) for one in usage.directories if one.path.count("/") == 1)
    if 2 * in_directories <= amount(usage.total):
        return usage.total
    return max(usage.directories, key=amount)
