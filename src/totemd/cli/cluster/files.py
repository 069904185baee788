"""The options of `totemctl cluster create`, `join` and `restore` that locate a node's files and addresses."""

from argparse import Namespace
from pathlib import Path

from totemd.admin import node_files
from totemd.admin.node_files import KEPT_SUFFIX as KEPT_SUFFIX
from totemd.admin.node_files import default_node_name as default_node_name
from totemd.admin.node_files import describes_no_cluster as describes_no_cluster
from totemd.config.encoding import decode
from totemd.config.parser import FILE_SIZE_MAX, Section, parse
from totemd.errors import ConfigError
from totemd.host.state import DEFAULT_STATE_DIR


def given_addresses(arguments: Namespace) -> list[str]:
    """Return the addresses given by --address and --link, in link order."""
    return [*([] if arguments.address is None else [arguments.address]), *arguments.link]


def read_leniently(path: Path) -> Section:
    """Parse a corosync.conf. A file that is missing, unreadable or malformed counts as empty."""
    try:
        with path.open("rb") as opened:
            return parse(decode(opened.read(FILE_SIZE_MAX)), str(path))
    except OSError, ConfigError:
        return Section("", 0, [], [])


class NodeFiles(node_files.NodeFiles):
    """A node's files, at the paths that the command line gives."""

    @staticmethod
    def of(arguments: Namespace) -> NodeFiles:
        """Create a NodeFiles from the command-line options --config, --state-dir and --keyfile."""
        return NodeFiles(
            Path(arguments.config).absolute(),
            Path(arguments.state_dir or DEFAULT_STATE_DIR).absolute(),
            None if arguments.keyfile is None else str(Path(arguments.keyfile).absolute()),
        )
