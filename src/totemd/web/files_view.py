"""The web UI's pages for the shared files and locks. A session without an API token sees only world-readable files."""

from collections.abc import Awaitable, Callable
from functools import partial
from stat import S_IROTH, S_IXOTH
from typing import Final
from urllib.parse import urlencode

from totemd.admin.files.versions import as_text
from totemd.client import AsyncFiles, _plans, open_files_async
from totemd.client.errors import CannotConnect, NotCurrent, Refused, TotemdClientError
from totemd.client.files import FileEntry, entries, lock_list
from totemd.files.core.rights import SEARCH, WRITE, may
from totemd.files.core.tree import Rights
from totemd.files.reserved import is_closed, is_closed_to_tokens
from totemd.files.store.admission import TOKEN_CALLERS
from totemd.host.container_advice import suited
from totemd.web.callers import ANONYMOUS, CLIENT_NAME, Caller, store_as
from totemd.web.view import Query, ViewResult, message_page

FILE_BYTES_SHOWN: Final = 65536

ENTRIES_SHOWN: Final = 1000
"""The number of earlier versions of files that a page lists."""


async def files(query: Query, caller: Caller = ANONYMOUS) -> ViewResult:
    """Build the page that shows a directory or file in the replicated file system, or the error from reading it."""
    path = f"/{query.get('path', '').strip('/')}"
    return await _with_store(caller, "/files", query, partial(_path_view, caller, path, query.get("after", "")))


async def locks(query: Query, caller: Caller = ANONYMOUS) -> ViewResult:
    """Build the page that lists the locks that are held."""
    if not caller.token:
        return message_page("To see the locks, log in with an API token or with totemctl web login --role ROLE.")

    async def view(store: AsyncFiles, stale: bool) -> ViewResult:
        names = {copy["nodeid"]: copy["name"] for copy in (await store.status())["copies"]}
        page = await store.call(lock_list(query.get("after", ""), stale=stale))
        return "locks.html", {"page": page, "names": names}

    return await _with_store(caller, "/locks", query, view)


async def _with_store(
    caller: Caller, address: str, query: Query, view: Callable[[AsyncFiles, bool], Awaitable[ViewResult]]
) -> ViewResult:
    """Build the page at `address` with `view`. Data that may be outdated is shown only if the query asks for it."""
    stale = query.get("stale") == "1"
    # An error from totemd-files is not reported as a daemon failure, since the daemon itself may be fine.
    try:
        async with store_as(caller) if caller.token else open_files_async(None, name=CLIENT_NAME) as store:
            outdated = await store._run_plan(_plans.check_current(stale=stale))
            page, context = await view(store, stale)
            return page, {**context, "outdated": outdated}
    except NotCurrent as refusal:
        return "outdated.html", {"reason": refusal.message, "link": f"{address}?{urlencode({**query, 'stale': 1})}"}
    except CannotConnect as error:
        return message_page(
            suited(f"{error}. To enable the shared files on this node: systemctl enable --now totemd-files")
        )
    except Refused as refusal:
        return message_page(refusal.message, "/files")
    except TotemdClientError as error:
        return message_page(str(error), "/files")


async def _path_view(caller: Caller, path: str, after: str, store: AsyncFiles, stale: bool) -> ViewResult:
    status = await store.status()
    if not caller.token and not await _is_world_readable(store, path, stale):
        return message_page(f"{path} is not world-readable.", "/files")
    entry = await store.stat(path, stale=stale)
    data = b""
    if entry.kind == "file" and entry.size <= FILE_BYTES_SHOWN:
        entry = await store.get(path, stale=stale)
        data = entry.data or b""
    page = await store.call(entries(path, after=after, stale=stale)) if entry.kind == "directory" else None
    changes = caller.has_role("operator") and status["writable"]
    may_write = changes and not is_closed_to_tokens(path) and _may_change(caller, entry)
    may_delete = (
        changes
        and path != "/"
        and not is_closed_to_tokens(path, or_below=True)
        and (may_write or not (page and page.entries))
        and _may_change(caller, await store.stat(path.rpartition("/")[0] or "/", stale=stale))
    )
    return "files.html", {
        "file_user": TOKEN_CALLERS[caller.role].user,
        "may_write": may_write,
        "may_delete": may_delete,
        "is_closed": is_closed_to_tokens,
        "status": status,
        "path": path,
        "entry": entry,
        "page": page,
        "old": (await store.old_versions(path, stale=stale))[:ENTRIES_SHOWN] if caller.has_role("admin") else (),
        "text": as_text(data),
        "limit": FILE_BYTES_SHOWN,
    }


def _may_change(caller: Caller, entry: FileEntry) -> bool:
    wanted = WRITE | SEARCH if entry.kind == "directory" else WRITE
    return may(TOKEN_CALLERS[caller.role], Rights(entry.mode, entry.owner, entry.group), wanted)


async def _is_world_readable(store: AsyncFiles, path: str, stale: bool) -> bool:
    """Return whether all users may read the shared file `path` and traverse the directories above it."""
    # The web UI checks this itself, because totemd-files would allow everything if the web UI ran as root.
    names = [name for name in path.split("/") if name]
    for count in range(1, len(names) + 1):
        entry = await store.stat(f"/{'/'.join(names[:count])}", stale=stale)
        if entry.kind == "file" and is_closed(entry.path):
            return False
        if not entry.mode & (S_IROTH if count == len(names) else S_IXOTH):
            return False
    return True
