"""Parsers and help of `totemctl service`, `totemctl cluster drain` and `totemctl cluster undrain`."""

from argparse import ArgumentParser
from typing import Final

from totemd.cli.command_line import Commands, number, seconds

_CHANGE_HELP: Final = """\
With --json, the output is that of `totemctl service status --json`, plus the boolean `changed`.

Exit status: 0 success, 1 refused, failed or timed out, 2 no quorum, 4 not yet known whether the request was stored,
64 usage error, 130 interrupted. After a timeout or an interrupt, the nodes continue with the request."""

_JSON_HELP: Final = """\
With --json, the output has these keys:
  maintenance  whether maintenance mode is on
  drained      the ids of the nodes that are drained of services
  invalid      an error message for each file that could not be parsed
  services     a list with one object per service

Each service has these keys:
  name, definition  the service's name and settings
  state, reason     its state, and an explanation of that state
  nodeid, node      the id and name of the node that owns the service
  token             the owner's fencing token
  no_takeover       why automatic failover is impossible now, or ""
  nodes             each node's ability to run the service:
                    [{nodeid, name, problem, warning, failures, last_failure}]"""


def add_commands(commands: Commands) -> None:
    """Add the subcommands of `totemctl service`."""
    add = _add_change_command(
        commands,
        "add",
        "define a service and start it on one node",
        "Define a service, report the nodes that cannot run it, and wait until it runs. Install its units on all "
        "nodes first, and do not enable them. The units are stopped on every node, including nodes not listed in "
        "--allow, and are then started on one node. If the start fails, the units stay stopped until you correct or "
        "remove the service.",
        "service add web --unit nginx.service --address 192.0.2.10/24",
    )
    _add_settings(add)
    listing = commands.add(
        "list",
        "cli.services.showing:list_services",
        "list the services and where they run",
        epilog=f"{_JSON_HELP}\n\nexample:\n  totemctl service list",
    )
    _add_files_socket(listing)
    status = commands.add(
        "status",
        "cli.services.showing:status",
        "show a service's state and the reason for it",
        "Show a service's state and the reason for it, its settings, and which nodes can run it.",
        f"""\
{_JSON_HELP}

Exit status: 0 the service is running, 1 error, 2 no quorum, 3 the service is in any other state, 64 usage error.
Without NAME, 0 means that every service is running or was stopped by an administrator.

example:
  totemctl service status web""",
    )
    status.add_argument("name", metavar="NAME", nargs="?", help="the service's name (default: all services)")
    _add_files_socket(status)
    start = _add_change_command(
        commands,
        "start",
        "start a stopped or failed service",
        "Start a service, and reset its failure counts on all nodes. A running service is not restarted.",
        "service start web",
    )
    stop = _add_change_command(
        commands,
        "stop",
        "stop a service and keep it stopped",
        "Stop a service. It stays stopped, also after a reboot, until `totemctl service start`.",
        "service stop web",
    )
    move = _add_change_command(
        commands,
        "move",
        "move a service to another node",
        "Stop a service on its node, and start it on another. The service is not pinned to the new node, so it can "
        "still fail over to any allowed node.",
        "service move web ling",
    )
    remove = _add_change_command(
        commands,
        "remove",
        "stop a service and delete its definition",
        "Stop a service, then delete its definition. Afterwards, totemd no longer controls the service's systemd "
        "units. If the command ends "
        "before the service has stopped, run it again.",
        "service remove web",
        must_wait=True,
    )
    takeover = _add_change_command(
        commands,
        "takeover",
        "force a service's failover from a powered-off node",
        "Let another node start a service that was running on a lost node. Use this when the cluster cannot prove that "
        "the service has stopped. Make sure that the lost node is powered off: otherwise the service may run on two "
        "nodes, which can destroy data on shared storage.",
        "service takeover web --yes",
    )
    takeover.add_argument(
        "--yes",
        action="store_true",
        help="confirm that the service's previous node is powered off, instead of being asked",
    )
    for parser in (add, start, stop, move, remove, takeover):
        parser.add_argument("name", metavar="NAME", help="the service's name")
    move.add_argument(
        "node",
        metavar="NODE",
        nargs="?",
        help="name or id of the target node (default: the most preferred other node that can run the service)",
    )
    maintenance = _add_change_command(
        commands,
        "maintenance",
        "suspend or resume the management of all services",
        "While maintenance is on, no service is started, stopped, restarted or moved, even if quorum is lost, and "
        "watchdogs are disarmed. Use it for work on the cluster's network.",
        "service maintenance on",
    )
    maintenance.add_argument("mode", choices=("on", "off"), help="begin or end maintenance")


