"""Keeps the contents that only this replica has, before the other replicas' state replaces them [FIL-6]."""

import errno
import os
import re
import threading
import time
from collections import deque
from collections.abc import Sequence
from itertools import count
from pathlib import Path
from typing import Final

from totemd.files.core.entry import Entry
from totemd.files.erasures import shred
from totemd.host.paths import find_paths, path_is_dir, path_is_file, path_is_symlink
from totemd.host.state import sync_directory

NAMED_MAX: Final = 10
_UNUSABLE_NAME: Final = (errno.ENAMETOOLONG, errno.EINVAL, errno.EILSEQ, errno.EEXIST, errno.EISDIR)
"""The last two arise if a corrupt replica has a file and a directory under one name."""


class ConflictCopies:
    """The directory STATE_DIR/aside, and the copies that have yet to reach it. Thread-safe."""

    def __init__(self, state_directory: Path) -> None:
        self._top = state_directory
        self._lock = threading.Lock()
        self._unsaved: deque[tuple[Path, str, Entry]] = deque()
        """Each with the directory of its conflict, and its path among the shared files."""

    def add(self, files: Sequence[tuple[str, Entry]]) -> str:
        """Save these files, or keep them for the next `flush` if that fails. Return the text for the log."""
        with self._lock:
            directory = self._unused_directory()
            self._unsaved.extend((directory, path, entry) for path, entry in files)
        outcome = f"are saved in {directory}"
        try:
            self.flush()
        except OSError:
            outcome = f"will first be saved in {directory}, once that can be written"
        names = ", ".join(path for path, _ in files[:NAMED_MAX])
        return (
            "the cluster's versions replace contents that only this node has, after a partition or a hardware fault; "
            f"copies with the local changes {outcome}: {names}"
        )

    def flush(self) -> None:
        """Make all copies durable, or raise OSError."""
        with self._lock:
            while self._unsaved:
                directory, path, entry = self._unsaved[0]
                try:
                    self._save(directory, path, entry)
                except OSError as error:
                    # Health shows this text, so it must not have the name of a private file.
                    raise OSError(f"cannot save a conflict copy in {directory}: {error.strerror}") from error
                self._unsaved.popleft()

    def erase(self, paths: re.Pattern[str]) -> None:
        """Overwrite and remove the copies of the files whose paths match. Raise OSError if that fails."""
        self.flush()
        for directory in filter(path_is_dir, find_paths(self._top, "aside/*")):
            for copy in _files_below(directory):
                if paths.fullmatch(f"/{copy.relative_to(directory)}"):
                    shred(copy)

    def _unused_directory(self) -> Path:
        stamp = time.strftime("%Y-%m-%dT%H%M%S")
        reserved = {directory for directory, _, _ in self._unsaved}
        directory = self._top / "aside" / stamp
        numbers = count(2)
        while directory in reserved or os.path.lexists(directory):
            directory = directory.with_name(f"{stamp}-{next(numbers)}")
        return directory

    def _save(self, directory: Path, path: str, entry: Entry) -> None:
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        try:
            _write(directory / path.lstrip("/"), entry.data, self._top)
        except OSError as error:
            if error.errno not in _UNUSABLE_NAME:
                raise
            # No retry would help. Beside the directory, the name cannot be that of another copy.
            _write(directory.with_name(f"{directory.name}.file-{entry.ident}"), entry.data, self._top)


def _files_below(top: Path) -> list[Path]:
    """Return the regular files in a tree, without following links. Raise OSError if a part cannot be read."""
    files = []
    unseen = list(top.iterdir())
    while unseen:
        path = unseen.pop()
        if path_is_symlink(path):
            continue
        if path_is_dir(path):
            unseen += path.iterdir()
        elif path_is_file(path):
            files.append(path)
    return files


def _write(target: Path, data: bytes, top: Path) -> None:
    """Write a file, and fsync it and the directories above it up to `top`. May raise OSError."""
    parents = [top / above for above in target.relative_to(top).parents]
    for parent in reversed(parents):
        parent.mkdir(exist_ok=True, mode=0o700)
    with open(os.open(target, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    for parent in parents:
        sync_directory(parent)
