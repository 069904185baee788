"""The option --if-needed of `totemctl cluster create` and `join`: recognize a host that is already in the cluster."""

from argparse import Namespace
from pathlib import Path

from totemd.cli.cluster.files import NodeFiles, describes_no_cluster, given_addresses
from totemd.client.errors import TotemdClientError
from totemd.config.addresses import numeric
from totemd.config.document import Document, Table
from totemd.config.encoding import decode
from totemd.config.identity import read_cluster_id, read_ident
from totemd.config.parser import FILE_SIZE_MAX
from totemd.config.schema import link_number
from totemd.daemon.managed.node_files import load_identity
from totemd.errors import printable
from totemd.host.paths import path_exists
from totemd.host.state import read_file
from totemd.managed.editing.nodelist import JOINING_VOTES
from totemd.naming import name_and_id
from totemd.presentation.terminal.command import CommandError, connect, print_result
from totemd.seal.verdict import Reason


class NotInCluster(CommandError):
    """This host has a cluster configuration, but is not a node of the requested cluster."""

    def __init__(self, problem: str) -> None:
        super().__init__(
            f"{printable(problem)}. Nothing was changed. To start over on this host, stop its daemon and run "
            "totemctl cluster separate"
        )


def report_existing_node(arguments: Namespace, files: NodeFiles, cluster: str, cluster_id: bytes | None = None) -> bool:
    """If this host is already a node of `cluster`, print that as the command's result and return True.

    Return False if the host has no cluster configuration. Raise NotInCluster if it belongs to another cluster, or can
    no longer act as a node. Without `cluster_id`, only the cluster's name is compared. The daemon need not be running.
    """
    data = read_file(files.config, FILE_SIZE_MAX)
    if data is None or describes_no_cluster(files.config):
        return False
    document = Document(decode(data), str(files.config))
    own_id = _check_cluster(document, cluster, cluster_id)
    node = _own_entry(document, files, cluster)
    if _is_rejected_as_removed(arguments):
        raise NotInCluster(f'this host was removed from cluster "{cluster}": the other nodes reject it')
    nodeid, name = node.number("nodeid") or 0, node.text("name") or ""
    links = [node.text(key) or "" for key in sorted(node.values) if link_number(key) is not None]
    warnings = _ignored_options(arguments, name, links)
    lines = [f"warning: {warning}" for warning in warnings]
    lines.append(f"This host is already {name_and_id(nodeid, name)} of {cluster}. Nothing was changed.")
    facts = {"cluster_name": cluster, "cluster_id": own_id.hex(), "nodeid": nodeid, "name": name, "links": links}
    print_result(arguments, "\n".join(map(printable, lines)), changed=False, **facts, warnings=warnings)
    return True


def _check_cluster(document: Document, cluster: str, cluster_id: bytes | None) -> bytes:
    """Check that this host is configured for the requested cluster, and return the cluster's id.

    Raise NotInCluster if the check fails.
    """
    name, own_id = document.table("totem").text("cluster_name"), read_cluster_id(document)
    if own_id is None:
        raise NotInCluster(
            f"{document.file} does not describe a managed cluster (to convert it, run: totemctl cluster adopt)"
        )
    if name != cluster:
        raise NotInCluster(f'this host is a node of cluster "{name}", not of "{cluster}"')
    if cluster_id is not None and cluster_id != own_id:
        raise NotInCluster(
            f'this host is a node of another cluster that is also named "{name}": its cluster id is {own_id.hex()}, '
            f"but the ticket is for {cluster_id.hex()}"
        )
    return own_id


def _own_entry(document: Document, files: NodeFiles, cluster: str) -> Table:
    """Return this host's nodelist entry.

    Raise CommandError if the host has left the cluster, is still joining, or has no identity file or key file.
    """
    identity = load_identity(files.state_dir)
    if identity is None:
        raise NotInCluster(f'this host has the configuration of cluster "{cluster}", but {files.identity} is missing')
    totem = document.table("totem")
    key = Path(files.keyfile_setting or totem.text("keyfile") or files.key)
    if totem.text("crypto_cipher") != "none" and not path_exists(key):
        raise NotInCluster(f'this host has the configuration of cluster "{cluster}", but the key file {key} is missing')
    node = next((node for node in document.nodes if read_ident(node, "uuid") == identity.uuid.hex()), None)
    if node is None or node.flag("leaving"):
        raise NotInCluster(f'this host has left cluster "{cluster}" or was removed from it')
    if JOINING_VOTES in node.values:
        raise CommandError(
            f'this host has not finished joining cluster "{cluster}"; repeat its totemctl cluster join command'
        )
    return node


def _is_rejected_as_removed(arguments: Namespace) -> bool:
    """Return whether the running daemon reports that the other nodes have removed this node from the cluster."""
    # A node that was offline when it was removed has no record of that in its files.
    try:
        with connect(arguments) as client:
            status = client.status()
    except TotemdClientError:
        return False
    reasons = (Reason.REMOVED, Reason.UNLISTED, Reason.WRONG_IDENTITY)
    # A node with an outdated nodelist also rejects members that joined during its absence.
    return not status.quorate and any(refusal.reason in reasons for refusal in status.refused_by)


def _ignored_options(arguments: Namespace, name: str, links: list[str]) -> list[str]:
    """Return warnings if the command line asks for a name or address other than this node's `name` and `links`.

    With --if-needed, `totemctl cluster create` and `join` ignore such options on a host that is already a node.
    """
    found = [
        f"this node has the address {', '.join(links)}, not {address} as given on the command line"
        for address in given_addresses(arguments)
        if str(numeric(address) or address) not in links
    ]
    if arguments.node_name not in (None, name):
        found.append(f"this node is named {name}, not {arguments.node_name} as given with --node-name")
    return [f"{difference}; to change a node's name or address, run: totemctl node set" for difference in found]
