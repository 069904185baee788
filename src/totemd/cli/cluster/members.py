"""`totemctl cluster invite`, `remove` and `leave`: ask the local daemon to invite or remove a cluster node."""

import time
from argparse import Namespace
from typing import TYPE_CHECKING, Any, Final

from totemd.admin import replica_setup
from totemd.admin.service_units import has_runner, release_managed_units, stop_runner
from totemd.client.blocking import BlockingClient
from totemd.client.errors import Refused
from totemd.diagnosis.names import counted
from totemd.errors import printable
from totemd.managed.join.ticket import PREFIX, TICKET_SIZE_MAX, WITNESS_PREFIX, parse_any_ticket
from totemd.presentation.terminal.command import CommandError, NoQuorumError, connect, print_result, progress
from totemd.presentation.terminal.command_line import WrongUsage
from totemd.presentation.terminal.interrupted import report_pending_change
from totemd.presentation.terminal.secret_words import read_secret

if TYPE_CHECKING:
    from totemd.client.requests import Request

NO_QUORUM: Final = "no_resources"
"""The error code with which the daemon reports that there is no quorum."""

INVITE_TIMEOUT_S: Final = 30.0


def invite(arguments: Namespace) -> int:
    from totemd.client import requests

    if arguments.list:
        found = ask(arguments, requests.cluster_tickets(), INVITE_TIMEOUT_S)
        text = "\n".join(map(_ticket_text, found["tickets"])) or "This node has not issued any tickets recently."
        print_result(arguments, text, **found)
        return 0
    if arguments.revoke is not None:
        return _revoke(arguments)
    if arguments.witness:
        if arguments.node_name is not None or arguments.votes != 1:
            raise WrongUsage("--node-name and --votes apply to nodes and cannot be combined with --witness")
        check_witness_support(arguments)
        request = requests.cluster_invite_witness(int(arguments.ttl))
    elif arguments.replace is not None:
        if arguments.node_name is not None or arguments.votes != 1:
            raise WrongUsage(
                "--node-name and --votes cannot be combined with --replace: "
                "the new host inherits the name and votes of the replaced node"
            )
        check_feature(arguments, "node_replace", "--replace")
        request = requests.cluster_invite_replacement(arguments.replace, int(arguments.ttl))
    else:
        if arguments.uses > 1:
            if arguments.node_name is not None:
                raise WrongUsage(f"--node-name cannot be combined with --uses {arguments.uses}: node names are unique")
            check_feature(arguments, "ticket_uses", "--uses")
        request = requests.cluster_invite(int(arguments.ttl), arguments.node_name, arguments.votes, arguments.uses)
    found = ask(arguments, request, INVITE_TIMEOUT_S)
    until = _local_time(found["expires"])
    address, port = found["contacts"][0]
    join_command = "totemctl witness join" if arguments.witness else "totemctl cluster join"
    if arguments.uses == 1:
        instruction = f"On the new host, before {until}, run:\n  {join_command}"
        warning = "Anyone who has the ticket can join with it, once."
    else:
        instruction = f"On each new host, before {until}, run:\n  {join_command}"
        warning = f"Anyone who has the ticket can join with it, {arguments.uses} times in all."
    text = (
        f"{found['ticket']}\n\n{instruction}\n"
        f"The command prompts for the ticket and must be able to reach {address} at TCP port {port}.\n"
        f"{warning} To revoke the ticket: totemctl cluster invite --revoke {found['id']}"
    )
    if arguments.replace is not None:
        text += (
            f"\nThe new host becomes node {found['nodeid']} ({printable(found['name'])}). From then on, the cluster "
            f"rejects any host that boots from the node's old disk.{replica_setup.about_replacement()}"
        )
    print_result(arguments, text, **found, changed=True)
    return 0


def check_witness_support(arguments: Namespace) -> None:
    """Raise CommandError if the local daemon is too old to use a witness."""
    check_feature(arguments, "witness", "a witness")


def check_feature(arguments: Namespace, feature: str, purpose: str) -> None:
    """Check that the local daemon supports the protocol feature named `feature`.

    Otherwise raise CommandError, saying that the daemon is too old for `purpose`.
    """
    with connect(arguments) as client:
        if feature not in client.welcome.features:
            raise CommandError(f"the running daemon is too old for {purpose}: upgrade and restart it")


