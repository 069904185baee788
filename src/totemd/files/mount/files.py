"""Reads and writes of open files on the FUSE mount of the replicated file system.

Writes go to a per-file buffer, the *draft*, which all processes of this node see at once. The draft is committed to the
cluster atomically at each of these points:

- on fsync(2);
- on each append, unless the file has a draft already;
- when the process that opened and wrote the file closes it;
- when the last descriptor is closed.

If a file has no draft, each descriptor reads a *snapshot*: the content at the time of open(2). A reader therefore never
sees a mix of old and new content. A descriptor switches to the newest content when it rewinds. A read at the end of the
file also returns data that was appended since the snapshot.
"""

import errno
import os
import time
from threading import Lock
from typing import Final

from totemd.files.core.entry import ROOT
from totemd.files.core.errors import ERRNOS
from totemd.files.mount.calls import CHANGE_S, StoreCalls
from totemd.files.mount.directory_locks import DirectoryLocks
from totemd.files.mount.entries import Entries, Stat
from totemd.files.mount.inodes import Inode
from totemd.files.mount.rescue import Rescue
from totemd.files.mount.reservations import Reservation, Reservations, free_bytes_in
from totemd.files.mount.snapshots import Budget, Fingerprint, Snapshot, fingerprint_of

WRITE_CONFIRMED_S: Final = 0.1
"""For this many seconds after a successful commit, write(2) assumes that the cluster still accepts writes."""

# sendfile(2) queues the cached pages themselves on the socket. If the size shrank, the kernel would zero the pages
# beyond the new end, and the socket would send zeros.
IN_FLIGHT_S: Final = 60.0
"""Seconds for which a socket is assumed to keep using a file's cached pages after sendfile(2).

For that long, stat(2) keeps reporting the same size, because the kernel would zero those pages if the file shrank.
"""

RESERVE_TRIES: Final = 10

FMODE_EXEC: Final = 0x20
"""The open flag that the kernel sets when it opens a file for execution."""


class Backend:
    """The objects that all open files on the mount share, such as the totemd-files client and the memory limit."""

    def __init__(self, calls: StoreCalls, rescue: Rescue, directory_locks: DirectoryLocks) -> None:
        self.calls = calls
        self.entries = Entries(calls)
        self.rescue = rescue
        self.directory_locks = directory_locks
        self.budget = Budget()
        self.lock = Lock()
        """The mutex for the mount's inodes, the cached contents of open files, and the count of reserved space.

        It is never held while waiting for the totemd-files server.
        """
        self.reservations = Reservations()


class Draft:
    """The write buffer of an open file: its whole content, including writes not yet committed to the cluster."""

    # `base` is the content before those writes, and `version` is the file's version at that time. `base` is None if the
    # writes replace the whole file.

    def __init__(self, base: bytes | None, version: int, uid: int) -> None:
        self.data = bytearray(base or b"")
        self.base = base
        self.version = version
        self.is_append = False
        """Whether the only write is one append, which can also follow what other nodes have written meanwhile."""
        self.written_ns = time.time_ns()
        self.mtime_ns: int | None = None
        """An mtime that was set after the last write, as by `cp -p`. It is committed with the content."""
        self.refusal: OSError | None = None
        """The error of a failed write(2) that left the buffered content incomplete. While set, it prevents a commit."""
        self.unconfirmed_commits: list[Fingerprint] = []
        """The size and checksum of each content of this file that was sent to the cluster without a definite reply.

        Such a write may have succeeded. A retry compares these values with the cluster's copy of the file, so that it
        does not take its own write for a conflict.
        """
        self.reservation = Reservation(uid)


