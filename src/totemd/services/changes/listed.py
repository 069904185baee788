"""Checks whether a corosync.conf text lists a node, without validating the rest of the file.

The full loader cannot be used for this, because it rejects a file that does not list the local node.
"""

from collections.abc import Sequence
from functools import lru_cache

from totemd.config.document import Document, Table
from totemd.config.identity import read_ident
from totemd.config.model import NodeEntry
from totemd.ids import NodeId


# Every new ring asks about the same text, while clients wait for it. Parsing takes about a millisecond per node.
@lru_cache(maxsize=1)
def _nodes(text: str) -> Sequence[Table]:
    return Document(text, "configuration").nodes


def lists_node(text: str, nodeid: NodeId) -> bool:
    """Return whether the nodelist contains `nodeid`. Raise ConfigError if the text cannot be parsed."""
    nodes = _nodes(text)
    # A node without an explicit id gets one from its address, so it could be `nodeid`.
    return not nodes or any(table.number("nodeid") in (nodeid, None) for table in nodes)


def replaces_host(text: str, node: NodeEntry) -> bool:
    """Return whether the corosync.conf `text` says that `node` was replaced by another host.

    Raise ConfigError if the text cannot be parsed.
    """
    return any(
        table.number("nodeid") == node.nodeid and table.number("replaced_in") and read_ident(table, "uuid") != node.uuid
        for table in _nodes(text)
    )
