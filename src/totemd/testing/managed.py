"""The files of a managed cluster on loopback, as `totemctl cluster create` and `join` would leave them."""

import os
from collections.abc import Mapping
from pathlib import Path

from totemd.ids import NodeId
from totemd.managed.editing.nodelist import ListedNode, add_node, new_cluster
from totemd.managed.identity import new_identity
from totemd.seal.keys import KeyRing, new_key
from totemd.testing.processes import UNPRIVILEGED


def provision(name: str, addresses: Mapping[Path, str], port: int, totem: Mapping[str, object]) -> str:
    """Write each node's identity and the cluster's key, and return the corosync.conf that all nodes share.

    `addresses` maps the nodes' directories, which are named after them, to their addresses, in node id order.
    """
    keys, nodes = KeyRing(new_key(os.urandom)).to_bytes(), []
    for nodeid, (directory, address) in enumerate(addresses.items(), 1):
        identity = new_identity(os.urandom)
        nodes.append(ListedNode(NodeId(nodeid), directory.name, address, identity.uuid, identity.public_key))
        (directory / "state").mkdir(parents=True)
        for path, secret in ((directory / "state" / "identity", identity.to_bytes()), (directory / "authkey", keys)):
            path.touch(0o600)
            path.write_bytes(secret)
    text = new_cluster(name=name, cluster_id=os.urandom(16), node=nodes[0], transport="udpu", mcast_port=port)
    for node in nodes[1:]:
        text = add_node(text, node)
    return for_loopback(text, {"join_port": port, **totem})


def for_loopback(text: str, totem: Mapping[str, object]) -> str:
    """Add options to the totem section of a new cluster's corosync.conf, and let its daemons run without root."""
    options = "".join(f"    {key}: {value}\n" for key, value in totem.items())
    return text.replace("totem {\n", f"totem {{\n{options}", 1) + UNPRIVILEGED
