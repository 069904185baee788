"""The command-line argument parsers for `totemctl cluster create|invite|join|adopt|leave|shutdown`."""

import argparse

from totemd.durations import Duration
from totemd.limits import TICKET_TTL_MAX_S, TICKET_USES_MAX
from totemd.presentation.terminal.command_line import (
    CHANGE_EXIT_HELP,
    Commands,
    add_file_options,
    add_timeout,
    number,
    seconds,
)


def add(commands: Commands, common: argparse.ArgumentParser) -> None:
    """Add the subcommands `create`, `invite`, `join`, `adopt`, `leave` and `shutdown` to `totemctl cluster`."""
    _add_create(commands)
    _add_invite(commands)
    _add_join(commands)
    _add_adopt(commands)
    _add_leave(commands)
    _add_shutdown(commands)


def _add_create(commands: Commands) -> None:
    create = commands.add(
        "create",
        "cli.cluster.create:create",
        "make this host the first node of a new cluster",
        "Create a cluster with this host as its only node: write the configuration, the key and the node's identity. "
        "The daemon is not started. The command fails if any of these files already exists (see --if-needed).",
        """\
NAME consists of 1 to 15 letters, digits and inner hyphens, and cannot be changed later. The default multicast address
is derived from it, so clusters on the same network need different names.

examples:
  totemctl cluster create sea
                              create a cluster named sea
  totemctl cluster create sea --link 192.0.2.1 --link 198.51.100.1
                              two links: if one fails, the other takes over
  totemctl cluster create sea --address 192.0.2.1 --transport udpu --dry-run
                              preview the configuration of a unicast cluster""",
    )
    create.add_argument("name", metavar="NAME", help="the cluster's name, 1 to 15 characters")
    create.add_argument("--node-name", metavar="N", help="this node's name (default: the host name)")
    create.add_argument(
        "--node-id", metavar="I", type=number(1, "node id"), default=1, help="this node's id (default: 1)"
    )
    create.add_argument(
        "--votes", metavar="V", type=number(1, "number of votes"), default=1, help="this node's votes (default: 1)"
    )
    add_address(create)
    create.add_argument(
        "--mcast-addr", metavar="A", help="the ring's multicast address (default: derived from the cluster's name)"
    )
    create.add_argument(
        "--mcast-port", metavar="P", type=number(2, "port", 65535), help="the ring's UDP port (default: 5405)"
    )
    create.add_argument(
        "--token-ms",
        metavar="M",
        type=Duration(2**32 - 1, 100, unit="ms", whole=True),
        help="token timeout (totem.token) in ms, which also determines when an unreachable node is declared failed. "
        "By default, heartbeats detect a failed node after 1 s (5 s in virtual machines)",
    )
    create.add_argument("--transport", choices=("udp", "udpu"), default="udp", help="multicast (udp) or unicast (udpu)")
    create.add_argument("--dry-run", action="store_true", help="only print the new cluster's corosync.conf")
    create.add_argument(
        "--if-needed",
        action="store_true",
        help="succeed without changing anything if this host is already a node of a cluster named NAME",
    )
    add_files(create)


def _add_invite(commands: Commands) -> None:
    invite = commands.add(
        "invite",
        "cli.cluster.members:invite",
        "issue a ticket that lets a new node join",
        "Print a secret ticket with which a new host can join the cluster, using `totemctl cluster join`. The ticket "
        "is valid for a limited time and, by default, for one host.",
        f"""\
Keep the ticket secret: anyone who has it can become a node. It contains this node's address and certificate
fingerprint. This node listens on TCP port 5406 (totem.join_port) while a ticket is valid. --list and --revoke apply
to the tickets of all nodes, or with --issuer to those of one.
{CHANGE_EXIT_HELP}

examples:
  totemctl cluster invite --ttl 3600 --node-name ling
                              let a node named ling join within an hour
  totemctl cluster invite --uses 4
                              issue one ticket for four new nodes
  totemctl cluster invite --replace tope
                              let a new host replace the dead node tope
  totemctl cluster invite --list
                              list the tickets and who used them
  totemctl cluster invite --revoke 3f9a0c21
                              revoke the ticket with this id""",
    )
    # argparse cannot wrap a group of alternatives, and this one is wider than a terminal.
    invite.usage = """\
%(prog)s [--uses N | --replace NODE | --witness] [OPTIONS]
       %(prog)s --list | --revoke ID"""
    about = invite.add_mutually_exclusive_group()
    about.add_argument(
        "--witness", action="store_true", help="invite a witness for a two-node cluster; see `totemctl witness join`"
    )
    about.add_argument(
        "--replace",
        metavar="NODE",
        help="let the new host take over the name, id and votes of this dead node; the old host can never rejoin",
    )
    about.add_argument(
        "--uses",
        metavar="N",
        type=number(1, "number of uses", TICKET_USES_MAX),
        default=1,
        help="let N nodes join with this ticket, even at the same time (default: 1)",
    )
    about.add_argument("--list", action="store_true", help="list the join tickets of all members, and who used them")
    invite.add_argument(
        "--issuer", metavar="NODE", help="the member that keeps the ticket (default for a new one: this node)"
    )
    about.add_argument(
        "--revoke",
        metavar="ID",
        help='revoke a join ticket, given in full or by id; "-" reads it from standard input, "all" revokes all',
    )
    invite.add_argument(
        "--ttl",
        metavar="SECONDS",
        type=Duration(TICKET_TTL_MAX_S, 1),
        default=600.0,
        help="how many seconds the join ticket is valid (default: 600)",
    )
    invite.add_argument("--node-name", metavar="N", help="only a node of this name may use the ticket")
    invite.add_argument(
        "--votes",
        metavar="V",
        type=number(0, "number of votes"),
        default=1,
        help="maximum votes of the new node (default: 1)",
    )


