"""The file operations (steps) that make up an atomic change. Each acts on one file, directory or link."""

from typing import TypeAlias

from totemd.files.core.tree import Rights
from totemd.record import record


@record
class Put:
    """Create or replace a file. With `if_version`, the file must have that version; 0 means that it must not exist."""

    target: str | int
    data: bytes
    if_version: int | None = None
    rights: Rights = Rights(0o644)


@record
class MakeDirectory:
    """Create a directory. With `may_exist`, an existing one is not an error."""

    path: str
    may_exist: bool = False
    rights: Rights = Rights(0o755)


@record
class MakeLink:
    """Create a symbolic link with the target `to`."""

    path: str
    to: str
    rights: Rights = Rights(0o777)


@record
class Remove:
    """Remove a file, link or directory. If `whole` is true, a directory is removed with its contents."""

    target: str | int
    whole: bool = False
    if_version: int | None = None


@record
class Rename:
    """Rename or move a file, link or directory. If `replaces` is true, an existing destination is overwritten."""

    target: str | int
    to: str
    replaces: bool = True


@record
class SetRights:
    """Set an entry's mode, owner, group or modification time. Fields that are None stay unchanged."""

    target: str | int
    mode: int | None = None
    owner: str | None = None
    group: str | None = None
    mtime_ns: int | None = None
    # Older releases of totemd-files forbid such changes, and cannot decode this field.
    in_private: bool = False
    """Whether this operation may change permissions inside /private, the root-only directory."""


Step: TypeAlias = Put | MakeDirectory | MakeLink | Remove | Rename | SetRights
