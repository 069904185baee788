"""`totemctl files backup` and `totemctl files import`, which work on all files at once."""

import bz2
import errno
import gzip
import lzma
import os
import stat
import sys
import tarfile
from argparse import Namespace
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import IO, Any, Final

from totemd.admin.files.archives import backup_files
from totemd.admin.files.importing import import_files
from totemd.admin.files.source_bounds import Bounds, open_tar
from totemd.cli.files.command import store_session
from totemd.cli.files.trees import replacing, report_unreadable
from totemd.diagnosis.names import counted
from totemd.files.core.entry import PRIVATE
from totemd.host.paths import path_is_file
from totemd.host.state import sync_directory
from totemd.presentation.render import jsonable
from totemd.presentation.terminal.command import CommandError, print_result
from totemd.presentation.terminal.operations import print_outcome

COMPRESSIONS: Final[Mapping[str, Callable[..., Any]]] = {
    ".gz": gzip.open,
    ".tgz": gzip.open,
    ".bz2": bz2.open,
    ".xz": lzma.open,
}
"""A map from an archive's file name suffix, such as ".gz", to the function that opens it with that compression."""


def backup(arguments: Namespace) -> int:
    """Run `totemctl files backup`."""
    with store_session(arguments) as session:
        done = backup_files(session, partial(_archive, arguments.file), arguments.stale)
    report_unreadable(done.unreadable)
    if done.left_out:
        print(f"totemctl: skipped {counted(done.left_out, 'file')}: permission denied", file=sys.stderr)
    if arguments.file != "-":
        text = f"Wrote {counted(done.entries, 'entry', 'entries')} to {arguments.file}."
        print_result(arguments, text, file=arguments.file, **jsonable(done), warnings=session.warnings)
    return 1 if done.left_out or done.unreadable else 0


@contextmanager
def _archive(file: str, find_problem: Callable[[], str]) -> Iterator[IO[bytes]]:
    """Open `file`, or standard output for "-". If there is a problem, refuse to replace an archive that has entries."""
    target, is_piped = Path(file), file == "-"
    if is_piped and sys.stdout.isatty():
        raise CommandError("refusing to write an archive to a terminal: name a file, or use a pipe")
    compress = COMPRESSIONS.get(target.suffix)
    with (
        backup_output(None if is_piped else target) as out,
        compress(out, "wb") if compress else nullcontext(out) as packed,
    ):
        yield packed
        problem = find_problem()
        if problem and not is_piped and _is_archive_with_entries(target):
            raise CommandError(f"refusing to replace the archive {file}, because {problem}: name a new file")


@contextmanager
def backup_output(target: Path | None) -> Iterator[IO[bytes]]:
    """Yield standard output, or a file that replaces `target` atomically and survives a crash. May raise OSError."""
    # Only the owner may read a backup, because it contains the secrets.
    opened = replacing(target, 0o600) if target else nullcontext(os.dup(sys.stdout.fileno()))
    with opened as descriptor, os.fdopen(descriptor, "wb") as out:
        yield out
        out.flush()
        if stat.S_ISREG(os.fstat(descriptor).st_mode):
            os.fsync(descriptor)
    try:
        if target:
            sync_directory(target.parent)
    except OSError as error:
        # The directory may be write-only, or on a file system that cannot sync directories, such as /dev/fd.
        if error.errno not in (errno.EACCES, errno.EINVAL):
            raise


def _is_archive_with_entries(path: Path) -> bool:
    if not path_is_file(path):
        return False
    try:
        # A backup without files has only these two directories.
        with path.open("rb") as file, open_tar(path, file, Bounds(entries=2, content_bytes=0)) as archive:
            return any(member.name not in (".", PRIVATE) for member in archive)
    except CommandError:
        return True
    except tarfile.TarError, ValueError, IndexError:
        return False


def import_(arguments: Namespace) -> int:
    """Run `totemctl files import`."""
    source = Path("/dev/stdin" if arguments.source == "-" else arguments.source)
    with store_session(arguments) as session:
        done = import_files(session, source, arguments.replace, arguments.without_private)
    return print_outcome(arguments, session, done, f"Imported {done.entries} entries from {source}.")
