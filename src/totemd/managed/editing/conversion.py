"""Conversion of a hand-configured ring's corosync.conf into that of a managed cluster with the same nodes.

Existing content is kept: comments, order, links, timeouts, votes, options and custom names. The cluster id, each node's
identity and encryption are added, and settings that only the knet transport uses are removed.
"""

import base64
from collections.abc import Callable, Mapping

from totemd.config.directives import MULTICAST_KEYS, SCHEMA
from totemd.config.model import Configuration, TransportKind
from totemd.config.schema import Status
from totemd.config.sealing import DEFAULT_SUITE
from totemd.errors import OperatorError
from totemd.ids import NodeId
from totemd.managed.editing.editor import Block, EditedText
from totemd.managed.editing.nodelist import check_node_name
from totemd.managed.text import first_managed_version, with_version
from totemd.record import record


@record
class AdoptedNode:
    """The name, uuid and public key to write into a node's nodelist entry during `totemctl cluster adopt`."""

    name: str
    uuid: bytes
    public_key: bytes


def adopted_text(
    text: str,
    configuration: Configuration,
    nodes: Mapping[NodeId, AdoptedNode],
    *,
    cluster_id: bytes,
    transport: TransportKind,
) -> tuple[str, list[str]]:
    """Convert a hand-written corosync.conf into one that totemd replicates and manages for the cluster.

    `configuration` is the parsed `text`. Return (the new text, the names of the removed settings). The new text's
    config_version is one higher. Raise OperatorError if a node's entry cannot be written or a node has no address on
    link 0.
    """
    file = EditedText(text)
    removed_keys: dict[str, None] = {}
    for node, block in zip(configuration.nodes, file.nodes, strict=True):
        if 0 not in dict(node.links):
            raise OperatorError(
                f"node {node.name or node.nodeid} has no ring0_addr, but a managed cluster requires link 0: first "
                "give every node a ring0_addr and restart the daemons"
            )
        adopted = nodes[node.nodeid]
        check_node_name(adopted.name)
        public_key = base64.b64encode(adopted.public_key).decode()
        # Write numeric addresses, because a host name may resolve differently on another node.
        settings = {f"ring{number}_addr": address for number, address in node.links}
        settings |= {"nodeid": str(node.nodeid), "name": adopted.name}
        for key, value in {**settings, "uuid": adopted.uuid.hex(), "public_key": public_key}.items():
            file.set(block, key, value)
    if configuration.transport.kind is TransportKind.KNET:
        _drop_knet_settings(file, removed_keys)
    if transport is TransportKind.UDPU and configuration.transport.kind is not transport:
        for block in file.all("totem.interface"):
            _drop(file, block, MULTICAST_KEYS.__contains__, removed_keys)
    for block in file.all("totem"):
        # A managed cluster is always encrypted, which crypto_cipher expresses.
        _drop(file, block, "secauth".__eq__, {})
    totem = file.one("totem")
    assert totem is not None, "a valid configuration has a totem section"
    file.set(totem, "transport", transport.value)
    file.set(totem, "cluster_id", cluster_id.hex())
    cipher = configuration.entries.get("totem.crypto_cipher")
    if cipher is None or cipher.value == "none":
        file.set(totem, "crypto_cipher", DEFAULT_SUITE)
    if transport is TransportKind.UDP and any(":" in address for _, address in configuration.local.links):
        # A multicast ring defaults to IPv4.
        file.set(totem, "ip_version", "ipv6-4")
    return with_version(file.checked(), first_managed_version(configuration.config_version)), list(removed_keys)


def _drop_knet_settings(file: EditedText, removed_keys: dict[str, None]) -> None:
    """Remove the knet-only settings from a corosync.conf, and add their names to `removed_keys`."""
    for path in ("totem", "totem.interface"):
        keys = {entry.key for entry in SCHEMA.directives if entry.section == path and entry.status is Status.BY_KNET}
        for block in file.all(path):
            # Drop netmtu too: with knet it does not mean the datagram size.
            _drop(file, block, (keys | {"netmtu"}).__contains__, removed_keys)
            # The converted cluster no longer uses knet, and derives every link's port from that of link 0. So the
            # interface sections of the other links are removed too.
            if path == "totem.interface" and block.value("linknumber") not in (None, "0"):
                removed_keys[f"interface {block.value('linknumber')}"] = None
                file.drop(block.start, block.end)


def _drop(file: EditedText, block: Block, wanted: Callable[[str], bool], removed_keys: dict[str, None]) -> None:
    for key, _, line in block.settings:
        if wanted(key):
            removed_keys[key] = None
            file.drop(line, line)
