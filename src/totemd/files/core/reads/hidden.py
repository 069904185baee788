"""The entries of an overlay that includes large removals."""

from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property

from totemd.files.core.entry import Entry
from totemd.files.core.writes.removal import Removal


class HiddenEntries(Mapping[int, Entry | None]):
    """`changed`, over the entries of `removals`. The first use collects them, so the disk's thread pays for it."""

    def __init__(self, changed: Mapping[int, Entry | None], removals: Sequence[Removal]) -> None:
        self._changed = changed
        self._removals = removals

    @cached_property
    def _all(self) -> Mapping[int, Entry | None]:
        return {**{entry.ident: entry for removal in self._removals for entry in removal.entries()}, **self._changed}

    def __getitem__(self, ident: int) -> Entry | None:
        return self._all[ident]

    def __iter__(self) -> Iterator[int]:
        return iter(self._all)

    def __len__(self) -> int:
        return len(self._all)
