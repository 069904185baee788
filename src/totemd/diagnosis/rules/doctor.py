"""The rules of `totemctl doctor`. It calls a critical finding a problem, and a warning advice."""

from functools import partial
from typing import Final

from totemd.diagnosis.rules.ring import DOCTOR
from totemd.diagnosis.rules.rule import Outcome, Rule, Severity

_problem = partial(Rule, severity=Severity.CRITICAL)
_unknown = partial(Rule, outcome=Outcome.UNKNOWN)

_SNOOPING: Final = (
    "a switch with {protocol} snooping stops forwarding multicast about 4 min 20 s after the last membership query, "
    "so if no device on the network sends queries, the cluster works at first and splits after a few minutes"
)
_QUERIER: Final = "enable an IGMP querier or disable snooping on the switches, or use transport: udpu"
_MTU: Final = "raise the MTU along the path, or lower totem.netmtu"
_TOO_SMALL: Final = (
    "{name} has MTU {mtu}; the ring's largest packet needs {needed} bytes. This node must fragment such packets, "
    "which is slower, and cannot receive them from nodes with a larger MTU"
)
_FIT: Final = "set totem.netmtu: {fitting} on all nodes, or raise their interfaces' MTU to {needed}"
_FIX_FILE: Final = "fix corosync.conf and check it with totemd -t; "
_WITNESS: Final = "witness, totemd's own tie-breaker ({adopt}totemctl cluster invite --witness)"
_NO_DEVICE: Final = (
    "the quorum device's vote (qnetd) does not cover the shared files and locks: if half of the nodes are down, "
    "the files are read-only and lock holders are stopped, even with quorum"
)
_LAST_REPLICA: Final = "the shared files are writable with {replicas}, but one more failure would make them read-only"
_MORE_REPLICAS: Final = "run replicas on three nodes (systemctl enable --now totemd-files)"

