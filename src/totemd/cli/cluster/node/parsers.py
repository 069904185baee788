"""The argument parsers and help texts of `totemctl node`, imported only when one of its commands is used."""

from totemd.cli.services.parsers import add_cluster_commands as add_drain_commands
from totemd.durations import Duration
from totemd.limits import LINKS_MAX, UNIT_LOG_LINES, UNIT_LOG_LINES_MAX, VOTES_MAX
from totemd.presentation.terminal.command_line import (
    CHANGE_EXIT_HELP,
    Commands,
    add_file_options,
    add_timeout,
    number,
    seconds,
)


def add_commands(commands: Commands) -> None:
    """Add all `totemctl node` commands."""
    _add_views(commands)
    add_drain_commands(commands)
    _add_daemon_commands(commands)
    _add_repairs(commands)
    _add_settings(commands)
    _add_remove(commands)


def _add_settings(commands: Commands) -> None:
    change = commands.add(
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
  totemctl node set ling --address 198.51.100.2
  # Rename node 3 to pike and give it two votes
  totemctl node set 3 --name pike --votes 2""",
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
    votes = commands.add(
        "votes",
        "cli.commands_ring:votes",
        "override a node's votes in the running ring",
        "Set a node's quorum votes on the current members, without changing the configuration. Absent nodes do not "
        "hear of it, so both sides may have quorum (split brain). In a managed cluster, use `totemctl node set "
        "--votes`, which is safe and permanent.",
    )
    votes.add_argument("node", metavar="NODE", help="node id or name")
    votes.add_argument("votes", metavar="N", type=number(0, "number of votes"), help="votes, 0 or more")


def _add_views(commands: Commands) -> None:
    commands.add(
        "usage",
        "admin.hosts:list_hosts",
        "show each node's use of CPU, memory and disks",
        "Show each node's use of CPU, memory and disks. The CPU figure covers the last 30 to 60 s.",
        """\
Exit status: 0 done, 1 error, 64 usage error.

example:
  totemctl node usage --json""",
    )
    log = commands.add(
        "log",
        "admin.hosts:read_unit_log",
        "show a unit's last log lines on any node",
        "Show the last log lines of a unit on any node. The unit must belong to a highly available service or to "
        "totemd. This needs root, and writable shared files on both nodes.",
        """\
Exit status: 0 done, 1 error, 2 no quorum, 64 usage error.

example:
  totemctl node log ling nginx.service""",
    )
    log.add_argument("node", metavar="NODE", help="the node's name or id")
    log.add_argument("unit", metavar="UNIT", help="the unit's full name")
    log.add_argument(
        "--lines",
        metavar="N",
        type=number(1, "number of lines", UNIT_LOG_LINES_MAX),
        default=UNIT_LOG_LINES,
        help=f"show up to N lines, at most {UNIT_LOG_LINES_MAX} (default: {UNIT_LOG_LINES})",
    )


def _add_daemon_commands(commands: Commands) -> None:
    kill = commands.add(
        "kill",
        "admin.nodes.daemons:kill_node",
        "stop a member's daemon immediately",
        "Send a request over the ring that makes a member's daemon exit, and wait until the member has left.\n"
        "Does not ask for confirmation, and only warns if the cluster loses quorum.",
    )
    kill.set_defaults(force=True)
    kill.add_argument("node", metavar="NODE", help="node id or name")
    kill.add_argument(
        "--reason",
        metavar="TEXT",
        default="totemctl node kill",
        help="the reason for the kill, which is written to the killed node's log",
    )
    kill.add_argument("--wait", metavar="SECONDS", type=seconds, default=10.0, help="time to wait (default: 10)")
    shutdown = commands.add(
        "shutdown",
        "admin.nodes.daemons:shut_down",
        "make a node leave the ring and stop its daemon",
        "Stop a node's daemon cleanly, without confirmation. Its highly available services move to other nodes first. "
        "If the cluster would lose quorum, the command refuses; without NODE it only warns.",
    )
    shutdown.add_argument("node", metavar="NODE", nargs="?", help="node id or name (default: this node)")
    shutdown.add_argument("--force", action="store_true", help="even if the cluster loses quorum")
    shutdown.add_argument("--wait", metavar="SECONDS", type=seconds, default=10.0, help="time to wait (default: 10)")
    pause = commands.add(
        "pause",
        "admin.nodes.daemons:pause",
        "announce that this host will pause, as for a VM snapshot",
        "Tell the other members that this host is about to pause, for example for a snapshot or a live migration.\n"
        "Returns when all members know. Without --step-out, the ring delivers no messages during the pause.",
        """\
A pause shorter than the failure timeout (see `totemctl status`) needs no announcement. A node that is silent for longer
than announced is evicted. All members must support announced pauses, so the command fails if any runs corosync.

example:
  totemctl node pause 15    announce a pause of up to 15 seconds, for example
                            just before a backup freezes this host""",
    )
    pause.add_argument("seconds", metavar="SECONDS", type=Duration(60, 1, whole=True), help="maximum duration: 1 to 60")
    pause.add_argument("--node", metavar="NODE", help="the member that will pause (default: this node)")
    pause.add_argument(
        "--step-out", action="store_true", help="let the others go on if they can; it keeps its services and locks"
    )


def _add_repairs(commands: Commands) -> None:
    readmit = commands.add(
        "readmit",
        "admin.nodes.daemons:readmit_node",
        "let a node excluded for bad links try to rejoin now",
        "Let a node that was excluded for bad links (quarantined) try to rejoin now. All members forget its earlier\n"
        "evictions. The node still has to "
        "pass a link test of about a second. Run this command on a member of the\n"
        "quorate ring. It works whether the cluster is managed or configured by hand.",
        """\
A node is quarantined when its links are lossy, slow, flapping or drop some packets. Without this command, the node
waits before it tries to rejoin. In a managed cluster the wait doubles with each quarantine, up to 5 minutes.
`totemctl why` shows the evidence and the time of the next attempt. --json prints the keys nodeid and name.

Exit status: 0 the wait was ended, 1 the node is unknown or not quarantined, or error, 64 usage error.

example:
  # Let node pike try to rejoin now that its faulty cable has been replaced
  totemctl node readmit pike""",
    )
    readmit.add_argument(
        "node",
        metavar="NODE",
        help="name or id of the node to readmit, which was excluded (quarantined) for unreliable links",
    )
    commands.add(
        "renew-session",
        "cli.cluster.change:renew_session",
        "renew session keys after a VM clone or restore",
        "Start a new encryption session on this node. A virtual machine that was cloned or restored with its memory "
        "would otherwise reuse packet counters. Anyone who recorded traffic from both the original and the copy could "
        "then decrypt and forge packets.",
        """\
To keep a cloned or restored virtual machine from reusing its old encryption session, run this command in the VM as
soon as it resumes, from a hypervisor or backup hook. The other nodes accept the new session within a second.

The command is not needed after a restart. Nor is it needed in a VM with
/dev/vmclock0, where the daemon detects a clone or restore by itself.

Exit status: 0 done, 1 error, 64 usage error.""",
    )


def _add_remove(commands: Commands) -> None:
    remove = commands.add(
        "remove",
        "cli.cluster.members:remove",
        "permanently remove another node from the cluster",
        "Remove NODE from the cluster. Its id and identity are never accepted again, and the remaining nodes of an "
        "encrypted ring get a new key in the same change, so the removed host cannot use its old files to reach the "
        "cluster.",
        f"""\
Stop the node first, or use --force. With --force, a running node's highly available services are moved to other nodes
if possible, and its daemon is stopped.
{CHANGE_EXIT_HELP}

example:
  totemctl node remove pike   permanently remove the stopped node pike""",
    )
    remove.add_argument("node", metavar="NODE", help="node id or name")
    remove.add_argument(
        "--force", action="store_true", help="remove the node even if it is running, by stopping its daemon first"
    )
    add_timeout(remove)
