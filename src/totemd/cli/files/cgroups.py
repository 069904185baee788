"""A cgroup (version 2) for a command run by `totemctl lock`.

Writing to its cgroup.kill file kills all of the command's processes at once. That works even for processes that fork
rapidly or run as another user.
"""

import fcntl
import os
import re
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.host.mounts import each_mount
from totemd.host.paths import find_paths, path_exists

PREFIX: Final = "totemd-lock-"

# A killed process may be stuck in the kernel and never exit.
EMPTY_S: Final = 2.0
"""The longest time to wait for a cgroup's processes to exit after they have been killed."""


class Cgroup:
    """A cgroup that holds the processes of a command run by `totemctl lock`."""

    def __init__(self, path: Path) -> None:
        """Open the cgroup directory `path` and lock it. Raise OSError if it is missing or already locked."""
        self._path = path
        self._descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            # The kernel releases the lock when this process dies, so an unlocked cgroup is known to be abandoned.
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            os.close(self._descriptor)
            raise
        self._kill = -1
        with suppress(OSError):
            self._kill = os.open("cgroup.kill", os.O_WRONLY, dir_fd=self._descriptor)

    def enter(self) -> None:
        """Move this process into the cgroup, if the kernel allows it."""
        with suppress(OSError):
            (self._path / "cgroup.procs").write_text("0")

    def destroy(self) -> None:
        """Kill all processes in the cgroup, and remove it."""
        with suppress(OSError):
            try:
                os.write(self._kill, b"1")
            finally:
                os.close(self._kill)
            deadline = time.monotonic() + EMPTY_S
            while b"populated 1" in (self._path / "cgroup.events").read_bytes() and time.monotonic() < deadline:
                time.sleep(0.005)
        for directory, _, _ in os.walk(self._path, topdown=False):
            with suppress(OSError):
                os.rmdir(directory)
        os.close(self._descriptor)


def own_cgroup() -> Path | None:
    """Return the directory of this process's cgroup, or None if it is in no mounted version 2 hierarchy."""
    with suppress(OSError, ValueError):
        found = re.search(r"^0::(.*)$", Path("/proc/self/cgroup").read_text(), re.MULTILINE)
        if found is None:
            return None
        own = Path(found[1])
        for mount in each_mount():
            if mount.kind == "cgroup2" and own.is_relative_to(mount.root) and ".." not in own.parts:
                return Path(mount.path) / own.relative_to(mount.root)
    return None


def create() -> Cgroup | None:
    """Create and return a cgroup for the command that `totemctl lock` runs.

    Return None if this user may not create one, or if the kernel (before 5.14) lacks cgroup.kill.
    """
    parent = own_cgroup()
    if parent is None:
        return None
    path = parent / f"{PREFIX}{os.getpid()}-{os.urandom(4).hex()}"
    try:
        # Other users must not be able to take its file lock.
        path.mkdir(mode=0o711)
        cgroup = Cgroup(path)
    except OSError:
        return None
    if path_exists(path / "cgroup.kill"):
        return cgroup
    cgroup.destroy()
    return None


def destroy_abandoned() -> None:
    """Remove the child cgroups left behind by `totemctl lock` commands that died, and kill the processes in them."""
    parent = own_cgroup()
    with suppress(OSError):
        for path in () if parent is None else find_paths(parent, f"{PREFIX}*"):
            with suppress(OSError):
                Cgroup(path).destroy()
