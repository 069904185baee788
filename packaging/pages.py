"""Generate the manual's reference pages from the parsers and tables that the programs use: `make pages`.

Commands, values, defaults and bounds come from the code. The descriptions of configuration keys are kept
here, where they cost a running daemon no memory. A test checks that every key has one.
"""

import argparse
import itertools
import re
import sys
import textwrap
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import manuals
from limits_page import limits_page
from markdown_tables import table
from totemd.admin import catalogue
from totemd.cli.services.parsers import SERVICE_EXIT_HELP
from totemd.client.metrics import decode_metrics
from totemd.client.prometheus import FAMILIES, labels_of, name_of
from totemd.config.directives import IGNORED_SECTIONS, SCHEMA
from totemd.config.model import CmapType
from totemd.config.reload import KNET_PROTECTION
from totemd.config.schema import Directive, Reload, Status
from totemd.diagnosis.health.metrics import GAUGES
from totemd.node.reporting.metrics import METRICS, description
from totemd.presentation.terminal.command_line import CHANGE_EXIT_HELP, EXIT_HELP, FILES_EXIT_HELP
from totemd.spellings import ALIASES

DOCS: Final = Path(__file__).parents[1] / "docs"

SECTIONS: Final = {
    "totem": "Transport, encryption and timeouts of the ring.",
    "totem.interface": "Addresses and ports of one link. Written as `interface { ... }` inside `totem`; rarely needed.",
    "nodelist.node": "One section per node, inside `nodelist`.",
    "removed.node": "One section per node that was removed from a managed cluster, inside `removed`.",
    "reserved_ids": "totemd only: lines `ID: NAME`, each of which keeps a node id for the host that joins under that "
    "name. `totemctl cluster restore` and `totemctl files import` write them, because services refer to nodes by id.",
    "quorum": "The quorum provider and its options. See votequorum(5).",
    "quorum.device": "The quorum device, inside `quorum`. corosync-qdevice reads the other keys of this section "
    "itself. The device's vote does not cover the shared files and locks; that of a witness does.",
    "quorum.witness": "The witness of a two-node cluster, inside `quorum`; see `totemctl cluster invite --witness`.",
    "logging": "Log destinations and levels.",
    "logging.logger_subsys": "Overrides for one subsystem, such as `TOTEM`, `QUORUM` or `CPG`, inside `logging`.",
    "system": "Settings of the daemon process.",
    "uidgid": "Users and groups that may use the daemon's sockets, in addition to root and the daemon's own user. "
    "Write one section for each, here or in a file in `uidgid.d` next to corosync.conf.",
    "applications": "totemd only: users and groups that may use [process groups and elections]"
    "(installation.md#client-access), but not stop nodes. corosync accepts and ignores this section.",
    "readers": "totemd only: users and groups with [read-only access](installation.md#client-access), for example "
    "for monitoring. corosync accepts and ignores this section.",
}
"""The introduction of each section, in the order of the page."""

OWN: Final = "totemd only: "
KNET: Final = "knet only: "
ELSEWHERE: Final = "as in section `logging`"

