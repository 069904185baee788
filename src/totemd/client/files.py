r"""The requests that clients can send to totemd-files, the server of the shared files, and their reply records.

Use `totemd.client.open_files` in scripts, and `open_files_async` with asyncio or trio:

    from totemd.client import open_files

    with open_files() as files:
        entry = files.get("/web/nginx.conf")
        files.put("/web/nginx.conf", entry.data + b"# checked\n", if_version=entry.version)

A write returns when all nodes have received it and a majority of the replicas have it on disk. A rejected request
raises `NotApplied`, whose `code` gives the reason:

- not_found, exists, access, full, too_big;
- conflict: an entry does not have the expected version, or a lock is not held with the expected token;
- no_quorum, busy: try again later; a read that raises `NotCurrent` can also be repeated with `stale=True`;
- not_supported: a node runs a release that is too old for the request.

Other codes are possible. After `Undecided` or `ConnectionLost`, a write may have been applied: ask `outcome`.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import field, fields
from itertools import starmap
from typing import Any, Final, Protocol, TypeVar

from totemd.client import records
from totemd.client._umask import with_umask
from totemd.client.errors import ProtocolError, Rejected
from totemd.client.protocol import ServerInfo
from totemd.client.requests import Request
from totemd.errors import BadFrame
from totemd.limits import FILES_BUFFER_BYTES, FILES_STEPS_MAX, FRAME_SIZE_MAX
from totemd.record import record
from totemd.releases import Release

T = TypeVar("T")

DEFAULT_SOCKET: Final = "/run/totemd-files/files.sock"
SOCKET_VARIABLE: Final = "TOTEMD_FILES_SOCKET"

ELECTION_GROUPS: Final = b"totemd-election/"
"""The prefix of the process groups of all elections' candidates."""

EXTENDED_MAX: Final = 50
"""Maximum number of locks in one `lock_extend`. Even with the longest names, that is a small request."""

TIMEOUT_S: Final = 10.0
"""Default timeout for a write, after which its outcome is reported as unknown."""

# Before it replies, totemd-files may have to write pending history records to disk. There can be many, for example
# after a large tree was removed.
HISTORY_S: Final = 120.0
"""Timeout for queries of the shared files' change history, in seconds."""

VERIFY_S: Final = 300.0
"""Seconds to wait for all replicas of the shared files to check the integrity of their data."""


@record
class FileEntry:
    """A file, directory or symbolic link (see `kind`) in the replicated file system.

    The file system numbers its changes; `version` is the number of the latest change to this entry. `data` is None if
    only the metadata was requested.
    """

    path: str
    kind: str
    version: int
    size: int
    mode: int
    owner: str
    group: str
    mtime_ns: int
    ident: int
    to: str | None = None
    data: bytes | None = None
    ctime_ns: int = field(default=0, compare=False)
    """The time of the entry's last change of any kind; 0 if unknown. It may differ between replicas, so `==` ignores
    it."""
    lease: int = 0
    """The token of the lease or lock with which this file vanishes; 0 for a permanent file."""
    secret: bool = False
    """Whether API tokens are denied the content of this file, or of the files below this directory."""
    stale: str = field(default="", compare=False)
    """After a read with `stale=True`, why the result may be outdated, such as "no_quorum"; empty if it is current."""


@record
class FileTree:
    """An entry and everything below it, as they were at one `version` of the file system.

    Parents come first in `entries`, and siblings are sorted by name.
    """

    version: int
    entries: tuple[FileEntry, ...]
    stale: str = field(default="", compare=False)
    """After a read with `stale=True`, why the result may be outdated, such as "no_quorum"; empty if it is current."""


class Held(Protocol):
    """One acquisition of a lock: a `Lock`, a `Lease` or a `HeldLock`."""

    @property
    def name(self) -> str:
        """The lock's name."""

    @property
    def token(self) -> int:
        """The fencing token of the acquisition."""


@record
class Part:
    """One page of a directory listing in the replicated file system. `more` is True if another page follows."""

    entries: tuple[FileEntry, ...]
    version: int
    more: bool


