"""Tests of paths that tell "it is not there" from "that is unknown".

After any error, `Path.glob` finds nothing, and `Path.exists` and its relatives answer False. The state on a failing
disk would then count as absent. These functions raise OSError instead.
"""

import errno
import fnmatch
import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import Final

_ABSENT: Final = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


def path_exists(path: Path) -> bool:
    """Return whether the path leads to a file of any type."""
    return _mode(path) is not None


def path_is_file(path: Path) -> bool:
    """Return whether the path leads to a regular file."""
    return stat.S_ISREG(_mode(path) or 0)


def path_is_dir(path: Path) -> bool:
    """Return whether the path leads to a directory."""
    return stat.S_ISDIR(_mode(path) or 0)


def path_is_symlink(path: Path) -> bool:
    """Return whether the path itself is a symbolic link."""
    return stat.S_ISLNK(_mode(path, follow_symlinks=False) or 0)


def find_paths(directory: Path, pattern: str) -> Iterator[Path]:
    """Yield the paths below `directory` that match a pattern such as `*.d/*.conf`, in which `**` is not special."""
    return _find(directory, pattern, _ABSENT)


def find_visible_paths(directory: Path, pattern: str) -> Iterator[Path]:
    """Like `find_paths`, but leave out the directories that this user may not read. Only for reports and advice."""
    return _find(directory, pattern, (*_ABSENT, errno.EACCES, errno.EPERM))


def _find(directory: Path, pattern: str, ignored_errors: tuple[int, ...]) -> Iterator[Path]:
    first, _, rest = pattern.partition("/")
    try:
        if any(wildcard in first for wildcard in "*?["):
            names = fnmatch.filter(os.listdir(directory), first)
        else:
            names = [first] if path_exists(directory / first) else []
    except OSError as error:
        if error.errno not in ignored_errors:
            raise
        return
    for name in names:
        if rest:
            yield from _find(directory / name, rest, ignored_errors)
        else:
            yield directory / name


def _mode(path: Path, *, follow_symlinks: bool = True) -> int | None:
    try:
        return path.stat(follow_symlinks=follow_symlinks).st_mode
    except OSError as error:
        if error.errno not in _ABSENT:
            raise
        return None
    except ValueError:
        # No file has a name with a null byte, or one that cannot be encoded.
        return None
