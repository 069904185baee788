"""Parsers and help of `totemctl service`, `totemctl node drain` and `totemctl node undrain`."""

from argparse import ArgumentParser
from typing import Final

from totemd.cli.files.times import parse_time
from totemd.presentation.terminal.command_line import Commands, seconds
lazy from totemd.cli.services.file_parsers import add_file_commands
lazy from totemd.cli.services.options import add_settings, setting_key

TIMEOUT_S: Final = 300.0

SERVICE_EXIT_HELP: Final = """\
Exit status: 0 success, 1 refused, failed or timed out, 2 no quorum, 4 not yet known whether the request was stored,
64 usage error, 130 interrupted. After a timeout or an interrupt, the nodes continue with the request."""

_CHANGE_HELP: Final = f"""\
With --json, the output is that of `totemctl service status --json`, plus the boolean `changed`.

{SERVICE_EXIT_HELP}"""

_MOVE_HELP: Final = """\
With --json, `plan` is [{name, nodeid, method, reason, text}]. The method is live, saved, shutdown, refused or
unknown for a virtual machine, and otherwise restart. A dry run with a refused move exits with 1. Each service's
`migration` has the result, and `outcomes` has it in words."""

_FORECAST_HELP: Final = """\
`forecast` says what the drain or the failure brings about:
  quorum    {kept, votes, needed, by_witness, text}
  files     {writable, working, replicas, failing_disks, text}
  services  [{name, source, outcome, nodeid, fits, lack, reason, text}], without
            those that stay as they are. The outcome is moves, last_resort,
            follows_check, down, stays or unknown
  memory    [{nodeid, needed_mib, capacity_mib, missing_mib, text}], the nodes
            that lack memory afterwards
With --as-failure, the exit status is 0 whatever the forecast says."""

_JSON_HELP: Final = """\
With --json, the output has these keys:
  maintenance  whether maintenance mode is on
  drained      the ids of the nodes that are drained of services
  invalid      an error message for each file that could not be parsed
  fence_devices  [{nodeid, name, agent, timeout_s, tested, problem}]
  memory_shortages
                 [{nodeid, services, missing_mib}], if that node were lost
  overcommitted  [{nodeid, needed_mib, capacity_mib, missing_mib, text,
                   relief: [{name, nodeid}]}], the nodes that lack memory now
  faulty_settings
                 [{name, text}], in force although a command would refuse them
  services     a list with one object per service

Each service has these keys:
  name, definition  the service's name and settings
  state, reason     its state, and an explanation of that state
  nodeid, node      the id and name of the node that owns the service
  token             the owner's fencing token
  no_takeover       why automatic failover is impossible now, or ""
  lack              a keyword for that, such as votes, replicas or node
  failing_disks     the nodes whose replica's disk is the cause of that
  shares_node_with  the services on its node that it should be apart from
  waits_for         the services that must run before it can start
  has_guests        whether it has a virtual machine
  migration         null, or that machine's current or last move:
                    {source, target, request, pause_s, reason, save_may_help,
                     ending: "" (under way), live, not-live or stayed,
                     progress: {phase, total_mib, remaining_mib, rate_mbit,
                                throttle_percent},
                     durations: {preparing_s, copying_s, switching_s,
                                 releasing_s, resuming_s}}
  nodes             each node's ability to run the service:
                    [{nodeid, name, problem, warning, failures, last_failure,
                      warnings: [{id, text, acknowledged}],
                      units: [{name, origin, disk}], log, check_fails,
                      reaches_gateway, ready, has_copy, last_resort,
                      conditions: [{id, kind, subject, effect, evidence, remedy,
                                    text, is_warning, acknowledged,
                                    harms_clients, is_problem}],
                      observation: {activity, evidence, ability, obstacle,
                                    max_age_s}}]"""

_HISTORY_HELP: Final = """\
With --json, the output is {events}, as from `totemctl history`.
The details of a change have these keys:
  user, login, token  who has made it, as far as that is known
  changes             [{action, service, nodeid, path,
                        settings: [{key, old, new}]}]
                      action: add, change, remove, invalid, chmod, start, stop,
                      restart, move, cancel-move, takeover, drain, undrain,
                      maintenance-on or maintenance-off
  omitted             the number of changes for which the event had no room
  other_services      the names of their services, and in unnamed_services the
                      number of those that did not fit either

example:
  totemctl service history web --since 1d"""

_OPERATIONS: Final = {
    "start": "start_service",
    "stop": "stop_service",
    "restart": "restart_service",
    "remove": "remove_service",
    "undrain": "undrain_node",
}
"""The operation in `totemd.admin.services` of each command that needs no handler of its own."""