MEANINGS: Final = {
    "totem.version": "version of the file format",
    "totem.transport": "`udp`: multicast; `udpu`: unicast to each node, for networks without multicast; `knet`: "
    "unicast with corosync's knet protocol. `knet` and managed clusters support up to eight links; `udp` and `udpu` "
    "in a ring configured by hand support one",
    "totem.cluster_name": "name of the cluster. The multicast address is derived from it, so it must be unique in the "
    "network",
    "totem.config_version": "version of this file. A managed cluster increments it with each change, and outdated "
    "nodes fetch the newer file. In a ring configured by hand, a daemon that starts with a lower nonzero version than "
    "another member's [exits](corosync.md#change-it)",
    "totem.files_above": OWN + "a managed cluster's new replica of the shared files numbers its versions and fencing "
    "tokens above this. `totemctl cluster restore` sets it",
    "totem.clear_node_high_bit": "clear the highest bit of node ids that are derived from IPv4 addresses",
    "totem.crypto_cipher": "cipher that encrypts and authenticates each packet. `chacha20` is totemd only and not "
    "available with knet. knet also needs `crypto_hash`",
    "totem.secauth": "`on`: encrypt with aes256. On an unencrypted ring, the store, the runner and API tokens work "
    "only if the file says `off`, which a reload can add",
    "totem.keyfile": "file that contains the key of an encrypted ring",
    "totem.cluster_id": OWN + "marks a managed cluster; written by `totemctl cluster create`",
    "totem.cluster_uuid": "written and used by pcs",
    "totem.join_port": OWN + "TCP port on which a member accepts nodes that join with a ticket. It keeps "
    "an open port until its tickets have ended",
    "totem.ip_version": "address family to use when a host name resolves to several addresses",
    "totem.ip_dscp": "DSCP value in the IP header of each packet",
    "totem.netmtu": "maximum size of a ring packet in bytes. A packet is one datagram, except with knet, which "
    "fragments it",
    "totem.crypto_model": KNET + "accepted for compatibility; totemd always uses its own implementation",
    "totem.crypto_hash": KNET + "hash that authenticates each packet",
    "totem.key": KNET + "the key itself, instead of `keyfile`",
    "totem.link_mode": KNET + "`passive`: one link at a time; `active`: all links at once; `rr`: round robin",
    "totem.knet_pmtud_interval": KNET + "seconds between path MTU discoveries",
    "totem.knet_mtu": KNET + "fixed datagram size including headers, instead of path MTU discovery",
    "totem.knet_compression_model": KNET + "compression algorithm; it may differ between nodes",
    "totem.knet_compression_threshold": KNET + "minimum size in bytes of a packet that is compressed; 0 means 100",
    "totem.knet_compression_level": KNET + "compression level, on the algorithm's own scale",
    "totem.interface.knet_link_priority": KNET + "the working link with the highest priority is used",
    "totem.interface.knet_ping_interval": KNET + "ms between pings",
    "totem.interface.knet_ping_timeout": KNET + "ms without a reply after which a link is down",
    "totem.interface.knet_ping_precision": KNET + "number of pings over which the latency is averaged",
    "totem.interface.knet_pong_count": KNET + "a link is up after this many consecutive replies, plus one",
    "totem.interface.knet_transport": KNET + "`sctp` is rejected; knet itself is dropping it",
    "totem.token": "token timeout: ms without the token after which a new ring is formed. With `token_coefficient` "
    "added it is also the [failure timeout](guarantees.md#the-failure-timeout), unless `silence` is set or a managed "
    "cluster omits `token`",
    "totem.token_coefficient": "ms added to `token` for each node beyond two",
    "totem.token_retransmits_before_loss_const": "number of token retransmissions within the token timeout",
    "totem.token_retransmit": "ms after which the token is retransmitted",
    "totem.hold": "ms for which the token is held in an idle ring",
    "totem.join": "ms between join messages while a new membership is being formed",
    "totem.send_join": "maximum random delay in ms before the first join message, to avoid bursts in large rings",
    "totem.consensus": "ms after which a node that does not agree on the membership is excluded",
    "totem.merge": "ms between merge detect messages, by which an idle ring announces itself to other rings",
    "totem.downcheck": "ms between checks that this node's address is still configured",
    "totem.fail_recv_const": "token rotations without receiving a missing message, after which a node counts as failed",
    "totem.seqno_unchanged_const": "token rotations without a new message, after which the token is held",
    "totem.heartbeat_failures_allowed": "declare the token lost after this many retransmissions, if that is sooner "
    "than the token timeout",
    "totem.max_network_delay": "ms added to the timeout that `heartbeat_failures_allowed` sets",
    "totem.window_size": "maximum number of packets that all nodes together send in one token rotation, "
    "or that a sequencer has on their way; unless it is written, totemd nodes may exceed the default",
    "totem.max_messages": "maximum number of packets that one node sends per token visit or burst; unless it is "
    "written, totemd nodes may exceed the default",
    "totem.miss_count_const": "token visits before a node requests the retransmission of a missing message",
    "totem.token_warning": "log a warning if the token is absent for this percentage of `token`; 0: never",
    "totem.block_unlisted_ips": "`no`: also accept packets from addresses that are not in the nodelist",
    "totem.cancel_token_hold_on_retransmit": "`yes`: do not hold the token while messages are being retransmitted",
    "totem.silence": OWN + "the [failure timeout](guarantees.md#the-failure-timeout): ms for which a host may be "
    "unreachable before the others continue without it. If unset, it is the effective token timeout; in a managed "
    "cluster without `token` it is 1 s, or 5 s in a virtual machine. A ring uses the longest value of its members. "
    "The minimum is 500. 0 disables the failure detector, the quorum lease and quarantine for the whole ring",
    "totem.quarantine_wait": OWN + "the longest wait, in ms, of a node that is [quarantined]"
    "(troubleshooting.md#a-node-is-quarantined) repeatedly; the wait doubles up to this value. With 0 it does not "
    "grow, and a node whose links work is back within 20 s",
    "totem.direct_token": OWN + "let one member, the [sequencer](concepts.md#the-ring), order the messages, so that "
    "no sender waits for the token; used only if all members support and enable it, and `silence` is not 0. "
    "`auto` lets the token order while a libcpg client is in a group "
    "on any node, which [`yes` does not](guarantees.md#messages-of-a-node-that-is-cut-off). "
    "The cmap shows `auto` as `no`, which is what applies to such clients",
    "totem.interface.linknumber": "the link that this section configures; must be 0 except with knet",
    "totem.interface.bindnetaddr": "no effect, except for a warning if it does not match this node's address",
    "totem.interface.mcastaddr": "multicast address of the ring",
    "totem.interface.broadcast": "`yes`: use broadcast instead of multicast",
    "totem.interface.mcastport": "UDP port of the ring; `udp` also sends from the port below it",
    "totem.interface.ttl": "time to live of multicast packets: the number of routers that they may cross, plus one",
    "nodelist.node.ring#_addr": "address or host name of the node, as `ring0_addr`. With knet, and in a managed "
    "cluster with [several networks](clusters.md#several-networks), one per link: `ring1_addr` and so on",
    "nodelist.node.nodeid": "unique id of the node",
    "nodelist.node.name": "name of the node in commands and their output",
    "nodelist.node.quorum_votes": "votes of the node; 0: a member without a vote",
    "nodelist.node.uuid": OWN + "the node's identity; written by `totemctl cluster`",
    "nodelist.node.public_key": OWN + "the node's public key; written by `totemctl cluster`",
    "nodelist.node.replaced_in": OWN
    + "the version in which a new host [replaced](change-node.md#replace-a-dead-node) the node; do not edit",
    "nodelist.node.joining_votes": OWN + "votes that a joining node gets once it is a member; written by `totemctl "
    "cluster`",
    "nodelist.node.leaving": OWN + "remove the node as soon as it has left the ring; written by `totemctl cluster`",
    "removed.node.nodeid": OWN + "id of the removed node, which is not reused",
    "removed.node.name": OWN + "name of the removed node",
    "removed.node.uuid": OWN + "identity of the removed node, which is not admitted again",
    "removed.node.version": OWN + "configuration version that removed the node",
    "quorum.provider": "enables vote counting and quorum",
    "quorum.expected_votes": "total votes of the cluster",
    "quorum.two_node": "1: either of two nodes has quorum alone; requires fencing",
    "quorum.wait_for_all": "1: after a start there is no quorum until all nodes have been present at the same time",
    "quorum.last_man_standing": "1: lower the expected votes as nodes are lost one at a time",
    "quorum.last_man_standing_window": "ms for which a smaller ring must be stable before the expected votes are "
    "lowered",
    "quorum.auto_tie_breaker": "1: in an even split, one half keeps quorum",
    "quorum.auto_tie_breaker_node": "which half wins: the one with the `lowest` or `highest` node id, or with the "
    "first of a list of ids",
    "quorum.allow_downscale": "1: lower the expected votes when a node leaves cleanly",
    "quorum.expected_votes_tracking": "1: expect the highest number of votes ever seen, also after a restart",
    "quorum.device.model": "`net`: corosync-qdevice connects to a corosync-qnetd on another host",
    "quorum.device.votes": "votes of the device",
    "quorum.device.timeout": "ms after which the votes of an unresponsive device stop counting",
    "quorum.device.sync_timeout": "replaces `timeout` during a membership change",
    "quorum.device.master_wins": "1: a node that has the device's votes is quorate, regardless of the other nodes",
    "quorum.witness.id": OWN + "id under which the witness keeps this cluster's record",
    "quorum.witness.address": OWN + "host name or IP address of the witness",
    "quorum.witness.port": OWN + "TCP port of the witness",
    "quorum.witness.fingerprint": OWN + "SHA-256 hash of the witness's TLS certificate",
    "logging.timestamp": "`off`: no timestamps in the log file and on standard error",
    "logging.to_stderr": "log to standard error, which is the journal under systemd",
    "logging.to_syslog": "log to syslog",
    "logging.to_logfile": "log to a file",
    "logging.logfile": "path of the log file; in a managed cluster it must be below /var/log",
    "logging.logfile_priority": "lowest priority that is written to the log file",
    "logging.syslog_priority": "lowest priority that is written to the other destinations",
    "logging.syslog_facility": "syslog facility",
    "logging.debug": "`on`: log all messages",
    "logging.logger_subsys.subsys": "name of the subsystem",
    "logging.logger_subsys.to_stderr": ELSEWHERE,
    "logging.logger_subsys.to_syslog": ELSEWHERE,
    "logging.logger_subsys.to_logfile": ELSEWHERE,
    "logging.logger_subsys.logfile": ELSEWHERE,
    "logging.logger_subsys.logfile_priority": ELSEWHERE,
    "logging.logger_subsys.syslog_priority": "lowest priority that is logged for this subsystem",
    "logging.logger_subsys.syslog_facility": "no effect: all subsystems use the facility of section `logging`",
    "logging.logger_subsys.debug": "`on`: log all messages of this subsystem",
    "system.qb_ipc": OWN + "`no`: do not serve corosync's tools and libraries",
    "system.qb_ipc_type": "transport for corosync's libraries: shared memory or sockets",
    "system.sched_rr": "`yes`: run at real-time priority, if permitted",
    "system.priority": "nice value without real-time priority: `max`, `min`, or -20 to 19",
    "system.busy_poll_us": OWN + "microseconds to busy-poll after each packet. Lowers latency if the daemon has a CPU "
    "to itself, and raises it otherwise",
    "system.state_dir": "directory for the node's persistent state",
    "uidgid.uid": "a user name or id",
    "uidgid.gid": "a group name or id",
    "applications.uid": "user names or ids, separated by spaces",
    "applications.gid": "group names or ids, separated by spaces",
    "applications.process_groups": "the process groups that they may join besides `app/...`, separated by spaces",
    "readers.uid": "user names or ids, separated by spaces",
    "readers.gid": "group names or ids, separated by spaces",
}
"""The description of each supported key, by section and key."""

