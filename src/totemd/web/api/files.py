"""HTTP API endpoints for the replicated file system and for cluster-wide locks."""

import random
import time
from contextlib import nullcontext, suppress
from typing import Annotated, Final

from msgspec import Meta

from totemd.admin import operation as admin
from totemd.admin.files import archives, changes, versions
from totemd.admin.files.changes import Written
from totemd.admin.files.paths import find
from totemd.admin.session import Session
from totemd.client import files
from totemd.client._decoding import decode
from totemd.client.errors import Refused, TotemdClientError
from totemd.client.files import FileEntry, LockPart, Part
from totemd.diagnosis.health.model import StoreStatus
from totemd.files.core.entry import PATH_BYTES_MAX
from totemd.files.core.locks import LEASE_MS
from totemd.record import record
from totemd.web.api.configuration import backup_file
from totemd.web.api.derived import by_hand, perform
from totemd.web.api.limits import BACKUP_S
from totemd.web.api.operation import AllowStale, Body, Call, Download, EventStream, Name, Number, Operation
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


class Rights(Body):
    """The permissions to set. Those that are omitted stay."""

    mode: _Mode | None = None
    owner: _User | None = None
    group: _User | None = None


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
    call: Call,
    path: _Path = "/",
    recursive: bool = False,
    after: _Path = "",
    consistent: _Consistent = False,
    allow_stale: AllowStale = False,
) -> Part:
    """List a directory.

    With `recursive`, the contents of subdirectories are included. If the response has `more` set, the listing is
    incomplete. To get the next page, pass the last entry's path as `after`.

    An entry's `lease` is the fencing token of the lock that the file vanishes with, or 0.
    """
    request = files.entries(path, whole=recursive, after=after, **_freshness(consistent, allow_stale))
    return await (await call.store()).call(request)


async def get_file(
    call: Call, path: _Path, version: _Version = 0, consistent: _Consistent = False, allow_stale: AllowStale = False
) -> Download:
    """Get a file's content from this node's replica.

    The ETag is the file's version. With `version`, get an earlier version instead, on which `consistent` has no effect.
    """
    store = await call.store()
    if version:
        call.caller.require_role(versions.list_file_versions.declared.role)
        await store.stat("/", stale=allow_stale)
        old, _ = await perform(call, lambda session: versions.file_at(session.store, f"/{path}", version))
        call.set_etag(version)
        return Download(old.data or b"")
    entry = await store.get(f"/{path}", **_freshness(consistent, allow_stale))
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
    done = await _conditionally(call, changes.put_file, conditions, f"/{path}", f"/{path}", body, _bits(mode))
    call.set_etag(done.version)
    return done


async def delete_file(call: Call, path: _Path, conditions: Conditions, recursive: bool = False) -> Written:
    """Delete a file, a link or a directory.

    A directory must be empty, unless `recursive` is set.
    """
    return await _conditionally(call, changes.delete_file, conditions, f"/{path}", [f"/{path}"], recursive)


async def set_file_rights(call: Call, path: _Path, body: Rights, conditions: Conditions) -> Written:
    """Set the mode, owner or group of a file or directory. Only an admin can change the owner."""
    rights = _bits(body.mode), body.owner or None, body.group or None
    done = await _conditionally(call, changes.set_file_rights, conditions, f"/{path}", f"/{path}", *rights)
    call.set_etag(done.version)
    return done


async def get_directory(
    call: Call, path: _Path, consistent: _Consistent = False, allow_stale: AllowStale = False
) -> FileEntry:
    """Get a directory's mode and owner.

    The ETag is its version. That changes with its permissions and its list of names, but not with its files' content.
    """
    entry = await (await call.store()).stat(f"/{path}", **_freshness(consistent, allow_stale))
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
    path, given = f"/{path}", (_bits(mode), owner or None)
    done = await _conditionally(call, changes.make_directory, conditions, path, [path], *given, existing="update")
    # An existing directory may have kept its version. A later version belongs to someone else's change.
    with suppress(TotemdClientError):
        if (entry := await (await call.store()).stat(path)).version <= done.version:
            call.set_etag(entry.version)
    return done


async def restore_file(call: Call, path: _Path, version: _Version, conditions: Conditions) -> Written:
    """Restore an earlier version of a file, with its owner, permissions and any deleted parent directories.

    Preconditions apply to the file's current version.
    """
    return await _conditionally(call, versions.restore_file, conditions, f"/{path}", f"/{path}", version)