def add_commands(commands: Commands) -> None:
    """Add the subcommands of `totemctl service`."""
    add = _add_change_command(
        commands,
        "add",
        "define a service and start it on one node",
        "Ask the nodes what the service would manage and stop, then define it and wait until it runs. Install its "
        "units on all nodes first. If they already run on an allowed node, they keep running there. They are stopped "
        "on all other nodes, including those not listed in --allow. Nothing is changed if no node can run the service, "
        "or if it would do harm.",
        "service add web --unit nginx.service --address 192.0.2.10/24",
        handler="defining:add",
    )
    add_settings(add)
    add.set_defaults(units=[], addresses=[], prefer=[], allow=[], interface="", check="", failback=False, watchdog_s=0)
    add.add_argument(
        "--replace", action="store_true", help="replace all settings of an existing service; omitted ones are reset"
    )
    change = _add_change_command(
        commands,
        "set",
        "change some settings of a service",
        "Change the given settings, and keep the others. A list such as --unit is replaced as a whole. A change of "
        "the units, addresses or interface is checked as in `service add`. It restarts the service, unless addresses "
        "are only added, only removed or reordered.",
        "service set web --check http://192.0.2.10/ --clear prefer",
        handler="defining:set_",
    )
    add_settings(change)
    change.add_argument(
        "--clear",
        dest="cleared",
        metavar="OPTION",
        type=setting_key,
        action="append",
        default=[],
        help="reset a setting to its default, such as `check`, `after` or `address-last`; may be repeated",
    )
    add_file_commands(commands)
    listing = commands.add(
        "list",
        "cli.services.showing:list_services",
        "list the services and where they run",
        epilog=f"{_JSON_HELP}\n\nexample:\n  totemctl service list",
    )
    add_files_socket(listing)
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
    add_files_socket(status)
    _add_history(commands)
    start = _add_change_command(
        commands,
        "start",
        "start a stopped or failed service",
        "Start a service, and reset its failure counts on all nodes. A running service is not restarted.",
        "service start web",
    )
    start.add_argument(
        "--discard-memory",
        action="store_true",
        help="boot a virtual machine whose memory a node has failed to load, as after a power cut",
    )
    stop = _add_change_command(
        commands,
        "stop",
        "stop a service and keep it stopped",
        "Stop a service. It stays stopped, also after a reboot, until `totemctl service start`.",
        "service stop web",
    )
    restart = _add_change_command(
        commands,
        "restart",
        "stop a service and start it again",
        "Stop a service, and start it again on the same node. This also resets its failure counts.",
        "service restart web",
    )
    acknowledge = _add_change_command(
        commands,
        "acknowledge",
        "accept a service's warnings",
        "Accept warnings about a service, so that they no longer affect `totemctl health`. `totemctl service status` "
        "still shows them, with their ids in brackets. Accepting `unfenced:...` also allows an automatic takeover, "
        "although two nodes may then have that unit at once.",
        "service acknowledge web kill-mode:web.service",
        must_wait=True,
    )
    move = _add_change_command(
        commands,
        "move",
        "move a service to another node",
        "Stop a service on its node, and start it on another. A virtual machine moves live if it can, and is otherwise "
        "saved and resumed. The service is not pinned to the new node, so it can still fail over to any allowed node.",
        "service move web ling",
        moves=True,
        cancel="end the live move that is under way, so that the virtual machine stays",
    )
    _add_change_command(
        commands,
        "rebalance",
        "spread the services over the nodes again",
        "Move services off nodes that lack memory, apart from each other and to their preferred nodes as their "
        "settings say, and then until the nodes have about as many services each. A service moves only if that "
        "improves one of these, and only to a node that is ready and has room. Each one that moves is interrupted.",
        "service rebalance --dry-run",
        moves=True,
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
    loss = commands.add(
        "accept-data-loss",
        "cli.services.changing:accept_data_loss",
        "continue with this node's outdated DRBD disk",
        "Let a service run with this node's DRBD disk, after the only current disk is lost for good. Without --yes, "
        "only say what would be lost, and exit with status 1.",
        "With --json: {service, changed, still_running,\n              losses: [{resource, host, since}]}\n\n"
        "example:\n  totemctl service accept-data-loss data --yes",
    )
    loss.add_argument("--yes", action="store_true", help="give up the writes that only the other disk has")
    add_files_socket(loss)
    remove.set_defaults(stop=True)
    for parser in (add, change, start, stop, restart, acknowledge, move, remove, takeover, loss):
        parser.add_argument("name", metavar="NAME", help="the service's name")
    acknowledge.add_argument(
        "ids", metavar="ID", nargs="*", default=[], help="a warning's id; without one, the error lists them"
    )
    acknowledge.add_argument("--undo", action="store_true", help="take the acknowledgement back; without ID, all")
    move.add_argument(
        "node",
        metavar="NODE",
        nargs="?",
        help="name or id of the target node (default: the most preferred other node that can run the service)",
    )
    maintenance = _add_change_command(
        commands,
        "maintenance",
        "suspend or resume the management of services",
        "While maintenance is on, no service is started, stopped, restarted or moved, even if quorum is lost, and "
        "watchdogs are disarmed. Use it for work on the cluster's network, or with NAME for work on one service.",
        "service maintenance on",
    )
    maintenance.add_argument("mode", choices=("on", "off"), help="begin or end maintenance")
    maintenance.add_argument("name", metavar="NAME", nargs="?", help="the service's name (default: all services)")


def add_cluster_commands(commands: Commands) -> None:
    """Add `totemctl node drain` and `undrain`."""
    drain = _add_change_command(
        commands,
        "drain",
        "move all services off a node and keep them off",
        "Move all highly available services off a node until `totemctl node undrain`. The node keeps its vote and "
        "its replica of the shared files. The command is refused if a service on the node cannot run anywhere else. "
        "Virtual machines move live if they can, two at a time. Repeat the command to retry a move that was given up.",
        "node drain hake",
        moves=True,
        cancel="end the drain and its live moves, like `totemctl node undrain`",
        more_help=_FORECAST_HELP,
    )
    drain.add_argument(
        "--as-failure",
        action="store_true",
        help="with --dry-run: say what happens to quorum, the shared files and the services if the node fails now",
    )
    undrain = _add_change_command(
        commands,
        "undrain",
        "let a drained node run services again",
        "Let a drained node run highly available services again. Only --failback and --apart-from move services there "
        "by themselves; `totemctl service rebalance` spreads the others.",
        "node undrain hake",
    )
    for parser in (drain, undrain):
        parser.add_argument("node", metavar="NODE", help="node name or id")


def _add_history(commands: Commands) -> None:
    history = commands.add(
        "history",
        "cli.services.history:history",
        "show who has changed a service, and when it started, stopped or failed",
        "List the events of the cluster's history that concern a service, oldest first: who has changed it, on which "
        "node, with the old and new settings, and when it started, stopped or failed. Drains and the maintenance of "
        "all services are included. Commands and the paths of URLs are shown as ***.",
        _HISTORY_HELP,
    )
    history.add_argument(
        "name", metavar="NAME", nargs="?", help="the name of a present or removed service (default: all services)"
    )
    history.add_argument(
        "--since",
        metavar="TIME",
        type=parse_time,
        help="show only events since TIME: a date (2026-12-24 18:00), a time today (18:00) or an age (10m, 2h, 3d)",
    )


def _add_change_command(
    commands: Commands,
    name: str,
    brief: str,
    text: str,
    example: str,
    *,
    must_wait: bool = False,
    handler: str = "",
    moves: bool = False,
    cancel: str = "",
    more_help: str = "",
) -> ArgumentParser:
    """Add a subcommand that changes highly available services, with the common options such as --timeout.

    If `must_wait` is true, the subcommand has no --no-wait option. `cancel` is the help of that option, if it has it.
    """
    parts = [_CHANGE_HELP, _MOVE_HELP if moves else "", more_help, f"example:\n  totemctl {example}"]
    epilog = "\n\n".join(filter(None, parts))
    operation = _OPERATIONS.get(name)
    handler = handler or f"changing:{'change' if operation else name}"
    parser = commands.add(name, f"cli.services.{handler}", brief, text, epilog)
    parser.set_defaults(no_wait=False, operation=operation)
    if not must_wait:
        parser.add_argument("--no-wait", action="store_true", help="submit the request without waiting for the result")
    default = "5m, or for as long as a live move progresses" if moves else "5m"
    parser.add_argument(
        "--timeout",
        metavar="TIME",
        type=seconds,
        default=TIMEOUT_S,
        help=f"how long to wait for the result (default: {default})",
    )
    if moves:
        manner = parser.add_mutually_exclusive_group()
        manner.add_argument("--live", action="store_true", help="refuse if a virtual machine cannot move live")
        manner.add_argument(
            "--save",
            action="store_true",
            help="do not move live: save and resume a virtual machine, or reboot one that cannot be saved",
        )
        parser.add_argument("--dry-run", action="store_true", help="only say how each service would move, and why")
    if cancel:
        parser.add_argument("--cancel", action="store_true", help=cancel)
    add_files_socket(parser)
    return parser


def add_files_socket(parser: ArgumentParser) -> None:
    """Add --files-socket, for a command that talks to both the daemon and the store."""
    parser.add_argument(
        "--files-socket",
        metavar="PATH",
        help="totemd-files's socket (default: $TOTEMD_FILES_SOCKET or /run/totemd-files/files.sock)",
    )
