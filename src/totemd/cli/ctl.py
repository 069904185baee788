"""`totemctl`: query and control the local daemon over its native socket.

This module defines the command line and its help. The `cluster`, `files` and `web` subcommands are defined in
parsers.py of the packages with those names. The handlers are in commands_ring.py, commands_data.py, decode.py, demo.py,
simulate.py and those packages. All of them are imported on demand, because monitoring calls `totemctl status` often.
"""

import argparse
import sys
from collections.abc import Collection, Sequence
from importlib import import_module
from itertools import takewhile
from typing import Final

from totemd.cli.command_line import (
    EXIT_ERROR,
    EXIT_HELP,
    EXIT_PIPE_CLOSED,
    FILES_EXIT_HELP,
    Commands,
    Help,
    Parser,
    Version,
    WrongUsage,
    add_file_options,
    common_options,
    interrupted_status,
    number,
    prepare_streams,
    seconds,
    settle_output,
    tell_failure,
    time_up_to,
    trouble,
)
from totemd.cli.files.times import moment_from
from totemd.errors import TotemdError

_EPILOG: Final = f"""\
examples:
  totemctl status                  membership, votes and quorum of this node
  totemctl --json status | jq .quorate
  totemctl watch                   follow nodes that come and go, until Ctrl-C
  totemctl cpg send chat 'hello'   one message to all members of group "chat"
  totemctl demo                    a cluster of three on this machine

{EXIT_HELP}
Of `status`: 0 quorate, 2 not quorate, 1 error.
With --json an error is an object on standard error: {{"error": TEXT, "code": EXIT STATUS}}.

The daemon's socket is /run/totemd/totemd.sock unless --socket or the environment variable TOTEMD_SOCKET names another.
"""


CLUSTER_EPILOG: Final = """\
Exit status: 0 done, 1 error, 2 there is no quorum, 64 wrong usage, 130 ended with Ctrl-C.
With --json an error is an object: {"error": TEXT, "code": EXIT STATUS}, on standard output and standard error.

examples:
  totemctl cluster status     the cluster, its configuration, its quorum
  totemctl cluster doctor     what is wrong here, and what to do about it
  totemctl cluster wait-quorum -- start-guests
                              run a command once there is quorum"""


FILES_SOCKET: Final = "/run/totemd-files/files.sock"

FILES_EPILOG: Final = f"""\
{FILES_EXIT_HELP}

examples:
  totemctl files put /web/nginx.conf nginx.conf
  totemctl files get /web/nginx.conf
  totemctl files restore --at 10m /web"""


LOCK_EPILOG: Final = """\
The command has the lock's token in TOTEMD_LOCK_TOKEN: a number larger than that of whoever had the lock before.
The lock is kept through failures and pauses of other nodes, with any --lease, as long as this node has quorum.
During an upgrade from an older version, choose a --lease of more than twice the failover time (`totemctl status`).

Exit status: that of COMMAND; 75 the lock is taken, 124 it was lost and COMMAND ended, 126 COMMAND cannot be run,
127 there is none, 1 error, 2 no quorum, 64 wrong usage.

examples:
  totemctl lock backup -- /usr/local/bin/backup
  totemctl lock web --wait 1d -- nginx -g 'daemon off;'"""


ALERTS_EPILOG: Final = """\
Each program gets one object of JSON on its standard input:
  state      firing: it is so; resolved: it is over; test
             passed: it was over before it could be told
  id         the same for beginning and end, and if something comes twice
  sentence   what is wrong, or had been, as `totemctl why` says it
  undecided  what is not known yet
  remedy     what to do
  cause      a word for programs, as that of `totemctl why`
  nodes      whom it is about: [{nodeid, name}]
  quorate    whether the part of the cluster that tells it has quorum
  others     what is wrong besides
  text       all of it for people
  since, time, cluster, teller

It has no arguments and 30 seconds, and has failed if its exit status is not 0.

Exit status: 0 all programs are told, 1 some are not, or error, 64 wrong usage, 130 ended with Ctrl-C.

examples:
  install /usr/share/totemd/alerts/mail /etc/totemd/alerts.d/
  systemctl enable --now totemd-alerts
  totemctl alerts test"""


