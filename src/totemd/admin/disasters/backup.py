"""Takes a backup of a running cluster: configuration, shared files, services and API tokens."""

import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from itertools import chain
from pathlib import Path
from typing import IO, Annotated, Final

from totemd.admin.disasters import migrations
from totemd.admin.disasters.backup_file import FORMAT, FORMAT_SINCE, Manifest, SavedNode, write_backup
from totemd.admin.disasters.saved_payloads import saved_records
from totemd.admin.errors import CommandError
from totemd.admin.files.secret_files import about_withheld, holds_secret, withheld_paths
from totemd.admin.files.staging import is_staged
from totemd.admin.operation import Declaration, Field, Stale, operation
from totemd.admin.progress import Progress
from totemd.admin.service_nodes import reserved_in
from totemd.admin.session import Session
from totemd.client import FileEntry, Files
from totemd.client.blocking import BlockingClient
from totemd.client.errors import NotCurrent, Refused, Undecided
from totemd.client.files import why_stale
from totemd.client.records import as_map
from totemd.client.requests import Request
from totemd.client.versions import cluster_version
from totemd.config.encoding import decode
from totemd.config.parser import FILE_SIZE_MAX, parse, value_of
from totemd.errors import ConfigError, MachineError
from totemd.files.core.tree import Limits
from totemd.ha.core.model.paths import DEFINITIONS, FENCE_DEVICES, OWNERS, is_runtime_state
from totemd.host.state import read_file
from totemd.host.web.settings import KEY
from totemd.record import record, replace
from totemd.services.token_migrations import decode_any_table

ATTEMPTS_MAX: Final = 5
"""How often the snapshot is taken again because the configuration or the API tokens changed meanwhile."""

LOCAL: Final = (
    Declaration(
        "Restore a backup",
        "cluster restore FILE",
        local="It makes a host without a cluster the first node of a new one, and writes that host's files.",
        summary="Make a new cluster of one node from a backup.",
    ),
    Declaration(
        "Recover",
        "cluster recover",
        "A lost node that is only cut off may go on as a second cluster.",
        local="It overrides quorum and can lose writes, so it is reserved for root on a surviving node.",
        summary="Give up the absent nodes, and make the surviving ones a working cluster.",
    ),
)


@record
class Saved:
    """What a backup holds."""

    manifest: Manifest
    entries: int
    size_bytes: int
    services: int
    private_files: int
    """The secret files, and those in /private."""
    api_tokens: int
    has_key: bool
    """Whether the configuration text has the ring's key in it (`totem.key`)."""
    lacks_fence_devices: bool = False


def why_not_current(files: Files) -> str:
    """Wait until this node's replica has every acknowledged write. Return "" on success, or else the reason."""
    if reason := files.call(why_stale()):
        return reason
    # A backup can afford to ask the other nodes, which also covers rings without a lease.
    try:
        files.barrier()
    except Undecided:
        return "the other replicas did not answer in time"
    except Refused as error:
        return error.message or error.code
    return ""


def refuse_outdated(caveat: str, *, stale: bool) -> None:
    """Raise NotCurrent if a backup has a caveat that the caller has not accepted with `stale`."""
    if caveat and not stale:
        raise NotCurrent("no_quorum", f"no backup was written, because it may lack recent writes: {caveat}")


