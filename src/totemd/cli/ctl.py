"""`totemctl`: query and control the local daemon over its Unix socket.

This module defines the command line and its help. The command handlers, and the parsers of `cluster`, `files`, `web`
and `alerts`, are imported only when needed. That keeps startup fast, because monitoring calls `totemctl status` often.
"""

import argparse
import sys
from collections.abc import Collection, Sequence
from functools import partial
from importlib import import_module
from itertools import takewhile
from typing import Final

from totemd.cli.files.times import parse_time
from totemd.durations import Duration
from totemd.errors import TotemdError
from totemd.presentation.terminal.command_line import (
    EXIT_ERROR,
    EXIT_HELP,
    EXIT_PIPE_CLOSED,
    FILES_EXIT_HELP,
    KEYFILE_HELP,
    Commands,
    GroupedHelp,
    Parser,
    Version,
    WrongUsage,
    add_file_options,
    add_timeout,
    common_options,
    flush_or_discard_output,
    interrupted_status,
    number,
    os_error_text,
    prepare_streams,
    print_error,
    seconds,
)
from totemd.presentation.terminal.once import Once
from totemd.spellings import ALIASES
lazy from totemd.alerts.parsers import add_alerts
lazy from totemd.cli import entry
lazy from totemd.cli.annotations import free_annotations
lazy from totemd.cli.api_token_parsers import add_commands as add_token_actions
lazy from totemd.cli.cluster.node.parsers import add_commands as add_node_actions
lazy from totemd.cli.cluster.parsers import add_commands as add_cluster_actions
lazy from totemd.cli.files.lock_parser import add_lock
lazy from totemd.cli.files.parsers import add_commands as add_files_actions
lazy from totemd.cli.firewall_parsers import add_commands as add_firewall_actions
lazy from totemd.cli.services.fence_parsers import add_commands as add_fence_actions
lazy from totemd.cli.services.guest_parsers import add_commands as add_guest_actions
lazy from totemd.cli.services.parsers import add_commands as add_service_actions
lazy from totemd.presentation.terminal.operations import run
lazy from totemd.web.parsers import add_commands as add_web_actions
lazy from totemd.witness.parsers import add_host_commands

_RESIDENT: Final = ("alerts.command", "cli.files.lock", "web.serve", "witness.process")
"""The handlers that run unattended for long. They load their code at once, while the disk and descriptors work."""

_EPILOG: Final = f"""\
--socket, --json and --change-id may stand before or after the command.

examples:
  totemctl cluster create sea      create the cluster "sea" on the first host
  totemctl cluster invite          print a ticket for another host
  totemctl cluster join            on that host: join, with the ticket
  totemctl cluster status          show the members, votes and quorum
  totemctl service add web --unit nginx.service --address 192.0.2.10/24
                                   keep nginx and an address on one node
  totemctl why                     explain the current problem
  totemctl --json cluster status | jq .quorate
                                   print whether this node has quorum
  totemctl help service add        show the help of a command
  totemctl demo                    run a three-node cluster on this host

{EXIT_HELP}
`status` exits with 0 if quorate, 2 if not quorate, 1 on error.
With --json an error is an object on standard error: {{"error": TEXT, "code": EXIT STATUS}}.

The daemon's socket is /run/totemd/totemd.sock unless --socket or the environment variable TOTEMD_SOCKET names another.
"""


_CLUSTER_EXIT_HELP: Final = """\
Exit status: 0 success, 1 error, 2 no quorum, 64 usage error, 130 interrupted.
With --json an error is an object: {"error": TEXT, "code": EXIT STATUS}, on standard output and standard error."""

CLUSTER_EPILOG: Final = f"""\
{_CLUSTER_EXIT_HELP}

examples:
  totemctl cluster create sea
                              create the cluster "sea" on the first host
  totemctl cluster invite     print a ticket for another host
  totemctl cluster join       on that host: join, with the ticket
  totemctl cluster status     show the cluster's configuration and quorum
  totemctl cluster wait-quorum -- start-guests
                              run a command once there is quorum"""

_NODE_EPILOG: Final = f"""\
{_CLUSTER_EXIT_HELP}

examples:
  totemctl node drain ling    move all services off the node ling
  totemctl node set ling --address 198.51.100.2
                              change its address"""


FILES_SOCKET: Final = "/run/totemd-files/files.sock"

FILES_EPILOG: Final = f"""\
{FILES_EXIT_HELP}

examples:
  totemctl files put /web/nginx.conf nginx.conf
  totemctl files get /web/nginx.conf
  totemctl files restore --at 10m /web"""


