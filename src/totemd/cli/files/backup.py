"""`totemctl files backup` and `totemctl files import`, which work on all files at once."""

import bz2
import errno
import grp
import gzip
import io
import lzma
import os
import pwd
import stat
import sys
import tarfile
import time
import zlib
from argparse import Namespace
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import lru_cache, partial
from pathlib import Path
from typing import IO, Any, Final

from totemd.admin.disasters.backup import why_not_current
from totemd.admin.disasters.backup_file import is_backup, open_backup
from totemd.admin.files.origin import Origin, continue_above, origin_from_comment
from totemd.admin.files.paths import kind_of
from totemd.admin.files.sources import Item, open_source
from totemd.admin.files.staging import is_staged
from totemd.admin.files.tree_upload import merge, path_of, upload_tree, without_runtime_state
from totemd.admin.files.uploading import Uploader
from totemd.admin.service_nodes import (
    Hosts,
    Renumbering,
    hosts_of,
    named_ids,
    names_from_comment,
    names_to_comment,
    renumber_for,
    reserve,
)
from totemd.cli.files.command import connected
from totemd.cli.files.progress import Progress, report_refused
from totemd.cli.files.trees import replacing, report_unreadable, unreadable_directories
from totemd.client import FileEntry, Files, blocking
from totemd.client.errors import CannotConnect, Refused
from totemd.client.files import SOCKET_VARIABLE
from totemd.client.protocol import TOTEMD
from totemd.diagnosis.names import counted
from totemd.errors import printable
from totemd.files.core.entry import DIRECTORY, PRIVATE
from totemd.ha.core.model import ROOT as SERVICES
from totemd.ha.core.model import is_transient
from totemd.host.state import sync_directory
from totemd.presentation.terminal.command import CommandError, print_result

COMPRESSIONS: Final[Mapping[str, Callable[..., Any]]] = {
    ".gz": gzip.open,
    ".tgz": gzip.open,
    ".bz2": bz2.open,
    ".xz": lzma.open,
}
"""A map from an archive's file name suffix, such as ".gz", to the function that opens it with that compression."""

NOBODY: Final = 65534

_DAMAGED: Final = "this node's replica is damaged"

_TYPES: Final = {"file": tarfile.REGTYPE, "directory": tarfile.DIRTYPE, "link": tarfile.SYMTYPE}


def backup(arguments: Namespace) -> int:
    """Run `totemctl files backup`."""
    unreadable: list[str] = []
    with connected(arguments) as files:
        outdated = why_not_current(files)
        status = files.status()
        _check_replica(files, status, outdated, arguments.file)
        entries = Progress(arguments).count("saved", _all_entries(files, unreadable), status["entries"])
        # Other programs ignore these standard headers. The services name nodes by id.
        comments = {
            "/": Origin(status["version"], time.time_ns()).to_comment(),
            SERVICES: names_to_comment(_hosts(arguments, status).names),
        }
        if arguments.file == "-":
            if sys.stdout.isatty():
                raise CommandError("refusing to write an archive to a terminal: name a file, or use a pipe")
            count, skipped = _write_archive(entries, os.dup(sys.stdout.fileno()), "", comments)
        else:
            target = Path(arguments.file)
            # Only the owner may read the archive, because it contains the secrets.
            with replacing(target, 0o600) as descriptor:
                count, skipped = _write_archive(entries, descriptor, target.suffix, comments)
            fsync_directory(target)
    is_damaged = bool(status.get("damaged"))
    warning = _DAMAGED if is_damaged else outdated
    if warning:
        print(f"totemctl: warning: the backup may lack recent writes: {warning}", file=sys.stderr)
    report_unreadable(unreadable)
    if skipped:
        print(f"totemctl: skipped {counted(skipped, 'file')}: permission denied", file=sys.stderr)
    if arguments.file != "-":
        text = f"Wrote {counted(count, 'entry', 'entries')} to {arguments.file}."
        print_result(
            arguments,
            text,
            file=arguments.file,
            entries=count,
            left_out=skipped,
            unreadable=unreadable,
            current=not warning,
            damaged=is_damaged,
        )
    return 0


