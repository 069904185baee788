"""Every request to the cluster's files, once, as `requests` has those to the daemon; and what they answer.

`totemd.client.open_files` is for scripts, and `open_files_async` for programs on asyncio or trio:

    from totemd.client import open_files

    with open_files() as files:
        entry = files.get("/web/nginx.conf")
        files.put("/web/nginx.conf", entry.data + b"# checked\\n", if_version=entry.version)

What changes something returns when all nodes have it and more than half of the copies have it on their disks. Refused
requests raise `Refused`, whose `code` says why: not_found, exists, conflict (the version is another one), access, full,
too_big, no_quorum and busy (it was not done, and will not be), open (it is not known yet whether it was done; the
exception is `Undecided`) and others.
"""

from collections.abc import Mapping, Sequence
from dataclasses import field
from typing import Any, Final, TypeVar

from totemd.client import records
from totemd.client.errors import ProtocolError, Refused
from totemd.client.protocol import OtherEnd
from totemd.client.requests import Request
from totemd.limits import FILES_BUFFER_BYTES, FILES_STEPS_MAX
from totemd.record import record

T = TypeVar("T")

DEFAULT_SOCKET: Final = "/run/totemd-files/files.sock"
SOCKET_VARIABLE: Final = "TOTEMD_FILES_SOCKET"

TIMEOUT_S: Final = 10.0
"""How long a change may take before it is said that nobody knows."""

HISTORY_S: Final = 120.0
"""How long the store may take to write its history first, as after the removal of a large tree."""

VERIFY_S: Final = 300.0
"""How long the copies may take to look at all that they have."""


@record
class FileEntry:
    """A file, a directory or a link (`kind`). `version` is that of its last change; `data` is None where only the entry
    was asked for."""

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
    """The time of its last change of any kind; 0 if unknown. It may differ between replicas, so `==` ignores it."""


@record
class Part:
    """Some of the entries that were asked for."""

    entries: tuple[FileEntry, ...]
    version: int
    more: bool


@record
class Contents:
    """Contents of some files, by their idents."""

    by_ident: Mapping[int, bytes]
    more: bool


@record
class FileChange:
    """What was done to `path`: put, directory, link, removed, renamed (`to` is where it lies now) or rights. `all`:
    nobody can say any more, or not to this program, so read anew what is there."""

    version: int
    what: str
    path: str
    to: str | None = None


@record
class OldVersion:
    """What was at `path` until `until_ns`, the time of day on this node."""

    path: str
    kind: str
    version: int
    size: int
    mode: int
    owner: str
    group: str
    mtime_ns: int
    until_ns: int


@record
class OldPart:
    """Some of what was there at a time; `after` is where the next part begins."""

    versions: tuple[OldVersion, ...]
    after: str
    more: bool


@record
class PastEntry:
    """An entry as it was until the change `until_version`; `parent` is the ident of its directory.

    If the entry still has this content, `same_as` is its current version, otherwise 0.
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


@record
class HistoryGap:
    """A period whose changes this node has not recorded one by one; `version` is that at its end.

    `reason` is away, unrecorded (an earlier release ran), pruned, or clock (it was set back).
    """

    reason: str
    since_ns: int
    until_ns: int
    version: int


@record
class HistoryPart:
    """Some of the entries that have changed since a time. `after` continues the list, and is 0 at its end.

    In the first part `version` is the last one that is known to have been applied by that time.
    """

    entries: tuple[PastEntry, ...]
    version: int
    gaps: tuple[HistoryGap, ...]
    after: int


@record
class ChangeState:
    """What became of a change: `state` is done, refused (`code` says why), not_done, or unknown: then it may be long
    ago, or still be under way."""

    state: str
    code: str
    version: int


@record
class HeldLock:
    """A lock that somebody on node `nodeid` has, and how many wait for it."""

    name: str
    token: int
    lease_ms: int
    nodeid: int
    waiting: int


@record
class VerifiedCopy:
    """What a copy has found when it looked at itself; `problem` is empty if its memory and its disk are as they should,
    or are so again: `mended` entries were not."""

    nodeid: int
    name: str
    version: int
    digest: str
    problem: str
    mended: int = 0


@record
class LogEntry:
    """A line of the cluster's log."""

    nodeid: int
    time_ns: int
    severity: str
    text: str


