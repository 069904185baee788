"""Keeps a copy of a subtree at one version, and knows whether it is current. This module does no IO: see `_plans`.

It relies on the order of one connection: a reply follows the watch's events for all changes that the reply can show.
"""

from collections.abc import Mapping, Sequence
from math import inf, isfinite
from types import MappingProxyType
from typing import Final

from totemd.client import _plans, files
from totemd.client._plans import Changes, Plan, is_transient
from totemd.client.errors import Refused, TotemdClientError
from totemd.client.files import FileChange, FileEntry
from totemd.host.clock import clock
from totemd.record import record, replace

STALE_AFTER_S: Final = 3.0
STALE_AFTER_MIN_S: Final = 0.3

CHECKS_PER_PERIOD: Final = 3
"""How often the copy is confirmed within `stale_after_s`, so that one slow answer does not make it stale."""

FETCHES_MAX: Final = 32
"""If more files were written, the subtree is read in one piece."""
FETCH_ROUNDS: Final = 3
"""How often files that have been overwritten meanwhile are fetched again, before the subtree is read in one piece."""

LAST_NAME: Final = "\U0010ffff"

DISCONNECTED: Final = "disconnected"
UNCONFIRMED: Final = "unconfirmed"
BEHIND: Final = "behind"


@record
class Snapshot:
    """The files at and below a path, by their absolute paths, as they were at one `version`. It never changes.

    `stale` is empty if the snapshot has every write that had returned, on any node, `stale_after_s` before it was
    handed out. Otherwise it gives the reason:

    - "disconnected": this node's totemd-files cannot be reached.
    - "no_quorum": this node is cut off, or too few replicas are online.
    - "unconfirmed": no answer has come in time, for example because the store is frozen or busy.
    - "behind": the store has an older version than this one, as it can for a moment after a crash.
    - another code of `Refused`, such as "access": the subtree can no longer be read.
    """

    version: int
    files: Mapping[str, FileEntry]
    stale: str


class Subtree:
    """The state of a cache. One thread or task runs `follow`, and any thread may call `snapshot`."""

    def __init__(self, path: str, stale_after_s: float, *, stale: bool = False) -> None:
        if not (isfinite(stale_after_s) and stale_after_s >= STALE_AFTER_MIN_S):
            raise ValueError(f"stale_after_s must be at least {STALE_AFTER_MIN_S:g} and finite, not {stale_after_s}")
        self.path = "/" + "/".join(name for name in path.split("/") if name not in ("", "."))
        self.stale_after_s = stale_after_s
        self._may_begin_stale = stale
        self.has_begun = False
        """Whether the subtree has been read, and the first confirmation has been tried."""
        self._state = Snapshot(0, MappingProxyType({}), UNCONFIRMED), -inf
        """The snapshot, and the time at which it becomes stale. One assignment replaces both."""

    def snapshot(self) -> Snapshot:
        """Return the latest snapshot. The clock alone makes it stale, so that nothing which hangs can prevent that."""
        snapshot, until = self._state
        if snapshot.stale or clock() < until:
            return snapshot
        return replace(snapshot, stale=UNCONFIRMED)

    def news(self, seen: Snapshot | None) -> Snapshot | None:
        """Return the latest snapshot, unless it equals `seen`."""
        latest = self.snapshot()
        if seen is not None and (seen.version, seen.stale) == (latest.version, latest.stale):
            return None
        return latest

    def quiet_s(self) -> float:
        """Return for how long a waiter for `news` may sleep unless it is woken."""
        snapshot, until = self._state
        return self.stale_after_s if snapshot.stale else max(0.001, until - clock())

    def failed(self, error: TotemdClientError | None) -> None:
        """Note that `follow` has ended with this error, or that the cache was closed."""
        snapshot, _ = self._state
        self._state = replace(snapshot, stale=_reason(error)), -inf

    def follow(self) -> Plan[None]:
        """Keep the copy current on one connection, which has just begun to watch `path`. End only with an error.

        The connection must not check reads: after the beginning, `Snapshot.stale` says whether they are current.
        """
        if not (self.has_begun or self._may_begin_stale):
            yield from _plans.check_current(stale=False)
        copy = _Copy(self.path)
        yield from copy.read()
        check_at = -inf
        while True:
            snapshot, until = self._state
            stale = snapshot.stale
            if (now := clock()) >= check_at:
                check_at = now + self.stale_after_s / CHECKS_PER_PERIOD
                stale = yield from self._confirm()
                until = now + self.stale_after_s
            yield from copy.catch_up()
            if copy.version > snapshot.version:
                snapshot = Snapshot(copy.version, MappingProxyType(copy.files), stale)
            elif copy.files != snapshot.files:
                stale = stale or BEHIND
            self._state = replace(snapshot, stale=stale), until
            self.has_begun = True
            copy.note((yield Changes(max(0.0, check_at - clock()))))

    def _confirm(self) -> Plan[str]:
        """Wait until the watch has reported every write that has returned anywhere. Return why not, or ""."""
        # A consistent read waits only for the changes within its scope. This one covers the subtree, but lists nothing.
        request = files.entries(self.path, whole=True, after=f"{self.path.rstrip('/')}/{LAST_NAME}", consistent=True)
        request.arguments = {**request.arguments, "timeout_s": min(self.stale_after_s, files.TIMEOUT_S)}
        try:
            yield request
        except Refused as error:
            if is_transient(error):
                return _reason(error)
            if error.code != "not_found":
                raise
        return ""


