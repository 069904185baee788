"""Makes a new cluster of one node from a backup.

The cluster gets a new id, a new key and a new node identity, so no node of the old one can ever be a member. A marker
file holds the backup's checksum and that identity until the restore is complete, and lets the same command go on after
an interruption.
"""

import os
import time
from collections.abc import Collection, Sequence
from contextlib import closing, suppress
from itertools import count
from pathlib import Path
from typing import Final

from totemd.admin import replica_setup
from totemd.admin.addresses import own_addresses
from totemd.admin.disasters import capacity, ssh_access
from totemd.admin.disasters.backup_file import Backup, Manifest, SavedNode
from totemd.admin.disasters.old_hosts import probe
from totemd.admin.disasters.saved_payloads import restore_records
from totemd.admin.errors import CommandError
from totemd.admin.files.checks import check_items
from totemd.admin.files.sources import Item, constant
from totemd.admin.files.tree_upload import path_of, without_runtime_state
from totemd.admin.files.uploading import TIMEOUT_S, Uploader
from totemd.admin.node_files import NodeFiles, default_node_name, describes_no_cluster
from totemd.admin.progress import Progress
from totemd.admin.service_nodes import renumbered
from totemd.admin.service_units import FILES_UNIT, daemon_unit, systemctl
from totemd.client import Files
from totemd.client import files as file_requests
from totemd.client.blocking import BlockingClient, connect
from totemd.client.errors import CannotConnect, ConnectionLost
from totemd.config.addresses import numeric
from totemd.config.uidgid import access_warnings
from totemd.daemon.managed.node_files import SECRET, load_identity, remove, write_file
from totemd.daemon.managed.path_allowlist import LOG_DIRECTORY, is_below_log_directory, log_files
from totemd.documents import InvalidDocument, decode
from totemd.errors import OperatorError, printable
from totemd.files.core.entry import DIRECTORY, FILE
from totemd.files.core.state import LIMITS_MAX
from totemd.firewall.node import local_traffic
from totemd.firewall.ruleset import FirewallError, compile_ruleset
from totemd.firewall.shared import ENABLED, RULESET, is_activation
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.paths import DEFINITIONS
from totemd.ha.storage.drbd.core import resources_of
from totemd.ha.storage.drbd.ledger import Ledger
from totemd.host import container
from totemd.host.addresses import machine_addresses
from totemd.host.paths import path_exists
from totemd.host.state import read_file
from totemd.ids import NodeId
from totemd.limits import STATE_FILE_BYTES_MAX
from totemd.managed.editing.editor import EditedText
from totemd.managed.editing.nodelist import ListedNode
from totemd.managed.editing.restored import restored_text, without_log_files
from totemd.managed.identity import Identity, new_identity
from totemd.managed.reserved_ids import is_node_name
from totemd.managed.text import first_managed_version
from totemd.record import record, replace
from totemd.releases import CURRENT
from totemd.services.cluster_version import COMMITTED_FILE, encode_committed
from totemd.services.token_migrations import decode_any_table
from totemd.services.token_table import TokenTable, encode_table, state_file_content, state_file_name
from totemd.wire.epochs import REQUESTED_MAX, beyond_lost

MARKER: Final = "restoring"
POLL_S: Final = 0.1

_ANY_HOST: Final = NodeFiles(Path("(backup)/corosync.conf"), Path("(backup)"), None)
"""A host without files of its own, to tell the faults of a backup from those of this host. It is never written."""


@record
class Plan:
    """The cluster that a restore makes on this host."""

    node: ListedNode
    identity: Identity
    cluster_id: bytes
    configuration: str
    expected: tuple[SavedNode, ...]
    """The other hosts, whose ids are reserved until they join."""
    warnings: tuple[str, ...] = ()
    """The settings that have no effect on this host."""


@record
class RestoredFirewall:
    """What becomes of a firewall that was enabled when the backup was made."""

    added_rules: tuple[str, ...] = ()
    """The rules that keep ssh open for the administrator."""
    obstacle: str = ""
    """Why it stays disabled."""