TAKES_EFFECT: Final = {
    Reload.EFFECTIVE: "reload",
    Reload.RESTART: "restart",
    Reload.TOGETHER: "restart of all",
}

CONFIGURATION_HEAD: Final = """\
# Configuration

totemd reads `/etc/corosync/corosync.conf`, in the format of corosync.conf(5): `key: value` lines in sections with
braces. `totemd -t` checks the file and reports each error with its line and key.

In a [managed cluster](clusters.md#change-the-configuration), change the configuration with
`totemctl cluster config edit`. In a [ring configured by hand](corosync.md#change-it), edit the file on each node and
run `totemctl reload`. The column "takes effect" says what a new value needs: a *reload*, a *restart* of the daemon, or
a *restart of all* nodes at the same time.

To change how quickly the cluster excludes a failed host, set `silence` in section `totem`. See
[the failure timeout](guarantees.md#the-failure-timeout).
"""

"""The limits that users can reach: description, name in `totemd.limits`, remark. The others are protocol bounds."""


def place(directive: Directive) -> str:
    """Return the directive's section and key, spelled as in the cmap."""
    return f"{directive.section}.{directive.key}"


def values(directive: Directive) -> str:
    """Describe the values that the directive accepts."""
    if directive.type is CmapType.STRING:
        return ", ".join(f"`{word}`" for word in directive.choices) or "text"
    if directive.minimum == directive.maximum:
        return f"`{directive.minimum}`"
    if MEANINGS[place(directive)].startswith("1: "):
        return "`0`, `1`"
    numbers = "number" if directive.maximum > 2**31 else f"{directive.minimum} to {directive.maximum}"
    return f"{numbers}, or {directive.aliases_text}" if directive.aliases_text else numbers


