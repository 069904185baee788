"""The doctor's local checks: configuration, names, address, interface, timeouts, ports, key and daemon."""

import errno
import os
import stat
from collections.abc import Iterable, Iterator
from itertools import accumulate, takewhile
from pathlib import Path
from typing import Final

from totemd.client.records import Status
from totemd.config.addresses import IpVersion, choose, is_loopback, numeric
from totemd.config.model import Configuration, TransportKind
from totemd.daemon.start_files import protection
from totemd.diagnosis.absences import is_managed
from totemd.diagnosis.detector_messages import lease_text
from totemd.diagnosis.doctor.firewalls import MANAGED_CHAINS, managers, migration_ports, needs_igmp, ring_ports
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
from totemd.diagnosis.doctor.report import as_problem, ok, unknown
from totemd.diagnosis.failure_timeout import configured, timeout_lines
from totemd.diagnosis.finding import Finding, because, found
from totemd.diagnosis.host_files import write_fault
from totemd.diagnosis.names import counted
from totemd.errors import TotemdError
from totemd.firewall.advice import firewalld_command, nft_command
from totemd.host.addresses import IFF_UP, Interface, interface_of
from totemd.host.configuration import resolve
from totemd.limits import IP_UDP_HEADERS, MCAST_HEADER_SIZE, NET_MTU_DEFAULT
from totemd.naming import node_name
lazy from totemd.daemon.net.encryption import read_keys
lazy from totemd.daemon.net.knet import read_protection

FAILOVER_LONG_S: Final = 30.0
# Roughly the space needed by a large corosync.conf and its earlier versions.
DISK_NEEDED_BYTES: Final = 1024 * 1024
"""The size of the test file that `totemctl doctor` writes to check for free disk space."""
DISK_LOW_MIB: Final = 64


def snooping_protocol(ipv6: bool) -> str:
    """Return the protocol that switches snoop. MLD has the same timers as IGMP (RFC 3810)."""
    return "MLD" if ipv6 else "IGMP"


def check_configuration(configuration: Configuration) -> Iterator[Finding]:
    """Report the configuration that was loaded, and its warnings."""
    local = configuration.local
    who = f"{len(configuration.nodes)} nodes, this is {node_name(local.nodeid, local.name)}"
    yield ok("configuration", f"{configuration.file}, version {configuration.config_version}: {who}")
    for warning in configuration.warnings:
        yield found("configuration.warning", warning=str(warning))


def check_names(configuration: Configuration) -> Iterator[Finding]:
    """Check that this host can resolve each host name in the nodelist to a usable address."""
    by_name = [node for node in configuration.nodes if numeric(node.addresses[0]) is None]
    family: IpVersion = "ipv6" if configuration.transport.ipv6 else "ipv4"
    faults = []
    for name in (node.addresses[0] for node in by_name):
        try:
            address = choose(resolve(name, family), family)
        except OSError as error:
            faults.append(found("names.unresolved", name=name, error=str(error)))
            continue
        if address is not None and is_loopback(address) and len(configuration.nodes) > 1:
            faults.append(found("names.loopback", name=name, address=address))
    none = "all nodes are listed by address; no names need to be resolved"
    yield from faults or [ok("names", f"{len(by_name)} names are resolved" if by_name else none)]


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
        yield found("address.missing", address=address, link=0)
        return
    if interface.flags & IFF_LOOPBACK and len(configuration.nodes) > 1:
        yield found("address.loopback", address=address, name=interface.name)
    else:
        yield ok("address", f"{address} is on {interface.name}")
    yield from _check_interface(configuration, interface)


def _check_interface(configuration: Configuration, interface: Interface) -> Iterator[Finding]:
    name = interface.name
    if not interface.flags & IFF_UP:
        yield found("interface.down", name=name)
    elif not interface.flags & IFF_RUNNING:
        yield found("interface.no_carrier", name=name)
    else:
        yield ok("interface", f"{name} is up")
    transport = configuration.transport
    if transport.kind is TransportKind.UDP and not transport.broadcast and not interface.flags & IFF_LOOPBACK:
        if interface.flags & IFF_MULTICAST:
            yield ok("interface", f"{name} supports multicast")
        else:
            yield found("interface.no_multicast", name=name)
        yield from _check_bridge(name, ipv6=transport.ipv6)
    yield _check_mtu(configuration, interface)


