"""Writes all shared files to a tar archive."""

import grp
import io
import os
import pwd
import tarfile
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from functools import lru_cache
from typing import IO, Annotated, Any, Final

from totemd.admin.disasters.backup import refuse_outdated, why_not_current
from totemd.admin.errors import CommandError
from totemd.admin.files.origin import Origin
from totemd.admin.files.paths import parent, unreadable_directories
from totemd.admin.files.secret_files import about_withheld, withheld_paths
from totemd.admin.files.sources import SECRET_COMMENT
from totemd.admin.files.staging import is_staged
from totemd.admin.operation import Declaration, Field, Stale, operation
from totemd.admin.progress import Progress
from totemd.admin.service_nodes import (
    Hosts,
    hosts_of,
    names_to_comment,
)
from totemd.admin.session import Session
from totemd.client import FileEntry, Files
from totemd.client.errors import CannotConnect, Refused
from totemd.client.files import SOCKET_VARIABLE
from totemd.client.protocol import TOTEMD
from totemd.files.core.entry import PRIVATE
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.paths import DEFINITIONS, is_transient
from totemd.ha.core.model.paths import ROOT as SERVICES
from totemd.ha.core.model.public import has_withheld
from totemd.ha.store.put_back import decoded
from totemd.record import record

NOBODY: Final = 65534

_DAMAGED: Final = "this node's replica is damaged"

_TYPES: Final = {"file": tarfile.REGTYPE, "directory": tarfile.DIRTYPE, "link": tarfile.SYMTYPE}

type Destination = Callable[[Callable[[], str]], AbstractContextManager[IO[bytes]]]
"""Opens the archive. After the writing, its argument tells why this backup should not replace an earlier one, or ""."""


@record
class FilesBackup:
    """The number of saved entries, and of files and the directories that the user may not read."""

    entries: int
    left_out: int
    unreadable: tuple[str, ...]
    current: bool
    damaged: bool


@operation(
    Declaration(
        "Back up the files",
        "files backup FILE",
        risk="The archive includes the secrets in /private.",
        route="GET /file-backup",
        right="files_backup",
        audit="requested a backup of the shared files",
    )
)
def backup_files(
    session: Session, destination: Annotated[Destination, Field("Archive", local=True)], stale: Stale = False
) -> FilesBackup:
    """Write a consistent snapshot of the shared files to a tar archive, with owners, modes and times."""
    files, unreadable = session.store, list[str]()
    outdated, status = why_not_current(files), files.status()
    is_empty, is_damaged = _has_nothing_to_save(files, status), bool(status["damaged"])
    if is_empty and outdated:
        raise CommandError(
            "no backup was written, because this node's replica is empty and other nodes may have newer data "
            f"({outdated}); try another node"
        )
    warning = _DAMAGED if is_damaged else outdated
    refuse_outdated(warning, stale=stale)
    problem = "the new backup would contain no files" if is_empty else ""
    if outdated:
        problem = f"the new backup may lack recent writes ({outdated})"
    if is_damaged or status["reason"] == "other_store":
        problem = _DAMAGED if is_damaged else "this node's replica belongs to another cluster"
    entries = Progress(session.progress).count("saved", _all_entries(files, unreadable), status["entries"])
    # Other programs ignore these standard headers. The services name nodes by id.
    comments = {
        "/": Origin(status["version"], time.time_ns()).to_comment(),
        SERVICES: names_to_comment(cluster_hosts(session, status).names),
    }
    with destination(lambda: problem) as out:
        count, skipped = _write_members(entries, out, comments)
        if skipped or unreadable:
            problem = problem or "the new backup would lack what only root may read"
    if warning:
        session.warn(f"the backup may lack recent writes: {warning}")
    if not session.is_local and (withheld := withheld_paths(files)):
        session.warn(f"the backup lacks {about_withheld(withheld)}")
        skipped += len(withheld)
    return FilesBackup(count, skipped, tuple(unreadable), not warning, is_damaged)


