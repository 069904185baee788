"""Each node's part of `totemctl cluster adopt`, which lets totemd manage an existing corosync.conf.

The node checks that the conversion is safe, creates its UUID and key pair, and stages the new files.
"""

import os
import shutil
from argparse import Namespace
from pathlib import Path
from typing import Final

from totemd import __version__
from totemd.admin.service_units import REPLACING_UNIT, daemon_unit, has_unit
from totemd.cli.cluster.adoption_files import AdoptionFiles
from totemd.cli.cluster.files import NodeFiles, default_node_name
from totemd.cli.corosync_stack import check_no_locks, resources
from totemd.client.blocking import BlockingClient
from totemd.client.records import Status
from totemd.config.model import QuorumSettings, TieBreaker
from totemd.errors import printable
from totemd.host.configuration import read_configuration, read_text
from totemd.ids import NodeId
from totemd.managed.adoption import Offer, Registration, keys_in
from totemd.managed.identity import new_identity
from totemd.managed.text import digest
from totemd.naming import abbreviated
from totemd.presentation.terminal.command import CommandError
from totemd.seal.keys import KeyRing

# `totemctl cluster adopt` refuses to start while the daemon has one of these warnings.
DIFFERENCES: Final = ("nodelist", "options", "transport")
"""The kinds of daemon warning that report a difference in corosync.conf between nodes."""

PMXCFS_GROUPS: Final = (b"pve_dcdb_v1", b"pve_kvstore_v1")
"""The process groups of Proxmox's pmxcfs. It appends a null byte to each name."""


class AdoptedHost:
    """The local node during `totemctl cluster adopt`: its current configuration, and its new UUID and key pair."""

    def __init__(self, arguments: Namespace, client: BlockingClient, files: AdoptionFiles) -> None:
        """Read this node's configuration, and generate the UUID and key pair that it needs in a managed cluster.

        Raise CommandError, with advice for the user, if the node cannot be converted now.
        """
        status = client.status()
        _check_daemon(arguments, status)
        self.nodeid = status.nodeid
        self.configuration = read_configuration(arguments.config, str(self.nodeid))
        _check_quorum(status, sum(self.configuration.votes.values()), self.configuration.quorum)
        _check_nodes(client, prepared=files.prepared)
        differing = [warning.text for warning in status.warnings if warning.kind in DIFFERENCES]
        if differing:
            raise CommandError(f"the nodes' configuration files differ; fix that first: {'; '.join(differing)}")
        check_pacemaker()
        self.text = read_text(Path(arguments.config))
        self.names = {node.nodeid: printable(node.name or node.address) for node in self.configuration.nodes}
        self._client = client
        self.check_no_pmxcfs()
        self.identity = new_identity(os.urandom)
        self.card = Registration(
            name=self.configuration.local.name or default_node_name(),
            uuid=self.identity.uuid,
            public_key=self.identity.public_key,
            version=__version__,
            digest=digest(self.text),
        )
        self._arguments = arguments
        self._files = files

    def name_of(self, nodeid: NodeId) -> str:
        """Return a node's display name."""
        return self.names.get(nodeid, f"node {nodeid}")

    def check_no_pmxcfs(self) -> None:
        """Raise CommandError if Proxmox's pmxcfs is in a process group on any node."""
        groups = [info for info in self._client.cpg_groups() if info.group.rstrip(b"\0") in PMXCFS_GROUPS]
        nodeids = {member.nodeid for info in groups for member in info.members}
        if nodeids:
            names = abbreviated(self.name_of(nodeid) for nodeid in sorted(nodeids))
            raise CommandError(
                f"cannot convert to a managed cluster: Proxmox's pmxcfs runs on {names}, and would overwrite the "
                "corosync.conf that totemd manages. Under Proxmox VE, leave the ring as it is, and change "
                "corosync.conf in /etc/pve. If these hosts no longer need Proxmox VE, first run on each: "
                "systemctl disable --now pve-cluster"
            )

    def store(self, offer: Offer, *, same_file: bool) -> None:
        """Validate the corosync.conf and keys in `offer`, and save them for later installation.

        The offer comes from the node that coordinates `totemctl cluster adopt`. It is refused if it puts the key file,
        state directory or logs in unexpected places. `same_file=True` skips that check; pass it if both nodes already
        have an equivalent corosync.conf.

        Raise BadPacket, OperatorError or MachineError if this node cannot use the offer.
        """
        key_ring = KeyRing.parse(keys_in(offer, self.nodeid, self.identity)).to_bytes()
        keyfile = None if self._arguments.keyfile is None else str(Path(self._arguments.keyfile).absolute())
        machine = NodeFiles(Path(self._arguments.config).absolute(), self._files.state_dir, keyfile)
        configuration = machine.check_text(offer.text, str(self.nodeid))
        if not same_file:
            # The configuration comes from another host, so its paths are not trusted for writing as root.
            machine.check_paths(configuration, state_dir_given=self._arguments.state_dir is not None)
        assert configuration.seal is not None, "managed"
        key = Path(keyfile or configuration.seal.keyfile)
        self._files.prepare(machine.config, key, self.nodeid, offer.text, key_ring, self.identity)