def build_parser(words: Collection[str] | None = None) -> Parser:
    """Build the argument parser. If `words` is given, fill in only the command groups that it mentions."""
    parser = Parser(
        prog="totemctl",
        description="Ask and steer the totemd on this machine: membership, votes, messages, configuration map.",
        epilog=_EPILOG,
        formatter_class=Help,
        parents=[common_options(default=True)],
    )
    parser.add_argument("--version", action=Version, const="totemctl")
    common = common_options(default=False)
    commands = Commands(parser, common, "commands")
    _add_ring_commands(commands)
    _add_cpg_commands(commands, common)
    _add_cmap_commands(commands, common)
    _add_daemon_commands(commands)
    _add_cluster_commands(commands, common, fill=words is None or "cluster" in words)
    _add_files_commands(commands, fill=words is None or not {"files", "lock"}.isdisjoint(words))
    _add_web_commands(commands, fill=words is None or "web" in words)
    _add_alerts(commands, common, fill=words is None or "alerts" in words)
    _add_offline_commands(commands)
    return parser


def _add_ring_commands(commands: Commands) -> None:
    commands.add(
        "status",
        "cli.commands_ring:status",
        "show membership, votes and quorum",
        "Show this node's ring, its votes and its members, in the layout of `corosync-quorumtool -siH`.",
        """\
"Nodes" and the table list the members of the ring at this moment; nodes that are down are not in it (`nodes --all`
lists them). "Ring ID" changes with every change of the membership.
Standard error has the failure timeout and the failover time (not when the output goes to /dev/null), and warnings, such
as a quarantined node.

Exit status: 0 quorate, 2 not quorate, 1 error (no daemon, no permission ...), 64 wrong usage, 130 ended
with Ctrl-C.
With --json: cluster_name, nodeid, ring {rep, seq, id}, quorate, votes {expected, highest, total, quorum}, flags,
members [{nodeid, name, address, votes, local, version}], forced, failure_timeout, lease, quarantined,
excluded_by, uptime_s, sync_phase, sync_waits_for and more.

example:
  totemctl status >/dev/null && echo quorate""",
    )
    nodes = commands.add(
        "nodes",
        "cli.commands_ring:nodes",
        "list the members by name",
        "List the members of the ring by name, in the layout of `corosync-quorumtool -l`.",
        """\
With --all (and always with --json) also nodes that are not members, with their state: member, dead, leaving, or never
(listed in the configuration but not seen since this daemon started).""",
    )
    nodes.add_argument("--all", action="store_true", help="also nodes that are down, with the state of each")
    commands.add(
        "watch",
        "cli.monitoring.watch:watch",
        "follow membership and quorum until Ctrl-C",
        epilog="""\
Prints the present state, then a line for each change, with its reason:
  members   the ring's new membership, who joined and who left
  quorum    kept, gained or lost, with the votes
  ready     all members agree on the state of all services; messages flow again
  daemon    it has ended, or is back: then the present state follows
With --json each is an object with time and event: membership, quorum, expected_votes, synchronized, daemon_lost,
daemon_back.""",
    )
    top = commands.add(
        "top",
        "cli.monitoring.top:top",
        "show the whole cluster, again and again, until q",
        "Show quorum, nodes, links and traffic of the cluster as this node sees them, anew every two seconds.\n"
        "It ends with q or Ctrl-C.",
        """\
LATENCY and LOSS are those of packets to and from the node, HEARD says how long ago it was heard last, LACKED how many
packets it had to ask for again since its start, and LINKS how many of its links work, where there can be several.
Where standard output is no terminal it is shown once. With --json that is an object, {time, status, nodes, rates}, and
without --once one on each line; {time, error} while the daemon does not answer.""",
    )
    top.add_argument("--once", action="store_true", help="show it once, after a second in which is counted, and end")
    top.add_argument(
        "--every", metavar="SECONDS", type=time_up_to(3600, 0.1), default=2.0, help="how often (default: 2)"
    )
    _add_history(commands)
    _add_why(commands)
    expected = commands.add(
        "expected",
        "cli.commands_ring:expected",
        "set the expected votes of the whole cluster",
        "Set how many votes the cluster expects, on all members, until the next reconfiguration.",
        """\
Quorum is more than half of the expected votes. Lowering them lets a part of the cluster go on alone: make sure that the
other part is really down, or there will be two clusters that each believe to be the only one.
Fewer votes than configured have no time limit: the command warns, and `status` shows them as forced.
`totemctl cluster expected N` says first what that means here, and ends by itself.

example:
  totemctl expected 1        the last survivor goes on""",
    )
    expected.add_argument("votes", metavar="N", type=number(1, "number of votes"), help="votes, at least 1")
    votes = commands.add("votes", "cli.commands_ring:votes", "set the votes of one node")
    votes.add_argument("node", metavar="NODE", help="node id or name")
    votes.add_argument("votes", metavar="N", type=number(0, "number of votes"), help="votes, 0 or more")