LOCK_EPILOG: Final = """\
The command receives a fencing token in TOTEMD_LOCK_TOKEN: a number larger than that of any previous holder.

The lock is lost if it cannot be renewed in time, and a failure or pause of another node can delay
the renewal. To be safe, set --lease to more than twice the failover time shown by `totemctl status`. In a two-node
cluster without a witness, the lock is still lost if the other node stays down.

With a shorter --lease, the lock usually still survives another node's failure or pause, provided that:
  - all nodes run totemd and totemd-files,
  - heartbeat failure detection is on (no node has totem.silence set to 0),
  - this node reaches a majority of the votes, not counting a quorum device, and
  - this node reaches at least half of the replicas of the shared files.

This is not guaranteed: packet loss just before the failure can still delay the renewal.

Exit status: that of COMMAND; 75 the lock is taken, 124 the lock was lost and COMMAND was stopped, 126 COMMAND cannot
be run, 127 COMMAND not found, 1 error, 2 no quorum, 64 usage error.

examples:
  totemctl lock backup -- /usr/local/bin/backup
                              run a backup, unless the lock "backup" is taken
  totemctl lock web --wait 1d -- nginx -g 'daemon off;'
                              wait up to a day for the lock, then run nginx"""


ALERTS_EPILOG: Final = """\
Each handler receives one JSON object on standard input:
  state      "firing" (a problem began), "resolved" (it ended), "test", or
             "passed" (a brief problem ended before it could be reported)
  id         the same when an alert fires, is resolved or is delivered twice
  sentence   the problem, as `totemctl why` describes it
  undecided  what the diagnosis could not determine
  remedy     what to do
  cause      a keyword for scripts, as in `totemctl why`
  check      the id of the failed health check, if the state is firing
  nodes      the affected nodes: [{nodeid, name}]
  quorate    whether the reporting partition has quorum
  others     other current problems
  text       the whole alert as readable text
  since      when the problem began
  time       when the alert was sent
  cluster    the cluster's name
  teller     the node that sent the alert: {nodeid, name}

A handler gets no arguments and may run for 30 seconds. A non-zero exit status counts as a failure.

Exit status: 0 all handlers can run, 1 some cannot, or error, 64 usage error, 130 interrupted.

examples:
  install /usr/share/totemd/alerts/mail /etc/totemd/alerts.d/
                              install the handler that sends mail
  systemctl enable --now totemd-alerts
                              start the service that runs the handlers
  totemctl alerts test        send a test alert"""


_COMMAND_GROUPS: Final = {
    "cluster management": (
        "cluster",
        "node",
        "service",
        "guest",
        "fence",
        "firewall",
        "witness",
        "reload",
        "token",
        "replace-corosync",
    ),
    "monitoring": ("health", "why", "doctor", "top", "watch", "history", "stats", "alerts", "web", "report"),
    "shared data": ("files", "lock", "cpg", "cmap"),
    "like corosync-quorumtool": ("status", "nodes", "expected"),
    "developer tools": ("demo", "decode"),
}
_CLUSTER_GROUPS: Final = {
    "show": ("status", "nodes", "wait-quorum"),
    "create, join, leave and shut down": ("create", "invite", "join", "adopt", "leave", "shutdown"),
    "configure": ("config", "link", "witness", "rotate-key"),
    "back up and recover": ("backup", "restore", "recover", "expected", "separate"),
    "rings configured by hand": ("keygen", "mcast-addr"),
}
_NODE_GROUPS: Final = {
    "show": ("usage", "log"),
    "maintain": ("drain", "undrain", "pause", "shutdown"),
    "repair": ("kill", "readmit", "renew-session"),
    "change": ("set", "votes", "remove"),
}

_ALIASED: Final = {alias: command for command, aliases in ALIASES.items() for alias in aliases}
"""The command that each alias stands for."""


def build_parser(words: Collection[str] | None = None, *, aliases: bool = True) -> Parser:
    """Build the argument parser of `totemctl`.

    Pass the command-line arguments as `words` to skip building large subcommands that are not needed.
    """
    # The parsers of `cluster`, `files`, `web` and `alerts` are large, so skipping them speeds up startup.
    parser = Parser(
        prog="totemctl",
        description="Set up, inspect and manage a totemd cluster: its nodes, quorum, services, shared files and locks.",
        epilog=_EPILOG,
        formatter_class=partial(GroupedHelp, groups=_COMMAND_GROUPS),
        parents=[common_options(default=True)],
    )
    parser.add_argument("--version", action=Version, const="totemctl")
    common = common_options(default=False)
    commands = Commands(parser, common, "commands", dest="first_word")
    _add_ring_commands(commands)
    if next((word for word in words or () if word != "--json"), "") in ("status", "health", "why"):
        return parser
    if words is not None:
        words = _with_meant_groups(words)
    _add_cpg_commands(commands, common)
    _add_cmap_commands(commands, common)
    _add_daemon_commands(commands)
    _add_cluster_commands(commands, common, fill=words is None or "cluster" in words)
    _add_node_commands(commands, common, fill=words is None or "node" in words)
    _add_service_commands(commands, common, fill=words is None or "service" in words)
    _add_guest_commands(commands, common, fill=words is None or "guest" in words)
    _add_fence_commands(commands, common, fill=words is None or "fence" in words)
    _add_firewall_commands(commands, common, fill=words is None or "firewall" in words)
    _add_files_commands(commands, fill=words is None or not {"files", "lock"}.isdisjoint(words))
    _add_web_commands(commands, fill=words is None or "web" in words)
    _add_token_commands(commands, common, fill=words is None or "token" in words)
    _add_alerts(commands, common, fill=words is None or "alerts" in words)
    _add_witness_commands(commands, fill=words is None or "witness" in words)
    _add_offline_commands(commands)
    if aliases:
        _add_aliases(parser)
    return parser


