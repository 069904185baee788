"""Restores a file or directory to its state at an earlier time."""

import time
from contextlib import suppress
from dataclasses import replace
from typing import Annotated, Final

from totemd.admin.errors import CommandError
from totemd.admin.files import elections
from totemd.admin.files.changes import FilePath
from totemd.admin.files.checks import Usage, check_items
from totemd.admin.files.past import Past, PastTree, current_content
from totemd.admin.files.paths import ancestors, below, kind_of, normalized, parent
from totemd.admin.files.sources import Item, constant
from totemd.admin.files.times import format_time
from totemd.admin.files.tree_upload import path_of, upload_tree
from totemd.admin.files.uploading import KINDS, TIMEOUT_S, Uploader
from totemd.admin.operation import Declaration, Field, operation
from totemd.admin.progress import Progress
from totemd.admin.session import Session
from totemd.client import FileEntry, Files
from totemd.client.errors import Refused
from totemd.client.files import HistoryGap
from totemd.errors import printable
from totemd.files.core.entry import DIRECTORY, split
from totemd.files.core.retention import RETENTION_S
from totemd.files.core.rights import public_path
from totemd.firewall.shared import ENABLED, REPORTS
from totemd.firewall.shared import ROOT as FIREWALL
from totemd.ha.core.model.paths import is_runtime_state
from totemd.record import record


@record
class Problem:
    """A warning or error about restoring one path, with a keyword for scripts and a message for the user."""

    reason: str
    text: str


_GONE: Final = Problem(
    "pruned", "file not restored, because this node no longer keeps its old content; try another node"
)
_CHANGED: Final = Problem("changed", "file not restored, because it was changed during the restore; try again")
_IN_THE_WAY: Final = Problem(
    "in_the_way", "file not restored, because a directory now has its name; move the directory away"
)
_ELECTION: Final = Problem(
    "in_the_way", "path not restored, because the file of an election is in its place; stop its program, and remove it"
)
_LEASED: Final = Problem(
    "leased", "path not restored, because a leased file is in its place; try again when the lease has ended"
)
_FIREWALL: Final = Problem(
    "firewall",
    "path not restored, because an earlier firewall could close ssh; "
    f"to put it in force, repeat the command with {FIREWALL} as its path",
)

_GAPS: Final = {
    "away": "the restore may be incomplete, because this node missed some changes ({period}); try another node",
    "unrecorded": "the restore may be incomplete, because an earlier release of totemd did not record "
    "every change ({period})",
    "pruned": "the restore may be incomplete, because this node has pruned its record of the changes made {period}; "
    "try another node",
    "clock": "the restore may be incomplete, because this node's clock may have been wrong at that time; "
    "try another node",
}


@record
class Unrestored:
    """A path that was not restored, or may differ from its past state."""

    path: str
    reason: str
    text: str


@record
class Restoration:
    """The restored files and directories at or below `path`."""

    path: str
    at_ns: int
    files: tuple[str, ...]
    directories: tuple[str, ...]
    incomplete: tuple[Unrestored, ...]
    changed: bool


@operation(
    Declaration(
        "Restore to a time",
        "files restore --at TIME PATH",
        risk="The current contents become older versions.",
        route="POST /file-restores",
        right="files_history",
    )
)
def restore_files(
    session: Session, path: FilePath, at_ns: Annotated[int, Field("Time in nanoseconds since 1970", 0, 2**63 - 1)]
) -> Restoration:
    """Restore a file, or a directory and its contents, to its state at an earlier time. Newer entries are kept."""
    path, at, files = normalized(path), format_time(at_ns), session.store
    session.announce("files_history", f"requested that {public_path(path)} be restored to {at}")
    if at_ns < time.time_ns() - RETENTION_S * 10**9:
        raise CommandError(
            f"cannot restore to {at}, which is too long ago: older versions are kept for {RETENTION_S // 86400} days",
            "invalid",
        )
    if is_runtime_state(path):
        raise CommandError(
            f"cannot restore {printable(path)}: it records where highly available services run or how they are fenced, "
            "so an old version could start a service on two nodes",
            "access",
        )
    files.barrier(timeout_s=TIMEOUT_S)
    tree = PastTree(files, path, at_ns)
    if path in tree.now and elections.is_election(files, path, tree.now[path]):
        raise CommandError(elections.refusal(path), "invalid")
    plan = _Plan(files, tree, Progress(session.progress))
    if path == "/" and (ENABLED in tree.now or ENABLED in tree.then):
        plan.spare_firewall()
    if not plan.wanted and not plan.problems:
        raise CommandError(
            f"nothing to restore: as far as this node knows, {printable(path)} is unchanged since {at} "
            "or did not exist then"
        )
    if plan.wanted:
        plan.execute(path)
    restored = tuple(sorted(one for one, item in plan.wanted.items() if item.kind != DIRECTORY))
    directories = tuple(sorted(plan.wanted.keys() - set(restored)))
    incomplete = tuple(Unrestored(one, why.reason, why.text) for one, why in sorted(plan.problems.items()))
    return Restoration(path, at_ns, restored, directories, incomplete, bool(plan.wanted))