@record
class Contents:
    """One page of file contents from a snapshot of the shared files.

    The keys are permanent file ids (`FileEntry.ident`), comparable to inode numbers.
    """

    by_ident: Mapping[int, bytes]
    more: bool


@record
class FileChange:
    """A change to the shared file or directory at `path`, as reported to a client that watches for changes.

    `what` is one of:

    - "put": a file was written.
    - "directory", "link": a directory or symbolic link was created.
    - "removed": the entry was removed.
    - "renamed": the entry was moved to the path `to`.
    - "rights": the mode or ownership changed.
    - "all": the individual changes cannot be reported, so the client must read everything again.

    `ends_transaction` is false if this watch has more changes of the same transaction to report.
    """

    version: int
    what: str
    path: str
    to: str | None = None
    ends_transaction: bool = field(default=True, compare=False)


@record
class OldVersion:
    """An earlier version of `path`, which was current until `until_ns` by this node's wall clock."""

    path: str
    kind: str
    version: int
    size: int
    mode: int
    owner: str
    group: str
    mtime_ns: int
    until_ns: int
    author: str = field(default="", compare=False)
    """Who made this version, such as "alice on hake" or "token ci on ling"; empty if this node does not know."""
    secret: bool = False


@record
class OldPart:
    """One page of a list of earlier file versions.

    `more` is true if another page follows. `after` is the cursor to pass in the request for that next page.
    """

    versions: tuple[OldVersion, ...]
    after: str
    more: bool


@record
class PastEntry:
    """An earlier state of a file, directory or symbolic link, from the history of the shared files.

    Versions are values of a counter that increases with every change to the file system.

    - `ident`, `parent`: the ids of the entry and of its directory, comparable to inode numbers.
    - `until_version`: the version at which this state was replaced.
    - `same_as`: if the content is the same as in the file's current version, the number of that version; otherwise 0.
    """

    number: int
    until_version: int
    ident: int
    parent: int
    name: str
    kind: str
    version: int
    mtime_ns: int
    mode: int
    owner: str
    group: str
    same_as: int
    secret: bool = False
    """Whether the entry itself was marked as secret."""


@record
class HistoryGap:
    """A period for which this node has no record of how the files changed.

    `version` is the file system's change counter at the end of the period. `reason` is one of:

    - "away": this node missed the changes.
    - "unrecorded": this node ran an older totemd release, which did not record changes.
    - "pruned": the records were deleted.
    - "clock": the clock was set back.
    """

    reason: str
    since_ns: int
    until_ns: int
    version: int


@record
class HistoryPart:
    """One page of the list of file changes since a requested time, as returned by `history`.

    - `after`: the cursor with which to request the next page; 0 on the last page.
    - `version`: the version that the file system had at the requested time, as far as this node knows. Use the value
      from the first page.
    """

    entries: tuple[PastEntry, ...]
    version: int
    gaps: tuple[HistoryGap, ...]
    after: int


@record
class PastPart:
    """One page of what concerns the past of a path, as returned by `past`.

    - `version`, `gaps`, `entries`: as in `HistoryPart`, with one record for each changed entry.
    - `current`: the entries as they are now, as from `copy_entries`.
    - `cut`: the ids of the directories that a gap with the reason "thinned" concerns.
    """

    version: int
    gaps: tuple[HistoryGap, ...]
    entries: tuple[PastEntry, ...]
    current: tuple[tuple[FileEntry, int], ...]
    cut: tuple[int, ...]
    more: bool


@record
class ChangeState:
    """What became of a write that timed out, as returned by `outcome`. `state` is one of:

    - "done": it was applied.
    - "refused": it was rejected, for the reason in `code`.
    - "not_done": it was never applied.
    - "unknown": it is still in progress, or too old to look up.
    """

    state: str
    code: str
    version: int


@record
class HeldLock:
    """A lock held by a client on node `nodeid`. `waiting` is the number of waiters."""

    name: str
    token: int
    lease_ms: int
    nodeid: int
    waiting: int
    stale: str = field(default="", compare=False)
    """After a read with `stale=True`, why the result may be outdated, such as "no_quorum"; empty if it is current."""