def _revoke(arguments: Namespace) -> int:
    from totemd.client import requests

    found = ask(arguments, requests.cluster_revoke(_ticket_id(arguments.revoke)), INVITE_TIMEOUT_S)
    lines = []
    for ticket in found["tickets"]:
        lines.append(f"Revoked ticket {ticket['id']}.")
        lines += [
            f"{use['who']} {use['what']} with this ticket. To remove that node: totemctl cluster remove {use['nodeid']}"
            for use in ticket["uses"]
            if use["nodeid"] is not None
        ]
    print_result(
        arguments,
        "\n".join(lines) or "Nothing to revoke: this node has issued no tickets that are still valid.",
        **found,
        changed=bool(lines),
    )
    return 0


def _ticket_id(given: str) -> str:
    """Return the id of the join ticket to revoke.

    The argument `given` is a whole ticket or just an id. If it is "-", the value is read from standard input.
    """
    if given == "-":
        given = read_secret(given, "Ticket", 2 * TICKET_SIZE_MAX, parse_any_ticket).strip()
    return parse_any_ticket(given).ident if PREFIX in given or WITNESS_PREFIX in given else given


def _ticket_text(ticket: dict[str, Any]) -> str:
    whom = f"for {ticket['node_name']}" if ticket["node_name"] else "for any node"
    whom = "for a witness" if ticket.get("witness") else whom
    if ticket.get("replaces"):
        whom = f"to replace node {ticket['replaces']}"
    if ticket.get("max_uses", 1) > 1:
        whom = f"for {ticket['max_uses']} nodes ({ticket['uses_left']} left)"
    until = f"{'until' if ticket['state'] == 'open' else 'was valid until'} {_local_time(ticket['expires'])}"
    lines = [f"{ticket['id']}  {ticket['state']}, {until}, {whom}, {counted(ticket['votes'], 'vote')}"]
    lines += [f"          {_local_time(use['when'])}  {use['who']} {use['what']}" for use in ticket["uses"]]
    return "\n".join(lines)


def _local_time(unix_s: int) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(unix_s))


def remove(arguments: Namespace) -> int:
    from totemd.cli.services.changing import evacuated
    from totemd.client import requests

    action = "stopping the node's daemon, then removing the node" if arguments.force else "removing the node"
    with evacuated(arguments, arguments.node, moves=arguments.force), report_pending_change(arguments):
        progress(arguments, f"{action}, waiting up to {arguments.timeout:g} s")
        found = ask(arguments, requests.cluster_remove(arguments.node, force=arguments.force), arguments.timeout)
    text = f"Removed node {found['nodeid']} ({found['name']}) in configuration version {found['version']}. "
    text += "The remaining nodes have a new cluster key. " if found["sealed"] else ""
    text += "The removed host can return only as a new node, with a new ticket."
    _report_removal(arguments, text, found)
    return 0


def leave(arguments: Namespace) -> int:
    from totemd.cli.services.changing import evacuated
    from totemd.client import requests

    with evacuated(arguments, None, moves=True), report_pending_change(arguments), connect(arguments) as client:
        progress(arguments, "giving up this node's votes")
        found = _call(client, requests.cluster_leave(), arguments.timeout)
        progress(arguments, "waiting for the daemon to stop")
        ended = client.wait_closed(arguments.timeout) is not None
    if has_runner(arguments.socket) and stop_runner():
        release_managed_units()
    text = f"Node {found['nodeid']} ({found['name']}) is leaving the cluster and no longer counts towards quorum. "
    text += "The local daemon has stopped. " if ended else "The local daemon is still running: stop it. "
    text += "The other nodes will now remove this node permanently. "
    text += "The cluster key will be rotated. " if found["sealed"] else ""
    text += "To join a cluster again: totemctl cluster join --replace"
    _report_removal(arguments, text, found, ended=ended)
    return 0 if ended else 1


def _report_removal(arguments: Namespace, text: str, found: dict[str, Any], **more: object) -> None:
    """Print `text`, which announces a node's removal, followed by advice on what to do next.

    `found` is the daemon's reply to the removal request.
    """
    # Older daemons send no advice.
    advice = f"\n{found['advice']}." if found.get("advice") else ""
    secrets = replica_setup.secrets()
    print_result(
        arguments, text + advice + replica_setup.about_secrets(secrets), **found, **more, secrets=secrets, changed=True
    )


def ask(arguments: Namespace, request: "Request[dict[str, Any]]", timeout_s: float) -> dict[str, Any]:
    with connect(arguments) as client:
        return _call(client, request, timeout_s)


def _call(client: BlockingClient, request: "Request[dict[str, Any]]", timeout_s: float) -> dict[str, Any]:
    try:
        return client.call(request, timeout_s=timeout_s)
    except Refused as error:
        if error.code == NO_QUORUM:
            raise NoQuorumError(error.message) from None
        raise CommandError(error.message) from None
