"""Reconstruction of a directory tree of the shared files as it was at an earlier time, for `totemctl files restore`.

This node keeps an undo log, which records the state of each file before a change. The reconstruction applies that log
to the current tree. If the log misses a period, the affected files get their closest known state and are marked as
uncertain.

Every change to the shared files has an increasing version number, and a file's id is the number of the change that
created it. So the id shows whether a file had been created by a given time. Modification times are not used.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from operator import itemgetter
from typing import Final

from totemd.admin.files.paths import below, parent
from totemd.admin.files.staging import is_staged
from totemd.client import FileEntry, Files
from totemd.client import files as requests
from totemd.client.errors import Refused
from totemd.client.files import HistoryGap, PastEntry, PastPart
from totemd.files.core.entry import ROOT
from totemd.files.core.retention import AWAY, PRUNED, THINNED, UNRECORDED
from totemd.ha.core.model.paths import is_runtime_state
from totemd.host.web.settings import is_web_access
from totemd.record import record, replace

CONTENTS_MAX: Final = 500
"""The maximum number of old file versions whose content is fetched in one request during a restore."""

# An entry that has changed since that time is described by its undo log record (PastEntry). An unchanged entry is
# described by its current metadata (FileEntry), with only the base name in `path`.
EntryState = FileEntry | PastEntry
"""The state that a shared file, link or directory had at the time to which it is being restored."""


@record
class Past:
    """A shared file, link or directory as it was at an earlier time.

    Calling `read()` returns the content from that time, or raises Refused if this node no longer keeps it.
    """

    kind: str
    mode: int
    owner: str
    group: str
    mtime_ns: int | None
    read: Callable[[], bytes] = bytes
    # A restore does not need to rewrite such a file.
    content_in: int = 0
    """The id (like an inode number) of a current file whose content equals this old version's; 0 if unknown."""
    secret: bool = False