@record
class LockPart:
    """Some of the locks."""

    locks: tuple[HeldLock, ...]
    more: bool


def _made(made: type[T], value: object) -> T:
    """A record of the fields that a map has. ProtocolError: some are missing."""
    fields = records.as_map(value)
    names: Any = made
    try:
        return made(**{name: fields[name] for name in names.__slots__ if name in fields})
    except TypeError as error:
        raise ProtocolError(f"an answer of an unknown form: {error}") from None


def _all(made: type[T], value: object, name: str) -> tuple[T, ...]:
    return tuple(_made(made, one) for one in records.as_map(value).get(name, ()))


def _field(value: object, name: str) -> Any:
    try:
        return records.as_map(value)[name]
    except KeyError:
        raise ProtocolError(f"an answer without {name}") from None


def _entry(value: object) -> FileEntry:
    return _made(FileEntry, value)


def _version(value: object) -> int:
    return int(_field(value, "version"))


def _token(value: object) -> int:
    return int(_field(value, "token"))


def _decode_event(name: str, data: object) -> FileChange | None:
    return _made(FileChange, data) if name == "file" else None


TOTEMD_FILES: Final = OtherEnd(
    program="totemd-files",
    called="totemd-files",
    socket=DEFAULT_SOCKET,
    variable=SOCKET_VARIABLE,
    for_whom="everybody may use it, so its directory must be open to all",
    decode_event=_decode_event,
    buffer_bytes=FILES_BUFFER_BYTES,
)


def status() -> Request[dict[str, Any]]:
    """Whether the files can be changed (`writable`), why not (`text`), who has copies, and how full they are."""
    return Request("files_status", {}, records.as_map)


def stat(path: str | int) -> Request[FileEntry]:
    """What lies there, without its content."""
    return Request("files_stat", {"path": path}, _entry)


def stat_to_write(path: str | int) -> Request[tuple[FileEntry, int | None]]:
    """The same, and how large a file may be; None: `status` says why nothing can be changed."""
    return Request("files_stat", {"path": path}, lambda value: (_entry(value), records.as_map(value).get("file_bytes")))


def get(path: str | int) -> Request[FileEntry]:
    """A file with its content."""
    return Request("files_get", {"path": path}, _entry)


def entries(path: str | int = "/", *, whole: bool = False, after: str = "") -> Request[Part]:
    """What lies in a directory, or with `whole` in those below it as well; from behind a path on."""

    def decode(value: object) -> Part:
        return Part(_all(FileEntry, value, "entries"), _version(value), bool(_field(value, "more")))

    return Request("files_list", {"path": path, "whole": whole, "after": after}, decode)


def copy_entries(*, begin: bool) -> Request[tuple[tuple[tuple[FileEntry, int], ...], bool]]:
    """All entries as they are now, if it is the `begin`, or the next ones of them; each has its name for a path, and
    with it comes the ident of what it lies in. Whether there are more."""

    def decode(value: object) -> tuple[tuple[tuple[FileEntry, int], ...], bool]:
        found = _field(value, "entries")
        return tuple((_entry(one), int(_field(one, "parent"))) for one in found), bool(_field(value, "more"))

    return Request("files_copy", {"begin": begin}, decode)


def copy_contents(*, begin: bool) -> Request[Contents]:
    """What was in the files among them then."""

    def decode(value: object) -> Contents:
        found = {int(_field(one, "ident")): bytes(_field(one, "data")) for one in _field(value, "entries")}
        return Contents(found, bool(_field(value, "more")))

    return Request("files_copy", {"begin": begin, "contents": True}, decode)


