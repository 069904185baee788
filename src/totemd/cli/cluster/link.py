"""`totemctl cluster link`: list the cluster's networks, and add or remove one at run time."""

from argparse import Namespace
from typing import Final

from totemd.admin.configuration.links import LinkEnd, add_link, list_networks, remove_link
from totemd.errors import printable
from totemd.presentation import render
from totemd.presentation.table import Table
from totemd.presentation.terminal.command import print_result
from totemd.presentation.terminal.command_line import WrongUsage
from totemd.presentation.terminal.interrupted import report_pending_change
from totemd.presentation.terminal.operations import local_session

_NODES: Final = Table({"Name": "<15", "Address": "<15"})


def show(arguments: Namespace) -> int:
    """Run `totemctl cluster link` or `totemctl cluster link list`."""
    with local_session(arguments) as session:
        networks = list_networks(session).links
    lines = []
    for link in networks:
        lines.append(f"Link {link.number}")
        lines += [f"  {_NODES.row(printable(end.name), end.address)}  {_state(end)}" for end in link.nodes]
    if len(networks) == 1:
        lines.append(
            "This is the only link: if it fails, so does the cluster. Add one: totemctl cluster link add "
            "NODE=ADDRESS ..."
        )
    print_result(arguments, "\n".join(lines), links=networks)
    return 0


def add(arguments: Namespace) -> int:
    """Run `totemctl cluster link add`."""
    addresses = _parse_node_addresses(arguments.addresses)
    with report_pending_change(arguments), local_session(arguments) as session:
        added = add_link(session, addresses, arguments.force, arguments.timeout)
    text = f"Added link {added.number} in configuration version {added.version}."
    if added.problems:
        text += "\n  ".join(["\nThe link was added despite these problems:", *map(printable, added.problems)])
    else:
        text += "\nAll members reach each other on the new link."
    warnings = {"warnings": session.warnings} if session.warnings else {}
    print_result(arguments, text, **render.jsonable(added), **warnings, changed=True)
    return 0


def remove(arguments: Namespace) -> int:
    """Run `totemctl cluster link remove`."""
    with report_pending_change(arguments), local_session(arguments) as session:
        removed = remove_link(session, arguments.number, arguments.force, arguments.timeout)
    text = f"Removed link {removed.number} in configuration version {removed.version}."
    print_result(arguments, text, number=removed.number, version=removed.version, changed=True)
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


def _state(link: LinkEnd) -> str:
    if link.local:
        return "this node"
    if not link.up:
        return f"DOWN: {printable(link.reason)}" if link.reason else "DOWN"
    if link.latency_ms is None:
        return "up"
    lost = f", {render.loss_text(link.loss_percent)} lost" if link.loss_percent else ""
    return f"up, {render.latency_text(link.latency_ms)}{lost}"
