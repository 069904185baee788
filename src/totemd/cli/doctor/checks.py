"""The doctor's local checks: configuration, names, address, interface, timeouts, ports, key and daemon."""

import errno
import os
import stat
import tempfile
from collections.abc import Iterable, Iterator
from itertools import accumulate, takewhile
from pathlib import Path
from typing import Final

from totemd.admin.service_units import left_without_corosync
from totemd.client.records import Status
from totemd.config.addresses import IpVersion, choose, is_loopback, numeric
from totemd.config.model import Configuration, TransportKind
from totemd.daemon.start_files import protection
from totemd.diagnosis.absences import is_managed
from totemd.diagnosis.detector_messages import lease_text
from totemd.diagnosis.doctor.host import (
    IFF_LOOPBACK,
    IFF_MULTICAST,
    IFF_RUNNING,
    bridge_of,
    clock_is_synchronized,
    input_filters,
    port_is_free,
    snooping,
)
from totemd.diagnosis.doctor.report import Finding, advice, duration, ok, problem, unknown
from totemd.diagnosis.finding import found as make
from totemd.diagnosis.names import counted
from totemd.errors import TotemdError
from totemd.host.addresses import IFF_UP, Interface, interface_of
from totemd.host.configuration import resolve
from totemd.limits import IP_UDP_HEADERS, MCAST_HEADER_SIZE, NET_MTU_DEFAULT
from totemd.presentation.failure_timeout import configured, timeout_lines

# This is the "group membership interval" of RFC 3376.
IGMP_TIMEOUT_S: Final = 260
"""How long a switch with IGMP snooping keeps forwarding multicast after the last IGMP query."""
FAILOVER_LONG_S: Final = 30.0
# Roughly the space needed by a large corosync.conf and its earlier versions.
DISK_NEEDED_BYTES: Final = 1024 * 1024
"""The size of the test file that `totemctl cluster doctor` writes to check for free disk space."""
DISK_LOW_MIB: Final = 64

SEE_RULES: Final = (
    "run `totemctl cluster doctor` as root with nft(8) installed, or check the rules: nft list ruleset, iptables -S"
)


def snooping_warning(*, ipv6: bool) -> str:
    """Return a warning text about the most common multicast failure: a switch with IGMP snooping but no querier.

    IPv6 uses MLD instead of IGMP, with the same timers (RFC 3810).
    """
    return (
        f"a switch with {'MLD' if ipv6 else 'IGMP'} snooping stops forwarding multicast about "
        f"{duration(IGMP_TIMEOUT_S)} after the last membership query, "
        "so if no device on the network sends queries, the cluster works at first and splits "
        "after a few minutes"
    )


def check_configuration(configuration: Configuration) -> Iterator[Finding]:
    """Report the configuration that was loaded, and its warnings."""
    local = configuration.local
    who = f"{len(configuration.nodes)} nodes, this is {local.name or local.address} ({local.nodeid})"
    yield ok("configuration", f"{configuration.file}, version {configuration.config_version}: {who}")
    for warning in configuration.warnings:
        yield advice("configuration", str(warning), "see corosync.conf(5)")


def check_service() -> Iterator[Finding]:
    """Check that the units that require corosync.service can start."""
    if units := left_without_corosync():
        text = f"{', '.join(units)} cannot start without corosync.service, but the daemon runs as totemd.service"
        yield problem(
            "service", text, "stop totemd and the units that use it on this node, then run totemctl replace-corosync"
        )


def check_names(configuration: Configuration) -> Iterator[Finding]:
    """Check that this host can resolve each host name in the nodelist to a usable address."""
    by_name = [node for node in configuration.nodes if numeric(node.addresses[0]) is None]
    family: IpVersion = "ipv6" if configuration.transport.ipv6 else "ipv4"
    failed = False
    for node in by_name:
        name = node.addresses[0]
        try:
            found = resolve(name, family)
        except OSError as error:
            failed = True
            yield problem(
                "names",
                f"{name} cannot be resolved: {error}",
                "add the node's host name to /etc/hosts, or use its IP address in the nodelist",
            )
            continue
        address = choose(found, family)
        if address is not None and is_loopback(address) and len(configuration.nodes) > 1:
            failed = True
            text = f"{name} resolves to the loopback address {address}"
            yield problem(
                "names",
                text,
                f"remove {name} from the loopback line of /etc/hosts, or use its IP address in the nodelist",
            )
    if not by_name:
        yield ok("names", "all nodes are listed by address; no names need to be resolved")
    elif not failed:
        yield ok("names", f"{len(by_name)} names are resolved")


