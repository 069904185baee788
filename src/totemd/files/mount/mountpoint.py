"""Inspects the mount point of the shared files, and write-protects it while they are not mounted.

The protection (the *guard*) is the directory's immutable attribute, which also stops root and survives crashes and
reboots. Where that attribute cannot be set, as in unprivileged containers, an empty read-only tmpfs covers the
directory until the next boot. In both cases the shared files are mounted on top.
"""

import ctypes
import errno
import fcntl
import os
import shutil
import time
import zlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final
lazy import tempfile

from totemd.errors import MachineError, OperatorError, printable
from totemd.files import MOUNTPOINT
from totemd.host.mounts import Mount, each_mount
from totemd.host.portability import set_immutable, system_call

FILES: Final = "totemd-files"
"""The device name that /proc/mounts shows for the FUSE mount of the replicated file system."""

GUARD_TMPFS: Final = "totemd-guard"
"""The device name in /proc/mounts of the read-only tmpfs that write-protects the mount point while it is unused."""

ATTEMPTS: Final = 5
"""Maximum number of attempts to empty and write-protect the mount point while some process keeps writing into it."""

LOCK_FILE: Final = "/run/totemd-mountpoints.lock"

DEAD_MOUNT_ERRORS: Final = errno.ENOTCONN, errno.ECONNABORTED
"""The errors from a FUSE mount whose server has ended: before the request, or during it."""

_LINKS_MAX: Final = 40
_LOCAL_FILES_INFIX: Final = ".local-"

# From mount(2), umount2(2) and ioctl_iflags(2).
_MS_RDONLY: Final = 1
_MNT_DETACH: Final = 2

Log = Callable[[str, str], None]


def mounted_source(directory: Path) -> str | None:
    """Return the device name in /proc/mounts of the topmost mount at `directory`, or None if nothing is mounted.

    A hung mount does not block this call.
    """
    mount = topmost_mount(directory)
    return None if mount is None else mount.source


def topmost_mount(directory: Path) -> Mount | None:
    """Return the mount that is visible at `directory`, if any. A hung mount does not block this call."""
    wanted = str(_resolved(directory))
    topmost = None
    for mount in each_mount():
        if mount.path == wanted:
            topmost = mount
    return topmost


def is_mounted() -> bool:
    """Return whether the shared files are in place at MOUNTPOINT. Never blocks, and raises OSError."""
    return mounted_source(Path(MOUNTPOINT)) == FILES


def _resolved(directory: Path) -> Path:
    """Resolve the symbolic links in a mount point's path without a stat(2) of the mount point, which could hang."""
    for _ in range(_LINKS_MAX):
        directory = Path(os.path.normpath(Path(os.path.realpath(directory.parent), directory.name)))
        try:
            directory = directory.parent / directory.readlink()
        except OSError:
            break
    return directory


@contextmanager
def locked(directory: Path) -> Iterator[None]:
    """Hold a lock that keeps other totemd processes from mounting on `directory` or changing its write protection."""
    # systemd may start such processes concurrently. If /run is not writable, systemd is not running, so no lock is
    # taken.
    with ExitStack() as opened:
        with suppress(OSError):
            descriptor = os.open(LOCK_FILE, os.O_RDWR | os.O_CREAT, 0o600)
            opened.callback(os.close, descriptor)
            fcntl.lockf(descriptor, fcntl.LOCK_EX, 1, zlib.crc32(os.fsencode(_resolved(directory))))
        yield


def unmount(directory: Path) -> None:
    """Detach the topmost mount, even while it is in use."""
    try:
        system_call("umount2", os.fsencode(directory), _MNT_DETACH)
    except OSError as error:
        # EINVAL: it is unmounted already.
        if error.errno != errno.EINVAL:
            raise MachineError(f"cannot unmount {directory}: {error.strerror}") from error


def guard(directory: Path, log: Log, *, move_aside: bool) -> None:
    """Write-protect the mount point, so that writes to it fail while the shared files are not mounted.

    Do nothing if the shared files are mounted now. With `move_aside`, any local files in the directory are moved to a
    new sibling directory. Without it, such files cause an OperatorError.
    """
    directory = _resolved(directory)
    try:
        with locked(directory):
            if _live_source(directory) is None:
                directory.mkdir(parents=True, exist_ok=True)
                _protect_unmounted(directory, move_aside=move_aside)
    except OSError as error:
        raise MachineError(f"cannot write-protect the mount point {directory}: {error.strerror or error}") from error
    if text := about_local_files(directory):
        log("warning", text)