def _with_meant_groups(words: Collection[str]) -> set[str]:
    """Return `words`, and the first word of each command of which they may be an alias."""
    typed = set(words)
    return typed | {command.split()[0] for alias, command in _ALIASED.items() if typed.issuperset(alias.split())}


def _add_aliases(parser: Parser) -> None:
    """Let each alias reach the command's own parser, so that the two cannot differ."""
    for alias, command in _ALIASED.items():
        *group_words, name = alias.split()
        group = parser.find(group_words)
        meant = parser.find(command.split())
        if group and meant:
            added = group.subcommands().setdefault(name, meant)
            assert added is meant, alias


def _add_ring_commands(commands: Commands) -> None:
    commands.add(
        "status",
        "cli.commands_ring:status",
        "show quorum, votes and members",
        "Show this node's ring, its votes and its members, in the layout of `corosync-quorumtool -siH`.\n"
        "`totemctl cluster status` also shows the cluster's configuration.",
        """\
"Nodes" and the table list the current members of the ring; `cluster nodes --all` includes nodes that are down.
"Ring ID" changes with every membership change.

Warnings, such as a quarantined node, are printed on standard error. The failure timeout, the failover time and the
verdict of the health checks are also printed there, unless the output goes to /dev/null.

Exit status: 0 quorate, 2 not quorate, 1 error (daemon not running, permission denied ...), 64 usage error,
130 interrupted.

With --json, the output's keys include cluster_name, nodeid, ring {rep, seq, id}, quorate, votes {expected, highest,
total, quorum}, flags, members [{nodeid, name, address, votes, local, version}], forced, failure_timeout, lease,
quarantined, excluded_by, uptime_s, sync_phase, sync_waits_for and health {verdict, checks}.

example:
  totemctl status >/dev/null && echo quorate""",
    )
    nodes = commands.add(
        "nodes",
        "cli.commands_ring:nodes",
        "list the members",
        "List the members by name, in the layout of `corosync-quorumtool -l`.\n"
        "Unlike `totemctl cluster nodes`, it never lists removed nodes.",
        """\
--all includes non-members and shows each node's state: member, leaving or absent.

--json implies --all, but splits "absent" into two states: "dead" if the node has been seen since this daemon started,
and "never" if it has not.""",
    )
    nodes.add_argument("--all", action="store_true", help="include nodes that are down, and show each node's state")
    commands.add(
        "watch",
        "cli.monitoring.watch:watch",
        "follow membership and quorum until Ctrl-C",
        epilog="""\
Prints the current state, then one line for each change, with its reason:
  members   the ring's new membership, who joined and who left
  quorum    kept, gained or lost, with the votes; a frozen daemon loses it
  ready     all members agree on the state of all services; messages flow again
  daemon    the daemon stopped, or is back (the current state follows)

With --json, each line is an object with the keys "time" and "event". The event is membership, quorum, expected_votes,
synchronized, daemon_lost or daemon_back.""",
    )
    top = commands.add(
        "top",
        "cli.monitoring.top:top",
        "show a live view of the cluster",
        "Show the cluster's quorum, nodes, links and traffic as this node sees them, refreshed every two seconds.\n"
        "Press q or Ctrl-C to quit.",
        """\
Columns shown for each node:
  LATENCY, LOSS  delay and loss of packets to and from the node
  HEARD          time since the node's last packet
  LACKED         retransmissions that the node has requested since it started
  LINKS          how many of the node's links are up, if it can have several

If standard output is not a terminal, the view is printed once. --json prints {time, status, nodes, rates},
one object per line unless --once is given, or {time, error} while the daemon does not answer.""",
    )
    top.add_argument(
        "--once",
        action="store_true",
        help="print one snapshot of the cluster, with rates measured over one second, and exit",
    )
    top.add_argument(
        "--every", metavar="SECONDS", type=Duration(3600, 0.1), default=2.0, help="refresh interval (default: 2)"
    )
    _add_history(commands)
    _add_health(commands)
    _add_why(commands)
    _add_doctor(commands)
    expected = commands.add(
        "expected",
        "cli.commands_ring:expected",
        "set the expected votes at once, with no time limit",
        "Set the expected votes on all members, as `corosync-quorumtool -e` does. Unlike `totemctl cluster\n"
        "expected`, this command needs no confirmation, and the new value does not expire.",
        """\
Quorum is more than half of the expected votes. Lowering them lets a partition continue alone: make sure that the other
nodes are really down, or both sides may have quorum (split brain).

If N is below the configured value, the command warns, and `status` shows quorum as forced. N has no time limit: it
applies until all nodes are back, the daemons restart, or a command or reconfiguration replaces it. For an override that
expires automatically, use `totemctl cluster expected N`, which also explains the consequences first.

example:
  totemctl expected 1        let the last surviving node continue""",
    )
    expected.add_argument("votes", metavar="N", type=number(1, "number of votes"), help="expected votes")


