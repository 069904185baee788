"""Watches an active service's file systems, and keeps the directories under them sealed."""

import errno
from collections.abc import Callable, Collection
from math import inf
from typing import Final

import trio

from totemd.ha.core.model.conditions import Condition, Effect, if_any
from totemd.ha.mounts import seal, table
from totemd.ha.runner.sources.source import ServiceSource, Watched
from totemd.host.portability import require_attribute
from totemd.host.shortage.failures import lacking

BROKEN_MOUNT: Final = "broken-mount"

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


class MountWatch(ServiceSource):
    """Does its looks one at a time in a thread, so that a disk that hangs costs only that thread."""

    topic = "mounts"
    follows_changes = False

    def __init__(self, mounted: Callable[[], object]) -> None:
        """`mounted()` is called when a look has found more or fewer mounts."""
        self._mounted = mounted
        self._paths: Collection[str] = ()
        self._is_active = False
        self._sealed: set[str] = set()
        self._unsealed: set[str] = set()
        self._unsealable: list[Condition] = []
        self.failure = ""
        """How a file system has failed. A look that hangs does not clear it, so that no restart keeps such a mount."""

    def concerns(self, service: Watched) -> bool:
        return bool(self._sealed) or any(name.endswith(".mount") for name in service.scope.members)

    def pause_s(self) -> float:
        return POLL_S if self._is_active and self._paths else inf

    @property
    def _has_work(self) -> bool:
        if self._is_active:
            return bool(self._sealed or self._paths)
        return bool(self._sealed) or not self._unsealed.issuperset(self._paths)

    async def follow(self, paths: Collection[str], *, is_active: bool) -> None:
        """Say which mount points the service has, and wait briefly for a look at them."""
        self._paths = paths
        self._is_active = is_active
        if self._has_work:
            with trio.move_on_after(SETTLE_S):
                await self.wait_for_look()

    async def examine(self, service: Watched) -> list[Condition]:
        count = len(self._sealed)
        try:
            if self._has_work:
                await self.in_thread(self._look if self._is_active else self._unseal)
        finally:
            if len(self._sealed) != count:
                self._mounted()
        return [*if_any(BROKEN_MOUNT, self.failure, Effect.FAILS), *self._unsealable]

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
                self._unsealable.append(Condition("unsealed", path, text))
            self._sealed.add(path)
        faults = (fault(mount, host) for mount in mounts.values() if mount.disk)
        self.failure = next(filter(None, faults), "")

    def _unseal(self) -> None:
        # An earlier runner may have sealed them before a power cut.
        paths = {*self._paths, *self._sealed}
        for path in paths:
            seal.unseal(path)
        self._unsealed = paths
        self._sealed = set()
        self._unsealable = []
        self.failure = ""