def configuration_page() -> str:
    """Return the text of docs/configuration.md."""
    supported = [directive for directive in SCHEMA.directives if directive.status is not Status.IGNORED]
    lines = [CONFIGURATION_HEAD]
    for section, about in SECTIONS.items():
        rows = [
            (f"`{one.key}`", values(one), one.default, takes_effect(one), MEANINGS[place(one)])
            for one in supported
            if one.section == section
        ]
        lines += [f"## {section}", "", about, ""]
        if rows:
            lines += [*table(("key", "value", "default", "takes effect", "description"), rows), ""]
    ignored: dict[str, list[str]] = {}
    for one in SCHEMA.directives:
        if one.status is Status.IGNORED:
            ignored.setdefault(one.note, []).append(f"`{place(one)}`")
    for section, note in IGNORED_SECTIONS.items():
        ignored.setdefault(note, []).append(f"section `{section}`")
    lines += ["## Keys that are accepted and ignored", ""]
    lines += ["These keys cause a warning, unless their value disables the feature. So does an unknown key.", ""]
    lines += table(("keys", "reason and advice"), [(", ".join(keys), note) for note, keys in ignored.items()])
    return "\n".join(lines) + "\n"


def takes_effect(directive: Directive) -> str:
    """Describe what a new value needs to take effect."""
    usual = TAKES_EFFECT[directive.reload]
    return f"{usual}; with knet reload" if place(directive) in KNET_PROTECTION and usual != "reload" else usual


