"""The doctor's checks of the shared files: whether they are writable, and would still be if one more node failed."""

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from totemd.cli.cluster.replica_setup import connect_store
from totemd.client.errors import TotemdClientError
from totemd.client.files import TOTEMD_FILES
from totemd.client.protocol import socket_path
from totemd.diagnosis.doctor.report import Finding, advice, ok, problem, unknown
from totemd.errors import printable

FULL: Final = 0.8
"""Warn when the replicated file system has used more than this fraction of its limit on bytes or on entries."""


def check_files() -> Iterator[Finding]:
    """Check the health of the shared files, if totemd-files has a socket on this host."""
    if not Path(socket_path(None, TOTEMD_FILES)).exists():
        return
    try:
        with connect_store() as store:
            status = store.status()
    except TotemdClientError as error:
        remedy = "systemctl restart totemd-files, and check its log: journalctl -u totemd-files"
        yield problem("files", f"the shared files store is not responding: {error}", remedy)
        return
    try:
        yield from examine(status)
    except (KeyError, TypeError, ValueError):
        yield unknown("files", "totemd-files replied in an unknown format", "systemctl restart totemd-files")


def examine(status: Mapping[str, Any]) -> Iterator[Finding]:
    """Check the status reported by totemd-files. Yield findings on disk errors, writability, replicas and limits."""
    if status["disk_error"]:
        text = f"this node's disk cannot store changes; the other replicas continue: {printable(status['disk_error'])}"
        yield problem("files", text, "check for a full disk (df -h) or disk errors (dmesg)")
    absent = [printable(copy["name"]) for copy in status["copies"] if not copy["here"]]
    start_hint = f"start these nodes, or totemd-files on them: {', '.join(absent)}"
    if status["reason"]:
        remedy = start_hint if status["reason"] == "no_majority" else "the files remain readable meanwhile"
        yield problem("files", f"the shared files are read-only: {printable(status['text'])}", remedy)
    else:
        if status["behind"]:
            yield advice("files", "this node is catching up", "wait, then check again")
        yield _check_replicas(len(status["copies"]), len(absent), start_hint)
    yield from _check_limits(status)


def _check_replicas(count: int, absent: int, start_hint: str) -> Finding:
    """Report how many more replicas can fail before the shared files lose their majority and become read-only."""
    present_replicas = f"{count - absent} of {_replicas(count)}" if absent else _replicas(count)
    may_fail = count - absent - count // 2 - 1
    if may_fail > 0:
        return ok(
            "files",
            f"the shared files are writable; {present_replicas}, of which {may_fail} may fail without blocking writes",
        )
    remedy = start_hint if absent else "run replicas on three nodes: systemctl enable --now totemd-files"
    return advice(
        "files", f"the shared files are writable; {present_replicas}, but read-only if one more fails", remedy
    )


def _replicas(count: int) -> str:
    return "1 replica" if count == 1 else f"{count} replicas"


def _check_limits(status: Mapping[str, Any]) -> Iterator[Finding]:
    limits = status["limits"]
    for what, used, most in (
        ("entries", status["entries"], limits["entries"]),
        ("bytes", status["bytes"], limits["total_bytes"]),
    ):
        if used > FULL * most:
            text = f"{used} {what} of {most}: nothing can be added beyond the limit"
            yield advice("files", text, "delete unneeded files or raise the limit: totemctl files limits")
