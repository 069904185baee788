"""The parsers of `totemctl cluster link ...`."""

import argparse
from typing import Final

from totemd.cli.command_line import Commands, number, seconds
from totemd.limits import LINKS_MAX

_EXIT: Final = "Exit status: 0 done, 1 refused or error, 2 no quorum, 64 wrong usage, 130 ended with Ctrl-C."


def add(commands: Commands, common: argparse.ArgumentParser) -> None:
    """Add the commands, the read-only one first."""
    link = commands.add(
        "link",
        "cli.cluster.link:show",
        "the networks of the cluster: list, add, remove",
        "Show the networks of the cluster, the nodes' addresses there, and how this node reaches the others; or give\n"
        "the cluster one more, or take one away, while it runs.",
        """\
With two networks, on cables and switches of their own, one may fail: the ring and its messages go on over the other.
Nodes ping each other on each network, and use those that work.

Exit status: 0 done, 1 error (no daemon ...), 64 wrong usage.

examples:
  totemctl cluster link
  totemctl cluster link add hake=198.51.100.1 ling=198.51.100.2""",
    )
    actions = Commands(link, common, "actions", required=False)
    actions.add(
        "list",
        "cli.cluster.link:show",
        "show the networks, the addresses there, and how each does",
        "Show each network, the nodes' addresses there, and whether this node reaches them, with latency and loss.",
        """\
Run it on another node for what that one sees.

Exit status: 0 done, 1 error (no daemon ...), 64 wrong usage.""",
    )
    _add_changes(actions)


def _add_changes(actions: Commands) -> None:
    add_one = actions.add(
        "add",
        "cli.cluster.link:add",
        "give the cluster one more network",
        "Give the cluster one more network, while it runs. Name every node with its address there.",
        f"""\
The members try the network first: each sends to each, alone and by multicast, at the ports that it is going to have
(two more for each network: link 1 has UDP 5406 and 5407). Where something does not arrive nothing is changed, and
each pair is named with the direction. --force adds the network all the same: it is used where it works.
A node that is not a member cannot be tried, so that needs --force, too.

{_EXIT}

example:
  totemctl cluster link add hake=198.51.100.1 ling=198.51.100.2""",
    )
    add_one.add_argument("addresses", metavar="NODE=ADDRESS", nargs="+", help="a node's name or id, and its address")
    add_one.add_argument("--force", action="store_true", help="also if the network does not work everywhere")
    add_one.add_argument("--timeout", metavar="SECONDS", type=seconds, default=60.0, help="default: 60")
    remove = actions.add(
        "remove",
        "cli.cluster.link:remove",
        "take a network away from the cluster",
        "Have no node use the network any more, while the cluster runs. The last one stays, and so does link 0, by\n"
        "whose addresses nodes are known.",
        f"""\
Refused while this node reaches another one over that network alone, unless --force.

{_EXIT}

example:
  totemctl cluster link remove 1""",
    )
    remove.add_argument(
        "number", metavar="NUMBER", type=number(0, "number of a network", LINKS_MAX - 1), help="as `link` shows it"
    )
    remove.add_argument("--force", action="store_true", help="also if a node can then not be reached")
    remove.add_argument("--timeout", metavar="SECONDS", type=seconds, default=60.0, help="default: 60")
