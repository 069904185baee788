"""Whose a file is: by name, which is the same on all nodes, and for the kernel by this machine's numbers."""

import errno
import grp
import pwd
import stat
import time
from functools import lru_cache
from typing import Final

from totemd.files.mount.entries import Stat
from totemd.record import record

ROOT: Final = 0

KNOWN_S: Final = 10.0
"""For so long a name is not looked up again."""

TYPES: Final = {"file": stat.S_IFREG, "directory": stat.S_IFDIR, "link": stat.S_IFLNK}


@record
class Attributes:
    """What stat(2) says."""

    ident: int
    mode: int
    links: int
    uid: int
    gid: int
    size: int
    mtime_ns: int
    ctime_ns: int


def attributes(entry: Stat, links: int = 1) -> Attributes:
    """Translate an entry; `links` is 0 if it was removed. An owner or group that this host does not know becomes root,
    and the permissions of that group and of others are dropped."""
    period = int(time.monotonic() / KNOWN_S)
    uid, gid = _uid(entry.owner, period), _gid(entry.group, period)
    mode = entry.mode
    if uid is None:
        mode &= 0o770
    if gid is None:
        mode &= 0o700
    mode |= TYPES[entry.kind]
    return Attributes(entry.ident, mode, links, uid or ROOT, gid or ROOT, entry.size, entry.mtime_ns, entry.ctime_ns)


@lru_cache(maxsize=1000)
def _uid(name: str, period: int) -> int | None:
    try:
        return ROOT if name == "root" else pwd.getpwnam(name).pw_uid
    except KeyError:
        return None


@lru_cache(maxsize=1000)
def _gid(name: str, period: int) -> int | None:
    try:
        return ROOT if name == "root" else grp.getgrnam(name).gr_gid
    except KeyError:
        return None


def user_name(uid: int) -> str:
    """OSError: nobody has this number, so there is nothing that other nodes would understand."""
    try:
        return "root" if uid == ROOT else pwd.getpwuid(uid).pw_name
    except KeyError:
        raise OSError(errno.EINVAL, f"no user has the number {uid}") from None


def group_name(gid: int) -> str:
    """The same for a group."""
    try:
        return "root" if gid == ROOT else grp.getgrgid(gid).gr_name
    except KeyError:
        raise OSError(errno.EINVAL, f"no group has the number {gid}") from None