@record
class VerifiedCopy:
    """One node's reply to `verify`, which checks that node's copy of the replicated file system.

    `mended` counts the damaged entries that were repaired. `problem` is empty if the copy is now intact, both in memory
    and on disk.
    """

    nodeid: int
    name: str
    version: int
    digest: str
    problem: str
    mended: int = 0


@record
class LogEntry:
    """One line of the cluster log, a message log that clients write to and that all nodes share."""

    nodeid: int
    time_ns: int
    severity: str
    text: str


@record
class LockPart:
    """One page of the reply that lists the held cluster locks. `more` is True if another page follows."""

    locks: tuple[HeldLock, ...]
    more: bool


_ENTRY_FIELDS: Final = len(fields(FileEntry)) - 1
"""The fields in a row of `files_read`. The reply has `stale` only once."""


def _record(record_class: type[T], value: object) -> T:
    """Convert a dict received from the file server (totemd-files) into an instance of the dataclass `record_class`.

    Raise ProtocolError if a required field is missing.
    """
    sent = records.as_map(value)
    names: Any = record_class
    try:
        return record_class(**{name: sent[name] for name in names.__slots__ if name in sent})
    except TypeError as error:
        raise ProtocolError(f"malformed reply from totemd-files: {error}") from None


def _records(record_class: type[T], value: object, name: str) -> tuple[T, ...]:
    return tuple(_record(record_class, one) for one in records.as_map(value).get(name, ()))


def _marked_records(record_class: type[T], value: object, name: str) -> tuple[T, ...]:
    """Like `_records`, and give each the reply's `stale`."""
    reply = records.as_map(value)
    if "stale" not in reply:
        return _records(record_class, value, name)
    return tuple(_record(record_class, {**one, "stale": reply["stale"]}) for one in reply.get(name, ()))


def _field(value: object, name: str) -> Any:
    try:
        return records.as_map(value)[name]
    except KeyError:
        raise ProtocolError(f"malformed reply from totemd-files: the key {name!r} is missing") from None


def _entry(value: object) -> FileEntry:
    return _record(FileEntry, value)


def _file(value: Any) -> FileEntry:
    try:
        return FileEntry(**value)
    except TypeError:
        # Newer stores may add keys.
        return _entry(value)


def _version(value: object) -> int:
    return int(_field(value, "version"))


def _token(value: object) -> int:
    return int(_field(value, "token"))


def _decode_event(name: str, data: object) -> FileChange | None:
    return _record(FileChange, data) if name == "file" else None


def unchecked(request: Request[T]) -> Request[T]:
    """Return a read that is answered from the replica as it is, without asking whether that is current."""
    arguments = dict(request.arguments)
    arguments.pop("stale", None)
    return Request(request.do, arguments, request.decode)


def _content_bytes(steps: object) -> int:
    if not isinstance(steps, list | tuple):
        return 0
    contents = (step.get("data") for step in steps if isinstance(step, dict))
    return sum(len(content) for content in contents if isinstance(content, bytes | bytearray))


def _prepare(request: Request[T], store: Release, checks_reads: bool) -> Request[T]:
    arguments = request.arguments
    # Encoding would first copy the files' contents three times.
    if "steps" in arguments and _content_bytes(arguments["steps"]) > FRAME_SIZE_MAX:
        raise BadFrame("the contents exceed a frame")
    if "stale" not in arguments:
        return request
    # The store of release 0.6 rejects the argument.
    if store == Release(0, 6):
        return unchecked(request)
    return request if checks_reads or arguments["stale"] else unchecked(request)


TOTEMD_FILES: Final = ServerInfo(
    program="totemd-files",
    called="totemd-files",
    socket=DEFAULT_SOCKET,
    variable=SOCKET_VARIABLE,
    for_whom="check the permissions of the socket's directory; totemd-files itself lets every user connect",
    decode_event=_decode_event,
    buffer_bytes=FILES_BUFFER_BYTES,
    prepare=_prepare,
)


def status() -> Request[dict[str, Any]]:
    """Return the status of the shared files, including the replicas and the space usage.

    If the result's `writable` is false, its `text` gives the reason.
    """
    return Request("files_status", {}, records.as_map)


