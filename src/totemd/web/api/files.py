"""HTTP API endpoints for the replicated file system and for cluster-wide locks."""

import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import PurePosixPath
from typing import Annotated, Final

import trio
from msgspec import Meta

from totemd.client import AsyncFiles, files
from totemd.client._decoding import decode
from totemd.client.errors import Refused, TotemdClientError
from totemd.client.files import FileEntry, LockPart, OldVersion, Part
from totemd.diagnosis.health.model import StoreStatus
from totemd.files.core.entry import PATH_BYTES_MAX
from totemd.files.core.locks import LEASE_MS
from totemd.record import record
from totemd.web.api.operation import Body, Call, Download, EventStream, Name, Number, Operation
from totemd.web.http.conditions import Conditions, Validator

LOCK_WAIT_MAX_S: Final = 60
CONFLICTS_S: Final = 30.0
"""How long a conditional write is retried while other writes get in between its check and itself."""

_Path = Annotated[
    str,
    Meta(max_length=PATH_BYTES_MAX, pattern=r"^[^\x00]+$", description="May contain slashes, but no NUL character."),
]
_Mode = Annotated[str, Meta(pattern="^0?[0-7]{3}$", description="Octal permissions, such as 640.")]
_User = Annotated[
    str, Meta(pattern="^[A-Za-z0-9_.@-]{1,64}$", description="A user name of up to 64 letters, digits and _.@-")
]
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
    call.set_validator(_validator(entry))
    return Download(entry.data or b"")


async def put_file(call: Call, path: _Path, body: bytes, conditions: Conditions, mode: _Mode = "") -> Written:
    """Create or replace a file on all nodes.

    Without `mode`, an existing file keeps its permissions, and a new one gets 644.
    """
    store, path, bits = await call.store(), f"/{path}", int(mode, 8) if mode else None

    async def put(expected: int | None) -> int:
        step = {"do": "put", "path": path, "data": body, "if_version": expected, "mode": bits}
        if bits is None:
            return await store.change([step])
        try:
            return await store.change([step, {"do": "rights", "path": path, "mode": bits}])
        except Refused as refusal:
            # Only a file's owner may set its mode, but other writers may name the mode that it has.
            entry = await _entry(store, path) if refusal.code == "access" else None
            if entry is None or entry.mode != bits:
                raise
            return await store.change([{**step, "if_version": entry.version if expected is None else expected}])

    version = await _conditionally(store, path, conditions, put)
    call.set_etag(version)
    return Written(version)


async def delete_file(call: Call, path: _Path, conditions: Conditions, recursive: bool = False) -> Written:
    """Delete a file, a link or a directory.

    A directory must be empty, unless `recursive` is set.
    """
    store, path = await call.store(), f"/{path}"

    async def remove(expected: int | None) -> int:
        return await store.remove(path, whole=recursive, if_version=expected)

    return Written(await _conditionally(store, path, conditions, remove, must_exist=True))


async def get_directory(call: Call, path: _Path, consistent: _Consistent = False) -> FileEntry:
    """Get a directory's mode and owner.

    The ETag is its version. That changes with its permissions and its list of names, but not with its files' content.
    """
    entry = await (await call.store()).stat(f"/{path}", consistent=consistent)
    if entry.kind != "directory":
        raise Refused("not_a_directory", f"{entry.path} is a {entry.kind}, not a directory")
    call.set_validator(_validator(entry))
    return entry


async def make_directory(
    call: Call, path: _Path, conditions: Conditions, mode: _Mode = "", owner: _User = ""
) -> Written:
    """Create a directory unless it exists, and set its mode and owner if they are given.

    Only an admin can change the `owner`. Set it to totemd-operator to let operators write in the directory.
    """
    store, path = await call.store(), f"/{path}"
    create = {"do": "directory", "path": path, "may_exist": True}
    rights = {"do": "rights", "path": path, "mode": int(mode, 8) if mode else None, "owner": owner or None}

    async def make(expected: int | None) -> int:
        versions = None if expected is None else {path: expected}
        return await store.change([create, rights] if mode or owner else [create], if_versions=versions)

    version = await _conditionally(store, path, conditions, make)
    # An existing directory may have kept its version. A later version belongs to someone else's change.
    with suppress(TotemdClientError):
        if (entry := await store.stat(path)).version <= version:
            call.set_etag(entry.version)
    return Written(version)