def add_cluster_commands(commands: Commands) -> None:
    """Add `totemctl cluster drain` and `undrain`."""
    drain = _add_change_command(
        commands,
        "drain",
        "move all services off a node and keep them off",
        "Move all highly available services off a node until `totemctl cluster undrain`. The node keeps its vote and "
        "its replica of the shared files. The command is refused if a service on the node cannot run anywhere else.",
        "cluster drain hake",
    )
    undrain = _add_change_command(
        commands,
        "undrain",
        "let a drained node run services again",
        "Let a drained node run highly available services again. Only services with --failback return by themselves.",
        "cluster undrain hake",
    )
    for parser in (drain, undrain):
        parser.add_argument("node", metavar="NODE", help="node name or id")


def _add_change_command(
    commands: Commands, name: str, brief: str, text: str, example: str, *, must_wait: bool = False
) -> ArgumentParser:
    """Add a subcommand that changes highly available services, with the common options such as --timeout.

    If `must_wait` is true, the subcommand has no --no-wait option.
    """
    epilog = f"{_CHANGE_HELP}\n\nexample:\n  totemctl {example}"
    parser = commands.add(name, f"cli.services.changing:{name}", brief, text, epilog)
    parser.set_defaults(no_wait=False)
    if not must_wait:
        parser.add_argument("--no-wait", action="store_true", help="submit the request without waiting for the result")
    parser.add_argument(
        "--timeout", metavar="TIME", type=seconds, default=300.0, help="how long to wait for the result (default: 5m)"
    )
    _add_files_socket(parser)
    return parser


def _add_files_socket(parser: ArgumentParser) -> None:
    parser.add_argument(
        "--files-socket",
        metavar="PATH",
        help="totemd-files's socket (default: $TOTEMD_FILES_SOCKET or /run/totemd-files/files.sock)",
    )


def _add_settings(parser: ArgumentParser) -> None:
    for option, metavar, text in (
        ("--unit", "UNIT", "a systemd unit; repeat the option for several units, in start order"),
        ("--address", "IP/PREFIX", "a floating IPv4 or IPv6 address; may be repeated"),
        ("--prefer", "NODES", "the preferred nodes, best first, separated by commas"),
        ("--allow", "NODES", "the only nodes that may run the service (default: all)"),
    ):
        parser.add_argument(option, metavar=metavar, action="append", default=[], help=text)
    parser.add_argument(
        "--interface",
        metavar="NAME",
        default="",
        help="network interface for the floating addresses (default: the interface on the same subnet)",
    )
    parser.add_argument(
        "--check", metavar="URL", default="", help="a health check: tcp://HOST:PORT or http://HOST[:PORT]/PATH"
    )
    parser.add_argument(
        "--failback", action="store_true", help="move the service to a more preferred node when one becomes available"
    )
    parser.add_argument(
        "--grace", metavar="TIME", type=seconds, help="how long the service may run without quorum (default: 3s)"
    )
    parser.add_argument(
        "--stop-timeout",
        metavar="TIME",
        type=seconds,
        help="how long the service may take to stop after quorum is lost and --grace has expired, "
        "before it is killed (default: 2s)",
    )
    parser.add_argument(
        "--watchdog",
        metavar="SECONDS",
        type=number(0, "watchdog timeout", 3600),
        default=0,
        help="reset the host if the service fails to stop, using a watchdog with this timeout; use this for services "
        "that write to shared disks",
    )
    parser.add_argument(
        "--replace", action="store_true", help="replace all settings of an existing service; omitted ones are reset"
    )
