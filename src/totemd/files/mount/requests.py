"""Decodes the kernel's FUSE requests, calls the matching file system operations, and encodes the replies."""

import errno
import fcntl
import os
import stat
import time
from collections.abc import Callable
from typing import Final

from totemd.files.mount import wire
from totemd.files.mount.inodes import Inode
from totemd.files.mount.operations import Operations

VALID_NS: Final = 10_000_000
"""Nanoseconds for which the kernel may cache a file's attributes.

This is long enough to cover the permission checks of one system call.
"""

NAME_BYTES: Final = 255
PAGE_BYTES: Final = 4096

LISTED_MAX: Final = 1_000_000
"""Maximum total number of names in the cached listings of open directories. An evicted listing is fetched again."""

# The lock flags let the mount reject exclusive file locks, which the kernel would otherwise grant for this node only.
# HANDLE_KILLPRIV leaves clearing setuid bits to the mount, which is safe because no file has such a bit.
WANTED: Final = (
    wire.POSIX_LOCKS
    | wire.FLOCK_LOCKS
    | wire.ATOMIC_O_TRUNC
    | wire.BIG_WRITES
    | wire.AUTO_INVAL_DATA
    | wire.PARALLEL_DIROPS
    | wire.HANDLE_KILLPRIV
)
"""The FUSE capability flags that the mount requests from the kernel."""

_BODY: Final = wire.REQUEST.size