def _add_history(commands: Commands) -> None:
    history = commands.add(
        "history",
        "cli.monitoring.history:history",
        "list what has happened in the cluster, on all nodes",
        "List the latest events of the cluster's history. Each node notes what happens to it, and tells the others:\n"
        "any of them can tell it for all, also for one that is away now.",
        """\
Each line has the time by the clock of the node that is named behind it; clocks differ.

The kinds of events:
  membership                  nodes joined or went; how they went is said
  quorum_gained, quorum_lost
  started, stopped, crashed   a node's daemon
  configuration               another one is in force
  configuration_refused       a file was not taken
  link_down, link_up          one of several networks
  stalled                     a daemon stood still
  pause                       it announced that it would
  disk_failed, disk_works     a node can store nothing, or something again
  file_rescued                a file was saved locally, as its commit failed
  warning, warning_over       what `totemctl status` warns of

examples:
  totemctl history --since 2h
  totemctl history --node ling --kind membership,crashed
  totemctl --json history | jq '.events[-1]'""",
    )
    history.add_argument(
        "--since",
        metavar="TIME",
        type=moment_from,
        help="only from then on: 2026-12-24 18:00, 18:00, or 10m, 2h, 3d ago",
    )
    history.add_argument(
        "--node",
        metavar="NODE",
        action="append",
        default=[],
        help="only about this node, by name or id; may be repeated",
    )
    history.add_argument(
        "--kind", metavar="KIND", action="append", default=[], help="only of this kind, or of several with commas"
    )
    history.add_argument(
        "--limit", metavar="N", type=number(1, "count", 1000), default=100, help="the latest N at most (default: 100)"
    )
    history.add_argument("-f", "--follow", action="store_true", help="go on with what happens, until Ctrl-C")


def _add_why(commands: Commands) -> None:
    why = commands.add(
        "why",
        "cli.monitoring.why:why",
        "say what is wrong, or what has changed last, and what to do",
        "Say in one sentence what is wrong with the cluster or, if all is well, what has changed last; then what\n"
        "shows it, what cannot be known yet, and what to do. It goes by what this node sees, and by the history of\n"
        "all nodes.",
        """\
Where the daemon does not run it says why: what is wrong with the configuration, or how the daemon ended.
With --json: cause, sentence, undecided, remedy, nodes, evidence (events, as `totemctl history` has them), and others:
what is wrong besides. The cause is one of left, crash, hang, silence, cut, isolated, key, file, unseen, refused, mtu,
quarantined, excluded, lease, disk, loss, overload, frozen, no_quorum, no_daemon, stopped; or the kind of a warning; or,
if all is well, back, nothing, or the kind of the last event.""",
    )
    add_file_options(why)
    report = commands.add(
        "report",
        "cli.monitoring.report:report",
        "pack what a report of a fault needs into one file",
        "Write a file with what is needed to find a fault: state, counters, history, the token's last minutes, this\n"
        "node's configuration and the end of its log. Keys and tickets are left out; names and addresses are in it.",
        """\
Have it written on each node that is concerned, soon after what happened: the token's record goes back ten minutes.
Run it as root, or the log may be missing.""",
    )
    add_file_options(report)
    report.add_argument(
        "--output", metavar="FILE", help="where it goes (default: totemd-report-NODE-TIME.tar.gz, here)"
    )