class Snapshot:
    """A consistent copy of the cluster, which the store keeps until it has been written.

    Without quorum it is this node's last committed state, and `manifest.caveat` says so.
    """

    def __init__(self, daemon: BlockingClient, files: Files) -> None:
        """Take the snapshot. Raise CommandError if this node has nothing worth saving, or Refused."""
        caveat = why_not_current(files)
        for _ in range(ATTEMPTS_MAX):
            before = _from_daemon(daemon)
            entries = files.copy()
            self._entries = chain([next(entries)], entries)
            if _from_daemon(daemon) == before:
                break
        else:
            raise CommandError("no backup was written, because the configuration keeps changing: try again")
        status = files.status()
        if status["nodeid"] != daemon.welcome.nodeid or status["reason"] == "other_store" or not status["applied"]:
            raise CommandError(
                "no backup was written, because this node has no replica of the cluster's files: try another node"
            )
        if status["damaged"]:
            caveat = "this node's replica is damaged"
        # Asked after the export of the tokens, whose format follows the same commit.
        self._format = FORMAT if cluster_version(daemon).is_committed(FORMAT_SINCE) else migrations.FORMAT
        self._count = int(status["entries"])
        limits = Limits(**status["limits"])
        self.manifest = replace(
            before, time_ns=time.time_ns(), caveat=caveat, files_version=status["applied"], limits=limits
        )

    def write(self, out: IO[bytes], progress: Progress) -> Saved:
        """Write the backup to `out`. Call this only once."""
        count = size = services = private = 0
        has_devices = False

        def saved() -> Iterator[FileEntry]:
            nonlocal count, size, services, private, has_devices
            owners = []
            for entry in progress.count("saved", self._entries, self._count):
                has_devices |= entry.path.startswith(f"{FENCE_DEVICES}/")
                if f"{entry.path}/".startswith(f"{OWNERS}/"):
                    owners.append(entry)
                if not (entry.lease or is_staged(entry.path) or is_runtime_state(entry.path)):
                    count, size = count + (entry.path != "/"), size + entry.size
                    services += entry.path.startswith(f"{DEFINITIONS}/")
                    private += holds_secret(entry)
                    yield entry
            yield from saved_records(owners)

        manifest = self.manifest
        write_backup(out, manifest, saved(), self._format)
        tokens = sum(not token.revoked for token in decode_any_table(bytes.fromhex(manifest.api_tokens)).tokens)
        has_key = value_of(parse(manifest.configuration, "corosync.conf"), "totem", "key") is not None
        return Saved(manifest, count, size, services, private, tokens, has_key, has_devices)


@operation(
    Declaration(
        "Back up the cluster",
        "cluster backup FILE",
        "Keep the backup secret: it holds the shared files unencrypted, /private too, and the API tokens' hashes.",
        route="GET /backup",
        right="token_export",
        audit="requested a backup of the cluster",
    )
)
def back_up_cluster(
    session: Session,
    output: Annotated[Callable[[Manifest], AbstractContextManager[IO[bytes]]], Field("Opens the output", local=True)],
    stale: Stale = False,
) -> Saved:
    """Save the configuration, the shared files, the services and the API tokens, for `totemctl cluster restore`."""
    withheld = []
    if not session.is_local:
        withheld = [path for path in withheld_paths(session.store) if not is_runtime_state(path)]
    try:
        snapshot = Snapshot(session.daemon, session.store)
    except (ConfigError, MachineError) as error:
        raise CommandError(f"no backup was written: {error}") from None
    refuse_outdated(snapshot.manifest.caveat, stale=stale)
    snapshot.manifest = replace(snapshot.manifest, left_out=about_withheld(withheld))
    with output(snapshot.manifest) as out:
        saved = snapshot.write(out, Progress(session.progress))
        out.flush()
    if saved.manifest.caveat:
        session.warn(f"the backup is marked as possibly lacking recent writes: {saved.manifest.caveat}")
    if KEY in withheld:
        session.warn(
            "the backup lacks the key of the web UI's certificate authority, which no API token may read: "
            "a restore makes a new authority, which browsers must import"
        )
    if withheld:
        session.warn(f"the backup lacks {saved.manifest.left_out}")
    if saved.lacks_fence_devices:
        session.warn("no backup restores the fence devices: after a restore, run `totemctl fence set` for each node")
    return saved


def _from_daemon(daemon: BlockingClient) -> Manifest:
    """Return a manifest with the parts that the daemon keeps."""
    try:
        table = daemon.call(Request("token_export", {}, as_map))["table"]
    except Refused as error:
        if error.code == "access":
            raise CommandError("only root may back up the cluster, because a backup holds its secrets") from None
        raise
    status = daemon.status()
    active = status.configuration
    assert active is not None
    if active.cluster_id:
        text = daemon.config_show().text or ""
    else:
        text = decode(read_file(Path(active.file), FILE_SIZE_MAX) or b"")
    if not parse(text, active.file).sections:
        raise CommandError(f"no backup was written, because {active.file} is missing or empty")
    removed = {node.nodeid for node in active.removed}
    nodes = {
        node.nodeid: SavedNode(node.nodeid, node.name, tuple(link.address for link in node.links) or (node.address,))
        for node in daemon.nodes()
        if node.nodeid not in removed
    }
    expected = {one: SavedNode(one, name) for one, name in reserved_in(daemon).items() if one not in removed}
    return Manifest(
        cluster_name=status.cluster_name,
        made_on=status.name,
        time_ns=0,
        caveat="",
        configuration=text,
        config_version=active.version,
        nodes=tuple(node for _, node in sorted((expected | nodes).items())),
        port=active.port,
        witness=status.witness.id if status.witness else "",
        api_tokens=table.hex(),
        files_version=0,
        limits=Limits(),
    )
