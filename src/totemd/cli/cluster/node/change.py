"""`totemctl node set`: change a node's address, name or votes."""

import sys
from argparse import Namespace
from collections.abc import Mapping
from contextlib import suppress

from totemd.admin.nodes import nodelist
from totemd.client.errors import CannotConnect
from totemd.diagnosis.names import counted, names_of, node_label
from totemd.errors import printable
from totemd.presentation.render import jsonable
from totemd.presentation.terminal.command import (
    CommandError,
    NoQuorumError,
    ask_yes_no,
)
from totemd.presentation.terminal.command_line import WrongUsage
from totemd.presentation.terminal.interrupted import report_pending_change
from totemd.presentation.terminal.operations import call, local_session, print_outcome
lazy from totemd.cli.cluster.node.provisional import set_provisional


def set_node(arguments: Namespace) -> int:
    """Run `totemctl node set`."""
    if arguments.without_quorum and (arguments.name is not None or arguments.votes is not None):
        raise WrongUsage("--without-quorum applies only to --address: changing a name or votes needs quorum")

    def confirm() -> bool:
        asks = sys.stdin.isatty() and not (arguments.yes or arguments.json)
        return not asks or ask_yes_no("Change the votes anyway? [y/N] ")

    names: dict[int, str] = {}
    try:
        with report_pending_change(arguments), local_session(arguments) as session:
            # The operation reports wrong usage first, and then a missing daemon.
            with suppress(CannotConnect):
                names = names_of(session.daemon.nodes())
            found = call(nodelist.set_node, session, arguments, timeout_s=arguments.timeout, confirm=confirm)
    except (CannotConnect, CommandError) as error:
        if error.code not in ("cannot_connect", "no_resources") or arguments.address is None:
            raise
        daemon_runs = isinstance(error, CommandError)
        if arguments.without_quorum:
            return set_provisional(arguments, daemon_runs=daemon_runs)
        raise (NoQuorumError if daemon_runs else CommandError)(
            f"{error}\nRun this command on a node that has quorum. If changed addresses have cost the cluster its "
            "quorum, add --without-quorum and run it on every node."
        ) from None
    text = "\n".join(map(printable, _report(arguments, found, names)))
    return print_outcome(arguments, session, jsonable(found) | {"provisional": False}, text)


def _report(arguments: Namespace, found: nodelist.NodeSettings, former_names: Mapping[int, str]) -> list[str]:
    link = f" on link {found.link}" if found.link else ""
    parts = (
        (arguments.name, f"the name {found.name}"),
        (arguments.address, f"the address {found.address}{link}"),
        (arguments.votes, counted(found.votes, "vote")),
    )
    values = " and ".join(text for given, text in parts if given is not None)
    node = node_label(found.nodeid, former_names)
    if not found.changed:
        return [f"{node} already has {values}. Nothing was changed."]
    lines = [f"{node} has {values} in configuration version {found.version}."]
    if found.displaced:
        displaced = node_label(found.displaced, former_names)
        lines.append(f"{displaced} had that address, and gets the one that has become free.")
    if found.problems:
        lines += ["The network test found these problems:", *(f"  {problem}" for problem in found.problems)]
    elif arguments.address is not None and not found.member:
        lines.append(
            "The node is not in the ring now. It rejoins when its daemon starts or restarts with the new address."
        )
    return lines
