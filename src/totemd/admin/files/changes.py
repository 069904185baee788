"""The operations that change shared files. Each is one transaction, which the store checks and records."""

from collections.abc import Mapping, Sequence
from typing import Annotated, Final, Literal

from totemd.admin.errors import CommandError
from totemd.admin.files.paths import ancestors, below, find, kind_of
from totemd.admin.operation import Declaration, Field, operation
from totemd.admin.session import Session
from totemd.client.errors import Refused
from totemd.files.core.entry import PATH_BYTES_MAX
from totemd.record import record

FilePath = Annotated[str, Field("Path", 1, PATH_BYTES_MAX, r"^[^\x00]+$")]
Version = Annotated[int, Field("Version", 1, 2**63 - 1)]

LOCAL: Final = (
    Declaration(
        "Run under a lock",
        "lock NAME -- COMMAND",
        summary="Hold a lock while a command runs.",
        local="It runs a program on this host. Programs elsewhere use the routes below /locks.",
    ),
)


@record
class Written:
    """A change of `paths`, and the version of the shared files after it."""

    paths: tuple[str, ...]
    version: int
    changed: bool = True
    warnings: tuple[str, ...] = ()


def _apply(session: Session, steps: Sequence[Mapping[str, object]], *paths: str) -> Written:
    return Written(paths, session.store.change(steps))


@operation(Declaration("Write a file", "files put PATH FILE", route="PUT /files/{path*}", right="files_change"))
def put_file(
    session: Session,
    path: FilePath,
    data: bytes,
    mode: int | None = None,
    if_version: int | None = None,
    default_mode: Annotated[int | None, Field("Mode of a new file", local=True)] = None,
    secret: Annotated[bool, Field("Secret", local=True)] = False,
) -> Written:
    """Create or replace a file on all nodes."""
    put = {"do": "put", "path": path, "data": data, "if_version": if_version}
    if secret:
        put["secret"] = True
    if mode is None:
        new_mode = (0o644 if default_mode is None else default_mode) & ~session.umask
        return _apply(session, [{**put, "mode": new_mode & 0o700 if secret else new_mode}], path)
    try:
        # The mode in the put step applies only if the file is new.
        return _apply(session, [{**put, "mode": mode}, {"do": "rights", "path": path, "mode": mode}], path)
    except Refused as refusal:
        # Only a file's owner may set its mode, but other writers may name the mode that it has.
        entry = find(session.store, path) if refusal.code == "access" else None
        if entry is None or entry.mode != mode:
            raise
        return _apply(session, [{**put, "if_version": entry.version if if_version is None else if_version}], path)


@operation(
    Declaration(
        "Delete",
        "files rm PATH",
        risk="Each node keeps the deleted content for at most 14 days.",
        route="DELETE /files/{path*}",
        right="files_change",
    )
)
def delete_file(
    session: Session, paths: Sequence[str], recursive: bool = False, if_version: int | None = None
) -> Written:
    """Delete files, links or directories. A directory must be empty, unless `recursive` is set."""
    if if_version is not None and len(paths) > 1:
        raise CommandError("--if-version requires a single path", "usage")
    step = {"do": "remove", "whole": recursive, "if_version": if_version}
    return _apply(session, [{**step, "path": path} for path in paths], *paths)


@operation(Declaration("Move", "files mv PATH TO", route="POST /file-moves", right="files_change"))
def move_file(session: Session, path: FilePath, to: FilePath, no_clobber: bool = False) -> Written:
    """Rename a file, link or directory, or move it into the existing directory `to`."""
    if kind_of(session.store, to) == "directory":
        to = below(to, path.rstrip("/").rpartition("/")[2])
    return _apply(session, [{"do": "rename", "path": path, "to": to, "replaces": not no_clobber}], path, to)


@operation(
    Declaration("Create a directory", "files mkdir PATH", route="PUT /directories/{path*}", right="files_change")
)
def make_directory(
    session: Session,
    paths: Sequence[str],
    mode: int | None = None,
    owner: str | None = None,
    parents: bool = False,
    existing: Literal["refuse", "keep", "update"] = "refuse",
    if_version: int | None = None,
) -> Written:
    """Create directories. `existing` says what happens to one that exists: "update" gives it the mode and owner."""
    steps: list[dict[str, object]] = []
    changed, may_exist = False, existing != "refuse"
    usual_mode = 0o755 & ~session.umask
    new_mode = usual_mode if mode is None else mode
    for path in paths:
        if if_version:
            steps.append({"do": "check", "path": path, "if_version": if_version})
        if parents:
            above = reversed(ancestors(path)[:-1])
            steps += [{"do": "directory", "path": one, "may_exist": True, "mode": usual_mode} for one in above]
        steps.append({"do": "directory", "path": path, "may_exist": may_exist and if_version != 0, "mode": new_mode})
        if updates := bool(owner) or (existing == "update" and mode is not None):
            steps.append({"do": "rights", "path": path, "mode": mode, "owner": owner})
        changed = changed or updates or not (may_exist and kind_of(session.store, path))
    return Written(tuple(paths), session.store.change(steps), changed)


@operation(Declaration("Create a link", "files ln TO PATH", route="POST /file-links", right="files_change"))
def make_link(session: Session, path: FilePath, to: FilePath) -> Written:
    """Create a symbolic link. `to` is relative to the link's directory, and must be inside the shared files."""
    return _apply(session, [{"do": "link", "path": path, "to": to}], path)


@operation(
    Declaration("Change permissions", "files chmod MODE PATH", route="PATCH /files/{path*}", right="files_change")
)
def set_file_rights(
    session: Session,
    path: FilePath,
    mode: int | None = None,
    owner: str | None = None,
    group: str | None = None,
    if_version: int | None = None,
) -> Written:
    """Set the mode, owner or group of a file or directory. Only an admin can change the owner."""
    if (mode, owner, group) == (None, None, None):
        raise CommandError("give a mode, an owner or a group", "usage")
    checks = [] if if_version is None else [{"do": "check", "path": path, "if_version": if_version}]
    return _apply(
        session, [*checks, {"do": "rights", "path": path, "mode": mode, "owner": owner, "group": group}], path
    )
