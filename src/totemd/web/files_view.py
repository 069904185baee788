"""The web UI's page for browsing the replicated file system. It shows only world-readable directories and files."""

from stat import S_IROTH, S_IXOTH
from typing import Final

from totemd.client import AsyncFiles, open_files_async
from totemd.client.errors import CannotConnect, Refused, TotemdClientError
from totemd.web.view import Query, ViewResult, message_page

FILE_BYTES_SHOWN: Final = 65536

ENTRIES_SHOWN: Final = 1000


async def files(query: Query) -> ViewResult:
    """Build the page that shows a directory or file in the replicated file system, or the error from reading it."""
    # An error from totemd-files is not reported as a daemon failure, since the daemon itself may be fine.
    path = query.get("path") or "/"
    try:
        async with open_files_async(None, name="totemctl web") as store:
            return await _path_view(store, path)
    except CannotConnect as error:
        return message_page(f"{error}. To enable the shared files on this node: systemctl enable --now totemd-files")
    except Refused as refusal:
        return message_page(f"{path}: {refusal.message}", "/files")
    except TotemdClientError as error:
        return message_page(str(error), "/files")


async def _path_view(store: AsyncFiles, path: str) -> ViewResult:
    status = await store.status()
    if not await _is_world_readable(store, path):
        return message_page(f"{path} is not world-readable.", "/files")
    entry = await store.stat(path) if path != "/" else None
    is_directory = entry is None or entry.kind == "directory"
    listed = await store.list(path) if is_directory else ()
    data = b""
    if entry is not None and entry.kind == "file" and entry.size <= FILE_BYTES_SHOWN:
        data = (await store.get(path)).data or b""
    return "files.html", {
        "status": status,
        "path": path,
        "above": path.rpartition("/")[0] or "/",
        "entry": entry,
        "entries": listed[:ENTRIES_SHOWN],
        "more": len(listed) - ENTRIES_SHOWN,
        "text": _as_text(data),
        "limit": FILE_BYTES_SHOWN,
    }


async def _is_world_readable(store: AsyncFiles, path: str) -> bool:
    """Return whether all users may read the shared file `path` and traverse the directories above it."""
    # The web UI checks this itself, because totemd-files would allow everything if the web UI ran as root.
    names = [name for name in path.split("/") if name]
    for count in range(1, len(names) + 1):
        entry = await store.stat(f"/{'/'.join(names[:count])}")
        if not entry.mode & (S_IROTH if count == len(names) else S_IXOTH):
            return False
    return True


def _as_text(data: bytes) -> str | None:
    """Decode `data` as text, or return None if it is binary."""
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return None
    return None if "\0" in text else text