def survey(*, routine: bool = False) -> Request[dict[str, Any]]:
    """Ask all nodes for the health of their file replicas and disks, and return the reports received so far.

    With `routine`, a large cluster reuses its reports for up to 14 s.
    """
    return Request("files_survey", {"routine": routine}, records.as_map)


def _read(
    do: str, arguments: dict[str, object], decode: Callable[[object], T], consistent: bool, stale: bool
) -> Request[T]:
    if not consistent:
        return Request(do, {**arguments, "stale": stale}, decode)
    if stale:
        raise ValueError("a read cannot be both consistent and stale")
    return Request(do, {**arguments, "consistent": True, "timeout_s": TIMEOUT_S}, decode)


def stat(path: str | int, *, consistent: bool = False, stale: bool = False) -> Request[FileEntry]:
    """Return the metadata of a file, directory or link, without its content. The options are those of `get`."""
    return _read("files_stat", {"path": path}, _entry, consistent, stale)


def why_stale() -> Request[str]:
    """Return a sentence that says why this node's replica may be outdated, or "" if it is current."""
    return Request("files_stat", {"path": "/", "stale": True}, lambda value: records.as_map(value).get("why", ""))


def stat_to_write(path: str | int) -> Request[tuple[FileEntry, int | None]]:
    """Return a file's metadata and the maximum size in bytes that the file may have.

    The maximum is None while the file system is read-only. Call `status` for the reason.
    """
    return Request("files_stat", {"path": path}, lambda value: (_entry(value), records.as_map(value).get("file_bytes")))


def get(path: str | int, *, consistent: bool = False, stale: bool = False) -> Request[FileEntry]:
    """Return a file's metadata and content.

    A read shows committed data, and asks no other node. It raises NotCurrent if this node has no quorum, or its replica
    has not caught up. With `stale`, it then returns what the replica has, and the result's `stale` gives the reason.

    With `consistent`, the read is linearizable: it asks a majority of the replicas, or raises NotApplied ("no_quorum"
    or "busy").
    """
    return _read("files_get", {"path": path}, _file, consistent, stale)


def tree_part(
    path: str | int = "/", *, consistent: bool = False, stale: bool = False, cursor: int = 0
) -> Request[tuple[FileTree, int]]:
    """Return one page of a subtree with its contents, and the `cursor` for the next page (0 after the last)."""

    def decode(value: object) -> tuple[FileTree, int]:
        try:
            rows = _field(value, "entries")
            if rows and len(rows[0]) > _ENTRY_FIELDS:
                # Newer stores may append fields.
                rows = [row[:_ENTRY_FIELDS] for row in rows]
            found = tuple(starmap(FileEntry, rows))
        except (TypeError, KeyError) as error:
            raise ProtocolError(f"malformed reply from totemd-files: {error}") from None
        return FileTree(_version(value), found, records.as_map(value).get("stale", "")), int(_field(value, "cursor"))

    if cursor:
        # The snapshot was checked when it was taken.
        return Request("files_read", {"path": path, "cursor": cursor}, decode)
    return _read("files_read", {"path": path}, decode, consistent, stale)


def entries(
    path: str | int = "/", *, whole: bool = False, after: str = "", consistent: bool = False, stale: bool = False
) -> Request[Part]:
    """Return one page of a directory listing, starting after the path `after`. With `whole`, list recursively."""

    def decode(value: object) -> Part:
        return Part(_marked_records(FileEntry, value, "entries"), _version(value), bool(_field(value, "more")))

    return _read("files_list", {"path": path, "whole": whole, "after": after}, decode, consistent, stale)


def copy_entries(*, begin: bool, stale: bool = False) -> Request[tuple[tuple[tuple[FileEntry, int], ...], bool]]:
    """List a snapshot of the whole replicated file system, one page per call, for making a consistent copy.

    `begin=True` takes a new snapshot and returns its first page; `begin=False` returns the next page.

    The result is `(items, more)`, where `more` is true if another page follows. Each item pairs a `FileEntry` with the
    id of its parent directory. The entry's `path` is only the base name.
    """

    def decode(value: object) -> tuple[tuple[tuple[FileEntry, int], ...], bool]:
        found = _field(value, "entries")
        return tuple((_entry(one), int(_field(one, "parent"))) for one in found), bool(_field(value, "more"))

    return Request("files_copy", {"begin": True, "stale": stale} if begin else {"begin": False}, decode)