def _reason(error: TotemdClientError | None) -> str:
    if not isinstance(error, Refused):
        return DISCONNECTED
    return UNCONFIRMED if error.code == "busy" else error.code


class _Copy:
    """The files as one connection shows them."""

    def __init__(self, path: str) -> None:
        self.version = 0
        self.files: dict[str, FileEntry] = {}
        """The files at `version`. Snapshots share the dict, so it is replaced and never changed."""
        self._path = path
        self._transaction: list[FileChange] = []
        """The events of a transaction whose end has not arrived yet."""
        self._reported = 0
        """The version at the end of the last complete transaction."""
        self._written: dict[str, int] | None = {}
        """The files written up to `_reported`, with their versions; None if anything may have changed."""

    def note(self, changes: Sequence[FileChange]) -> None:
        """Take the watch's next events."""
        for change in changes:
            self._transaction.append(change)
            if change.ends_transaction:
                for part in self._transaction:
                    self._note_part(part)
                self._transaction.clear()

    def _note_part(self, change: FileChange) -> None:
        # A move out of the subtree is reported with the version before its own, so that version is not yet covered.
        is_covered = change.version < self.version or (change.version == self.version and change.what == "put")
        if is_covered or change.what == "directory" or self._written is None:
            return
        self._reported = max(self._reported, change.version)
        if change.what == "put" and len(self._written) < FETCHES_MAX:
            self._written[change.path] = change.version
        else:
            self._written = None

    def catch_up(self) -> Plan[None]:
        """Bring `files` to a version that has all changes that were reported before the last reply."""
        fetched: dict[str, FileEntry] = {}
        for _ in range(FETCH_ROUNDS):
            self.note((yield Changes(0.0)))
            if self._written is None:
                break
            try:
                for path in self._unfetched(fetched):
                    fetched[path] = yield files.get(path)
            except Refused:
                break
            # A file with another version may be part of a later transaction.
            if not self._unfetched(fetched):
                if fetched:
                    self._reach(self._reported, self.files | fetched)
                return
        began = clock()
        yield from self.read()
        # However often a large subtree changes, leave the store as much time as reading it takes.
        yield min(clock() - began, _plans.RETRY_DELAY_S)

    def _unfetched(self, fetched: Mapping[str, FileEntry]) -> list[str]:
        assert self._written is not None
        written = self._written.items()
        return [path for path, version in written if path not in fetched or fetched[path].version != version]

    def read(self) -> Plan[None]:
        """Read the whole subtree. A missing one has no files."""
        before = None
        while True:
            try:
                tree = yield from _plans.read_tree(self._path, consistent=False)
            except Refused as error:
                if error.code != "not_found":
                    raise
            else:
                return self._reach(tree.version, {one.path: one for one in tree.entries if one.kind == "file"})
            # The refusal names no version. But if no event has come since before the status, that has the same files.
            changes = yield Changes(0.0)
            self._transaction.clear()
            if before is not None and not changes:
                return self._reach(before, {})
            before = (yield files.status())["version"]

    def _reach(self, version: int, found: dict[str, FileEntry]) -> None:
        self.version = version
        self.files = found
        self._reported = version
        self._written = {}
