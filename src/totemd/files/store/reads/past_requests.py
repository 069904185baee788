"""Answers `files_past`: the current entries and the undo log's records that concern one path."""

import time
from collections.abc import Iterator
from itertools import chain, islice
from typing import Final

from totemd.files.core.entry import split
from totemd.files.core.errors import FileError
from totemd.files.store.arguments import NUMBER, TEXT, TIMEOUT
from totemd.files.store.database import Database
from totemd.files.store.history_requests import HistoryRequests, as_map
from totemd.files.store.reads.requests import ReadRequests, entry_map
from totemd.files.store.requests import STALE, Answer, Request, optional
from totemd.ipc.native.arguments import BOOLEAN, Argument, Arguments

PAGE_ITEMS: Final = 150
"""This many fit in a message even if all are links with the longest target."""


class PastRequests(HistoryRequests, ReadRequests):
    """Answers one client's requests for the past of a path."""

    _unsent: Iterator[tuple[str, object]] | None = None
    """The rest of the answer. Each item comes with the name of its list."""

    async def past(self, given: Arguments, ident: int) -> Answer:
        """Return the first or the next page."""
        version = await self._begin_past(given) if given["begin"] else 0
        if self._unsent is None:
            raise FileError("busy", "the read of the file history was interrupted: try again")
        items = list(islice(self._unsent, PAGE_ITEMS))
        more = len(items) == PAGE_ITEMS
        if not more:
            self._unsent = None
        lists: dict[str, list[object]] = {"gaps": [], "cut": [], "current": [], "entries": []}
        for name, item in items:
            lists[name].append(item)
        return {**lists, "version": version, "more": more}

    async def _begin_past(self, given: Arguments) -> int:
        names = split(given["path"])
        # The snapshot comes first, so that the log covers every change up to it.
        snapshot = tuple(self._shown_entries())
        tree = [entry for entry, _, _ in snapshot]
        await self._wait_for_database(given["timeout_s"])
        past = await self._ask(Database.past, names, tree, given["time_ns"], time.time_ns())
        current = (
            {**entry_map(entry, entry.name, lease, secret), "parent": entry.parent}
            for entry, lease, secret in snapshot
            if entry.ident in past.idents
        )
        self._unsent = chain(
            (("gaps", as_map(gap)) for gap in past.gaps),
            (("cut", directory) for directory in past.cut),
            (("current", fields) for fields in current),
            (("entries", fields) for fields in self._shown_records(past.entries)),
        )
        return past.version


PAST_REQUEST: Final = Request(
    "files_past",
    (Argument("path", TEXT), Argument("time_ns", NUMBER), optional("begin", BOOLEAN, False), TIMEOUT, STALE),
    PastRequests.past,
    waits=True,
    for_root=True,
)