class _ExactTimeout(argparse.Action):
    """The argparse action for `totemctl cluster join --timeout`, which sets a fixed timeout.

    Without the option, the timeout grows with the number of hosts that `totemctl cluster invite` invited together.
    """

    def __call__(
        self,
        parser: argparse.ArgumentParser,
        namespace: argparse.Namespace,
        values: object,
        option_string: object = None,
    ) -> None:
        namespace.timeout, namespace.timeout_per_use_s = values, 0.0


def _add_join(commands: Commands) -> None:
    join = commands.add(
        "join",
        "cli.cluster.join:join",
        "join this host to a cluster, using a ticket",
        "Join the cluster that issued the ticket: verify that this host and all members can reach each other on the "
        "ring addresses, fetch the configuration and key, start the daemon and wait until its votes count.",
        """\
The cluster does not change until this host has been checked, and the host has no votes until it is a member. A failed
join therefore does not affect the other nodes and can be retried with the same ticket.

The command prompts for the ticket, or reads it from standard input if that is not a terminal or TICKET is "-". A ticket
given as an argument is briefly visible to other users in the process list.

If the cluster has several links, this host needs an address on each. If the host has exactly one address in a link's
subnet, that address is used. Otherwise, give the addresses with --link, in link order. To list the links, run
`totemctl cluster link` on a member.

Exit status: 0 this node is a voting member (with --no-start or without systemd: it was added, and you must start its
daemon), 1 refused or error, 2 the cluster has no quorum, 64 usage error, 130 interrupted.

examples:
  totemctl cluster join       prompt for the ticket, then join
  totemctl cluster join --address 192.0.2.2 --node-name ling < ticket
                              join as ling, reading the ticket from a file
  totemctl cluster join --link 192.0.2.2 --link 198.51.100.2
                              join a cluster that has two links""",
    )
    join.add_argument(
        "ticket",
        metavar="TICKET",
        nargs="?",
        help="the join ticket printed by `totemctl cluster invite` (default: prompt for it)",
    )
    join.add_argument(
        "--node-name", metavar="N", help="this node's name (default: the host name, or that of the replaced node)"
    )
    join.add_argument(
        "--node-id",
        metavar="I",
        type=number(1, "node id"),
        help="this node's id (default: the lowest id that the cluster has never used)",
    )
    join.add_argument(
        "--votes",
        metavar="V",
        type=number(0, "number of votes"),
        help="this node's votes (default: the most that the ticket allows)",
    )
    add_address(join)
    start = join.add_mutually_exclusive_group()
    start.add_argument(
        "--start", metavar="COMMAND", help="shell command that starts the daemon (default: systemctl, if available)"
    )
    start.add_argument("--no-start", action="store_true", help="do not start the daemon; print how to start it")
    existing = join.add_mutually_exclusive_group()
    existing.add_argument(
        "--if-needed",
        action="store_true",
        help="succeed without changing anything if this host is already a node of the ticket's cluster, even if the "
        "ticket is used or expired",
    )
    existing.add_argument(
        "--replace",
        action="store_true",
        help="if this host was in a cluster before, move its old files to a backup directory and join as a new node",
    )
    join.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=seconds,
        action=_ExactTimeout,
        default=120.0,
        help="seconds to wait for this node to become a voting member (default: 120, plus 15 for each other node that "
        "may join with the same ticket)",
    )
    # The cluster adds the hosts that share a ticket one at a time.
    join.set_defaults(timeout_per_use_s=15.0)
    add_files(join)