METRICS_HEAD: Final = """\
# Metrics

`totemctl stats --prometheus` prints these metrics; [Monitoring](monitoring.md) explains how to collect them. Names and
labels are stable across versions. `node_id` is a node's id, and `node` its name, or its address if it has no name.

`totemd_up` is 1 if the daemon has replied. If it is 0, no other metric is printed.
"""


def metrics_page() -> str:
    """Return the text of docs/metrics.md."""
    told = decode_metrics({"metrics": [{**description(metric), "value": None} for metric in METRICS]})
    sections = {
        "Compatible with ha_cluster_exporter": "For dashboards and alerts that were written for corosync.",
        "The ring and its links": "The view of the node that is queried.",
        "Health, files and locks": "The results and inputs of the [health checks](health.md).",
        "Counters": "Counters (`..._total`) start at 0 when the daemon starts. The other metrics are gauges.",
    }
    compatible = [family for family in FAMILIES if family.name.startswith("ha_cluster_")]
    rows = [
        [(family.name, family.labels, family.help) for family in compatible],
        [(family.name, family.labels, family.help) for family in FAMILIES if family not in compatible],
        [(gauge.name, gauge.labels, gauge.help) for gauge in GAUGES],
        [(name_of(metric), labels_of(metric), metric.help) for metric in told],
    ]
    lines = [METRICS_HEAD]
    for (heading, about), found in zip(sections.items(), rows, strict=True):
        cells = [(f"`{name}`", ", ".join(f"`{label}`" for label in labels), text) for name, labels, text in found]
        lines += [f"## {heading}", "", about, "", *table(("metric", "labels", "description"), cells), ""]
    return "\n".join([*lines, DROP_REASONS])


DROP_REASONS: Final = """\
## Drop reasons

The labels of `totemd_dropped_total`, `totemd_groups_dropped_total` and `totemd_sealing_total` say why a datagram or
message was dropped. These are the less obvious ones. In a label, "sealed" means encrypted.

| label | meaning |
|---|---|
| `absurd stamp` | A sequencer refused a submission, and named a timestamp that is out of range. |
| `bad event of the history`, `bad message about the history` | A peer sent malformed data for `totemctl history`. |
| `changes committed before all have prepared` | A configuration change was committed before all nodes voted for it. |
| `changes record of another version` | A peer sent a configuration version other than the agreed one. |
| `changes sender is no member` | A configuration change message came from a node outside the ring. |
| `commit token members not ascending` | A commit token's members are not sorted by node id, or one is repeated. |
| `compressed by NAME, which this node cannot read` | This node lacks the sender's knet compression library. |
| `compressed, and damaged or too long` | A knet packet could not be decompressed. |
| `contents are not what was announced` | State transferred from a peer does not match its SHA-256 digest. |
| `cpg old down list truncated` | A list of departed nodes, in the CPG format of corosync before 3.0, is too short. |
| `node does not have this address` | A knet packet came from an address or link not configured for its sender. |
| `nodelist of an unknown form` | A peer's nodelist is truncated or has an unknown format version. |
| `ruling for an unknown reason` | A peer rejected this node's handshake with an unknown rejection code. |
| `sealed by a node that is not in the nodelist` | The datagram was decrypted, but its sender is not in the nodelist. |
| `sealed, but the ring is open here (secauth, crypto_cipher)` | The sender has encryption on; this node has it off. |
| `too long to be sent` | An outgoing packet needs more fragments than knet allows. |
| `transfer: piece beyond the contents` | A chunk of a state transfer has an invalid offset or size. |
| `unknown kind of sealed datagram` | An encrypted datagram has an unknown type in its header. |
| `votequorum nodeinfo for another node` | A node reported another node's votes instead of its own. |
| `votequorum sender is no member` | A votequorum message came from a node outside the ring. |
"""

