"""docs/configuration.md, docs/limits.md and docs/metrics.md, from the tables that the daemon itself uses: `make pages`.

Values, defaults and bounds come from the code. What a key or a limit means is told here, where it costs a running
daemon no memory; a test asks for a line about each.
"""

import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from totemd import limits
from totemd.client.metrics import decode_metrics
from totemd.client.prometheus import FAMILIES, labels_of, name_of
from totemd.config.directives import IGNORED_SECTIONS, SCHEMA
from totemd.config.knet import DEFAULT_PORT
from totemd.config.model import JOIN_PORT_DEFAULT, CmapType
from totemd.config.quorum import PEER_EXPECTED_VOTES_MAX
from totemd.config.reload import KNET_PROTECTION
from totemd.config.schema import Directive, Reload, Status
from totemd.config.transport import link_port
from totemd.daemon.net.host_prober import NOBODYS_PORT
from totemd.diagnosis.doctor.network import PORT_DISTANCE
from totemd.node.reporting.metrics import METRICS, description
from totemd.web.paths import PORT as PAGE_PORT

DOCS: Final = Path(__file__).parents[1] / "docs"

SECTIONS: Final = {
    "totem": "The ring: its nodes' transport, key and timeouts.",
    "totem.interface": "Addresses and ports. Written `interface { ... }` inside of `totem`; rarely needed.",
    "nodelist.node": "One for each node, inside of `nodelist`.",
    "removed.node": "One for each node that was taken out of a managed cluster, inside of `removed`.",
    "quorum": "Who counts votes, and by which rules; votequorum(5) explains the options.",
    "quorum.device": "The quorum device, inside of `quorum`: corosync-qdevice reads the rest of it by itself.",
    "logging": "Where log lines go, and which.",
    "logging.logger_subsys": "The same for one subsystem, inside of `logging`: `TOTEM`, `QUORUM`, `CPG` ...",
    "system": "The daemon as a process.",
    "uidgid": "Who may use the daemon's sockets besides root and the daemon's own user. One for each, also in files of "
    "`uidgid.d` beside corosync.conf.",
    "readers": "totemd's own: who may [only look](service.md#who-may-ask-the-daemon), monitoring for example. corosync "
    "takes a file that has this section, and does nothing about it.",
}
"""In the page's order, with what stands below the headings."""

OWN: Final = "totemd's own: "
KNET: Final = "transport knet: "
ELSEWHERE: Final = "as in section logging"