def _hosts(arguments: Namespace, status: Mapping[str, Any]) -> Hosts:
    """Return the cluster's hosts as the daemon knows them, or else as the store's `status` does."""
    # A store at another socket need not belong to the default daemon.
    if not (arguments.socket or os.environ.get(SOCKET_VARIABLE)) or os.environ.get(TOTEMD.variable):
        with suppress(CannotConnect), blocking.connect(name="totemctl") as daemon:
            if daemon.welcome.nodeid == status["nodeid"]:
                return hosts_of(daemon)
    return Hosts({copy["nodeid"]: copy["name"] for copy in status["copies"] if copy["name"]})


def _check_replica(files: Files, status: Mapping[str, Any], outdated: str, file: str) -> None:
    """Check that this node's replica of the shared files is fit to be backed up to the archive `file`.

    Raise CommandError if the replica is both empty and outdated. Also refuse to overwrite a non-empty archive with a
    replica that is empty, damaged or from another cluster.

    `outdated` says why the replica may lack recent writes, or is "" if the replica is current.
    """
    is_empty = _has_nothing_to_save(files, status)
    if is_empty and outdated:
        raise CommandError(
            "no backup was written, because this node's replica is empty and other nodes may have newer data "
            f"({outdated}); try another node"
        )
    if status.get("damaged"):
        problem = _DAMAGED
    elif status["reason"] == "other_store":
        problem = "this node's replica belongs to another cluster"
    elif is_empty:
        problem = "the new backup would contain no files"
    else:
        return
    if file != "-" and _is_archive_with_entries(Path(file)):
        raise CommandError(f"refusing to replace the archive {file}, because {problem}: name a new file")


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


def _is_archive_with_entries(path: Path) -> bool:
    if not path.is_file():
        return False
    try:
        with tarfile.open(path) as archive:
            return any(member.name not in (".", PRIVATE) for member in archive)
    except (tarfile.TarError, EOFError, lzma.LZMAError, zlib.error):
        return False


def fsync_directory(archive: Path) -> None:
    """Call fsync on the directory of the backup archive, so that the new file survives a crash. May raise OSError."""
    try:
        sync_directory(archive.parent)
    except OSError as error:
        # The directory may be write-only, or on a file system that cannot sync directories, such as /dev/fd.
        if error.errno not in (errno.EACCES, errno.EINVAL):
            raise


def _write_archive(
    entries: Iterable[FileEntry], descriptor: int, suffix: str, comments: Mapping[str, str]
) -> tuple[int, int]:
    """Write the archive. Return the number of entries written and the number of unreadable files skipped."""
    with os.fdopen(descriptor, "wb") as out:
        if suffix in COMPRESSIONS:
            with COMPRESSIONS[suffix](out, "wb") as packed:
                counts = _write_members(entries, packed, comments)
        else:
            counts = _write_members(entries, out, comments)
        out.flush()
        if stat.S_ISREG(os.fstat(out.fileno()).st_mode):
            os.fsync(out.fileno())
    return counts


def _write_members(entries: Iterable[FileEntry], out: IO[bytes], comments: Mapping[str, str]) -> tuple[int, int]:
    count = skipped = 0
    with tarfile.open(fileobj=out, mode="w|", format=tarfile.PAX_FORMAT) as archive:
        for entry in entries:
            if entry.lease or is_staged(entry.path) or is_transient(entry.path):
                continue
            if entry.kind == "file" and entry.data is None:
                skipped += 1
                continue
            member = _member(entry)
            if entry.path in comments:
                member.pax_headers = {**member.pax_headers, "comment": comments[entry.path]}
            archive.addfile(member, io.BytesIO(entry.data or b""))
            count += entry.path != "/"
    return count, skipped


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
    member.uname, member.gname = entry.owner, entry.group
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


