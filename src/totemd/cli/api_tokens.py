"""`totemctl token`: create and list the tokens of the HTTP API and the web UI."""

from argparse import Namespace
from typing import Final

from totemd.admin.nodes.tokens import create_token, list_tokens
from totemd.presentation.table import Table
from totemd.presentation.terminal.command import print_json, progress
from totemd.presentation.terminal.command_line import EXIT_OK
from totemd.presentation.terminal.operations import local_session, print_outcome
from totemd.presentation.times import moment

_TABLE: Final = Table({"Name": "<24", "Role": "<9", "State": "<8", "Created": "<20", "Expires": ""})


def create(arguments: Namespace) -> int:
    """Run `totemctl token create`."""
    with local_session(arguments) as session:
        made = create_token(session, arguments.name, arguments.role, arguments.ttl and round(arguments.ttl))
    print_outcome(arguments, session, made, made.token)
    progress(arguments, f"save this API token (role: {arguments.role}) now, because it cannot be shown again")
    return EXIT_OK


def show(arguments: Namespace) -> int:
    """Run `totemctl token list`."""
    with local_session(arguments) as session:
        tokens = list_tokens(session).tokens
    if arguments.json:
        print_json({"tokens": tokens})
        return EXIT_OK
    print(_TABLE.header())
    for each in tokens:
        expires = (moment(each.expires) if each.expires else "never") + (" (this node only)" if each.session else "")
        print(_TABLE.row(each.name, each.role, each.state, moment(each.created), expires))
    return EXIT_OK