MEANINGS: Final = {
    "totem.version": "the format of this file",
    "totem.transport": "`udp`: multicast; `udpu`: one datagram for each other node, for networks without multicast; "
    "`knet`: the same on up to eight links",
    "totem.cluster_name": "the multicast address follows from it, so clusters in one network need different ones",
    "totem.config_version": "rises with each change: where files differ, the highest counts",
    "totem.clear_node_high_bit": "node ids made from IPv4 addresses have their highest bit cleared",
    "totem.crypto_cipher": "encrypt and authenticate each packet by this cipher (chacha20 is totemd's own, and not for "
    "knet, which needs crypto_hash as well)",
    "totem.secauth": "`on`: the same with aes256. With knet, a file that says nothing about encryption gets a warning",
    "totem.keyfile": "the key of a sealed ring",
    "totem.cluster_id": OWN + "it makes the cluster a managed one; written by `totemctl cluster create`",
    "totem.cluster_uuid": "written by pcs, for itself",
    "totem.join_port": OWN + "the TCP port at which a member hears nodes that come with a ticket",
    "totem.ip_version": "which address is taken of a name that has several",
    "totem.ip_dscp": "the DSCP field of the packets' IP headers, for switches and routers",
    "totem.netmtu": "the largest packet of the ring, in bytes: a datagram but with knet, which splits it",
    "totem.crypto_model": KNET + "whatever it says, totemd's own",
    "totem.crypto_hash": KNET + "authenticate each packet by this hash",
    "totem.key": KNET + "the key itself, instead of `keyfile`",
    "totem.link_mode": KNET + "`passive`: one link at a time; `active`: all of them; `rr`: one after the other",
    "totem.knet_pmtud_interval": KNET + "seconds between two looks how large datagrams may be",
    "totem.knet_mtu": KNET + "how large they are, headers included, if it is not to be found out",
    "totem.knet_compression_model": KNET + "compress packets; other nodes may do otherwise",
    "totem.knet_compression_threshold": KNET + "bytes from which on packets are compressed",
    "totem.knet_compression_level": KNET + "how hard, as the model counts it",
    "totem.interface.knet_link_priority": KNET + "of the links that work the one with the highest is used",
    "totem.interface.knet_ping_interval": KNET + "ms between two pings",
    "totem.interface.knet_ping_timeout": KNET + "ms without an answer after which a link is down",
    "totem.interface.knet_ping_precision": KNET + "over how many pings the latency is averaged",
    "totem.interface.knet_pong_count": KNET + "answers in a row, and one more, after which a link is up",
    "totem.interface.knet_transport": KNET + "`sctp` is refused: knet itself gives it up",
    "totem.token": "ms without the token after which a new ring is formed. With `token_coefficient` added it is also "
    "the failure timeout, unless `silence` is set or a managed cluster leaves `token` out",
    "totem.token_coefficient": "ms that `token` grows by for each node beyond two",
    "totem.token_retransmits_before_loss_const": "how often the token is sent again in that time",
    "totem.token_retransmit": "ms after which the token is sent again",
    "totem.hold": "ms for which the token of an idle ring rests",
    "totem.join": "ms after which a node that looks for others says so again",
    "totem.send_join": "ms over which nodes spread what they say first, so that many do not speak at once",
    "totem.consensus": "ms after which a node that does not agree about the members is left out",
    "totem.merge": "ms after which a ring without messages shows itself to others",
    "totem.downcheck": "ms between two looks whether this node's address is there",
    "totem.fail_recv_const": "rotations without a message that is missing, after which a node counts as deaf",
    "totem.seqno_unchanged_const": "rotations without a new message, after which the token rests",
    "totem.heartbeat_failures_allowed": "notice a lost token after so many retransmissions, if that is earlier",
    "totem.max_network_delay": "ms that are added to that time",
    "totem.window_size": "packets that all nodes may send in one rotation",
    "totem.max_messages": "packets that one node may send with the token",
    "totem.miss_count_const": "visits of the token before a missing message is asked for",
    "totem.token_warning": "percent of `token` after which a late token is logged; 0: never",
    "totem.block_unlisted_ips": "`no`: packets are read from addresses outside of the nodelist, too",
    "totem.cancel_token_hold_on_retransmit": "`yes`: the token does not rest while messages are sent again",
    "totem.silence": OWN + "the failure timeout: ms for which a host may be unreachable before the others go on "
    "without it. An explicit value always wins. Without one it is the effective token timeout, except in a managed "
    "cluster without an explicit `token`: 1 s, 5 s in guests. A ring uses the longest of its members. At least 500, or "
    "0, which turns the failure detector, the quorum lease and quarantine off for the whole ring",
    "totem.direct_token": OWN + "lend an idle ring's token to whoever wants to send; for rings without corosync nodes",
    "totem.interface.linknumber": "which link; the only one is 0 but with knet",
    "totem.interface.bindnetaddr": "without effect but for a warning if it does not fit this node's address",
    "totem.interface.mcastaddr": "the ring's multicast address",
    "totem.interface.broadcast": "`yes`: broadcast instead of multicast",
    "totem.interface.mcastport": "the ring's port; `udp` also sends from the one below it",
    "totem.interface.ttl": "how many routers multicasts may pass, plus one",
    "nodelist.node.ring#_addr": "the node's address, or a name for it, as `ring0_addr`; with knet one for each link",
    "nodelist.node.nodeid": "the node's number, which nobody else may have",
    "nodelist.node.name": "what people and commands call the node",
    "nodelist.node.quorum_votes": "the node's votes; 0: it is a member and does not count",
    "nodelist.node.uuid": OWN + "the node's identity; written by `totemctl cluster`",
    "nodelist.node.public_key": OWN + "the same",
    "nodelist.node.joining_votes": OWN + "the votes that it will have as a member; written by `totemctl cluster`",
    "nodelist.node.leaving": OWN + "it is taken out as soon as it has left; written by `totemctl cluster`",
    "removed.node.nodeid": OWN + "the number, which is not given again",
    "removed.node.name": OWN + "what it was called",
    "removed.node.uuid": OWN + "the identity, which is not let in again",
    "removed.node.version": OWN + "the version of the configuration that took it out",
    "quorum.provider": "without it nobody counts votes",
    "quorum.expected_votes": "the votes of the whole cluster",
    "quorum.two_node": "1: of two nodes one alone has quorum; have a node that is missed fenced",
    "quorum.wait_for_all": "1: after a start there is no quorum before all nodes have been seen at once",
    "quorum.last_man_standing": "1: nodes that are lost one after the other are no longer expected",
    "quorum.last_man_standing_window": "ms for which a smaller ring must hold for that",
    "quorum.auto_tie_breaker": "1: of two equal halves one has quorum",
    "quorum.auto_tie_breaker_node": "which: that with the `lowest` or `highest` node id, or the first of a list of ids",
    "quorum.allow_downscale": "1: nodes that leave cleanly are no longer expected",
    "quorum.expected_votes_tracking": "1: the highest number of votes ever seen is expected, also after a restart",
    "quorum.device.model": "`net`: corosync-qdevice asks a corosync-qnetd elsewhere",
    "quorum.device.votes": "the device's votes",
    "quorum.device.timeout": "ms after which the votes of a silent device are lost",
    "quorum.device.sync_timeout": "the same while a ring forms",
    "quorum.device.master_wins": "1: a node with the device's votes has quorum at once, whatever the others have",
    "logging.timestamp": "`off`: no time in the lines of log file and standard error",
    "logging.to_stderr": "to standard error; the journal, under systemd",
    "logging.to_syslog": "to syslog",
    "logging.to_logfile": "to a file",
    "logging.logfile": "which; in a managed cluster below /var/log",
    "logging.logfile_priority": "the least urgent lines that go to the file",
    "logging.syslog_priority": "the least urgent lines that go elsewhere",
    "logging.syslog_facility": "syslog's name for the kind of program",
    "logging.debug": "`on`: all lines",
    "logging.logger_subsys.subsys": "which subsystem",
    "logging.logger_subsys.to_stderr": ELSEWHERE,
    "logging.logger_subsys.to_syslog": ELSEWHERE,
    "logging.logger_subsys.to_logfile": ELSEWHERE,
    "logging.logger_subsys.logfile": ELSEWHERE,
    "logging.logger_subsys.logfile_priority": ELSEWHERE,
    "logging.logger_subsys.syslog_priority": "the least urgent lines of this subsystem",
    "logging.logger_subsys.syslog_facility": ELSEWHERE,
    "logging.logger_subsys.debug": "`on`: all lines of this subsystem",
    "system.qb_ipc": OWN + "`no`: corosync's tools and libraries are not served",
    "system.qb_ipc_type": "how: by shared memory, or by sockets",
    "system.sched_rr": "`yes`: the daemon runs at real-time priority, where it may",
    "system.priority": "else its nice value: `max`, `min`, or -20 to 19",
    "system.busy_poll_us": OWN + "microseconds for which the daemon keeps its processor after each packet, waiting for "
    "the next: less delay if a processor is to spare, else more",
    "system.state_dir": "the directory of what the node has to remember",
    "uidgid.uid": "a user, by name or number",
    "uidgid.gid": "a group, by name or number",
    "readers.uid": "users, by name or number, with blanks between them",
    "readers.gid": "groups, likewise",
}
"""What each key that totemd obeys does, by section and key."""

