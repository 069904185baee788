"""`totemctl cluster node set`: change a node's address, name or votes."""

import sys
from argparse import Namespace
from typing import Any

from totemd.cli.cluster.members import ask, check_feature
from totemd.client import requests
from totemd.client.errors import CannotConnect
from totemd.diagnosis.names import counted, names_of
from totemd.errors import printable
from totemd.managed.vote_warnings import about_votes
from totemd.presentation.terminal.command import (
    CommandError,
    NoQuorumError,
    ask_yes_no,
    connect,
    print_result,
    progress,
)
from totemd.presentation.terminal.command_line import WrongUsage
from totemd.presentation.terminal.interrupted import report_pending_change


def set_node(arguments: Namespace) -> int:
    """Run `totemctl cluster node set`."""
    _check_usage(arguments)
    try:
        warnings = _confirm_votes(arguments)
        found = _ask_cluster(arguments)
    except (CannotConnect, NoQuorumError) as error:
        daemon_runs = isinstance(error, NoQuorumError)
        if arguments.without_quorum:
            # Imported here because it loads the daemon's modules.
            from totemd.cli.cluster.node.provisional import set_provisional

            return set_provisional(arguments, daemon_runs=daemon_runs)
        if arguments.address is None:
            raise
        raise (NoQuorumError if daemon_runs else CommandError)(
            f"{error}\nRun this command on a node that has quorum. If changed addresses have cost the cluster its "
            "quorum, add --without-quorum and run it on every node."
        ) from None
    print_result(
        arguments, "\n".join(map(printable, _report(arguments, found))), **found, provisional=False, warnings=warnings
    )
    return 0


def _check_usage(arguments: Namespace) -> None:
    name_or_votes = arguments.name is not None or arguments.votes is not None
    if arguments.address is None:
        if not name_or_votes:
            raise WrongUsage("nothing to change: give --address, --name or --votes")
        if arguments.link is not None or arguments.force:
            raise WrongUsage("--link and --force apply only to --address")
    if arguments.without_quorum and name_or_votes:
        raise WrongUsage("--without-quorum applies only to --address: changing a name or votes needs quorum")


def _confirm_votes(arguments: Namespace) -> list[str]:
    """Print and return the warnings about the new votes. On a terminal, raise CommandError unless the user agrees."""
    if arguments.votes is None:
        return []
    with connect(arguments) as client:
        nodes = client.nodes()
    old = {node.nodeid: node.votes for node in nodes}
    new = old | {node.nodeid: arguments.votes for node in nodes if arguments.node in (node.name, str(node.nodeid))}
    warnings = about_votes(old, new, names_of(nodes))
    for warning in warnings:
        print(f"totemctl: warning: {printable(warning)}", file=sys.stderr)
    asks = warnings and sys.stdin.isatty() and not (arguments.yes or arguments.json)
    if asks and not ask_yes_no("Change the votes anyway? [y/N] "):
        raise CommandError("the votes were not changed")
    return warnings


def _ask_cluster(arguments: Namespace) -> dict[str, Any]:
    check_feature(arguments, "node_set", "`cluster node set`")
    request = requests.cluster_set_node(
        arguments.node,
        address=arguments.address,
        link=arguments.link or 0,
        name=arguments.name,
        votes=arguments.votes,
        force=arguments.force,
    )
    progress(arguments, f"checking and applying the change, waiting up to {arguments.timeout:g} s")
    with report_pending_change(arguments):
        return ask(arguments, request, arguments.timeout)


def _report(arguments: Namespace, found: dict[str, Any]) -> list[str]:
    link = f" on link {found['link']}" if found["link"] else ""
    parts = (
        (arguments.name, f"the name {found['name']}"),
        (arguments.address, f"the address {found['address']}{link}"),
        (arguments.votes, counted(found["votes"], "vote")),
    )
    values = " and ".join(text for given, text in parts if given is not None)
    node = f"Node {found['nodeid']}" + (f" ({found['name']})" if found["name"] and arguments.name is None else "")
    if not found["changed"]:
        return [f"{node} already has {values}. Nothing was changed."]
    lines = [f"{node} has {values} in configuration version {found['version']}."]
    # Older daemons do not send this.
    if found.get("displaced"):
        lines.append(f"Node {found['displaced']} had that address, and gets the one that has become free.")
    if found["problems"]:
        lines += ["The network test found these problems:", *(f"  {problem}" for problem in found["problems"])]
    elif arguments.address is not None and not found["member"]:
        lines.append(
            "The node is not in the ring now. It rejoins when its daemon starts or restarts with the new address."
        )
    return lines
