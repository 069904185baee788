"""The inode table of the FUSE mount. An inode stands for a file, directory or symbolic link, even across renames.

One file can have several inodes, all with the same `st_ino`. It gets a new one when another node resizes it, or when
another node rewrites it while a local process is reading it. Processes that have the file open keep the old inode,
which is called *retired*.

This is needed because the kernel has one size and one page cache per inode. If the size shrank, the kernel would zero
cached pages that a reader is still using through mmap(2) or sendfile(2).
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
        """The file's last known metadata. It is kept for open handles after the file has been deleted."""
        # With buffered writes, the buffer's size is reported instead.
        self.size = entry.size
        """The file size in bytes that the FUSE mount reports to the kernel when it has no buffered writes to the
        file.
        """
        self.is_resized = False
        """Whether another node has changed the file's size, so that the kernel's cached size may be out of date."""
        self.frozen_until = 0.0
        """The monotonic time until which stat(2) on this inode keeps its size, even if another node resizes the file.

        A smaller size would make the kernel zero cached pages that may still be in use, as by sendfile(2).
        """
        self.newest = entry.version
        """The highest version number of this file, directory or link that the FUSE mount has seen."""
        self.has_changed = False
        """Whether the file has changed since this inode was created, so the kernel's cached attributes may be stale."""
        self.lookups = 0
        """The FUSE lookup count: the number of references to this inode that the kernel holds."""
        self.looked_at = 0.0
        self.pinned: Snapshot | None = None
        """A snapshot of the file that open handles are still reading, or None.

        While it is set, stat(2) reports the snapshot's size and mtime instead of the latest ones.
        """
        self.pins = 0
        """The number of open handles that need stat(2) to keep describing the file version that they are reading.

        That version is held in `pinned`, which is cleared when this count reaches zero.
        """

    def update(self, entry: Stat) -> None:
        """Update the inode with the file's current metadata from the totemd-files server."""
        if entry.version != self.entry.version:
            self.has_changed = True
            self.newest = max(self.newest, entry.version)
        self.entry = entry


class Inodes:
    """The table of FUSE inodes that the kernel references. Only `get` is thread-safe; other methods need a lock."""

    def __init__(self) -> None:
        top = Inode(TOP, Stat(ROOT, "/", "directory", 0, 0, 0o755, "root", "root", 0, 0))
        self._by_number = {TOP: top}
        self._by_ident = {ROOT: top}
        self._last = TOP

    def __len__(self) -> int:
        return len(self._by_number)

    def get(self, number: int) -> Inode:
        """Return the inode with this FUSE inode number. Raise OSError (ESTALE) if it is not in the table."""
        found = self._by_number.get(number)
        if found is None:
            raise OSError(errno.ESTALE, f"unknown inode {number}")
        return found

    def current(self, ident: int) -> Inode | None:
        """Return the inode that FUSE lookups now give for the file with the permanent id `ident`; None if there is
        none.

        The file may also have older inodes, which serve processes that opened it before another node changed it.
        """
        return self._by_ident.get(ident)

    def found(self, entry: Stat) -> Inode:
        """Return the inode for a file that was looked up, creating it if needed, and increment its FUSE lookup
        count.
        """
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
        """Make future lookups of this file get a new inode. Processes that have the file open keep the old inode."""
        if self._by_ident.get(inode.ident) is inode:
            del self._by_ident[inode.ident]

    def resize(self, inode: Inode, size: int) -> None:
        """Record that another node has set a file's size to `size` bytes.

        If this differs from `inode.size`, the next FUSE lookup returns a new inode, so that the kernel does not reuse
        the size that it has cached. Processes that already have the file open keep `inode`.
        """
        if size != inode.size:
            inode.size, inode.is_resized = size, True
            self.retire(inode)

    def forget(self, number: int, lookups: int) -> None:
        """Subtract `lookups` from an inode's FUSE lookup count, and delete the inode when the count reaches zero."""
        inode = self._by_number.get(number)
        if inode is None or number == TOP:
            return
        inode.lookups -= lookups
        if inode.lookups <= 0:
            del self._by_number[number]
            self.retire(inode)