TAKES_EFFECT: Final = {
    Reload.EFFECTIVE: "reload",
    Reload.RESTART: "restart",
    Reload.TOGETHER: "restart of all",
}

CONFIGURATION_HEAD: Final = """\
# Configuration

totemd reads `/etc/corosync/corosync.conf`. It has the format of corosync.conf(5): `key: value` in sections in braces.
`totemd -t` checks a file and names each mistake by line and key.

In a [managed cluster](clusters.md#change-the-configuration) change it by `totemctl cluster config edit`. In a
[ring configured by hand](corosync.md#change-it) edit the file on each node, then `totemctl reload`. "Takes effect" says
what a new value needs: the *reload*, a *restart* of the daemon, or a *restart of all* nodes together.
"""

LIMITS: Final[Sequence[tuple[str, str, str]]] = (
    ("Nodes of a ring", "PROCESSOR_COUNT_MAX", "made for 3 to 32, and measured with as many"),
    ("Votes of a node in a managed cluster", "VOTES_MAX", ""),
    ("Removed nodes that a cluster remembers", "REMOVED_NODES_MAX", "of more the oldest is forgotten"),
    ("How long a ticket may be valid", "TICKET_TTL_MAX_S", ""),
    ("A message", "CPG_DATA_MAX", "libcpg cuts larger ones into parts by itself"),
    ("A process group's name", "CPG_NAME_MAX", ""),
    ("Group memberships of one node's processes", "CPG_PROCESSES_PER_NODE_MAX", ""),
    ("Group memberships in the cluster", "CPG_PROCESSES_MAX", ""),
    ("Programs connected to totemd's own socket", "CLIENTS_MAX", "fewer if the daemon may not open so many files"),
    ("Programs connected by corosync's libraries", "QB_CLIENTS_MAX", "each takes 3 MiB of shared memory"),
    ("Subscriptions and groups of one connection", "SUBSCRIPTIONS_MAX", ""),
    (
        "Connections of users who may only look",
        "READERS_MAX",
        f"all together, with {limits.READER_SUBSCRIPTIONS_MAX} subscriptions each",
    ),
    (
        "Bytes that wait for a program",
        "CLIENT_BACKLOG_BYTES_MAX",
        f"if it has read nothing for {limits.CLIENT_SILENCE_MAX_S:g} s; one that goes on reading is only slowed down",
    ),
    (
        "Bytes that wait for all programs",
        "CLIENTS_BACKLOG_BYTES_MAX",
        "beyond it the one with the most is disconnected",
    ),
    ("Events of one node in the cluster's history", "HISTORY_BYTES_PER_NODE_MAX", "some hundred; the oldest go first"),
    ("Keys of the configuration map", "CMAP_KEYS_MAX", ""),
    ("A key of the configuration map", "CMAP_KEY_MAX", "characters"),
    ("A value of the configuration map", "CMAP_VALUE_MAX", ""),
    ("Keys and values of the configuration map together", "CMAP_BYTES_MAX", ""),
)
"""What people may meet: what it is, its name in `totemd.limits`, and a remark. The rest are bounds of the protocol."""


