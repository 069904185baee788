"""What can be done with an entry, as records."""

from typing import TypeAlias

from totemd.files.core.tree import Rights
from totemd.record import record


@record
class Put:
    """Have a file with this content; see `Tree.put`."""

    target: str | int
    data: bytes
    if_version: int | None = None
    rights: Rights = Rights(0o644)


@record
class MakeDirectory:
    """Have a directory; with `may_exist` it may be there already."""

    path: str
    may_exist: bool = False
    rights: Rights = Rights(0o755)


@record
class MakeLink:
    """Have a symbolic link that leads `to` there."""

    path: str
    to: str
    rights: Rights = Rights(0o777)


@record
class Remove:
    """Have it no more; `whole`: with all that is in it."""

    target: str | int
    whole: bool = False
    if_version: int | None = None


@record
class Rename:
    """Have it elsewhere; `replaces`: instead of what is there."""

    target: str | int
    to: str
    replaces: bool = True


@record
class SetRights:
    """Change what is not None."""

    target: str | int
    mode: int | None = None
    owner: str | None = None
    group: str | None = None
    mtime_ns: int | None = None
    in_private: bool = False
    """Whether an entry below /private may get other rights. Older stores refuse that, and cannot decode this field."""


Step: TypeAlias = Put | MakeDirectory | MakeLink | Remove | Rename | SetRights
