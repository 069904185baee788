"""The argument parser for `totemctl cluster node`."""

import argparse

from totemd.limits import LINKS_MAX, VOTES_MAX
from totemd.presentation.terminal.command_line import Commands, add_file_options, add_timeout, number


def add(commands: Commands, common: argparse.ArgumentParser) -> None:
    """Add `node`, with its subcommands, to `totemctl cluster`."""
    node = commands.add(
        "node",
        None,
        "change a node, or show its load or a unit's log",
        "Inspect or change a node while the cluster is running. `totemctl cluster nodes` lists the nodes.",
        """\
example:
  # Change the address of the node named ling
  totemctl cluster node set ling --address 198.51.100.2""",
    )
    actions = Commands(node, common, "actions")
    _add_views(actions)
    change = actions.add(
        "set",
        "cli.cluster.node.change:set_node",
        "change a node's address, name or votes",
        "Change the address, name or votes of a running or stopped node. The node keeps its id and identity, and no "
        "daemon restarts.",
        """\
To change a running node's address, add the new address to its host, run this command, and then remove the old address.
The members test the new address before they use it. A stopped node learns its new address from them when it starts.

If addresses have already changed and the cluster has lost quorum, run the command with --without-quorum on every node.
If two nodes have each other's address, one command is enough: the absent node that had the address gets the old one.

The replica of the shared files on a node without votes does not count towards the write majority. If the new votes
would give some nodes quorum without writable files, the command warns first, and on a terminal asks for confirmation.

Votes are changed in small steps, so that two partitions can never both have quorum. If the command is interrupted, run
it again to finish the change.

Exit status: 0 done or nothing to change, 1 refused or error, 2 no quorum, 64 usage error, 130 interrupted.

examples:
  # Change the address of the node named ling
  totemctl cluster node set ling --address 198.51.100.2
  # Rename node 3 to pike and give it two votes
  totemctl cluster node set 3 --name pike --votes 2""",
    )
    change.add_argument("node", metavar="NODE", help="the node's current name, or its id")
    change.add_argument("--address", metavar="ADDRESS", help="the new IP address")
    change.add_argument(
        "--link",
        metavar="NUMBER",
        type=number(0, "link number", LINKS_MAX - 1),
        help="the link on which the address changes (default: 0)",
    )
    change.add_argument("--name", metavar="NAME", help="the new name")
    change.add_argument("--votes", metavar="N", type=number(0, "number of votes", VOTES_MAX), help="the new votes")
    change.add_argument("--yes", action="store_true", help="do not ask after a warning about the new votes")
    change.add_argument("--force", action="store_true", help="set the address even if it fails the network test")
    change.add_argument(
        "--without-quorum",
        action="store_true",
        help="apply the new address on this host now, even without quorum or a running daemon; the change is "
        "committed to the cluster when quorum returns",
    )
    add_timeout(change, 120.0)
    add_file_options(change)


def _add_views(actions: Commands) -> None:
    actions.add(
        "usage",
        "admin.hosts:list_hosts",
        "show each node's use of CPU, memory and disks",
        "Show each node's use of CPU, memory and disks. The CPU figure covers the last 30 to 60 s.",
        """\
Exit status: 0 done, 1 error, 64 usage error.

example:
  totemctl cluster node usage --json""",
    )
    log = actions.add(
        "log",
        "admin.hosts:read_unit_log",
        "show a unit's last log lines on any node",
        "Show the last 10 log lines of a unit on any node. The unit must belong to a highly available service or to "
        "totemd. This needs root, and writable shared files on both nodes.",
        """\
Exit status: 0 done, 1 error, 2 no quorum, 64 usage error.

example:
  totemctl cluster node log ling nginx.service""",
    )
    log.add_argument("node", metavar="NODE", help="the node's name or id")
    log.add_argument("unit", metavar="UNIT", help="the unit's full name")
