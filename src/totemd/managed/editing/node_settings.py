"""Validation of a listed node's new address, name or votes (protocol/, chapter "Changing a node")."""

from collections.abc import Collection

from totemd.config.addresses import same_address
from totemd.config.model import Configuration, NodeEntry
from totemd.errors import OperatorError
from totemd.ids import NodeId
from totemd.managed.editing.links import check_link_exists, usable_address
from totemd.managed.editing.nodelist import check_node_name
from totemd.managed.node_status import is_leaving, joining_votes
from totemd.managed.removal import find_listed


def find_changeable(configuration: Configuration, wanted: str) -> NodeEntry:
    """Return the node with the name or id `wanted`. Raise OperatorError if it is unknown, joining or leaving."""
    node = find_listed(configuration, wanted)
    if joining_votes(configuration, node) is not None:
        raise OperatorError(f"node {wanted} is still joining the cluster; try again when the join is complete")
    if is_leaving(configuration, node):
        raise OperatorError(f"node {wanted} is leaving the cluster, so it cannot be changed")
    return node


def checked_address(
    configuration: Configuration, node: NodeEntry, link: int, given: str, absent: Collection[NodeId] = ()
) -> str:
    """Return the IP address `given` in canonical form. Raise OperatorError if `node` cannot use it on `link`.

    It may be the address of one of the nodes in `absent`, which then has to get another.
    """
    if configuration.seal is None:
        raise OperatorError(
            "this cluster is unencrypted, so its nodes are identified by their addresses; to change an address, "
            "remove the node and let it join again"
        )
    check_link_exists(configuration, link)
    holder = holder_of(configuration, link, given)
    if holder is not None and holder.nodeid in absent and links_with(holder, given) == [link]:
        return usable_address(configuration, given, owner=holder.nodeid)
    # A node may have one address on two links, because each link has its own ports.
    return usable_address(configuration, given, owner=node.nodeid)


def holder_of(configuration: Configuration, link: int, address: str) -> NodeEntry | None:
    """Return the node that has `address` on `link`, if any."""
    return next((node for node in configuration.nodes if link in links_with(node, address)), None)


def links_with(node: NodeEntry, address: str) -> list[int]:
    """Return the numbers of the links on which `node` already has `address`."""
    return [number for number, known in node.links if same_address(known, address)]


def check_name(configuration: Configuration, node: NodeEntry, name: str) -> None:
    """Raise OperatorError if `name` is invalid, or is the name or id of a node other than `node`."""
    check_node_name(name)
    for other in configuration.nodes:
        if other.nodeid != node.nodeid and name.lower() in ((other.name or "").lower(), str(other.nodeid)):
            raise OperatorError(f'"{name}" already refers to node {other.nodeid}; choose another name')


def check_plain_majority(configuration: Configuration) -> None:
    """Raise OperatorError unless quorum is a plain majority of the nodes' votes.

    Only then is it safe to change a node's votes. With an option such as two_node, two partitions could both have
    quorum during the change.
    """
    quorum, keys = configuration.quorum, configuration.entries
    if quorum.witness is not None:
        raise OperatorError(
            "votes cannot be changed while the cluster has a witness, which needs one vote per node; "
            "run `totemctl cluster witness remove` first"
        )
    options = {
        "device": quorum.device_model is not None,
        "two_node": quorum.two_node,
        "auto_tie_breaker": quorum.breaks_ties,
        # Read the key, because the option is suspended while any node has several votes.
        "last_man_standing": "quorum.last_man_standing" in keys and keys["quorum.last_man_standing"].value,
        "allow_downscale": quorum.allow_downscale,
        "expected_votes": "quorum.expected_votes" in keys,
    }
    for option, is_set in options.items():
        if is_set:
            raise OperatorError(
                f"votes cannot be changed while quorum.{option} is in effect, because two partitions could both have "
                "quorum during the change; remove that setting first (totemctl cluster config edit)"
            )