def _add_doctor(commands: Commands) -> None:
    doctor = commands.add(
        "doctor",
        "cli.monitoring.doctor:doctor",
        "check this node and its network, and suggest fixes",
        "Check this node and its network for common problems. Each check passes, suggests a fix, or says why it "
        "could not run.\n\n"
        "The checks cover name resolution, the node's address and interface, multicast in both directions, MTU, "
        "clocks, timeouts, ports, the key file, the disk and the shared files. If the daemon monitors links, each "
        "link's latency and packet loss are shown too.",
        """\
To test the network between this node and another, both daemons must be running. Alternatively, run this command on both
nodes at the same time. In a managed cluster with several links, each link is tested in turn.

Exit status: 0 no problems, 1 problems found, 64 usage error, 130 interrupted.""",
    )
    doctor.add_argument(
        "--seconds",
        metavar="S",
        type=seconds,
        default=5.0,
        help="seconds to listen for test packets from other nodes (default: 5)",
    )
    doctor.add_argument(
        "--port",
        metavar="P",
        type=number(2, "port", 65535),
        help="UDP port for the network test between nodes (default: the ring's port + 10)",
    )
    doctor.add_argument(
        "--node", metavar="NODE", help="this host's name, id or address in the nodelist (default: detect it)"
    )
    doctor.add_argument("--keyfile", metavar="FILE", help=KEYFILE_HELP)
    add_file_options(doctor)


def _add_history(commands: Commands) -> None:
    history = commands.add(
        "history",
        "cli.monitoring.history:history",
        "list recent events from all nodes",
        "List the latest events in the cluster's history. Each node records its own events and sends them to the\n"
        "others, so any node can show the events of all nodes, including those that are offline.",
        """\
Each timestamp comes from the clock of the node named after it; clocks may differ.

When a node falls silent, its event has only a guess at the reason. If more is
known by now, a line "now known" follows, for a present absence and for each
node's last return. --json has these in "revisions".

Event kinds:
  membership                  nodes joined or left, and how they left
  quorum_gained, quorum_lost  quorum was gained or lost
  started, stopped, crashed   a node's daemon started, stopped or crashed
  configuration               a new configuration took effect
  configuration_refused       a configuration file was rejected
  link_down, link_up          one of several links failed or recovered
  stalled                     a daemon stalled
  pause                       a daemon announced a pause
  disk_failed, disk_works     a node cannot write to disk, or can again
  file_rescued                a failed shared file write was saved locally
  token_action, token_write   an API token changed the cluster, a file or a lock
  user_change                 a user changed a service, a drain, the firewall,
                              a fence device, or a guest's or agent's file
  service_started             a highly available service started on a node;
                              also service_stopped and service_failed
  service_blocked             a service could not be stopped
  warning, warning_over       a `totemctl status` warning began or ended

examples:
  totemctl history --since 2h
                              list the events of the last two hours
  totemctl history --node ling --kind membership,crashed
                              list when node ling joined, left or crashed
  totemctl --json history | jq '.events[-1]'
                              print the latest event as JSON""",
    )
    history.add_argument(
        "--since",
        metavar="TIME",
        type=parse_time,
        help="show only events since TIME: a date (2026-12-24 18:00), a time today (18:00) or an age (10m, 2h, 3d)",
    )
    history.add_argument(
        "--node",
        metavar="NODE",
        action="append",
        default=[],
        help="only events about this node (name or id); may be repeated",
    )
    history.add_argument(
        "--kind", metavar="KIND", action="append", default=[], help="only events of these kinds (comma-separated)"
    )
    history.add_argument(
        "--limit", metavar="N", type=number(1, "count", 1000), default=100, help="show at most N events (default: 100)"
    )
    history.add_argument("-f", "--follow", action="store_true", help="keep printing new events until Ctrl-C")


def _add_health(commands: Commands) -> None:
    health = commands.add(
        "health",
        "cli.monitoring.health:health",
        "run all health checks, as a monitoring plugin",
        "Check quorum, message delivery, nodes, links and the shared files from this node. Print the verdict, then\n"
        "the result of each check. The verdict is OK only if every applicable check passed.",
        """\
With --json, the output has the keys verdict, summary and checks. Each check has the keys id, result, severity, subject,
nodes, evidence, advice and manual.

Exit status: 0 OK, 1 warning, 2 critical, 3 unknown, 64 usage error, 130 interrupted.""",
    )
    health.add_argument("--all", action="store_true", help="list each service, even if many have the same problem")
    health.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=Duration(60, 1, whole=True),
        default=3,
        help="seconds to wait for each reply or test during the health checks: 1 to 60 (default: 3)",
    )


