"""Finds what keeps a daemon from using a directory: a read-only or full disk, an immutable file, or permissions.

The daemon and root get the same answer, although root may read and write more than the daemon's user.
"""

import errno
import os
import stat
import tempfile
from contextlib import suppress
from pathlib import Path

from totemd.diagnosis.finding import Finding, found
from totemd.host.paths import find_visible_paths, path_is_dir


def access_fault(directory: Path) -> Finding | None:
    """Return the fault, or None if there is none, or if this user may not look."""
    with suppress(OSError):
        if os.geteuid() not in (0, directory.stat().st_uid) or not path_is_dir(directory):
            return None
        if os.statvfs(directory).f_flag & os.ST_RDONLY:
            return found("disk.read_only", directory=str(directory))
        files = sorted(find_visible_paths(directory, "*"))
        changes = sorted(find_visible_paths(directory, "changes/*"))
        for path in (directory, *files, *changes):
            if (fault := _file_fault(path, directory)) is not None:
                return fault
        return write_fault(directory, 1)
    return None


def _file_fault(path: Path, directory: Path) -> Finding | None:
    with suppress(FileNotFoundError):
        status, code = path.stat(), None
        needed = stat.S_IRWXU if stat.S_ISDIR(status.st_mode) else stat.S_IRUSR | stat.S_IWUSR
        if status.st_mode & needed != needed:
            code = "disk.mode" if status.st_uid != 0 else None
        elif os.geteuid() in (0, status.st_uid) and not os.access(path, os.W_OK):
            code = "disk.immutable"
        elif not os.access(path, os.R_OK):
            code = "disk.owner"
        if code:
            return found(code, path=str(path), directory=str(directory), mode=stat.S_IMODE(status.st_mode))
    return None


def write_fault(directory: Path, size_bytes: int) -> Finding | None:
    """Write a temporary file, and return the fault if that fails."""
    try:
        with tempfile.TemporaryFile(dir=directory) as file:
            file.write(bytes(size_bytes))
            file.flush()
            os.fsync(file.fileno())
    except OSError as error:
        code = "disk.full" if error.errno in (errno.ENOSPC, errno.EDQUOT) else "disk.error"
        return found(code, directory=str(directory), error=error.strerror, errno=error.errno)
    return None
