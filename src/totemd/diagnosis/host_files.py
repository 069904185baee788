"""Finds what keeps a daemon from using a directory: a read-only or full disk, an immutable file, or permissions.

The daemon and root get the same answer, although root may read and write more than the daemon's user.
"""

import errno
import os
import stat
import tempfile
from contextlib import suppress
from pathlib import Path
from shlex import quote

from totemd.diagnosis.remedies import DENIED, IMMUTABLE, READ_ONLY, disk_repair


def access_fault(directory: Path) -> tuple[str, str] | None:
    """Return the fault and its remedy, or None if there is none, or if this user may not look."""
    with suppress(OSError):
        if os.geteuid() not in (0, directory.stat().st_uid) or not directory.is_dir():
            return None
        if os.statvfs(directory).f_flag & os.ST_RDONLY:
            return f"{directory} is on a read-only file system", disk_repair(str(directory), READ_ONLY)
        for path in (directory, *sorted(directory.glob("*")), *sorted(directory.glob("changes/*"))):
            if (fault := _file_fault(path)) is not None:
                return fault[0], disk_repair(str(directory), fault[1])
        return _write_fault(directory)
    return None


def _file_fault(path: Path) -> tuple[str, str] | None:
    """Return what is wrong with a file, and the error that the daemon gets."""
    with suppress(FileNotFoundError):
        found = path.stat()
        needed = stat.S_IRWXU if stat.S_ISDIR(found.st_mode) else stat.S_IRUSR | stat.S_IWUSR
        if found.st_mode & needed != needed:
            if found.st_uid != 0:
                return f"{path} has mode {stat.S_IMODE(found.st_mode):04o}", DENIED
        elif os.geteuid() in (0, found.st_uid) and not os.access(path, os.W_OK):
            return f"{path} is immutable", IMMUTABLE
        elif not os.access(path, os.R_OK):
            return f"{path} belongs to another user", DENIED
    return None


def _write_fault(directory: Path) -> tuple[str, str] | None:
    try:
        with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
            file.write(b"?")
            os.fsync(file.fileno())
    except OSError as error:
        shown, is_full = quote(str(directory)), error.errno in (errno.ENOSPC, errno.EDQUOT)
        remedy = f"free some space (`df -h {shown}`, `df -i {shown}`)" if is_full else "check `dmesg` for disk errors"
        return f"{directory} cannot be written: {error.strerror}", remedy
    return None