class Restore:
    """One restore of `backup` on this host: `check_host`, `plan`, `write_node`, start the daemons, and `fill`.

    The firewall stays disabled unless `include_firewall` precedes `fill`.
    """

    def __init__(self, backup: Backup, node_files: NodeFiles, progress: Progress) -> None:
        """Raise CommandError if no host could restore the backup's files or configuration. Nothing is changed."""
        self._backup, self._node_files, self._progress = backup, node_files, progress
        self._marker = node_files.state_dir / MARKER
        self._identity: Identity | None = None
        self.has_node = False
        """Whether an interrupted restore of this backup has already made this host a node."""
        self.node_name: str | None = None
        """This node's name, once `fill` has reached its daemon."""
        manifest = backup.manifest
        ids = {node.nodeid: node.nodeid for node in manifest.nodes}
        items = [(path_of("/", one.names), one) for one in renumbered(without_runtime_state(backup.items, "/"), ids)]
        self._activation = [one for path, one in items if path == ENABLED]
        self.items = [one for path, one in items if not is_activation(path)]
        _check_tree([*self.items, *self._activation])
        self.warnings = self._plan_for(_ANY_HOST, "restored", ["127.0.0.1"], 0).warnings
        """The settings that have no effect on this host."""

    def check_host(self) -> None:
        """Raise CommandError if this host is a node, unless an interrupted restore of this backup made it one."""
        config = self._node_files.config
        self._identity = self._interrupted_identity()
        if self._identity is None:
            self._node_files.check_unused("restore")
        self.has_node = path_exists(config) and not describes_no_cluster(config)

    def _mark(self, identity: Identity) -> bytes:
        ids = self._backup.checksum.hex().encode(), identity.uuid.hex().encode()
        return b"\n".join((*ids, bytes(self._node_files.config), bytes(self._node_files.key)))

    def _interrupted_identity(self) -> Identity | None:
        """Return this host's identity if an unfinished restore of this backup made it, and not a later join."""
        mark = read_file(self._marker, STATE_FILE_BYTES_MAX)
        identity = load_identity(self._node_files.state_dir) if mark else None
        return identity if identity and mark == self._mark(identity) else None

    def plan(
        self,
        name: str | None = None,
        addresses: Sequence[str] = (),
        ignored: Collection[str] = (),
        tokens_above: int = 0,
    ) -> Plan:
        """Choose this node's name, id and addresses. Raise CommandError if an old node answers.

        `ignored` are the addresses of old nodes that now belong to other hosts.
        """
        name = name or default_node_name()
        former = self._former_node(name)
        if not addresses and former is not None and set(former.addresses) <= set(machine_addresses()):
            addresses = former.addresses
        plan = self._plan_for(self._node_files, name, own_addresses(addresses), tokens_above)
        self._check_old_nodes(ignored)
        return plan

    def _former_node(self, name: str) -> SavedNode | None:
        return next((node for node in self._backup.manifest.nodes if node.name.lower() == name.lower()), None)

    def _plan_for(self, files: NodeFiles, name: str, addresses: Sequence[str], tokens_above: int) -> Plan:
        manifest = self._backup.manifest
        former = self._former_node(name)
        first, *further = addresses
        identity, cluster_id = self._identity or new_identity(os.urandom), os.urandom(16)
        nodeid = former.nodeid if former else _unused_id(manifest)
        node = ListedNode(nodeid, name, first, identity.uuid, identity.public_key, links=tuple(enumerate(further, 1)))
        expected = tuple(one for one in manifest.nodes if one is not former)
        # No host can join under an invalid name, but its id must not go to another one either.
        reserved = {one.nodeid: one.name if is_node_name(one.name) else f"unnamed-{one.nodeid}" for one in expected}
        floor = beyond_lost(max(manifest.files_version, tokens_above), time.time_ns(), manifest.time_ns)
        try:
            text = restored_text(
                manifest.configuration,
                node,
                reserved,
                cluster_id=cluster_id,
                version=first_managed_version(manifest.config_version),
                keyfile=files.keyfile_setting,
                files_above=min(floor, REQUESTED_MAX),
            )
            # The old hosts may have allowed these paths, but a backup must not choose where root writes on this one.
            logs = log_files(files.check_text(text, str(nodeid)))
            forbidden = sorted({path for path in logs if not is_below_log_directory(path)})
            text = without_log_files(text, forbidden)
            configuration = files.check_text(text, str(nodeid))
            files.check_paths(configuration, state_dir_given=True)
        except OperatorError as error:
            raise CommandError(f"nothing was changed, because the configuration is unusable here: {error}") from None
        warnings = access_warnings(configuration)
        for path in forbidden:
            warnings.append(f"logging to {printable(path)} is turned off, because it is not below {LOG_DIRECTORY}")
        return Plan(node, identity, cluster_id, text, expected, tuple(warnings))

    def _check_old_nodes(self, ignored: Collection[str]) -> None:
        manifest = self._backup.manifest
        names = {node.addresses[0]: node.name for node in manifest.nodes if node.addresses}
        addresses = [address for address in names if numeric(address) and address not in ignored]
        self._progress.note("checking that the old nodes do not answer")
        if found := sorted(probe(addresses, manifest.port).listening):
            hosts = printable(", ".join(f"{names[address]} ({address})" for address in found))
            raise CommandError(
                f"nothing was changed, because nodes of the old cluster still answer: {hosts}. Two clusters would run "
                "the same services. Power those nodes off, or use `totemctl cluster recover` on one of them instead "
                f"of a restore. If such an address now belongs to another host, add --not-a-node {found[0]}"
            )

    def write_node(self, plan: Plan, *, with_tokens: bool) -> None:
        """Write the files that make this host the new cluster's node. Raise CommandError or MachineError."""
        files = self._node_files
        write_file(self._marker, self._mark(plan.identity), SECRET)
        if problem := replica_setup.begin(files.config, node_state=files.state_dir):
            raise CommandError(problem)
        table = decode_any_table(bytes.fromhex(self._backup.manifest.api_tokens)) if with_tokens else TokenTable()
        # The new cluster begins with this release, so its data can have today's formats at once.
        write_file(files.state_dir / COMMITTED_FILE, encode_committed(CURRENT), SECRET)
        tokens = files.state_dir / state_file_name(plan.node.nodeid)
        write_file(tokens, state_file_content(plan.cluster_id, encode_table(table)), SECRET)
        files.write_new_cluster(plan.configuration, plan.identity)

    def start(self) -> bool:
        """Start the daemon and the store if systemd manages them. Return whether they start without the user."""
        if container.in_image():
            return container.has_entry_point()
        if replica_setup.start_hint(self._node_files.config):
            return False
        self._progress.note("starting totemd and totemd-files")
        done = systemctl("enable", "--now", daemon_unit(), FILES_UNIT)
        if done.returncode:
            raise CommandError(f"cannot start the daemons: {done.stderr.strip()}; fix that, and repeat this command")
        return True

    def include_firewall(self) -> RestoredFirewall:
        """Have `fill` enable the firewall if the backup's was enabled, without closing ssh to the administrator."""
        if not self._activation:
            return RestoredFirewall()
        saved = next((one for one in self.items if path_of("/", one.names) == RULESET and one.kind == FILE), None)
        if saved is None:
            return RestoredFirewall(obstacle="the backup has no ruleset")
        ruleset = saved.read()
        former_addresses = {address for node in self._backup.manifest.nodes for address in node.addresses}
        is_same_site = not former_addresses.isdisjoint(machine_addresses())
        traffic = local_traffic()
        try:
            compiled = compile_ruleset(ruleset, traffic)
            logins = ssh_access.logins(compiled.filtered_ssh_ports) if compiled.filtered_ssh_ports else []
            rules = ssh_access.missing_rules(compiled, logins, is_same_site=is_same_site)
        except (FirewallError, OSError) as error:
            return RestoredFirewall(obstacle=f"its ruleset cannot be checked on this host: {error}")
        if rules:
            ruleset = ssh_access.amended(ruleset, compiled, rules)
            self.items.remove(saved)
            self.items.append(replace(saved, size=len(ruleset), read=constant(ruleset), mtime_ns=None))
        self.items += self._activation
        return RestoredFirewall(tuple(rules))

    def fill(
        self,
        socket: str | None,
        files: Files,
        *,
        timeout_s: float,
        tokens_above: int = 0,
        files_socket: str | None = None,
    ) -> NodeId:
        """Write the shared files into the running new cluster, complete the restore, and return the node's id."""
        manifest = self._backup.manifest
        nodeid = self._wait_until_writable(socket, files, timeout_s)
        # The store began above the old tokens, but the old cluster may have run on since an interrupted restore.
        files.call(file_requests.continue_above(max(manifest.files_version, tokens_above), manifest.time_ns))
        # The saved limits may be below what was in use, and the new cluster has records of its own.
        capacity.set_limits(files, LIMITS_MAX)
        uploader = Uploader(files, self._progress)
        present = {entry.path: entry for entry in (files.stat("/"), *files.list("/", whole=True))}
        wanted = {path_of("/", item.names): item for item in self.items}
        # The services start as soon as they are defined, and may need the other files.
        for stage in capacity.in_stages(wanted):
            uploader.write(stage, present)
        _bar_drbd_disks(self.items, files_socket)
        restore_records(self._backup.items, files)
        services = {path: item for path, item in wanted.items() if capacity.is_of_services(path)}
        present = {entry.path: entry for entry in files.list("/", whole=True)}
        # The policy precedes the definitions, or a service could start on a drained node or in maintenance.
        uploader.write(dict(sorted(services.items(), key=lambda pair: len(pair[1].names))), present)
        uploader.commit([uploader.metadata("/", wanted["/"], is_new=False)])
        capacity.set_limits(files, manifest.limits)
        files.barrier(timeout_s=TIMEOUT_S)
        remove(self._marker)
        return nodeid

    def _wait_until_writable(self, socket: str | None, files: Files, timeout_s: float) -> NodeId:
        deadline = time.monotonic() + timeout_s
        while True:
            try:
                with connect(socket, name="totemctl") as daemon:
                    self._check_is_new_node(daemon)
                    self.node_name = daemon.status().name
                status = files.status()
                if status["writable"]:
                    return daemon.welcome.nodeid
                problem = status["text"]
            except (CannotConnect, ConnectionLost) as error:
                problem = str(error)
            if time.monotonic() >= deadline:
                raise CommandError(f"the restore is not complete: {problem}. Fix that, and repeat this command")
            time.sleep(POLL_S)

    def _check_is_new_node(self, daemon: BlockingClient) -> None:
        """Raise CommandError if the daemon belongs to another cluster, whose files must not be overwritten."""
        identity = load_identity(self._node_files.state_dir)
        if identity is None or identity.uuid.hex() not in {entry.value for entry in daemon.cmap_list("nodelist.node.")}:
            raise CommandError("the running daemon is not the restored node: stop it, and repeat this command")