def change(
    steps: Sequence[Mapping[str, object]], *, timeout_s: float = TIMEOUT_S, caller: Sequence[str] = ()
) -> Request[int]:
    """Steps that are made together or not at all: {"do": "put", "path": ..., "data": ..., "if_version": ...},
    {"do": "directory", "path": ...}, {"do": "link", "path": ..., "to": ...}, {"do": "remove", "path": ...,
    "whole": True}, {"do": "rename", "path": ..., "to": ...}, {"do": "rights", "path": ..., "mode": 0o640}. The last
    one's version. Root may have it judged, and made, as that of a `caller`: a user's name and those of their groups."""
    if len(steps) > FILES_STEPS_MAX:
        raise Refused("too_big", f"a change has at most {FILES_STEPS_MAX} steps, not {len(steps)}: split it")
    wanted = {"steps": [dict(step) for step in steps], "timeout_s": timeout_s, "caller": list(caller) or None}
    return Request("files_change", wanted, _version)


def put(
    path: str, data: bytes, *, if_version: int | None = None, mode: int | None = None, timeout_s: float = TIMEOUT_S
) -> Request[int]:
    """Have a file with this content; with `if_version` only if it still has that version (0: if there is none). The new
    version. `mode` is for a new file."""
    step = {"do": "put", "path": path, "data": data, "if_version": if_version, "mode": mode}
    return change([step], timeout_s=timeout_s)


def make_directory(path: str, *, may_exist: bool = False, mode: int | None = None) -> Request[int]:
    """A new directory."""
    return change([{"do": "directory", "path": path, "may_exist": may_exist, "mode": mode}])


def make_link(path: str, to: str) -> Request[int]:
    """A new symbolic link, which leads `to` there. That has to be a relative path to something in the files."""
    return change([{"do": "link", "path": path, "to": to}])


def remove(path: str, *, whole: bool = False, if_version: int | None = None) -> Request[int]:
    """Remove a file, a link or an empty directory; `whole`: one with all that is in it."""
    return change([{"do": "remove", "path": path, "whole": whole, "if_version": if_version}])


def rename(path: str, to: str, *, replaces: bool = True) -> Request[int]:
    """Have it elsewhere from now on, instead of a file, a link or an empty directory there if it `replaces` one."""
    return change([{"do": "rename", "path": path, "to": to, "replaces": replaces}])


def set_rights(
    path: str, *, mode: int | None = None, owner: str | None = None, group: str | None = None
) -> Request[int]:
    """Change what others may do with it, and whose it is."""
    return change([{"do": "rights", "path": path, "mode": mode, "owner": owner, "group": group}])


def barrier(*, timeout_s: float = TIMEOUT_S) -> Request[int]:
    """Wait until this node has everything that was answered anywhere before."""
    return Request("files_barrier", {"timeout_s": timeout_s}, _version)


def outcome(change: str, *, timeout_s: float = TIMEOUT_S) -> Request[ChangeState]:
    """What became of a change that was `Undecided`."""
    return Request("files_outcome", {"name": change, "timeout_s": timeout_s}, lambda value: _made(ChangeState, value))


def watch(path: str = "/", *, since: int | None = None) -> Request[int]:
    """Be told of changes there and below; `since`: also of those after that version. The present version."""
    return Request("files_watch", {"path": path, "since": since}, _version)


def old_versions(path: str) -> Request[tuple[OldVersion, ...]]:
    """How a file was before, or what lay in a directory: the latest first. Each node keeps its own, for two weeks."""
    return Request("files_old", {"path": path}, lambda value: _all(OldVersion, value, "versions"))


def old_at(path: str, time_ns: int, after: str = "") -> Request[OldPart]:
    """What was at that path, and in it, at that time of day and is not there as it was; from behind a path on."""

    def decode(value: object) -> OldPart:
        return OldPart(_all(OldVersion, value, "versions"), str(_field(value, "after")), bool(_field(value, "more")))

    return Request("files_old_at", {"path": path, "time_ns": time_ns, "after": after}, decode)


def old_content(path: str, version: int) -> Request[bytes]:
    """The content of an older version; of a link, where it led."""
    return Request("files_old_get", {"path": path, "version": version}, lambda value: bytes(_field(value, "data")))


