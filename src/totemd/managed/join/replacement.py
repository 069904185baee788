"""The rules by which a new host takes over the name and id of a dead node (protocol/, chapter "Joining")."""

from collections.abc import Collection

from totemd.config.model import Configuration, NodeEntry
from totemd.errors import OperatorError
from totemd.ids import NodeId
from totemd.managed.node_status import is_leaving, joining_votes
from totemd.record import record


@record
class ReplacedHost:
    """The identity of a dead host that is to be replaced, as recorded with the new host's join ticket.

    The uuid keeps the ticket from being used against a later host with the same node id.
    """

    nodeid: NodeId
    uuid: bytes


def full_votes(configuration: Configuration, node: NodeEntry) -> int:
    """Return the number of quorum votes that a node will have once its join or host replacement is complete."""
    return max(node.quorum_votes, joining_votes(configuration, node) or 0)


def plan_replacement(configuration: Configuration, node: NodeEntry, running: Collection[NodeId]) -> ReplacedHost:
    """Check that a new host may take the place of the dead `node`, and return the dead host's identity.

    Raise OperatorError if the check fails. `running` are the nodes that are known to be alive.
    """
    name = node.name or f"node {node.nodeid}"
    if node.nodeid == configuration.local.nodeid:
        raise OperatorError(
            f"cannot replace {name}: it is this node. Power this host off, and run the command on another node"
        )
    if node.nodeid in running:
        raise OperatorError(f"cannot replace {name}: it is running. Power it off first")
    if is_leaving(configuration, node):
        raise OperatorError(f"cannot replace {name}: it is leaving the cluster. Invite a new node instead")
    if configuration.seal is None or node.uuid is None:
        cause = (
            "the ring is not encrypted"
            if configuration.seal is None
            else "the node's entry in corosync.conf has no uuid to identify its host"
        )
        raise OperatorError(
            f"cannot replace {name}: {cause}, so nothing would stop the old host from rejoining. Remove the node "
            f"(totemctl node remove {node.nodeid}) and invite a new node"
        )
    return ReplacedHost(node.nodeid, bytes.fromhex(node.uuid))


def quorum_advice(configuration: Configuration, members: Collection[NodeId]) -> str:
    """Return advice for an operator who cannot replace a dead node because the ring's `members` lack quorum."""
    if configuration.quorum.witness is not None:
        return "This node needs the witness's vote; for the cause and the fix, run: totemctl cluster witness status"
    if not any(node.quorum_votes for node in configuration.nodes if node.nodeid in members):
        return "No member of this ring has a quorum vote: start a node that has one"
    return (
        "Start the other nodes. If that is impossible, make sure that all absent nodes are powered off, and remove "
        "them with `totemctl cluster recover`; then invite new nodes with `totemctl cluster invite`"
    )