def _add_cpg_commands(commands: Commands, common: argparse.ArgumentParser) -> None:
    cpg = commands.add("cpg", None, "process groups: list, join, send", "Process groups: messages in one agreed order.")
    actions = Commands(cpg, common, "actions")
    actions.add("groups", "cli.commands_data:cpg_groups", "list all groups and their members")
    join = actions.add(
        "join",
        "cli.commands_data:cpg_join",
        "join a group and print what is delivered, until Ctrl-C",
        epilog=r"""
Bytes that are no printable UTF-8 are shown as \xNN.

example (on two nodes):
  totemctl cpg join chat
  totemctl cpg send chat hello""",
    )
    join.add_argument("group", metavar="GROUP")
    join.add_argument("--count", metavar="N", type=number(1, "count"), help="end after N messages")
    send = actions.add(
        "send",
        "cli.commands_data:cpg_send",
        "send one message to all members of a group",
        "Join the group, send one message, wait until it has come back in its place in the total order, and leave.",
    )
    send.add_argument("group", metavar="GROUP")
    send.add_argument("text", metavar="TEXT")
    send.add_argument("--safe", action="store_true", help="deliver nowhere before every node has received it")
    send.add_argument("--timeout", metavar="SECONDS", type=seconds, default=10.0, help="give up after (default: 10)")


def _add_cmap_commands(commands: Commands, common: argparse.ArgumentParser) -> None:
    cmap = commands.add(
        "cmap", None, "configuration map: get, set, delete, list, track", "The configuration map of this node's daemon."
    )
    actions = Commands(cmap, common, "actions")
    get = actions.add("get", "cli.commands_data:cmap_get", "print one key")
    get.add_argument("key", metavar="KEY")
    set_ = actions.add(
        "set",
        "cli.commands_data:cmap_set",
        "set one key, on this node",
        epilog="""\
Without --type the key keeps its type; a new key becomes a string. Numbers may be written 0x10, binary values are
hexadecimal.

example:
  totemctl cmap set mine.limit 10 --type u32""",
    )
    set_.add_argument("key", metavar="KEY")
    set_.add_argument("value", metavar="VALUE")
    types = ("i8", "u8", "i16", "u16", "i32", "u32", "i64", "u64", "flt", "dbl", "str", "bin")
    set_.add_argument("--type", choices=types, metavar="TYPE", help=f"one of {' '.join(types)}")
    delete = actions.add("delete", "cli.commands_data:cmap_delete", "delete one key, on this node")
    delete.add_argument("key", metavar="KEY")
    list_ = actions.add("list", "cli.commands_data:cmap_list", "print all keys, or those that begin with a prefix")
    list_.add_argument("prefix", metavar="PREFIX", nargs="?", default="")
    track = actions.add("track", "cli.commands_data:cmap_track", "follow changes until Ctrl-C")
    track.add_argument("prefix", metavar="PREFIX", nargs="?", default="")
    track.add_argument("--exact", action="store_true", help="PREFIX is one whole key")
    for reading in (get, list_, track):
        reading.add_argument(
            "--map", choices=("icmap", "stats"), default="icmap", help="the configuration, or the statistics"
        )


