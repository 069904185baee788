"""Requests for older versions of files (protocol/, chapter "Files")."""

from typing import Final

from totemd.errors import printable
from totemd.files.entry import split
from totemd.files.errors import FileError
from totemd.filestore.arguments import (
    NUMBER,
    TEXT,
)
from totemd.filestore.database import Database, OldVersion
from totemd.filestore.requests import AFTER, KINDS, PART_BYTES, Answer, Handler, Request
from totemd.ipc.arguments import Argument, Arguments

OLD_MAX: Final = 1000
"""Older versions in one answer."""

OLD_PATHS: Final = 100
"""Paths in one answer of which it is told how they were."""


class HistoryRequests(Handler):
    """Answers one client's requests for older versions."""

    async def old(self, given: Arguments, ident: int) -> Answer:
        """Older versions of a file, or of what lay in a directory: the latest first."""
        path = "/" + "/".join(split(given["path"]))
        return {"versions": _old_maps(await self._store.disk.ask(Database.old_versions, path, OLD_MAX))}

    async def old_at(self, given: Arguments, ident: int) -> Answer:
        """What was at a path and in it at a time of day, and is not there any more as it was. If there is `more`, the
        next part is behind `after`."""
        path = "/" + "/".join(split(given["path"]))
        found, after = await self._store.disk.ask(Database.old_at, path, given["time_ns"], given["after"], OLD_PATHS)
        return {"versions": _old_maps(found), "after": after, "more": after != ""}

    async def old_get(self, given: Arguments, ident: int) -> Answer:
        """The content of an older version."""
        path, version = given["path"], given["version"]
        data = await self._store.disk.ask(Database.old_content, path, version)
        if data is None:
            raise FileError("not_found", f"version {version} of {printable(path)} is not kept on this node")
        return {"data": data}


def _old_maps(found: list[OldVersion]) -> list[Answer]:
    maps: list[Answer] = []
    size = 0
    for one in found:
        size += 4 * len(one.path) + 200
        if size > PART_BYTES:
            # Of names that are so long nobody needs as many.
            break
        names = type(one).__slots__  # type: ignore[attr-defined]
        maps.append({name: getattr(one, name) for name in names} | {"kind": KINDS[one.kind]})
    return maps


_BELOW: Final = Argument("path", TEXT)

HISTORY_REQUESTS: Final = (
    Request("files_old", (_BELOW,), HistoryRequests.old, waits=True, for_root=True),
    Request(
        "files_old_at", (_BELOW, Argument("time_ns", NUMBER), AFTER), HistoryRequests.old_at, waits=True, for_root=True
    ),
    Request("files_old_get", (_BELOW, Argument("version", NUMBER)), HistoryRequests.old_get, waits=True, for_root=True),
)