class PastTree:
    """A directory tree of the shared files as it was at an earlier time, along with its current state for
    comparison.
    """

    def __init__(self, files: Files, path: str, time_ns: int) -> None:
        self.then: Final[dict[str, Past]] = {}
        # A directory is included if it may have held files that the log does not show.
        self.uncertain: Final[dict[str, HistoryGap]] = {}
        """The paths whose earlier state is uncertain, because this node's history of file changes is incomplete.

        Each path maps to the unrecorded period during which it may have changed.
        """
        self._files = files
        self._path = path
        self._time_ns = time_ns
        self._recorded: list[PastEntry] = []
        """The old versions of files and symlinks whose contents a restore may need to fetch, in reverse path order.

        Each is an entry of this node's undo log, which saves a file's state before every change.
        """
        # The index shows which contents will be read next, so that they can be prefetched.
        self._record_index: dict[int, int] = {}
        """An index into `_recorded`, the list of old file versions that a restore may need to fetch.

        It maps a version's sequence number in this node's history of file changes to its position in that list.
        """
        self._contents: dict[int, bytes | None] = {}
        parts = _read_past(files, path, time_ns)
        self._current = {entry.ident: (entry, above) for part in parts for entry, above in part.current}
        self._version = max(ROOT, parts[0].version)
        gaps = [gap for part in parts for gap in part.gaps]
        self._gaps = [gap for gap in gaps if gap.reason != THINNED]
        self._thinned = next((replace(gap, reason=PRUNED) for gap in gaps if gap.reason == THINNED), None)
        """The period in which busy paths have lost records. Those lie in the directories `_cut`."""
        self._cut = {directory for part in parts for directory in part.cut}
        self.now: Final = self._current_entries()
        self._undo({entry.ident: entry for part in parts for entry in part.entries})
        self._add_older_versions()
        self._repair()
        for gap in self._gaps:
            if gap.reason != AWAY:
                # Entries may have been created and removed during the gap without a record.
                self.uncertain.setdefault(path, gap)
        if path != "/" and (self.then or len(self.uncertain) > 1):
            # The root cannot have been renamed, so a doubt about it matters only if the path was not found.
            self.uncertain.pop("/", None)

    def _current_entries(self) -> dict[str, FileEntry]:
        children: dict[int, dict[str, FileEntry]] = defaultdict(dict)
        for entry, above in self._current.values():
            children[above][entry.path] = entry
        found = self._walk(self._current[ROOT][0], children)
        return {path: entry for path, entry in found if isinstance(entry, FileEntry) and self._is_inside(path)}

    def _is_inside(self, path: str) -> bool:
        return path == self._path or path.startswith(below(self._path, ""))

    def _walk(
        self, root: EntryState, children: Mapping[int, Mapping[str, EntryState]]
    ) -> Iterator[tuple[str, EntryState]]:
        """Walk the directory tree as it was at an earlier time, and yield (path, metadata) for each entry.

        Only the path given to `totemctl files restore`, its parent directories and everything below it are visited.
        """
        waiting = [("/", root)]
        while waiting:
            path, image = waiting.pop()
            yield path, image
            for name, child in children.get(image.ident, {}).items():
                place = below(path, name)
                if (self._is_inside(place) or self._path.startswith(f"{place}/")) and not _is_skipped(place):
                    waiting.append((place, child))

    def _undo(self, changed: Mapping[int, PastEntry]) -> None:
        last_ident = max([self._version, *(gap.version for gap in self._gaps if gap.since_ns <= self._time_ns)])
        # A restored copy of a leased file would outlive the lease. The log has no such files either.
        images: dict[int, EntryState] = {ident: entry for ident, (entry, _) in self._current.items() if not entry.lease}
        images.update(changed)
        children: dict[int, dict[str, EntryState]] = defaultdict(dict)
        # Around a gap two entries can claim the same name. Prefer one whose state is certain, then the older.
        for image in sorted(images.values(), key=lambda one: (self._gap_affecting(one) is not None, one.ident)):
            if image.ident <= last_ident and isinstance(image, PastEntry):
                children[image.parent].setdefault(image.name, image)
            elif image.ident <= last_ident and isinstance(image, FileEntry):
                children[self._current[image.ident][1]].setdefault(image.path, image)
        for path, image in sorted(self._walk(images[ROOT], children), key=itemgetter(0), reverse=True):
            if self._is_inside(path):
                self.then[path] = self._past(image)
                if isinstance(image, PastEntry) and image.kind != "directory":
                    self._record_index[image.number] = len(self._recorded)
                    self._recorded.append(image)
            self._note_doubts(path, image)

    def _note_doubts(self, path: str, image: EntryState) -> None:
        """Mark what is uncertain about an entry. The entries below it must be in `then` already."""
        is_above = image.kind == "directory" and not self._is_inside(path)
        gap = self._gap_affecting(image)
        # Thinning keeps the moves of directories, and nothing else matters about those above the path.
        if gap and not (is_above and gap is self._thinned):
            self.uncertain[path] = gap
        if self._thinned and image.ident in self._cut:
            if not is_above:
                self.uncertain.setdefault(path, self._thinned)
            elif self._path not in self.then:
                self.uncertain.setdefault(self._path, self._thinned)

    def _gap_affecting(self, image: EntryState) -> HistoryGap | None:
        """Return a gap in this node's file history that could make a restore pick the wrong version, or None.

        `image` is the version of the file that would be restored. Gaps arise, for example, while the node is offline.
        """
        for gap in self._gaps:
            if self._version < image.version <= gap.version:
                return gap
            if gap.reason == AWAY and isinstance(image, PastEntry) and image.until_version <= gap.version:
                return gap
        if image.version <= self._version:
            return None
        return self._gaps[-1] if self._gaps else self._thinned

    def _past(self, image: EntryState) -> Past:
        if isinstance(image, FileEntry):
            read, content_in = partial(current_content, self._files, image), image.ident
        else:
            read = partial(self._old_content, image)
            is_same = image.ident in self._current and self._current[image.ident][0].version == image.same_as
            content_in = image.ident if is_same else 0
        return Past(image.kind, image.mode, image.owner, image.group, image.mtime_ns, read, content_in, image.secret)

    def _old_content(self, entry: PastEntry) -> bytes:
        """Fetch the content of an old version of a file from this node's history of file changes.

        The same request prefetches the files that `totemctl files restore` is likely to need next.
        """
        if entry.number not in self._contents:
            place = self._record_index[entry.number]
            wanted = self._recorded[place : place + CONTENTS_MAX]
            contents = self._files.call(requests.history_contents(wanted), timeout_s=requests.HISTORY_S)
            self._contents = {one.number: data for one, data in zip(wanted, contents, strict=False)}
        data = self._contents[entry.number]
        if data is None:
            raise Refused("not_found", f"version {entry.version} of {entry.name!r} is no longer kept on this node")
        return data

    def _add_older_versions(self) -> None:
        """Add the old file versions that earlier totemd releases saved, so that they can be restored too.

        Those releases did not log every change, but kept a copy of each file that was replaced or removed.
        """
        # Earlier releases saved a file on replacement or removal, but did not record the time of
        # creation. Such a file may not have existed yet at the requested time, so its path is marked as uncertain.
        gaps = [gap for gap in self._gaps if gap.reason == UNRECORDED]
        for old in self._files.old_at(self._path, self._time_ns) if gaps else ():
            gap = next((one for one in gaps if one.since_ns <= old.until_ns <= one.until_ns), None)
            if gap is None or _is_skipped(old.path) or (old.path in self.then and old.path not in self.uncertain):
                continue
            read = partial(self._files.old_content, old.path, old.version)
            self.then[old.path] = Past(old.kind, old.mode, old.owner, old.group, old.mtime_ns, read, secret=old.secret)
            self.uncertain[old.path] = gap

    def _repair(self) -> None:
        """Fix inconsistencies that arise when a directory tree's earlier state is rebuilt from an incomplete history.

        Add missing parent directories, and drop entries that lie below something other than a directory.
        """
        # Such defects come from the incomplete history that older totemd releases kept. The affected paths are marked
        # as uncertain.
        for path in sorted(self.then):
            ancestors = []
            above = path
            while above != self._path:
                above = parent(above)
                ancestors.append(above)
            if any(one in self.then and self.then[one].kind != "directory" for one in ancestors):
                self.uncertain.setdefault(path, self._gaps[0])
                del self.then[path]
                continue
            for one in ancestors:
                if one not in self.then:
                    now = self.now.get(one)
                    is_there = now is not None and now.kind == "directory"
                    self.then[one] = (
                        self._past(now) if now and is_there else Past("directory", 0o700, "root", "root", None)
                    )
                    self.uncertain[one] = self._gaps[0]


def _is_skipped(path: str) -> bool:
    """Return whether `totemctl files restore` must skip `path`.

    It skips unfinished uploads, and the files that hold the run-time state of highly available services. It also skips
    remote access to the web UI, so that a replaced authority does not come back.
    """
    return is_staged(path) or is_runtime_state(path) or is_web_access(path)


def current_content(files: Files, entry: FileEntry) -> bytes:
    """Return the current content of a file, or the target of a symlink, in the replicated file system.

    `entry` comes from an earlier directory listing. Raise Refused if the file has changed since that listing.
    """
    if entry.kind != "file":
        return (entry.to or "").encode()
    found = files.get(entry.ident)
    if found.version != entry.version:
        raise Refused("conflict", f"{found.path} has changed during the restore")
    return found.data or b""


def _read_past(files: Files, path: str, time_ns: int) -> list[PastPart]:
    """Return the current entries and the log's records that concern `path`."""
    parts = [files.call(requests.past(path, time_ns, begin=True))]
    while parts[-1].more:
        parts.append(files.call(requests.past(path, time_ns, begin=False)))
    return parts