def _problem_of(gap: HistoryGap) -> Problem:
    since = f"from {format_time(gap.since_ns)} " if gap.since_ns else ""
    text = _GAPS.get(gap.reason, "the restore may be incomplete, because this node's file history has a gap ({period})")
    return Problem(gap.reason, text.format(period=f"{since}until {format_time(gap.until_ns)}"))


class _Plan:
    """The writes needed to return a tree of shared files to its past state, and the paths that cannot be restored."""

    # All contents are read before the first write, because some are copied from files that the restore overwrites.

    def __init__(self, files: Files, tree: PastTree, progress: Progress) -> None:
        self.wanted: Final[dict[str, Item]] = {}
        self.problems: Final = {path: _problem_of(gap) for path, gap in tree.uncertain.items()}
        self._files = files
        self._progress = progress
        self._now = tree.now
        self._leased = {path for path, entry in tree.now.items() if entry.lease}
        self._elections = elections.find(files, {path: tree.now[path] for path in tree.now.keys() & tree.then.keys()})
        self._same_content: set[str] = set()
        self._non_empty = {parent(path) for path in tree.now if path != "/"}
        # A directory that has gained entries since then keeps its later modification time.
        self._differing = {parent(path) for path in tree.now.keys() - tree.then.keys()}
        self._touched: set[str] = set()
        # Go in reverse order, so that a directory comes after its entries.
        for path in progress.count("compared", sorted(tree.then, reverse=True)):
            try:
                self._compare(path, tree.then[path])
            except Refused as error:
                if error.code not in ("not_found", "conflict"):
                    raise
                self.problems[path] = _CHANGED if error.code == "conflict" else _GONE
                self._differing.add(parent(path))

    def _compare(self, path: str, past: Past) -> None:
        now = self._now.get(path)
        if self._leased and not self._leased.isdisjoint((path, *ancestors(path))):
            self.problems[path] = _LEASED
            self._differing.add(parent(path))
            return
        if self._elections and not self._elections.isdisjoint((path, *ancestors(path))):
            if past.kind != "file" or path not in self._elections:
                self.problems[path] = _ELECTION
            return
        if past.kind != "directory" and path in self._non_empty:
            self.problems[path] = _IN_THE_WAY
            return
        is_same = (
            now is not None and now.kind == past.kind and (past.kind == "directory" or now.ident == past.content_in)
        )
        data = b"" if is_same or past.kind == "directory" else past.read()
        if now is not None and now.kind == past.kind and not is_same:
            is_same = self._has_content(now, data)
        mtime_ns = None if path in self._differing else past.mtime_ns
        if now is not None and is_same:
            rights_match = (now.mode, now.owner, now.group) == (past.mode, past.owner, past.group)
            if rights_match and (mtime_ns is None or (mtime_ns == now.mtime_ns and path not in self._touched)):
                return
            self._same_content.add(path)
        else:
            self._touched.add(parent(path))
        size = now.size if now is not None and is_same else len(data)
        names = split(path)
        rights = past.mode, past.owner, past.group
        if is_same and now is not None and now.kind == "link":
            data = current_content(self._files, now)
        self.wanted[path] = Item(names, KINDS[past.kind], *rights, mtime_ns, size, constant(data), secret=past.secret)

    def _has_content(self, entry: FileEntry, data: bytes) -> bool:
        with suppress(Refused):
            return entry.size == len(data) and current_content(self._files, entry) == data
        return False

    def spare_firewall(self) -> None:
        """Drop the writes to the firewall's files, and report that unless only the nodes' reports differ."""
        for path in [one for one in self.wanted if f"{one}/".startswith(f"{FIREWALL}/")]:
            del self.wanted[path]
            if not f"{path}/".startswith(f"{REPORTS}/"):
                self.problems[FIREWALL] = _FIREWALL

    def execute(self, path: str) -> None:
        """Perform the writes that return `path` in the replicated file system to its state at an earlier time.

        If `path` has been deleted since, recreate it with everything below it, atomically where possible.
        """
        above, uploader = parent(path), Uploader(self._files, self._progress)
        if kind_of(self._files, above) != "directory":
            raise CommandError(
                f"cannot restore {printable(path)}, because the parent directory {printable(above)} no longer exists "
                "either: restore that directory"
            )
        if self._now:
            above, status = "/", self._files.status()
            check_items(list(self.wanted.values()), above, status)
            replaced = Usage.of(self._now[one] for one in self.wanted if one in self._now)
            (Usage.of(self.wanted.values()) - replaced).check(status)
            uploader.write(self.wanted, self._now, same_content=self._same_content)
        else:
            depth = below(above, "").count("/") - 1
            upload_tree(uploader, [replace(item, names=item.names[depth:]) for item in self.wanted.values()], above)
        for names, text in uploader.refused.items():
            self.problems[path_of(above, names)] = Problem("refused", f"cannot restore the mode and owner: {text}")
