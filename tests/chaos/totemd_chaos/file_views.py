"""What reads and watch events showed, checked against the writes that were committed in the end."""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

type Committed = Mapping[str, Mapping[int, str]]
"""The content of each committed write, by path and version."""


@dataclass(frozen=True)
class Read:
    """A file as a read showed it. No file: empty `data`, version 0. `data` is None if only metadata was read."""

    data: str | None
    version: int


ABSENT = Read("", 0)


@dataclass(frozen=True)
class View:
    """One reply or watch event."""

    how: str
    node: int
    time: float
    files: Mapping[str, Read]
    version: int = 0
    """The version at which the reply claims to show `files`; 0 if it names none."""
    since: int | None = None
    """For a watch event, the version of the event before it."""


def wrong_views(views: Iterable[View], committed: Committed) -> Iterator[str]:
    """Describe the first violation of each property, for each node and kind of read."""
    versions = {path: sorted(writes) for path, writes in committed.items()}
    told = set()
    for view in views:
        for name, text in _problems(view, committed, versions):
            if (name, view.how, view.node) not in told:
                told.add((name, view.how, view.node))
                yield f"{name}: {view.how} on node {view.node} at {view.time:.6f}: {text}"


def _problems(view: View, committed: Committed, versions: Mapping[str, list[int]]) -> Iterator[tuple[str, str]]:
    for path, read in view.files.items():
        data = committed.get(path, {}).get(read.version)
        if read != ABSENT and (data is None or read.data not in (None, data)):
            yield "committed reads", f"{path} is {read}, which no committed write produced"
            return
    at = view.version or max(read.version for read in view.files.values())
    for path, read in view.files.items():
        if read.version != (last := _last(versions[path], at)):
            yield "one version", f"{path} has version {read.version}, but at version {at} it had {last}"
    if view.since is not None:
        before = max(_last(found, at - 1) for found in versions.values())
        if not before <= view.since < at:
            yield "every event once", f"version {at} follows {view.since}, but the write before it has {before}"


def _last(versions: list[int], at: int) -> int:
    place = bisect_right(versions, at)
    return versions[place - 1] if place else 0
