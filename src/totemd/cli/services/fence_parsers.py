"""Parsers and help of `totemctl fence`."""

from totemd.durations import Duration
from totemd.presentation.terminal.command_line import Commands


def add_commands(commands: Commands) -> None:
    """Add the subcommands of `totemctl fence`."""
    store = commands.add(
        "set",
        "admin.nodes.fencing:set_device",
        "test a node's fence device and store it",
        "Check the description of a node's fence device, test it from this host, and store it. "
        "It replaces all devices that the node had. Needs root.",
        "examples:\n  totemctl fence set ling ling.fence\n  totemctl fence set ling strip-a.fence strip-b.fence",
    )
    commands.add(
        "list",
        "admin.nodes.fencing:list_devices",
        "show the devices and the results of their tests",
        epilog="example:\n  totemctl fence list",
    )
    test = commands.add(
        "test",
        "admin.nodes.fencing:try_device",
        "ask a device whether its node is on",
        "Ask a node's fence device from this host whether the node is on. Nothing is switched. Needs root.",
        "example:\n  totemctl fence test ling",
    )
    remove = commands.add(
        "remove",
        "admin.nodes.fencing:remove_device",
        "forget a node's fence device",
        epilog="example:\n  totemctl fence remove ling",
    )
    for parser in (store, test, remove):
        parser.add_argument("node", metavar="NODE", help="node name or id")
    store.add_argument(
        "file", metavar="FILE", help="a line with the agent's name, then name=value lines; - for standard input"
    )
    store.add_argument(
        "more_files",
        metavar="FILE",
        nargs="*",
        default=(),
        help="further devices, as for a second power supply; they are switched in order, and all must confirm",
    )
    store.add_argument(
        "--timeout",
        metavar="TIME",
        dest="timeout_s",
        type=Duration(600, 1),
        default=60.0,
        help="how long all devices together may take; the agents are told, and killed after it (default: 60 s)",
    )
    store.add_argument("--force", action="store_true", help="store the device without testing it")
    remove.add_argument("--force", action="store_true", help="remove it even if a service relies on it")
