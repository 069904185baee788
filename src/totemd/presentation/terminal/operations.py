"""Runs a management operation as a command: passes the parsed arguments, and prints progress, warnings and result."""

from argparse import Namespace
from typing import Any

from totemd.admin.operation import Operation
from totemd.admin.session import Session
from totemd.errors import printable_lines
from totemd.presentation.render import jsonable
from totemd.presentation.terminal.command import print_result, print_warning, progress
from totemd.presentation.terminal.command_line import EXIT_OK


def local_session(arguments: Namespace, *, socket_is_store: bool = False) -> Session:
    """Return a session with the user's own rights. Pass `socket_is_store` if --socket names totemd-files."""

    def warn(text: str) -> None:
        if not arguments.json:
            print_warning(printable_lines(text))

    sockets = (None, arguments.socket) if socket_is_store else (arguments.socket, vars(arguments).get("files_socket"))
    return Session(
        *sockets,
        token=None,
        progress=lambda text: progress(arguments, text),
        on_warning=warn,
        observer=vars(arguments).get("observer"),
    )


def print_outcome(arguments: Namespace, session: Session, result: object, text: str | None = None) -> int:
    """Print the result of a change as `text`, by default `str(result)`, or as JSON with the session's warnings."""
    facts = {"changed": True, **jsonable(result), "warnings": session.warnings}
    print_result(arguments, str(result) if text is None else text, **facts)
    return EXIT_OK


def call[R](operation: Operation[..., R], session: Session, arguments: Namespace, **further: object) -> R:
    """Call an operation. Each of its arguments comes from `further`, or else from the option of the same name."""
    values = vars(arguments) | further
    return operation(session, **{each.name: values[each.name] for each in operation.arguments if each.name in values})


def run(operation: Operation[..., Any], arguments: Namespace) -> int:
    """Run an operation that a parser names as its handler."""
    with local_session(arguments) as session:
        result = call(operation, session, arguments)
    if not operation.declared.route.startswith("GET "):
        return print_outcome(arguments, session, result)
    print_result(arguments, str(result), **jsonable(result), warnings=session.warnings)
    return EXIT_OK
