"""Makes the directories that a mount hides immutable, so that writes fail if the mount goes away.

systemd stops the units when it sees `umount -l`, but until then they would write to the host's own disk.
"""

import os
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from typing import Final

from totemd.ha.mounts import table
from totemd.ha.mounts.stack import opened
from totemd.host.portability import (
    is_immutable,
    require_attribute,
    set_attribute,
    set_immutable,
    system_call,
    system_result,
)

DIRECTORIES_MAX: Final = 1000

_MARK: Final = "trusted.totemd.sealed"
"""Tells our flag from an administrator's, also after a power cut."""
_SYS_OPEN_TREE: Final = 428
_OPEN_TREE_CLONE: Final = 1


def seal(mount: table.Mount) -> None:
    """Protect what lies under a mount. Raises OSError."""
    # An overlay, or a directory that is bound to itself, works on what it hides.
    if mount.kind == "overlay" or table.is_below(mount.source, [mount.path]):
        return
    with ExitStack() as stack:
        hidden = list(_directories(_uncovered(mount.path, stack)))
        if mount.root != "/" and any(os.path.samefile(one, mount.path) for one in hidden):
            return
        for path in hidden:
            with opened(path, os.O_DIRECTORY | os.O_NOFOLLOW) as directory:
                if not is_immutable(directory):
                    set_attribute(directory, _MARK, b"")
                    set_immutable(directory, immutable=True)


def unseal(mount_point: str) -> None:
    """Undo `seal`, if it was done."""
    with suppress(OSError), ExitStack() as stack:
        for path in _directories(_uncovered(mount_point, stack)):
            with suppress(OSError), opened(path, os.O_DIRECTORY | os.O_NOFOLLOW) as directory:
                require_attribute(f"/proc/self/fd/{directory}", _MARK)
                set_immutable(directory, immutable=False)
                system_call("fremovexattr", directory, _MARK.encode())


def _uncovered(mount_point: str, stack: ExitStack) -> str:
    """Return a path to the directory itself, through a copy of its parent's mount that has no submounts."""
    parent, name = os.path.split(mount_point)
    copy = system_result("syscall", _SYS_OPEN_TREE, -1, os.fsencode(parent), _OPEN_TREE_CLONE | os.O_CLOEXEC)
    stack.callback(os.close, copy)
    return f"/proc/self/fd/{copy}/{name}"


def _directories(top: str) -> Iterator[str]:
    found = [top]
    for path in found:
        yield path
        with os.scandir(path) as entries:
            found += sorted(entry.path for entry in entries if entry.is_dir(follow_symlinks=False))
        del found[DIRECTORIES_MAX:]
