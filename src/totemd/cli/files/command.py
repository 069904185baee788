"""Helpers for the `totemctl files` commands: connecting to totemd-files, and mapping its errors to exit statuses."""

from argparse import Namespace
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from totemd.admin.session import STALE_WARNING, Session
from totemd.client import Files, _plans
from totemd.client._files import files_at
from totemd.client.errors import CannotConnect, NotCurrent, Refused, Undecided
from totemd.files import exposed_ring
from totemd.host.start_error import read_start_error
from totemd.presentation.terminal.command import CommandError, NoQuorumError, print_warning
from totemd.presentation.terminal.operations import local_session


class OtherVersionError(CommandError):
    """The file no longer has the expected version, because another client changed it."""

    exit_status = 3


class UndecidedError(CommandError):
    """The error for a write to the shared files whose outcome is not known yet: it may or may not have been applied."""

    exit_status = 4


_ERRORS: Final[dict[str, type[CommandError]]] = {"no_quorum": NoQuorumError, "conflict": OtherVersionError}


@contextmanager
def reporting_refusals() -> Iterator[None]:
    """Convert the store's refusals to CommandError, with the exit statuses of the commands for files and services."""
    try:
        yield
    except CannotConnect as error:
        _, remedy, fault = read_start_error(Path(error.path).parent) or ("", "", "")
        if fault != exposed_ring.FAULT:
            raise
        raise CannotConnect(error.path, f"totemd-files does not run: {exposed_ring.ExposedRing(remedy)}") from None
    except Undecided as error:
        raise UndecidedError(error.message) from None
    except NotCurrent as error:
        raise NoQuorumError(f"{error.message}; to use this node's data, which may be outdated, add --stale") from None
    except Refused as error:
        raise _ERRORS.get(error.code, CommandError)(error.message or error.code) from None


@contextmanager
def store_session(arguments: Namespace) -> Iterator[Session]:
    """Yield a session for a command whose --socket names totemd-files."""
    with local_session(arguments, socket_is_store=True) as session, reporting_refusals():
        yield session
    # Scripts that parse the JSON of a backup or an import have always had its warnings on standard error.
    for text in session.warnings if arguments.json else ():
        print_warning(text)


@contextmanager
def reading(arguments: Namespace) -> Iterator[Files]:
    """Like `connected`, for a command that shows files. It fails if they may be outdated, or warns with --stale."""
    with connected(arguments) as files:
        is_consistent = vars(arguments).get("consistent")
        if not is_consistent and (reason := files._run_plan(_plans.check_current(stale=arguments.stale))):
            print_warning(STALE_WARNING.format(reason))
        yield files


@contextmanager
def connected(arguments: Namespace, *, at_once: bool = True) -> Iterator[Files]:
    """Yield a connection to the local totemd-files, and convert its errors in the `with` block to CommandError.

    With `at_once=False`, connecting is delayed until the first request.
    """
    with files_at(arguments.socket, "totemctl") as files, reporting_refusals():
        if at_once:
            files.open()
        yield files
