"""The kernel's requests, which are about inodes, as `Operations` on paths."""

import errno
import fcntl
import os
import stat
import time
from collections.abc import Callable
from itertools import count
from typing import Final

from totemd.filestore import mount_wire as wire
from totemd.filestore.mount_inodes import Inode, Inodes
from totemd.filestore.mount_operations import ATTRIBUTES_S, Operations

VALID_NS: Final = int(ATTRIBUTES_S * 1e9)

NAME_BYTES: Final = 255
PAGE_BYTES: Final = 4096

LISTED_MAX: Final = 1_000_000
"""Entries of all open directories together; beyond that the oldest are listed anew when they are read on."""

WANTED: Final = (
    wire.POSIX_LOCKS
    | wire.FLOCK_LOCKS
    | wire.ATOMIC_O_TRUNC
    | wire.BIG_WRITES
    | wire.AUTO_INVAL_DATA
    | wire.PARALLEL_DIROPS
    | wire.HANDLE_KILLPRIV
)
"""Locks have to come here to be refused, or the kernel would grant them. No file has a set-user-ID bit to lose."""

_BODY: Final = wire.REQUEST.size


class Requests:
    """For several threads at once. `began` is called when the kernel has greeted."""

    def __init__(self, operations: Operations, began: Callable[[], None]) -> None:
        self.inodes = Inodes()
        self._operations = operations
        self._began = began
        self._numbers = count(1)
        self._directories: dict[int, int] = {}
        """The ident of each that is open."""
        self._listings: dict[int, list[bytes]] = {}
        """What lay in it when it was read from its beginning."""
        self._answers: dict[int, Callable[[Inode, bytes], bytes]] = {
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
            wire.UNLINK: self._remove,
            wire.RMDIR: self._remove,
            wire.RENAME: self._rename,
            wire.RENAME2: self._rename_with_flags,
            wire.LINK: _link,
            wire.GETLK: _lock,
            wire.SETLK: _lock,
            wire.SETLKW: _lock,
        }

    def answer(self, kind: int, inode: int, request: bytes) -> bytes | None:
        """What the kernel is told; None: it wants nothing. OSError: what its program is."""
        answer = self._answers.get(kind)
        if answer is not None:
            return answer(self.inodes.get(inode), request)
        if kind == wire.INIT:
            return self._greet(request)
        if kind == wire.FORGET:
            self.inodes.forget(inode, wire.FORGET_IN.unpack_from(request, _BODY)[0])
        elif kind == wire.BATCH_FORGET:
            for number, lookups in wire.FORGET_ONE.iter_unpack(request[_BODY + wire.BATCH_FORGET_IN.size :]):
                self.inodes.forget(number, lookups)
        elif kind != wire.INTERRUPT:
            # The kernel does without it then. An interrupt changes nothing: every wait here has an end.
            raise OSError(errno.ENOSYS, f"request {kind}")
        return None

    def _greet(self, request: bytes) -> bytes:
        major, minor, ahead_bytes, offered = wire.INIT_IN.unpack_from(request, _BODY)
        if major < wire.OLDEST[0] or (major == wire.OLDEST[0] and minor < wire.OLDEST[1]):
            raise OSError(errno.EPROTO, "the kernel is too old")
        self._began()
        return wire.INIT_OUT.pack(*wire.VERSION, ahead_bytes, offered & WANTED, wire.WRITE_BYTES, 1)

    # Names

    def _path(self, inode: Inode) -> str:
        path = self.inodes.path(inode)
        if path is None:
            # The kernel looks the name up once more, if its program has given one.
            raise OSError(errno.ESTALE, "it has lost its name")
        return path

    def _below(self, above: Inode, name: str) -> str:
        return f"{self._path(above).rstrip('/')}/{name}"

    def _entry(self, above: Inode, name: str) -> bytes:
        found = self._operations.look_up(self._below(above, name))
        return wire.encode_entry(self.inodes.found(above, name, stat.S_IFMT(found.mode)).number, found, VALID_NS)

    def _look_up(self, above: Inode, request: bytes) -> bytes:
        return self._entry(above, wire.names_in(request, _BODY)[0])

    def _mkdir(self, above: Inode, request: bytes) -> bytes:
        name = wire.names_in(request, _BODY + wire.MKDIR_IN.size)[0]
        self._operations.mkdir(self._below(above, name), wire.MKDIR_IN.unpack_from(request, _BODY)[0])
        return self._entry(above, name)

    def _symlink(self, above: Inode, request: bytes) -> bytes:
        name, to = wire.names_in(request, _BODY)
        self._operations.symlink(self._below(above, name), to)
        return self._entry(above, name)

    def _mknod(self, above: Inode, request: bytes) -> bytes:
        (mode,) = wire.MKNOD_IN.unpack_from(request, _BODY)
        if not stat.S_ISREG(mode):
            raise OSError(errno.EPERM, "there are files, directories and links")
        name = wire.names_in(request, _BODY + wire.MKNOD_IN.size)[0]
        path = self._below(above, name)
        self._operations.release(path, self._operations.create(path, mode, os.O_WRONLY | os.O_EXCL))
        return self._entry(above, name)

    def _remove(self, above: Inode, request: bytes) -> bytes:
        name = wire.names_in(request, _BODY)[0]
        self._operations.remove(self._below(above, name))
        self.inodes.removed(above, name)
        return b""

    def _rename(self, above: Inode, request: bytes) -> bytes:
        (new_above,) = wire.RENAME_IN.unpack_from(request, _BODY)
        return self._move(above, new_above, wire.names_in(request, _BODY + wire.RENAME_IN.size), 0)

    def _rename_with_flags(self, above: Inode, request: bytes) -> bytes:
        new_above, flags = wire.RENAME2_IN.unpack_from(request, _BODY)
        return self._move(above, new_above, wire.names_in(request, _BODY + wire.RENAME2_IN.size), flags)

    def _move(self, above: Inode, to: int, names: list[str], flags: int) -> bytes:
        new_above = self.inodes.get(to)
        self._operations.rename(self._below(above, names[0]), self._below(new_above, names[1]), flags)
        self.inodes.renamed(above, names[0], new_above, names[1])
        return b""

    # What is there

    def _getattr(self, inode: Inode, request: bytes) -> bytes:
        flags, file = wire.GETATTR_IN.unpack_from(request, _BODY)
        return self._attributes(inode, file if flags & wire.GETS_BY_FILE else 0)

    def _attributes(self, inode: Inode, file: int) -> bytes:
        path = self.inodes.path(inode)
        if path is None and not file:
            # For fstat(2) the kernel does not say which is meant.
            file = max(inode.files, default=0)
        return wire.encode_attributes(self._operations.getattr(path, file), VALID_NS)

    def _setattr(self, inode: Inode, request: bytes) -> bytes:
        sets, file, size, seconds, ns, mode, uid, gid = wire.SETATTR_IN.unpack_from(request, _BODY)
        file = file if sets & wire.SETS_BY_FILE else 0
        operations, path = self._operations, self.inodes.path(inode)
        # Rights and times of what has lost its name go with it.
        if path is not None and sets & wire.SETS_MODE:
            operations.chmod(path, mode)
        if path is not None and sets & (wire.SETS_UID | wire.SETS_GID):
            operations.chown(path, uid if sets & wire.SETS_UID else -1, gid if sets & wire.SETS_GID else -1)
        if sets & wire.SETS_SIZE:
            operations.truncate(path if file else self._path(inode), size, file)
        if path is not None and sets & wire.SETS_MTIME:
            operations.utimens(path, time.time_ns() if sets & wire.SETS_MTIME_NOW else seconds * 10**9 + ns)
        return self._attributes(inode, file)

    def _readlink(self, inode: Inode, request: bytes) -> bytes:
        return self._operations.readlink(self._path(inode)).encode()

    def _statfs(self, inode: Inode, request: bytes) -> bytes:
        space = self._operations.statfs()
        blocks, free = space.bytes_ // PAGE_BYTES, space.free_bytes // PAGE_BYTES
        entries = space.entries, space.free_entries
        return wire.STATFS_OUT.pack(blocks, free, free, *entries, PAGE_BYTES, NAME_BYTES, PAGE_BYTES)

    # Open files

    def _open(self, inode: Inode, request: bytes) -> bytes:
        return _opened(inode, self._operations.open(self._path(inode), wire.OPEN_IN.unpack_from(request, _BODY)[0]))

    def _create(self, above: Inode, request: bytes) -> bytes:
        flags, mode = wire.CREATE_IN.unpack_from(request, _BODY)
        name = wire.names_in(request, _BODY + wire.CREATE_IN.size)[0]
        path = self._below(above, name)
        file = self._operations.create(path, mode, flags)
        try:
            found = self._operations.getattr(path, file)
            if not stat.S_ISREG(found.mode):
                raise OSError(errno.EEXIST, "another node has put something else there")
        except BaseException:
            self._operations.release(path, file)
            raise
        inode = self.inodes.found(above, name, stat.S_IFREG)
        return wire.encode_entry(inode.number, found, VALID_NS) + _opened(inode, file)

    def _read(self, inode: Inode, request: bytes) -> bytes:
        file, offset, size = wire.TRANSFER_IN.unpack_from(request, _BODY)
        return self._operations.read(file, size, offset)

    def _write(self, inode: Inode, request: bytes) -> bytes:
        file, offset, _ = wire.TRANSFER_IN.unpack_from(request, _BODY)
        return wire.WRITE_OUT.pack(self._operations.write(file, request[_BODY + wire.TRANSFER_IN.size :], offset))

    def _flush(self, inode: Inode, request: bytes) -> bytes:
        self._operations.flush(_file(request))
        return b""

    def _fsync(self, inode: Inode, request: bytes) -> bytes:
        self._operations.fsync(_file(request))
        return b""

    def _release(self, inode: Inode, request: bytes) -> bytes:
        file = _file(request)
        inode.files.remove(file)
        self._operations.release(self.inodes.path(inode) or inode.name, file)
        return b""

    # Open directories

    def _opendir(self, inode: Inode, request: bytes) -> bytes:
        number = next(self._numbers)
        self._directories[number] = self._operations.opendir(self._path(inode))
        return wire.OPEN_OUT.pack(number, 0)

    def _readdir(self, inode: Inode, request: bytes) -> bytes:
        number, place, size = wire.TRANSFER_IN.unpack_from(request, _BODY)
        listing = self._listings.get(number)
        if listing is None or not place:
            found = enumerate(self._operations.readdir(self._directories[number]), 1)
            listing = [wire.encode_listed(name, kind, ident, following) for following, (name, kind, ident) in found]
            self._keep(number, listing)
        end = place
        while end < len(listing) and len(listing[end]) <= size:
            size -= len(listing[end])
            end += 1
        return b"".join(listing[place:end])

    def _keep(self, number: int, listing: list[bytes]) -> None:
        room = LISTED_MAX - len(listing)
        for other, theirs in reversed(list(self._listings.items())):
            room -= len(theirs)
            if room < 0:
                self._listings.pop(other, None)
        self._listings[number] = listing

    def _releasedir(self, inode: Inode, request: bytes) -> bytes:
        number = _file(request)
        del self._directories[number]
        self._listings.pop(number, None)
        return b""


def _opened(inode: Inode, file: int) -> bytes:
    inode.files.append(file)
    return wire.OPEN_OUT.pack(file, wire.DIRECT_IO)


def _file(request: bytes) -> int:
    number: int = wire.FILE_IN.unpack_from(request, _BODY)[0]
    return number


def _link(inode: Inode, request: bytes) -> bytes:
    raise OSError(errno.EPERM, "each file has one name")


def _lock(inode: Inode, request: bytes) -> bytes:
    """One that holds on this node alone would be worse than none, and a lease can end while its program goes on."""
    if wire.LOCK_IN.unpack_from(request, _BODY)[0] != fcntl.F_UNLCK:
        raise OSError(errno.ENOLCK, "no lock here would hold on other nodes")
    return b""
