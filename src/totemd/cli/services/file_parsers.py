"""Parsers and help of `totemctl service export`, `diff`, `apply` and `rename`."""

import re
from argparse import ArgumentParser, ArgumentTypeError
from typing import Final

from totemd.cli.services.options import add_acknowledge
from totemd.cli.services.parsers import SERVICE_EXIT_HELP, TIMEOUT_S, add_files_socket
from totemd.presentation.terminal.command_line import Commands, add_stale, seconds

_APPLY_HELP: Final = f"""\
The file has a table for each service, with the options of `service add`:
  [service.web]
  unit = ["nginx.service"]
  address = ["192.0.2.10/24"]

With --json, the output has these keys:
  changed      whether anything was changed, or would be with --dry-run
  differences  [{{name, action, effect, node, settings: [{{key, old, new}}],
                 takes: [{{part, giver}}], stopped_payloads}}]
               action: add, change or remove
               effect: none, start, adopt, restart, move, may-move or stop
  plan         the digest of the differences, for --plan
  unlisted     the services that stay although the file lacks them
  overview     as from `totemctl service status --json`
  warnings     a list of texts

{SERVICE_EXIT_HELP}
Only a handover needs the command to go on: repeat it to finish that.

example:
  totemctl service apply services.toml --dry-run"""

_SAME_JSON: Final = "With --json, the output is that of `totemctl service apply`."


def add_file_commands(commands: Commands) -> None:
    """Add these commands to `totemctl service`."""
    export = commands.add(
        "export",
        "cli.services.applying:export",
        "print the settings of services as TOML",
        "Print the settings of all services, or of one, as a file for `service apply`. It has neither live state, such "
        "as a stop or a move, nor the files of guests and agents, which may hold passwords.",
        "With --json, the file is in `toml`.\n\nexample:\n  totemctl service export",
    )
    add_stale(export)
    export.add_argument("name", metavar="NAME", nargs="?", help="the service's name (default: all services)")
    diff = commands.add(
        "diff",
        "cli.services.applying:apply",
        "show what a TOML file would change",
        "The same as `service apply --dry-run`. The exit status is 0 whether or not anything differs.",
        f"{_SAME_JSON}\n\nexample:\n  totemctl service diff services.toml",
    )
    diff.set_defaults(dry_run=True, no_wait=True)
    apply = commands.add(
        "apply",
        "cli.services.applying:apply",
        "add and change services as a TOML file says",
        "Check the whole file, print a line for each service that changes, store all changes at once, and wait until "
        "the services run. A service that hands a unit, address or payload to another is stopped first. An error in "
        "the file changes nothing. A setting that the file omits returns to its default. A stopped service stays "
        "stopped.",
        _APPLY_HELP,
    )
    apply.add_argument(
        "--plan",
        metavar="DIGEST",
        type=_digest,
        help="change nothing unless the plan is the one that a dry run printed",
    )
    rename = commands.add(
        "rename",
        "cli.services.applying:rename",
        "give a service another name",
        "Stop a service, and start it again under a new name, which the other services' --after and --apart-from get "
        "too. A stopped service stays stopped. If the command ends before the service has stopped, run it again.",
        f"{_SAME_JSON}\n\n{SERVICE_EXIT_HELP}\n\nexample:\n  totemctl service rename web www --dry-run",
    )
    rename.add_argument("name", metavar="NAME", help="the service's name")
    rename.add_argument("new_name", metavar="NEW_NAME", help="its new name")
    for parser in (diff, apply):
        _add_input(parser)
    for parser in (apply, rename):
        _add_waiting(parser)
    for parser in (diff, apply, rename):
        add_acknowledge(parser)
        parser.add_argument(
            "--force", action="store_true", help="go ahead although the nodes object, or none can run a service"
        )
        parser.add_argument(
            "--details", action="store_true", help="also show each setting, the managed units and the failover times"
        )
    for parser in (export, diff, apply, rename):
        add_files_socket(parser)


def _add_input(parser: ArgumentParser) -> None:
    parser.add_argument(
        "paths",
        metavar="FILE",
        nargs="*",
        default=[],
        help="a file, a directory of *.toml files, or - for standard input; several count as one file",
    )
    parser.add_argument(
        "-f",
        dest="named_paths",
        metavar="FILE",
        action="append",
        default=[],
        help="the same as FILE; may be repeated",
    )
    parser.add_argument("--prune", action="store_true", help="stop and remove the services that the file lacks")


def _add_waiting(parser: ArgumentParser) -> None:
    parser.add_argument("--dry-run", action="store_true", help="only check, and show what would happen")
    parser.add_argument("--no-wait", action="store_true", help="wait for stops, but not until the services run")
    parser.add_argument(
        "--timeout",
        metavar="TIME",
        type=seconds,
        default=TIMEOUT_S,
        help="how long to wait for services to stop, and then for the others to run (default: 5m)",
    )


def _digest(text: str) -> str:
    if not re.fullmatch("[0-9a-f]{16}", text):
        raise ArgumentTypeError("expected the 16 characters that --dry-run has printed")
    return text