def _add_daemon_commands(commands: Commands) -> None:
    stats = commands.add(
        "stats",
        "cli.monitoring.stats:stats",
        "print the daemon's counters",
        "Print what the daemon has counted since its start, and what it measures.",
        """\
--prometheus prints it for Prometheus, with quorum, members and links; --textfile has it in a file, for node_exporter's
textfile collector. If the daemon does not answer, that is what they say: totemd_up 0. The file was written then, and
the exit status is 0.

example:
  totemctl stats --textfile /var/lib/prometheus/node-exporter/totemd.prom""",
    )
    form = stats.add_mutually_exclusive_group()
    form.add_argument("--prometheus", action="store_true", help="in Prometheus' text format")
    form.add_argument("--textfile", metavar="FILE", help="the same, into a file that is replaced as a whole")
    kill = commands.add(
        "kill",
        "cli.commands_ring:kill",
        "have a member's daemon end at once",
        "Tell a member's daemon, through the ring, to end itself, and wait until it has left. Nothing is asked.",
    )
    kill.add_argument("node", metavar="NODE", help="node id or name")
    kill.add_argument("--reason", metavar="TEXT", default="totemctl kill", help="what the node's log shall say")
    kill.add_argument("--wait", metavar="SECONDS", type=seconds, default=10.0, help="for its leaving (default: 10)")
    shutdown = commands.add(
        "shutdown",
        "cli.commands_ring:shutdown",
        "have this node leave the ring and its daemon end",
        "Leave the ring cleanly and end this node's daemon. Nothing is asked; the others go on without it at once.",
    )
    shutdown.add_argument("--wait", metavar="SECONDS", type=seconds, default=10.0, help="for its end (default: 10)")
    pause = commands.add(
        "pause",
        "cli.commands_ring:pause",
        "have the others wait for this machine while it is saved or moved",
        "Tell the other members that this machine is about to stand still: for a snapshot, say, or because its host\n"
        "moves it. It returns when all of them know. As long as the machine stands still, so do all messages.",
        """\
A pause shorter than the failure timeout (see `totemctl status`) needs no announcement. A node that is silent for longer
than announced is evicted. The command is refused if a member does not support announced pauses, as corosync does not.

example:
  totemctl pause 15    in the hook that freezes this machine for a backup""",
    )
    pause.add_argument("seconds", metavar="SECONDS", type=number(1, "time", 60), help="for how long at most: 1 to 60")
    reload = commands.add(
        "reload",
        "cli.commands_ring:reload",
        "have all nodes read their configuration file again",
        "Have all nodes read their configuration file again, each its own. Says what waits for a restart, and which\n"
        "nodes did not take their file.",
        """\
Where the file is wrong, nothing changes, and the error names its line.

Exit status: 0 done, 1 a file was not taken, here or on another node, or error, 64 wrong usage, 130 ended with
Ctrl-C.""",
    )
    reload.add_argument("--local", action="store_true", help="this node only, as systemctl reload does")
    replace = commands.add(
        "replace-corosync",
        "cli.replace_corosync:replace_corosync",
        "run totemd as corosync.service, for pacemaker, pcs and crmsh",
        """\
Put totemd in corosync's place on this machine: from then on corosync.service is totemd, whoever starts, stops, enables
or disables it. What needs corosync.service (pacemaker, dlm, corosync-qdevice, corosync-notifyd) runs with totemd, and
pcs and crmsh manage it. Debian's package corosync can be installed, upgraded and removed; its daemon never starts.

The daemon runs as root then, for pacemaker talks to no other. totemd.service, which needs no root, is masked meanwhile.
Nothing is started or stopped, and a node that runs has to be stopped before. With --now this is done as well, in a
running cluster and one node after the other: if the others have quorum without this node, and pacemaker leaves its
resources alone, all is stopped, replaced, started again, and waited for.""",
        """\
examples:
  totemctl replace-corosync --now          on a node of a running cluster
  totemctl replace-corosync && systemctl enable --now corosync pacemaker
  totemctl replace-corosync --undo         corosync.service is corosync's again""",
    )
    replace.add_argument("--undo", action="store_true", help="give the place back, and totemd.service free")
    replace.add_argument("--now", action="store_true", help="stop this node, replace, and start it again")
    replace.add_argument("--force", action="store_true", help="with --now: also if the cluster suffers from it")


def _add_cluster_commands(commands: Commands, common: argparse.ArgumentParser, *, fill: bool) -> None:
    cluster = commands.add(
        "cluster",
        None,
        "create, extend, change and look after a cluster",
        "Make a cluster, let nodes join and leave it, change its configuration everywhere at once, look after it.",
        CLUSTER_EPILOG,
    )
    if fill:
        from totemd.cli.cluster.parsers import add_commands

        add_commands(Commands(cluster, common, "actions"), common)


