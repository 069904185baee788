"""The health checks of the replicated file system (totemd-files). They evaluate collected data and do no I/O."""

import re
from collections.abc import Callable, Iterable
from typing import Final, TypeVar

from totemd.diagnosis.health.model import Measured, Observation, Outcome, StoreReport, StoreStatus
from totemd.diagnosis.remedies import IMMUTABLE, RECOVER, disk_repair, is_managed
from totemd.ids import NodeId
from totemd.services.history.event_texts import listed

T = TypeVar("T")

SLOW_WRITE_S: Final = 1.0
DISK_LOW_BYTES: Final = 16 * 2**20
FULL: Final = 0.8
"""The fraction of the limit on bytes or on entries above which the shared files count as nearly full."""

_LACKS_DATA: Final = ("no_majority", "no_witness_vote", "stale", "damaged")
"""The reasons for read-only files that mean that replicas are absent or have lost writes."""


def of_store(check: Callable[[StoreStatus], T]) -> Callable[[Measured], T | Observation]:
    """Wrap a health check that needs the status of totemd-files, so that it is skipped if there is no status.

    The result is then "unknown", or "not applicable" if totemd-files is not set up on this node.
    """
    return lambda state: without_store(state) if state.store is None else check(state.store)


def without_store(state: Measured) -> Observation:
    """Return a health check's result for when totemd-files is not set up or does not respond."""
    if state.store_reply.outcome is Outcome.NOT_APPLICABLE:
        return state.store_reply
    return Observation(Outcome.UNKNOWN, "the status of totemd-files is unavailable")


def _ids(reports: Iterable[StoreReport]) -> tuple[NodeId, ...]:
    return tuple(sorted({report.nodeid for report in reports}))


def _passed_if_all_reported(store: StoreStatus, evidence: str) -> Observation:
    survey = store.survey
    if survey is not None and (waiting := _ids(each for each in survey.stores if each.silent_s is not None)):
        return Observation(Outcome.UNKNOWN, f"totemd-files on {listed(waiting)} has not reported its status yet")
    if survey is not None and survey.undelivered_s is not None:
        return Observation(
            Outcome.UNKNOWN, "not all replicas of the shared files could be queried in time; run the check again"
        )
    reporting = {each.nodeid for each in store.reports if each.disk_write_s is not None}
    if any(copy.here and copy.nodeid not in reporting for copy in store.copies):
        text = "totemd-files on some nodes is too old to report the state of its replica"
        return Observation(Outcome.UNKNOWN, text, "upgrade and restart totemd-files on all nodes")
    return Observation(Outcome.PASSED, evidence)


def _absent_replicas_advice(store: StoreStatus, absent: tuple[NodeId, ...], state: Measured | None) -> str:
    """Return how to make the files writable when the `absent` replicas, or their writes, are missing."""
    # If a node's store answers while its replica is absent, that store has a new, empty replica.
    gone = set(_ids(store.reports))
    if state is not None:
        gone |= set(absent) - {node.nodeid for node in state.nodes}
    # `cluster recover` cannot edit a configuration that is kept by hand.
    by_hand = state is not None and not is_managed(state.status) and len(state.status.members) < len(state.nodes)
    command = "`totemctl files forget --lost`" if by_hand else RECOVER
    way_out = f"{command} shows how to continue with the replicas that are left"
    if stopped := [nodeid for nodeid in absent if nodeid not in gone]:
        return f"run `systemctl start totemd-files` on {listed(stopped)}; only if that data is lost for good, {way_out}"
    return f"the missing data is on no node of the cluster; {way_out}"


def accepts_writes(store: StoreStatus, state: Measured | None = None) -> Observation:
    """Check that the replicated file system is writable, and that a majority of its replicas can write to disk."""
    if store.reason or not store.writable:
        absent: tuple[NodeId, ...] = ()
        advice = "see totemctl files status"
        if store.reason in _LACKS_DATA:
            absent, advice = store.offline, _absent_replicas_advice(store, store.offline, state)
        reason = store.text or store.reason or "this node's replica is catching up"
        # The store's own advice follows its first sentence. It knows less than this check.
        reason = reason.partition(". ")[0] if store.reason in _LACKS_DATA else reason
        reason += f" (offline: {listed(absent)})" if absent else ""
        return Observation(Outcome.FAILED, f"the shared files are read-only: {reason}", advice, absent)
    stuck = _ids(each for each in store.reports if each.is_unresponsive or each.disk_error)
    working = sum(copy.here and copy.nodeid not in stuck for copy in store.copies)
    # With a witness, this node's replica is enough.
    suffices_alone = store.witness in ("ready", "alone") and store.nodeid not in stuck
    if stuck and 2 * working <= len(store.copies) and not suffices_alone:
        text = f"writes to the shared files are stalled: totemd-files is hung or cannot write on {listed(stuck)}"
        return Observation(Outcome.FAILED, text, "check journalctl -u totemd-files there", stuck)
    return Observation(Outcome.PASSED, "the shared files are writable")


