"""The argument parsers and help texts of `totemctl cluster`, imported only when that command is used.

Each subcommand names its handler as a `module:function` string.
"""

import argparse

from totemd.cli.cluster import config_parsers as cluster_config_parsers
from totemd.cli.cluster import disaster_parsers
from totemd.cli.cluster import join_parsers as cluster_join_parsers
from totemd.cli.cluster import link_parsers as cluster_link_parsers
from totemd.durations import Duration
from totemd.presentation.terminal.command_line import (
    KEYFILE_HELP,
    Commands,
    add_config_option,
    add_file_options,
    number,
    seconds,
)
from totemd.witness.parsers import add_cluster_commands as add_witness_commands

_QUORUM_EXIT = "Exit status: 0 quorate, 2 not quorate, 1 error (no daemon ...), 64 usage error."


def add_commands(commands: Commands, common: argparse.ArgumentParser) -> None:
    """Add all `totemctl cluster` commands, in the order in which users typically need them."""
    cluster_join_parsers.add(commands, common)
    _add_views(commands)
    _add_quorum(commands)
    add_witness_commands(commands, common)
    cluster_link_parsers.add(commands, common)
    cluster_config_parsers.add(commands, common)
    disaster_parsers.add(commands)
    _add_maintenance(commands)


def _add_views(commands: Commands) -> None:
    status = commands.add(
        "status",
        "cli.cluster.status:status",
        "show the cluster, its configuration, this node and its quorum",
        "Show the cluster's name and id, configuration version and encryption, and this node's view of members, "
        "quorum, quarantined nodes, the failure timeout and the failover time.",
        f"""\
With --compat, the output looks like that of Proxmox's `pvecm status`: a section about the cluster, followed by the
sections that corosync-quorumtool prints.
{_QUORUM_EXIT}

example:
  # Print the version of the cluster's configuration
  totemctl cluster status --json | jq .configuration.version""",
    )
    status.add_argument(
        "--compat", action="store_true", help="print the status in the format of Proxmox's `pvecm status`"
    )
    nodes = commands.add(
        "nodes",
        "cli.cluster.status:nodes",
        "list the members of the cluster",
        "List the members by name. --all includes absent and removed nodes.",
        """\
states:
  member   in the ring
  joining  listed without votes until its join completes
  leaving  has announced that it is leaving the cluster
  dead     absent, but seen since this daemon started
  never    configured, but not seen since this daemon started
  removed  removed from the cluster; cannot return with its old identity

The version is unknown for absent nodes, and for those that do not report it, such as corosync. --json always
includes the versions.""",
    )
    nodes.add_argument("--all", action="store_true", help="include absent and removed nodes")
    nodes.add_argument("--versions", action="store_true", help="show the totemd version that each member runs")


def _add_quorum(commands: Commands) -> None:
    expected = commands.add(
        "expected",
        "cli.cluster.quorum:expected",
        "temporarily lower the expected votes to regain quorum",
        "Set the expected votes to N on all present members. Without --yes, only show the risk. The change is "
        "temporary: it is reverted when enough nodes return for a regular quorum, when the time limit expires "
        "(--for, ten minutes by default) or "
        "when the daemons restart.",
        """\
Quorum is more than half of the expected votes. Lowering them lets part of the cluster continue alone. Make sure that
the other nodes are powered off, or both parts may have quorum (split brain).

Exit status: 0 votes set (or previewed, without --yes), 1 refused or error, 64 usage error.

examples:
  totemctl cluster expected 1                    only preview the change
  totemctl cluster expected 1 --yes              run alone for ten minutes
  totemctl cluster expected 1 --yes --for 3600   run alone for an hour""",
    )
    expected.add_argument(
        "votes",
        metavar="N",
        type=number(1, "number of votes"),
        help="the new number of expected votes; must not be below the votes currently present",
    )
    expected.add_argument(
        "--yes", action="store_true", help="really set the expected votes (default: only show the effect)"
    )
    expected.add_argument(
        "--for",
        dest="for_s",
        metavar="SECONDS",
        type=Duration(86400, 1),
        default=600.0,
        help="restore the configured expected votes after this many seconds (default: 600)",
    )
    wait = commands.add(
        "wait-quorum",
        "cli.cluster.wait:wait_quorum",
        "wait until there is quorum, then run a command",
        "Wait until this node has quorum, even if its daemon is not running yet. Then exit, or execute CMD.",
        """\
Exit status: 0 quorate, 2 timed out without quorum, 1 error, 64 usage error. With CMD, the exit status of CMD.

examples:
  # Wait up to a minute for quorum
  totemctl cluster wait-quorum --timeout 60 && echo quorate
  # Start guests.target as soon as this node has quorum
  totemctl cluster wait-quorum -- systemctl start guests.target""",
    )
    wait.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=seconds,
        help="stop waiting for quorum after this many seconds (default: wait forever)",
    )
    wait.add_argument(
        "command", metavar="-- CMD ...", nargs=argparse.REMAINDER, help="the command to run once there is quorum"
    )


def _add_maintenance(commands: Commands) -> None:
    mcast = commands.add(
        "mcast-addr",
        "cli.cluster.names:mcast_addr",
        "print the multicast address derived from a cluster name",
        "Print the default multicast addresses for a cluster name, which apply unless mcastaddr is set. Does not "
        "need a running daemon.",
        """\
Only 16 bits of the address depend on the cluster name, so two clusters can get the same address. The command checks
NAME for such a collision with each OTHER name, and with the cluster name in this node's configuration.

Exit status: 0 no collision, 1 collision or error, 64 usage error, 130 interrupted.

example:
  # Check whether cluster1 and cluster2 would get the same multicast address
  totemctl cluster mcast-addr cluster1 cluster2""",
    )
    mcast.add_argument("name", metavar="NAME")
    mcast.add_argument(
        "others",
        metavar="OTHER",
        nargs="*",
        help="names of other clusters on this network, to check for a multicast address collision",
    )
    add_config_option(mcast)
    separate = commands.add(
        "separate",
        "cli.cluster.separate:separate",
        "leave the cluster without contacting the other nodes",
        "Move this node's configuration, key, identity and state aside, so that it no longer belongs to a cluster. "
        "The daemon must be stopped. The other nodes are not notified: run `totemctl node remove` on one of them.",
        """\
Use this only as a last resort. First try `totemctl cluster leave` on this node, or `totemctl node remove` on another
node.

example:
  systemctl stop totemd && totemctl cluster separate --yes""",
    )
    separate.add_argument(
        "--yes",
        "--i-know",
        action="store_true",
        help="really detach this node from its cluster (default: only show what would be done)",
    )
    separate.add_argument("--keyfile", metavar="FILE", help=KEYFILE_HELP)
    add_file_options(separate)