def cluster_hosts(session: Session, status: Mapping[str, Any]) -> Hosts:
    """Return the cluster's hosts as the daemon knows them, or else as the store's `status` does."""
    # A store at another socket need not belong to the default daemon.
    is_default = not (session.store_socket or os.environ.get(SOCKET_VARIABLE))
    if is_default or session.socket or os.environ.get(TOTEMD.variable):
        with suppress(CannotConnect):
            if session.daemon.welcome.nodeid == status["nodeid"]:
                return hosts_of(session.daemon)
    return Hosts({copy["nodeid"]: copy["name"] for copy in status["copies"] if copy["name"]})


def _has_nothing_to_save(files: Files, status: Mapping[str, Any]) -> bool:
    """Return whether the replica has only its built-in directories and leased files."""
    entries: Sequence[FileEntry] = ()
    # The first listing is short, and usually decides.
    for whole in (False, True):
        entries = files.list(whole=whole)
        if any(entry.path != f"/{PRIVATE}" and not entry.lease for entry in entries):
            return False
    # The count includes entries that this user may not list.
    return bool(status["entries"] - sum(bool(entry.lease) for entry in entries) <= 2)


def _write_members(entries: Iterable[FileEntry], out: IO[bytes], comments: Mapping[str, str]) -> tuple[int, int]:
    count = skipped = 0
    with tarfile.open(fileobj=out, mode="w|", format=tarfile.PAX_FORMAT) as archive:
        for entry in entries:
            if entry.lease or is_staged(entry.path) or is_transient(entry.path):
                continue
            if entry.kind == "file" and entry.data is None:
                skipped += 1
                continue
            if _is_public_form(entry):
                # It is saved, because an import then refuses instead of removing the service.
                skipped += 1
            member = _member(entry)
            if entry.path in comments:
                member.pax_headers = {**member.pax_headers, "comment": comments[entry.path]}
            archive.addfile(member, io.BytesIO(entry.data or b""))
            count += entry.path != "/"
    return count, skipped


def _is_public_form(entry: FileEntry) -> bool:
    if entry.kind != "file" or parent(entry.path) != DEFINITIONS:
        return False
    definition = decoded(Definition, entry.data)
    return definition is not None and has_withheld(definition)


def _all_entries(files: Files, unreadable: list[str]) -> Iterator[FileEntry]:
    """Yield all entries of the shared files with their contents, for a backup.

    The entries form a consistent snapshot only if the user is root. Unreadable files are yielded without their
    contents. Unreadable directories are appended to `unreadable`.
    """
    try:
        yield from files.copy()
        return
    except Refused as error:
        if error.code != "access":
            raise
    # This user may not take a snapshot, so fetch the files one by one.
    entries = files.list(whole=True)
    unreadable.extend(unreadable_directories(files, entries))
    for entry in (files.stat("/"), *entries):
        try:
            yield files.get(entry.path) if entry.kind == "file" and not entry.lease else entry
        except Refused as error:
            if error.code != "access":
                raise
            yield entry


def _member(entry: FileEntry) -> tarfile.TarInfo:
    member = tarfile.TarInfo(entry.path.lstrip("/") or ".")
    member.type = _TYPES[entry.kind]
    seconds, nanoseconds = divmod(entry.mtime_ns, 10**9)
    member.mode, member.mtime = entry.mode, seconds
    # A float would lose the nanoseconds.
    member.pax_headers = {"mtime": f"{seconds}.{nanoseconds:09}"}
    member.uname = entry.owner
    member.gname = entry.group
    if entry.secret:
        member.pax_headers = {**member.pax_headers, "comment": SECRET_COMMENT}
    member.uid, member.gid = _numeric_ids(entry.owner, entry.group)
    member.size = len(entry.data or b"")
    member.linkname = entry.to or ""
    return member


@lru_cache
def _numeric_ids(owner: str, group: str) -> tuple[int, int]:
    return _number(lambda: pwd.getpwnam(owner).pw_uid), _number(lambda: grp.getgrnam(group).gr_gid)


def _number(look_up: Callable[[], int]) -> int:
    try:
        return look_up()
    except KeyError:
        return NOBODY