def _check_mtu(configuration: Configuration, interface: Interface) -> Finding:
    """Check that the ring's largest packet fits the MTU of the local interface."""
    # A packet that does not fit is sent in IP fragments. The network test checks separately that those arrive.
    netmtu, mtu = configuration.totem.netmtu_bytes, interface.mtu_bytes
    needed = full_datagram_bytes(configuration) + IP_UDP_HEADERS[configuration.transport.ipv6]
    if mtu >= needed:
        return ok("mtu", f"{interface.name} has MTU {mtu}; the ring's largest packet needs {needed} bytes")
    # A raised netmtu implies a jumbo-frame network, so an interface with a smaller MTU is misconfigured.
    code = "mtu.jumbo" if mtu < netmtu > NET_MTU_DEFAULT else "mtu.interface"
    return found(code, name=interface.name, mtu=mtu, needed=needed, fitting=mtu - (needed - netmtu))


def _check_bridge(interface: str, *, ipv6: bool = False) -> Iterator[Finding]:
    bridge = bridge_of(interface)
    if bridge is None:
        return
    settings = snooping(bridge)
    if settings is None:
        yield unknown("igmp", f"cannot determine whether bridge {bridge} uses multicast snooping")
    elif settings == (True, False):
        yield found("igmp.bridge", bridge=bridge, protocol=snooping_protocol(ipv6))
    elif settings[1]:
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
    if timeout.ring_seconds is None:
        yield found("time-outs.no_lease", text=text)
    elif timeout.failover_seconds > FAILOVER_LONG_S:
        yield found("time-outs.long", text=text)
    else:
        yield ok("time-outs", text)


