"""Notes which shared file each rescued file was meant for, so that an erasure finds it ([FIL-41])."""

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.files.erasures import shred
from totemd.host.paths import path_exists

RESCUED: Final = "rescued"
"""The directory of rescued files, in the store's state directory."""

_NOTES: Final = "rescued-paths"


def note_path(copy: Path, path: str) -> None:
    """Record that the existing file `copy` was meant for `path`, and drop the notes of deleted ones."""
    notes = copy.parent.with_name(_NOTES)
    notes.mkdir(mode=0o700, exist_ok=True)
    for name in set(os.listdir(notes)) - set(os.listdir(copy.parent)):
        (notes / name).unlink(missing_ok=True)
    with (notes / copy.name).open("wb") as file:
        file.write(os.fsencode(path))
        file.flush()
        os.fsync(file.fileno())


def erase_rescued(state: Path, paths: re.Pattern[str]) -> None:
    """Overwrite and remove the rescued files whose paths match. Raise OSError if that fails."""
    if not path_exists(state / _NOTES):
        return
    for note in list((state / _NOTES).iterdir()):
        # The user or the mount may have deleted it.
        with suppress(FileNotFoundError):
            if paths.fullmatch(os.fsdecode(note.read_bytes())):
                shred(state / RESCUED / note.name)
                note.unlink()
