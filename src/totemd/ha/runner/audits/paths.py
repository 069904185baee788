"""Follows paths without entering file systems that may hang."""

import os
from collections.abc import Iterator
from typing import Final

from totemd.host.mounts import each_mount

_MAY_HANG: Final = ("fuse", "nfs", "cifs", "smb", "ceph", "autofs", "gfs", "ocfs", "9p")
_LINKS_MAX: Final = 40


def remote_mounts() -> Iterator[str]:
    """Yield their mount points, each with a final slash."""
    for mount in each_mount():
        if mount.kind.startswith(_MAY_HANG) and mount.path != "/":
            yield f"{mount.path}/"


def resolve_until(path: str, exempt: tuple[str, ...]) -> str:
    """Resolve symbolic links. If the path leads into a directory of `exempt`, return that item without touching it."""
    done = "/"
    rest = path.split("/")
    links = 0
    while rest:
        step = os.path.normpath(os.path.join(done, rest.pop(0)))
        if f"{step}/" in exempt:
            return f"{step}/"
        if links > _LINKS_MAX:
            return step
        try:
            target = os.readlink(step)
        except OSError:
            done = step
            continue
        if target.startswith("/"):
            done = "/"
        rest = [*target.split("/"), *rest]
        links += 1
    return done
