"""Validation of a node's removal from the cluster, and the resulting edit to the configuration text."""

from collections.abc import Collection, Sequence
from typing import Final

from totemd.config.model import Configuration, NodeEntry
from totemd.errors import OperatorError
from totemd.ids import NodeId
from totemd.managed.nodelist_text import remove_node
from totemd.record import record

_SHOWN_MAX: Final = 20


class NodeRuns(OperatorError):
    """The node to be removed is a running member, and the removal was not forced."""


@record
class Removal:
    """A planned removal of one node."""

    nodeid: NodeId
    name: str
    is_member: bool

    def edit(self, text: str, version: int) -> str:
        """Return the text for configuration `version`, without the node. Raises OperatorError."""
        return remove_node(text, self.nodeid, version)


def find_listed(configuration: Configuration, wanted: str) -> NodeEntry:
    """Return the listed node with the name or id `wanted`. Raise OperatorError if it is unknown or ambiguous."""
    found = [node for node in configuration.nodes if wanted in (node.name, str(node.nodeid))]
    if len(found) == 1:
        return found[0]
    if found:
        raise OperatorError(f'"{wanted}" could be {_listed(found)}; give an id that only one has, or rename one first')
    for tomb in configuration.removed:
        if wanted in (tomb.name, str(tomb.nodeid)):
            raise OperatorError(f"node {wanted} was removed already, in version {tomb.version} of the configuration")
    raise OperatorError(f'"{wanted}" is no node of this cluster; there are: {_listed(configuration.nodes)}')


def plan_removal(
    configuration: Configuration, members: Collection[NodeId], me: NodeId, wanted: str, *, force: bool
) -> Removal:
    """Plan the removal of the node `wanted`.

    Raises OperatorError if it is unknown or this node, and NodeRuns if it is a member and `force` is not set.
    """
    node = find_listed(configuration, wanted)
    name = node.name or node.address
    if node.nodeid == me:
        raise OperatorError(
            f"{name} is this node. To take it out of the cluster: totemctl cluster leave, here; or remove it on another"
        )
    runs = node.nodeid in members
    if runs and not force:
        raise NodeRuns(
            f"{name} is a member now. Stop its daemon first, or run totemctl cluster leave there; --force ends it"
        )
    return Removal(node.nodeid, name, runs)


def plan_leaving(configuration: Configuration) -> Removal:
    """Plan this node's departure. Raise OperatorError if no other node has a vote."""
    local = configuration.local
    if not any(node.quorum_votes for node in configuration.nodes if node.nodeid != local.nodeid):
        raise OperatorError(
            "this is the cluster's only node with a vote, so there is nobody to leave; to end the cluster stop the "
            "daemon, and put its files aside with totemctl cluster separate"
        )
    return Removal(local.nodeid, local.name or local.address, is_member=True)


def advice_without(configuration: Configuration, nodeid: NodeId) -> str:
    """Return advice if removing `nodeid` leaves two nodes, which are more fragile than three; otherwise ""."""
    left = [node for node in configuration.nodes if node.nodeid != nodeid]
    quorum = configuration.quorum
    if len(left) != 2 or quorum.provider is None or quorum.two_node or quorum.device_model is not None:
        return ""
    return (
        "Two nodes are left: when one fails the other has no quorum. Let a third one join; or, if a node that fails is "
        "fenced, write two_node: 1 into section quorum (totemctl cluster config edit): then one is enough"
    )


def _listed(nodes: Sequence[NodeEntry]) -> str:
    words = [f"{node.name or node.address} ({node.nodeid})" for node in nodes[:_SHOWN_MAX]]
    return ", ".join(words) + (f" and {len(nodes) - _SHOWN_MAX} more" if len(nodes) > _SHOWN_MAX else "")
