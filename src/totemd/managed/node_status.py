"""Tells from the nodelist whether a node is still joining or is leaving the cluster (protocol/, chapter "Joining")."""

from totemd.config.model import Configuration, NodeEntry
from totemd.managed.editing.nodelist import JOINING_VOTES, LEAVING


def joining_votes(configuration: Configuration, node: NodeEntry) -> int | None:
    """Return the quorum votes that a newly added node will get once it has entered the ring. Return None if the
    nodelist does not mark the node as joining.
    """
    entry = configuration.entries.get(f"nodelist.node.{node.position}.{JOINING_VOTES}")
    return entry.value if entry is not None and isinstance(entry.value, int) else None


def is_leaving(configuration: Configuration, node: NodeEntry) -> bool:
    """Return whether the nodelist marks a node for removal from the cluster.

    Such a node has no quorum votes. Its entry is deleted once it has left the ring.
    """
    entry = configuration.entries.get(f"nodelist.node.{node.position}.{LEAVING}")
    return entry is not None and entry.value == "yes"