def _add_why(commands: Commands) -> None:
    why = commands.add(
        "why",
        "cli.monitoring.why:why",
        "explain the cluster's current problem or last change",
        "Explain in one sentence what is wrong with the cluster or, if it is healthy, what changed last. Then show\n"
        "the evidence, what is not known yet, and what to do. The diagnosis is based on this node's view and on the\n"
        "history of all nodes.",
        """\
If the daemon is not running, the command reports the configuration error or how the daemon exited.

With --json, the output has these keys:
  cause      a keyword for scripts (see below)
  sentence   the explanation
  undecided  what the diagnosis could not determine
  remedy     what to do
  nodes      the affected nodes
  evidence   the relevant events, as in `totemctl history`
  code       the rule that applied; "facts" has its inputs
  action     the remedy as data: text, command, operation, manual
  others     further findings: outages, other root causes, their consequences,
             and the past ("healed"). In a consequence, "caused_by" is the
             position of its root cause; 0 is the first finding

An outage comes first. If its cause is known, its code is "outage": "check" and
"service" then say what is down, and "cause" and "nodes" say why.

The value of "cause" is one of:
  left         a daemon left the ring cleanly
  crash        a daemon crashed, was killed or is not running; its host is up,
               unless "root_cause" is silence
  crash_loop   a daemon or its host has crashed repeatedly
  hang         a daemon does not answer, although its host does
  daemon_silent
               like crash or hang, but it is not known which of them
  silence      neither a daemon nor its host answers
  cut          a link between two running nodes is broken
  link_down    one of several links to a member is down
  isolated     this node has lost contact with all others
  key          a node has a different encryption key or encryption setting
  file         a node's corosync.conf differs or was rejected, or the local
               daemon cannot start with its configuration, key or address
  unseen       a node has not been seen since this daemon started
  refused      other nodes refuse to let this node join
  mtu          large packets do not get through, or the path MTU has dropped
  firewall     a firewall blocks the ring's packets
  multicast    unicast works between two nodes, but multicast does not
  unicast      multicast works between two members, but unicast does not
  nat          a node's packets do not come from its address in the nodelist
  delay        the network is too slow
  slow_link    a quarantined node's link has too little bandwidth
  flapping     a link keeps failing and recovering
  duplicate_id, duplicate_address
               two daemons use one node id, or two hosts use one IP address
  quarantined  another node is kept out of the ring because of bad links
  excluded     this node is kept out of the ring because of bad links
  lease        enough votes are present, but too few nodes confirm theirs
  disk         a node cannot write to its disk
  loss         the network loses packets, or the ring token is lost repeatedly
  overload     a daemon stalled under high load, or stalls repeatedly
  frozen       a daemon stalled for a while, with no sign of high load
  no_quorum    this node has no quorum, and no more specific cause applies
  forced       an administrator has forced quorum, and nodes are absent
  stopped      the local daemon was shut down
  no_daemon    the local daemon is not running, for an unknown reason
  unknown      the cause was not found, or a check could not be evaluated
  back         no problem was found, and a node has rejoined
  nothing      no problem was found, and the history shows no changes

The cause can also be the kind of a warning in `totemctl status`, or the id of a failed check of `totemctl health`. In a
healthy cluster, it can be the kind of the last change in `totemctl history`.""",
    )
    add_file_options(why)
    report = commands.add(
        "report",
        "cli.monitoring.report:report",
        "collect diagnostics for a bug report",
        "Write an archive with state, counters, history, ring token activity, this node's configuration and the\n"
        "end of its log. Keys and tickets are omitted; names and addresses are included.",
        """\
Create a report on each affected node soon after the incident, because the record of the ring's token activity covers
only the last ten minutes. Run the command as root, or the report may lack the daemon's log.""",
    )
    add_file_options(report)
    report.add_argument("--output", metavar="FILE", help="output file (default: ./totemd-report-NODE-TIME.tar.gz)")


def _add_cpg_commands(commands: Commands, common: argparse.ArgumentParser) -> None:
    cpg = commands.add(
        "cpg",
        None,
        "process groups: list, join, send",
        "List, join and send to process groups, whose members all receive messages in the same order.",
    )
    actions = Commands(cpg, common, "actions")
    actions.add("groups", "cli.commands_data:cpg_groups", "list all CPG groups and their members")
    join = actions.add(
        "join",
        "cli.commands_data:cpg_join",
        "join a group and print its messages until Ctrl-C",
        epilog=r"""
Bytes that are not printable UTF-8 are shown as \xNN.

example (on two nodes):
  totemctl cpg join chat
  totemctl cpg send chat hello""",
    )
    join.add_argument("group", metavar="GROUP")
    join.add_argument("--count", metavar="N", type=number(1, "count"), help="exit after receiving N messages")
    send = actions.add(
        "send",
        "cli.commands_data:cpg_send",
        "send one message to all members of a group",
        "Join the group, send one message, wait until it is delivered back in total order, and leave.",
    )
    send.add_argument("group", metavar="GROUP")
    send.add_argument("text", metavar="TEXT")
    send.add_argument("--safe", action="store_true", help="deliver the message only after all remaining nodes have it")
    add_timeout(send, 10.0)


