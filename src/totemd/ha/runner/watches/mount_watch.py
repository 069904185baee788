"""Watches an active service's file systems, and keeps the directories under them sealed."""

import errno
from collections.abc import Callable, Collection
from contextlib import suppress
from math import inf
from typing import Final

import trio

from totemd.ha.core.model.reports import Caveat
from totemd.ha.mounts import seal, table
from totemd.host.portability import require_attribute
from totemd.host.shortage.failures import SHORTAGES, lacking
from totemd.host.shortage.threads import in_thread

POLL_S: Final = 1.0
SETTLE_S: Final = 1.0
"""How long a start or stop waits for a look that a slow disk holds up."""


def fault(mount: table.Mount, host: list[table.Mount]) -> str:
    """Return how a disk's file system has failed, or "". This can block."""
    options = mount.super_options.split(",")
    # After an error, the kernel changes only the file system's flag. `mount -o remount,ro` changes the mount's too.
    original = next(one for one in host if one.device == mount.device)
    is_meant_writable = mount.options.startswith("rw") and original.options.startswith("rw")
    if "emergency_ro" in options or ("ro" in options and is_meant_writable):
        return f"the file system at {mount.path} has become read-only after an error"
    try:
        require_attribute(mount.path, "user.totemd")
    except OSError as error:
        if error.errno in (errno.EIO, errno.ENOTCONN):
            return f"the file system at {mount.path} has shut down, or cannot be read"
    return ""


class MountWatch:
    """Does its looks one at a time in a thread, so that a disk that hangs costs only that thread."""

    def __init__(self, changed: Callable[[], object]) -> None:
        self._changed = changed
        self._paths: Collection[str] = ()
        self._is_active = False
        self._sealed: set[str] = set()
        self._unsealed: set[str] = set()
        self._due, self._looked = trio.Event(), trio.Event()
        self.failure = ""
        self.warnings: tuple[Caveat, ...] = ()

    async def follow(self, paths: Collection[str], *, is_active: bool) -> None:
        """Say which mount points the service has, and wait briefly for a look at them."""
        self._paths, self._is_active = paths, is_active
        if self._sealed or (paths if is_active else not self._unsealed.issuperset(paths)):
            self._due.set()
            with trio.move_on_after(SETTLE_S):
                await self._looked.wait()

    async def run(self) -> None:
        """Watch until cancelled."""
        while True:
            with trio.move_on_after(POLL_S if self._is_active and self._paths else inf):
                await self._due.wait()
            looked, self._looked, self._due = self._looked, trio.Event(), trio.Event()
            before = self.failure, self.warnings, len(self._sealed)
            with suppress(OSError), SHORTAGES.tolerated():
                await in_thread(self._look if self._is_active else self._unseal, abandon_on_cancel=True)
            looked.set()
            if before != (self.failure, self.warnings, len(self._sealed)):
                self._changed()

    def _look(self) -> None:
        host = table.read()
        mounts = {mount.path: mount for mount in host if mount.path in self._paths}
        for path in mounts.keys() - self._sealed:
            self._unsealed.discard(path)
            try:
                seal.seal(mounts[path])
            except OSError as error:
                if lacking(error):
                    raise
                text = f"cannot write-protect the directory under {path} ({error.strerror}): never use umount -l on it"
                self.warnings += (Caveat(f"unsealed:{path}", text),)
            self._sealed.add(path)
        faults = (fault(mount, host) for mount in mounts.values() if mount.disk)
        self.failure = next(filter(None, faults), "")

    def _unseal(self) -> None:
        # An earlier runner may have sealed them before a power cut.
        paths = {*self._paths, *self._sealed}
        for path in paths:
            seal.unseal(path)
        self._unsealed, self._sealed, self.failure, self.warnings = paths, set(), "", ()
