"""The parts of the FUSE wire protocol that the mount uses; see fuse(4).

Integers are in the host's byte order. Unused fields are skipped.
"""

from struct import Struct
from typing import Final

from totemd.files.mount.owners import Attributes

VERSION: Final = 7, 31
OLDEST: Final = 7, 23
"""The oldest supported FUSE protocol version, as (major, minor). Linux 3.15 introduced it."""

WRITE_BYTES: Final = 128 * 1024
"""The maximum number of data bytes in one FUSE WRITE request."""

REQUEST_BYTES: Final = WRITE_BYTES + 4096

# Request opcodes
LOOKUP: Final = 1
FORGET: Final = 2
GETATTR: Final = 3
SETATTR: Final = 4
READLINK: Final = 5
SYMLINK: Final = 6
MKNOD: Final = 8
MKDIR: Final = 9
UNLINK: Final = 10
RMDIR: Final = 11
RENAME: Final = 12
LINK: Final = 13
OPEN: Final = 14
READ: Final = 15
WRITE: Final = 16
STATFS: Final = 17
RELEASE: Final = 18
FSYNC: Final = 20
FLUSH: Final = 25
INIT: Final = 26
OPENDIR: Final = 27
READDIR: Final = 28
RELEASEDIR: Final = 29
GETLK: Final = 31
SETLK: Final = 32
SETLKW: Final = 33
CREATE: Final = 35
INTERRUPT: Final = 36
BATCH_FORGET: Final = 42
RENAME2: Final = 45

# Features requested in INIT
POSIX_LOCKS: Final = 1 << 1
ATOMIC_O_TRUNC: Final = 1 << 3
BIG_WRITES: Final = 1 << 5
FLOCK_LOCKS: Final = 1 << 10
AUTO_INVAL_DATA: Final = 1 << 12
PARALLEL_DIROPS: Final = 1 << 18
HANDLE_KILLPRIV: Final = 1 << 19

# SETATTR field flags
SETS_MODE: Final = 1 << 0
SETS_UID: Final = 1 << 1
SETS_GID: Final = 1 << 2
SETS_SIZE: Final = 1 << 3
SETS_MTIME: Final = 1 << 5
SETS_BY_FILE: Final = 1 << 6
SETS_MTIME_NOW: Final = 1 << 8

READS_FOR_OWNER: Final = 1 << 1
"""FUSE_READ_LOCKOWNER, a flag that shows that a READ request comes from a process's read(2).

It is clear when the kernel fills its page cache for mmap(2) or sendfile(2).
"""

INVALIDATE_INODE: Final = 2
"""The code of the notification that invalidates an inode."""

DIRECT_IO: Final = 1
"""The FUSE open reply flag that makes the kernel bypass its page cache and pass every read(2) to the mount."""

REQUEST: Final = Struct("=4xIQQIII4x")
"""The request header: opcode, request id, inode, uid, gid, pid."""
ANSWER: Final = Struct("=IiQ")
"""The reply header: total length, negative errno or 0, request id."""

INIT_IN: Final = Struct("=IIII")
"""The body of an INIT request: major and minor version, readahead in bytes, the kernel's features."""
INIT_OUT: Final = Struct("=IIII4xII36x")
"""The reply to INIT: major and minor version, readahead, features, maximum write size, time granularity in ns."""
FORGET_IN: Final = Struct("=Q")
BATCH_FORGET_IN: Final = Struct("=I4x")
FORGET_ONE: Final = Struct("=QQ")
SETATTR_IN: Final = Struct("=I4xQQ16xq12xI4xI4xII4x")
"""The body of a SETATTR request: field flags, file handle, size, mtime in seconds and ns, mode, uid, gid."""
MKNOD_IN: Final = Struct("=I12x")
MKDIR_IN: Final = Struct("=I4x")
RENAME_IN: Final = Struct("=Q")
RENAME2_IN: Final = Struct("=QI4x")
"""The body of a RENAME2 request: the destination directory's inode and the flags. The old and the new name follow."""
OPEN_IN: Final = Struct("=I4x")
CREATE_IN: Final = Struct("=II8x")
"""The body of a CREATE request: open flags and mode. The file name follows."""
OPEN_OUT: Final = Struct("=QI4x")
FILE_IN: Final = Struct("=Q")
"""The layout of the file handle, which is the first field of each FUSE request on an open file."""
TRANSFER_IN: Final = Struct("=QQII8xI4x")
"""The layout of a FUSE READ or WRITE request: file handle, offset, size, FUSE flags and open(2) flags."""
WRITE_OUT: Final = Struct("=I4x")
LOCK_IN: Final = Struct("=32xI")
"""The body of a file lock request, of which only the lock type is decoded."""
LOCK_OUT: Final = Struct("=16xI4x")
STATFS_OUT: Final = Struct("=QQQQQIII28x")
"""The reply to STATFS: total, free and available blocks; total and free entries; block size, name limit, fragment
size."""

# The timeout for caching the name is always 0.
_ENTRY_OUT: Final = Struct("=Q24x4xI")
"""The layout of the start of a FUSE LOOKUP reply: inode number, and attribute cache timeout in nanoseconds."""
_ATTR_OUT: Final = Struct("=8xI4x")
_ATTRIBUTES: Final = Struct("=QQQQQQIIIIIII12x")
_INVALIDATION: Final = Struct("=Qqq")
_DIRENT: Final = Struct("=QQII")


def encode_entry(inode: int, found: Attributes, valid_ns: int) -> bytes:
    """Encode a FUSE LOOKUP reply. The kernel may cache the attributes for `valid_ns` nanoseconds."""
    return _ENTRY_OUT.pack(inode, valid_ns) + _encode(found)


def encode_attributes(found: Attributes, valid_ns: int) -> bytes:
    """Encode a FUSE GETATTR or SETATTR reply. The kernel may cache the attributes for `valid_ns` nanoseconds."""
    return _ATTR_OUT.pack(valid_ns) + _encode(found)


def _encode(found: Attributes) -> bytes:
    s, ns = divmod(found.mtime_ns, 1_000_000_000)
    ctime_s, ctime_ns = divmod(found.ctime_ns, 1_000_000_000)
    blocks = (found.size + 511) // 512
    return _ATTRIBUTES.pack(
        found.ident, found.size, blocks, s, s, ctime_s, ns, ns, ctime_ns, found.mode, found.links, found.uid, found.gid
    )


def encode_invalidation(inode: int) -> bytes:
    """Encode a complete notification that makes the kernel drop an inode's cached attributes, but not its pages."""
    return ANSWER.pack(ANSWER.size + _INVALIDATION.size, INVALIDATE_INODE, 0) + _INVALIDATION.pack(inode, -1, 0)


def encode_listed(name: str, kind: int, ident: int, following: int) -> bytes:
    """Encode one entry of a READDIR reply. `following` is the offset at which a listing resumes after this entry."""
    data = name.encode()
    return _DIRENT.pack(ident, following, len(data), kind >> 12) + data + bytes(-len(data) % 8)


def names_in(request: bytes, begin: int) -> list[str]:
    """Return the NUL-terminated file names at the end of a FUSE request. Invalid UTF-8 is kept, to be rejected
    later.
    """
    return request[begin:-1].decode("utf-8", "surrogateescape").split("\0")
