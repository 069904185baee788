"""Tells from the nodelist whether a node is still joining or is leaving the cluster (protocol/, chapter "Joining")."""

from totemd.config.model import Configuration, NodeEntry
from totemd.managed.editing.nodelist import JOINING_VOTES, LEAVING


def joining_votes(configuration: Configuration, node: NodeEntry) -> int | None:
    """Return the votes that a joining node will get after it first enters the ring; None if it is not joining."""
    entry = configuration.entries.get(f"nodelist.node.{node.position}.{JOINING_VOTES}")
    return entry.value if entry is not None and isinstance(entry.value, int) else None


def is_leaving(configuration: Configuration, node: NodeEntry) -> bool:
    """Return whether a node is marked as leaving: it has no votes, and is removed once it has left the ring."""
    entry = configuration.entries.get(f"nodelist.node.{node.position}.{LEAVING}")
    return entry is not None and entry.value == "yes"