async def backup_files(call: Call, allow_stale: AllowStale = False) -> Download:
    """Download all shared files as a tar archive, for `totemctl files import`. It includes the secrets in /private.

    A backup that may lack recent writes needs `allow_stale`.
    """
    call.caller.require_role(archives.backup_files.declared.role)
    with backup_file(call) as file:
        _, warnings = await perform(call, archives.backup_files, lambda _: nullcontext(file), allow_stale)
    call.set_filename(f"files-{time.strftime('%Y%m%d-%H%M%S')}.tar")
    call.set_warnings(warnings)
    return Download(file)


async def watch_files(
    call: Call, path: _Path = "/", last_event_id: Number = -1, allow_stale: AllowStale = False
) -> EventStream:
    """Follow the changes at or below a path.

    Each event's data has `version`, `what` (the kind of change), `path` and `to` (the new path after a rename). With
    Last-Event-ID, the missed changes are sent first. If those changes are no longer known, an event with `what` set to
    "all" tells you to read the path again.

    `ends_transaction` is false if more events of the same transaction follow.
    """
    store = await call.store()
    since = (await store.status())["version"] if last_event_id < 0 else last_event_id
    events = await call.resources.enter_async_context(store.watch(path, since=since, stale=allow_stale))

    async def next_event() -> tuple[str, object]:
        change = await events.next_event()
        return str(change.version), change

    return EventStream(str(since), next_event)


async def list_locks(
    call: Call, after: Name = "", consistent: _Consistent = False, allow_stale: AllowStale = False
) -> LockPart:
    """List the locks that are held.

    If `more` is true, request the next page with the last lock's name as `after`.
    """
    return await (await call.store()).call(files.lock_list(after, **_freshness(consistent, allow_stale)))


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


def _freshness(consistent: bool, allow_stale: bool) -> dict[str, bool]:
    if consistent and allow_stale:
        raise Refused("invalid", "consistent and allow_stale cannot be combined")
    return {"consistent": consistent, "stale": allow_stale}


def _validator(entry: FileEntry) -> Validator:
    # The mtime alone would miss a rename, and users can set it back.
    return Validator(entry.version, max(entry.mtime_ns, entry.ctime_ns))


def _bits(mode: str | None) -> int | None:
    return int(mode, 8) if mode else None


async def _conditionally(
    call: Call,
    operation: admin.Operation[..., Written],
    conditions: Conditions,
    path: str,
    *given: object,
    **named: str,
) -> Written:
    """Check the preconditions against `path`, and run the operation with the version that it must still have."""
    call.caller.require_role(operation.declared.role)
    must_exist = operation in (changes.delete_file, changes.set_file_rights)

    def run(session: Session) -> Written:
        if not conditions:
            return operation(session, *given, **named)
        began = time.monotonic()
        while (spent_s := time.monotonic() - began) < CONFLICTS_S:
            session.store.barrier()
            entry = session.store.stat(path) if must_exist else find(session.store, path)
            conditions.check(_validator(entry) if entry else None)
            try:
                return operation(session, *given, **named, if_version=entry.version if entry else 0)
            except Refused as refusal:
                if refusal.code != "conflict" and (entry or refusal.code != "exists"):
                    raise
            time.sleep(random.uniform(0, min(spent_s, 1)))
        raise Refused("busy", f"nothing was changed, because others keep changing {path}: try again")

    return (await perform(call, run))[0]


OPERATIONS: Final = (
    Operation("GET", "/replicas", "files_status", get_replicas),
    Operation("GET", "/files", "files_list", list_files),
    Operation("GET", "/files/{path*}", "files_get", get_file),
    by_hand(changes.put_file, put_file),
    by_hand(changes.delete_file, delete_file),
    by_hand(changes.set_file_rights, set_file_rights),
    by_hand(archives.backup_files, backup_files, timeout_s=BACKUP_S),
    Operation("GET", "/directories/{path*}", "files_stat", get_directory),
    by_hand(changes.make_directory, make_directory),
    by_hand(versions.restore_file, restore_file),
    Operation("GET", "/file-changes", "files_watch", watch_files),
    Operation("GET", "/locks", "lock_list", list_locks),
    Operation("POST", "/locks/{name*}", "lock_acquire", acquire_lock, waits=True),
    Operation("PUT", "/locks/{name*}", "lock_renew", renew_lock),
    Operation("DELETE", "/locks/{name*}", "lock_release", release_lock),
)
