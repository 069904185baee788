"""The options of `totemctl cluster create`, `join` and `restore` that locate a node's files and addresses."""

from argparse import Namespace
from pathlib import Path

from totemd.admin import node_files
from totemd.admin.node_files import KEPT_SUFFIX as KEPT_SUFFIX
from totemd.admin.node_files import default_node_name as default_node_name
from totemd.admin.node_files import describes_no_cluster as describes_no_cluster
from totemd.host.state import DEFAULT_STATE_DIR


def given_addresses(arguments: Namespace) -> list[str]:
    """Return the addresses given by --address and --link, in link order."""
    return [*([] if arguments.address is None else [arguments.address]), *arguments.link]


class NodeFiles(node_files.NodeFiles):
    """A node's files, at the paths that the command line gives."""

    @staticmethod
    def of(arguments: Namespace) -> "NodeFiles":
        """Create a NodeFiles from the command-line options --config, --state-dir and --keyfile."""
        return NodeFiles(
            Path(arguments.config).absolute(),
            Path(arguments.state_dir or DEFAULT_STATE_DIR).absolute(),
            None if arguments.keyfile is None else str(Path(arguments.keyfile).absolute()),
        )