@contextmanager
def _open(source: Path) -> Iterator[tuple[list[Item], Mapping[int, str] | None, Origin]]:
    """Yield the entries of a source, the names of the nodes where it was saved (None if it has none), and when."""
    if is_backup(source):
        with open_backup(source) as saved:
            origin = Origin(saved.manifest.files_version, saved.manifest.time_ns)
            yield saved.items, {node.nodeid: node.name for node in saved.manifest.nodes}, origin
    else:
        with open_source(source) as items:
            comments = {path_of("/", item.names): item.comment for item in items if item.comment}
            yield items, names_from_comment(comments.get(SERVICES, "")), origin_from_comment(comments.get("/", ""))


def _renumber(items: list[Item], names: Mapping[int, str] | None, hosts: Hosts) -> Renumbering:
    """Make the services among `items` name the same hosts in this cluster, and warn where that is impossible."""
    nodeids, found, warning = named_ids(items), Renumbering(items, {}, ()), ""
    if nodeids and names is None:
        warning = (
            f"the services refer to the node ids {', '.join(map(str, sorted(nodeids)))}, and the source does not say "
            "which hosts had them; if it is from another cluster, check `totemctl service status`"
        )
    elif nodeids and names is not None:
        found = renumber_for(hosts, items, names)
        if found.unknown:
            warning = f"the services no longer name these hosts, which are not nodes here: {', '.join(found.unknown)}"
    if warning:
        print(f"totemctl: warning: {printable(warning)}", file=sys.stderr)
    return found


def _prepare(files: Files, origin: Origin, names: Mapping[int, str]) -> None:
    """Lift the fencing tokens before an imported service can start, and reserve the ids of the nodes in `names`."""
    if warning := continue_above(files, origin):
        print(f"totemctl: warning: {warning}", file=sys.stderr)
    if names:
        with blocking.connect(name="totemctl") as daemon:
            reserve(daemon, names)


def import_(arguments: Namespace) -> int:
    """Run `totemctl files import`."""
    source = Path("/dev/stdin" if arguments.source == "-" else arguments.source)
    progress = Progress(arguments)
    with _open(source) as (items, names, origin), connected(arguments) as files:
        private = [item for item in items if item.names[:1] == (PRIVATE,)]
        is_encrypted = files.status()["sealed"]
        has_secrets = any(item.kind != DIRECTORY or len(item.names) > 1 for item in private)
        if has_secrets and not is_encrypted and not arguments.without_private:
            raise CommandError(
                f"{source} has secrets in {PRIVATE}/, but this cluster is unencrypted: enable encryption "
                "(totem.secauth, or crypto_cipher on knet), or skip the secrets with --without-private"
            )
        if arguments.without_private or not is_encrypted:
            items = [item for item in items if item.names[:1] != (PRIVATE,)]
        renumbering = _renumber(without_runtime_state(items, "/"), names, _hosts(arguments, files.status()))
        items = renumbering.items
        count = sum(1 for item in items if item.names)
        progress.note(f"importing {count} entries")
        uploader = Uploader(files, progress)
        services = []
        if arguments.replace and kind_of(files, SERVICES) == "directory":
            # Replacing this directory as a whole would delete the owner records of running services.
            services = [item for item in items if path_of("/", item.names[:1]) == SERVICES]
            items = [item for item in items if path_of("/", item.names[:1]) != SERVICES]
        prepare = partial(_prepare, files, origin, renumbering.to_reserve)
        is_atomic = upload_tree(uploader, items, "/", replaces=arguments.replace, prepare=prepare) and not services
        if services:
            progress.note(f"merging the imported service definitions into {SERVICES}; other services are kept")
            merge(uploader, services, "/")
    text = f"Imported {count} entries from {source}."
    refused = report_refused(arguments, uploader, "/")
    print_result(
        arguments, text, source=str(source), entries=count, atomic=is_atomic, metadata_refused=refused, changed=True
    )
    return 0