def _add_files_commands(commands: Commands, *, fill: bool) -> None:
    own = common_options(default=False, daemon="totemd-files", variable="TOTEMD_FILES_SOCKET", socket=FILES_SOCKET)
    files = commands.add(
        "files",
        None,
        "the cluster's files: read, change, watch, restore, back up",
        "A tree of files that is the same on all nodes: changed while the cluster has quorum, and read always.",
        FILES_EPILOG,
        common=own,
    )
    lock = commands.add(
        "lock",
        "cli.files.lock:lock",
        "run a command while this node alone has a lock",
        "Have a lock that one program in the cluster has at a time, run a command, and give the lock back.\n"
        "Should it be lost, as the cluster has no quorum here for too long, the command is ended before another node\n"
        "can have the lock: by SIGTERM when a quarter of the lease is left, at last by SIGKILL. What the command has\n"
        "started ends with it.",
        LOCK_EPILOG,
        common=own,
    )
    if fill:
        from totemd.cli.files.lock_parser import add_lock
        from totemd.cli.files.parsers import add_commands

        add_commands(Commands(files, own, "actions"))
        add_lock(lock)


def _add_web_commands(commands: Commands, *, fill: bool) -> None:
    web = commands.add(
        "web",
        None,
        "a page about the cluster, for browsers",
        "The cluster as this node sees it, for browsers: the ring, its nodes and links, history, configuration, files.",
        """\
The page only looks. totemd-web.service serves it: systemctl enable --now totemd-web""",
    )
    if fill:
        from totemd.web.parsers import add_commands

        add_commands(Commands(web, common_options(default=False), "actions"))


def _add_alerts(commands: Commands, common: argparse.ArgumentParser, *, fill: bool) -> None:
    alerts = commands.add(
        "alerts",
        None,
        "programs that are told when something is wrong: list, try",
        "List the programs in /etc/totemd/alerts.d, which totemd-alerts.service has told when something is wrong with\n"
        "the cluster. They and their directory have to be root's.",
        ALERTS_EPILOG,
    )
    if fill:
        from totemd.alerts.parsers import add_alerts

        add_alerts(alerts, common)


def _add_offline_commands(commands: Commands) -> None:
    decode = commands.add(
        "decode",
        "cli.commands_ring:decode",
        "print captured packets, one by one",
        "Print the packets of a capture file (pcap), or one packet given in hexadecimal. Needs no daemon.\n"
        "What transport knet has encrypted needs the ring's key file; cipher and hash are found out.",
        """\
examples:
  tcpdump -i eth0 -w ring.pcap udp port 5405
  totemctl decode ring.pcap
  totemctl decode ring.pcap --key /etc/corosync/authkey""",
    )
    decode.add_argument("source", metavar="PCAP-or-HEX")
    decode.add_argument("--limit", metavar="N", type=number(0, "count"), help="stop after N packets")
    decode.add_argument(
        "--key", metavar="FILE", action="append", default=[], help="key file of a ring on knet; may be given again"
    )
    commands.add(
        "demo",
        "cli.commands_ring:demo",
        "start three daemons here and show what they do",
        "A cluster of three on this machine: one order of messages, a crash, lost quorum, healing. Needs neither root "
        "nor a running daemon, takes less than a minute, and leaves nothing behind.",
    )
    _add_simulate(commands)


