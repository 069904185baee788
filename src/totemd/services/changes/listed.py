"""Checks whether a corosync.conf text lists a node, without validating the rest of the file.

The full loader cannot be used for this, because it rejects a file that does not list the local node.
"""

from totemd.config.document import Document
from totemd.ids import NodeId


def lists_node(text: str, nodeid: NodeId) -> bool:
    """Return whether the nodelist contains `nodeid`. Raise ConfigError if the text cannot be parsed."""
    nodes = Document(text, "configuration").nodes
    # A node without an explicit id gets one from its address, so it could be `nodeid`.
    return not nodes or any(table.number("nodeid") in (nodeid, None) for table in nodes)
