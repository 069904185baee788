"""Files and whole directories on this machine that are made of those of the cluster."""

import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from totemd.client import FileEntry, Files
from totemd.files.core.entry import PRIVATE, split


def local_mode(entry: FileEntry) -> int:
    """Return the mode for a local copy. A secret is no longer guarded by /private, so only its owner gets rights."""
    return entry.mode & stat.S_IRWXU if split(entry.path)[:1] == (PRIVATE,) else entry.mode


@contextmanager
def replacing(target: Path, mode: int) -> Iterator[int]:
    """A descriptor to write to: the file is there as a whole when this ends well, or as it was. OSError."""
    if target.exists() and not target.is_file():
        # A pipe or a device.
        yield os.open(target, os.O_WRONLY)
        return
    aside = target.with_name(f".{target.name[:100]}.{os.urandom(4).hex()}")
    try:
        yield os.open(aside, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
        aside.replace(target)
    except BaseException as error:
        aside.unlink(missing_ok=True)
        if isinstance(error, OSError) and error.errno is not None:
            # Nobody knows the name that it has meanwhile.
            raise OSError(error.errno, error.strerror, str(target)) from None
        raise


def write_file(target: Path, data: bytes, mode: int) -> None:
    """Have a file on this machine, the whole of it or as it was. OSError."""
    with replacing(target, mode) as descriptor, os.fdopen(descriptor, "wb") as file:
        file.write(data)


def write_tree(files: Files, path: str, target: Path) -> int:
    """Have what lies in a directory in one on this machine; how many files that were."""
    entries = files.list(path, whole=True)
    above = path.rstrip("/") + "/"
    target.mkdir(exist_ok=True, mode=local_mode(files.stat(path)) | stat.S_IRWXU)
    count = 0
    for entry in entries:
        place = target / entry.path.removeprefix(above)
        if entry.kind == "directory":
            place.mkdir(exist_ok=True, mode=local_mode(entry) | stat.S_IRWXU)
        elif entry.kind == "link":
            place.unlink(missing_ok=True)
            place.symlink_to(entry.to or "")
        else:
            write_file(place, files.get(entry.path).data or b"", local_mode(entry))
            count += 1
    return count
