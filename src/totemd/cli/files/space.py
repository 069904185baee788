"""`totemctl files du` and `totemctl files quota`."""

from argparse import Namespace
from collections.abc import Iterable
from typing import Final

from totemd.admin.files import space
from totemd.cli.files.command import store_session
from totemd.errors import printable
from totemd.files.usage import DirectoryUsage
from totemd.presentation.render import jsonable
from totemd.presentation.table import Table
from totemd.presentation.terminal.command import print_json
from totemd.presentation.terminal.command_line import WrongUsage
from totemd.presentation.terminal.operations import print_outcome

_DIRECTORIES: Final = Table({"BYTES": ">11", "QUOTA": ">11", "ENTRIES": ">8", "QUOTA ": ">8", "DIRECTORY": ""}, "  ")
_OWNERS: Final = Table({"BYTES": ">11", "ENTRIES": ">8", "OWNER": ""}, "  ")


def _table(directories: Iterable[DirectoryUsage]) -> str:
    lines = [_DIRECTORIES.row("BYTES", "QUOTA", "ENTRIES", "QUOTA", "DIRECTORY")]
    for one in directories:
        quota_bytes = one.quota_bytes or "-"
        quota_entries = one.quota_entries or "-"
        lines.append(_DIRECTORIES.row(one.bytes, quota_bytes, one.entries, quota_entries, printable(one.path)))
    return "\n".join(lines)


def _show(arguments: Namespace, result: object, text: str) -> int:
    if arguments.json:
        print_json(jsonable(result))
    else:
        print(text)
    return 0


def du(arguments: Namespace) -> int:
    """Run `totemctl files du`."""
    with store_session(arguments) as session:
        found = space.show_file_usage(session, arguments.path, arguments.depth, arguments.stale)
    lines = [_table((found.total, *found.directories)), "", _OWNERS.header()]
    lines += [_OWNERS.row(one.bytes, one.entries, printable(one.owner)) for one in found.owners]
    if found.is_cut:
        lines += ["", "Only the largest are shown."]
    return _show(arguments, found, "\n".join(lines))


def quota(arguments: Namespace) -> int:
    """Run `totemctl files quota`."""
    limits = arguments.total_bytes, arguments.entries
    has_limits = limits != (None, None)
    if arguments.clear and has_limits:
        raise WrongUsage("--clear cannot be combined with --total or --entries")
    if arguments.path is None:
        if arguments.clear or has_limits:
            raise WrongUsage("specify the PATH of a directory")
        with store_session(arguments) as session:
            listed = space.list_file_quotas(session, arguments.stale)
        return _show(arguments, listed, _table(listed) if listed else "No directory has a quota.")
    if arguments.clear:
        limits = 0, 0
    with store_session(arguments) as session:
        now = space.set_file_quota(session, arguments.path, *limits)
    return print_outcome(arguments, session, now, _table([now.directory]))
