"""A directory of compiler output, which several builds can use at the same time.

Each entry is one zip file, named after the digest of its inputs. Its checksums turn a damaged entry into a missing one.
"""

import fcntl
import hashlib
import os
import re
import sys
import zipfile
import zlib
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

SIZE_MAX: Final = 500_000_000
"""The entries' total size in bytes, above which the least recently used ones are deleted."""

_ENTRY: Final = re.compile(r"[0-9a-f]{64}\.(zip|new)")


def digest(*parts: str | bytes) -> str:
    """Return a key that depends on all `parts` and on the borders between them."""
    total = hashlib.sha256()
    for part in parts:
        data = os.fsencode(part)
        total.update(hashlib.sha256(data).digest())
    return total.hexdigest()


def digest_files(directory: Path, files: Iterable[Path]) -> str:
    """Return a key that depends on the contents of `files`, and on their paths relative to `directory`."""
    return digest(*(digest(str(file.relative_to(directory)), file.read_bytes()) for file in sorted(files)))


class Cache:
    """Keeps files under keys. Without a directory it keeps nothing. Its failures only cost time."""

    def __init__(self, directory: Path | None) -> None:
        self._directory = directory
        self._is_writable = False
        """True while this process holds the lock, until a write fails."""

    def fetch(self, key: str, into: Path) -> bool:
        """Write the files that are kept under `key` into a directory. Return False if there are none."""
        if self._directory is None:
            return False
        entry = self._directory / f"{key}.zip"
        try:
            with zipfile.ZipFile(entry) as archive:
                files = [(member, archive.read(member)) for member in archive.infolist()]
        except OSError, EOFError, zipfile.BadZipFile, zlib.error:
            return False
        for member, content in files:
            file = into / member.filename
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(content)
            file.chmod(member.external_attr >> 16 & 0o777)
        # The entry may belong to another user.
        with suppress(OSError):
            os.utime(entry)
        return True

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Allow `store`, after waiting for other builds that write. They may be producing the same entries."""
        if self._directory is None:
            yield
            return
        with ExitStack() as stack:
            with self._warning():
                self._directory.mkdir(parents=True, exist_ok=True)
                lock = stack.enter_context((self._directory / "lock").open("a"))
                fcntl.flock(lock, fcntl.LOCK_EX)
                self._is_writable = True
                _prune(self._directory)
            try:
                yield
            finally:
                self._is_writable = False

    def store(self, key: str, directory: Path, files: Iterable[Path]) -> None:
        """Keep `files` under `key`, with their paths relative to `directory`."""
        if self._directory is None or not self._is_writable:
            return
        unfinished = self._directory / f"{key}.new"
        with self._warning():
            with zipfile.ZipFile(unfinished, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive:
                for file in files:
                    archive.write(file, file.relative_to(directory))
            unfinished.rename(unfinished.with_suffix(".zip"))

    @contextmanager
    def _warning(self) -> Iterator[None]:
        """Report an OSError, and stop writing."""
        try:
            yield
        except OSError as error:
            self._is_writable = False
            print(f"the compiled files are not kept in {self._directory}: {error}", file=sys.stderr)


def _prune(directory: Path) -> None:
    """Delete the least recently used entries beyond SIZE_MAX, and no other files."""
    entries = {file: file.stat() for file in directory.iterdir() if _ENTRY.fullmatch(file.name)}
    size = 0
    for file in sorted(entries, key=lambda file: entries[file].st_mtime, reverse=True):
        size += entries[file].st_size
        if size > SIZE_MAX:
            file.unlink()
