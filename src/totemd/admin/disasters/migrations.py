"""Format 1 of cluster backups. It has the attribute "secret" as a suffix of the group, and the older API tokens."""

from struct import Struct
from typing import Final

from totemd.admin.files.sources import Item
from totemd.admin.files.uploading import KINDS
from totemd.client import FileEntry
from totemd.files.core.marked_groups import is_marked, marked_group, plain_group
from totemd.record import replace

FORMAT: Final = 1

# Kind, mode, modification time, and the lengths of path, owner, group and content.
ENTRY: Final = Struct("<BHQHHHI")


def encode_entry(entry: FileEntry) -> bytes:
    """Encode an entry with its content."""
    # Release 0.6 reads this; it goes with the next release.
    content = entry.data or (entry.to or "").encode()
    group = marked_group(entry.group, entry.secret)
    parts = entry.path.encode(), entry.owner.encode(), group.encode(), content
    head = ENTRY.pack(KINDS[entry.kind], entry.mode, entry.mtime_ns, *map(len, parts))
    return b"".join((head, *parts))


def upgraded_item(item: Item) -> Item:
    """Return an entry of such a backup in today's form."""
    if not is_marked(item.group):
        return item
    return replace(item, group=plain_group(item.group), secret=True)