def writable(state: Measured) -> Observation:
    """Check that writes to the shared files are accepted and committed."""
    store, commit = state.store, state.commit
    if store is None:
        return without_store(state)
    if store.reason == "no_store" and any(not each.local and not each.version for each in state.status.members):
        # Automatic initialization needs a store on every node, and a corosync node has none.
        text = "the shared files are not initialized automatically while some members run corosync or an older totemd"
        return Observation(Outcome.NOT_APPLICABLE, text)
    if (accepted := accepts_writes(store, state)).outcome is Outcome.FAILED:
        return accepted
    if commit is None:
        return Observation(
            Outcome.UNKNOWN,
            "writes were not tested: the shared files were still read-only when this check began; run it again",
        )
    if commit.outcome is not Outcome.FAILED:
        return commit
    text = f"writes to the shared files are stalled: {commit.evidence}"
    return Observation(Outcome.FAILED, text, "see the checks ring_progress, files_disk and files_replicas")


def replicas(store: StoreStatus) -> list[Observation]:
    """Check that all replicas are present, responsive, intact and current."""
    hung = _ids(each for each in store.reports if each.is_unresponsive)
    faults = {
        "unresponsive (totemd-files is frozen or hung)": hung,
        "offline": tuple(nodeid for nodeid in store.offline if nodeid not in hung),
        "damaged": tuple(copy.nodeid for copy in store.copies if copy.damaged),
        "catching up": _ids(each for each in store.reports if each.behind),
    }
    if store.reason in _LACKS_DATA and not any(faults.values()):
        return [Observation(Outcome.UNKNOWN, "all replicas are online, but they may lack acknowledged writes")]
    advice = "run `totemctl why` there"
    return [
        Observation(Outcome.FAILED, f"the replica of the shared files on {listed(nodes)} is {fault}", advice, nodes)
        for fault, nodes in faults.items()
        if nodes
    ] or [
        _passed_if_all_reported(
            store, f"all replicas of the shared files are online and up to date ({len(store.copies)} in total)"
        )
    ]


def disks(store: StoreStatus) -> list[Observation]:
    """Check that each replica's disk has room and completes writes promptly."""
    slowest_s = max(each.disk_write_s or 0.0 for each in store.reports)
    text = (
        f"the slowest recent disk write of any replica took {slowest_s:.3f} s"
        if slowest_s
        else "no disk problem is reported; there were no recent writes to measure"
    )
    return [*filter(None, map(_disk_fault, store.reports))] or [_passed_if_all_reported(store, text)]


def _disk_fault(report: StoreReport) -> Observation | None:
    if report.disk_error:
        text = f"node {report.nodeid} cannot write its replica to disk: {report.disk_error}"
        advice = "check that node for a full disk (df -h) or disk errors (dmesg)"
        # SQLite reports a file that it may not write as an I/O error, and keeps it open read-only.
        if found := re.match(r"(/.+)/[^/]+: disk I/O error", report.disk_error):
            advice += (
                f"; if lsattr shows an immutable file, {disk_repair(found[1], IMMUTABLE)} on node {report.nodeid}, "
                "then `systemctl restart totemd-files` there"
            )
    elif report.disk_free_bytes is not None and report.disk_free_bytes < DISK_LOW_BYTES:
        free_mib = report.disk_free_bytes // 2**20
        text = f"node {report.nodeid} has a nearly full disk: {free_mib} MiB are left for its replica"
        advice = "free some disk space on that node; df -h shows the usage"
    elif (report.disk_write_s or 0.0) >= SLOW_WRITE_S:
        text = f"node {report.nodeid} has a slow disk: the replica's latest disk write took {report.disk_write_s:.3f} s"
        advice = "check the disk's latency and errors on that node: iostat -x 1; dmesg"
    else:
        return None
    return Observation(Outcome.FAILED, text, advice, (report.nodeid,))


def space(store: StoreStatus) -> Observation:
    """Check that the replicated file system is well below its limits on total size and number of entries."""
    limits = store.limits
    usage = f"{store.entries} entries of {limits.entries}, {store.bytes} bytes of {limits.total_bytes}"
    if store.entries <= FULL * limits.entries and store.bytes <= FULL * limits.total_bytes:
        return Observation(Outcome.PASSED, usage)
    advice = "delete unneeded files or raise the limit: totemctl files limits"
    return Observation(Outcome.FAILED, f"the shared files have nearly reached their quota: {usage}", advice)