def remove_guard(directory: Path) -> None:
    """Remove any write protection from the mount point. Raise OperatorError if the shared files are mounted."""
    try:
        with locked(directory), suppress(FileNotFoundError):
            if _live_source(directory) == FILES:
                raise OperatorError(
                    f"cannot remove the write protection while {directory} is mounted: "
                    "run `systemctl stop totemd-files-mount`, then try again"
                )
            _release(directory)
    except OSError as error:
        raise MachineError(
            f"cannot remove the write protection of the mount point {directory}: {error.strerror}"
        ) from error


def about_local_files(directory: Path) -> str:
    """Return a warning about files that were written to the mount point while nothing was mounted, or "".

    The warning says where those files were moved.
    """
    try:
        found = sorted(
            name for name in os.listdir(directory.parent) if name.startswith(directory.name + _LOCAL_FILES_INFIX)
        )
    except OSError:
        return ""
    places = ", ".join(printable(str(directory.parent / name)) for name in found)
    return places and (
        f"files that were written to {directory} while it was not mounted are not shared, and were moved to {places}. "
        "Copy what you need into the shared files, then remove the rest"
    )


def _live_source(directory: Path) -> str | None:
    """Unmount stale mounts at `directory`, and return the device name of the remaining mount, or None.

    A mount of the replicated file system is stale if its FUSE server is gone. Raise OperatorError if the caller is not
    root, or if an unrelated file system is mounted there.
    """
    # totemd mounts either the shared files or the tmpfs that write-protects the directory.
    if os.geteuid() != 0:
        raise OperatorError(f"only root can change the write protection of the mount point {directory}")
    while (source := mounted_source(directory)) == FILES and _is_dead(directory):
        unmount(directory)
    if source not in (FILES, GUARD_TMPFS, None):
        raise OperatorError(f"another file system is mounted at {directory}: unmount it, or name another directory")
    return source


def _is_dead(directory: Path) -> bool:
    try:
        os.statvfs(directory)
    except OSError as error:
        return error.errno in DEAD_MOUNT_ERRORS
    return False


def _protect_unmounted(directory: Path, *, move_aside: bool) -> None:
    # The descriptor still sees the directory under the tmpfs.
    bare = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        for _ in range(ATTEMPTS):
            if not os.listdir(bare):
                _protect(directory)
                # Another process may have written just before.
                if not os.listdir(bare):
                    return
            if not move_aside:
                _release(directory)
                raise OperatorError(
                    f"the mount point {directory} is not empty: empty it, or add --move-aside "
                    "to move its contents to a new directory beside it"
                )
            _release(directory)
            _move_aside(directory)
    finally:
        os.close(bare)
    raise MachineError(
        f"cannot write-protect {directory}: a process keeps writing to it. Stop that process, then try again"
    )


def _move_aside(directory: Path) -> None:
    prefix = f"{directory.name}{_LOCAL_FILES_INFIX}{time.strftime('%Y%m%d-%H%M%S')}-"
    # Only root may enter it.
    aside = Path(tempfile.mkdtemp(prefix=prefix, dir=directory.parent))
    for name in os.listdir(directory):
        with suppress(FileNotFoundError):
            shutil.move(directory / name, aside / name)


def _protect(directory: Path) -> None:
    try:
        _set_immutable(directory, immutable=True)
    except OSError:
        flags = ctypes.c_ulong(_MS_RDONLY)
        system_call("mount", GUARD_TMPFS.encode(), os.fsencode(directory), b"tmpfs", flags, b"mode=755,size=4k")


def _release(directory: Path) -> None:
    if mounted_source(directory) == GUARD_TMPFS:
        unmount(directory)
    try:
        _set_immutable(directory, immutable=False)
    except OSError as error:
        # The file system has no such attribute.
        if error.errno not in (errno.ENOTTY, errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSYS):
            raise


def _set_immutable(directory: Path, *, immutable: bool) -> None:
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        set_immutable(descriptor, immutable=immutable)
    finally:
        os.close(descriptor)
