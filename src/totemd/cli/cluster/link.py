"""`totemctl cluster link`: list the cluster's networks, and add or remove one at run time."""

import time
from argparse import Namespace
from contextlib import suppress
from typing import Final

from totemd.cli.cluster.members import ask
from totemd.client.errors import TotemdClientError
from totemd.client.records import Node, NodeLink
from totemd.errors import printable
from totemd.presentation import render
from totemd.presentation.table import Table
from totemd.presentation.terminal.command import connect, print_result, progress
from totemd.presentation.terminal.command_line import WrongUsage
from totemd.presentation.terminal.interrupted import report_pending_change

LINK_UP_TIMEOUT_S: Final = 5.0
"""How long `totemctl cluster link add` waits for the new link to be reported up, which normally takes a second."""
POLL_S: Final = 0.1
_NODES: Final = Table({"Name": "<15", "Address": "<15"})


def show(arguments: Namespace) -> int:
    """Run `totemctl cluster link` or `totemctl cluster link list`."""
    with connect(arguments) as client:
        nodes = client.nodes()
    networks = render.by_network((node, link) for node in nodes for link in node.links or (_only_link(node),))
    lines = []
    for number, there in networks.items():
        lines.append(f"Link {number}")
        lines += [f"  {_NODES.row(printable(node.name), link.address)}  {_state(node, link)}" for node, link in there]
    if len(networks) == 1:
        lines.append(
            "This is the only link: if it fails, so does the cluster. Add one: totemctl cluster link add "
            "NODE=ADDRESS ..."
        )
    print_result(arguments, "\n".join(lines), links=render.network_facts(networks))
    return 0


def add(arguments: Namespace) -> int:
    """Run `totemctl cluster link add`."""
    from totemd.client import requests

    addresses = _parse_node_addresses(arguments.addresses)
    progress(arguments, "testing the link on all members")
    with report_pending_change(arguments):
        found = ask(arguments, requests.cluster_add_link(addresses, force=arguments.force), arguments.timeout)
    if not found["problems"]:
        _wait_for_links_up(arguments)
    lines = [f"Added link {found['number']} in configuration version {found['version']}."]
    if found["problems"]:
        lines += [
            "The link was added despite these problems:",
            *(f"  {printable(problem)}" for problem in found["problems"]),
        ]
    else:
        lines.append("All members reach each other on the new link.")
    print_result(arguments, "\n".join(lines), **found, changed=True)
    return 0


def _wait_for_links_up(arguments: Namespace) -> None:
    """Wait briefly until the daemon reports all links to the other members as up."""
    # A newly added link is reported as down until its first pings are answered.
    deadline = time.monotonic() + LINK_UP_TIMEOUT_S
    with suppress(TotemdClientError), connect(arguments) as client:
        while time.monotonic() < deadline and any(
            not link.up for node in client.nodes() if node.state == "member" and not node.local for link in node.links
        ):
            time.sleep(POLL_S)


def remove(arguments: Namespace) -> int:
    """Run `totemctl cluster link remove`."""
    from totemd.client import requests

    with report_pending_change(arguments):
        found = ask(arguments, requests.cluster_remove_link(arguments.number, force=arguments.force), arguments.timeout)
    text = f"Removed link {found['number']} in configuration version {found['version']}."
    print_result(arguments, text, **found, changed=True)
    return 0


def _parse_node_addresses(given: list[str]) -> dict[str, str]:
    """Parse NODE=ADDRESS arguments into a mapping. Raise WrongUsage if they are malformed."""
    found: dict[str, str] = {}
    for words in given:
        node, equals, address = words.partition("=")
        if not (node and equals and address):
            raise WrongUsage(
                f'"{words}" is not NODE=ADDRESS: expected a node and its address, such as node2=198.51.100.2'
            )
        if node in found:
            raise WrongUsage(f"{node} is named twice: give one NODE=ADDRESS per node")
        found[node] = address
    return found


def _only_link(node: Node) -> NodeLink:
    """Infer the status of link 0 to `node` from ring membership, for a ring with only one link.

    The link to the local node is always up.
    """
    # The daemon reports no link status for such a ring.
    up = node.local or node.state == "member"
    return NodeLink(0, node.address, up, "" if up else "the node is not in the ring")


def _state(node: Node, link: NodeLink) -> str:
    if node.local:
        return "this node"
    if not link.up:
        return f"DOWN: {printable(link.reason)}" if link.reason else "DOWN"
    if link.latency_ms is None:
        return "up"
    lost = f", {render.loss_text(link.loss_percent)} lost" if link.loss_percent else ""
    return f"up, {render.latency_text(link.latency_ms)}{lost}"
