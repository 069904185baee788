"""Implements the FUSE operations (lookup, open, rename, ...) with requests to the local totemd-files server.

The kernel's name cache is turned off, so a system call sees every change already acknowledged on any node. The kernel
does cache attributes for 10 ms, so its permission checks may use a stale mode or owner. The mount and the server
therefore check permissions again.
"""

import errno
import os
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import count
from typing import Final

from totemd.client import files
from totemd.files.core.entry import MODE_MAX, PRIVATE, ROOT, is_safe_link, split
from totemd.files.core.errors import ERRNOS
from totemd.files.core.operations import NUMBER_MAX
from totemd.files.core.rights import READ, SEARCH, WRITE
from totemd.files.mount.callers import Process, process_of
from totemd.files.mount.calls import CHANGE_S, StoreCalls
from totemd.files.mount.directory_locks import DirectoryLocks
from totemd.files.mount.entries import Stat
from totemd.files.mount.files import FMODE_EXEC, Backend, Handle, SharedFile
from totemd.files.mount.inodes import Inode, Inodes
from totemd.files.mount.lock_finder import HeldLock
from totemd.files.mount.owners import TYPES, Attributes, attributes, group_name, user_name
from totemd.files.mount.readers import SecretReaders
from totemd.files.mount.rescue import Rescue
from totemd.files.mount.reservations import TOTAL
from totemd.files.mount.snapshots import Snapshot
from totemd.files.reserved import is_closed_to_the_mount
from totemd.record import record

LOOKUP_S: Final = 5.0
"""A FUSE OPEN that follows a LOOKUP within this many seconds is assumed to belong to the same open(2) call."""

PREFETCHED_MAX: Final = 32
RETRYING_MAX: Final = 1000
TRIES: Final = 5

RENAME_NOREPLACE: Final = 1
"""The renameat2(2) flag that makes a rename fail if the destination exists."""


@record
class Space:
    """The file system's total and free capacity, in bytes and in number of entries, for statfs(2)."""

    bytes_: int
    free_bytes: int
    entries: int
    free_entries: int