def check_quorum(configuration: Configuration) -> Iterator[Finding]:
    """Report how many nodes may fail without loss of quorum."""
    quorum = configuration.quorum
    if quorum.provider is None:
        yield found("quorum.off")
        return
    votes = [node.quorum_votes for node in configuration.nodes if node.quorum_votes]
    if quorum.witness is not None:
        text = (
            "two nodes and a witness: any one of the three may fail without loss of quorum, "
            "provided that all three were healthy until then"
        )
        yield ok("quorum", text) if len(votes) == 2 else found("quorum.one_voter")
        return
    any_of_them = may_fail(votes, sum(votes) + quorum.device_votes - quorum.expected_votes // 2 - 1)
    adopt = "run totemctl cluster adopt, then " if configuration.cluster_id is None else ""
    if len(votes) == 2 and not quorum.two_node and quorum.device_model is None:
        yield found("quorum.two_voters", adopt=adopt)
        return
    text = f"{counted(quorum.expected_votes, 'vote')} expected; any {counted(any_of_them, 'node')} may fail"
    if quorum.two_node:
        text = (
            "two_node: if either node fails, the other continues. If the network between them fails, both continue, "
            f"so configure fencing. The shared files and locks still need both nodes, "
            f"unless you add a witness ({adopt}totemctl cluster invite --witness)"
        )
    yield ok("quorum", text)
    if quorum.device_model is not None:
        yield found("quorum.device_of_two" if len(votes) == 2 else "quorum.device", adopt=adopt)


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
        else:
            code = "ports.hidden" if refused else "ports.unbound" if free else "ports.taken"
            yield found(code, port=port, address=transport.local_address)
    yield _check_firewall(configuration, status, " and ".join(map(str, ports)))


def _check_firewall(configuration: Configuration, status: Status | None, ports: str) -> Finding:
    """Warn if the local firewall might block the ring's UDP ports, or the TCP port on which new nodes join."""
    # If all nodes are in the ring, the UDP ports are evidently open. For other ports, any firewall rule that drops
    # incoming packets causes a warning: this check does not work out which ports a rule matches.
    whole = status is not None and len(status.members) == len(configuration.nodes) > 1
    join = f"TCP {configuration.join_port}" if configuration.cluster_id else ""
    wanted = join if whole else " and ".join(filter(None, (f"UDP {ports}", join)))
    text = f"all nodes are in the ring, so no firewall blocks UDP {ports}" if whole else ""
    needs = [f"{wanted} must be open to {'nodes that join' if whole else 'the other nodes'}"] if wanted else []
    known = text and f"{text}; "
    transport = configuration.transport
    ranges = ring_ports(transport, (configuration.join_port,) if join else ())
    for migration in migration_ports():
        ranges.append(migration)
        span = f"TCP {migration.span('-')}"
        needs.append(f"{span} must be open for the live migration of virtual machines")
        wanted = wanted or span
    if not needs:
        return ok("firewall", text)
    needed = ", and ".join(needs)
    igmp = needs_igmp(transport)
    interface = interface_of(transport.local_address)
    peers = [node.address for node in configuration.nodes if node.nodeid != configuration.local.nodeid]
    active = list(managers(ranges, interface.name if interface else "", peers, igmp=igmp))
    filters = input_filters()
    if filters is None and not active:
        return found("firewall.untested", known=known, needed=needed)

    commands = {manager.name: manager.command for manager in active if manager.command}
    for chain in filters or ():
        is_managed_chain = bool(active) and chain.startswith(MANAGED_CHAINS)
        if chain.startswith("inet firewalld ") and not active:
            commands["firewalld"] = firewalld_command(ranges, igmp=igmp)
        # The cluster's own firewall always admits these ports.
        elif not (is_managed_chain or chain.startswith("inet totemd ")):
            commands[f"the firewall chain {chain}"] = nft_command(ranges, chain, igmp=igmp)
    if commands:
        rules = " && ".join(commands.values())
        return found("firewall.drops", known=known, needed=needed, firewall=next(iter(commands)), rules=rules)
    if active:
        return ok("firewall", f"{known}{active[0].name} has rules that allow {wanted}")
    return ok("firewall", f"{known}no local firewall rule drops traffic to {wanted}")


def check_key(configuration: Configuration) -> Iterator[Finding]:
    """Check that the ring's packets are encrypted or authenticated, and that the key file is private to its owner."""
    protection_mode = protection(configuration)
    settings = configuration.seal or configuration.transport.knet
    if settings is None or protection_mode == "open":
        yield found("key.open")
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
        yield unknown("key", f"{path} cannot be accessed: {error.strerror}", needs_root=True)
        return
    except OSError as error:
        yield found("key.unusable", error=f"{path}: {error.strerror}")
        return
    if stat.S_IMODE(status.st_mode) & 0o077:
        yield found("key.exposed", path=str(path))
    elif not os.access(path, os.R_OK):
        yield unknown("key", f"the key file {path} cannot be read by this user", needs_root=True)
    else:
        yield _check_key_content(path, configuration, protection_mode)


def _check_key_content(path: Path, configuration: Configuration, protection_mode: str) -> Finding:
    knet, key_details = configuration.transport.knet, ""
    try:
        if knet is not None:
            read_protection(knet)
        else:
            keys, _ = read_keys(path)
            key_details = f", key {keys.sending.ident.hex()}"
            key_details += f", and {len(keys.accepted)} more are accepted" if keys.accepted else ""
    except TotemdError as error:
        return found("key.unusable", error=str(error))
    return ok("key", f"packets are {protection_mode}{key_details}; the key file {path} is readable only by its owner")


def check_disk(directory: Path) -> Iterator[Finding]:
    """Check that the state directory has disk space for saving the ring id and new configuration versions."""
    fault = write_fault(directory, DISK_NEEDED_BYTES)
    if fault is None:
        usage = os.statvfs(directory)
        low = found("disk.low", directory=str(directory), free_mib=usage.f_bavail * usage.f_frsize // 2**20)
        yield low if low.facts["free_mib"] < DISK_LOW_MIB else ok("disk", low.sentence)
    elif fault.facts["errno"] == errno.ENOENT:
        yield unknown("disk", f"{directory} does not exist: no daemon has used it as its state directory")
    elif fault.facts["errno"] in (errno.EACCES, errno.EPERM):
        yield unknown("disk", f"the state directory {fault.sentence}", needs_root=True)
    else:
        yield as_problem("disk", because(fault, "disk.unwritable"))


def check_clock() -> Iterator[Finding]:
    """Check that this host's clock is synchronized."""
    kept = clock_is_synchronized()
    if kept is None:
        yield unknown("clock", "cannot determine whether the clock is synchronized")
    elif kept:
        yield ok("clock", "the clock is synchronized")
    else:
        yield found("clock.unsynchronized")


def check_daemon(configuration: Configuration, status: Status | None, reason: str) -> Iterator[Finding]:
    """Check that the daemon is running, uses the config_version found in corosync.conf, and has quorum.

    If the daemon did not answer, `status` is None and `reason` says why.
    """
    if status is None:
        yield unknown("daemon", f"skipped the checks that need a running daemon: {reason}")
        return
    in_force = status.configuration
    if in_force is not None and in_force.version != configuration.config_version:
        yield found("daemon.other_version", running=in_force.version, stored=configuration.config_version)
    elif status.quorate:
        yield ok("daemon", f"running with quorum: {status.votes.total} of {status.votes.expected} votes are present")
    elif lease := lease_text(status):
        yield found("daemon.lease", blocker=lease)
    else:
        way_out = found("step.recover") if is_managed(status) else None
        yield found("daemon.no_quorum", votes=status.votes, way_out=way_out)
