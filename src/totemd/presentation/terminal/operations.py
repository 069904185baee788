"""Runs a management operation as a command: passes the parsed arguments, and prints progress, warnings and result."""

import sys
from argparse import Namespace
from typing import Any

from totemd.admin.operation import Operation
from totemd.admin.session import Session
from totemd.errors import printable_lines
from totemd.presentation.render import jsonable
from totemd.presentation.terminal.command import print_result, progress
from totemd.presentation.terminal.command_line import EXIT_OK


def local_session(arguments: Namespace, *, socket_is_store: bool = False) -> Session:
    """Return a session with the user's own rights. Pass `socket_is_store` if --socket names totemd-files."""

    def warn(text: str) -> None:
        if not arguments.json:
            print(f"totemctl: warning: {printable_lines(text)}", file=sys.stderr, flush=True)

    sockets = (None, arguments.socket) if socket_is_store else (arguments.socket, None)
    return Session(*sockets, token=None, progress=lambda text: progress(arguments, text), on_warning=warn)


def print_outcome(arguments: Namespace, session: Session, result: object, text: str | None = None) -> int:
    """Print the result of a change as `text`, by default `str(result)`, or as JSON with the session's warnings."""
    facts = {"changed": True, **jsonable(result), "warnings": session.warnings}
    print_result(arguments, str(result) if text is None else text, **facts)
    return EXIT_OK


def run(operation: Operation[..., Any], arguments: Namespace) -> int:
    """Run an operation that a parser names as its handler. Each argument comes from the option of the same name."""
    given = {each.name: getattr(arguments, each.name) for each in operation.arguments if each.name in arguments}
    with local_session(arguments) as session:
        result = operation(session, **given)
    if not operation.declared.route.startswith("GET "):
        return print_outcome(arguments, session, result)
    print_result(arguments, str(result), **jsonable(result), warnings=session.warnings)
    return EXIT_OK
