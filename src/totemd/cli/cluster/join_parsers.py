"""The parsers of `totemctl cluster create|invite|join|adopt|leave|remove`."""

import argparse
from typing import Final

from totemd.cli.command_line import Commands, add_file_options, number, seconds, time_up_to
from totemd.limits import TICKET_TTL_MAX_S

_QUORUM_EXIT: Final = "Exit status: 0 done, 1 refused or error, 2 no quorum, 64 wrong usage, 130 ended with Ctrl-C."


def add(commands: Commands, common: argparse.ArgumentParser) -> None:
    """Add the commands, in the order in which users typically need them."""
    _add_create(commands)
    _add_invite(commands)
    _add_join(commands)
    _add_adopt(commands)
    _add_leave(commands)
    _add_remove(commands)


def _add_create(commands: Commands) -> None:
    create = commands.add(
        "create",
        "cli.cluster.create:create",
        "make this machine the first node of a new cluster",
        "Make a new cluster whose only node is this machine: its configuration, its key, and who this node is.\n"
        "Nothing is started. Refused where a configuration, a key or an identity exists.",
        """\
NAME has 1 to 15 letters, digits and inner hyphens. It cannot be changed later, and the default multicast address
follows from it: clusters in one network need different names.

examples:
  totemctl cluster create sea
  totemctl cluster create sea --link 192.0.2.1 --link 198.51.100.1
                              on two networks: when one fails the other goes on
  totemctl cluster create sea --address 192.0.2.1 --transport udpu --dry-run""",
    )
    create.add_argument("name", metavar="NAME", help="the cluster's name, 1 to 15 characters")
    create.add_argument("--node-name", metavar="N", help="this node's name (default: the host's)")
    create.add_argument("--node-id", metavar="I", type=number(1, "node id"), default=1, help="default: 1")
    create.add_argument("--votes", metavar="V", type=number(1, "number of votes"), default=1, help="default: 1")
    _add_address(create)
    create.add_argument("--mcast-addr", metavar="A", help="the ring's multicast address (default: from the name)")
    create.add_argument(
        "--mcast-port", metavar="P", type=number(2, "port", 65535), help="the ring's UDP port (default: 5405)"
    )
    create.add_argument(
        "--token-ms",
        metavar="M",
        type=number(100, "time-out"),
        help="totem.token in ms, which then also sets the failure timeout (default: 1 s, 5 s in guests)",
    )
    create.add_argument("--transport", choices=("udp", "udpu"), default="udp", help="multicast (udp), or one by one")
    create.add_argument("--dry-run", action="store_true", help="print the configuration and write nothing")
    _add_files(create)


def _add_invite(commands: Commands) -> None:
    invite = commands.add(
        "invite",
        "cli.cluster.members:invite",
        "print a ticket with which one new node can join",
        "Print a ticket. One machine can join with it, once, until it expires: `totemctl cluster join` there.",
        f"""\
The ticket is as good as a key: whoever has it can become a node. It names this node's address and the fingerprint of
its certificate; this node listens on TCP port 5406 (totem.join_port) while a ticket is valid.
With --list and --revoke: the tickets that this node gave; each node knows its own.
{_QUORUM_EXIT}

examples:
  totemctl cluster invite --ttl 3600 --node-name ling
  totemctl cluster invite --list
  totemctl cluster invite --revoke 3f9a0c21""",
    )
    about = invite.add_mutually_exclusive_group()
    about.add_argument(
        "--list", action="store_true", help="print no ticket, but which there are, and who came with them"
    )
    about.add_argument(
        "--revoke", metavar="ID", help='revoke a ticket: its id, the ticket, "-" for standard input, or "all"'
    )
    invite.add_argument(
        "--ttl",
        metavar="SECONDS",
        type=time_up_to(TICKET_TTL_MAX_S, 1),
        default=600.0,
        help="how long it is valid (default: 600)",
    )
    invite.add_argument("--node-name", metavar="N", help="only a node of this name may use it")
    invite.add_argument(
        "--votes",
        metavar="V",
        type=number(0, "number of votes"),
        default=1,
        help="of the new node, at most (default: 1)",
    )