def place(directive: Directive) -> str:
    """Section and key, as in the cmap."""
    return f"{directive.section}.{directive.key}"


def values(directive: Directive) -> str:
    """What may be written."""
    if directive.type is CmapType.STRING:
        return ", ".join(f"`{word}`" for word in directive.choices) or "text"
    if directive.minimum == directive.maximum:
        return f"`{directive.minimum}`"
    if MEANINGS[place(directive)].startswith("1: "):
        return "`0`, `1`"
    numbers = "number" if directive.maximum > 2**31 else f"{directive.minimum} to {directive.maximum}"
    return f"{numbers}, or {directive.aliases_text}" if directive.aliases_text else numbers


def table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> Iterator[str]:
    """Lines of a table."""
    yield f"| {' | '.join(head)} |"
    yield "|" + "---|" * len(head)
    for row in rows:
        yield f"| {' | '.join(cell.replace('|', chr(92) + '|') for cell in row)} |"


def configuration_page() -> str:
    """docs/configuration.md."""
    obeyed = [directive for directive in SCHEMA.directives if directive.status is not Status.IGNORED]
    lines = [CONFIGURATION_HEAD]
    for section, about in SECTIONS.items():
        rows = [
            (f"`{one.key}`", values(one), one.default, takes_effect(one), MEANINGS[place(one)])
            for one in obeyed
            if one.section == section
        ]
        lines += [f"## {section}", "", about, ""]
        lines += [*table(("key", "value", "default", "takes effect", "what it does"), rows), ""]
    ignored: dict[str, list[str]] = {}
    for one in SCHEMA.directives:
        if one.status is Status.IGNORED:
            ignored.setdefault(one.note, []).append(f"`{place(one)}`")
    for section, note in IGNORED_SECTIONS.items():
        ignored.setdefault(note, []).append(f"section `{section}`")
    lines += ["## What is accepted and does nothing", ""]
    lines += ["A warning says so, unless the value asks for nothing. A key that nobody knows is a warning, too.", ""]
    lines += table(("keys", "why, and what to do"), [(", ".join(keys), note) for note, keys in ignored.items()])
    return "\n".join(lines) + "\n"


def takes_effect(directive: Directive) -> str:
    """What a new value needs."""
    usual = TAKES_EFFECT[directive.reload]
    return f"{usual}; with knet reload" if place(directive) in KNET_PROTECTION and usual != "reload" else usual