async def list_file_versions(call: Call, path: _Path) -> tuple[OldVersion, ...]:
    """List the earlier versions of the files at or below a path, including deleted files.

    Only versions that this node still keeps are listed.
    """
    return await (await call.store()).old_versions(f"/{path}")


async def restore_file(call: Call, path: _Path, version: _Version, conditions: Conditions) -> Written:
    """Restore an earlier version of a file, with its owner, permissions and any deleted parent directories.

    Preconditions apply to the file's current version.
    """
    store, path = await call.store(), f"/{path}"
    rights = await _old_rights(store, path, "file", version)
    if rights is None:
        raise Refused("not_found", f"version {version} of {path} is not kept on this node")
    if (entry := await _entry(store, path)) and entry.lease:
        raise Refused("leased", f"{path} is now a leased file: try again when its lease has ended")
    steps: list[dict[str, object]] = []
    for parent in map(str, reversed(PurePosixPath(path).parents[:-1])):
        # A directory whose permissions are no longer known must not expose the file.
        known = await _old_rights(store, parent, "directory") or {"path": parent, "mode": 0o700}
        steps.append({"do": "directory", "may_exist": True, **known})
    data = await store.old_content(path, version)

    async def restore(expected: int | None) -> int:
        put = {"do": "put", "data": data, "if_version": expected, **rights}
        return await store.change([*steps, put, {"do": "rights", **rights}])

    return Written(await _conditionally(store, path, conditions, restore))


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


def _validator(entry: FileEntry) -> Validator:
    # The mtime alone would miss a rename, and users can set it back.
    return Validator(entry.version, max(entry.mtime_ns, entry.ctime_ns))


async def _entry(store: AsyncFiles, path: str) -> FileEntry | None:
    try:
        return await store.stat(path)
    except Refused as refusal:
        if refusal.code != "not_found":
            raise
        return None


async def _conditionally(
    store: AsyncFiles,
    path: str,
    conditions: Conditions,
    write: Callable[[int | None], Awaitable[int]],
    *,
    must_exist: bool = False,
) -> int:
    """Check the preconditions against `path`, and call `write` with the version that it must still have."""
    if not conditions:
        return await write(None)
    began = trio.current_time()
    while (spent_s := trio.current_time() - began) < CONFLICTS_S:
        await store.barrier()
        entry = await store.stat(path) if must_exist else await _entry(store, path)
        conditions.check(_validator(entry) if entry else None)
        try:
            return await write(entry.version if entry else 0)
        except Refused as refusal:
            if refusal.code != "conflict" and (entry or refusal.code != "exists"):
                raise
        await trio.sleep(random.uniform(0, min(spent_s, 1)))
    raise Refused("busy", f"nothing was changed, because others keep changing {path}: try again")


OPERATIONS: Final = (
    Operation("GET", "/replicas", "viewer", get_replicas),
    Operation("GET", "/files", "viewer", list_files),
    Operation("GET", "/files/{path*}", "viewer", get_file),
    Operation("PUT", "/files/{path*}", "operator", put_file),
    Operation("DELETE", "/files/{path*}", "operator", delete_file),
    Operation("GET", "/directories/{path*}", "viewer", get_directory),
    Operation("PUT", "/directories/{path*}", "operator", make_directory),
    Operation("GET", "/file-versions/{path*}", "admin", list_file_versions),
    Operation("POST", "/file-versions/{path*}", "admin", restore_file),
    Operation("GET", "/file-changes", "viewer", watch_files),
    Operation("GET", "/locks", "viewer", list_locks),
    Operation("POST", "/locks/{name*}", "operator", acquire_lock, waits=True),
    Operation("PUT", "/locks/{name*}", "operator", renew_lock),
    Operation("DELETE", "/locks/{name*}", "operator", release_lock),
)
