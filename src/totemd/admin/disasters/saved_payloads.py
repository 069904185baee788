"""Carries the pins and payloads of services through a backup, in owner records that name no owner (OWN-42).

A host of the restored cluster may still have its containers.
"""

from collections.abc import Iterable, Iterator

from totemd.admin.files.sources import Item
from totemd.admin.files.tree_upload import path_of
from totemd.client import FileEntry, Files
from totemd.documents import InvalidDocument, decode, encode
from totemd.files.core.entry import FILE
from totemd.ha.core.model.paths import DEFINITIONS, OWNERS, ROOT
from totemd.ownership.rules import OwnerRecord
from totemd.record import replace


def _lasting_part(data: bytes) -> bytes:
    try:
        kept = decode(OwnerRecord, data).for_backup()
    except InvalidDocument:
        return b""
    return encode(kept) if kept else b""


def saved_records(entries: Iterable[FileEntry]) -> Iterator[FileEntry]:
    """Yield what a backup keeps of `entries`, which are the directory of the owner records and its contents."""
    directories = []
    for entry in entries:
        if entry.path == OWNERS:
            directories.append(entry)
        elif data := _lasting_part(entry.data or b""):
            yield from directories
            directories.clear()
            yield replace(entry, size=len(data), data=data)


def restore_records(items: Iterable[Item], files: Files) -> None:
    """Write the records among a backup's `items`. This must precede the definitions."""
    present = {entry.path for entry in files.list("/", whole=True)}
    saved = {path_of("/", item.names): item for item in items if item.kind == FILE}
    for path, item in saved.items():
        directory, _, name = path.rpartition("/")
        definition = f"{DEFINITIONS}/{name}"
        if directory != OWNERS or definition not in saved:
            continue
        # An interrupted restore has got further than this.
        if path in present or definition in present:
            continue
        if data := _lasting_part(item.read()):
            files.make_directory(ROOT, may_exist=True, mode=0o755)
            files.make_directory(OWNERS, may_exist=True, mode=0o755)
            files.put(path, data, if_version=0, mode=0o644)