class Operations:
    """The FUSE operations of the mount (lookup, open, read, ...), safe to call from any thread.

    The callback `who` returns the uid, gid and thread id of the process that made the current request. In the methods,
    `file` is a FUSE file handle.
    """

    def __init__(
        self,
        calls: StoreCalls,
        who: Callable[[], tuple[int, int, int]],
        log: Callable[[str, str], None],
        find_lock: Callable[[Sequence[int]], HeldLock | None],
    ) -> None:
        self._calls = calls
        self._requester = who
        self._directory_locks = DirectoryLocks(find_lock, who, log)
        self.backend = Backend(calls, Rescue(calls, log), self._directory_locks)
        self.inodes = Inodes()
        self._entries = self.backend.entries
        self._lock = self.backend.lock
        self._files: dict[int, SharedFile] = {}
        """The files that are open through this mount, keyed by their permanent id in the replicated file system."""
        self._handles: dict[int, Handle] = {}
        self._numbers = count(1)
        self._readers = SecretReaders()
        # ESTALE is returned if a file changes between lookup and open, and the kernel retries only once. The second
        # lookup therefore also fetches the content, so that the second open can use it even if the file changes again.
        self._retrying: dict[int, float] = {}
        """The application threads whose open(2) the kernel is repeating, as {thread id: time of the failed attempt}.

        If a file changes while it is being opened, the mount replies ESTALE, which makes the kernel retry once.
        """
        # Used when the kernel retries an open(2) after ESTALE, so that another change of the file cannot fail the
        # retry.
        self._prefetched: dict[int, tuple[Stat, bytes]] = {}
        """The metadata and content of files whose open(2) the kernel is retrying after ESTALE, by inode number.

        An open(2) arrives as a FUSE LOOKUP and then an OPEN. On a retry the content is fetched during the LOOKUP, so
        that the OPEN succeeds even if the file changes in between.
        """

    def end(self) -> None:
        """Save all uncommitted writes to the rescue directory on the local disk, because the mount is stopping."""
        for file in list(self._files.values()):
            file.abandon()
        self.backend.rescue.report()

    # Lookups and attributes

    def look_up(self, directory: Inode, name: str) -> Inode:
        """Implement FUSE LOOKUP: return the inode of `name` in `directory`, and increment its lookup count."""
        entry = self._entries.stat(directory.ident, _check_utf8(name))
        if not (self._retrying and entry.kind == "file" and self._is_retrying()):
            return self._inode_for(entry)
        prefetched = self._entries.content(directory.ident, name)
        inode = self._inode_for(prefetched[0], frozen_s=LOOKUP_S)
        with self._lock:
            self._prefetched.pop(inode.number, None)
            self._prefetched[inode.number] = prefetched
            if len(self._prefetched) > PREFETCHED_MAX:
                del self._prefetched[next(iter(self._prefetched))]
        return inode

    def _is_retrying(self) -> bool:
        return time.monotonic() < self._retrying.get(self._requester()[2], -LOOKUP_S) + LOOKUP_S

    def _inode_for(self, entry: Stat, frozen_s: float = 0.0) -> Inode:
        """Return the inode to give the kernel for a file that was looked up.

        The file gets a new inode if its size has changed, or if open handles are still reading older content.

        `frozen_s` is how long to hold the returned inode's size constant, so that an open(2) in progress can finish.
        """
        inode = self.inodes.current(entry.ident)
        pinned = None if inode is None else inode.pinned
        if pinned is not None and pinned.entry.version != entry.version and pinned.entry.size == entry.size:
            with suppress(FileNotFoundError):
                present, data = self._entries.content(entry.ident)
                if present.version == entry.version and pinned.equals(data):
                    # Only the metadata has changed.
                    pinned.entry = present
        with self._lock:
            inode = self.inodes.current(entry.ident)
            if inode is not None and not self._has_draft(inode):
                pinned = inode.pinned
                if inode.size != entry.size or (pinned is not None and pinned.entry.version != entry.version):
                    self.inodes.retire(inode)
            inode = self.inodes.found(entry)
            inode.frozen_until = max(inode.frozen_until, inode.looked_at + frozen_s)
            return inode

    def _has_draft(self, inode: Inode) -> bool:
        file = self._files.get(inode.ident)
        return file is not None and file.draft is not None

    def forget(self, number: int, lookups: int) -> None:
        """Implement FUSE FORGET: subtract `lookups` from the kernel's reference count of an inode."""
        with self._lock:
            self.inodes.forget(number, lookups)

    def getattr(self, inode: Inode) -> Attributes:
        """Return an inode's current stat(2) attributes. This also works for an open file that has been removed."""
        exists = self._update(inode)
        with self._lock:
            if inode.pinned is None and time.monotonic() >= inode.frozen_until and not self._has_draft(inode):
                file = self._files.get(inode.ident)
                last = None if exists or file is None else file.latest
                self.inodes.resize(inode, inode.entry.size if last is None else last.entry.size)
        return self.attributes(inode, exists=exists)

    def _update(self, inode: Inode) -> bool:
        """Refresh the inode's metadata from the totemd-files server. Return False if the file has been removed."""
        try:
            entry = self._entries.stat(inode.ident)
        except FileNotFoundError:
            return False
        with self._lock:
            inode.update(entry)
        return True

    def attributes(self, inode: Inode, *, exists: bool = True) -> Attributes:
        """Return an inode's cached stat(2) attributes. The size and mtime match the content that read(2) returns.

        Pass `exists=False` for a removed file, to report a link count of 0.
        """
        entry, file, pinned = inode.entry, self._files.get(inode.ident), inode.pinned
        draft = None if file is None else file.draft
        if draft is not None:
            mtime_ns = draft.written_ns if draft.mtime_ns is None else draft.mtime_ns
            entry = entry.with_content(entry.version, len(draft.data), mtime_ns, draft.written_ns)
        elif pinned is not None or inode.size != entry.size:
            mtime_ns = (entry if pinned is None else pinned.entry).mtime_ns
            entry = entry.with_content(entry.version, inode.size, mtime_ns, entry.ctime_ns)
        return attributes(entry, links=int(exists))

    def opendir(self, inode: Inode) -> int:
        """Open a directory, and return its FUSE file handle."""
        self._update(inode)
        self._process().check(inode.entry, READ)
        return self._directory_locks.opened(inode)

    def releasedir(self, file: int) -> None:
        """Free a directory's handle after its last descriptor has been closed."""
        self._directory_locks.closed(file)

    def readdir(self, inode: Inode) -> Iterator[tuple[str, int, int]]:
        """List a directory: yield each entry's name, file type bits (as in st_mode) and entry id."""
        found = self._entries.listing(inode.ident)
        yield ".", TYPES["directory"], inode.ident
        # Any number but 0, which would hide the name.
        yield "..", TYPES["directory"], ROOT
        for entry in found:
            yield entry.path.rpartition("/")[2], TYPES[entry.kind], entry.ident

    def statfs(self, inode: Inode) -> Space:
        """Return the total and free space for df(1), under the limit or quota that leaves the least room.

        Uncommitted writes on this node count as used, as they do for write(2).
        """
        reserved = self.backend.reservations.growth_bytes
        status = self._calls.ask(files.status())
        total_bytes, entries = status["limits"]["total_bytes"], status["limits"]["entries"]
        for_bytes = [(total_bytes - status["bytes"] - reserved[TOTAL], total_bytes)]
        for_entries = [(entries - status["entries"], entries)]
        with suppress(FileNotFoundError):
            for quota in self._entries.quotas(inode.ident) if inode.ident != ROOT else ():
                if quota.quota_bytes:
                    for_bytes.append((quota.quota_bytes - quota.bytes - reserved[quota.path], quota.quota_bytes))
                if quota.quota_entries:
                    for_entries.append((quota.quota_entries - quota.entries, quota.quota_entries))
        free_bytes, total_bytes = min(for_bytes)
        free_entries, entries = min(for_entries)
        return Space(total_bytes, max(0, free_bytes), entries, max(0, free_entries))

    # Open files

    def open(self, inode: Inode, flags: int) -> int:
        """Open a file, and return its FUSE file handle."""
        changes = flags & os.O_ACCMODE != os.O_RDONLY or bool(flags & os.O_TRUNC)
        if changes:
            self._directory_locks.check()
            self.backend.rescue.prepare()
            self._calls.confirm_writable()
        exists = self._update(inode)
        self._process().check(inode.entry, _required_permissions(flags))
        if changes:
            self._check_admitted(inode)
        if inode.entry.secret:
            with suppress(FileNotFoundError):
                self._readers.add(process_of(self._requester()[2]), self._entries.fetch(inode.ident).path)
        number, handle = self._attach(inode, flags, changes=changes)
        try:
            if changes and any(other.executes for other in list(handle.file.handles)):
                raise OSError(errno.ETXTBSY, "cannot open the file for writing while it is being executed")
            if not (flags & os.O_TRUNC and exists):
                self._take_snapshot(handle, flags & os.O_ACCMODE)
            if flags & os.O_TRUNC:
                handle.file.empty(handle)
        except BaseException:
            self.release(number)
            raise
        if self._retrying:
            self._retrying.pop(self._requester()[2], None)
        return number

    def _check_admitted(self, inode: Inode) -> None:
        """Raise OSError if the store would refuse any content for this file, which would show only at close(2)."""
        if is_closed_to_the_mount(inode.entry.path):
            # A directory above it may have been renamed.
            with suppress(FileNotFoundError):
                if is_closed_to_the_mount(path := self._entries.fetch(inode.ident).path):
                    raise OSError(errno.EACCES, f"only totemctl may change {path}")
        if inode.entry.path.startswith(f"/{PRIVATE}/") and not self._calls.ask(files.status())["sealed"]:
            raise OSError(errno.EOPNOTSUPP, f"/{PRIVATE} exists only in encrypted rings")

    def _attach(self, inode: Inode, flags: int, *, changes: bool) -> tuple[int, Handle]:
        uid, _, thread = self._requester()
        process = process_of(thread) if changes else -1
        with self._lock:
            file = self._files.get(inode.ident)
            if file is None:
                file = self._files[inode.ident] = SharedFile(self.backend, inode.entry)
            number, handle = next(self._numbers), Handle(file, inode, flags, process, uid)
            self._handles[number] = handle
            file.handles.add(handle)
        return number, handle

    def _take_snapshot(self, handle: Handle, access: int) -> None:
        """Give a newly opened file handle a snapshot of the file's content to read from."""
        # The version must be at least as new as the one that the kernel's lookup for this open(2) has seen.
        inode = handle.inode
        # There is no lookup if the file is opened through a bind mount or /proc/self/fd.
        reads_by_name = access == os.O_RDONLY and time.monotonic() < inode.looked_at + LOOKUP_S
        snapshot: Snapshot | None = None
        for left in range(TRIES, -1, -1):
            with self._lock:
                if handle.snapshot is not None:
                    # A commit on this node has given the handle a snapshot in the meantime.
                    return
                if reads_by_name and inode.pinned is not None:
                    self._bind(handle, inode.pinned, access)
                    return
                if snapshot is not None and (snapshot.entry.version >= inode.newest or not left):
                    fits = self._has_draft(inode) or (snapshot.entry.size == inode.size and not inode.is_resized)
                    if reads_by_name and not fits:
                        snapshot = self._retry_lookup(inode) or snapshot
                    self._bind(handle, snapshot, access)
                    return
            try:
                snapshot = handle.file.present()
            except FileNotFoundError:
                self._open_removed(handle, access)
                return

    def _open_removed(self, handle: Handle, access: int) -> None:
        with self._lock:
            snapshot = self._retry_lookup(handle.inode) or handle.file.latest
            if snapshot is None:
                raise OSError(errno.ESTALE, "the file was removed while it was being opened")
            self._bind(handle, (handle.inode.pinned if access == os.O_RDONLY else None) or snapshot, access)
        if handle.file.latest is None and snapshot.data is not None:
            handle.file.adopt(snapshot.entry, snapshot.data)

    def _retry_lookup(self, inode: Inode) -> Snapshot | None:
        """Handle a file that changed during open(2), by raising ESTALE so that the kernel looks it up again.

        The kernel retries only once. If this call is already the retry, do not raise. Instead, return the file content
        that the second lookup cached, or None if there is none.
        """
        # A second ESTALE would reach the application.
        if self._is_retrying():
            prefetched = self._prefetched.get(inode.number)
            return None if prefetched is None else Snapshot(self.backend.budget, *prefetched)
        if len(self._retrying) >= RETRYING_MAX:
            self._retrying.clear()
        self._retrying[self._requester()[2]] = time.monotonic()
        raise OSError(errno.ESTALE, "the file changed while it was being opened; the kernel will retry")

    def _bind(self, handle: Handle, snapshot: Snapshot, access: int) -> None:
        inode = handle.inode
        handle.move_to(snapshot)
        inode.has_changed |= snapshot.entry.version != inode.entry.version
        if inode.pinned is None and not self._has_draft(inode):
            self.inodes.resize(inode, snapshot.entry.size)
        if access != os.O_WRONLY:
            handle.pin()

    def create(self, directory: Inode, name: str, mode: int, flags: int) -> tuple[Inode, int]:
        """Create and open a file that the kernel's lookup has not found."""
        self.backend.rescue.prepare()
        for _ in range(TRIES):
            try:
                inode = self._make(directory, name, "file", mode, {"do": "put", "data": b"", "if_version": 0})
            except FileExistsError:
                if flags & os.O_EXCL:
                    raise
                # Another node created the file first.
                with suppress(FileNotFoundError):
                    return self._open_existing(directory, name, flags)
            else:
                number, handle = self._attach(inode, flags, changes=True)
                if not inode.entry.size:
                    snapshot = handle.file.adopt(inode.entry, b"")
                    with self._lock:
                        handle.move_to(snapshot)
                handle.has_created = True
                handle.replaces = bool(flags & os.O_TRUNC) and not handle.appends
                return inode, number
        raise OSError(errno.EAGAIN, f"cannot open {name!r}: other nodes keep creating and removing it")

    def _open_existing(self, directory: Inode, name: str, flags: int) -> tuple[Inode, int]:
        inode = self.look_up(directory, name)
        try:
            if inode.entry.kind != "file":
                raise OSError(
                    errno.ESTALE,
                    f"cannot create file {name!r}: another node has just created it as a directory or link",
                )
            return inode, self.open(inode, flags)
        except BaseException:
            self.forget(inode.number, 1)
            raise

    def read(self, file: int, size: int, offset: int, *, is_paged: bool = False) -> bytes:
        """Read at most `size` bytes at `offset` from an open file.

        `is_paged` is true if the kernel is filling its page cache, as for mmap, rather than serving read(2).
        """
        handle = self._handles[file]
        return handle.file.read(handle, size, offset, is_paged=is_paged)

    def refresh(self, file: int) -> None:
        """Make an open file handle read the file's current version from now on."""
        handle = self._handles[file]
        handle.file.refresh(handle)

    def write(self, file: int, data: bytes, offset: int, flags: int) -> None:
        """Write all of `data` to an open file. `flags` are the descriptor's current open flags, such as O_APPEND."""
        handle = self._handles[file]
        if handle.has_created and not handle.file.becomes_secret:
            handle.file.becomes_secret = self._readers.has_read_beside(handle.process, handle.inode.entry.path)
        handle.file.write(handle, data, None if flags & os.O_APPEND else offset)
        if flags & os.O_DSYNC:
            handle.file.sync(handle)

    def truncate(self, inode: Inode, length: int, file: int = 0) -> None:
        """Implement ftruncate(2), or truncate(2) if no `file` is given."""
        if file:
            handle = self._handles[file]
            handle.file.truncate(handle, length)
            return
        file = self.open(inode, os.O_WRONLY)
        handle = self._handles[file]
        try:
            handle.file.truncate(handle, length)
            handle.file.sync(handle)
        finally:
            handle.file.discard(handle)
            self.release(file)

    def flush(self, file: int) -> None:
        """Implement close(2): commit the file's buffered writes.

        Nothing is committed if the calling process only inherited the descriptor, and did not open the file itself.
        """
        handle, thread = self._handles[file], self._requester()[2]
        if handle.process >= 0 and (thread == handle.process or process_of(thread) == handle.process):
            handle.file.flush(handle)

    def fsync(self, file: int) -> None:
        """Implement fsync(2)."""
        handle = self._handles[file]
        handle.file.sync(handle)

    def release(self, file: int) -> None:
        """Implement FUSE RELEASE: free a file handle after its last file descriptor has been closed."""
        handle = self._handles.pop(file)
        try:
            handle.file.finish(handle)
        finally:
            with self._lock:
                handle.file.detach(handle)
                if not handle.file.handles:
                    del self._files[handle.inode.ident]

    # Names

    def _process(self) -> Process:
        return Process(*self._requester())

    def _change(self, *steps: Mapping[str, object]) -> int:
        """Create, remove or rename files in one transaction, with the permissions of the calling process."""
        return self._calls.change(*steps, caller=self._process().names())

    def _path(self, directory: Inode, name: str) -> str:
        """Return the current absolute path, within the shared files, of the entry `name` in `directory`."""
        # Replicated operations identify a new entry by its path.
        return f"{self._entries.fetch(directory.ident).path.rstrip('/')}/{_check_utf8(name)}"

    def _make(self, directory: Inode, name: str, kind: str, mode: int, step: Mapping[str, object]) -> Inode:
        self._directory_locks.check()
        uid, gid, _ = self._requester()
        owner, group = user_name(uid), group_name(gid)
        rights = {"mode": _mode(mode), "owner": owner, "group": group}
        path = self._path(directory, name)
        while True:
            try:
                if kind == "link":
                    ident = self._change({**step, "path": path}, {"do": "rights", "path": path, **rights}) - 1
                else:
                    ident = self._change({**step, "path": path, **rights})
                break
            except FileNotFoundError:
                # The directory may have been renamed while the change was under way.
                before, path = path, self._path(directory, name)
                if path == before:
                    raise
        try:
            return self._inode_for(self._entries.stat(ident))
        except FileNotFoundError:
            # Another node has removed it already.
            now_ns = time.time_ns()
            return self._inode_for(Stat(ident, path, kind, ident, 0, mode & MODE_MAX, owner, group, now_ns, now_ns))

    def mkdir(self, directory: Inode, name: str, mode: int) -> Inode:
        """Create a directory."""
        return self._make(directory, name, "directory", mode, {"do": "directory"})

    def symlink(self, directory: Inode, name: str, to: str) -> Inode:
        """Create a symbolic link."""
        if not is_safe_link(split(self._path(directory, name)), _check_utf8(to)):
            raise OSError(errno.EPERM, "a symbolic link's target must be a relative path inside the shared files")
        return self._make(directory, name, "link", MODE_MAX, {"do": "link", "to": to})

    def remove(self, directory: Inode, name: str, *, is_directory: bool) -> None:
        """Remove the file, symbolic link or empty directory `name` from `directory`.

        `is_directory` is true for rmdir(2) and false for unlink(2). Raise OSError if the entry is of the wrong type.
        """
        self._directory_locks.check(is_cleanup=True)
        entry, deadline = self._entries.stat(directory.ident, name), time.monotonic() + CHANGE_S
        while True:
            if (entry.kind == "directory") != is_directory:
                raise OSError(
                    errno.ENOTDIR if is_directory else errno.EISDIR,
                    f"cannot remove {name!r}: another node has replaced it with a {entry.kind}",
                )
            try:
                # The version makes sure that the path still leads to this entry.
                self._change({"do": "remove", "path": entry.path, "if_version": entry.version})
                return
            except OSError as error:
                if error.errno not in (errno.ENOENT, errno.ESTALE, errno.EACCES) or time.monotonic() > deadline:
                    raise
                before, entry = entry, self._entries.fetch(directory.ident, name)
                if entry == before:
                    raise

    def rename(self, directory: Inode, name: str, new_directory: Inode, new_name: str, flags: int) -> None:
        """Rename or move a file, link or directory, after committing any buffered writes to the moved files."""
        # Without that commit, other nodes could find an empty file under the new name.
        if flags & ~RENAME_NOREPLACE:
            raise OSError(errno.EINVAL, "RENAME_EXCHANGE and RENAME_WHITEOUT are not supported")
        self._directory_locks.check()
        self._commit_below(directory, name)
        paths = self._path(directory, name), self._path(new_directory, new_name)
        while True:
            try:
                self._change({"do": "rename", "path": paths[0], "to": paths[1], "replaces": not flags})
                return
            except FileNotFoundError:
                before, paths = paths, (self._path(directory, name), self._path(new_directory, new_name))
                if paths == before:
                    raise
            except OSError as error:
                if error.errno == ERRNOS["not_supported"]:
                    # The move is into or out of /private. On EXDEV, tools such as mv copy instead.
                    raise OSError(errno.EXDEV, error.strerror) from None
                raise

    def _commit_below(self, directory: Inode, name: str) -> None:
        drafted = [(ident, file) for ident, file in list(self._files.items()) if file.draft is not None]
        if not drafted:
            return
        moved = self._entries.fetch(directory.ident, name)
        for ident, file in drafted:
            with suppress(FileNotFoundError):
                if ident == moved.ident or (
                    moved.kind == "directory" and self._entries.fetch(ident).path.startswith(f"{moved.path}/")
                ):
                    file.sync()

    # Metadata

    def set_rights(self, inode: Inode, mode: int | None, uid: int | None, gid: int | None) -> None:
        """Set a file's mode, owner and group atomically. An argument that is None leaves that attribute unchanged."""
        self._directory_locks.check()
        mode = None if mode is None else _mode(mode)
        owner, group = None if uid is None else user_name(uid), None if gid is None else group_name(gid)
        self._update(inode)
        self._process().check_owner(inode.entry)
        try:
            self._calls.change({"do": "rights", "path": inode.ident, "mode": mode, "owner": owner, "group": group})
        except FileNotFoundError:
            # A removed entry exists only here.
            entry = inode.entry
            mode = entry.mode if mode is None else mode
            inode.entry = entry.with_rights(mode, owner or entry.owner, group or entry.group)

    def set_mtime(self, inode: Inode, mtime_ns: int) -> None:
        """Change the modification time."""
        if not 0 <= mtime_ns <= NUMBER_MAX:
            raise OSError(errno.EINVAL, "the modification time must be between the years 1970 and 2262")
        self._directory_locks.check(is_cleanup=True)
        self._update(inode)
        process, file = self._process(), self._files.get(inode.ident)
        try:
            process.check_owner(inode.entry)
        except PermissionError:
            # Write permission is enough to touch a file.
            process.check(inode.entry, WRITE)
        if file is not None and file.set_mtime(mtime_ns):
            return
        try:
            self._calls.change({"do": "rights", "path": inode.ident, "mtime_ns": mtime_ns})
        except FileNotFoundError:
            inode.entry = inode.entry.with_mtime(mtime_ns)
        for shown in (inode.pinned, None if file is None else file.latest):
            if shown is not None:
                shown.entry = shown.entry.with_mtime(mtime_ns)


def _mode(mode: int) -> int:
    """Return the permission bits of `mode`. Raise OSError for setuid, setgid and sticky bits, which are unsupported."""
    if mode & 0o7000:
        raise OSError(errno.EPERM, "the setuid, setgid and sticky bits are not supported")
    return mode & MODE_MAX


def _required_permissions(flags: int) -> int:
    """Return the permissions that an open with these flags needs."""
    access = flags & os.O_ACCMODE
    if access == os.O_RDONLY:
        wanted = SEARCH if flags & FMODE_EXEC else READ
    else:
        wanted = WRITE if access == os.O_WRONLY else READ | WRITE
    return wanted | (WRITE if flags & os.O_TRUNC else 0)


def _check_utf8(name: str) -> str:
    """Return `name`, or raise OSError if it is not valid UTF-8."""
    try:
        name.encode()
    except UnicodeEncodeError:
        raise OSError(errno.EILSEQ, f"invalid file name {name!r}: not valid UTF-8") from None
    return name