RULES: Final = {
    "configuration.unreadable": _problem("{error}", _FIX_FILE + "the checks that need this file were skipped"),
    "configuration.stale": _problem(
        "{error}", _FIX_FILE + "until then, doctor uses the running daemon's configuration"
    ),
    "configuration.warning": Rule("{warning}", "correct that line; see corosync.conf(5)"),
    "service.corosync": _problem(
        "corosync.service is needed by {units}, but cannot start while the daemon runs as totemd.service",
        "run `{command}`, on one node at a time; on a stopped node, omit --now",
        "totemctl replace-corosync --now",
    ),
    "names.unresolved": _problem(
        "{name} cannot be resolved: {error}",
        "add the node's host name to /etc/hosts, or use its IP address in the nodelist",
    ),
    "names.loopback": _problem(
        "{name} resolves to the loopback address {address}",
        "remove {name} from the loopback line of /etc/hosts, or use its IP address in the nodelist",
    ),
    "address.missing": _problem(
        "no interface on this host has this node's ring address {address}",
        "assign this node's ring address to an interface (ip address add), or correct ring{link}_addr",
    ),
    "address.loopback": Rule(
        "{address} is on the loopback interface {name}, so nodes on other hosts cannot be reached",
        "unless this is a test, give the node a network address",
    ),
    "interface.down": _problem("{name} is down", "run `{command}`", "ip link set {name:quoted} up"),
    "interface.no_carrier": _problem(
        "interface {name} is up but has no carrier", "check the interface's cable, switch port or bonding setup"
    ),
    "interface.no_multicast": _problem(
        "interface {name} does not support multicast",
        "run `{command}`, or set transport: udpu in corosync.conf",
        "ip link set {name:quoted} multicast on",
    ),
    "mtu.interface": Rule(_TOO_SMALL, _FIT),
    "mtu.jumbo": _problem(_TOO_SMALL, _FIT),
    "mtu.probes": _problem("full-size packets {ways} {peer} are lost, small ones pass", _MTU),
    "mtu.pings": _problem("full-size packets are lost on the way to or from {peer}, but small ones pass", _MTU),
    "igmp.bridge": Rule(
        "the bridge {bridge} snoops multicast but is not a querier: " + _SNOOPING,
        "run `{command}` (one querier in the network is enough), or use transport: udpu",
        "echo 1 > /sys/class/net/{bridge:quoted}/bridge/multicast_querier",
    ),
    "igmp.too_short": _unknown(
        "it is too early to tell whether multicast keeps working: " + _SNOOPING,
        "run `{command}` on two nodes at once, or check again when the ring has been stable for 5 minutes",
        DOCTOR + " --seconds 300",
    ),
    "multicast.lost": _problem(
        "multicast {ways} {peer} is lost, but unicast works. Usual cause: " + _SNOOPING, _QUERIER
    ),
    "multicast.stopped": _problem(
        "multicast {way} {peer} stopped {after} into the test, for {gap}, but unicast kept arriving. "
        "Usual cause: " + _SNOOPING,
        _QUERIER,
    ),
    "multicast.lossy": _problem(
        "only {share:.0%} as many multicasts as unicasts {way} {peer} arrive",
        "check the multicast rate limits (storm control) of the switches, or use transport: udpu",
    ),
    "time-outs.no_lease": Rule(
        "{text}",
        "for fast failure detection, check on each node that it runs this version of totemd, and that heartbeats "
        "are not turned off (totem.silence: 0)",
    ),
    "time-outs.long": Rule(
        "{text}",
        "for faster failover, set totem.silence (the failure timeout, in ms) on all nodes, "
        "and adjust watchdog timeouts to match",
    ),
    "quorum.off": Rule("votes are not counted", "set quorum {{ provider: corosync_votequorum }} on all nodes"),
    "quorum.one_voter": Rule(
        "a witness is meant for two voting nodes, but this cluster has only one voting node",
        "add a second voting node: {command}",
        "totemctl cluster invite",
        "invite",
    ),
    "quorum.two_voters": Rule(
        "the cluster has only two voting nodes: if one fails, the other loses quorum",
        f"add a third node or a {_WITNESS}. Either two_node with fencing or a quorum device (qnetd) would also "
        "preserve quorum, but would not keep the shared files writable or locks held",
        manual="witness.md#add-a-witness",
    ),
    "quorum.device_of_two": Rule(
        _NO_DEVICE,
        f"to keep the shared files and locks working when a node fails, replace the quorum device with a {_WITNESS}",
        manual="witness.md#add-a-witness",
    ),
    "quorum.device": Rule(
        _NO_DEVICE,
        "if you use the shared files or cluster locks, keep a majority of the nodes running, not counting the "
        "quorum device",
    ),
    "ports.hidden": _unknown("UDP {port} on {address} is in use by a process that this user cannot see", "run as root"),
    "ports.unbound": _problem(
        "the daemon is running, but nothing is bound to UDP {port} on {address}",
        "check whether the running daemon uses another configuration: {command}",
        "totemctl cluster status",
    ),
    "ports.taken": _problem(
        "UDP {port} on {address} is in use, but no totemd responds on this host",
        "stop the process that uses the port, possibly corosync; to find it, run: {command}",
        "ss -ulpn 'sport = {port}'",
    ),
    "firewall.untested": _unknown(
        "{known}{needed}, which was not tested",
        "run `totemctl doctor` as root with nft(8) installed, or check the rules: firewall-cmd --list-all, "
        "ufw status, nft list ruleset, iptables -S",
    ),
    "firewall.drops": Rule(
        "{known}{firewall} drops some incoming traffic and might block the cluster's ports: {needed}",
        "unless a firewall rule already allows the cluster's ports, run: {command}",
        "{rules}",
    ),
    "key.open": Rule(
        "packets are unencrypted: anyone on the network can read them, and join or stop the cluster",
        "set totem {{ crypto_cipher: aes256 }} and copy one key file to all nodes (totemctl cluster keygen FILE)",
    ),
    "key.unusable": _problem("{error}", "copy the key file from another node, or join the cluster again"),
    "key.exposed": _problem(
        "the key file {path} is accessible to users other than its owner", "run `{command}`", "chmod 600 {path:quoted}"
    ),
    "disk.unwritable": Rule("{cause}; this node cannot store configuration changes", "{cause:remedy}"),
    "disk.low": Rule("{directory} is writable and has {free_mib} MiB left", "free some space on that disk"),
    "clock.unsynchronized": Rule(
        "the clock is not synchronized",
        "run chrony, ntpd or systemd-timesyncd: logs, tickets and certificates need the correct time, though the "
        "ring does not",
    ),
    "clock.off": Rule("{text}", "synchronize both clocks (chrony, ntpd) so that logs can be compared"),
    "clock.far_off": _problem(
        "{text}", "synchronize the clocks of both nodes (chrony, ntpd), or join tickets will expire at the wrong time"
    ),
    "daemon.other_version": _problem(
        "the daemon uses config_version {running}, but the file has {stored}",
        "compare corosync.conf with the running configuration ({command}), then activate the file with "
        "totemctl cluster config apply or totemctl reload",
        "totemctl cluster config diff",
    ),
    "daemon.lease": _problem("running without quorum: {blocker}", "wait, then check again"),
    "daemon.no_quorum": _problem(
        "running without quorum: {votes.total} of {votes.expected} votes are present",
        "start the missing nodes; if they are running, see the results of the `network` check below{way_out:also}",
    ),
    "health.unknown": _unknown("{name}: {cause}", "{cause:remedy}"),
    "ring.warning": _problem("{text}", "run `{command}` to see what to do", "totemctl why"),
    "files.absent": Rule(_LAST_REPLICA, "make sure that these nodes are up and running totemd-files: {names}"),
    "files.witness": Rule(
        _LAST_REPLICA, "see why the witness is not ready: {command}", "totemctl cluster witness status"
    ),
    "files.two": Rule(
        _LAST_REPLICA, _MORE_REPLICAS + ", or give a two-node cluster a witness (totemctl cluster invite --witness)"
    ),
    "files.one": Rule(_LAST_REPLICA, _MORE_REPLICAS),
    "network.no_socket": _unknown(
        "cannot send probes: {error}",
        "if another `totemctl doctor` uses the test port here, pick a free one with --port P on all nodes",
    ),
    "network.too_large": _problem("this host cannot send {size} bytes to {address}: {error}", _MTU),
    "network.refused": _problem("this host cannot send to {address}: {error}", "check the routes and the firewall"),
    "network.silent": _unknown(
        "{peer} is not in the ring, and no probes arrived from it: doctor is not running there, "
        "or the probe port UDP {port} is blocked",
        "run `{command}` on this node and on {peer} at the same time, with that port open on both ({port:udp})",
        DOCTOR,
        "run_network_test",
    ),
    "network.one_way": _problem(
        "this node receives probes from {peer}, but not the other way round",
        "in the firewall of {peer}, open the ring's UDP ports, as `totemctl doctor` there advises, and the doctor's "
        "test port {port} ({port:udp}); also check the route to that node",
    ),
    "network.stranger": Rule(
        "received {count} probes from {source}, whose node id and address do not match the nodelist: "
        "the sender is in another cluster, or has a different nodelist",
        "compare the two nodes' configurations; if they are different clusters, give them different names or ports",
    ),
}
