"""Upload of files, links and directories to the shared files, in batches that each fit into one transaction."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final

from totemd.admin.files.sources import Item
from totemd.admin.progress import Progress
from totemd.client import FileEntry, Files
from totemd.client.errors import Refused
from totemd.files.core.entry import DIRECTORY, FILE, LINK, PRIVATE
from totemd.files.core.marked_groups import marked_group
from totemd.files.core.operations import STEPS_MAX
from totemd.files.reserved import QUOTAS
from totemd.record import record

BATCH_BYTES: Final = 512 * 1024
"""The maximum number of bytes that an upload sends in one atomic change, unless a single file is larger."""

STEP_BYTES: Final = 100
"""The most bytes that one operation, such as creating a file, adds to an upload request besides names and content."""

# Long, because one transaction may have to delete a whole directory tree.
TIMEOUT_S: Final = 120.0
"""The timeout for each transaction of an upload to the shared files."""

KINDS: Final = {"file": FILE, "directory": DIRECTORY, "link": LINK}

PRIVATE_PATH: Final = f"/{PRIVATE}"


Step = dict[str, object]


@record
class Group:
    """File operations that must stay in one transaction when a large upload is split into several.

    `steps` holds the required operations. `optional` holds operations that set a file's mode, owner or time. An
    optional operation is skipped if the user lacks permission.
    """

    steps: Sequence[Step] = ()
    optional: Sequence[tuple[Item, Step]] = ()


class Uploader:
    """A writer that uploads files, links and directories into the shared files, in batches.

    Entries that a non-root user creates belong to that user.
    """

    def __init__(self, files: Files, progress: Progress) -> None:
        self.files: Final = files
        self.progress: Final = progress
        self.is_root: Final = _is_root(files)
        self.refused: Final[dict[tuple[str, ...], str]] = {}
        """The error for each uploaded file whose mode, owner or time could not be set, keyed by its path components."""

    def write(
        self,
        wanted: Mapping[str, Item],
        present: Mapping[str, FileEntry],
        *,
        remove: Iterable[str] = (),
        same_content: Collection[str] = (),
    ) -> None:
        """Upload files, links and directories to the shared files.

        - `wanted` maps each destination path to the item to upload.
        - `present` maps destination paths to the entries that already exist.
        - `remove` lists paths to delete recursively.
        - `same_content` lists the paths whose content is already correct.
        """
        # Operations that free space run first. So if the final result fits the size limits, every step on the way fits
        # too.
        other_kind = {path for path in wanted if path in present and KINDS[present[path].kind] != wanted[path].kind}
        kept = {path: entry for path, entry in present.items() if path not in other_kind}
        directories = sorted(path for path, item in wanted.items() if item.kind == DIRECTORY)
        others = [path for path, item in wanted.items() if item.kind != DIRECTORY]
        # The sort must be stable, because a compressed archive is slow to read out of order.
        others.sort(key=lambda path: path not in kept or wanted[path].size > kept[path].size)
        # A directory may have been saved with more than its quota.
        others.sort(key=lambda path: path == QUOTAS)

        def groups() -> Iterator[Group]:
            for path in (*remove, *sorted(other_kind)):
                yield Group([{"do": "remove", "path": path, "whole": True}])
            for path in self.progress.count("written", [*directories, *others]):
                yield self._entry(path, wanted[path], kept.get(path), has_content=path in same_content)
            # Set directory metadata last, because each new entry changes its directory's modification time.
            for path in reversed(directories):
                yield self.metadata(path, wanted[path], is_new=path not in kept)

        for batch in batches(groups()):
            self.commit(batch)

    def _entry(self, path: str, item: Item, present: FileEntry | None, *, has_content: bool) -> Group:
        rights = self._rights(item)
        steps: list[Step] = []
        if item.kind == DIRECTORY:
            if present is not None:
                # A stricter mode has to be in force before the entries arrive.
                return self.metadata(path, item, is_new=False) if self.is_root else Group()
            # The final mode may not let an ordinary user fill it.
            return Group([{"do": "directory", "path": path, "may_exist": True, **rights, "mode": item.mode | 0o700}])
        if item.kind == FILE and not has_content:
            steps = [{"do": "put", "path": path, "data": item.read(), **rights}]
        elif not has_content:
            steps = [] if present is None else [{"do": "remove", "path": path}]
            steps.append({"do": "link", "path": path, "to": item.read().decode()})
        metadata = self.metadata(path, item, is_new=present is None)
        return Group([*steps, *metadata.steps], metadata.optional)

    def _rights(self, item: Item) -> Step:
        if self.is_root:
            return {"mode": item.mode, "owner": item.owner, "group": marked_group(item.group, item.secret)}
        if item.secret:
            return {"mode": item.mode, "secret": True}
        return {"mode": item.mode}

    def metadata(self, path: str, item: Item, *, is_new: bool) -> Group:
        """Return the file operations that copy the mode and mtime of the source `item` to `path`.

        For root, they also copy the owner and group. `is_new` means that this upload creates `path`. On an existing
        path, an operation may be skipped if the user lacks permission.
        """
        if item.unsupported:
            self.refused[item.names] = item.unsupported
        set_time: Step = {"do": "rights", "path": path, "mtime_ns": item.mtime_ns}
        if path == PRIVATE_PATH:
            return Group([set_time])
        step = set_time | self._rights(item)
        return Group([step]) if self.is_root or is_new else Group((), [(item, step)])

    def commit(self, batch: Sequence[Group]) -> None:
        """Apply a batch of upload operations to the shared files, in one transaction if possible.

        If this user may not set some file's mode, owner or time, the contents are written first. Each file's metadata
        is then set separately, and failures are recorded in `refused`.
        """
        steps = [step for group in batch for step in group.steps]
        optional = [one for group in batch for one in group.optional]
        try:
            self._change([*steps, *(step for _, step in optional)])
            return
        except Refused as error:
            if not optional or error.code != "access":
                raise
        # Permission was denied. Apply the required steps alone, then try each optional one separately.
        self._change(steps)
        for item, step in optional:
            try:
                self._change([step])
            except Refused as error:
                if error.code != "access":
                    raise
                self.refused[item.names] = error.message

    def _change(self, steps: Sequence[Step]) -> None:
        if steps:
            self.files.change(steps, timeout_s=TIMEOUT_S)


def _is_root(files: Files) -> bool:
    """Return whether this user has full access to the shared files.

    Full access is given to root and to the user who runs totemd-files.
    """
    try:
        files.log()
    except Refused as error:
        if error.code != "access":
            raise
        return False
    return True


def batches(groups: Iterable[Group]) -> Iterator[list[Group]]:
    """Split an upload's operations into batches that each fit in one transaction of the replicated file system.

    A batch is limited in bytes and in number of operations. Each of `groups` holds operations that must stay together.
    """
    batch: list[Group] = []
    count = size = 0
    for group in groups:
        steps = [*group.steps, *(step for _, step in group.optional)]
        cost = sum(STEP_BYTES + sum(map(_size, step.values())) for step in steps)
        if batch and (size + cost > BATCH_BYTES or count + len(steps) > STEPS_MAX):
            yield batch
            batch, count, size = [], 0, 0
        batch.append(group)
        count += len(steps)
        size += cost
    if batch:
        yield batch


def _size(value: object) -> int:
    return len(value.encode()) if isinstance(value, str) else len(value) if isinstance(value, bytes) else 0