def _add_cmap_commands(commands: Commands, common: argparse.ArgumentParser) -> None:
    cmap = commands.add(
        "cmap",
        None,
        "configuration map: get, set, delete, list, track",
        "Read and change the configuration map (cmap) of this node's daemon.",
    )
    actions = Commands(cmap, common, "actions")
    get = actions.add("get", "cli.commands_data:cmap_get", "print one cmap key")
    get.add_argument("key", metavar="KEY")
    set_ = actions.add(
        "set",
        "cli.commands_data:cmap_set",
        "set a cmap key on this node only",
        epilog="""\
Without --type, an existing cmap key keeps its type, and a new key holds a string. Integers may be decimal (16) or
hexadecimal (0x10). Write binary values as hexadecimal digits.

example:
  totemctl cmap set mine.limit 10 --type u32
                              store 10 as an unsigned 32-bit integer""",
    )
    set_.add_argument("key", metavar="KEY")
    set_.add_argument("value", metavar="VALUE")
    types = ("i8", "u8", "i16", "u16", "i32", "u32", "i64", "u64", "flt", "dbl", "str", "bin")
    set_.add_argument("--type", choices=types, metavar="TYPE", help=f"one of {' '.join(types)}")
    delete = actions.add("delete", "cli.commands_data:cmap_delete", "delete a cmap key on this node only")
    delete.add_argument("key", metavar="KEY")
    list_ = actions.add("list", "cli.commands_data:cmap_list", "print all keys, or those that begin with a prefix")
    list_.add_argument("prefix", metavar="PREFIX", nargs="?", default="")
    track = actions.add("track", "cli.commands_data:cmap_track", "follow changes until Ctrl-C")
    track.add_argument("prefix", metavar="PREFIX", nargs="?", default="")
    track.add_argument("--exact", action="store_true", help="treat PREFIX as a full key name, and track only that key")
    for reading in (get, list_, track):
        reading.add_argument(
            "--map",
            choices=("icmap", "stats"),
            default="icmap",
            help="the map to read: icmap (configuration, the default) or stats (statistics)",
        )


def _add_daemon_commands(commands: Commands) -> None:
    stats = commands.add(
        "stats",
        "cli.monitoring.stats:stats",
        "print the daemon's counters",
        "Print the daemon's counters (since its start) and current measurements.",
        """\
--prometheus prints metrics for Prometheus, including quorum, members and links; --textfile writes them to a file for
node_exporter's textfile collector. If the daemon does not answer, both report totemd_up 0; the file is still written,
and the exit status is 0.

example:
  totemctl stats --textfile /var/lib/prometheus/node-exporter/totemd.prom""",
    )
    form = stats.add_mutually_exclusive_group()
    form.add_argument("--prometheus", action="store_true", help="print metrics in the Prometheus text format")
    form.add_argument("--textfile", metavar="FILE", help="atomically write Prometheus metrics to FILE")
    reload = commands.add(
        "reload",
        "cli.commands_ring:reload",
        "reload the configuration file on all nodes",
        "Make each node reload its own configuration file. Reports which settings need a restart, and which nodes\n"
        "rejected their file.",
        """\
A node whose configuration file is invalid keeps its previous settings. The error gives the line number.

Exit status: 0 success, 1 a node rejected its file, or error, 64 usage error, 130 interrupted.""",
    )
    reload.add_argument("--node", metavar="NODE", help="reload corosync.conf on this member only")
    reload.add_argument(
        "--local", action="store_true", help="reload corosync.conf on this node only, as systemctl reload does"
    )
    replace = commands.add(
        "replace-corosync",
        "cli.replace_corosync:replace_corosync",
        "run totemd as corosync.service, for pacemaker, pcs, crmsh and Proxmox",
        """\
Replace corosync with totemd on this host: from then on, starting, stopping, enabling or disabling corosync.service acts
on totemd. Services that need corosync.service (pacemaker, dlm, corosync-qdevice, corosync-notifyd) run with totemd, and
pcs, crmsh and pvecm manage it. The corosync package can be installed, upgraded and removed; its daemon never starts.

The daemon then runs as root, because pacemaker requires that. totemd.service, which runs unprivileged, is masked.

By default nothing is started or stopped, and a running node must be stopped first. Use --now in a running cluster, one
node at a time. The command then checks that the other nodes will keep quorum, and that pacemaker will leave its
resources alone. It stops the services, replaces corosync, starts them again and waits for the node to rejoin.""",
        """\
examples:
  totemctl replace-corosync --now          # on a node of a running cluster
  totemctl replace-corosync && systemctl enable --now corosync pacemaker
                                           # on a stopped node; the unit named
                                           # corosync then starts totemd
  totemctl replace-corosync --undo         # switch back to corosync""",
    )
    replace.add_argument("--undo", action="store_true", help="restore corosync.service and unmask totemd.service")
    replace.add_argument(
        "--now",
        action="store_true",
        help="switch a running node between corosync and totemd, restarting its cluster services",
    )
    replace.add_argument(
        "--force",
        action="store_true",
        help="with --now: restart this node even if that breaks quorum or disrupts DLM or pacemaker resources",
    )