def _add_adopt(commands: Commands) -> None:
    adopt = commands.add(
        "adopt",
        "cli.cluster.adopt:adopt",
        "convert a manually configured ring to a managed cluster",
        "Convert a ring that was configured by hand, pcs or crmsh to a managed cluster. In a managed cluster, totemd "
        "distributes corosync.conf and the keys to all nodes. The cluster will be encrypted, and keeps the nodes and "
        "settings of this node's corosync.conf. Run the command on one node to get a code, then run `totemctl "
        "cluster adopt CODE` on each other node.",
        f"""\
All nodes must run the same version of totemd and be in the ring. Nothing changes until all nodes are ready and you
confirm on the first one. Then all daemons restart at once, and messages pause for 2 to 5 seconds. Pacemaker restarts
with the daemon, so put Pacemaker in maintenance mode first. The command refuses while Proxmox's pmxcfs runs on any
node, because that writes corosync.conf too.

An interrupted conversion cannot cause split brain: converted and unconverted nodes never both have quorum. Complete it
with --finish on each remaining node, or revert it with --undo on every node.

After the conversion, a failed node is detected in 1 s (5 s in virtual machines). If corosync.conf sets its own timeout
(totem.token or totem.silence), that timeout is kept.

{CHANGE_EXIT_HELP}

examples:
  totemctl cluster adopt            on the first node: start, and print CODE
  totemctl cluster adopt CODE       on each other node: join the conversion""",
    )
    adopt.add_argument(
        "code",
        metavar="CODE",
        nargs="?",
        help='the secret code that `totemctl cluster adopt` printed on the first node; "-" reads standard input',
    )
    adopt.add_argument(
        "--transport",
        choices=("udp", "udpu"),
        help="the ring's transport after the conversion (default: udpu for a knet ring, otherwise unchanged)",
    )
    adopt.add_argument("--yes", action="store_true", help="do not ask for confirmation")
    way = adopt.add_mutually_exclusive_group()
    way.add_argument(
        "--finish", action="store_true", help="complete this node's interrupted conversion to a managed cluster"
    )
    way.add_argument(
        "--undo",
        action="store_true",
        help="restore the corosync.conf and key from before `totemctl cluster adopt` (run on each node)",
    )
    adopt.add_argument(
        "--restart", metavar="COMMAND", help="shell command that restarts the daemon (default: systemctl restart)"
    )
    adopt.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=seconds,
        default=60.0,
        help="seconds to wait for quorum after the daemon restarts (default: 60)",
    )
    add_files(adopt)


def _add_leave(commands: Commands) -> None:
    leave = commands.add(
        "leave",
        "cli.cluster.members:leave",
        "permanently remove this node from its cluster",
        "Remove this node from the cluster: it gives up its votes and stops its daemon, then the others remove it "
        "permanently and, if the ring is encrypted, rotate the key. It can return only as a new node, with a new "
        "ticket.",
        f"""\
This node's highly available services are moved to other nodes first. If a service cannot move, the node is not removed.
The command is refused if the shared files would become read-only. If it is interrupted, run it again.
To leave temporarily, just stop the daemon. If the other nodes are unreachable, use totemctl cluster separate.
{CHANGE_EXIT_HELP}""",
    )
    add_timeout(leave)


def _add_shutdown(commands: Commands) -> None:
    shutdown = commands.add(
        "shutdown",
        "cli.cluster.members:shut_down",
        "stop all services, and power off all hosts",
        "Stop all highly available services in order, and then power off all hosts in the ring, this one last. "
        "The services start again once the hosts are back and have quorum.",
        """\
If the command fails or is interrupted while the services stop, no host powers off, and the services start again.
So do not run it in a session that depends on a floating address. A witness stays on.""",
    )
    shutdown.add_argument("--yes", action="store_true", help="do not ask for confirmation")
    shutdown.add_argument(
        "--timeout", metavar="SECONDS", type=seconds, default=900.0, help="time for the services to stop (default: 900)"
    )


def add_address(parser: argparse.ArgumentParser) -> None:
    """Add the options for a new node's ring addresses."""
    parser.add_argument("--address", metavar="A", help="this node's ring address (default: detected)")
    parser.add_argument(
        "--link",
        metavar="A",
        action="append",
        default=[],
        help="this node's address on one link; repeat for up to eight links. If --address is given, it is the first "
        "link",
    )


def add_files(parser: argparse.ArgumentParser) -> None:
    """Add the options for the paths of a new node's files."""
    add_file_options(parser)
    parser.add_argument(
        "--keyfile", metavar="FILE", help="path of the key file on this node (default: /etc/corosync/authkey)"
    )
