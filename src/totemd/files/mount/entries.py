"""Reads files and directories from the local totemd-files server for the FUSE mount, and caches their metadata.

The server publishes change counters in shared memory. A cached entry is used only while its counter is unchanged.
"""

import errno
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from threading import Lock
from typing import Any, Final

from totemd.client.records import as_map
from totemd.client.requests import Request
from totemd.files.mount.calls import StoreCalls
from totemd.files.store.stamps import FILE_NAME, StampReader
from totemd.files.usage import DirectoryUsage
from totemd.record import record

CACHED_MAX: Final = 100_000

CAPACITIES_MAX: Final = 1000

SWEEP_KEYS: Final = 512
"""The least growth of the cache between two sweeps, and the number of dropped keys that is worth a reclaim."""

ALIVE_S: Final = 0.1
"""Seconds for which the mount trusts its metadata cache after a reply from the totemd-files server.

The limit is needed because a server that has died can no longer invalidate the cache.
"""


@record
class Stat:
    """The metadata of a file, directory or symbolic link. `path` is not updated when a parent directory is renamed."""

    ident: int
    path: str
    kind: str
    version: int
    size: int
    mode: int
    owner: str
    group: str
    mtime_ns: int
    ctime_ns: int
    to: str = ""
    secret: bool = False

    def with_content(self, version: int, size: int, mtime_ns: int, ctime_ns: int) -> Stat:
        """Return a copy of this metadata that reflects a write to the file's content."""
        mode, owner, group = self.mode, self.owner, self.group
        return Stat(
            self.ident,
            self.path,
            self.kind,
            version,
            size,
            mode,
            owner,
            group,
            mtime_ns,
            ctime_ns,
            self.to,
            self.secret,
        )

    def with_mtime(self, mtime_ns: int) -> Stat:
        """Return a copy of this metadata with the given modification time."""
        return self.with_content(self.version, self.size, mtime_ns, self.ctime_ns)

    def with_rights(self, mode: int, owner: str, group: str) -> Stat:
        """Return a copy of this metadata with the given mode, owner and group."""
        version, size, mtime_ns, ctime_ns = self.version, self.size, self.mtime_ns, self.ctime_ns
        return Stat(
            self.ident,
            self.path,
            self.kind,
            version,
            size,
            mode,
            owner,
            group,
            mtime_ns,
            ctime_ns,
            self.to,
            self.secret,
        )


@record
class Capacity:
    """What limits a file: the size limit of one file, the file system's free space, and the quotas above the file."""

    file_bytes: int
    free_bytes: int
    quotas: tuple[DirectoryUsage, ...]


def _quotas(answer: Mapping[str, Any]) -> tuple[DirectoryUsage, ...]:
    return tuple(
        DirectoryUsage(row["path"], row["bytes"], row["entries"], row["quota_bytes"], row["quota_entries"])
        for row in answer.get("quotas", ())
    )


def _capacity(answer: Mapping[str, Any]) -> Capacity:
    return Capacity(answer["file_bytes"], answer["free_bytes"], _quotas(answer))


def _stat(fields: Mapping[str, Any]) -> Stat:
    mtime_ns = fields["mtime_ns"]
    return Stat(
        fields["ident"],
        fields["path"],
        fields["kind"],
        fields["version"],
        fields["size"],
        fields["mode"],
        fields["owner"],
        fields["group"],
        mtime_ns,
        fields.get("ctime_ns") or mtime_ns,
        fields["to"] or "",
        fields.get("secret", False),
    )


