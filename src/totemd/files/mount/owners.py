"""Maps between owner names, which are the same on all nodes, and this host's uids and gids."""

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
"""Seconds for which the uid or gid that belongs to a user or group name is cached."""

TYPES: Final = {"file": stat.S_IFREG, "directory": stat.S_IFDIR, "link": stat.S_IFLNK}


@record
class Attributes:
    """The stat(2) attributes of a file or directory in the mounted replicated file system."""

    ident: int
    mode: int
    links: int
    uid: int
    gid: int
    size: int
    mtime_ns: int
    ctime_ns: int


def attributes(entry: Stat, links: int = 1) -> Attributes:
    """Convert a file's metadata to stat(2) attributes. `links` is the link count: 0 for a removed file."""
    # An owner or group name that this host does not know is shown as root. An unknown owner clears the mode's "other"
    # bits. An unknown group clears both the "group" and the "other" bits.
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
    """Return the name of a uid. Raise OSError if it has none, because other nodes could not interpret the number."""
    try:
        return "root" if uid == ROOT else pwd.getpwuid(uid).pw_name
    except KeyError:
        raise OSError(
            errno.EINVAL, f"uid {uid} has no user name on this host; the replicated file system stores owners by name"
        ) from None


def group_name(gid: int) -> str:
    """Return the name of a gid. Raise OSError if it has none."""
    try:
        return "root" if gid == ROOT else grp.getgrgid(gid).gr_name
    except KeyError:
        raise OSError(
            errno.EINVAL, f"gid {gid} has no group name on this host; the replicated file system stores groups by name"
        ) from None