def copy_contents(*, begin: bool) -> Request[Contents]:
    """Read the file contents in a snapshot of the replicated file system, one page per call.

    First take the snapshot with `copy_entries`. Then pass `begin=True` for the first page and False for each later one.
    """

    def decode(value: object) -> Contents:
        found = {int(_field(one, "ident")): bytes(_field(one, "data")) for one in _field(value, "entries")}
        return Contents(found, bool(_field(value, "more")))

    return Request("files_copy", {"begin": begin, "contents": True}, decode)


def _acquisition(held: Held | tuple[str, int]) -> dict[str, object]:
    name, token = held if isinstance(held, tuple) else (held.name, held.token)
    return {"lock": name, "token": token}


def change(
    steps: Sequence[Mapping[str, object]],
    *,
    timeout_s: float = TIMEOUT_S,
    caller: Sequence[str] = (),
    if_versions: Mapping[str, int] | None = None,
    if_held: Held | tuple[str, int] | None = None,
) -> Request[int]:
    """Apply all of `steps` or none of them. Return the resulting version (change counter) of the file system.

    Each step is a dict that describes one file operation, for example:

        {"do": "put", "path": ..., "data": ..., "if_version": ...}
        {"do": "directory", "path": ...}
        {"do": "link", "path": ..., "to": ...}
        {"do": "remove", "path": ..., "whole": True}
        {"do": "rename", "path": ..., "to": ...}
        {"do": "rights", "path": ..., "mode": 0o640}
        {"do": "put", "path": ..., "data": ..., "lock": lease.name, "token": lease.token}

    The change raises NotApplied ("conflict") unless these conditions hold. Each counts as a step.

    - `if_versions` maps paths to the versions that they must have; 0 means that the path must not exist.
    - `if_held` is a lock or lease that must still be held, or its (name, token).

    Without a `mode`, a new file gets 644 and a new directory 755, less this process's umask.

    Root may act as another user, with that user's permissions, by passing `caller=[user name, *group names]`.
    """
    if if_held is not None:
        steps = [{"do": "check", **_acquisition(if_held)}, *steps]
    if if_versions:
        steps = [*({"do": "check", "path": path, "if_version": one} for path, one in if_versions.items()), *steps]
    if len(steps) > FILES_STEPS_MAX:
        raise Rejected(
            "too_big",
            f"an atomic file change may have at most {FILES_STEPS_MAX} steps, not {len(steps)}: "
            "split it into several smaller changes",
        )
    sent = [with_umask(step) for step in steps]
    wanted = {"steps": sent, "timeout_s": timeout_s, "caller": list(caller) or None}
    return Request("files_change", wanted, _version)


def put(
    path: str,
    data: bytes,
    *,
    if_version: int | None = None,
    mode: int | None = None,
    timeout_s: float = TIMEOUT_S,
    lease: Held | tuple[str, int] | None = None,
    if_versions: Mapping[str, int] | None = None,
    if_held: Held | tuple[str, int] | None = None,
    secret: bool = False,
) -> Request[int]:
    """Create or replace a file and return its new version.

    With `if_version`, write only if the file still has that version; 0 means that the file must not exist. `mode`
    applies only to a new file; its default is 644, less the umask. `if_versions` and `if_held` are further conditions,
    as for `change`.

    With `lease`, which is a lease or a held lock, the file is removed when that is released or expires. A later `put`
    without `lease` keeps this binding.

    With `secret`, the file becomes secret as by `set_secret`, and the default mode is 600.
    """
    step: dict[str, object] = {"do": "put", "path": path, "data": data, "if_version": if_version, "mode": mode}
    if lease is not None:
        step |= _acquisition(lease)
    if secret:
        step["secret"] = True
    return change([step], timeout_s=timeout_s, if_versions=if_versions, if_held=if_held)


