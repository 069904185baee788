"""HTTP API endpoints for the replicated file system and for cluster-wide locks."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import PurePosixPath
from typing import Annotated, Final

from msgspec import Meta

from totemd.client import AsyncFiles, files
from totemd.client._decoding import decode
from totemd.client.errors import Refused
from totemd.client.files import LockPart, OldVersion, Part
from totemd.diagnosis.health.model import StoreStatus
from totemd.files.core.entry import PATH_BYTES_MAX
from totemd.files.core.locks import LEASE_MS
from totemd.record import record
from totemd.web.api.operation import Body, Call, Download, ETag, EventStream, Name, Number, Operation, version_in

LOCK_WAIT_MAX_S: Final = 60

_Path = Annotated[str, Meta(max_length=PATH_BYTES_MAX, pattern=r"^[^\x00]+$", description="May contain slashes.")]
_Mode = Annotated[str, Meta(pattern="^0?[0-7]{3}$", description="Octal permissions, such as 640.")]
_User = Annotated[str, Meta(pattern="^[A-Za-z0-9_.@-]{1,64}$")]
_Version = Annotated[int, Meta(ge=1, le=2**63 - 1)]
_Consistent = Annotated[
    bool,
    Meta(description="Confirm with the other nodes that the result is current. Without quorum, the status is 503."),
]


class LockRequest(Body):
    """The body of a request for a lock: how long the lock lasts without renewal, and how long to wait for it."""

    lease_ms: Annotated[int, Meta(ge=LEASE_MS[0], le=LEASE_MS[1])] = 20_000
    wait_s: Annotated[float, Meta(ge=0, le=LOCK_WAIT_MAX_S)] = 0


@record
class Written:
    """The response to a successful write: the new version number of the shared files."""

    version: int


@record
class LockGrant:
    """The HTTP API's response when a cluster-wide lock is acquired or renewed.

    `token` is the fencing token, a number that increases each time the lock gets a new holder.
    """

    token: int


async def get_replicas(call: Call) -> StoreStatus:
    """Get the state of the shared files and their replicas."""
    return decode(StoreStatus, await (await call.store()).status())


async def list_files(
    call: Call, path: _Path = "/", recursive: bool = False, after: _Path = "", consistent: _Consistent = False
) -> Part:
    """List a directory.

    With `recursive`, the contents of subdirectories are included. If the response has `more` set, the listing is
    incomplete. To get the next page, pass the last entry's path as `after`.

    An entry's `lease` is the fencing token of the lock that the file vanishes with, or 0.
    """
    return await (await call.store()).call(files.entries(path, whole=recursive, after=after, consistent=consistent))


async def get_file(call: Call, path: _Path, version: _Version = 0, consistent: _Consistent = False) -> Download:
    """Get a file's content from this node's replica.

    The ETag is the file's version. With `version`, get an earlier version instead, on which `consistent` has no effect.
    """
    store = await call.store()
    if version:
        call.set_etag(version)
        return Download(await store.old_content(f"/{path}", version))
    entry = await store.get(f"/{path}", consistent=consistent)
    if entry.kind != "file":
        raise Refused(
            "not_a_file",
            f"{entry.path} is a {entry.kind}: only regular files can be downloaded; for details, list its parent",
        )
    call.set_etag(entry.version)
    return Download(entry.data or b"")


async def put_file(
    call: Call,
    path: _Path,
    body: bytes,
    mode: _Mode = "644",
    if_match: ETag = "",
    if_none_match: Annotated[str, Meta(pattern=r"^\*$", extra_json_schema={"enum": ["*"]})] = "",
) -> Written:
    """Create or replace a file on all nodes.

    The optional If-Match header must equal the file's current version. With `If-None-Match: *`, the file must not
    exist. `mode` applies only to a new file.
    """
    if if_match and if_none_match:
        raise Refused("precondition_failed", "If-Match and If-None-Match cannot be combined: send only one")
    with _precondition("0" if if_none_match else if_match) as expected:
        return _written(call, await (await call.store()).put(f"/{path}", body, if_version=expected, mode=int(mode, 8)))


async def delete_file(call: Call, path: _Path, recursive: bool = False, if_match: ETag = "") -> Written:
    """Delete a file, a link or a directory.

    A directory must be empty, unless `recursive` is set.
    """
    with _precondition(if_match) as expected:
        return Written(await (await call.store()).remove(f"/{path}", whole=recursive, if_version=expected))


async def make_directory(call: Call, path: _Path, mode: _Mode = "", owner: _User = "") -> Written:
    """Create a directory unless it exists, and set its mode and owner if they are given.

    Only an admin can change the `owner`. Set it to totemd-operator to let operators write in the directory.
    """
    create = {"do": "directory", "path": f"/{path}", "may_exist": True}
    rights = {"do": "rights", "path": f"/{path}", "mode": int(mode, 8) if mode else None, "owner": owner or None}
    return Written(await (await call.store()).change([create, rights] if mode or owner else [create]))


async def list_file_versions(call: Call, path: _Path) -> tuple[OldVersion, ...]:
    """List the earlier versions of the files at or below a path, including deleted files.

    Only versions that this node still keeps are listed.
    """
    return await (await call.store()).old_versions(f"/{path}")


async def restore_file(call: Call, path: _Path, version: _Version, if_match: ETag = "") -> Written:
    """Restore an earlier version of a file, with its owner, permissions and any deleted parent directories.

    The optional If-Match header must equal the file's current version. A value of 0 means that the file must not exist.
    """
    store, path = await call.store(), f"/{path}"
    rights = await _old_rights(store, path, "file", version)
    if rights is None:
        raise Refused("not_found", f"version {version} of {path} is not kept on this node")
    if await _is_leased(store, path):
        raise Refused("leased", f"{path} is now a leased file: try again when its lease has ended")
    steps: list[dict[str, object]] = []
    for parent in map(str, reversed(PurePosixPath(path).parents[:-1])):
        # A directory whose permissions are no longer known must not expose the file.
        known = await _old_rights(store, parent, "directory") or {"path": parent, "mode": 0o700}
        steps.append({"do": "directory", "may_exist": True, **known})
    with _precondition(if_match) as expected:
        steps.append({"do": "put", "data": await store.old_content(path, version), "if_version": expected, **rights})
        return Written(await store.change([*steps, {"do": "rights", **rights}]))


async def _is_leased(store: AsyncFiles, path: str) -> bool:
    try:
        return bool((await store.stat(path)).lease)
    except Refused as refusal:
        if refusal.code != "not_found":
            raise
        return False


async def _old_rights(store: AsyncFiles, path: str, kind: str, version: int | None = None) -> dict[str, object] | None:
    """Return the path, mode, owner and group that a shared file or directory had in an earlier `version`.

    `kind` says whether to look for a file or a directory. If `version` is None, use the most recent earlier version.
    Return None if this node no longer keeps that version.
    """
    for old in await store.old_versions(path):
        if (old.path, old.kind) == (path, kind) and version in (None, old.version):
            return {"path": path, "mode": old.mode, "owner": old.owner, "group": old.group}
    return None


async def watch_files(call: Call, path: _Path = "/", last_event_id: Number = -1) -> EventStream:
    """Follow the changes at or below a path.

    Each event's data has `version`, `what` (the kind of change), `path` and `to` (the new path after a rename). With
    Last-Event-ID, the missed changes are sent first. If those changes are no longer known, an event with `what` set to
    "all" tells you to read the path again.
    """
    store = await call.store()
    since = (await store.status())["version"] if last_event_id < 0 else last_event_id
    changes = await call.resources.enter_async_context(store.watch(path, since=since))

    async def next_event() -> tuple[str, object]:
        change = await changes.next_event()
        return str(change.version), change

    return EventStream(str(since), next_event)


async def list_locks(call: Call, after: Name = "", consistent: _Consistent = False) -> LockPart:
    """List the locks that are held.

    If `more` is true, request the next page with the last lock's name as `after`.
    """
    return await (await call.store()).call(files.lock_list(after, consistent=consistent))


async def acquire_lock(call: Call, name: Name, body: LockRequest) -> LockGrant:
    """Acquire a lock.

    The lock expires unless you renew it within `lease_ms`, counted from when you sent this request.
    """
    return LockGrant(await (await call.store()).call(files.lock_acquire(name, body.lease_ms, wait_s=body.wait_s)))


async def renew_lock(call: Call, name: Name, token: Number) -> LockGrant:
    """Renew a lock to postpone its expiry.

    `token` is the fencing token that was returned when the lock was acquired.
    """
    return LockGrant(await (await call.store()).call(files.lock_renew(name, token)))


async def release_lock(call: Call, name: Name, token: Number) -> None:
    """Release the lock with this fencing token."""
    await (await call.store()).call(files.lock_release(name, token))


def _written(call: Call, version: int) -> Written:
    call.set_etag(version)
    return Written(version)


@contextmanager
def _precondition(etag: str) -> Iterator[int | None]:
    """A context manager for a conditional write, which turns a version mismatch into HTTP 412.

    It yields the file version that `etag` requires, or None if `etag` is empty.
    """
    try:
        yield version_in(etag) if etag else None
    except Refused as refusal:
        if etag and refusal.code in ("conflict", "exists"):
            raise Refused("precondition_failed", refusal.message) from None
        raise


OPERATIONS: Final = (
    Operation("GET", "/replicas", "viewer", get_replicas),
    Operation("GET", "/files", "viewer", list_files),
    Operation("GET", "/files/{path*}", "viewer", get_file),
    Operation("PUT", "/files/{path*}", "operator", put_file),
    Operation("DELETE", "/files/{path*}", "operator", delete_file),
    Operation("PUT", "/directories/{path*}", "operator", make_directory),
    Operation("GET", "/file-versions/{path*}", "admin", list_file_versions),
    Operation("POST", "/file-versions/{path*}", "admin", restore_file),
    Operation("GET", "/file-changes", "viewer", watch_files),
    Operation("GET", "/locks", "viewer", list_locks),
    Operation("POST", "/locks/{name*}", "operator", acquire_lock, waits=True),
    Operation("PUT", "/locks/{name*}", "operator", renew_lock),
    Operation("DELETE", "/locks/{name*}", "operator", release_lock),
)