def _bar_drbd_disks(items: Sequence[Item], files_socket: str | None) -> None:
    """Apply DRBD-12 to the services among `items`, which must not be defined yet."""
    units: list[str] = []
    for item in items:
        if item.kind == FILE and path_of("/", item.names[:-1]) == DEFINITIONS:
            with suppress(InvalidDocument):
                units += decode(Definition, item.read()).resources.units
    for name in resources_of(units):
        with closing(Ledger(name, files_socket)) as ledger:
            ledger.mark_restored()


def _unused_id(manifest: Manifest) -> NodeId:
    taken = {node.nodeid for node in manifest.nodes}
    with suppress(OperatorError):
        taken.update(block.nodeid or 0 for block in EditedText(manifest.configuration).all("removed.node"))
    names = {node.name for node in manifest.nodes}
    return next(nodeid for nodeid in count(1) if nodeid not in taken and str(nodeid) not in names)


def _check_tree(items: Sequence[Item]) -> None:
    check_items(items, "/", {"limits": {"file_bytes": LIMITS_MAX.file_bytes}})
    directories = {item.names for item in items if item.kind == DIRECTORY}
    if () not in directories or any(item.names[:-1] not in directories for item in items):
        raise CommandError("nothing was changed, because the backup lacks a directory: use another backup")