def shown(name: str) -> str:
    """A limit's value with its unit, by the end of its name."""
    value = getattr(limits, name)
    if name.endswith("_S"):
        return f"{value / 86400:g} days" if value >= 86400 else f"{value:g} s"
    if "BYTES" in name or "SIZE" in name or name in ("CPG_DATA_MAX", "CPG_NAME_MAX", "CMAP_VALUE_MAX"):
        for unit, size in (("GiB", 2**30), ("MiB", 2**20), ("KiB", 2**10)):
            if value % size == 0:
                return f"{value // size} {unit}"
        return f"{value:,} bytes".replace(",", " ")
    return f"{value:,}".replace(",", " ")


def limits_page() -> str:
    """docs/limits.md."""
    ports = (
        (f"UDP {DEFAULT_PORT}", f"the ring; sent from {DEFAULT_PORT - 1} with `transport: udp`", "`mcastport`"),
        (
            f"UDP {link_port(DEFAULT_PORT, 1)}, {link_port(DEFAULT_PORT, 2)} ...",
            "links 1, 2 ... of a managed cluster with [several networks](clusters.md#several-networks), likewise",
            "`mcastport`",
        ),
        (
            f"UDP {DEFAULT_PORT + 1}, {DEFAULT_PORT + 2} ...",
            "links 1, 2 ... with `transport: knet`",
            "the link's `mcastport`",
        ),
        (f"UDP {DEFAULT_PORT + NOBODYS_PORT}", "is a silent machine still there? Nothing listens", "`mcastport`"),
        (f"TCP {JOIN_PORT_DEFAULT}", "nodes that join with a ticket; open while one is valid", "`join_port`"),
        (
            f"UDP {DEFAULT_PORT + PORT_DISTANCE}",
            "`totemctl cluster doctor`, while it runs; for further links as far above theirs",
            "`doctor --port`",
        ),
        (f"TCP {PAGE_PORT}", "[the page](web.md), for browsers of this machine alone", "`web serve --port`"),
    )
    lines = ["# Ports and limits", "", "## Ports", ""]
    lines += ["All but the last are between the nodes, on the ring's own addresses.", ""]
    lines += [*table(("port", "for", "changed by"), ports), ""]
    lines += [
        "Local programs use `/run/totemd/totemd.sock`, corosync's libraries their own sockets. The cluster's files",
        "have `/run/totemd-files/files.sock`.",
        "",
        "## Limits",
        "",
        "[The cluster's files](files.md#limits) have limits of their own.",
        "",
    ]
    rows = [(what, shown(name), remark) for what, name, remark in LIMITS]
    rows.append(
        ("Expected votes in a ring with corosync nodes", str(PEER_EXPECTED_VOTES_MAX), "corosync counts in 8 bits")
    )
    lines += table(("what", "at most", "remark"), rows)
    return "\n".join(lines) + "\n"


METRICS_HEAD: Final = """\
# Metrics

What `totemctl stats --prometheus` prints; [Monitoring](monitoring.md) tells how Prometheus gets it. Names and labels
stay as they are in later versions. `node_id` is a node's number, `node` its name, or its address if it has none.

`totemd_up` is 1 if the daemon has answered. If it is 0, there is nothing else.
"""


def metrics_page() -> str:
    """docs/metrics.md."""
    told = decode_metrics({"metrics": [{**description(metric), "value": None} for metric in METRICS]})
    sections = {
        "As ha_cluster_exporter has them": "For dashboards and alerts that were made for corosync.",
        "The ring and its links": "As this node sees them.",
        "Counters": "What the daemon has counted since its start (`..._total`), and what it measures.",
    }
    theirs = [family for family in FAMILIES if family.name.startswith("ha_cluster_")]
    rows = [
        [(family.name, family.labels, family.help) for family in theirs],
        [(family.name, family.labels, family.help) for family in FAMILIES if family not in theirs],
        [(name_of(metric), labels_of(metric), metric.help) for metric in told],
    ]
    lines = [METRICS_HEAD]
    for (heading, about), found in zip(sections.items(), rows, strict=True):
        cells = [(f"`{name}`", ", ".join(f"`{label}`" for label in labels), text) for name, labels, text in found]
        lines += [f"## {heading}", "", about, "", *table(("metric", "labels", "what it says"), cells), ""]
    return "\n".join(lines)


PAGES: Final = {"configuration.md": configuration_page, "limits.md": limits_page, "metrics.md": metrics_page}


def main(directory: Path) -> None:
    """Write the pages anew."""
    for name, page in PAGES.items():
        (directory / name).write_text(page())
        print(directory / name)


if __name__ == "__main__":
    main(Path(sys.argv[1]) if len(sys.argv) > 1 else DOCS)
