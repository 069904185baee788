"""The command-line parser and help text for `totemctl lock`."""

import argparse
from typing import Any

from totemd.durations import Duration
from totemd.presentation.terminal.command_line import Parser, WrongUsage, common_options


class _OptionsAndCommand(argparse.Action):
    """Reads what follows the lock's name: further options, and the command."""

    def __call__(self, parser: object, namespace: argparse.Namespace, words: Any, option: object = None) -> None:
        if words and words[0] != "--" and words[0].startswith("-"):
            if "--" not in words:
                usage = "totemctl lock NAME [OPTIONS] -- COMMAND"
                raise WrongUsage(f'missing "--" before the command to run; usage: {usage}')
            options = Parser(prog="totemctl lock", parents=[common_options(default=False)], add_help=False)
            add_lock_options(options, default=False)
            end = words.index("--")
            options.parse_args(words[:end], namespace)
            words = words[end:]
        namespace.command = words


def add_lock(lock: argparse.ArgumentParser) -> None:
    """Add the arguments of `totemctl lock`."""
    add_lock_options(lock, default=True)
    lock.add_argument(
        "name",
        metavar="NAME",
        help="the lock's name; unless you are root, it must begin with your user name and a slash",
    )
    lock.add_argument(
        "command",
        metavar="-- COMMAND ...",
        nargs=argparse.REMAINDER,
        action=_OptionsAndCommand,
        help="the command to run while holding the lock",
    )


def add_lock_options(lock: argparse.ArgumentParser, *, default: bool) -> None:
    """Add the options of `totemctl lock` (--lease, --wait and --pid-namespace) to an argument parser.

    With `default=False`, an option that the user omits is left out of the parsed result instead of getting its default.
    """
    # Options after the lock's name are read by a second parser. That parser must have no defaults, because they would
    # overwrite the options given before the name.
    lock.add_argument(
        "--lease",
        metavar="SECONDS",
        type=Duration(3600, 1),
        default=20.0 if default else argparse.SUPPRESS,
        help="if the lock's holder fails, release the lock after this many seconds (default: 20)",
    )
    lock.add_argument(
        "--wait",
        metavar="SECONDS",
        type=Duration(10**9),
        default=0.0 if default else argparse.SUPPRESS,
        help="seconds to wait if another client holds the lock (default: 0)",
    )
    lock.add_argument(
        "--pid-namespace",
        action="store_true",
        default=False if default else argparse.SUPPRESS,
        help="run the command in its own PID namespace, so that it cannot outlive the lock even if all of "
        "totemctl's processes are killed together (needs root)",
    )
