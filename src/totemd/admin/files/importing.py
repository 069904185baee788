"""The operations that copy a directory, an archive or a pmxcfs database from this host into the shared files."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path
from typing import Final

from totemd.admin.disasters.backup_file import is_backup, open_backup
from totemd.admin.errors import CommandError
from totemd.admin.files.archives import cluster_hosts
from totemd.admin.files.changes import FilePath
from totemd.admin.files.origin import Origin, continue_above, origin_from_comment
from totemd.admin.files.paths import kind_of, no_more_open, parent
from totemd.admin.files.source_bounds import Bounds
from totemd.admin.files.sources import Item, open_source, read_directory
from totemd.admin.files.tree_upload import merge, path_of, refused_metadata, upload_tree, without_runtime_state
from totemd.admin.files.uploading import TIMEOUT_S, Uploader
from totemd.admin.operation import Declaration, operation
from totemd.admin.progress import Progress
from totemd.admin.service_nodes import (
    Hosts,
    Renumbering,
    named_ids,
    names_from_comment,
    renumber_for,
    reserve,
)
from totemd.admin.session import Session
from totemd.client import Files
from totemd.errors import printable
from totemd.files.core.entry import DIRECTORY, FILE, LINK, PRIVATE
from totemd.firewall.shared import ENABLED, RULESET, is_activation
from totemd.firewall.shared import ROOT as FIREWALL
from totemd.firewall.status import read_shared
from totemd.ha.core.model.paths import ROOT as SERVICES
from totemd.host.web.settings import AUTHORITY, is_web_access
from totemd.record import record, replace

_READS_HOST: Final = "It reads this host's files, with their owners"


@record
class Upload:
    """What was copied from `source` to `path`. `metadata_refused` are the paths whose mode, time or owner differ."""

    source: str
    path: str
    entries: int
    atomic: bool
    metadata_refused: tuple[str, ...]


@operation(Declaration("Upload a directory", "files put -r PATH FILE", local=f"{_READS_HOST}."))
def upload_directory(session: Session, path: FilePath, source: Path, mode: int | None = None) -> Upload:
    """Copy the contents of a local directory into the shared directory `path`. `mode` applies to every file."""
    items = list(read_directory(source, Bounds.of(session.store.status()["limits"])))
    files = session.store
    uploader, kind = Uploader(files, Progress(session.progress)), kind_of(files, path)
    if kind not in ("", "directory"):
        raise CommandError(f"{printable(path)} is not a directory")
    # The store returns the path in normalized form.
    directory, is_atomic = files.stat(path if kind else parent(path)).path, False
    present = {entry.path: entry.mode for entry in files.list(directory, whole=True)} if kind else {}
    umask = session.umask

    def mode_of(item: Item) -> int:
        if item.kind == FILE and mode is not None:
            return mode
        if item.kind == LINK:
            return item.mode
        existing = present.get(path_of(directory, item.names))
        return item.mode & ~umask if existing is None else no_more_open(item.mode, existing)

    items = [replace(item, mode=mode_of(item)) for item in items]
    if kind:
        items, beside, advice = _spare_firewall(files, items) if directory == "/" else (items, [], "")
        items = _spare_web_access(session, without_runtime_state(items, directory), directory)
        merge(uploader, items, directory)
        if beside:
            merge(uploader, beside, FIREWALL)
            items += beside
        if advice:
            session.warn(advice)
    else:
        name = path.rpartition("/")[2]
        items = without_runtime_state((replace(item, names=(name, *item.names)) for item in items), directory)
        is_atomic = upload_tree(uploader, items, directory)
    return Upload(str(source), path, len(items[1:]), is_atomic, refused_metadata(uploader, directory, session.warn))


def _spare_web_access(session: Session, items: list[Item], directory: str) -> list[Item]:
    """Filter an upload to `directory`, so that it brings back no replaced authority, and no disabled remote access."""
    others = [item for item in items if not item.names or not is_web_access(path_of(directory, item.names))]
    if len(others) == len(items):
        return items
    # A replica that is behind may not know the authority.
    session.store.barrier(timeout_s=TIMEOUT_S)
    if not kind_of(session.store, AUTHORITY):
        return items
    session.warn("the web UI keeps its certificate authority and its settings; those of the source are skipped")
    return others


def _spare_firewall(files: Files, items: list[Item], *, replaces: bool = True) -> tuple[list[Item], list[Item], str]:
    """Split an upload to / so that it cannot change what the nodes filter.

    Return the items for /, those to merge into the running firewall's directory, and what to tell the user.
    """
    top = (FIREWALL[1:],)
    theirs = {path_of("/", item.names): item for item in items if item.names[:1] == top}
    if not theirs:
        return items, [], ""
    # A replica that is behind may not know that the firewall is on.
    files.barrier(timeout_s=TIMEOUT_S)
    ours = read_shared(files)
    items = [item for item in items if not is_activation(path_of("/", item.names))]
    if not ours.is_enabled:
        advice = "the firewall stays disabled: check the imported ruleset, then run totemctl firewall enable"
        return items, [], advice if ENABLED in theirs else ""
    if not replaces:
        # The upload refuses, since the directory exists.
        return items, [], ""
    if any(path in theirs and theirs[path].kind != kind for path, kind in ((FIREWALL, DIRECTORY), (RULESET, FILE))):
        raise CommandError(f"nothing was changed because the source's {RULESET} is not a regular file")
    beside = {path: replace(one, names=one.names[1:]) for path, one in theirs.items() if not is_activation(path)}
    advice = ""
    if (ruleset := beside.pop(RULESET, None)) and (data := ruleset.read()) != ours.ruleset:
        # Root is advised to apply this file, so it stays in the directory that API tokens cannot write.
        name = f"imported-{sha256(data).hexdigest()[:12]}.nft"
        beside[f"{FIREWALL}/{name}"] = replace(ruleset, names=(name,))
        advice = (
            "the running firewall is unchanged: to apply the source's ruleset, run "
            f"`totemctl files get {FIREWALL}/{name} >rules.nft`, "
            "check that it admits your ssh connection, and run `totemctl firewall set rules.nft`"
        )
    others = [item for item in items if item.names[:1] != top]
    return others, list(beside.values()) if beside.keys() - {FIREWALL} else [], advice


@contextmanager
def _open(source: Path, bounds: Bounds) -> Iterator[tuple[list[Item], Mapping[int, str] | None, Origin]]:
    """Yield the entries of a source, the names of the nodes where it was saved (None if it has none), and when."""
    if is_backup(source):
        with open_backup(source, bounds) as saved:
            origin = Origin(saved.manifest.files_version, saved.manifest.time_ns)
            yield saved.items, {node.nodeid: node.name for node in saved.manifest.nodes}, origin
    else:
        with open_source(source, bounds) as items:
            comments = {path_of("/", item.names): item.comment for item in items if item.comment}
            yield items, names_from_comment(comments.get(SERVICES, "")), origin_from_comment(comments.get("/", ""))


def _renumber(session: Session, items: list[Item], names: Mapping[int, str] | None, hosts: Hosts) -> Renumbering:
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
        session.warn(printable(warning))
    return found


@operation(
    Declaration(
        "Import files", "files import FILE", local=f"{_READS_HOST}, and lifts the fencing tokens as a recovery does."
    )
)
def import_files(session: Session, source: Path, replaces: bool = False, without_private: bool = False) -> Upload:
    """Import a backup, a directory, or the database of Proxmox's pmxcfs, with modes, owners and times."""
    files, progress = session.store, Progress(session.progress)
    with _open(source, Bounds.of(files.status()["limits"])) as (items, names, origin):
        private = [item for item in items if item.names[:1] == (PRIVATE,)]
        is_encrypted = files.status()["sealed"]
        has_secrets = any(item.kind != DIRECTORY or len(item.names) > 1 for item in private)
        if has_secrets and not is_encrypted and not without_private:
            raise CommandError(
                f"{source} has secrets in {PRIVATE}/, but this cluster is unencrypted: enable encryption "
                "(totem.secauth, or crypto_cipher on knet), or skip the secrets with --without-private"
            )
        if without_private or not is_encrypted:
            items = [item for item in items if item.names[:1] != (PRIVATE,)]
        items = _spare_web_access(session, items, "/")
        items, beside, advice = _spare_firewall(files, items, replaces=replaces)
        hosts = cluster_hosts(session, files.status())
        renumbering = _renumber(session, without_runtime_state(items, "/"), names, hosts)
        items = renumbering.items
        count = sum(1 for item in items if item.names) + len(beside)
        progress.note(f"importing {count} entries")
        uploader = Uploader(files, progress)
        services = []
        if replaces and kind_of(files, SERVICES) == "directory":
            # Replacing this directory as a whole would delete the owner records of running services.
            services = [item for item in items if path_of("/", item.names[:1]) == SERVICES]
            items = [item for item in items if path_of("/", item.names[:1]) != SERVICES]

        def prepare() -> None:
            # The fencing tokens must rise before an imported service can start.
            if warning := continue_above(files, origin):
                session.warn(warning)
            if renumbering.to_reserve:
                reserve(session.daemon, renumbering.to_reserve)

        is_atomic = upload_tree(uploader, items, "/", replaces=replaces, prepare=prepare) and not (services or beside)
        if services:
            progress.note(f"merging the imported service definitions into {SERVICES}; other services are kept")
            merge(uploader, services, "/")
        if beside:
            merge(uploader, beside, FIREWALL)
    if advice:
        session.warn(advice)
    return Upload(str(source), "/", count, is_atomic, refused_metadata(uploader, "/", session.warn))
