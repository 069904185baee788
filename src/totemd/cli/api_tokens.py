"""`totemctl token`: create, list and revoke the tokens of the HTTP API and the web UI."""

from argparse import Namespace
from typing import Final

from totemd.client.api_tokens import check_support
from totemd.presentation.render import jsonable
from totemd.presentation.table import Table
from totemd.presentation.terminal.command import connect, print_json, print_result, progress
from totemd.presentation.terminal.command_line import EXIT_OK
from totemd.presentation.times import moment

_TABLE: Final = Table({"Name": "<24", "Role": "<9", "State": "<8", "Created": "<20", "Expires": ""})


def create(arguments: Namespace) -> int:
    """Run `totemctl token create`."""
    with connect(arguments) as client:
        check_support(client.welcome)
        secret = client.token_create(arguments.name, arguments.role, arguments.ttl and round(arguments.ttl))
    print_result(arguments, secret, token=secret, name=arguments.name, role=arguments.role, changed=True)
    progress(arguments, f"save this API token (role: {arguments.role}) now, because it cannot be shown again")
    return EXIT_OK


def show(arguments: Namespace) -> int:
    """Run `totemctl token list`."""
    with connect(arguments) as client:
        check_support(client.welcome)
        tokens = client.token_list()
    if arguments.json:
        print_json({"tokens": jsonable(tokens)})
        return EXIT_OK
    print(_TABLE.header())
    for each in tokens:
        expires = (moment(each.expires) if each.expires else "never") + (" (this node only)" if each.session else "")
        print(_TABLE.row(each.name, each.role, each.state, moment(each.created), expires))
    return EXIT_OK


def revoke(arguments: Namespace) -> int:
    """Run `totemctl token revoke`."""
    with connect(arguments) as client:
        check_support(client.welcome)
        client.token_revoke(arguments.name)
        absent = [node for node in client.nodes() if node.state != "member"]
    text = f"Revoked token {arguments.name}."
    if absent:
        nodeids = ", ".join(str(node.nodeid) for node in absent)
        text += f" The token still works on absent nodes ({nodeids}) until they rejoin or you run this command on them."
    print_result(arguments, text, name=arguments.name, absent=[node.nodeid for node in absent], changed=True)
    return EXIT_OK
