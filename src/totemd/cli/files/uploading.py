"""Write entries into the shared files, in as many changes as they need."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final

from totemd.cli.files.progress import Progress
from totemd.cli.files.sources import Item
from totemd.client import FileEntry, Files
from totemd.client.errors import Refused
from totemd.files.entry import DIRECTORY, FILE, LINK, PRIVATE
from totemd.files.operations import STEPS_MAX
from totemd.record import record

BATCH_BYTES: Final = 512 * 1024
"""The size of one change, unless a single file is larger."""

STEP_BYTES: Final = 100
"""An upper bound for the size of a step besides its strings and content."""

TIMEOUT_S: Final = 120.0
"""For one change, which may remove the whole tree."""

KINDS: Final = {"file": FILE, "directory": DIRECTORY, "link": LINK}

PRIVATE_PATH: Final = f"/{PRIVATE}"

_NOT_PERMITTED: Final = ("access", "not_supported")

Step = dict[str, object]


@record
class Group:
    """Steps that belong in one change. The `optional` ones set metadata that the store may refuse for an item."""

    steps: Sequence[Step] = ()
    optional: Sequence[tuple[Item, Step]] = ()


class Uploader:
    """Writes for one command. Entries that an ordinary user creates belong to that user."""

    def __init__(self, files: Files, progress: Progress) -> None:
        self.files: Final = files
        self.progress: Final = progress
        self.is_root: Final = _is_root(files)
        self.refused: Final[dict[tuple[str, ...], str]] = {}
        """By an item's names, why its mode, owner or time could not be set."""

    def write(
        self,
        wanted: Mapping[str, Item],
        present: Mapping[str, FileEntry],
        *,
        remove: Iterable[str] = (),
        same_content: Collection[str] = (),
    ) -> None:
        """Make each path in `wanted` equal to its item, where `present` is what exists now, and `remove` whole trees.

        Whatever frees space comes first, so the limits hold all the way if they hold at the end.
        """
        other_kind = {path for path in wanted if path in present and KINDS[present[path].kind] != wanted[path].kind}
        kept = {path: entry for path, entry in present.items() if path not in other_kind}
        directories = sorted(path for path, item in wanted.items() if item.kind == DIRECTORY)
        others = [path for path, item in wanted.items() if item.kind != DIRECTORY]
        # The sort is stable: a compressed archive is slow to read in any order but its own.
        others.sort(key=lambda path: path not in kept or wanted[path].size > kept[path].size)

        def groups() -> Iterator[Group]:
            for path in (*remove, *sorted(other_kind)):
                yield Group([{"do": "remove", "path": path, "whole": True}])
            for path in self.progress.count("written", [*directories, *others]):
                yield self._entry(path, wanted[path], kept.get(path), has_content=path in same_content)
            # Last, because each new entry has changed the time of its directory.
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
        return {"mode": item.mode, "owner": item.owner, "group": item.group} if self.is_root else {"mode": item.mode}

    def metadata(self, path: str, item: Item, *, is_new: bool) -> Group:
        """The steps that give an entry the item's mode, owner, group and time."""
        if item.unsupported:
            self.refused[item.names] = item.unsupported
        set_time: Step = {"do": "rights", "path": path, "mtime_ns": item.mtime_ns}
        if path == PRIVATE_PATH:
            return Group([set_time])
        if path.startswith(f"{PRIVATE_PATH}/"):
            # These are fixed as long as a node runs an earlier release.
            return Group([set_time], [(item, {"do": "rights", "path": path, **self._rights(item)})])
        step = set_time | self._rights(item)
        return Group([step]) if self.is_root or is_new else Group((), [(item, step)])

    def commit(self, batch: Sequence[Group]) -> None:
        """Make one change of a batch. If that is not permitted, try the optional steps one by one."""
        steps = [step for group in batch for step in group.steps]
        optional = [one for group in batch for one in group.optional]
        try:
            self._change([*steps, *(step for _, step in optional)])
            return
        except Refused as error:
            if not optional or error.code not in _NOT_PERMITTED:
                raise
        self._change(steps)
        for item, step in optional:
            try:
                self._change([step])
            except Refused as error:
                if error.code not in _NOT_PERMITTED:
                    raise
                self.refused[item.names] = error.message

    def _change(self, steps: Sequence[Step]) -> None:
        if steps:
            self.files.change(steps, timeout_s=TIMEOUT_S)


def _is_root(files: Files) -> bool:
    """Ask the store, which also gives all rights to the user that it runs as."""
    try:
        files.log()
    except Refused as error:
        if error.code != "access":
            raise
        return False
    return True


def batches(groups: Iterable[Group]) -> Iterator[list[Group]]:
    """Split groups into batches that each fit in one change."""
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