COMMANDS_HEAD: Final = """\
# Commands

This page is generated from `--help`, as the man pages are. [`totemctl`](#totemctl) is the administration tool,
[`totemd`](#totemd) the daemon, [`totemd-files`](#totemd-files) the store and mount of the shared files, and
[`totemd-services`](#totemd-services) the runner of highly available services.

## Common options

`--socket`, `--json` and `--change-id` may stand before or after the subcommand. For `totemctl files` and
`totemctl lock`, `--socket` names the store's socket (default: `$TOTEMD_FILES_SOCKET` or
`/run/totemd-files/files.sock`). The following options apply to the commands whose synopsis names them.

{options}

A duration may have units, here and in the API, the web UI and definitions: `500ms`, `90s`, `1h30m`, `3d`, `2w`.
A plain number is in seconds, unless the name says `ms`.

If you repeat an option that takes one value, such as `--interface`, the command uses the last value and prints a
warning. With `--json`, it prints that warning only after it has succeeded.

You may abbreviate a long option as long as only one option begins that way; otherwise it is a usage error. Scripts must
write options in full, because a new option can make an abbreviation ambiguous.

## Exit statuses

Every command exits with 64 after a usage error. The general statuses apply to each `totemctl` command that states no
others.

{statuses}

## Aliases

`totemctl help service add` and `totemctl service help add` mean `totemctl service add --help`, and likewise for every
command. `totemctl version` means `totemctl --version`. These commands have further names, with the same options:

{aliases}
"""

EXIT_STATUSES: Final = {
    "general": EXIT_HELP,
    "cluster changes": CHANGE_EXIT_HELP,
    "shared files": FILES_EXIT_HELP,
    "service changes": SERVICE_EXIT_HELP,
}
COMMON_FROM: Final = 8
"""An option that this many commands describe in the same words is described once."""
LINKED_FROM: Final = 6
"""A repeated description of this many words becomes a link. A shorter one is quicker to read in place."""
USAGE_STATUS: Final = re.compile(r",\s64\susage\serror")
JSON_KEYS: Final = re.compile(r"(?:^.* has these keys:\n+(?:  .*\n+)+)+", re.MULTILINE)

Described = dict[str, manuals.Command]
"""The command in whose section each text first appeared."""


def markdown_text(text: str) -> str:
    """Escape the characters of a help text that Markdown would interpret, except inside backticks."""
    parts = text.split("`")
    parts[::2] = [re.sub(r"([*\[\]\\])", r"\\\1", part).replace("<", "&lt;") for part in parts[::2]]
    return "`".join(parts)


def help_paragraphs(text: str) -> Iterator[str]:
    """Yield a help text as Markdown paragraphs. Indented lines, such as examples, become code blocks."""
    for paragraph in re.split(r"\n\s*\n|\n(?=Exit status:|examples?:)", text.strip("\n")):
        paragraph = re.sub(r"^examples?:\n(?=  )", "", paragraph)
        for indented, group in itertools.groupby(paragraph.splitlines(), lambda line: line.startswith("  ")):
            block = "\n".join(line.rstrip() for line in group)
            yield f"```text\n{textwrap.dedent(block)}\n```" if indented else markdown_text(block)


