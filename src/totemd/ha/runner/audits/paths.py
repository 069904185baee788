"""Follows paths without entering file systems that may hang."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

_MAY_HANG: Final = ("fuse", "nfs", "cifs", "smb", "ceph", "autofs", "gfs", "ocfs", "9p")
_LINKS_MAX: Final = 40


def remote_mounts() -> Iterator[str]:
    """Yield their mount points, each with a final slash."""
    for line in os.fsdecode(Path("/proc/self/mounts").read_bytes()).split("\n")[:-1]:
        _, path, kind, *_ = line.split(" ")
        if kind.startswith(_MAY_HANG) and path != "/":
            yield path.replace("\\040", " ") + "/"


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