def history(time_ns: int, after: int = 0, *, timeout_s: float = HISTORY_S) -> Request[HistoryPart]:
    """The entries that have changed since that time on this node's clock. The first mention of an ident says how it was
    then."""

    def decode(value: object) -> HistoryPart:
        entries, gaps = _all(PastEntry, value, "entries"), _all(HistoryGap, value, "gaps")
        return HistoryPart(entries, _version(value), gaps, int(_field(value, "after")))

    return Request("files_history", {"time_ns": time_ns, "after": after, "timeout_s": timeout_s}, decode)


def history_contents(wanted: Sequence[PastEntry]) -> Request[tuple[bytes | None, ...]]:
    """The contents or link targets of up to 1000 entries from `history`: of as many of the first as fit in an answer.
    None: it is no longer kept."""
    pairs = [[entry.number, entry.version] for entry in wanted]
    return Request("files_history_get", {"records": pairs}, lambda value: tuple(_field(value, "contents")))


def set_limits(
    *, file_bytes: int | None = None, total_bytes: int | None = None, entries: int | None = None
) -> Request[None]:
    """How large a file may be, and all together, and how many entries there may be; None: as before."""
    wanted = {"file_bytes": file_bytes, "total_bytes": total_bytes, "entries": entries}
    return Request("files_limits", wanted, records.nothing)


def forget(nodeid: int) -> Request[None]:
    """Have a node's copy count no more: it will not come back."""
    return Request("files_forget", {"nodeid": nodeid}, records.nothing)


def go_on(*, timeout_s: float = TIMEOUT_S) -> Request[int]:
    """Have the copies that are here count alone, though they are half of all or fewer: the others are lost, with what
    only they had. Refused where more than half are here. The present version."""
    return Request("files_go_on", {"timeout_s": timeout_s}, _version)


def verify(*, timeout_s: float = VERIFY_S) -> Request[tuple[VerifiedCopy, ...]]:
    """Have all copies that are here look at what they have. They are equal if all have the same digest and no
    problem."""
    return Request("files_verify", {"timeout_s": timeout_s}, lambda value: _all(VerifiedCopy, value, "copies"))


def log() -> Request[tuple[LogEntry, ...]]:
    """The cluster's log: what was said to all nodes, the latest last. It needs no quorum."""
    return Request("files_log", {}, lambda value: _all(LogEntry, value, "entries"))


def say(text: str, *, severity: str = "notice") -> Request[None]:
    """Put a line into the cluster's log: error, warning, notice or info."""
    return Request("files_say", {"text": text, "severity": severity}, records.nothing)


def values() -> Request[dict[int, dict[str, bytes]]]:
    """What the nodes say of themselves, by node id. It needs no quorum."""

    def decode(value: object) -> dict[int, dict[str, bytes]]:
        return {int(_field(one, "nodeid")): dict(_field(one, "values")) for one in _field(value, "nodes")}

    return Request("files_values", {}, decode)


def set_value(name: str, value: bytes | None) -> Request[None]:
    """Have all nodes know this of the own one, until its totemd-files ends; None: no more."""
    return Request("files_set_value", {"name": name, "value": value}, records.nothing)


def lock_acquire(name: str, lease_ms: int, *, wait_s: float = 0.0) -> Request[int]:
    """Have a lock, now or when it is free; its token."""
    return Request("lock_acquire", {"name": name, "lease_ms": lease_ms, "wait_s": wait_s}, _token)


def lock_renew(name: str, token: int, *, timeout_s: float = TIMEOUT_S) -> Request[int]:
    """Keep a lock for its lease again; its token."""
    return Request("lock_renew", {"name": name, "token": token, "timeout_s": timeout_s}, _token)


def lock_release(name: str, token: int, *, timeout_s: float = TIMEOUT_S) -> Request[None]:
    """Give a lock back."""
    return Request("lock_release", {"name": name, "token": token, "timeout_s": timeout_s}, records.nothing)


def lock_list(after: str = "") -> Request[LockPart]:
    """Locks that somebody has, by name; from behind a name on."""

    def decode(value: object) -> LockPart:
        return LockPart(_all(HeldLock, value, "locks"), bool(_field(value, "more")))

    return Request("lock_list", {"after": after}, decode)
