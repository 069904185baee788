"""The operations on the replicas and the limits of the shared files."""

import time
from typing import Annotated, Final

from totemd.admin.errors import CommandError
from totemd.admin.operation import Declaration, Field, NodeName, operation
from totemd.admin.session import Session
from totemd.client import files as file_requests
from totemd.errors import printable
from totemd.files.core.round import OVERRIDABLE
from totemd.ids import NodeId
from totemd.record import record

COMPARING_S: Final = 10.0
"""How long to wait for the replicas to finish comparing their states, before going on without the lost ones."""

_Limit = Annotated[int | None, Field("Limit", 1, 2**63 - 1)]

LOCAL: Final = (
    Declaration(
        "Verify the replicas",
        "files verify",
        summary="Check that all replicas are equal, and repair them.",
        local="It is a repair that reads every replica's whole database.",
    ),
    Declaration(
        "Add to the log",
        "files log TEXT",
        summary="Add a message to the log that applications share.",
        local="The entry is attributed to this host.",
    ),
)


@record
class FileLimits:
    """The limits of the shared files, and how many bytes and entries are in use."""

    file_bytes: int
    total_bytes: int
    entries: int
    used_bytes: int
    used_entries: int
    changed: bool


@operation(Declaration("Set the size limits", "files limits", route="PATCH /file-limits", right="files_limits"))
def set_file_limits(
    session: Session, file_bytes: _Limit = None, total_bytes: _Limit = None, entries: _Limit = None
) -> FileLimits:
    """Set the maximum size of one file, the total size, or the number of entries. Omitted limits stay."""
    found = before = session.store.status()
    if (file_bytes, total_bytes, entries) != (None, None, None):
        session.announce("files_limits", "requested new size limits for the shared files")
        session.store.set_limits(file_bytes=file_bytes, total_bytes=total_bytes, entries=entries)
        found = session.store.status()
    now = found["limits"]
    limits = now["file_bytes"], now["total_bytes"], now["entries"]
    return FileLimits(*limits, found["bytes"], found["entries"], now != before["limits"])


@record
class ForgottenReplica:
    """The node whose replica no longer counts."""

    nodeid: NodeId
    name: str

    def __str__(self) -> str:
        return f"Forgot the replica on {self.name}."


@operation(
    Declaration(
        "Forget a replica",
        "files forget NODE",
        risk="Writes are then stored on fewer disks.",
        route="DELETE /replicas/{nodeid}",
        right="files_forget",
        audit="requested that the replica of {node} be forgotten",
    )
)
def forget_replica(session: Session, node: NodeName) -> ForgottenReplica:
    """Stop counting an absent node's replica towards the majority that writes need."""
    replicas = session.store.status()["copies"]
    found = [replica for replica in replicas if node in (replica["name"], str(replica["nodeid"]))]
    if len({replica["nodeid"] for replica in found}) != 1:
        known = ", ".join(replica["name"] for replica in replicas)
        raise CommandError(f"no replica on node {node!r}: expected the name or id of one of {known}", "not_found")
    session.store.call(file_requests.forget(found[0]["nodeid"]))
    return ForgottenReplica(found[0]["nodeid"], found[0]["name"])


@record
class LostReplicas:
    """The replicas without which the cluster goes on, or would. `stale` means that recent writes are missing."""

    lost: tuple[str, ...]
    damaged: tuple[str, ...]
    stale: bool
    done: bool
    changed: bool


@operation(
    Declaration(
        "Go on without lost replicas",
        "files forget --lost",
        risk="Writes that only those replicas had are lost.",
        local="It overrides the majority, which only someone who knows that the other hosts are off may do.",
    )
)
def forget_lost_replicas(session: Session, yes: bool = False) -> LostReplicas:
    """Accept writes again although a majority of the replicas is missing. Without `yes`, only say what that means."""
    deadline = time.monotonic() + COMPARING_S
    while (status := session.store.status())["reason"] == "comparing" and time.monotonic() < deadline:
        time.sleep(0.1)
    if status["reason"] not in OVERRIDABLE:
        state = printable(status["text"]) or "the shared files are writable"
        raise CommandError(f"--lost applies only when missing replicas block writes. Current state: {state}")
    if yes:
        session.store.call(file_requests.go_on())
    lost = tuple(replica["name"] for replica in status["copies"] if not replica["here"])
    damaged = tuple(replica["name"] for replica in status["copies"] if replica["damaged"])
    return LostReplicas(lost, damaged, status["reason"] == "stale", yes, yes)
