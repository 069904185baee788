"""Command-line parsers for the `totemctl cluster link` subcommands."""

import argparse

from totemd.limits import LINKS_MAX
from totemd.presentation.terminal.command_line import CHANGE_EXIT_HELP, Commands, add_timeout, number


def add(commands: Commands, common: argparse.ArgumentParser) -> None:
    """Add `link`, with its subcommands `list`, `add` and `remove`, to `totemctl cluster`."""
    link = commands.add(
        "link",
        "cli.cluster.link:show",
        "list, add and remove links (networks)",
        "Show the cluster's links, the nodes' addresses on them and their state as seen from this node, or add or "
        "remove a link while the cluster is running.",
        """\
A link is a network that connects the nodes. Nodes ping each other on every link and use the links that work. With two
links on separate cables and switches, one link can fail without breaking the ring or losing messages.

Exit status: 0 done, 1 error (no daemon ...), 64 usage error.

examples:
  # List the links.
  totemctl cluster link
  # Add a link, giving the addresses of the nodes hake and ling on it.
  totemctl cluster link add hake=198.51.100.1 ling=198.51.100.2""",
    )
    actions = Commands(link, common, "actions", required=False)
    actions.add(
        "list",
        "cli.cluster.link:show",
        "show the links, their addresses and their state",
        "Show each link, the nodes' addresses on it and whether this node reaches them, with latency and loss.",
        """\
To see the links from another node, run this command on that node.

Exit status: 0 done, 1 error (no daemon ...), 64 usage error.""",
    )
    _add_changes(actions)


def _add_changes(actions: Commands) -> None:
    add_one = actions.add(
        "add",
        "cli.cluster.link:add",
        "add a link to the cluster",
        "Add a link while the cluster is running. Give every node's address on the new link.",
        f"""\
The members first test whether they reach each other over the new link, by unicast and multicast.
If a test fails, the command lists which node cannot reach which, and changes nothing.

With --force, the link is added anyway and used wherever it works.
--force is also required if a node is not in the ring and so cannot be tested.

Each link needs two more UDP ports: open them in the firewall first. By default, link 1
receives on port 5407, and with transport udp it sends from port 5406.

{CHANGE_EXIT_HELP}

example:
  # Add a link to a cluster of two nodes, hake and ling.
  totemctl cluster link add hake=198.51.100.1 ling=198.51.100.2""",
    )
    add_one.add_argument(
        "addresses", metavar="NODE=ADDRESS", nargs="+", help="each node's address on the new link; NODE is a name or id"
    )
    add_one.add_argument(
        "--force", action="store_true", help="add the link even if some nodes cannot reach each other over it"
    )
    add_timeout(add_one)
    remove = actions.add(
        "remove",
        "cli.cluster.link:remove",
        "remove a link from the cluster",
        "Remove a link while the cluster is running. Neither link 0 nor a cluster's only link can be removed. "
        "To change a link's addresses, use `totemctl node set`.",
        f"""\
Without --force, this is refused while the link is this node's only path to another node.

{CHANGE_EXIT_HELP}

example:
  totemctl cluster link remove 1""",
    )
    remove.add_argument(
        "number",
        metavar="NUMBER",
        type=number(0, "link number", LINKS_MAX - 1),
        help="the link's number, as shown by `totemctl cluster link`",
    )
    remove.add_argument("--force", action="store_true", help="remove the link even if a node becomes unreachable")
    add_timeout(remove)
