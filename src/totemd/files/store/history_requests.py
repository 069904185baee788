"""Handles client requests for older versions of files, as specified in protocol/, chapter "Files"."""

import time
from collections.abc import Callable, Iterator
from typing import Final

import trio

from totemd.errors import printable
from totemd.files.core.entry import DIRECTORY, split
from totemd.files.core.errors import FileError
from totemd.files.core.migrations import has_label
from totemd.files.core.secrecy import is_secret
from totemd.files.store.arguments import (
    NUMBER,
    TEXT,
    TIMEOUT,
)
from totemd.files.store.database import Database, OldVersion
from totemd.files.store.history import PastEntry
from totemd.files.store.requests import (
    AFTER,
    KINDS,
    PART_BYTES,
    SECRET_REFUSAL,
    STALE,
    Answer,
    Handler,
    Request,
    optional,
)
from totemd.files.store.secrets.past import SecretPaths
from totemd.ipc.native.arguments import Argument, Arguments, Kind

OLD_MAX: Final = 1000
"""Maximum number of older file versions that one reply to a client lists."""

OLD_PATHS: Final = 100
"""Maximum number of paths in one page of the reply when a client asks for the files as they were at a past time."""

# This many fit in a message even with the longest names.
RECORDS_MAX: Final = 1000
"""Maximum number of file history records in one reply to a client."""


class HistoryRequests(Handler):
    """Answers one client's requests for older versions of files."""

    async def old(self, given: Arguments, ident: int) -> Answer:
        """List the older versions of the files at or below the requested path, newest first, with their authors."""
        path = "/" + "/".join(split(given["path"]))
        found = await self._store.disk.ask(Database.old_versions, path, OLD_MAX)
        found = [one for one in found if self._store.disk.was_committed(one.version)]
        now = self._store.view.tree.find(path)
        current = now.version if now else 0
        authors = await self._store.disk.ask(Database.authors, [current, *(one.version for one in found)])
        versions = [
            {**fields, "author": "" if one.kind == DIRECTORY else authors.get(one.version, "")}
            for one, fields in zip(found, _versions_for_reply(found, self._store.disk.secret_paths), strict=False)
        ]
        return {"versions": versions, "version": current, "author": authors.get(current, "")}

    async def old_at(self, given: Arguments, ident: int) -> Answer:
        """Handle a request to list the files under `given["path"]` as they were at the time `given["time_ns"]`.

        Files that have not changed since then are omitted. The reply is paginated: `more` says whether another page
        follows, and `after` is the cursor for requesting that page.
        """
        path = "/" + "/".join(split(given["path"]))
        found, after = await self._store.disk.ask(Database.old_at, path, given["time_ns"], given["after"], OLD_PATHS)
        found = [one for one in found if self._store.disk.was_committed(one.version)]
        versions = _versions_for_reply(found, self._store.disk.secret_paths)
        if len(versions) < len(found):
            after = found[len(versions) - 1].path
        return {"versions": versions, "after": after, "more": after != ""}

    async def old_get(self, given: Arguments, ident: int) -> Answer:
        """Return the content that a file had at the requested older version."""
        path, version = given["path"], given["version"]
        query = Database.old_content if self._may_read_secrets else _public_old_content
        data = await self._ask(query, path, version)
        if data is None or not self._store.disk.was_committed(version):
            raise FileError("not_found", f"version {version} of {printable(path)} is not kept on this node")
        if self._may_read_secrets:
            await self._note_secrets([data])
        return {"data": data}

    async def history(self, given: Arguments, ident: int) -> Answer:
        """Return one page of the changes since the requested time. Each record shows a file just before a change.

        The reply's `after` is the cursor for requesting the next page, or 0 on the last page.
        """
        if not given["after"]:
            await self._wait_for_database(given["timeout_s"])
        page = await self._ask(Database.history, given["time_ns"], given["after"], RECORDS_MAX, time.time_ns())
        return {
            "entries": list(self._shown_records(page.entries)),
            "version": page.version,
            "gaps": [as_map(gap) for gap in page.gaps],
            "after": page.after,
        }

    def _shown_records(self, entries: list[PastEntry]) -> Iterator[Answer]:
        for entry in entries:
            if self._store.disk.was_committed(entry.version):
                shown = {"kind": KINDS[entry.kind], "secret": bool(entry.secret)}
                if entry.same_as and not self._may_compare(entry.ident):
                    shown["same_as"] = 0
                yield as_map(entry) | shown

    def _may_compare(self, ident: int) -> bool:
        """Return whether the client may learn that a file has an older content again, which would confirm a guess."""
        if self._may_read_secrets:
            return True
        tree = self._store.view.tree
        entry = tree.get(ident)
        return entry is not None and not is_secret(tree, entry)

    async def _note_secrets(self, contents: list[bytes | None]) -> None:
        for secret in await self._ask(Database.secrets_among, contents):
            self._hand_out_secret(secret)

    async def history_get(self, given: Arguments, ident: int) -> Answer:
        """Return the contents of the old file versions that the client requests, in the requested order.

        The list is cut short if it does not fit in one reply.
        """
        query = Database.history_contents if self._may_read_secrets else _public_history_contents
        found = await self._ask(query, given["records"], PART_BYTES)
        if self._may_read_secrets:
            await self._note_secrets(found)
        shown = (self._store.disk.was_committed(version) for _, version in given["records"])
        return {"contents": [data if is_shown else None for data, is_shown in zip(found, shown, strict=False)]}

    async def _wait_for_database(self, timeout_s: float) -> None:
        """Wait until all file changes applied on this node so far are in the database, so that history queries see
        them.
        """
        version = self._store.state.version
        deadline = trio.current_time() + timeout_s
        while (await self._ask(Database.entries, ()))[0] < version:
            if trio.current_time() > deadline:
                raise FileError(
                    "busy",
                    "cannot read the file history: timed out waiting for this node to write the latest changes "
                    "to disk; try another node",
                )
            await trio.sleep(0.01)

    async def _ask[T](self, question: Callable[..., T], *arguments: object) -> T:
        try:
            return await self._store.disk.ask(question, *arguments)
        except OSError as error:
            raise FileError("fault", f"cannot read this node's history: {error}; try another node") from None