class Handle:
    """The state of one open(2) of a file on the mount. `process` and `uid` are those of the process that opened it."""

    def __init__(self, file: SharedFile, inode: Inode, flags: int, process: int, uid: int) -> None:
        self.file = file
        self.inode = inode
        self.process = process
        self.uid = uid
        self.appends = bool(flags & os.O_APPEND)
        self.rewrites = flags & (os.O_ACCMODE | os.O_TRUNC | os.O_APPEND) == os.O_WRONLY | os.O_TRUNC
        """Whether the file was opened as by `>`. Then each commit wins over what other nodes have written meanwhile."""
        self.executes = bool(flags & FMODE_EXEC)
        self.is_mapped = self.executes
        """Whether the file is read through the page cache (mmap, exec, sendfile), and so must stay at one version."""
        self.snapshot: Snapshot | None = None
        self.is_pinning = False
        self.has_read = False
        self.has_created = False
        # Set when the handle creates the file with O_TRUNC. Cleared when this node next commits the file.
        self.replaces = False
        """Whether the data written through this open file replaces the whole file, whatever other nodes write
        meanwhile.

        If so, the write buffer starts empty instead of with the file's current content.
        """
        self.has_written = False
        """Whether the file has been written through this handle since it was last committed to the cluster."""
        # A truncation without writes is committed only when the last descriptor is closed. A shell redirection closes
        # one descriptor before it writes anything, and committing then would show other nodes an empty file.
        self.has_truncated = False
        """Whether this handle was opened with O_TRUNC, and that truncation is not committed to the cluster yet."""
        self.lost: OSError | None = None
        """The error to report to this handle because its uncommitted writes were dropped; None if none were."""

    def check(self) -> None:
        """Raise OSError if earlier writes through this handle were discarded because their commit failed."""
        # A handle with O_APPEND gets the error only once. Any other handle keeps failing: its offset is past the
        # discarded data, so further writes would leave a hole in the file.
        lost = self.lost
        if lost is not None:
            if self.appends:
                self.lost = None
            raise OSError(lost.errno, lost.strerror)

    def move_to(self, snapshot: Snapshot | None) -> None:
        """Make this handle read the file version `snapshot` from now on. The caller must hold `Backend.lock`."""
        if snapshot is not self.snapshot:
            self.unpin()
            _swap_references(self.snapshot, snapshot)
            self.snapshot = snapshot

    def pin(self) -> None:
        """Make fstat(2) keep reporting the size and mtime of the file version that this open handle is reading.

        Otherwise they would follow other nodes' writes, and not match the data. The caller must hold `Backend.lock`.
        """
        # An inode has only one size, so nothing happens if another handle has already pinned a different version.
        inode = self.inode
        if not self.is_pinning and (inode.pinned is None or inode.pinned is self.snapshot):
            inode.pinned, self.is_pinning = self.snapshot, True
            inode.pins += 1

    def unpin(self) -> None:
        """Undo `pin`, which froze the size and mtime in fstat(2). The caller must hold `Backend.lock`."""
        if self.is_pinning:
            self.is_pinning = False
            self.inode.pins -= 1
            if not self.inode.pins:
                self.inode.pinned = None


def _swap_references(old: Snapshot | None, new: Snapshot | None) -> None:
    if old is not None:
        old.release()
    if new is not None:
        new.retain()


