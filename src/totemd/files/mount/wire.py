"""What the kernel and a file system say to each other over /dev/fuse, as far as the mount needs it; see fuse(4).

Numbers are in this machine's own order. Fields that are of no use here are skipped.
"""

from struct import Struct
from typing import Final

from totemd.files.mount.owners import Attributes

VERSION: Final = 7, 31
OLDEST: Final = 7, 23
"""Of the protocol: that of Linux 3.15."""

WRITE_BYTES: Final = 128 * 1024
"""The most in one request."""

REQUEST_BYTES: Final = WRITE_BYTES + 4096

# Kinds of requests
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

# What the kernel is asked for at the beginning
POSIX_LOCKS: Final = 1 << 1
ATOMIC_O_TRUNC: Final = 1 << 3
BIG_WRITES: Final = 1 << 5
FLOCK_LOCKS: Final = 1 << 10
AUTO_INVAL_DATA: Final = 1 << 12
PARALLEL_DIROPS: Final = 1 << 18
HANDLE_KILLPRIV: Final = 1 << 19

# What SETATTR sets
SETS_MODE: Final = 1 << 0
SETS_UID: Final = 1 << 1
SETS_GID: Final = 1 << 2
SETS_SIZE: Final = 1 << 3
SETS_MTIME: Final = 1 << 5
SETS_BY_FILE: Final = 1 << 6
SETS_MTIME_NOW: Final = 1 << 8

READS_FOR_OWNER: Final = 1 << 1
"""Set for read(2), but not when the kernel fills its page cache for a mapping or sendfile(2)."""

INVALIDATE_INODE: Final = 2
"""A notification to the kernel."""

DIRECT_IO: Final = 1
"""Of an open file: reads come here, and not from the kernel's memory."""

REQUEST: Final = Struct("=4xIQQIII4x")
"""In front of each: its kind, its number, the inode; user, group and process."""
ANSWER: Final = Struct("=IiQ")
"""The whole length, a negative errno or 0, the request's number."""

INIT_IN: Final = Struct("=IIII")
"""The version's two numbers, bytes read ahead, what the kernel can do."""
INIT_OUT: Final = Struct("=IIII4xII36x")
"""The same; the most that is written at once; how fine times are, ns."""
FORGET_IN: Final = Struct("=Q")
BATCH_FORGET_IN: Final = Struct("=I4x")
FORGET_ONE: Final = Struct("=QQ")
SETATTR_IN: Final = Struct("=I4xQQ16xq12xI4xI4xII4x")
"""What is set; the open file; size; seconds and ns of the last change; mode; user; group."""
MKNOD_IN: Final = Struct("=I12x")
MKDIR_IN: Final = Struct("=I4x")
RENAME_IN: Final = Struct("=Q")
RENAME2_IN: Final = Struct("=QI4x")
"""The new directory, flags; two names follow."""
OPEN_IN: Final = Struct("=I4x")
CREATE_IN: Final = Struct("=II8x")
"""Flags, mode; a name follows."""
OPEN_OUT: Final = Struct("=QI4x")
FILE_IN: Final = Struct("=Q")
"""All that concerns an open file begins with its number."""
TRANSFER_IN: Final = Struct("=QQII8xI4x")
"""For reading and writing: the open file, offset, size, the request's flags, the descriptor's flags."""
WRITE_OUT: Final = Struct("=I4x")
LOCK_IN: Final = Struct("=32xI")
"""The kind of the lock."""
LOCK_OUT: Final = Struct("=16xI4x")
STATFS_OUT: Final = Struct("=QQQQQIII28x")
"""Blocks: all, free, free for all users; entries: all, free; bytes of a block, of a name, of a block again."""

_ENTRY_OUT: Final = Struct("=Q24x4xI")
"""The inode, and for how many ns its attributes hold. The name is looked up each time."""
_ATTR_OUT: Final = Struct("=8xI4x")
_ATTRIBUTES: Final = Struct("=QQQQQQIIIIIII12x")
_INVALIDATION: Final = Struct("=Qqq")
_DIRENT: Final = Struct("=QQII")


def encode_entry(inode: int, found: Attributes, valid_ns: int) -> bytes:
    """What lies at a name."""
    return _ENTRY_OUT.pack(inode, valid_ns) + _encode(found)


def encode_attributes(found: Attributes, valid_ns: int) -> bytes:
    """What an inode is like."""
    return _ATTR_OUT.pack(valid_ns) + _encode(found)


def _encode(found: Attributes) -> bytes:
    s, ns = divmod(found.mtime_ns, 1_000_000_000)
    ctime_s, ctime_ns = divmod(found.ctime_ns, 1_000_000_000)
    blocks = (found.size + 511) // 512
    return _ATTRIBUTES.pack(
        found.ident, found.size, blocks, s, s, ctime_s, ns, ns, ctime_ns, found.mode, found.links, found.uid, found.gid
    )


def encode_invalidation(inode: int) -> bytes:
    """A whole message that makes the kernel drop an inode's cached attributes, but not its pages."""
    return ANSWER.pack(ANSWER.size + _INVALIDATION.size, INVALIDATE_INODE, 0) + _INVALIDATION.pack(inode, -1, 0)


def encode_listed(name: str, kind: int, ident: int, following: int) -> bytes:
    """One of what lies in a directory, with the place of the next one."""
    data = name.encode()
    return _DIRENT.pack(ident, following, len(data), kind >> 12) + data + bytes(-len(data) % 8)


def names_in(request: bytes, begin: int) -> list[str]:
    """Those at its end. What is no UTF-8 is kept, to be refused."""
    return request[begin:-1].decode("utf-8", "surrogateescape").split("\0")
