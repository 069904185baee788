"""Validation of a node's removal from the cluster, and the resulting edit to the configuration text."""

from collections.abc import Collection, Sequence
from typing import Final

from totemd.config.model import Configuration, NodeEntry
from totemd.errors import OperatorError
from totemd.ids import NodeId
from totemd.managed.editing.nodelist import remove_node
from totemd.record import record

_SHOWN_MAX: Final = 20


class NodeRuns(OperatorError):
    """The node to be removed is a running member, and the removal was not forced."""


@record
class Removal:
    """A planned configuration change that removes one node from the cluster's nodelist."""

    nodeid: NodeId
    name: str
    is_member: bool

    def edit(self, text: str, version: int) -> str:
        """Remove the node from the corosync.conf `text`, and return the new text.

        The removal is recorded in the section `removed`, together with `version`, the new config_version. Raise
        OperatorError if the node is not in the nodelist.
        """
        return remove_node(text, self.nodeid, version)


def find_listed(configuration: Configuration, wanted: str) -> NodeEntry:
    """Return the listed node with the name or id `wanted`. Raise OperatorError if it is unknown or ambiguous."""
    found = [node for node in configuration.nodes if wanted in (node.name, str(node.nodeid))]
    if len(found) == 1:
        return found[0]
    if found:
        raise OperatorError(
            f'"{wanted}" is ambiguous: it matches {_listed(found)}; give a unique id, or rename one node first'
        )
    for removed_node in configuration.removed:
        if wanted in (removed_node.name, str(removed_node.nodeid)):
            raise OperatorError(f"node {wanted} was already removed in configuration version {removed_node.version}")
    raise OperatorError(f'"{wanted}" is not a node of this cluster; its nodes are: {_listed(configuration.nodes)}')


def plan_removal(
    configuration: Configuration, members: Collection[NodeId], me: NodeId, wanted: str, *, force: bool
) -> Removal:
    """Check that the node with the name or id `wanted` may be removed from the cluster, and return the planned removal.

    Raises OperatorError if the node is unknown or is the local node. Raises NodeRuns if it is currently in the ring,
    unless `force` is set.
    """
    node = find_listed(configuration, wanted)
    name = node.name or node.address
    if node.nodeid == me:
        raise OperatorError(f"{name} is this node. Run `totemctl cluster leave` here, or remove it from another node")
    runs = node.nodeid in members
    if runs and not force:
        raise NodeRuns(
            f"{name} is currently a member. Stop its daemon first, or run `totemctl cluster leave` on that node. "
            "To stop and remove the node from here, use --force"
        )
    return Removal(node.nodeid, name, runs)


def plan_leaving(configuration: Configuration) -> Removal:
    """Return the plan for removing the local node from the cluster. Raise OperatorError if no other node has a vote."""
    local = configuration.local
    if not any(node.quorum_votes for node in configuration.nodes if node.nodeid != local.nodeid):
        raise OperatorError(
            "this is the cluster's only voting node, so it cannot leave; to dissolve the cluster, stop the daemon "
            "and move its files aside with totemctl cluster separate"
        )
    return Removal(local.nodeid, local.name or local.address, is_member=True)


def removal_advice(configuration: Configuration, nodeid: NodeId) -> str:
    """Return a warning if removing `nodeid` leaves two nodes that are both needed for quorum; else an empty string."""
    left = [node for node in configuration.nodes if node.nodeid != nodeid]
    quorum = configuration.quorum
    if (
        len(left) != 2
        or quorum.provider is None
        or quorum.two_node
        or quorum.witness
        or quorum.device_model is not None
    ):
        return ""
    return (
        "Two nodes are left: if one fails, the other loses quorum. Add a third node or a witness (totemctl cluster "
        "invite --witness). If failed nodes are fenced, you can instead let one node keep quorum: set two_node: 1 "
        "in the quorum section (totemctl cluster config edit)"
    )


def _listed(nodes: Sequence[NodeEntry]) -> str:
    words = [f"{node.name or node.address} ({node.nodeid})" for node in nodes[:_SHOWN_MAX]]
    return ", ".join(words) + (f" and {len(nodes) - _SHOWN_MAX} more" if len(nodes) > _SHOWN_MAX else "")
