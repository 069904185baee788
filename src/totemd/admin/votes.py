"""Checks a proposed configuration for quorum rules that the shared files cannot follow."""

from totemd.errors import ConfigError, MachineError
from totemd.host.configuration import read_configuration
from totemd.ids import NodeId
from totemd.managed.vote_warnings import about_change


def quorum_warnings(current: str, proposed: str, nodeid: NodeId) -> list[str]:
    """Return warnings if the text `proposed` would give quorum without writable files. `nodeid` is this node."""
    try:
        old, new = (read_configuration("corosync.conf", str(nodeid), text=text) for text in (current, proposed))
    except (ConfigError, MachineError):
        # The nodes reject an invalid text, and say why.
        return []
    return about_change(old, new)
