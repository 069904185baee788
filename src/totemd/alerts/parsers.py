"""Parsers and help of `totemctl alerts`, imported only when that command is used."""

import argparse
from pathlib import Path
from typing import Final

from totemd.cli.command_line import Commands

DIRECTORY: Final = "/etc/totemd/alerts.d"
STATE: Final = "/var/lib/totemd-alerts"
SOCKET: Final = "/run/totemd-alerts.sock"


def add_alerts(alerts: argparse.ArgumentParser, common: argparse.ArgumentParser) -> None:
    """Add the subcommands of `totemctl alerts`, which lists the handlers if none is given."""
    alerts.set_defaults(target="alerts.command:alerts")
    _add_directory(alerts, default=DIRECTORY)
    actions = Commands(alerts, common, "actions", required=False)
    test = actions.add(
        "test",
        "alerts.command:test",
        "have the programs told that this is a test",
        "Have all programs, or one of them, told that this is a test, in the same way as of an alert, and say what\n"
        "became of it.",
        """\
Exit status: 0 all have done it, 1 one has failed, there is none, or error, 64 wrong usage, 130 ended with Ctrl-C.""",
    )
    test.add_argument("program", metavar="PROGRAM", nargs="?", help="only this one")
    _add_way(test)
    follow = actions.add(
        "follow",
        "alerts.command:follow",
        "follow the cluster, and have the programs told, until Ctrl-C",
        "Follow the cluster, and have the programs told of what is wrong. totemd-alerts.service does it. Where\n"
        "several nodes do it, one of them tells.",
    )
    _add_way(follow)
    follow.add_argument(
        "--state-dir", metavar="DIR", type=Path, default=STATE, help=f"what outlives a restart (default: {STATE})"
    )
    run = actions.add(
        "run",
        "alerts.command:run",
        "run the programs, for who is at standard input",
        "Run the programs for whom totemd-alerts-run.socket lets in.",
    )
    _add_directory(run)


def _add_way(parser: argparse.ArgumentParser) -> None:
    _add_directory(parser)
    parser.add_argument(
        "--programs-socket", metavar="PATH", default=SOCKET, help=f"of who runs the programs (default: {SOCKET})"
    )
    parser.add_argument("--here", action="store_true", help="run them by this process and as this user")


def _add_directory(parser: argparse.ArgumentParser, default: str = argparse.SUPPRESS) -> None:
    parser.add_argument(
        "--directory", metavar="DIR", type=Path, default=default, help=f"the programs' (default: {DIRECTORY})"
    )