def make_directory(path: str, *, may_exist: bool = False, mode: int | None = None) -> Request[int]:
    """Create a directory. With `may_exist`, an existing directory is not an error."""
    return change([{"do": "directory", "path": path, "may_exist": may_exist, "mode": mode}])


def make_link(path: str, to: str) -> Request[int]:
    """Create a symbolic link at `path`. The target `to` must be a relative path within the shared files."""
    return change([{"do": "link", "path": path, "to": to}])


def remove(
    path: str,
    *,
    whole: bool = False,
    if_version: int | None = None,
    if_versions: Mapping[str, int] | None = None,
    if_held: Held | tuple[str, int] | None = None,
) -> Request[int]:
    """Remove a file, a link or an empty directory. With `whole`, remove a directory recursively.

    The conditions are those of `put`.
    """
    step = {"do": "remove", "path": path, "whole": whole, "if_version": if_version}
    return change([step], if_versions=if_versions, if_held=if_held)


def rename(path: str, to: str, *, replaces: bool = True) -> Request[int]:
    """Move `path` to `to`. With `replaces`, overwrite an existing file, link or empty directory at `to`."""
    return change([{"do": "rename", "path": path, "to": to, "replaces": replaces}])


def set_rights(
    path: str, *, mode: int | None = None, owner: str | None = None, group: str | None = None
) -> Request[int]:
    """Change the mode, owner or group of a file or directory."""
    return change([{"do": "rights", "path": path, "mode": mode, "owner": owner, "group": group}])


def set_secret(path: str, secret: bool = True) -> Request[int]:
    """Withhold a file, or all below a directory, from API tokens, or end that.

    Making it secret also takes the access of others out of its mode. Owner and group keep theirs.
    """
    return change([{"do": "rights", "path": path, "secret": secret}])


def barrier(*, timeout_s: float = TIMEOUT_S) -> Request[int]:
    """Wait until the local replica has every write that was acknowledged on any node before this call."""
    return Request("files_barrier", {"timeout_s": timeout_s}, _version)


def outcome(change: str, *, timeout_s: float = TIMEOUT_S) -> Request[ChangeState]:
    """Find out whether a write was applied. `change` is its id, from its `Undecided` or `ConnectionLost` exception."""
    return Request("files_outcome", {"name": change, "timeout_s": timeout_s}, lambda value: _record(ChangeState, value))


def watch(path: str = "/", *, since: int | None = None, stale: bool = False) -> Request[int]:
    """Subscribe to file changes at or below `path`, and return the file system's current version.

    The version is a counter of all changes. Pass an earlier version as `since` to first receive the changes made after
    it.
    """
    return Request("files_watch", {"path": path, "since": since, "stale": stale}, _version)


def old_versions(path: str, *, stale: bool = False) -> Request[tuple[OldVersion, ...]]:
    """Return the earlier versions of a file, or the former entries of a directory, newest first.

    Each node keeps its own history, for two weeks. `stale` is as for `get`.
    """
    return Request("files_old", {"path": path, "stale": stale}, lambda value: _records(OldVersion, value, "versions"))


def author(path: str, version: int) -> Request[str]:
    """Return who made the file at `path`, if `version` is its current version and this node knows; otherwise ""."""

    def read(value: object) -> str:
        reply = records.as_map(value)
        return str(reply.get("author", "")) if reply.get("version") == version else ""

    return Request("files_old", {"path": path}, read)


def old_at(path: str, time_ns: int, after: str = "", *, stale: bool = False) -> Request[OldPart]:
    """List the old versions that files at or below `path` had at the wall-clock time `time_ns`.

    Only files that have since been changed or removed are listed. Returns one page. To get the next page, call again
    with `after` set to the reply's `after` field.
    """

    def decode(value: object) -> OldPart:
        return OldPart(
            _records(OldVersion, value, "versions"), str(_field(value, "after")), bool(_field(value, "more"))
        )

    return Request("files_old_at", {"path": path, "time_ns": time_ns, "after": after, "stale": stale}, decode)