def _check_daemon(arguments: Namespace, status: Status) -> None:
    running = status.configuration
    if running is None or status.version != __version__:
        raise CommandError(
            f"the running daemon has version {status.version}, but totemctl has version {__version__}: "
            "restart the daemon so that it runs the installed version"
        )
    if running.cluster_id is not None:
        raise CommandError(f"{status.cluster_name} is already a managed cluster: see totemctl cluster status")
    if Path(running.file).absolute() != Path(arguments.config).absolute():
        raise CommandError(
            f"the daemon reads its configuration from {running.file}, not {arguments.config}: "
            f"use --config {running.file}"
        )
    if not status.cluster_name:
        raise CommandError("the cluster has no name: set totem.cluster_name on all nodes and restart the daemons")
    if arguments.restart is None and not has_unit():
        raise CommandError(
            "the daemon is not run by a systemd unit: use --restart COMMAND to tell totemctl how to restart it"
        )


def check_pacemaker() -> None:
    """Raise CommandError if restarting the daemon would disrupt DLM or pacemaker resources."""
    check_no_locks()
    if daemon_unit() == REPLACING_UNIT and shutil.which("crm_mon"):
        pacemaker = resources()
        if pacemaker is not None:
            pacemaker.check_resources_unaffected()


def _check_nodes(client: BlockingClient, *, prepared: bool) -> None:
    absent = [node.name or node.address for node in client.nodes() if node.state != "member"]
    if not absent:
        return
    text = (
        f"not all nodes are in the ring: {printable(abbreviated(absent))} missing. Start the missing nodes, or remove "
        "them from the nodelist on all nodes and run totemctl reload"
    )
    if prepared:
        text = (
            f"{text}. An earlier `totemctl cluster adopt` was interrupted on this node. If `totemctl cluster status` "
            "on the other nodes shows that they are converted, finish here with: totemctl cluster adopt --finish"
        )
    raise CommandError(text)


def _check_quorum(status: Status, votes: int, quorum: QuorumSettings) -> None:
    """Raise CommandError if the quorum settings would allow a split brain during `totemctl cluster adopt`.

    That command restarts each node into a new ring. The old and the new ring coexist for a while, and must not both
    have quorum. A missing quorum provider is an error too.
    """
    if quorum.provider is None:
        raise CommandError("no quorum provider is configured: set provider: corosync_votequorum in the quorum section")
    unsafe = {
        "last_man_standing": quorum.last_man_standing,
        "allow_downscale": quorum.allow_downscale,
        "two_node but without wait_for_all": quorum.two_node and not quorum.wait_for_all,
        # A freshly restarted node does not know about nodes that precede it in the list.
        "a list in auto_tie_breaker_node but without wait_for_all": (
            quorum.tie_breaker is TieBreaker.LIST and not quorum.wait_for_all
        ),
    }
    for option in (name for name, given in unsafe.items() if given):
        raise CommandError(
            f"cannot convert to a managed cluster: with {option}, the converted and the unconverted nodes could "
            "form two quorate partitions. Remove the option from the quorum section on all nodes and restart the "
            "daemons one by one. After the conversion, you can restore it with totemctl cluster config edit"
        )
    if status.votes.expected < votes:
        raise CommandError(
            f"cannot convert to a managed cluster: expected votes is {status.votes.expected} but the nodes have "
            f"{votes} votes in total, so the converted and the unconverted nodes could form two quorate partitions. "
            f"First run `totemctl expected {votes}` and remove expected_votes from the quorum section"
        )