class _Cache:
    """The mount's cache of file metadata. It is discarded when the totemd-files server restarts."""

    # Each item is tagged with the value that the server's change counter had just before the fetch. The item is stale
    # if its file has changed at a higher count.

    def __init__(self, stamps: StampReader | None) -> None:
        self.stamps = stamps
        self.entries: dict[int | tuple[int, str], tuple[int, Stat]] = {}
        """The cached entries, keyed both by entry id and by the pair of directory id and name."""
        self.capacities: dict[int, tuple[int, Capacity]] = {}
        """By entry id. Any change makes them stale."""
        self.sweep_at = SWEEP_KEYS

    def count(self) -> int:
        return 0 if self.stamps is None else self.stamps.count()

    def get(self, key: int | tuple[int, str]) -> Stat | None:
        known = self.entries.get(key)
        if known is None or self.stamps is None or not self.stamps.is_unchanged(known[1].ident, known[0]):
            return None
        return known[1]

    def put(self, count: int, entry: Stat, directory: int, name: str) -> None:
        known = self.entries[entry.ident] = count, entry
        if name:
            self.entries[directory, name] = known

    def sweep(self) -> int:
        """Drop the stale keys, or all if the cache stays full. Return their number."""
        # Other threads go on adding entries. Losing those is harmless.
        before = self.entries.copy()
        kept = {key: known for key, known in before.items() if self.get(key) is not None}
        if len(kept) >= 2 * CACHED_MAX:
            kept = {}
        self.entries = kept
        self.sweep_at = len(kept) + min(len(kept), CACHED_MAX // 2) + SWEEP_KEYS
        return len(before) - len(kept)


class Entries:
    """Reads files and directories from the totemd-files server, with a metadata cache. Safe to use from any thread.

    Failures raise OSError, such as FileNotFoundError for a missing file.
    """

    def __init__(self, calls: StoreCalls) -> None:
        self._calls = calls
        self._stamps_path = Path(calls.socket).parent / FILE_NAME
        self._cache = _Cache(None)
        self._alive_until = 0.0
        self._renewing = Lock()
        self._dropped = 0
        """The keys that have left the cache since the last call of `reclaim_inodes`."""
        self.reclaim_inodes: Callable[[], None] = lambda: None
        """Makes the kernel forget its unused inodes."""

    def sweep(self) -> None:
        """Forget the files that have changed or were removed."""
        with self._renewing:
            self._dropped += self._cache.sweep()
            if self._dropped >= SWEEP_KEYS:
                self._dropped = 0
                self.reclaim_inodes()

    def stat(self, ident: int, name: str = "") -> Stat:
        """Return the metadata of the file or directory with the id `ident`, from the cache if possible.

        If `name` is given, look up that name in the directory `ident` instead.
        """
        if time.monotonic() < self._alive_until:
            cached = self._cache.get((ident, name) if name else ident)
            if cached is not None:
                return cached
        return self.fetch(ident, name)

    def fetch(self, ident: int, name: str = "") -> Stat:
        """Fetch the current metadata and path of the entry with the id `ident`, bypassing the cache.

        If `name` is given, look up that name in the directory `ident` instead.
        """
        # A cached path is stale if a parent directory has been renamed.
        return self._entry("files_stat", ident, name)[0]

    def content(self, ident: int, name: str = "") -> tuple[Stat, bytes]:
        """Fetch the metadata and content of the file with the id `ident` from totemd-files.

        If `name` is given, look up that name in the directory `ident` instead.
        """
        entry, answer = self._entry("files_get", ident, name)
        return entry, answer["data"]

    def listing(self, directory: int) -> list[Stat]:
        """Return the entries of a directory, and cache them for the lookups that usually follow."""
        found: list[Stat] = []
        after = ""
        while True:
            cache = self._cache
            count = cache.count()
            answer = self._ask("files_list", {"path": directory, "after_name": after})
            for fields in answer["entries"]:
                entry = _stat(fields)
                after = entry.path.rpartition("/")[2]
                cache.put(count, entry, directory, after)
                found.append(entry)
            if not answer["more"]:
                return found

    def quotas(self, ident: int) -> tuple[DirectoryUsage, ...]:
        """Return the quotas of an entry and of the directories above it, with their usage."""
        return _quotas(self._entry("files_stat", ident, "")[1])

    def capacity(self, ident: int) -> Capacity:
        """Return what limits the growth of a file. Raise OSError if the shared files are read-only now."""
        cache = self._cache
        known = cache.capacities.get(ident)
        if known and cache.stamps and known[0] == cache.count() and time.monotonic() < self._alive_until:
            return known[1]
        answer = self._entry("files_stat", ident, "")[1]
        if "file_bytes" not in answer:
            # The replicas may only be comparing their states: wait for the outcome.
            self._calls.probe()
            answer = self._entry("files_stat", ident, "")[1]
        if "file_bytes" not in answer:
            raise OSError(
                errno.EROFS, "the cluster file system is not writable: run `totemctl files status` to see why"
            )
        return _capacity(answer)

    def _entry(self, request: str, ident: int, name: str) -> tuple[Stat, Mapping[str, Any]]:
        cache = self._cache
        count = cache.count()
        answer = self._ask(request, {"path": ident, "name": name} if name else {"path": ident})
        entry = _stat(answer)
        cache.put(count, entry, ident, name)
        if "file_bytes" in answer:
            if len(cache.capacities) >= CAPACITIES_MAX:
                cache.capacities.clear()
            cache.capacities[entry.ident] = count, _capacity(answer)
        return entry, answer

    def _ask(self, request: str, arguments: dict[str, object]) -> Mapping[str, Any]:
        if len(self._cache.entries) >= self._cache.sweep_at:
            self.sweep()
        asked_at = time.monotonic()
        answer = self._calls.ask(Request(request, arguments, as_map))
        if asked_at >= self._alive_until:
            with self._renewing:
                self._follow_restart()
                self._alive_until = asked_at + ALIVE_S
        return answer

    def _follow_restart(self) -> None:
        """Clear the metadata cache if totemd-files has restarted."""
        # A restarted server recreates its shared memory file, which changes the inode number.
        stamps = self._cache.stamps
        try:
            if stamps is None or stamps.inode != self._stamps_path.stat().st_ino:
                self._replace_cache(StampReader(self._stamps_path))
        except OSError, ValueError:
            self._replace_cache(None)

    def _replace_cache(self, stamps: StampReader | None) -> None:
        self._dropped += len(self._cache.entries)
        self._cache = _Cache(stamps)
