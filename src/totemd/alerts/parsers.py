"""Parsers and help of `totemctl alerts`, imported only when that command is used."""

import argparse
from pathlib import Path
from typing import Final

from totemd.presentation.terminal.command_line import Commands

DIRECTORY: Final = "/etc/totemd/alerts.d"
STATE: Final = "/var/lib/totemd-alerts"
SOCKET: Final = "/run/totemd-alerts.sock"


def add_alerts(alerts: argparse.ArgumentParser, common: argparse.ArgumentParser) -> None:
    """Add the subcommands of `totemctl alerts`. Without a subcommand, it lists the alert handlers."""
    alerts.set_defaults(target="alerts.command:alerts")
    _add_directory(alerts, default=DIRECTORY)
    actions = Commands(alerts, common, "actions", required=False)
    listing = actions.add(
        "list",
        "alerts.command:alerts",
        "list the alert handlers (the default)",
        epilog="Exit status: 0 all handlers can run, 1 some cannot, or error, 64 usage error, 130 interrupted.",
    )
    _add_directory(listing)
    test = actions.add(
        "test",
        "alerts.command:test",
        "send a test alert to the handlers",
        "Send a test alert to all handlers, or to one, in the same way as a real alert, and show\nthe results.",
        """\
Exit status: 0 all handlers succeeded, 1 a handler failed, there are no
handlers, or another error occurred, 64 usage error, 130 interrupted.""",
    )
    test.add_argument("program", metavar="PROGRAM", nargs="?", help="name of the alert handler to test (default: all)")
    _add_delivery_options(test)
    follow = actions.add(
        "follow",
        "alerts.command:follow",
        "monitor the cluster and send alerts until Ctrl-C",
        "Monitor the cluster and send alerts to the handlers. totemd-alerts.service runs this command. If several\n"
        "nodes run it, only one of them sends each alert.",
    )
    _add_delivery_options(follow)
    follow.add_argument(
        "--state-dir", metavar="DIR", type=Path, default=STATE, help=f"state directory (default: {STATE})"
    )
    run = actions.add(
        "run",
        "alerts.command:run",
        "run the handlers for an alert read from standard input",
        "Read an alert from standard input, run the handlers, and print their results as JSON.\n"
        "totemd-alerts-run.socket starts this command for each alert.",
    )
    _add_directory(run)


def _add_delivery_options(parser: argparse.ArgumentParser) -> None:
    _add_directory(parser)
    parser.add_argument(
        "--programs-socket",
        metavar="PATH",
        default=SOCKET,
        help=f"socket of the service that runs the alert handlers (default: {SOCKET})",
    )
    parser.add_argument(
        "--here",
        action="store_true",
        help="run the alert handlers directly as the current user, instead of through systemd",
    )


def _add_directory(parser: argparse.ArgumentParser, default: str = argparse.SUPPRESS) -> None:
    parser.add_argument(
        "--directory", metavar="DIR", type=Path, default=default, help=f"handler directory (default: {DIRECTORY})"
    )