def _add_cluster_commands(commands: Commands, common: argparse.ArgumentParser, *, fill: bool) -> None:
    cluster = commands.add(
        "cluster",
        None,
        "show, create, join, configure and recover a cluster",
        "Create or join a cluster, change the configuration on all nodes at once, back it up and recover it. "
        "To maintain, change or remove a node, use `totemctl node`.",
        CLUSTER_EPILOG,
    )
    if not fill:
        return
    cluster.formatter_class = partial(GroupedHelp, groups=_CLUSTER_GROUPS)
    add_cluster_actions(Commands(cluster, common, "actions"), common)


def _add_node_commands(commands: Commands, common: argparse.ArgumentParser, *, fill: bool) -> None:
    node = commands.add(
        "node",
        None,
        "drain, pause, stop, change or remove a node",
        "Inspect, maintain, change or remove one node. `pause` and `shutdown` act on this node unless you name "
        "another; `renew-session` always acts on this node. "
        "`totemctl cluster nodes` lists the nodes, and `totemctl cluster join` adds one.",
        _NODE_EPILOG,
    )
    if not fill:
        return
    node.formatter_class = partial(GroupedHelp, groups=_NODE_GROUPS)
    add_node_actions(Commands(node, common, "actions"))


def _add_files_commands(commands: Commands, *, fill: bool) -> None:
    own = common_options(default=False, daemon="totemd-files", variable="TOTEMD_FILES_SOCKET", socket=FILES_SOCKET)
    files = commands.add(
        "files",
        None,
        "shared files: read, write, watch, restore, back up",
        "Manage the shared files, which are replicated to all nodes. Writing needs quorum; reading does not.",
        FILES_EPILOG,
        common=own,
    )
    lock = commands.add(
        "lock",
        "cli.files.lock:lock",
        "run a command while holding a cluster-wide lock",
        "Acquire an exclusive cluster-wide lock, run a command, and release the lock.\n"
        "The lock is renewed automatically, and expires after the --lease time if renewals fail, for example without "
        "quorum. The command gets SIGTERM after three quarters of that time, and SIGKILL just before the lock "
        "expires. It therefore stops before another node can acquire the lock. Processes that the command started "
        "are stopped too.",
        LOCK_EPILOG,
        common=own,
    )
    if fill:
        add_files_actions(Commands(files, own, "actions"))
        add_lock(lock)


def _add_web_commands(commands: Commands, *, fill: bool) -> None:
    web = commands.add(
        "web",
        None,
        "web UI: enable remote access, log in, serve",
        "The web UI shows and manages the cluster: health, nodes, links, history, configuration, shared files, locks.",
        """\
totemd-web.service serves both the web UI and the HTTP API. To start it on all nodes, with HTTPS:
totemctl web enable. For this host only: systemctl enable --now totemd-web""",
    )
    if fill:
        add_web_actions(Commands(web, common_options(default=False), "actions"))


def _add_witness_commands(commands: Commands, *, fill: bool) -> None:
    witness = commands.add(
        "witness",
        None,
        "run this host as the witness of two-node clusters",
        "A witness is a third host that lets one node of a two-node cluster keep quorum, shared files and locks\n"
        "when the other node fails. The witness is outside the ring, and never has the cluster's key or file contents.",
        "Run these commands on the witness. On a node, use `totemctl cluster witness`.",
    )
    if fill:
        add_host_commands(witness)


def _add_service_commands(commands: Commands, common: argparse.ArgumentParser, *, fill: bool) -> None:
    service = commands.add(
        "service",
        None,
        "run systemd units and floating IP addresses with failover",
        "A highly available service consists of systemd units and floating addresses. It runs on one node at a time, "
        "and moves to another if that node fails. Only root may change services.",
        "example:\n  totemctl service add web --unit nginx.service --address 192.0.2.10/24",
    )
    if fill:
        add_service_actions(Commands(service, common, "actions"))


def _add_guest_commands(commands: Commands, common: argparse.ArgumentParser, *, fill: bool) -> None:
    guest = commands.add(
        "guest",
        None,
        "reach a virtual machine's console and monitor",
        "Reach a guest of ha-qemu@.service. Run these commands as root on the guest's node. On another node, they "
        "name that node.",
        "example:\n  totemctl guest console vm1",
    )
    if fill:
        add_guest_actions(Commands(guest, common, "actions"))


def _add_fence_commands(commands: Commands, common: argparse.ArgumentParser, *, fill: bool) -> None:
    fence = commands.add(
        "fence",
        None,
        "set up the devices that power failed nodes off",
        "With a fence device, the other nodes power a node off before they take over its disks.",
        "example:\n  totemctl fence set ling ling.fence",
    )
    if fill:
        add_fence_actions(Commands(fence, common, "actions"))