class SharedFile:
    """A file that is open on this node, with all its handles."""

    def __init__(self, backend: Backend, entry: Stat) -> None:
        self._backend = backend
        self._entry = entry
        self.handles: set[Handle] = set()
        self.latest: Snapshot | None = None
        """The newest committed content of the file that the mount has seen. It stays readable if the file is
        removed.
        """
        self.draft: Draft | None = None
        self.commits = 0
        self.becomes_secret = False
        self._write_lock = Lock()
        """The lock held while the file's uncommitted content is changed or committed. Readers do not wait for it."""

    # Reading

    def present(self) -> Snapshot:
        """Return the file's current committed content and metadata. Raise FileNotFoundError if the file was removed."""
        entries, latest = self._backend.entries, self.latest
        if latest is not None:
            entry = entries.stat(self._entry.ident)
            if entry.version == latest.entry.version:
                latest.entry = entry
                return latest
        return self.adopt(*entries.content(self._entry.ident))

    def adopt(self, entry: Stat, data: bytes) -> Snapshot:
        """Cache the metadata (`entry`) and content (`data`) that this file now has in the cluster.

        Return them as a `Snapshot`, the object from which open handles read. If the content has not changed, the
        existing snapshot is reused.
        """
        with self._backend.lock:
            latest = self.latest
            if latest is not None and latest.equals(data):
                latest.entry = entry
                return latest
            snapshot = Snapshot(self._backend.budget, entry, data)
            _swap_references(latest, snapshot)
            self.latest = snapshot
            return snapshot

    def _current_or_last(self) -> Snapshot:
        try:
            return self.present()
        except FileNotFoundError:
            return self.latest or self.adopt(self._entry.with_content(self._entry.version, 0, 0, 0), b"")

    def _content(self, snapshot: Snapshot) -> bytes:
        data = snapshot.data
        if data is not None:
            return data
        try:
            data = self._backend.entries.content(self._entry.ident)[1]
        except FileNotFoundError:
            data = None
        if data is None or not snapshot.begins(data):
            raise OSError(
                errno.ESTALE,
                "the file changed during the read, and the old version did not fit in memory: open the file again",
            )
        return data[: snapshot.entry.size]

    def refresh(self, handle: Handle, *, only_appended: bool = False) -> Snapshot:
        """Switch `handle` to the newest version of the file, and return the version that the handle now reads.

        With `only_appended`, switch only if the new version merely appends to the old one. A handle used for mmap, exec
        or sendfile never switches.
        """
        commits, before = self.commits, handle.snapshot
        if before is not None and handle.is_mapped:
            return before
        present = self._current_or_last()
        if only_appended and before is not None and before is not present and not before.begins(self._content(present)):
            return before
        with self._backend.lock:
            if commits == self.commits and present is not before:
                handle.inode.frozen_until = 0.0
                handle.move_to(present)
            return handle.snapshot or present

    def read(self, handle: Handle, size: int, offset: int, *, is_paged: bool = False) -> bytes:
        """Read at most `size` bytes at `offset`, including writes that are not committed to the cluster yet.

        `is_paged` is true if the kernel is filling its page cache, as for mmap, rather than serving read(2).
        """
        draft = self.draft
        if draft is not None:
            return bytes(draft.data[offset : offset + size])
        if is_paged:
            with self._backend.lock:
                handle.is_mapped, handle.inode.frozen_until = True, time.monotonic() + IN_FLIGHT_S
                handle.pin()
        snapshot = handle.snapshot
        if snapshot is None or (not offset and handle.has_read):
            snapshot = self.refresh(handle)
        elif offset and offset >= snapshot.entry.size:
            snapshot = self.refresh(handle, only_appended=True)
        handle.has_read = True
        if handle.is_pinning and not handle.is_mapped and offset + size >= snapshot.entry.size:
            with self._backend.lock:
                handle.unpin()
        return self._content(snapshot)[offset : offset + size]

    # Writing

    def empty(self, handle: Handle) -> None:
        """Handle O_TRUNC by starting an empty write buffer. Other nodes see the truncation once it is committed."""
        with self._write_lock:
            self._set_draft(Draft(None, 0, handle.uid))
            handle.has_truncated = True

    def write(self, handle: Handle, data: bytes, offset: int | None) -> None:
        """Write `data` to the file's uncommitted content at `offset`, or append it if `offset` is None."""
        with self._write_lock:
            handle.check()
            draft = self.draft
            is_append = draft is None and offset is None and not handle.replaces
            try:
                self._check_writable(handle)
                draft = draft or (Draft(None, 0, handle.uid) if handle.replaces else self._new_draft(handle))
                begin = len(draft.data) if offset is None else offset
                self._reserve(handle, draft, max(len(draft.data), begin + len(data)))
            except OSError as error:
                # Another handle's content is not made incomplete by this failure.
                is_own = handle.has_written or handle.has_truncated
                if is_own and draft is not None and not draft.base and (draft.base is None or offset is not None):
                    draft.refusal = error
                raise
            draft.data[begin : begin + len(data)] = bytes(max(0, begin - len(draft.data))) + data
            self._changed(handle, draft)
            if is_append:
                self._commit_append(handle, draft)

    def _commit_append(self, handle: Handle, draft: Draft) -> None:
        # An append leaves no unfinished file, so it need not wait for close(2), whose error most programs ignore.
        draft.is_append = True
        try:
            self._commit()
        finally:
            handle.has_written = False
            self._set_draft(None)

    def truncate(self, handle: Handle, size: int) -> None:
        """Shorten the file, or extend it with zeros."""
        with self._write_lock:
            self._check_writable(handle)
            if size:
                handle.check()
                draft = self.draft or self._new_draft(handle)
                self._reserve(handle, draft, size)
                draft.data[size:] = bytes(max(0, size - len(draft.data)))
            else:
                draft, handle.lost = Draft(None, 0, handle.uid), None
            self._changed(handle, draft)

    def set_mtime(self, mtime_ns: int) -> bool:
        """Set the mtime that will be committed with the file's buffered writes. Return False if no writes are
        buffered.
        """
        with self._write_lock:
            if self.draft is None:
                return False
            self._backend.calls.confirm_writable(WRITE_CONFIRMED_S)
            self.draft.mtime_ns = mtime_ns
            return True

    def _check_writable(self, handle: Handle) -> None:
        if not handle.has_written:
            # The lock may have been taken after open(2).
            self._backend.directory_locks.check()
        self._backend.calls.confirm_writable(WRITE_CONFIRMED_S)

    def _new_draft(self, handle: Handle) -> Draft:
        present = self._current_or_last()
        draft = Draft(self._content(present), present.entry.version, handle.uid)
        if handle.rewrites:
            # A shell commits in the middle of a redirection, and would ignore a conflict in the rest.
            draft.base = None
        return draft

    def _changed(self, handle: Handle, draft: Draft) -> None:
        draft.written_ns, draft.mtime_ns, draft.refusal = time.time_ns(), None, None
        handle.has_written = True
        self._set_draft(draft)

    def _reserve(self, handle: Handle, draft: Draft, size: int) -> None:
        """Reserve space and memory for uncommitted content of `size` bytes. Raise OSError if a limit is reached."""
        backend, old = self._backend, draft.reservation
        reservations = backend.reservations
        held_bytes = size + len(draft.base or b"")
        for left in range(RESERVE_TRIES, -1, -1):
            released_bytes = reservations.released_bytes
            growth_bytes, free = self._growth(draft, size)
            new = Reservation(handle.uid, held_bytes, growth_bytes, tuple(free))
            with backend.lock:
                refusal = reservations.refusal(old, new, free, released_bytes)
                if refusal is None:
                    if not backend.budget.take(held_bytes - old.held_bytes, writes=True):
                        raise OSError(
                            errno.ENOMEM, "the open files in this mount together use too much memory; close some"
                        )
                    reservations.replace(old, new)
                    draft.reservation = new
                    return
                if released_bytes == reservations.released_bytes or not left:
                    raise refusal

    def _growth(self, draft: Draft, size: int) -> tuple[int, dict[str, int]]:
        """Return what a commit of `size` bytes would add, and the free space under each limit that applies."""
        entries, ident = self._backend.entries, self._entry.ident
        try:
            capacity = entries.capacity(ident)
            stored_bytes = entries.stat(ident).size if draft.base is None else len(draft.base)
            free = free_bytes_in(capacity)
        except FileNotFoundError:
            # A removed file is never stored.
            capacity, stored_bytes, free = entries.capacity(ROOT), size, {}
        if size > capacity.file_bytes:
            raise OSError(errno.EFBIG, f"file too large: {size} bytes, the limit is {capacity.file_bytes}")
        return max(0, size - stored_bytes), free

    def _set_draft(self, draft: Draft | None) -> None:
        old, self.draft = self.draft, draft
        if old is not None and old is not draft:
            with self._backend.lock:
                self._backend.reservations.release(old.reservation)
                self._backend.budget.take(-old.reservation.held_bytes, writes=True)

    # Committing

    def sync(self, handle: Handle | None = None) -> None:
        """Commit the file's uncommitted writes. If that fails, raise OSError and keep them for another attempt."""
        with self._write_lock:
            if handle is not None:
                handle.check()
            self._commit()

    def flush(self, handle: Handle) -> None:
        """Commit the file's buffered writes to the cluster, when the process that opened the file calls close(2).

        On failure, discard the writes and raise OSError. A copy of the content is saved on the local disk for manual
        recovery.
        """
        if not (handle.has_written or handle.has_truncated or handle.lost):
            return
        with self._write_lock:
            draft = self.draft
            if draft is not None and (handle.has_written or (handle.has_truncated and draft.refusal is not None)):
                self._commit_or_rescue(draft)
            handle.check()

    def finish(self, handle: Handle) -> None:
        """Commit any remaining writes when a handle's last descriptor is closed. Errors cannot be reported to the
        process."""
        if not (handle.has_written or handle.has_truncated):
            return
        with self._write_lock:
            handle.has_truncated = False
            draft = self.draft
            if draft is not None and (handle.has_written or not self._writers()):
                self._commit_or_rescue(draft)

    def discard(self, handle: Handle) -> None:
        """Give up saving the writes made through the open file `handle`, after saving them to the cluster has failed.

        A file's handles on this node share one write buffer. If another handle has also written, the whole buffer is
        kept for that handle to save. Otherwise the buffer is dropped.
        """
        # The process that uses `handle` has already been told of the failure.
        with self._write_lock:
            handle.has_written = handle.has_truncated = False
            if not self._writers():
                self._set_draft(None)

    def abandon(self) -> None:
        """Save the file's uncommitted content to the local disk for manual recovery, because the mount is stopping."""
        draft = self.draft
        if draft is not None and draft.data:
            self._rescue(draft, "the file was still open when the mount stopped")

    def _rescue(self, draft: Draft, reason: str) -> None:
        self._backend.rescue.save(self._entry.path, bytes(draft.data), reason, draft.reservation.uid)

    def _writers(self) -> list[Handle]:
        with self._backend.lock:
            return [handle for handle in self.handles if handle.has_written or handle.has_truncated]

    def _commit_or_rescue(self, draft: Draft) -> None:
        try:
            self._commit()
        except OSError as error:
            # A writer that hit a limit has already seen the error. Its partial content must not evict other rescued
            # files.
            refusal = draft.refusal
            if refusal is None or (draft.data and refusal.errno not in (errno.EFBIG, errno.ENOSPC)):
                self._rescue(draft, str(error.strerror))
            for writer in self._writers():
                writer.lost, writer.has_written, writer.has_truncated = error, False, False
            self._set_draft(None)

    def _commit(self) -> None:
        draft = self.draft
        if draft is None:
            return
        if draft.refusal is not None:
            raise OSError(
                draft.refusal.errno,
                f"cannot save the file, because an earlier write to it failed: {draft.refusal.strerror}",
            )
        deadline = time.monotonic() + CHANGE_S
        while not self._try_commit(draft):
            if time.monotonic() > deadline:
                raise OSError(errno.EAGAIN, "the write timed out because other nodes keep changing the file")

    def _try_commit(self, draft: Draft) -> bool:
        """Try to commit the file's uncommitted writes, and return whether that succeeded.

        If another node has changed the file, reapply the writes to the new content and return False, so that the caller
        retries.
        """
        data, ident = bytes(draft.data), self._entry.ident
        put: dict[str, object] = {"do": "put", "path": ident, "data": data}
        if draft.base is not None:
            put["if_version"] = draft.version
        if self.becomes_secret:
            put["secret"] = True
        steps = [put]
        if draft.mtime_ns is not None:
            steps.append({"do": "rights", "path": ident, "mtime_ns": draft.mtime_ns})
        try:
            version = self._backend.calls.change(*steps)
        except FileNotFoundError:
            # As on a local disk, a removed file lives on for the processes that have it open.
            version = max(draft.version, self._entry.version)
        except OSError as error:
            if error.errno == ERRNOS["open"]:
                draft.unconfirmed_commits.append(fingerprint_of(data))
            if error.errno != ERRNOS["conflict"]:
                raise
            # Without a base, the conflict is with a condition that the store has added, as for a service's definition.
            if draft.base is not None:
                self._rebase(draft)
            return False
        mtime_ns = draft.written_ns if draft.mtime_ns is None else draft.mtime_ns
        snapshot = self.adopt(self._entry.with_content(version, len(data), mtime_ns, draft.written_ns), data)
        with self._backend.lock:
            self.commits += 1
            for handle in self.handles:
                handle.move_to(snapshot)
                handle.inode.size = len(data)
                handle.has_written = handle.has_truncated = handle.replaces = False
        self._set_draft(None)
        return True

    def _rebase(self, draft: Draft) -> None:
        """Reapply an append on top of the content that another node has written. Raise OSError if the changes
        conflict."""
        base = draft.base
        assert base is not None
        try:
            entry, data = self._backend.entries.content(self._entry.ident)
        except FileNotFoundError:
            return
        if draft.is_append:
            draft.data[: len(base)] = data
        elif data != base and fingerprint_of(data) not in draft.unconfirmed_commits:
            raise OSError(errno.ESTALE, "write conflict: another node has changed the file")
        draft.base, draft.version = data, entry.version
        draft.unconfirmed_commits.clear()

    def detach(self, handle: Handle) -> None:
        """Remove a closed handle from this file's set of open handles. The caller must hold `Backend.lock`."""
        handle.move_to(None)
        self.handles.remove(handle)
        if not self.handles:
            _swap_references(self.latest, None)
            self.latest = None
