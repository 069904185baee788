"""Writing of local copies of shared files and directory trees."""

import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from totemd.client import FileEntry, Files
from totemd.files.core.entry import PRIVATE, split


def local_mode(entry: FileEntry) -> int:
    """Return the permission bits for a local copy of a shared file.

    A file from /private keeps only its owner's bits, because the copy is no longer protected by that directory.
    """
    return entry.mode & stat.S_IRWXU if split(entry.path)[:1] == (PRIVATE,) else entry.mode


@contextmanager
def replacing(target: Path, mode: int) -> Iterator[int]:
    """Yield a file descriptor whose content replaces `target` atomically if the block succeeds.

    On failure `target` is unchanged. May raise OSError.
    """
    if target.exists() and not target.is_file():
        # A pipe or device cannot be replaced, so write to it directly.
        yield os.open(target, os.O_WRONLY)
        return
    temporary = target.with_name(f".{target.name[:100]}.{os.urandom(4).hex()}")
    try:
        yield os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
        temporary.replace(target)
    except BaseException as error:
        temporary.unlink(missing_ok=True)
        if isinstance(error, OSError) and error.errno is not None:
            # Report the target's name, because the temporary name means nothing to the user.
            raise OSError(error.errno, error.strerror, str(target)) from None
        raise


def write_file(target: Path, data: bytes, mode: int) -> None:
    """Write a local file atomically. May raise OSError."""
    with replacing(target, mode) as descriptor, os.fdopen(descriptor, "wb") as file:
        file.write(data)


def write_tree(files: Files, path: str, target: Path) -> int:
    """Copy the shared directory `path` into the local directory `target`, and return the number of files."""
    entries = files.list(path, whole=True)
    prefix = path.rstrip("/") + "/"
    target.mkdir(exist_ok=True, mode=local_mode(files.stat(path)) | stat.S_IRWXU)
    count = 0
    for entry in entries:
        destination = target / entry.path.removeprefix(prefix)
        if entry.kind == "directory":
            destination.mkdir(exist_ok=True, mode=local_mode(entry) | stat.S_IRWXU)
        elif entry.kind == "link":
            destination.unlink(missing_ok=True)
            destination.symlink_to(entry.to or "")
        else:
            write_file(destination, files.get(entry.path).data or b"", local_mode(entry))
            count += 1
    return count