def _public_old_content(database: Database, path: str, version: int) -> bytes | None:
    data = database.old_content(path, version)
    if data and (has_label(data) or database.withheld_among([version])):
        raise FileError("access", SECRET_REFUSAL)
    return data


def _public_history_contents(database: Database, records: list[tuple[int, int]], bytes_max: int) -> list[bytes | None]:
    records = records[:RECORDS_MAX]
    withheld = database.withheld_among([version for _, version in records])
    # No record has the number 0. A withheld content must not even decide where the list ends.
    public = [(0 if version in withheld else number, version) for number, version in records]
    return [None if data and has_label(data) else data for data in database.history_contents(public, bytes_max)]


def as_map(one: object) -> dict[str, object]:
    """Return the fields of a record."""
    return {name: getattr(one, name) for name in type(one).__slots__}  # type: ignore[attr-defined]


def _versions_for_reply(found: list[OldVersion], secret_paths: SecretPaths) -> list[Answer]:
    """Convert old file versions to dicts, and return as many as fit in one reply to a client."""
    maps: list[Answer] = []
    size = 0
    for one in found:
        size += 4 * len(one.path) + 300
        if size > PART_BYTES:
            break
        secret = secret_paths.was_secret(one.path, one.version, one.kind, one.mode, one.owner, one.group, one.secret)
        maps.append(as_map(one) | {"kind": KINDS[one.kind], "secret": secret})
    return maps


def _records(value: object) -> list[tuple[int, int]]:
    if type(value) is not list or any(type(pair) is not list or len(pair) != 2 for pair in value):
        raise ValueError
    return [(NUMBER.convert(number), NUMBER.convert(version)) for number, version in value]


_BELOW: Final = Argument("path", TEXT)

HISTORY_REQUESTS: Final = (
    Request("files_old", (_BELOW, STALE), HistoryRequests.old, waits=True, for_root=True),
    Request(
        "files_old_at",
        (_BELOW, Argument("time_ns", NUMBER), AFTER, STALE),
        HistoryRequests.old_at,
        waits=True,
        for_root=True,
    ),
    Request(
        "files_old_get",
        (_BELOW, Argument("version", NUMBER), STALE),
        HistoryRequests.old_get,
        waits=True,
        for_root=True,
    ),
    Request(
        "files_history",
        (Argument("time_ns", NUMBER), optional("after", NUMBER, 0), TIMEOUT, STALE),
        HistoryRequests.history,
        waits=True,
        for_root=True,
    ),
    Request(
        "files_history_get",
        (
            Argument("records", Kind("a list of [record number, file version] pairs from the file history", _records)),
            STALE,
        ),
        HistoryRequests.history_get,
        waits=True,
        for_root=True,
    ),
)
