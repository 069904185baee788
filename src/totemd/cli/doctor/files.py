"""The doctor's checks of the shared files: whether they are writable, and would still be if one more node failed."""

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from totemd.admin.replica_setup import connect_store
from totemd.client._decoding import decode
from totemd.client.errors import ProtocolError, TotemdClientError
from totemd.client.files import TOTEMD_FILES
from totemd.client.protocol import socket_path
from totemd.diagnosis.doctor.report import Finding, advice, ok, problem, unknown
from totemd.diagnosis.finding import Finding as Result
from totemd.diagnosis.finding import Outcome, Severity
from totemd.diagnosis.health import file_checks
from totemd.diagnosis.health.model import StoreStatus
from totemd.diagnosis.health.registry import CHECKS
from totemd.diagnosis.store_startup import store_absence
from totemd.errors import printable
from totemd.host.start_error import read_start_error

FULL: Final = file_checks.FULL


def check_files() -> Iterator[Finding]:
    """Check this node's replicated file system by querying totemd-files directly; totemd need not be running.

    Yield nothing if totemd-files has no socket on this host, and has not failed to start.
    """
    socket = Path(socket_path(None, TOTEMD_FILES))
    if not socket.exists() and read_start_error(socket.parent) is None:
        return
    try:
        with connect_store() as store:
            status = store.status()
    except TotemdClientError as error:
        absence = store_absence(str(socket), error)
        yield problem("files", absence.sentence, absence.remedy)
        return
    try:
        yield from examine(status)
    except ProtocolError:
        yield unknown("files", "totemd-files replied in an unknown format", "systemctl restart totemd-files")


def examine(status: Mapping[str, Any]) -> Iterator[Finding]:
    """Check the status reported by totemd-files. Yield findings on disk errors, writability, replicas and limits."""
    store = decode(StoreStatus, dict(status))
    seen = {
        "files_writable": [file_checks.accepts_writes(store)] if store.reason else [],
        "files_disk": file_checks.disks(store),
        "files_replicas": file_checks.replicas(store),
        "files_space": [file_checks.space(store)],
    }
    for check in CHECKS:
        yield from (
            finding(check.result(each), store) for each in seen.get(check.id, ()) if each.outcome is Outcome.FAILED
        )
    if not store.reason:
        yield check_redundancy(store)


def finding(failed: Result, store: StoreStatus | None) -> Finding:
    """Convert a failed health check to a finding of `totemctl cluster doctor`.

    Critical failures and disk errors of a file replica are rated "problem". Anything else is rated "advice".
    """
    disk_error = failed.check == "files_disk" and store is not None and any(each.disk_error for each in store.reports)
    rate = problem if failed.severity is Severity.CRITICAL or disk_error else advice
    name = "files" if failed.check.startswith("files_") else failed.check
    return rate(name, printable(failed.sentence), printable(failed.remedy))


def check_redundancy(store: StoreStatus, *, witness_is_ready: bool = False) -> Finding:
    """Report how many more replicas can fail before the replicated file system becomes read-only.

    `store` is the status reported by totemd-files. `witness_is_ready` says whether the cluster has a working witness
    (an external tie-breaker), which can make up for one failed replica.
    """
    count, absent = len(store.copies), len(store.offline)
    names = ", ".join(printable(copy.name) for copy in store.copies if not copy.here)
    start_hint = f"make sure that these nodes are up and running totemd-files: {names}"
    present_replicas = f"{count - absent} of {_replicas(count)}" if absent else _replicas(count)
    # The witness must both vote for quorum (totemd's view) and know that the replicas are current (totemd-files' view).
    may_fail = count - absent - count // 2 - 1 + (witness_is_ready and store.witness == "ready")
    if may_fail > 0:
        return ok(
            "files",
            f"the shared files are writable with {present_replicas} online, and would stay writable after losing "
            f"{may_fail} of them",
        )
    if absent:
        remedy = start_hint
    elif store.witness:
        remedy = "the witness is not ready to break a tie if a replica fails: see totemctl cluster witness status"
    elif count == 2:
        remedy = (
            "run replicas on three nodes (systemctl enable --now totemd-files), "
            "or give a two-node cluster a witness (totemctl cluster invite --witness)"
        )
    else:
        remedy = "run replicas on three nodes: systemctl enable --now totemd-files"
    return advice(
        "files",
        f"the shared files are writable with {present_replicas}, but one more failure would make them read-only",
        remedy,
    )


def _replicas(count: int) -> str:
    return "1 replica" if count == 1 else f"{count} replicas"
