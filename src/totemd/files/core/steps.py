"""The file operations (steps) that make up an atomic change. Each acts on one file, directory or link."""

from totemd.files.core.tree import Rights
from totemd.record import record


@record
class Put:
    """Create or replace a file.

    If `if_version` is set, the write succeeds only if the file currently has that version. Version 0 means that the
    file must not exist.
    """

    target: str | int
    data: bytes
    if_version: int | None = None
    rights: Rights = Rights(0o644)
    lock: str = ""
    token: int = 0
    """If set, the file is removed when `lock` is no longer held with this token."""


@record
class MakeDirectory:
    """Create a directory. With `may_exist`, an existing one is not an error."""

    path: str
    may_exist: bool = False
    rights: Rights = Rights(0o755)


@record
class MakeLink:
    """An operation on the replicated file system that creates a symbolic link at `path`, pointing to `to`."""

    path: str
    to: str
    rights: Rights = Rights(0o777)


@record
class Remove:
    """Remove a file, symbolic link or directory. With `whole`, a directory is removed recursively."""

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
    # Older journals have such changes without this flag, and must replay them as refusals.
    in_private: bool = False
    """Whether this change of mode or ownership is allowed even inside /private, the root-only shared directory."""


@record
class CheckVersion:
    """Reject the change unless an entry has this version. Version 0 means that it must not exist."""

    target: str | int
    version: int


@record
class CheckLock:
    """Reject the change unless a lock is held with this token."""

    name: str
    token: int


type Step = Put | MakeDirectory | MakeLink | Remove | Rename | SetRights | CheckVersion | CheckLock