class Requests:
    """Dispatches FUSE requests from any thread. `began` is called when the kernel's INIT request arrives."""

    def __init__(self, operations: Operations, began: Callable[[], None]) -> None:
        self.notify: Callable[[bytes], None] = lambda message: None
        """Sends an unsolicited notification to the kernel."""
        self._operations = operations
        self._on_init = began
        self._listings: dict[int, list[bytes]] = {}
        """The cached listing of each open directory, by FUSE handle. A read at offset 0 refreshes it."""
        self._handlers: dict[int, Callable[[Inode, bytes], bytes]] = {
            wire.LOOKUP: self._look_up,
            wire.GETATTR: self._getattr,
            wire.SETATTR: self._setattr,
            wire.READLINK: self._readlink,
            wire.STATFS: self._statfs,
            wire.OPEN: self._open,
            wire.CREATE: self._create,
            wire.MKNOD: self._mknod,
            wire.READ: self._read,
            wire.WRITE: self._write,
            wire.FLUSH: self._flush,
            wire.FSYNC: self._fsync,
            wire.RELEASE: self._release,
            wire.OPENDIR: self._opendir,
            wire.READDIR: self._readdir,
            wire.RELEASEDIR: self._releasedir,
            wire.MKDIR: self._mkdir,
            wire.SYMLINK: self._symlink,
            wire.UNLINK: self._unlink,
            wire.RMDIR: self._rmdir,
            wire.RENAME: self._rename,
            wire.RENAME2: self._rename_with_flags,
            wire.LINK: _link,
            wire.GETLK: _test_lock,
            wire.SETLK: self._lock,
            wire.SETLKW: self._lock,
        }

    def answer(self, kind: int, inode: int, request: bytes) -> bytes | None:
        """Handle a FUSE request and return the reply's body, or None if it needs no reply.

        Raise OSError to fail the application's system call with that errno.
        """
        answer = self._handlers.get(kind)
        if answer is not None:
            return answer(self._operations.inodes.get(inode), request)
        if kind == wire.INIT:
            return self._init(request)
        if kind == wire.FORGET:
            self._operations.forget(inode, wire.FORGET_IN.unpack_from(request, _BODY)[0])
        elif kind == wire.BATCH_FORGET:
            for number, lookups in wire.FORGET_ONE.iter_unpack(request[_BODY + wire.BATCH_FORGET_IN.size :]):
                self._operations.forget(number, lookups)
        elif kind != wire.INTERRUPT:
            # On ENOSYS the kernel does without the operation. Interrupts are ignored because every wait has a timeout.
            raise OSError(errno.ENOSYS, f"unsupported FUSE opcode {kind}")
        return None

    def sweep(self) -> None:
        """Forget removed files. Call this now and then."""
        self._operations.backend.entries.sweep()

    def end(self) -> None:
        """Save local copies of buffered writes that have not reached the cluster. Call this when the mount stops."""
        self._operations.end()

    def _init(self, request: bytes) -> bytes:
        major, minor, ahead_bytes, offered = wire.INIT_IN.unpack_from(request, _BODY)
        if major < wire.OLDEST[0] or (major == wire.OLDEST[0] and minor < wire.OLDEST[1]):
            raise OSError(
                errno.EPROTO, f"the kernel's FUSE protocol {major}.{minor} is too old: Linux 3.15 is required"
            )
        self._on_init()
        return wire.INIT_OUT.pack(*wire.VERSION, ahead_bytes, offered & WANTED, wire.WRITE_BYTES, 1)

    # Names

    def _entry(self, inode: Inode) -> bytes:
        return wire.encode_entry(inode.number, self._operations.attributes(inode), VALID_NS)

    def _look_up(self, parent: Inode, request: bytes) -> bytes:
        return self._entry(self._operations.look_up(parent, wire.names_in(request, _BODY)[0]))

    def _mkdir(self, parent: Inode, request: bytes) -> bytes:
        name = wire.names_in(request, _BODY + wire.MKDIR_IN.size)[0]
        return self._entry(self._operations.mkdir(parent, name, wire.MKDIR_IN.unpack_from(request, _BODY)[0]))

    def _symlink(self, parent: Inode, request: bytes) -> bytes:
        name, to = wire.names_in(request, _BODY)
        return self._entry(self._operations.symlink(parent, name, to))

    def _mknod(self, parent: Inode, request: bytes) -> bytes:
        (mode,) = wire.MKNOD_IN.unpack_from(request, _BODY)
        if not stat.S_ISREG(mode):
            raise OSError(errno.EPERM, "only files, directories and symbolic links are supported")
        name = wire.names_in(request, _BODY + wire.MKNOD_IN.size)[0]
        inode, file = self._operations.create(parent, name, mode, os.O_WRONLY | os.O_EXCL)
        self._operations.release(file)
        return self._entry(inode)

    def _unlink(self, parent: Inode, request: bytes) -> bytes:
        self._operations.remove(parent, wire.names_in(request, _BODY)[0], is_directory=False)
        return b""

    def _rmdir(self, parent: Inode, request: bytes) -> bytes:
        self._operations.remove(parent, wire.names_in(request, _BODY)[0], is_directory=True)
        return b""

    def _rename(self, parent: Inode, request: bytes) -> bytes:
        (new_parent,) = wire.RENAME_IN.unpack_from(request, _BODY)
        return self._move(parent, new_parent, wire.names_in(request, _BODY + wire.RENAME_IN.size), 0)

    def _rename_with_flags(self, parent: Inode, request: bytes) -> bytes:
        new_parent, flags = wire.RENAME2_IN.unpack_from(request, _BODY)
        return self._move(parent, new_parent, wire.names_in(request, _BODY + wire.RENAME2_IN.size), flags)

    def _move(self, parent: Inode, to: int, names: list[str], flags: int) -> bytes:
        self._operations.rename(parent, names[0], self._operations.inodes.get(to), names[1], flags)
        return b""

    # Attributes

    def _getattr(self, inode: Inode, request: bytes) -> bytes:
        return wire.encode_attributes(self._operations.getattr(inode), VALID_NS)

    def _setattr(self, inode: Inode, request: bytes) -> bytes:
        sets, file, size, seconds, ns, mode, uid, gid = wire.SETATTR_IN.unpack_from(request, _BODY)
        operations = self._operations
        if sets & (wire.SETS_MODE | wire.SETS_UID | wire.SETS_GID):
            operations.set_rights(
                inode,
                mode if sets & wire.SETS_MODE else None,
                uid if sets & wire.SETS_UID else None,
                gid if sets & wire.SETS_GID else None,
            )
        if sets & wire.SETS_SIZE:
            operations.truncate(inode, size, file if sets & wire.SETS_BY_FILE else 0)
        elif sets & wire.SETS_MTIME:
            operations.set_mtime(inode, time.time_ns() if sets & wire.SETS_MTIME_NOW else seconds * 10**9 + ns)
        return self._getattr(inode, request)

    def _readlink(self, inode: Inode, request: bytes) -> bytes:
        return inode.entry.to.encode()

    def _statfs(self, inode: Inode, request: bytes) -> bytes:
        space = self._operations.statfs(inode)
        # A quota can be smaller than a page.
        unit = 1 if space.bytes_ % PAGE_BYTES else PAGE_BYTES
        blocks, free = space.bytes_ // unit, space.free_bytes // unit
        entries = space.entries, space.free_entries
        return wire.STATFS_OUT.pack(blocks, free, free, *entries, unit, NAME_BYTES, unit)

    # Open files

    def _open(self, inode: Inode, request: bytes) -> bytes:
        (flags,) = wire.OPEN_IN.unpack_from(request, _BODY)
        file = self._operations.open(inode, flags)
        if inode.has_changed and not flags & os.O_TRUNC:
            # The fstat(2) that follows must describe the version that was opened, not the one that was looked up.
            self.notify(wire.encode_invalidation(inode.number))
        return wire.OPEN_OUT.pack(file, wire.DIRECT_IO)

    def _create(self, parent: Inode, request: bytes) -> bytes:
        flags, mode = wire.CREATE_IN.unpack_from(request, _BODY)
        name = wire.names_in(request, _BODY + wire.CREATE_IN.size)[0]
        inode, file = self._operations.create(parent, name, mode, flags)
        return self._entry(inode) + wire.OPEN_OUT.pack(file, wire.DIRECT_IO)

    def _read(self, inode: Inode, request: bytes) -> bytes:
        file, offset, size, how, _ = wire.TRANSFER_IN.unpack_from(request, _BODY)
        return self._operations.read(file, size, offset, is_paged=not how & wire.READS_FOR_OWNER)

    def _write(self, inode: Inode, request: bytes) -> bytes:
        file, offset, size, _, flags = wire.TRANSFER_IN.unpack_from(request, _BODY)
        self._operations.write(file, request[_BODY + wire.TRANSFER_IN.size :], offset, flags)
        return wire.WRITE_OUT.pack(size)

    def _flush(self, inode: Inode, request: bytes) -> bytes:
        self._operations.flush(_file(request))
        return b""

    def _fsync(self, inode: Inode, request: bytes) -> bytes:
        self._operations.fsync(_file(request))
        return b""

    def _release(self, inode: Inode, request: bytes) -> bytes:
        self._operations.release(_file(request))
        return b""

    def _lock(self, inode: Inode, request: bytes) -> bytes:
        if _lock_kind(request) == fcntl.F_RDLCK:
            # As on NFS, taking a lock makes the current content visible.
            self._operations.refresh(_file(request))
            self.notify(wire.encode_invalidation(inode.number))
        return b""

    # Open directories

    def _opendir(self, inode: Inode, request: bytes) -> bytes:
        return wire.OPEN_OUT.pack(self._operations.opendir(inode), 0)

    def _readdir(self, inode: Inode, request: bytes) -> bytes:
        number, offset, size, _, _ = wire.TRANSFER_IN.unpack_from(request, _BODY)
        listing = self._listings.get(number)
        if listing is None or not offset:
            found = enumerate(self._operations.readdir(inode), 1)
            listing = [wire.encode_listed(name, kind, ident, following) for following, (name, kind, ident) in found]
            self._cache_listing(number, listing)
        end = offset
        while end < len(listing) and len(listing[end]) <= size:
            size -= len(listing[end])
            end += 1
        return b"".join(listing[offset:end])

    def _cache_listing(self, number: int, listing: list[bytes]) -> None:
        capacity = LISTED_MAX - len(listing)
        for other, theirs in reversed(list(self._listings.items())):
            capacity -= len(theirs)
            if capacity < 0:
                self._listings.pop(other, None)
        self._listings[number] = listing

    def _releasedir(self, inode: Inode, request: bytes) -> bytes:
        self._listings.pop(_file(request), None)
        self._operations.releasedir(_file(request))
        return b""


def _file(request: bytes) -> int:
    number: int = wire.FILE_IN.unpack_from(request, _BODY)[0]
    return number


def _link(inode: Inode, request: bytes) -> bytes:
    raise OSError(errno.EPERM, "hard links are not supported")


def _test_lock(inode: Inode, request: bytes) -> bytes:
    _lock_kind(request)
    return wire.LOCK_OUT.pack(fcntl.F_UNLCK)


def _lock_kind(request: bytes) -> int:
    """Return the lock type of a flock(2) or fcntl(2) request. Raise OSError for exclusive locks, which are
    unsupported.
    """
    # Exclusive locks cannot be granted safely: a local one would not exclude other nodes, and a cluster lock can expire
    # while its holder still runs. Without exclusive locks, shared locks never conflict and need no bookkeeping.
    kind: int = wire.LOCK_IN.unpack_from(request, _BODY)[0]
    if kind == fcntl.F_WRLCK:
        raise OSError(errno.ENOLCK, "exclusive file locks are not supported across nodes: use totemctl lock")
    return kind
