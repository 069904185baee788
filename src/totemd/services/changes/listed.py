"""Checks whether a node is in the nodelist of a corosync.conf text, without loading the whole configuration.

Loading would fail on a node that the text no longer lists.
"""

from totemd.config.document import Document
from totemd.ids import NodeId


def lists_node(text: str, nodeid: NodeId) -> bool:
    """Return whether the nodelist contains `nodeid`. Raise ConfigError if the text cannot be parsed."""
    nodes = Document(text, "configuration").nodes
    # A node without an explicit id gets one from its address, so it could be `nodeid`.
    return not nodes or any(table.number("nodeid") in (nodeid, None) for table in nodes)
