"""Upload of a directory tree into the shared files.

The tree is assembled in a temporary directory and then renamed into place, so that other clients see all of it or
nothing. If the size limits leave no room for a temporary copy, the tree is written directly to its destination.
Repeating an interrupted upload removes the old temporary directory and starts over.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress

from totemd.admin.errors import CommandError
from totemd.admin.files import elections, staging
from totemd.admin.files.checks import Usage, check_items, listed
from totemd.admin.files.paths import ancestors, below, kind_of, parent
from totemd.admin.files.sources import Item
from totemd.admin.files.uploading import KINDS, PRIVATE_PATH, Group, Step, Uploader, batches
from totemd.client import FileEntry, Files
from totemd.client.errors import TotemdClientError
from totemd.errors import printable
from totemd.files.core import quotas
from totemd.files.core.entry import DEPTH_MAX, DIRECTORY, FILE, PATH_BYTES_MAX
from totemd.files.core.rights import RECURSIVE_ENTRIES_MAX
from totemd.files.reserved import QUOTAS
from totemd.ha.core.model.paths import is_runtime_state
from totemd.record import replace


def path_of(directory: str, names: Sequence[str]) -> str:
    """Join `directory` and the path components `names` into one path."""
    return below(directory, "/".join(names)) if names else directory


def without_runtime_state(items: Iterable[Item], directory: str) -> list[Item]:
    """Filter an upload to `directory`: drop the files in which highly available services keep their run-time state.

    Also repair the quotas' file, which the store would otherwise refuse.
    """
    kept = []
    for item in items:
        path = path_of(directory, item.names)
        if path == QUOTAS and item.kind == FILE:
            kept += _valid_quotas(item)
        elif not is_runtime_state(path):
            kept.append(item)
    return kept


def _valid_quotas(item: Item) -> list[Item]:
    data = quotas.content_of(quotas.parse(item.read()))
    if not data:
        return []
    return [replace(item, owner="root", mode=item.mode & ~0o022, size=len(data), read=lambda: data)]


def refused_metadata(uploader: Uploader, directory: str, warn: Callable[[str], None]) -> tuple[str, ...]:
    """Warn about uploaded entries whose mode, mtime or owner could not be set. Return their paths."""
    paths = sorted(path_of(directory, names) for names in uploader.refused)
    if paths:
        reason = printable("; ".join(dict.fromkeys(uploader.refused.values())))
        warn(f"cannot set the mode, time or owner of {listed(paths)}: {reason}")
    return tuple(paths)


def merge(uploader: Uploader, items: Sequence[Item], path: str) -> None:
    """Upload `items` directly into the existing shared directory `path`, overwriting files of the same name.

    The directory keeps its mode, its owner and its other contents.
    """
    files = uploader.files
    status = files.status()
    check_items(items, path, status)
    wanted = {path_of(path, item.names): item for item in items}
    present = _by_path([files.stat(path), *files.list(path, whole=True)])
    # Keep the directory's mode and owner, because they also protect entries that are not in the source.
    wanted.pop(path, None)
    pinned = _pin(uploader, wanted, {one: entry for one, entry in present.items() if entry.lease or one in wanted})
    _check_pinned(wanted, present, pinned)
    non_empty = {parent(one) for one in present if one != "/"}
    in_the_way = sorted(one for one in non_empty & wanted.keys() if wanted[one].kind != DIRECTORY)
    if in_the_way:
        raise CommandError(
            f"nothing was changed because a file cannot replace a non-empty directory; remove {listed(in_the_way)}"
        )
    (Usage.of(wanted.values()) - Usage.of(present[one] for one in wanted if one in present)).check(status)
    uploader.write(wanted, present)


def _pin(uploader: Uploader, wanted: dict[str, Item], present: Mapping[str, FileEntry]) -> set[str]:
    """Return the paths that must stay: leased files, the files of elections, and the directories above them.

    Remove the source's copies of the elections' files from `wanted`, because every backup has those.
    """
    of_elections = elections.find(uploader.files, present)
    for path in sorted(of_elections & wanted.keys()):
        if wanted[path].kind == FILE:
            del wanted[path]
            uploader.progress.note(f"keeping {printable(path)}, which is the file of an election")
    leased = {path for path, entry in present.items() if entry.lease}
    return {one for path in leased | of_elections for one in (path, *ancestors(path))}


def _check_pinned(wanted: Mapping[str, Item], present: Mapping[str, FileEntry], pinned: set[str]) -> None:
    """Raise CommandError if the upload would overwrite or remove a path that must stay."""
    taken = pinned & wanted.keys() & present.keys()
    in_the_way = sorted(one for one in taken if wanted[one].kind != DIRECTORY or present[one].kind != "directory")
    if in_the_way:
        raise CommandError(
            "nothing was changed because these paths are leased files or files of elections, or contain some: "
            f"{listed(in_the_way)}; wait until their leases have ended, or stop their programs and remove them"
        )


def upload_tree(
    uploader: Uploader,
    items: Sequence[Item],
    path: str,
    *,
    replaces: bool | None = None,
    prepare: Callable[[], None] = lambda: None,
) -> bool:
    """Upload `items` into the existing shared directory `path`. Return whether the upload was atomic.

    `replaces` decides what happens if the upload would overwrite something:
    - True: overwrite it.
    - False: raise a CommandError that suggests --replace.
    - None: raise a CommandError without that suggestion.

    `prepare` is called after all checks, before the first write.
    """
    status = uploader.files.status()
    check_items(items, path, status)
    upload = _TreeUpload(uploader, {path_of(path, item.names): item for item in items}, path)
    upload.check_names(replaces)
    return upload.run(status, prepare)


class _TreeUpload:
    """One upload of a directory tree into the shared files, through temporary directories that are renamed into
    place.
    """

    # Secret files get their own temporary directory inside /private, because nothing can be renamed into /private from
    # outside.

    def __init__(self, uploader: Uploader, wanted: dict[str, Item], path: str) -> None:
        self._uploader = uploader
        self._files = files = uploader.files
        self._wanted = wanted
        # The permanent directories that receive the top-level entries of the upload.
        self._containers = [path]
        if path == "/" and PRIVATE_PATH in wanted and wanted[PRIVATE_PATH].kind == DIRECTORY:
            self._containers.append(PRIVATE_PATH)
        self._top_level = [one for one in wanted if parent(one) in self._containers and one not in self._containers]
        existing = [one for one in self._containers if one == path or kind_of(files, one)]
        self._listing = _by_path(entry for one in existing for entry in files.list(one))
        self._conflicts = sorted(self._listing.keys() & set(self._top_level))
        self._present = _by_path(map(files.stat, existing)) | self._trees(self._conflicts)
        for place, entry in self._present.items():
            # The store cannot know what a staged entry is going to replace.
            if entry.secret and place in wanted:
                wanted[place] = replace(wanted[place], secret=True)
        self._pinned = _pin(uploader, wanted, self._present)
        self._prefix = staging.prefix_for(self._top_level)
        staged = [one for one in self._listing if staging.is_staged(one)]
        self._leftovers = [one for one in staged if _name(one).startswith(self._prefix)]
        for other in sorted(set(staged) - set(self._leftovers)):
            uploader.progress.note(
                f"the temporary directory {other} belongs to another import; "
                "if that import is no longer running, remove the directory with `totemctl files rm -r`"
            )
        self._replaces = False

    def _trees(self, tops: Iterable[str]) -> dict[str, FileEntry]:
        found = {}
        for top in tops:
            found[top] = self._listing[top]
            if found[top].kind == "directory":
                found |= _by_path(self._files.list(top, whole=True))
        return found

    def check_names(self, replaces: bool | None) -> None:
        """Raise CommandError if uploading this directory tree would overwrite entries in the replicated file system.

        Overwriting is allowed if `replaces` is true, or if the entries were left by an earlier, interrupted attempt to
        upload the same tree.
        """
        self._replaces = bool(replaces)
        if self._conflicts and not replaces and not (self._leftovers and self._matches_source()):
            replace_hint = "" if replaces is None else " (use --replace to overwrite)"
            raise CommandError(
                f"nothing was changed because these paths already exist: {listed(self._conflicts)}{replace_hint}"
            )
        _check_pinned(self._wanted, self._present, self._pinned)
        if not replaces and _has_other_entries(self._listing, self._wanted):
            self._wanted.pop("/", None)

    def _replaced(self) -> set[str]:
        """Return the existing paths that the upload overwrites or removes."""
        return self._present.keys() - {*self._containers, *(self._pinned - self._wanted.keys())}

    def _matches_source(self) -> bool:
        taken = self._replaced()
        # In the source's order, because a compressed archive is slow to read in any other.
        pairs = ((self._present[path], item) for path, item in self._wanted.items() if path in taken)
        return taken <= self._wanted.keys() and all(self._is_same(*pair) for pair in pairs)

    def _is_same(self, entry: FileEntry, item: Item) -> bool:
        if (item.kind, item.size) != (KINDS[entry.kind], entry.size):
            return False
        content = self._files.get(entry.path).data if item.kind == FILE else (entry.to or "").encode()
        return item.kind == DIRECTORY or item.read() == content

    def run(self, status: Mapping[str, object], prepare: Callable[[], None]) -> bool:
        """Upload the directory tree, atomically if possible. Return whether the upload was atomic.

        `status` is the status reply of totemd-files, which is used to check the size limits.
        """
        replaced = Usage.of(self._present[path] for path in self._replaced())
        new = (item for path, item in self._wanted.items() if path not in self._containers or path not in self._present)
        growth = Usage.of(new) - replaced - Usage.of(self._trees(self._leftovers).values())
        growth.check(status)
        prepare()
        staging_paths = {
            one: below(one, staging.new_name(self._prefix)) for one in sorted(set(map(parent, self._top_level)))
        }
        staged = self._staged(staging_paths)
        if self._pinned:
            obstacle = "an atomic upload replaces whole directories, with the leased files and elections in them"
        elif not (growth + replaced + Usage(len(staging_paths))).fits(status):
            obstacle = (
                "an atomic upload needs a temporary copy of the files, which would exceed the size limits (see "
                "totemctl files limits)"
            )
        elif any(len(one.encode()) > PATH_BYTES_MAX or one.count("/") > DEPTH_MAX for one in staged):
            obstacle = "an atomic upload uses a temporary directory, in which some paths would be too long"
        elif PRIVATE_PATH in self._top_level or (len(staged) > RECURSIVE_ENTRIES_MAX and not self._uploader.is_root):
            obstacle = (
                "an atomic upload renames a temporary directory into place, which is not allowed for /private and "
                "requires root for very large directories"
            )
        else:
            return self._stage(staging_paths, staged)
        self._warn_not_atomic(obstacle)
        # An empty staging directory shows a repeated command that the entries are its own.
        has_room = (growth + Usage(1)).fits(status) and not self._replaces and self._containers[0] == "/"
        self._write_in_place([below("/", staging.new_name(self._prefix))] if has_room else [])
        return False

    def _staged(self, staging_paths: Mapping[str, str]) -> dict[str, Item]:
        """Return the files, links and directories to upload, keyed by their temporary paths.

        An upload is assembled in temporary directories and then renamed into place. `staging_paths` maps each
        destination directory to its temporary one.
        """
        staged = {}
        for path, item in self._wanted.items():
            if path not in self._containers:
                container = next(one for one in reversed(self._containers) if path.startswith(below(one, "")))
                staged[below(staging_paths[container], path.removeprefix(below(container, "")))] = item
        return staged

    def _stage(self, staging_paths: Mapping[str, str], staged: Mapping[str, Item]) -> bool:
        renames = []
        for top in self._top_level:
            steps: list[Step] = [_remove(top)] if top in self._present else []
            steps.append(
                {"do": "rename", "path": below(staging_paths[parent(top)], _name(top)), "to": top, "replaces": False}
            )
            renames.append(Group(steps))
        changes = list(batches([*renames, self._last_steps(staging_paths.values())]))
        if len(changes) > 1:
            self._warn_not_atomic(
                f"the upload has {len(self._top_level)} top-level entries, too many for one transaction"
            )
        is_partly_there = bool(self._conflicts) and not self._replaces
        try:
            self._begin(staging_paths.values())
            self._uploader.write(staged, {})
            is_partly_there = is_partly_there or len(changes) > 1
            for change in changes:
                self._uploader.commit(change)
        except BaseException:
            if not is_partly_there:
                _clear(self._files, staging_paths.values())
            raise
        return len(changes) == 1

    def _write_in_place(self, markers: Sequence[str]) -> None:
        self._begin(markers)
        directories = {path for path, item in self._wanted.items() if item.kind == DIRECTORY}
        surplus = sorted(self._replaced() - self._wanted.keys())
        remove = [path for path in surplus if parent(path) in directories or parent(path) in self._pinned]
        self._uploader.write(self._wanted, self._present, remove=remove)
        self._uploader.commit([self._last_steps(markers)])

    def _warn_not_atomic(self, reason: str) -> None:
        self._uploader.progress.note(
            f"the upload is not atomic, so other clients may see it partly done. Reason: {reason}"
        )

    def _begin(self, staging_paths: Collection[str]) -> None:
        """Create the temporary directories in which uploaded files are collected before they are renamed into place.

        Also remove any such directories left by an earlier, interrupted attempt at the same upload.
        """
        steps = [_remove(one) for one in self._leftovers]
        if any(parent(one) == PRIVATE_PATH for one in staging_paths) and PRIVATE_PATH not in self._listing:
            steps.append({"do": "directory", "path": PRIVATE_PATH, "may_exist": True})
        steps += [{"do": "directory", "path": one, "mode": 0o700} for one in staging_paths]
        self._uploader.commit([Group(steps)])

    def _last_steps(self, staging_paths: Iterable[str]) -> Group:
        """Return the file system operations that finish the upload of a directory tree.

        They remove the temporary directories in which the tree was assembled (`staging_paths`), and set the destination
        directory's mode, owner and mtime.
        """
        steps: list[Step] = [{"do": "remove", "path": one} for one in staging_paths]
        optional: list[tuple[Item, Step]] = []
        for path in reversed(self._containers):
            if path in self._wanted:
                if path not in self._present:
                    steps.append({"do": "directory", "path": path, "may_exist": True})
                metadata = self._uploader.metadata(path, self._wanted[path], is_new=False)
                steps += metadata.steps
                optional += metadata.optional
        return Group(steps, optional)


def _has_other_entries(present: Iterable[str], wanted: Collection[str]) -> bool:
    """Return whether the replicated file system's root directory holds anything besides the paths being uploaded.

    `present` are the existing paths, and `wanted` those being uploaded. /private (the directory for secrets) and the
    temporary directories of unfinished uploads are ignored.
    """
    # If there are such entries, the upload must keep the root's mode and owner. A change could lock out the users of
    # those entries.
    return any(
        parent(path) == "/" and path not in wanted and path not in ("/", PRIVATE_PATH) and not staging.is_staged(path)
        for path in present
    )


def _by_path(entries: Iterable[FileEntry]) -> dict[str, FileEntry]:
    return {entry.path: entry for entry in entries}


def _name(path: str) -> str:
    return path.rpartition("/")[2]


def _remove(path: str) -> Step:
    return {"do": "remove", "path": path, "whole": True}


def _clear(files: Files, staging_paths: Iterable[str]) -> None:
    # Ctrl-C may have left half a request on the connection.
    files.close()
    for path in staging_paths:
        with suppress(TotemdClientError):
            files.remove(path, whole=True)