def old_content(path: str, version: int, *, stale: bool = False) -> Request[bytes]:
    """Return the content of an earlier version of a file, or the target of an earlier version of a link."""
    wanted = {"path": path, "version": version, "stale": stale}
    return Request("files_old_get", wanted, lambda value: bytes(_field(value, "data")))


def history(time_ns: int, after: int = 0, *, timeout_s: float = HISTORY_S) -> Request[HistoryPart]:
    """Return one page of this node's log of the file changes made since `time_ns`.

    `time_ns` is a time on this node's wall clock. Each log entry describes a file as it was just before a change, so
    the oldest entry for a file shows its state at `time_ns`.

    To get the next page, call again with `after` set to the reply's `after` field.
    """

    def decode(value: object) -> HistoryPart:
        entries, gaps = _records(PastEntry, value, "entries"), _records(HistoryGap, value, "gaps")
        return HistoryPart(entries, _version(value), gaps, int(_field(value, "after")))

    return Request("files_history", {"time_ns": time_ns, "after": after, "timeout_s": timeout_s}, decode)


def past(path: str, time_ns: int, *, begin: bool, timeout_s: float = HISTORY_S) -> Request[PastPart]:
    """Return the first or the next page of what is needed to rebuild `path` as it was at `time_ns`."""

    def decode(value: object) -> PastPart:
        return PastPart(
            _version(value),
            _records(HistoryGap, value, "gaps"),
            _records(PastEntry, value, "entries"),
            tuple((_entry(fields), int(_field(fields, "parent"))) for fields in _field(value, "current")),
            tuple(_field(value, "cut")),
            bool(_field(value, "more")),
        )

    return Request("files_past", {"path": path, "time_ns": time_ns, "begin": begin, "timeout_s": timeout_s}, decode)


def history_contents(wanted: Sequence[PastEntry]) -> Request[tuple[bytes | None, ...]]:
    """Fetch the contents of old versions of files, or the targets of old versions of symlinks.

    `wanted` lists at most 1000 versions, as returned by `history`. The result has the same order, but is cut short if
    it does not fit in one reply. None stands for content that is no longer kept.
    """
    pairs = [[entry.number, entry.version] for entry in wanted]
    return Request("files_history_get", {"records": pairs}, lambda value: tuple(_field(value, "contents")))


def set_limits(
    *, file_bytes: int | None = None, total_bytes: int | None = None, entries: int | None = None
) -> Request[None]:
    """Set the shared files' limits on file size, total size and number of entries. None leaves a limit unchanged."""
    wanted = {"file_bytes": file_bytes, "total_bytes": total_bytes, "entries": entries}
    return Request("files_limits", wanted, records.nothing)


def forget(nodeid: int) -> Request[None]:
    """Remove a permanently lost node from the set of replicas. Writes then need a majority of the remaining
    replicas.
    """
    return Request("files_forget", {"nodeid": nodeid}, records.nothing)


def go_on(*, timeout_s: float = TIMEOUT_S, above: int = 0) -> Request[int]:
    """Force the file system to become writable again after it has lost the majority of its replicas.

    Writes that only the offline replicas had are lost. Returns the file system's version (change counter). Raises
    Refused if a majority is online. All later versions and fencing tokens are also higher than `above`.
    """
    return Request("files_go_on", {"timeout_s": timeout_s, "version": above}, _version)


def continue_above(version: int = 0, time_ns: int = 0, *, timeout_s: float = TIMEOUT_S) -> Request[int]:
    """Lift all later versions and fencing tokens above those that a lost cluster can have issued.

    `version` and `time_ns` describe the backup that is being restored, if any. Returns the file system's new version.
    Raises Refused if the files are not writable.
    """
    return Request("files_continue", {"version": version, "time_ns": time_ns, "timeout_s": timeout_s}, _version)


def verify(*, timeout_s: float = VERIFY_S) -> Request[tuple[VerifiedCopy, ...]]:
    """Make every online replica verify its data, and return the results.

    The replicas are identical if all report the same digest and no problem.
    """
    return Request("files_verify", {"timeout_s": timeout_s}, lambda value: _records(VerifiedCopy, value, "copies"))