def check_address(configuration: Configuration) -> Iterator[Finding]:
    """Check that this node's ring address is assigned to a local network interface, and that the interface is
    usable.
    """
    address = configuration.local.address
    try:
        interface = interface_of(address)
    except OSError as error:
        yield unknown("address", f"cannot determine which interface has {address}: {error.strerror}")
        return
    if interface is None:
        remedy = "assign this node's ring address to an interface (ip address add), or correct ring0_addr"
        yield problem("address", f"no interface on this host has this node's ring address {address}", remedy)
        return
    if interface.flags & IFF_LOOPBACK and len(configuration.nodes) > 1:
        text = f"{address} is on the loopback interface {interface.name}, so nodes on other hosts cannot be reached"
        yield advice("address", text, "a loopback address is fine for testing; a real cluster needs a network address")
    else:
        yield ok("address", f"{address} is on {interface.name}")
    yield from _check_interface(configuration, interface)


def _check_interface(configuration: Configuration, interface: Interface) -> Iterator[Finding]:
    name = interface.name
    if not interface.flags & IFF_UP:
        yield problem("interface", f"{name} is down", f"ip link set {name} up")
    elif not interface.flags & IFF_RUNNING:
        yield problem(
            "interface",
            f"interface {name} is up but has no carrier",
            "check the interface's cable, switch port or bonding setup",
        )
    else:
        yield ok("interface", f"{name} is up")
    transport = configuration.transport
    if transport.kind is TransportKind.UDP and not transport.broadcast and not interface.flags & IFF_LOOPBACK:
        if interface.flags & IFF_MULTICAST:
            yield ok("interface", f"{name} supports multicast")
        else:
            remedy = f"run `ip link set {name} multicast on`, or set transport: udpu in corosync.conf"
            yield problem("interface", f"interface {name} does not support multicast", remedy)
        yield from _check_bridge(name, ipv6=transport.ipv6)
    yield _check_mtu(configuration, interface)


def _check_mtu(configuration: Configuration, interface: Interface) -> Finding:
    """Check that the ring's largest packet fits the MTU of the local interface."""
    # A packet that does not fit is sent in IP fragments. The network test checks separately that those arrive.
    netmtu, mtu = configuration.totem.netmtu_bytes, interface.mtu_bytes
    needed = full_datagram_bytes(configuration) + IP_UDP_HEADERS[configuration.transport.ipv6]
    text = f"{interface.name} has MTU {mtu}; the ring's largest packet needs {needed} bytes"
    if mtu >= needed:
        return ok("mtu", text)
    remedy = f"set totem.netmtu: {mtu - (needed - netmtu)} on all nodes, or raise their interfaces' MTU to {needed}"
    text = (
        f"{text}. This node must fragment such packets, which is slower, "
        "and cannot receive them from nodes with a larger MTU"
    )
    # A raised netmtu implies a jumbo-frame network, so an interface with a smaller MTU is misconfigured.
    return problem("mtu", text, remedy) if mtu < netmtu > NET_MTU_DEFAULT else advice("mtu", text, remedy)


def _check_bridge(interface: str, *, ipv6: bool = False) -> Iterator[Finding]:
    bridge = bridge_of(interface)
    if bridge is None:
        return
    found = snooping(bridge)
    if found is None:
        yield unknown("igmp", f"cannot determine whether bridge {bridge} uses multicast snooping")
    elif found == (True, False):
        where = f"/sys/class/net/{bridge}/bridge"
        remedy = (
            f"run `echo 1 > {where}/multicast_querier` (one querier in the network is enough), or use transport: udpu"
        )
        yield advice(
            "igmp", f"the bridge {bridge} snoops multicast but is not a querier: {snooping_warning(ipv6=ipv6)}", remedy
        )
    elif found[1]:
        yield ok("igmp", f"the bridge {bridge} is a querier for multicast groups")
    else:
        yield ok("igmp", f"the bridge {bridge} has multicast snooping turned off, so it needs no querier")


