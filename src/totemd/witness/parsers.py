"""Argument parsers and help texts for the commands `totemctl witness` and `totemctl cluster witness`."""

import argparse
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from totemd.limits import WITNESS_CLUSTERS_MAX, WITNESS_PORT_DEFAULT
from totemd.presentation.terminal.command_line import CHANGE_EXIT_HELP, Commands, add_change_id, add_timeout, number

STATE_DIR: Final = Path("/var/lib/totemd-witness")

_PORT: Final = number(1, "port", 65535)


def add_host_commands(witness: argparse.ArgumentParser) -> None:
    """Add the subcommands of `totemctl witness`, which run on the witness's host."""
    common = argparse.ArgumentParser(add_help=False)
    common.add_argument("--json", action="store_true", default=argparse.SUPPRESS, help="print JSON")
    common.add_argument(
        "--state-dir", metavar="DIR", type=Path, default=STATE_DIR, help=f"state directory (default: {STATE_DIR})"
    )
    add_change_id(common, default=False)
    actions = Commands(witness, common, "actions")
    _add_join(actions)
    actions.add(
        "status",
        "witness.host_commands:status",
        "list the clusters that this witness serves",
        "List the clusters that this witness serves. For each, show which nodes are connected and which have "
        "an up-to-date replica of the shared files.",
        "Exit status: 0 done, 1 the witness is not running or a cluster's record is unusable, 64 usage error.",
    )
    forget = actions.add(
        "forget",
        "witness.host_commands:forget",
        "delete this witness's record of a cluster",
        "Delete the record of a cluster that no longer uses this witness. Refused while one of its nodes is "
        "connected: first run `totemctl cluster witness remove` on a node.",
    )
    forget.add_argument("cluster", metavar="CLUSTER", help="the cluster's name, or its id in `totemctl witness status`")
    forget.add_argument("--yes", action="store_true", help="do not ask for confirmation")
    serve = actions.add(
        "serve",
        "witness.process:serve",
        "run the witness server until Ctrl-C",
        "Run the witness server. totemd-witness.service runs this command.",
        "Never copy the witness's state directory or restore it from a backup: an outdated voting record could let a "
        "node with stale data take over. If the directory is lost, remove and re-add the witness in each cluster.",
    )
    serve.add_argument("--listen", metavar="A", type=_address, help="IP address to listen on (default: all)")
    serve.add_argument(
        "--port", metavar="P", type=_PORT, default=WITNESS_PORT_DEFAULT, help="TCP port (default: %(default)s)"
    )


def _add_join(actions: Commands) -> None:
    join = actions.add(
        "join",
        "witness.join:join",
        "make this host the witness of a two-node cluster",
        "Enable and start totemd-witness.service, and add this host as the witness of the cluster that issued the "
        "ticket. Get the ticket with `totemctl cluster invite --witness` on a node.",
        f"""\
Before this host can become a witness, both cluster nodes must be running and able to reach it at TCP port
{WITNESS_PORT_DEFAULT}. Without systemd, or with --state-dir, start `totemctl witness serve` first.

The command prompts for the ticket, or reads it from standard input. If the join fails, retry it with the same ticket.
One witness serves up to {WITNESS_CLUSTERS_MAX} clusters.
{CHANGE_EXIT_HELP}

example:
  ssh hake totemctl cluster invite --witness | totemctl witness join
                              become the witness of node hake's cluster""",
    )
    join.add_argument("ticket", metavar="TICKET", nargs="?", help="the witness ticket (default: prompt for it)")
    join.add_argument(
        "--address",
        metavar="A",
        type=_address,
        help="IP address at which the nodes reach this host (default: detected)",
    )
    join.add_argument(
        "--port",
        metavar="P",
        type=_PORT,
        help="TCP port at which the nodes reach this host, for port forwarding (default: the listening port)",
    )
    add_timeout(join)


def add_cluster_commands(commands: Commands, common: argparse.ArgumentParser) -> None:
    """Add `witness` and its subcommands to `totemctl cluster`. They run on a node."""
    status_exit = (
        "Exit status: 0 this node is connected to the witness, 1 no witness is configured, it is unreachable or "
        "another error occurred, 64 usage error."
    )
    witness = commands.add(
        "witness",
        "witness.node_commands:status",
        "show or remove the witness, or force it to vote for this node",
        "A witness is a third host that lets one of two nodes continue alone, with quorum, shared files and locks. "
        "To add one, run `totemctl cluster invite --witness`.",
        status_exit,
    )
    actions = Commands(witness, common, "actions", required=False)
    actions.add(
        "status",
        "witness.node_commands:status",
        "show the state of the cluster's witness",
        "Show the witness's address, whether this node is connected to it, and which nodes have "
        "an up-to-date replica of the shared files.",
        status_exit,
    )
    remove = actions.add(
        "remove",
        "witness.node_commands:remove",
        "remove the witness from the cluster",
        "Remove the witness from the cluster's configuration. Afterwards, quorum needs both nodes.",
        "To remove the witness, both cluster nodes must be running. The witness itself\nmay be down.\n"
        f"When a third node joins, the witness is removed automatically.\n{CHANGE_EXIT_HELP}",
    )
    add_timeout(remove)
    takeover = actions.add(
        "takeover",
        "witness.node_commands:takeover",
        "force the witness to vote for this node, even if this node's data is stale",
        "Give this node the witness's vote although the other node has newer data. Everything that the other node "
        "wrote while it ran alone is lost.",
        "Use this only if the other node is powered off and cannot be recovered. If it is still running, both nodes "
        "have quorum (split brain).",
    )
    takeover.add_argument("--yes", action="store_true", help="do not ask for confirmation")
    add_timeout(takeover)


def _address(text: str) -> str:
    try:
        return str(ip_address(text))
    except ValueError:
        raise argparse.ArgumentTypeError(f"invalid address {text!r}: expected an IPv4 or IPv6 address") from None
