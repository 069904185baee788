"""`totemctl cluster config get|set|unset`: read or change one key of the replicated configuration."""

import sys
from argparse import Namespace
from typing import Final

from totemd.admin.configuration.settings import get_setting, set_setting, unset_setting
from totemd.cli.cluster.change import run_change
from totemd.errors import printable
from totemd.presentation.terminal.command import print_json
from totemd.presentation.terminal.command_line import EXIT_OK
from totemd.presentation.terminal.operations import local_session

EXIT_NOT_SET: Final = 3


def get(arguments: Namespace) -> int:
    """Run `totemctl cluster config get`."""
    with local_session(arguments) as session:
        found = get_setting(session, arguments.key)
    if arguments.json:
        print_json(found)
    elif found.value is None:
        default = f" (default: {found.default})" if found.default else ""
        print(f"totemctl: {found.key} is not set{default}", file=sys.stderr)
    else:
        print(printable(found.value) if sys.stdout.isatty() else found.value)
    return EXIT_NOT_SET if found.value is None else EXIT_OK


def change(arguments: Namespace) -> int:
    """Run `totemctl cluster config set`, or `unset` if `arguments.value` is None."""
    key, value = arguments.key, arguments.value
    options = arguments.message or "", arguments.rollback_after, arguments.dry_run
    return run_change(
        arguments,
        lambda it: unset_setting(it, key, *options) if value is None else set_setting(it, key, value, *options),
        lambda version: f"{key} is {'not set' if value is None else f'already {value}'}. Nothing was changed.",
    )