def full_datagram_bytes(configuration: Configuration) -> int:
    """Return the size of the largest packet that carries client messages, without IP and UDP headers."""
    return configuration.totem.netmtu_bytes - MCAST_HEADER_SIZE


def check_timeouts(configuration: Configuration, status: Status | None = None) -> Iterator[Finding]:
    """Report how long it takes to detect a failed node, and how long until the other nodes resume without it.

    The values come from the running daemon if it reports them, and otherwise from corosync.conf.
    """
    running = None if status is None else status.failure_timeout
    timeout = running or configured(configuration)
    text = "; ".join(timeout_lines(timeout))
    if status is not None and running is None:
        yield advice(
            "time-outs",
            f"{text}; these timeouts do not apply yet, because the daemon still runs an older totemd version",
            "restart the daemon",
        )
    elif timeout.ring_seconds is None:
        yield advice(
            "time-outs",
            text,
            "for fast failure detection, check on each node that it runs this version of totemd, and that heartbeats "
            "are not turned off (totem.silence: 0)",
        )
    elif timeout.failover_seconds > FAILOVER_LONG_S:
        remedy = (
            "for faster failover, set totem.silence (the failure timeout, in ms) on all nodes, "
            "and adjust watchdog timeouts to match"
        )
        yield advice("time-outs", text, remedy)
    else:
        yield ok("time-outs", text)


