"""Download of shared files and directory trees to the local file system."""

import os
import stat
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from totemd.admin.files.paths import ancestors, no_more_open, parent, unreadable_directories
from totemd.client import FileEntry, Files
from totemd.client.errors import Refused
from totemd.errors import printable
from totemd.files.core.entry import split
from totemd.files.core.secrecy import is_confidential
from totemd.files.reserved import is_closed
from totemd.host.paths import path_exists, path_is_file, path_is_symlink
from totemd.presentation.terminal.command import CommandError


def local_mode(entry: FileEntry) -> int:
    """Return the permission bits for a downloaded copy of a shared file. The umask still applies."""
    # The store protects these whatever their own mode is. A local copy lacks that protection.
    is_protected = is_confidential(entry.path, entry.secret) or is_closed(entry.path)
    return entry.mode & stat.S_IRWXU if is_protected else entry.mode


def _shut_out_by(directory_mode: int) -> int:
    """Return the permission bits of those who cannot enter a directory."""
    group = 0 if directory_mode & stat.S_IXGRP else stat.S_IRWXG
    others = 0 if directory_mode & stat.S_IXOTH else stat.S_IRWXO
    return group | others


def shut_out_above(files: Files, path: str, *, stale: bool = False) -> int:
    """Return the permission bits that the directories above `path` make void. A copy of it must not have them."""
    bits = 0
    for above in ancestors(path):
        try:
            bits |= _shut_out_by(files.stat(above, stale=stale).mode)
        except Refused as error:
            if error.code not in ("not_found", "not_a_directory"):
                raise
            # The directory of an older version is gone, and may have been closed.
            return _shut_out_by(0)
    return bits


@contextmanager
def replacing(target: Path, mode: int) -> Iterator[int]:
    """Yield a file descriptor whose content replaces `target` atomically if the block succeeds.

    An existing file does not become more open. On failure `target` is unchanged. May raise OSError.
    """
    if path_exists(target) and not path_is_file(target):
        # A pipe or device cannot be replaced, so write to it directly.
        yield os.open(target, os.O_WRONLY)
        return
    with suppress(FileNotFoundError):
        mode = no_more_open(mode, target.stat().st_mode)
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


def report_unreadable(directories: Sequence[str]) -> None:
    """Print a warning for each shared directory that was skipped because the user may not read it."""
    for path in directories:
        print(f"totemctl: skipped the contents of {printable(path)}: permission denied", file=sys.stderr)


def write_tree(files: Files, path: str, target: Path, *, consistent: bool) -> tuple[int, int, list[str]]:
    """Download `path` from the shared files into the local directory `target`. For a directory, copy its contents.

    Return the number of files copied, the number of leased files skipped, and the directories skipped for lack of
    permission. Existing symbolic links below `target` are replaced, never followed.
    """
    top = files.stat(path, consistent=consistent)
    entries = files.list(path, whole=True, consistent=consistent)
    is_directory = top.kind == "directory"
    above = shut_out_above(files, top.path)
    target.mkdir(exist_ok=True, mode=local_mode(top) & ~above | stat.S_IRWXU if is_directory else 0o777)
    top_directory = top.path if is_directory else parent(top.path)
    directories = {top_directory: target}
    # By directory, the bits of those whom the original keeps out and its copy does not, as it may have existed.
    unguarded = {top_directory: _unguarded(above, top, target)}
    count = leased = 0
    for listed in entries:
        # A leased file may be gone by now, and another file may have got a lease.
        is_read = listed.kind == "file" and not (listed.lease and is_directory)
        entry = files.get(listed.path, consistent=consistent) if is_read else listed
        if entry.lease and is_directory:
            leased += 1
            continue
        if parent(entry.path) not in directories:
            # A link can become a directory between two pages of the listing.
            raise CommandError(
                f"the copy is incomplete, because {printable(parent(entry.path))} changed during the copy: try again"
            )
        destination = directories[parent(entry.path)] / split(entry.path)[-1]
        inherited = unguarded[parent(entry.path)]
        mode = local_mode(entry) & ~inherited
        if path_is_symlink(destination):
            destination.unlink()
        if entry.kind == "directory":
            destination.mkdir(exist_ok=True, mode=mode | stat.S_IRWXU)
            directories[entry.path] = destination
            unguarded[entry.path] = _unguarded(inherited, entry, destination)
        elif entry.kind == "link":
            destination.unlink(missing_ok=True)
            destination.symlink_to(entry.to or "")
        else:
            write_file(destination, entry.data or b"", mode)
            count += 1
    return count, leased, unreadable_directories(files, entries)


def _unguarded(inherited: int, original: FileEntry, copy: Path) -> int:
    own = _shut_out_by(original.mode) if original.kind == "directory" else 0
    return (inherited | own) & ~_shut_out_by(copy.stat().st_mode)