def log() -> Request[tuple[LogEntry, ...]]:
    """Return the cluster log (lines broadcast to all nodes), oldest first. Works without quorum."""
    return Request("files_log", {}, lambda value: _records(LogEntry, value, "entries"))


def say(text: str, *, severity: str = "notice") -> Request[None]:
    """Append a line to the cluster log. `severity` is error, warning, notice or info."""
    return Request("files_say", {"text": text, "severity": severity}, records.nothing)


def values() -> Request[dict[int, dict[str, bytes]]]:
    """Return the values that each node has published with `set_value`, by node id. Works without quorum."""

    def decode(value: object) -> dict[int, dict[str, bytes]]:
        return {int(_field(one, "nodeid")): dict(_field(one, "values")) for one in _field(value, "nodes")}

    return Request("files_values", {}, decode)


def set_value(name: str, value: bytes | None) -> Request[None]:
    """Publish a key-value pair from this node, readable on all nodes. A `value` of None removes the key.

    The pair lasts until this node's totemd-files exits.
    """
    return Request("files_set_value", {"name": name, "value": value}, records.nothing)


def lock_acquire(name: str, lease_ms: int, *, wait_s: float = 0.0, ticket: int | None = None) -> Request[int]:
    """Acquire a lock, waiting up to `wait_s` for it, and return its fencing token.

    `ticket` is a random number from 2**62 to 2**63 - 1 that names this request in `lock_withdraw`.
    """
    wanted = {"name": name, "lease_ms": lease_ms, "wait_s": wait_s}
    if ticket is None:
        return Request("lock_acquire", wanted, _token)
    return Request("lock_acquire", {**wanted, "ticket": ticket}, _token)


def lock_withdraw(name: str, ticket: int, *, timeout_s: float = TIMEOUT_S) -> Request[None]:
    """Undo the `lock_acquire` with this ticket: end its wait, or release the lock if it was granted."""
    wanted = {"name": name, "ticket": ticket, "timeout_s": timeout_s}
    return Request("lock_withdraw", wanted, records.nothing)


def candidate_present(group: bytes) -> Request[bool]:
    """Return whether this node has quorum and the process group of an election's candidate has a member."""
    return Request("candidate_present", {"group": group}, lambda value: bool(_field(value, "present")))


def lock_renew(name: str, token: int, *, timeout_s: float = TIMEOUT_S) -> Request[int]:
    """Renew the cluster lock `name` so that it does not expire, and return its fencing token.

    `token` is the fencing token that `lock_acquire` returned.
    """
    return Request("lock_renew", {"name": name, "token": token, "timeout_s": timeout_s}, _token)


def lock_extend(locks: Sequence[tuple[str, int]], *, timeout_s: float = TIMEOUT_S) -> Request[tuple[bool, ...]]:
    """Renew those of `locks`, given by name and fencing token, that the store can renew without the other nodes.

    Return for each whether it was renewed. The others need `lock_renew`.
    """

    def decode(value: object) -> tuple[bool, ...]:
        extended = _field(value, "extended")
        if not isinstance(extended, list | tuple) or len(extended) != len(locks):
            raise ProtocolError(f"malformed reply from totemd-files: expected a result for each of {len(locks)} locks")
        return tuple(one is True for one in extended)

    return Request("lock_extend", {"locks": [list(lock) for lock in locks], "timeout_s": timeout_s}, decode)


def lock_release(name: str, token: int, *, timeout_s: float = TIMEOUT_S) -> Request[None]:
    """Release a lock."""
    return Request("lock_release", {"name": name, "token": token, "timeout_s": timeout_s}, records.nothing)


def lock_list(after: str = "", *, consistent: bool = False, stale: bool = False) -> Request[LockPart]:
    """Return one page of the held locks, sorted by name and starting after the name `after`."""

    def decode(value: object) -> LockPart:
        return LockPart(_marked_records(HeldLock, value, "locks"), bool(_field(value, "more")))

    return _read("lock_list", {"after": after}, decode, consistent, stale)