def argument_name(action: argparse.Action) -> str:
    """Return an option or positional argument as it is typed, with the placeholder for its value."""
    value = manuals._value(action) if manuals._takes_value(action) else ""
    return f"{', '.join(action.option_strings)} {value}".strip()


def argument_row(action: argparse.Action, command: manuals.Command) -> tuple[str, str]:
    """Return an argument's name and description, for a table."""
    # A pipe inside a code span of a table is rendered differently by forges and by MkDocs.
    name = f"`{argument_name(action)}`".replace("|", "`, `")
    return name, markdown_text(" ".join(manuals._help(action, command.parser).split()))


def command_link(command: manuals.Command, first_word: int = 1) -> str:
    """Return a link to a command's section, which names the command from `first_word` on."""
    return f"[`{' '.join(command.words[first_word:] or command.words)}`](#{'-'.join(command.words)})"


def repeats_synopsis(block: str, command: manuals.Command) -> bool:
    """Return whether a block is an example of the bare command, with at most a name."""
    return bool(re.fullmatch(rf"```text\n{' '.join(command.words)}( [a-z]+)?\n```", block))


def notes(command: manuals.Command, described: Described) -> Iterator[str]:
    """Yield the paragraphs of a command's epilog, without what the page states elsewhere."""
    shared = {markdown_text(text): kind for kind, text in EXIT_STATUSES.items()}
    epilog = command.parser.epilog or ""
    if keys := JSON_KEYS.search(epilog):
        first = described.setdefault(keys[0], command)
        if first is not command:
            epilog = epilog.replace(keys[0], "")
            yield f"With --json, the output is that of {command_link(first)}."
    for paragraph in help_paragraphs(epilog):
        if paragraph in shared:
            if shared[paragraph] != "general":
                yield f"Exit status: as for [{shared[paragraph]}](#exit-statuses)."
        elif not repeats_synopsis(paragraph, command):
            yield USAGE_STATUS.sub("", paragraph)


def argument_blocks(
    command: manuals.Command, options: Sequence[argparse.Action], described: Described
) -> Iterator[str]:
    """Yield the descriptions of a command's arguments, with links for the options that an earlier command has."""
    rows = [argument_row(action, command) for action in command.positionals() if action.help]
    repeated: dict[str, list[str]] = {}
    for action in options:
        row = argument_row(action, command)
        first = described.setdefault(" ".join(row), command)
        if first is command or len(row[1].split()) < LINKED_FROM:
            rows.append(row)
        else:
            repeated.setdefault(command_link(first), []).append(f"`{action.option_strings[-1]}`")
    rows += [(", ".join(flags), f"as for {link}") for link, flags in repeated.items()]
    if len(rows) == 1:
        yield ": ".join(rows[0])
    elif rows:
        yield "\n".join(table(("argument", "description"), rows))


def command_section(command: manuals.Command, common: Sequence[tuple[str, str]], described: Described) -> Iterator[str]:
    """Yield the Markdown blocks that describe one command. The options in `common` appear only in its synopsis."""
    parser, name = command.parser, " ".join(command.words)
    options = [action for action in manuals._own_options(command) if argument_row(action, command) not in common]
    synopsis = [name, "[OPTIONS]"] if options else [name]
    synopsis += [f"[{argument_name(action)}]" for action in manuals._own_options(command) if action not in options]
    for action in command.positionals():
        optional = action.nargs in ("?", "*")
        word = argument_name(action) + (" ..." if action.nargs in ("*", "+") else "")
        synopsis.append(f"[{word}]" if optional else word)
    yield f"{'#' * (min(len(command.words), 3) + 1)} {name}"
    if synopsis != [name]:
        yield f"`{' '.join(synopsis)}{' COMMAND ...' if command.children else ''}`"
    yield from help_paragraphs(parser.description or command.brief)
    yield from argument_blocks(command, options, described)
    if name == "totemctl":
        # The page's table of contents. A group needs no summaries, because its commands follow it directly.
        rows = [(command_link(child), markdown_text(child.brief)) for child in command.children]
        yield "\n".join(table(("command", "description"), rows))
    elif command.children:
        yield f"Commands: {', '.join(command_link(child, -1) for child in command.children)}."
    yield from notes(command, described)


