"""The kernel's inodes. Each stands for one entry, identified by its permanent id (`ident`) regardless of renames.

The kernel has one size and one page cache per inode, which sendfile(2) and mappings use. When the size shrinks, it
zeroes pages that are still in a socket's queue. So when another node changes a file's size, or rewrites a file that is
being read here, the inode is *retired*: processes that have it open keep it, and later lookups get a new inode for the
same entry. All inodes of an entry show the same `st_ino`.
"""

import errno
import time
from typing import Final

from totemd.files.core.entry import ROOT
from totemd.files.mount.entries import Stat
from totemd.files.mount.snapshots import Snapshot

TOP: Final = 1
"""The inode number of the mount's root directory."""


class Inode:
    """A file, directory or link for which the kernel holds a FUSE inode number."""

    def __init__(self, number: int, entry: Stat) -> None:
        self.number = number
        self.ident = entry.ident
        self.entry = entry
        """The last known metadata, which an open file keeps after its removal."""
        self.size = entry.size
        """The file size that is reported to the kernel, unless the file has uncommitted writes."""
        self.is_resized = False
        """Whether `size` was updated after a change on another node. The kernel may then have the old or the new
        size."""
        self.frozen_until = 0.0
        """The time until which the size reported to the kernel stays fixed, even if another node changes the file."""
        self.newest = entry.version
        """The highest version of this entry that the mount has seen."""
        self.has_changed = False
        """Whether the kernel may have cached attributes of more than one version."""
        self.lookups = 0
        """The kernel's reference count."""
        self.looked_at = 0.0
        self.pinned: Snapshot | None = None
        """The file version whose size and mtime the inode reports, for as long as descriptors (`pins` of them) are
        reading it."""
        self.pins = 0

    def update(self, entry: Stat) -> None:
        """Record the entry's current metadata from the store."""
        if entry.version != self.entry.version:
            self.has_changed = True
            self.newest = max(self.newest, entry.version)
        self.entry = entry


class Inodes:
    """The inodes that the kernel references. The caller serializes all methods but `get`."""

    def __init__(self) -> None:
        top = Inode(TOP, Stat(ROOT, "/", "directory", 0, 0, 0o755, "root", "root", 0, 0))
        self._by_number = {TOP: top}
        self._by_ident = {ROOT: top}
        self._last = TOP

    def __len__(self) -> int:
        return len(self._by_number)

    def get(self, number: int) -> Inode:
        """Return the inode with this number. Raise OSError if the kernel has forgotten it."""
        found = self._by_number.get(number)
        if found is None:
            raise OSError(errno.ESTALE, f"unknown inode {number}")
        return found

    def current(self, ident: int) -> Inode | None:
        """Return the inode that lookups of this entry get."""
        return self._by_ident.get(ident)

    def found(self, entry: Stat) -> Inode:
        """Return the entry's inode, and count the lookup that is about to be reported to the kernel."""
        inode = self._by_ident.get(entry.ident)
        # An ident is reused only if the file system was created again.
        if inode is None or inode.entry.kind != entry.kind:
            self._last += 1
            inode = self._by_number[self._last] = self._by_ident[entry.ident] = Inode(self._last, entry)
        inode.update(entry)
        inode.lookups += 1
        inode.looked_at = time.monotonic()
        return inode

    def retire(self, inode: Inode) -> None:
        """Hide the inode from new lookups. Processes that have it open keep it."""
        if self._by_ident.get(inode.ident) is inode:
            del self._by_ident[inode.ident]

    def resize(self, inode: Inode, size: int) -> None:
        """Update an inode's size after another node has changed it. Later lookups of the file then get a new inode."""
        if size != inode.size:
            inode.size, inode.is_resized = size, True
            self.retire(inode)

    def forget(self, number: int, lookups: int) -> None:
        """Drop `lookups` of the kernel's references to an inode."""
        inode = self._by_number.get(number)
        if inode is None or number == TOP:
            return
        inode.lookups -= lookups
        if inode.lookups <= 0:
            del self._by_number[number]
            self.retire(inode)
