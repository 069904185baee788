"""The operations that show who uses the space of the shared files, and that limit a directory."""

from typing import Annotated, Final

from totemd.admin.errors import CommandError
from totemd.admin.files.changes import FilePath
from totemd.admin.files.paths import find, normalized
from totemd.admin.operation import Declaration, Field, Stale, operation
from totemd.admin.session import Session
from totemd.client import Files
from totemd.client.errors import Refused
from totemd.errors import printable
from totemd.files.core import quotas
from totemd.files.core.entry import DEPTH_MAX, Names, split
from totemd.files.core.errors import FileError
from totemd.files.core.totals import Amount
from totemd.files.reserved import QUOTAS
from totemd.files.trust import root_only
from totemd.files.usage import DirectoryUsage, FileUsage, usage
from totemd.record import record

_Depth = Annotated[int, Field("Levels of directories", 0, DEPTH_MAX)]
_Limit = Annotated[int | None, Field("Limit", 0, 2**63 - 1)]

_ATTEMPTS: Final = 20
_ONLY_ROOT: Final = "only root may list or set quotas; `totemctl files du` shows those of your directories"
_ALL_OFF: Final = (
    f"the quotas in {QUOTAS} do not apply, because it is not a file that only root can write: "
    "give it the owner root and the mode 600, or set the quotas again"
)


# The API adds warnings to a result, so it needs another name than the `FileUsage` within the store's status.
@record
class UsedSpace(FileUsage):
    """Who uses the space below a directory, largest first. `is_cut` means that smaller ones are left out."""


@record
class DirectoryQuota:
    """A directory's quota, in which 0 is no limit, and its usage."""

    directory: DirectoryUsage
    changed: bool


@operation(Declaration("Show who uses the space", "files du", route="GET /file-usage", right="files_usage"))
def show_file_usage(session: Session, path: FilePath = "/", depth: _Depth = 1, stale: Stale = False) -> UsedSpace:
    """Show the bytes and entries below a directory, by subdirectory and by owner."""
    session.check_current(stale)
    found = session.store.call(usage(path, depth))
    return UsedSpace(found.total, found.directories, found.owners, found.is_cut)


@operation(Declaration("List the quotas", "files quota", route="GET /file-quotas", right="files_quota"))
def list_file_quotas(session: Session, stale: Stale = False) -> tuple[DirectoryUsage, ...]:
    """List the directories that have a quota, with their usage."""
    session.check_current(stale)
    _, stored = _stored(session)
    return tuple(_usage(session.store, names, quota) for names, quota in sorted(stored.items()))


@operation(Declaration("Set a quota", "files quota PATH", route="PATCH /file-quotas/{path*}", right="files_quota"))
def set_file_quota(
    session: Session, path: FilePath, total_bytes: _Limit = None, entries: _Limit = None
) -> DirectoryQuota:
    """Limit the bytes or the entries below a directory. 0 removes a limit, and an omitted one stays."""
    files = session.store
    try:
        names = split(normalized(path))
    except FileError as error:
        raise CommandError(str(error), "invalid") from None
    if total_bytes or entries:
        _check_settable(session, names)
    for _ in range(_ATTEMPTS):
        version, stored = _stored(session)
        before = stored.pop(names, Amount())
        wanted = Amount(
            before.bytes if total_bytes is None else total_bytes, before.entries if entries is None else entries
        )
        if any(wanted):
            stored[names] = wanted
        if wanted == before or _store(files, stored, version):
            break
    else:
        raise CommandError("nothing was changed, because the quotas keep changing: try again", "conflict")
    now = _usage(files, names, wanted)
    if 0 < wanted.bytes < now.bytes or 0 < wanted.entries < now.entries:
        session.warn(f"{printable(now.path)} already holds more than its quota, so it can only shrink")
    return DirectoryQuota(now, wanted != before)


def _check_settable(session: Session, names: Names) -> None:
    path = "/" + "/".join(names)
    if obstacle := quotas.obstacle(names):
        raise CommandError(f"{printable(path)} cannot have a quota: {obstacle}", "invalid")
    if session.store.stat(path).kind != "directory":
        raise CommandError(f"{printable(path)} is not a directory", "not_a_directory")


def _stored(session: Session) -> tuple[int, dict[Names, Amount]]:
    """Return the version of the quotas' file, and the quotas that the replicas find in it. Warn of any damage."""
    files = session.store
    entry = find(files, QUOTAS)
    if entry is None:
        return 0, {}
    if entry.kind != "file" or not root_only([entry]):
        session.warn(_ALL_OFF)
        return entry.version, {}
    try:
        entry = files.get(QUOTAS)
    except Refused as error:
        if error.code == "access":
            raise Refused("access", _ONLY_ROOT) from None
        raise
    if not quotas.is_intact(entry.data or b""):
        session.warn(f"{QUOTAS} is damaged, so quotas may be missing: set them again")
    return entry.version, quotas.parse(entry.data or b"")


def _store(files: Files, wanted: dict[Names, Amount], version: int) -> bool:
    """Replace the file. Return False if it no longer has this version."""
    if len(wanted) > quotas.QUOTAS_MAX:
        raise CommandError(f"at most {quotas.QUOTAS_MAX} directories can have a quota", "full")
    steps: list[dict[str, object]] = []
    if version:
        # A new file, because another user may have made the present one.
        steps.append({"do": "remove", "path": QUOTAS, "whole": True, "if_version": version})
    if wanted:
        # Only root may read it, since it names directories that may be hidden.
        steps.append({"do": "put", "path": QUOTAS, "data": quotas.content_of(wanted), "if_version": 0, "mode": 0o600})
    try:
        files.change(steps, caller=("root", "root"))
    except Refused as error:
        if error.code == "access":
            raise Refused("access", _ONLY_ROOT) from None
        if error.code not in ("conflict", "exists", "not_found"):
            raise
        return False
    return True


def _usage(files: Files, names: Names, quota: Amount) -> DirectoryUsage:
    path = "/" + "/".join(names)
    try:
        used = files.call(usage(path, 0)).total
    except Refused as error:
        if error.code not in ("not_found", "not_a_directory"):
            raise
        return DirectoryUsage(path, 0, 0, *quota)
    return DirectoryUsage(path, used.bytes, used.entries, *quota)