def check_quorum(configuration: Configuration) -> Iterator[Finding]:
    """Report how many nodes may fail without loss of quorum."""
    quorum = configuration.quorum
    if quorum.provider is None:
        yield advice("quorum", "votes are not counted", "quorum { provider: corosync_votequorum }")
        return
    votes = [node.quorum_votes for node in configuration.nodes if node.quorum_votes]
    if quorum.witness is not None:
        if len(votes) == 2:
            yield ok(
                "quorum",
                "two nodes and a witness: any one of the three may fail without loss of quorum, "
                "provided that all three were healthy until then",
            )
        else:
            yield advice(
                "quorum",
                "a witness is meant for two voting nodes, but this cluster has only one voting node",
                "add a second voting node: totemctl cluster invite",
            )
        return
    any_of_them = may_fail(votes, sum(votes) + quorum.device_votes - quorum.expected_votes // 2 - 1)
    commands = "totemctl cluster invite --witness"
    if configuration.cluster_id is None:
        commands = "run totemctl cluster adopt, then totemctl cluster invite --witness"
    if len(votes) == 2 and not quorum.two_node and quorum.device_model is None:
        remedy = (
            f"add a third node or a witness, totemd's own tie-breaker ({commands}). Either two_node with fencing or a "
            "quorum device (qnetd) would also preserve quorum, but would not keep the shared files writable or locks "
            "held"
        )
        yield advice("quorum", "the cluster has only two voting nodes: if one fails, the other loses quorum", remedy)
        return
    text = f"{counted(quorum.expected_votes, 'vote')} expected; any {counted(any_of_them, 'node')} may fail"
    if quorum.two_node:
        text = (
            "two_node: if either node fails, the other continues. If the network between them fails, both continue, "
            f"so configure fencing. The shared files and locks still need both nodes, "
            f"unless you add a witness ({commands})"
        )
    yield ok("quorum", text)
    if quorum.device_model is not None:
        text = (
            "the quorum device's vote (qnetd) does not cover the shared files and locks: if half of the nodes are "
            "down, the files are read-only and lock holders are stopped, even with quorum"
        )
        if len(votes) == 2:
            remedy = (
                "to keep the shared files and locks working when a node fails, replace the quorum device with a "
                f"witness, totemd's own tie-breaker ({commands})"
            )
        else:
            remedy = (
                "if you use the shared files or cluster locks, keep a majority of the nodes running, not counting "
                "the quorum device"
            )
        yield advice("quorum", text, remedy)


def may_fail(votes: Iterable[int], spare: int) -> int:
    """Return how many nodes can fail without loss of quorum, assuming that those with the most votes fail first.

    `votes` holds each node's votes, and `spare` is the number of votes that the cluster has beyond quorum.
    """
    lost = accumulate(sorted(votes, reverse=True))
    return sum(1 for _ in takewhile(lambda votes: votes <= spare, lost))


def check_ports(configuration: Configuration, status: Status | None, *, refused: bool = False) -> Iterator[Finding]:
    """Check that the ring's UDP ports are free or used by totemd, and that the firewall does not block them.

    `refused` is true if this user was denied access to the daemon's Unix socket.
    """
    transport = configuration.transport
    ports = (transport.port,) if transport.kind is TransportKind.UDPU else (transport.port - 1, transport.port)
    for port in ports:
        free = port_is_free(transport.local_address, port)
        if free is None:
            yield unknown("ports", f"cannot determine whether UDP {port} on {transport.local_address} is free")
        elif free == (status is None):
            yield ok("ports", f"UDP {port} is free" if free else f"UDP {port} is used by totemd, as expected")
        elif refused:
            text = f"UDP {port} on {transport.local_address} is in use by a process that this user cannot see"
            yield unknown("ports", text, "run as root")
        elif free:
            text = f"the daemon is running, but nothing is bound to UDP {port} on {transport.local_address}"
            yield problem(
                "ports", text, "check whether the running daemon uses another configuration: totemctl cluster status"
            )
        else:
            text = f"UDP {port} on {transport.local_address} is in use, but no totemd responds on this host"
            yield problem(
                "ports",
                text,
                f"stop the process that uses the port, possibly corosync; to find it, run: ss -ulpn 'sport = {port}'",
            )
    yield _check_firewall(configuration, status, " and ".join(map(str, ports)))


def _check_firewall(configuration: Configuration, status: Status | None, ports: str) -> Finding:
    """Warn if the local firewall might block the ring's UDP ports, or the TCP port on which new nodes join."""
    # If all nodes are in the ring, the UDP ports are evidently open. For other ports, any firewall rule that drops
    # incoming packets causes a warning: this check does not work out which ports a rule matches.
    whole = status is not None and len(status.members) == len(configuration.nodes) > 1
    join = f"TCP {configuration.join_port}" if configuration.cluster_id else ""
    wanted = join if whole else " and ".join(filter(None, (f"UDP {ports}", join)))
    text = f"all nodes are in the ring, so no firewall blocks UDP {ports}" if whole else ""
    if not wanted:
        return ok("firewall", text)
    needed = f"{wanted} must be open to {'nodes that join' if whole else 'the other nodes'}"
    filters = input_filters()
    if filters is None:
        return unknown("firewall", "; ".join(filter(None, (text, f"{needed}, which was not tested"))), SEE_RULES)
    if not filters:
        return ok("firewall", "; ".join(filter(None, (text, f"no local firewall rule drops traffic to {wanted}"))))
    rules = [f"udp dport {{ {ports.replace(' and ', ', ')} }}"] if not whole else []
    rules += [f"tcp dport {configuration.join_port}"] if join else []
    remedy = "; ".join(f"nft insert rule {filters[0]} {rule} accept" for rule in rules)
    found = f"the firewall chain {filters[0]} drops some incoming traffic and might block the cluster's ports: {needed}"
    return advice(
        "firewall",
        "; ".join(filter(None, (text, found))),
        f"unless a firewall rule already allows the cluster's ports, run: {remedy}",
    )


def check_key(configuration: Configuration) -> Iterator[Finding]:
    """Check that the ring's packets are encrypted or authenticated, and that the key file is private to its owner."""
    protection_mode = protection(configuration)
    settings = configuration.seal or configuration.transport.knet
    if settings is None or protection_mode == "open":
        text = "packets are unencrypted: anyone on the network can read them, and join or stop the cluster"
        yield advice(
            "key",
            text,
            "set totem { crypto_cipher: aes256 } and copy one key file to all nodes (totemctl cluster keygen)",
        )
        return
    if settings.keyfile is None:
        yield ok(
            "key", f"packets are {protection_mode}; the key is stored in the configuration file {configuration.file}"
        )
        return
    path = Path(settings.keyfile)
    try:
        status = path.stat()
    except PermissionError as error:
        yield unknown("key", f"{path} cannot be accessed: {error.strerror}", "run as root")
        return
    except OSError as error:
        yield problem(
            "key", f"{path}: {error.strerror}", "copy the key file from another node, or join the cluster again"
        )
        return
    if stat.S_IMODE(status.st_mode) & 0o077:
        yield problem("key", f"the key file {path} is accessible to users other than its owner", f"chmod 600 {path}")
    elif not os.access(path, os.R_OK):
        yield unknown("key", f"the key file {path} cannot be read by this user", "run as root")
    else:
        yield _check_key_content(path, configuration, protection_mode)


def _check_key_content(path: Path, configuration: Configuration, protection_mode: str) -> Finding:
    knet, key_details = configuration.transport.knet, ""
    try:
        if knet is not None:
            from totemd.daemon.net.knet import read_protection

            read_protection(knet)
        else:
            from totemd.daemon.net.encryption import read_keys

            keys, _ = read_keys(path)
            key_details = f", key {keys.sending.ident.hex()}"
            key_details += f", and {len(keys.accepted)} more are accepted" if keys.accepted else ""
    except TotemdError as error:
        return problem("key", str(error), "copy the key file from another node, or join the cluster again")
    return ok("key", f"packets are {protection_mode}{key_details}; the key file {path} is readable only by its owner")


def check_disk(directory: Path) -> Iterator[Finding]:
    """Check that the state directory has disk space for saving the ring id and new configuration versions."""
    remedy = f"free up space: df -h {directory}; df -i {directory}"
    try:
        with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
            written = file.write(bytes(DISK_NEEDED_BYTES))
            os.fsync(file.fileno())
            found = os.fstatvfs(file.fileno())
    except FileNotFoundError:
        yield unknown("disk", f"{directory} does not exist: no daemon has used it as its state directory")
        return
    except PermissionError as error:
        yield unknown(
            "disk", f"the state directory {directory} cannot be written by this user: {error.strerror}", "run as root"
        )
        return
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            remedy = "look for disk or file system errors in the kernel log: dmesg"
        text = f"{directory} cannot be written: {error.strerror}; this node cannot store configuration changes"
        yield problem("disk", text, remedy)
        return
    free_mib = found.f_bavail * found.f_frsize // 2**20
    if written < DISK_NEEDED_BYTES:
        yield problem("disk", f"{directory} is full: this node cannot store configuration changes", remedy)
    elif free_mib < DISK_LOW_MIB:
        yield advice("disk", f"{directory} is writable and has {free_mib} MiB left", remedy)
    else:
        yield ok("disk", f"{directory} is writable and has {free_mib} MiB left")


def check_clock() -> Iterator[Finding]:
    """Check that this host's clock is synchronized."""
    kept = clock_is_synchronized()
    remedy = (
        "run chrony, ntpd or systemd-timesyncd: logs, tickets and certificates need the correct time, though the "
        "ring does not"
    )
    if kept is None:
        yield unknown("clock", "cannot determine whether the clock is synchronized")
    elif kept:
        yield ok("clock", "the clock is synchronized")
    else:
        yield advice("clock", "the clock is not synchronized", remedy)


def check_daemon(configuration: Configuration, status: Status | None, reason: str) -> Iterator[Finding]:
    """Check that the daemon is running, uses the config_version found in corosync.conf, and has quorum.

    If the daemon did not answer, `status` is None and `reason` says why.
    """
    if status is None:
        yield unknown("daemon", f"skipped the checks that need a running daemon: {reason}")
        return
    in_force = status.configuration
    if in_force is not None and in_force.version != configuration.config_version:
        text = f"the daemon uses config_version {in_force.version}, but the file has {configuration.config_version}"
        yield problem(
            "daemon",
            text,
            "compare corosync.conf with the running configuration (totemctl cluster config diff), then activate the "
            "file with totemctl cluster config apply or totemctl reload",
        )
    elif status.quorate:
        yield ok("daemon", f"running with quorum: {status.votes.total} of {status.votes.expected} votes are present")
    elif lease := lease_text(status):
        yield problem("daemon", f"running without quorum: {lease}", "wait, then check again")
    else:
        text = f"running without quorum: {status.votes.total} of {status.votes.expected} votes are present"
        remedy = "start the missing nodes; if they are running, see the results of the `network` check below"
        yield problem("daemon", text, f"{remedy}; {make('step.recover').remedy}" if is_managed(status) else remedy)