def commands_page() -> str:
    """Return the text of docs/commands.md."""
    programs = manuals.programs()
    commands = [
        command
        for name in ("totemctl", "totemd", "totemd-files", "totemd-services")
        for command in programs[name].walk()
    ]
    uses = Counter(argument_row(action, command) for command in commands for action in manuals._own_options(command))
    common = sorted(row for row, count in uses.items() if count >= COMMON_FROM)
    statuses = [(kind, " ".join(USAGE_STATUS.sub("", text).split()[2:])) for kind, text in EXIT_STATUSES.items()]
    aliases = [(f"`{name}`", ", ".join(f"`{alias}`" for alias in others)) for name, others in ALIASES.items()]
    head = COMMANDS_HEAD.format(
        aliases="\n".join(table(("command", "aliases"), aliases)),
        options="\n".join(table(("option", "description"), common)),
        statuses="\n".join(table(("kind", "statuses"), statuses)),
    )
    described: Described = {}
    blocks = [block for command in commands for block in command_section(command, common, described)]
    return head + "".join(f"\n{block}\n" for block in blocks)


OPERATIONS_HEAD: Final = """\
# Operations and roles

Each management operation has one implementation, which `totemctl`, the [HTTP API](http-api.md) and the
[web UI](web.md) share. The role is the lowest that an [API token](api-tokens.md) needs. Routes are below `/api/v1`.

"""

OPERATION_NAMES: Final = {
    "cluster invite --replace NODE": "Replace a node",
    "node remove NODE": "Remove a node",
    "node set NODE": "Change a node",
    "node readmit NODE": "Readmit a node",
    "node drain NODE": "Drain a node",
    "node undrain NODE": "Undrain a node",
    "node usage": "Show the hosts' usage",
    "reload": "Reload the configuration",
    "token create NAME": "Create an API token",
    "token list": "List the API tokens",
    "token revoke NAME": "Revoke an API token",
    "firewall status": "Show the firewall",
    "cluster config diff FILE": "Compare configurations",
    "cluster config validate FILE": "Validate a configuration",
    "cluster config rollback VERSION": "Roll back the configuration",
    "cluster link list": "List the links",
    "cluster witness status": "Show the witness",
    "cluster witness takeover": "Take over the witness's vote",
    "cluster recover": "Recover the cluster",
    "files rm PATH": "Delete a file",
    "files mv PATH TO": "Move a file",
    "files ln TO PATH": "Create a symbolic link",
    "service set NAME": "Edit a service",
    "service start NAME": "Start a service",
    "service stop NAME": "Stop a service",
    "service restart NAME": "Restart a service",
    "service move NAME NODE": "Move a service",
    "service remove NAME": "Remove a service",
    "service takeover NAME": "Take over a service",
    "service maintenance on NAME": "Begin a service's maintenance",
    "service maintenance off NAME": "End a service's maintenance",
}
"""Full names, by command, for the titles that are clear only beside their object in the web UI."""


def operations_page() -> str:
    """Return the text of docs/operations.md."""
    remote = []
    local: dict[str, list[tuple[str, str]]] = {}
    for each in catalogue.declarations():
        named = (OPERATION_NAMES.get(each.command, each.title), f"`totemctl {each.command}`" if each.command else "")
        if each.local:
            local.setdefault(each.local, []).append(named)
        else:
            remote.append((*named, f"`{(each.node_route or each.route).replace('*', '')}`", each.role))
    lines = [*table(("operation", "command", "route", "role"), remote), "", "## Only on the host", ""]
    rows = [(*named, "As above." if at else reason) for reason, same in local.items() for at, named in enumerate(same)]
    lines += ["No API token can run these, whatever its role.", "", *table(("operation", "command", "reason"), rows)]
    return OPERATIONS_HEAD + "\n".join(lines) + "\n"


PAGES: Final = {
    "commands.md": commands_page,
    "configuration.md": configuration_page,
    "limits.md": limits_page,
    "metrics.md": metrics_page,
    "operations.md": operations_page,
}


def main(directory: Path) -> None:
    """Write all generated pages into `directory`."""
    for name, page in PAGES.items():
        (directory / name).write_text(page())
        print(directory / name)


if __name__ == "__main__":
    main(Path(sys.argv[1]) if len(sys.argv) > 1 else DOCS)