def _add_firewall_commands(commands: Commands, common: argparse.ArgumentParser, *, fill: bool) -> None:
    firewall = commands.add(
        "firewall",
        None,
        "apply one nftables ruleset on all nodes",
        "The firewall is an nftables ruleset in the shared files, which every node applies in a table of its own. "
        "It is off until you enable it.",
        "example:\n  totemctl firewall set rules.nft\n  totemctl firewall enable",
    )
    if fill:
        add_firewall_actions(Commands(firewall, common, "actions"))


def _add_token_commands(commands: Commands, common: argparse.ArgumentParser, *, fill: bool) -> None:
    token = commands.add(
        "token", None, "create, list and revoke API tokens", "API tokens give access to the HTTP API and the web UI."
    )
    if fill:
        add_token_actions(Commands(token, common, "actions"))


def _add_alerts(commands: Commands, common: argparse.ArgumentParser, *, fill: bool) -> None:
    alerts = commands.add(
        "alerts",
        None,
        "list and test alert handlers",
        "List the alert handlers in /etc/totemd/alerts.d. totemd-alerts.service runs them when the cluster has a\n"
        "problem. The handlers and their directory must be owned by root.",
        ALERTS_EPILOG,
    )
    if fill:
        add_alerts(alerts, common)


def _add_offline_commands(commands: Commands) -> None:
    decode = commands.add(
        "decode",
        "cli.commands_ring:decode",
        "decode captured packets",
        "Print the packets of a capture file (pcap), or one packet given in hexadecimal. Needs no daemon.\n"
        "Packets encrypted by the knet transport need the ring's key file; cipher and hash are detected.",
        """\
examples:
  tcpdump -i eth0 -w ring.pcap udp port 5405
  totemctl decode ring.pcap
  totemctl decode ring.pcap --key /etc/corosync/authkey""",
    )
    decode.add_argument("source", metavar="PCAP-or-HEX")
    decode.add_argument("--limit", metavar="N", type=number(0, "count"), help="stop after N packets")
    decode.add_argument(
        "--key",
        metavar="FILE",
        action="append",
        default=[],
        help="key file for decrypting knet packets; may be repeated",
    )
    commands.add(
        "demo",
        "cli.commands_ring:demo",
        "run a three-node demo on this host",
        "Run a three-node cluster on this host to show ordered messages, a crash, quorum loss and recovery. Needs "
        "neither root nor a running daemon, takes less than a minute, and cleans up after itself.",
    )


def _tune_imports(module: str) -> None:
    """Make this process's further imports suit the command whose handler is in `module`."""
    if module in _RESIDENT:
        free_annotations()
    else:
        # A command uses a small part of what its modules import. Libraries may rely on the effects of their imports.
        sys.set_lazy_imports_filter(lambda importer, *_: (importer or "").startswith("totemd."))
        sys.set_lazy_imports("all")


def main(argv: Sequence[str] | None = None) -> int:
    """Run one command and return its exit status. User errors print one line on stderr, never a traceback."""
    prepare_streams()
    words = sys.argv[1:] if argv is None else list(argv)
    if words == ["version"]:
        words = ["--version"]
    # Look for --json before parsing, which may fail. Arguments after -- belong to another program.
    as_json = "--json" in takewhile("--".__ne__, words)
    arguments = argparse.Namespace(first_word=None)

    def report(text: str, status: int) -> int:
        also_as_result = "cluster" in words or arguments.first_word in ("config", "node", "doctor")
        print_error(text, status, as_json=as_json, also_as_result=also_as_result)
        return status

    try:
        warnings = build_parser(words).read(words, arguments)
        as_json = arguments.json
        if warnings and not as_json:
            sys.stderr.write(warnings)
        module, function = arguments.target.split(":")
        if argv is None:
            _tune_imports(module)
        handler = getattr(import_module(f"totemd.{module}"), function)
        if module.startswith("admin."):
            handler = partial(run, handler)
        once = arguments.observer = Once(arguments, words)
        status = once.run(partial(handler, arguments))
        sys.stdout.flush()
        # After a failure, scripts expect only the error's object on standard error.
        if warnings and as_json and status == 0:
            sys.stderr.write(warnings)
        return status
    except TotemdError as error:
        status = int(getattr(error, "exit_status", EXIT_ERROR))
        if isinstance(error, WrongUsage) and not as_json:
            sys.stderr.write(error.usage)
        return report(str(error), status)
    except KeyboardInterrupt as interrupt:
        return interrupted_status(interrupt)
    except BrokenPipeError:
        # The reader closed the pipe. Keep Python from reporting the error again when it flushes at exit.
        flush_or_discard_output()
        return EXIT_PIPE_CLOSED
    except ModuleNotFoundError as error:
        if error.name not in sys.stdlib_module_names:
            raise
        text = f"this command needs Python's optional module {error.name}: install totemd with a Python that has it"
        return report(text, EXIT_ERROR)
    except OSError as error:
        report(os_error_text(error), EXIT_ERROR)
        flush_or_discard_output()
        return EXIT_ERROR


if __name__ == "__main__":
    sys.exit(entry.totemctl())