def _add_simulate(commands: Commands) -> None:
    simulate = commands.add(
        "simulate",
        "cli.developer.simulate:simulate",
        "play simulated clusters with faults, and check what is promised",
        "Play clusters of whole nodes in a virtual world, one for each seed: production code, virtual time, a network "
        "that\nloses and delays, crashes, partitions, pauses. Every run is checked against the promises of the "
        "specification.\nNeeds no daemon, no network and no rights.",
        """\
What a run is like follows from its seed, --nodes and --faults alone: the same always happens again. After a violation
the schedule of what was done is made as small as it gets, printed and saved; edit it, and play it with --schedule.

FAULTS names one or more fault sets, separated by commas. Sets that do not combine are refused.

Runs of seconds, mostly with short timeouts:
  none, loss, partitions, crashes, pauses, interfaces
                       one kind of fault; all: these together
  wills, wills-sealed  all, with last wills of killed daemons
  links                single knet links fail; knet: all besides;
                       knet-keys: key changes too
  sealed               all, with an attacker on the wire
  managed              all, while the configuration changes;
                       cluster: sealed and managed
  nodelists, nodelists-sealed
                       all, while the nodelists differ
  device, files, history, programs
                       all, with a quorum device, shared files, event history,
                       busy clients
  lies                 all, with failure detectors that accuse healthy nodes
  locks                a lock's holder and its bystanders fail (runs alone)
  cuts                 links stay cut (a long run if combined)
  machines             hosts lose power or stall (a long run if combined)

Runs of minutes with production timeouts:
  disturbed            healthy nodes stall or are cut off briefly (runs alone)
  sick                 one node is lossy, slow, flapping or half reachable,
                       then healed
  lossy, delayed, flapping
                       packet loss, delay and jitter, or a flapping link at
                       single nodes
  blackhole, stolen, firewall
                       an MTU black hole, a stolen address, a rejecting firewall
  restarts, announced  restarts and announced pauses, with a change of sides in
                       a partition
  overlap              firewall, restarts and announced
  everything           the sets from lossy to overlap, with all, wills, cuts
                       and machines
  on-udp, on-udpu, on-knet, on-encrypted, on-managed
                       fix the kind of ring, which otherwise the seed picks

Exit status: 0 no violation, 1 violation, 64 wrong usage, 130 ended with Ctrl-C.

examples:
  totemctl simulate --seeds 1000 --nodes 2-9
  totemctl simulate --seed 17 --nodes 2-9 --trace -
  totemctl simulate --schedule simulate-17.txt --trace trace.txt""",
    )
    simulate.add_argument("--seeds", metavar="N", type=number(1, "count"), help="how many seeds (default: 100)")
    simulate.add_argument(
        "--seed", metavar="S", type=number(0, "seed"), help="the first seed; without --seeds the only"
    )
    simulate.add_argument("--nodes", metavar="A-B", default="2-5", help="sizes of clusters, up to 64 (default: 2-5)")
    simulate.add_argument("--faults", metavar="FAULTS", default="all", help="what may go wrong (default: all)")
    simulate.add_argument("--schedule", metavar="FILE", help="play this schedule instead of a seed's")
    simulate.add_argument("--trace", metavar="FILE", help="write every packet, timer, effect and event (-: to stdout)")
    simulate.add_argument("--jobs", metavar="J", type=number(1, "count"), help="processes (default: one per core)")
    simulate.add_argument("--keep-going", action="store_true", help="do not stop at the first violation")
    simulate.add_argument("--no-shrink", action="store_true", help="do not make the schedule of a violation smaller")
    simulate.add_argument(
        "--save",
        metavar="FILE",
        help="where that goes (default: simulate-SEED.txt here); of a single run also if nothing is violated",
    )


def main(argv: Sequence[str] | None = None) -> int:
    """Run one command and return its exit status. User errors print one line on stderr, never a traceback."""
    prepare_streams()
    words = sys.argv[1:] if argv is None else list(argv)
    # Look for --json before parsing, which may fail. Arguments after -- belong to another program.
    as_json = "--json" in takewhile("--".__ne__, words)
    try:
        arguments = build_parser(words).parse_args(words)
        as_json = arguments.json
        module, function = arguments.target.split(":")
        status: int = getattr(import_module(f"totemd.{module}"), function)(arguments)
        sys.stdout.flush()
        return status
    except TotemdError as error:
        status = int(getattr(error, "exit_status", EXIT_ERROR))
        if isinstance(error, WrongUsage) and not as_json:
            sys.stderr.write(error.usage)
        tell_failure(str(error), status, as_json=as_json, also_as_result="cluster" in words)
        return status
    except KeyboardInterrupt as interrupt:
        return interrupted_status(interrupt)
    except BrokenPipeError:
        # The reader closed the pipe. Keep Python from reporting the error again when it flushes at exit.
        settle_output()
        return EXIT_PIPE_CLOSED
    except ModuleNotFoundError as error:
        if error.name not in sys.stdlib_module_names:
            raise
        text = f"this command needs Python's optional module {error.name}: install totemd with a Python that has it"
        tell_failure(text, EXIT_ERROR, as_json=as_json, also_as_result="cluster" in words)
        return EXIT_ERROR
    except OSError as error:
        tell_failure(trouble(error), EXIT_ERROR, as_json=as_json, also_as_result="cluster" in words)
        settle_output()
        return EXIT_ERROR


if __name__ == "__main__":
    sys.exit(main())