def _add_join(commands: Commands) -> None:
    join = commands.add(
        "join",
        "cli.cluster.join:join",
        "make this machine a node of the cluster that gave a ticket",
        "Join the cluster that gave the ticket: be checked, prove that this machine and all members reach each other\n"
        "on the ring's own addresses, get configuration and key, start the daemon, and wait until its votes count.",
        """\
Nothing of the cluster changes before this machine has been checked, and it has no votes before it is a member: a join
that fails on its way costs the others nothing, and can be tried again with the same ticket.
The ticket is asked for, or read from standard input if that is no terminal or TICKET is "-". It may be given as an
argument, too; but then whoever is on this machine can see it for a moment, in the list of processes.
In a cluster with several networks this machine needs an address on each. Where it has just one in the members' subnet
that is taken; else name them with --link, in the order of the networks (totemctl cluster link shows them on a member).

Exit status: 0 this node is a member and counts (with --no-start, or where there is no systemd: it has its place, and
its daemon is to be started), 1 refused or error, 2 the cluster has no quorum, 64 wrong usage, 130 ended with Ctrl-C.

examples:
  totemctl cluster join
  totemctl cluster join --address 192.0.2.2 --node-name ling < ticket
  totemctl cluster join --link 192.0.2.2 --link 198.51.100.2""",
    )
    join.add_argument("ticket", metavar="TICKET", nargs="?", help="what invite has printed (default: asked for)")
    join.add_argument("--node-name", metavar="N", help="this node's name (default: the host's)")
    join.add_argument("--node-id", metavar="I", type=number(1, "node id"), help="default: the lowest never used")
    join.add_argument("--votes", metavar="V", type=number(0, "number of votes"), help="default: what the ticket allows")
    _add_address(join)
    start = join.add_mutually_exclusive_group()
    start.add_argument("--start", metavar="COMMAND", help="how to start the daemon (default: systemctl, if it can)")
    start.add_argument("--no-start", action="store_true", help="do not start the daemon, and say how to")
    join.add_argument(
        "--replace", action="store_true", help="put the files of an earlier cluster aside and join as a new node"
    )
    join.add_argument(
        "--timeout", metavar="SECONDS", type=seconds, default=120.0, help="for becoming a member (default: 120)"
    )
    _add_files(join)


def _add_adopt(commands: Commands) -> None:
    adopt = commands.add(
        "adopt",
        "cli.cluster.adopt:adopt",
        "make a managed cluster of a ring that was configured by hand",
        "Make the ring in which this node is, configured by hand, pcs or crmsh, a managed and sealed cluster\n"
        "of the same nodes, with the settings of this node's corosync.conf. Begin on one node; it prints a code for\n"
        "the others.",
        """\
All nodes must run totemd, of one version, and be in the ring. They prepare themselves, and nothing changes before all
are ready and you have agreed on the first one. Then all daemons are restarted at once; messages stand still for 2 to 5
seconds. pacemaker is restarted with the daemon: have it in maintenance mode before.
Old and new ring expect the same votes, so never do both have quorum. A node that was interrupted can come after
(--finish), and all can go back (--undo). If the file sets neither `token` nor `silence`, the failure timeout changes
from the token timeout to the default of a managed cluster: 1 s, 5 s in guests.

Exit status: 0 done, 1 refused or error, 2 no quorum, 64 wrong usage, 130 ended with Ctrl-C.

examples:
  totemctl cluster adopt            on the first node
  totemctl cluster adopt CODE       on each other node""",
    )
    adopt.add_argument("code", metavar="CODE", nargs="?", help='what the first node has printed ("-": standard input)')
    adopt.add_argument(
        "--transport",
        choices=("udp", "udpu"),
        help="default: as it is, but udpu instead of knet",
    )
    adopt.add_argument("--yes", action="store_true", help="do not ask")
    way = adopt.add_mutually_exclusive_group()
    way.add_argument("--finish", action="store_true", help="on a node that was interrupted: come after the others")
    way.add_argument("--undo", action="store_true", help="go back to the ring that was, on each node")
    adopt.add_argument("--restart", metavar="COMMAND", help="how to restart the daemon (default: systemctl restart)")
    adopt.add_argument(
        "--timeout", metavar="SECONDS", type=seconds, default=60.0, help="for quorum after the restart (default: 60)"
    )
    _add_files(adopt)


def _add_leave(commands: Commands) -> None:
    leave = commands.add(
        "leave",
        "cli.cluster.members:leave",
        "take this node out of its cluster, for good",
        "Take this node out of the cluster: its votes go first, then its daemon ends, then the others take it out for\n"
        "good and, if the ring is sealed, get a new key. To come back it needs a new ticket, and is a new node then.",
        f"""\
To stop for a while only, stop the daemon. If the others cannot be reached: totemctl cluster separate.
{_QUORUM_EXIT}""",
    )
    leave.add_argument("--timeout", metavar="SECONDS", type=seconds, default=60.0, help="default: 60")


def _add_remove(commands: Commands) -> None:
    remove = commands.add(
        "remove",
        "cli.cluster.members:remove",
        "take another node out of the cluster, for good",
        "Take NODE out of the cluster: its id and identity are never accepted again, and the remaining nodes of a\n"
        "sealed ring get a new key in the same change. Whatever that machine does afterwards with its old disk, it is\n"
        "not heard.",
        f"""\
The node is to be off. One that runs is refused, unless --force ends its daemon first.
{_QUORUM_EXIT}

example:
  totemctl cluster remove pike""",
    )
    remove.add_argument("node", metavar="NODE", help="node id or name")
    remove.add_argument("--force", action="store_true", help="if it runs, end its daemon first")
    remove.add_argument("--timeout", metavar="SECONDS", type=seconds, default=60.0, help="default: 60")


def _add_address(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--address", metavar="A", help="this node's address in the ring (default: found)")
    parser.add_argument(
        "--link",
        metavar="A",
        action="append",
        default=[],
        help="this node's address on one more network, or on the first if there is no --address; up to eight",
    )


def _add_files(parser: argparse.ArgumentParser) -> None:
    add_file_options(parser)
    parser.add_argument(
        "--keyfile", metavar="FILE", help="where the cluster's key is on this node (default: /etc/corosync/authkey)"
    )
