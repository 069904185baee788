"""Parsers and help of `totemctl guest`."""

import argparse
from typing import Final

from totemd.cli.services.parsers import add_files_socket
from totemd.presentation.terminal.command_line import Commands

_MONITOR_HELP: Final = """\
A COMMAND that begins with { is one of QEMU's machine protocol, QMP, and its result is printed as JSON. Prefer that in
scripts: QEMU gives its other commands no status, so their refusal is recognized by what they print.
With --json, the output is {result} for each command.

Exit status: 0 success, 1 error, or QEMU refuses, 3 the guest does not run on this node, 64 usage error,
130 interrupted.

examples:
  totemctl guest monitor vm1
  totemctl guest monitor vm1 info block
  totemctl guest monitor vm1 '{"execute": "query-status"}'"""

_CONSOLE_HELP: Final = """\
If standard input is not a terminal, it is sent to the guest, and the command ends a second after it.

Exit status: 0 you have left, 1 error, or the guest has stopped or moved away, 3 the guest does not run on this node,
64 usage error, 130 interrupted.

example:
  totemctl guest console vm1"""


def add_commands(commands: Commands) -> None:
    """Add the subcommands of `totemctl guest`."""
    console = commands.add(
        "console",
        "ha.runner.guests.qemu.commands:attach_console",
        "attach to a virtual machine's serial console",
        "Connect this terminal to a guest's serial console. Ctrl-] leaves, and all other keys go to the guest. "
        "If the guest has no serial port on a socket, the command prints what to add to its definition.",
        _CONSOLE_HELP,
    )
    monitor = commands.add(
        "monitor",
        "ha.runner.guests.qemu.commands:use_monitor",
        "give commands to a virtual machine's QEMU",
        "Run one command of QEMU's monitor. Without COMMAND, show a prompt, which Ctrl-D or `quit` leaves while the "
        "guest runs on. If standard input is not a terminal, run its lines until one is refused. "
        "A command waits up to 30 s while the guest starts, moves or stops. Options go before NAME.",
        _MONITOR_HELP,
    )
    monitor.add_argument(
        "--wait",
        action="store_true",
        help="for a QMP command that starts a block job, such as a backup: wait for the job's end, and fail if it "
        "fails. Ctrl-C cancels the job",
    )
    for parser in (console, monitor):
        add_files_socket(parser)
        parser.add_argument("name", metavar="NAME", help="the guest's name, as in ha-qemu@NAME.service")
    monitor.add_argument("command", metavar="COMMAND", nargs=argparse.REMAINDER, help="a command and its arguments")
