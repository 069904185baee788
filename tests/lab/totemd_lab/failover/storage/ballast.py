"""Fills a file system, until a fraction of what ordinary users can have is left."""

import os
import tempfile
from pathlib import Path


def take_bytes(directory: Path, leaving: float) -> None:
    directory.chmod(0o777)
    found = os.statvfs(directory)
    usable = found.f_blocks - found.f_bfree + found.f_bavail
    with tempfile.NamedTemporaryFile(dir=directory, delete=False) as file:
        os.posix_fallocate(file.fileno(), 0, (found.f_bavail - int(usable * leaving)) * found.f_frsize)


def take_inodes(directory: Path, leaving: float) -> None:
    directory.chmod(0o777)
    found = os.statvfs(directory)
    # An earlier call's files take no inode, so each name must be new.
    for _ in range(found.f_favail - int(found.f_files * leaving)):
        os.close(tempfile.mkstemp(dir=directory)[0])
