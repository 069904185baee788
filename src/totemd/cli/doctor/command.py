"""`totemctl cluster doctor`: check that this node and the network to the other nodes are fit for a cluster."""

import time
from argparse import Namespace
from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import Path

from totemd.admin.monitoring.state import observed
from totemd.cli.daemon import DEFAULT_STATE_DIR
from totemd.cli.doctor.checks import (
    IGMP_TIMEOUT_S,
    check_address,
    check_clock,
    check_configuration,
    check_daemon,
    check_disk,
    check_key,
    check_names,
    check_ports,
    check_quorum,
    check_service,
    check_timeouts,
    full_datagram_bytes,
    snooping_warning,
)
from totemd.cli.doctor.files import check_files
from totemd.cli.doctor.health import check_health
from totemd.cli.doctor.links import check_links, each_link, named
from totemd.client.errors import TotemdClientError
from totemd.client.records import Node, Status
from totemd.config.addresses import is_loopback
from totemd.config.model import Configuration, TransportKind
from totemd.config.transport import PORT_MAX, link_port
from totemd.diagnosis.detector_messages import warning_texts
from totemd.diagnosis.doctor.echo import Echo, echo
from totemd.diagnosis.doctor.exchange import Exchange, Peer
from totemd.diagnosis.doctor.network import PORT_DISTANCE, probe
from totemd.diagnosis.doctor.report import PROBLEM, Finding, advice, duration, ok, problem, summary, unknown
from totemd.diagnosis.health.model import Measured
from totemd.diagnosis.startup import cannot_start, missing_address
from totemd.errors import MachineError, OperatorError
from totemd.host.configuration import read_configuration
from totemd.host.core_files import disable_core_dumps
from totemd.presentation import render
from totemd.presentation.terminal.command import connect, print_json, progress
from totemd.presentation.terminal.command_line import EXIT_ERROR, EXIT_OK, WrongUsage
from totemd.record import record

CLOCK_ADVICE_S = 0.5
CLOCK_PROBLEM_S = 10.0
MULTICAST_GAP_S = 5.0
"""Multicast from a node counts as stopped if its unicast test packets kept arriving for this much longer."""
_MULTICAST_REMEDY = "enable an IGMP querier or disable snooping on the switches, or use transport: udpu"


@record
class DaemonReply:
    """The local daemon's status and node list, as fetched by `totemctl cluster doctor`.

    If the query failed, `reason` says why.
    """

    status: Status | None = None
    nodes: tuple[Node, ...] = ()
    reason: str = ""
    refused: bool = False
    """Whether this user was denied access to the daemon."""
    measured: Measured | None = None
    """The cluster state that the doctor fetched for its health checks, or None if it is unavailable."""


def doctor(arguments: Namespace) -> int:
    """Run `totemctl cluster doctor`."""
    disable_core_dumps()
    told = ask_daemon(arguments)
    networks = render.by_network((node, link) for node in told.nodes for link in node.links)
    findings = []
    for finding in examine(arguments, told, networks):
        findings.append(finding)
        if not arguments.json:
            print(finding, flush=True)
    if arguments.json:
        # Same format as `cluster link --json`. The key is absent if links are not monitored or no daemon answered.
        links = {"links": render.network_facts(networks)} if networks else {}
        print_json({"findings": findings, **links})
    else:
        print(summary(findings))
    return EXIT_ERROR if any(finding.verdict == PROBLEM for finding in findings) else EXIT_OK


def examine(
    arguments: Namespace, told: DaemonReply, networks: Mapping[int, Iterable[render.NodeAndLink]], *, sends: bool = True
) -> Iterator[Finding]:
    """Run the checks of `totemctl cluster doctor`, and yield their findings.

    `told` is the daemon's status reply, and `networks` holds the state of each link by number. Test packets are sent to
    other nodes only if `sends` is true.
    """
    status = told.status
    if (
        status is None
        and not told.refused
        and (
            fault := cannot_start(
                arguments.socket, arguments.config, arguments.state_dir, arguments.keyfile, arguments.node
            )
        )
        is not None
    ):
        yield problem("start", fault.sentence, fault.remedy)
    try:
        configuration = read_configuration(arguments.config, arguments.node, keyfile=arguments.keyfile)
    except (OperatorError, MachineError) as error:
        in_force = _active_configuration(arguments)
        if in_force is None:
            missing = missing_address(arguments.config, arguments.state_dir)
            text, remedy = (
                (missing.sentence, missing.remedy)
                if missing
                else (
                    str(error),
                    "fix corosync.conf and test it with totemd -t; the checks that need this file were skipped",
                )
            )
            yield problem("configuration", text, remedy)
            yield from check_clock()
            yield from check_links(networks)
            return
        yield problem(
            "configuration",
            str(error),
            "fix corosync.conf and check it with totemd -t; until then, doctor uses the running daemon's configuration",
        )
        configuration = in_force
    links = list(each_link(configuration, status))
    last = links[-1][0]
    if arguments.port and link_port(arguments.port, last) > PORT_MAX:
        most = PORT_MAX - link_port(0, last)
        raise WrongUsage(
            f"--port {arguments.port} is too high: the test port for link {last} would exceed {PORT_MAX}; "
            f"the maximum is {most}"
        )
    yield from check_configuration(configuration)
    yield from check_names(configuration)
    for number, on_link, _ in links:
        yield from named(configuration, number, check_address(on_link))
    yield from check_timeouts(configuration, status)
    yield from check_quorum(configuration)
    yield from check_key(configuration)
    yield from check_disk(Path(arguments.state_dir or configuration.system.state_dir or DEFAULT_STATE_DIR))
    yield from check_clock()
    yield from check_daemon(configuration, status, told.reason)
    yield from check_service()
    yield from check_files() if told.measured is None else check_health(told.measured)
    for text in () if status is None else warning_texts(status):
        yield Finding(PROBLEM, "ring", text)
    yield from check_links(networks)
    for number, on_link, seen in links:
        yield from named(configuration, number, check_ports(on_link, seen, refused=told.refused))
    for number, on_link, seen in links if sends else ():
        where = f" on link {number}" if len(links) > 1 else ""
        progress(arguments, f"exchanging test packets with the other nodes{where}, for up to {arguments.seconds:g} s")
        port = arguments.port and link_port(arguments.port, number)
        yield from named(configuration, number, check_network(on_link, seen, port, arguments.seconds))


def ask_daemon(arguments: Namespace) -> DaemonReply:
    """Query the daemon for its status and nodes, recording the error if it does not answer."""
    try:
        with connect(arguments) as client:
            state = observed(client, client.status(), arguments.socket)
        return DaemonReply(state.status, state.nodes, measured=state)
    except TotemdClientError as error:
        return DaemonReply(reason=str(error), refused=isinstance(error.__context__, PermissionError))


def _active_configuration(arguments: Namespace) -> Configuration | None:
    """Fetch the configuration in use from the running daemon of a managed cluster. Return None if that fails."""
    try:
        with connect(arguments) as client:
            node = arguments.node or str(client.welcome.nodeid)
            text = client.config_show().text
        return read_configuration(arguments.config, node, keyfile=arguments.keyfile, text=text) if text else None
    except (TotemdClientError, OperatorError, MachineError):
        return None


def probe_port(ring_port: int) -> int:
    """Return the default UDP port for the test packets of `totemctl cluster doctor`.

    It is 10 above the ring's port, or 10 below if that would exceed the highest port number.
    """
    above = ring_port + PORT_DISTANCE
    return above if above <= PORT_MAX else ring_port - PORT_DISTANCE


def check_network(
    configuration: Configuration, status: Status | None, port: int | None, seconds: float
) -> Iterator[Finding]:
    """Check connectivity between this node and every other node.

    Nodes that run `totemctl cluster doctor` at the same time are tested with UDP packets. Any other node counts as
    reachable if it is in the ring.
    """
    others = {node.nodeid: node for node in configuration.nodes if node.nodeid != configuration.local.nodeid}
    names = {nodeid: f"{node.name or node.address} ({nodeid})" for nodeid, node in others.items()}
    if not others:
        yield ok("network", "this is the only node, so there are no connections to test")
        return
    in_ring = {member.nodeid for member in status.members} if status is not None else set()
    warned: dict[str, set[int]] = {}
    for warning in () if status is None else status.warnings:
        warned.setdefault(warning.kind, set()).update(warning.nodes)
    exchange = Exchange(
        configuration.local.nodeid,
        {nodeid: node.address for nodeid, node in others.items()},
        full_datagram_bytes(configuration),
    )
    where = port or probe_port(configuration.transport.port)
    try:
        began = time.monotonic()
        refused = probe(configuration.transport, where, exchange, seconds)
        lasted_s = time.monotonic() - began
    except (MachineError, OSError) as error:
        yield unknown(
            "network",
            f"cannot send probes: {error}",
            "if another `totemctl cluster doctor` uses the test port here, pick a free one with --port P on all nodes",
        )
        return
    for packets_and_error in refused:
        remedy = (
            "raise the MTU along the path, or lower totem.netmtu"
            if "bytes" in packets_and_error
            else "check routes and firewall"
        )
        yield problem("network", f"this host cannot send {packets_and_error}", remedy)
    multicast = configuration.transport.kind is TransportKind.UDP
    alone = [peer.address for peer in exchange.peers.values() if not peer.here]
    echoes = echo(configuration.transport.local_address, alone, exchange.full_bytes) if alone else {}
    for peer in exchange.peers.values():
        if peer.address in echoes:
            yield _check_size(echoes[peer.address], names[peer.nodeid])
        if peer.here:
            yield from _check_peer(peer, names[peer.nodeid], multicast=multicast, port=where)
        elif peer.nodeid in warned.get("unicast", ()):
            # The daemon's warning has named the path.
            continue
        elif peer.nodeid in in_ring:
            yield ok("network", f"{names[peer.nodeid]} is in the ring: packets pass in both directions")
        else:
            yield unknown(
                "network",
                f"{names[peer.nodeid]} is not in the ring, and no probes arrived from it: doctor is not running "
                f"there, or the probe port UDP {where} is blocked",
                f"run `totemctl cluster doctor` on this node and on {names[peer.nodeid]} at the same time",
            )
    for source, count in exchange.strangers.items():
        text = (
            f"received {count} probes from {source}, whose node id and address do not match the nodelist: "
            "the sender is in another cluster, or has a different nodelist"
        )
        yield advice(
            "network",
            text,
            "compare the two nodes' configurations; if they are different clusters, give them different names or ports",
        )
    if multicast and not configuration.transport.broadcast and not is_loopback(configuration.local.address):
        peers = [peer for peer in exchange.peers.values() if peer.here]
        # A peer whose multicast stopped has been reported above, and a stable ring must not contradict that.
        if "multicast" not in warned and all(_multicast_stopped_at(peer) is None for peer in peers):
            yield _check_snooping(status, in_ring & others.keys(), peers, lasted_s, ipv6=configuration.transport.ipv6)


def _multicast_stopped_at(peer: Peer) -> float | None:
    """Return how many seconds into the test the peer's multicasts stopped while its unicasts went on, or None."""
    if peer.last_multicast_s is None or peer.last_unicast_s is None:
        return None
    return peer.last_multicast_s if peer.last_unicast_s - peer.last_multicast_s > MULTICAST_GAP_S else None


def _check_peer(peer: Peer, name: str, *, multicast: bool, port: int) -> Iterator[Finding]:
    to_all_here = any(to_all for to_all, _ in peer.heard)
    to_all_there = peer.told is not None and any(to_all for to_all, _ in peer.told)
    if peer.told is None or not peer.told:
        text = f"this node receives probes from {name}, but not the other way round"
        yield problem(
            "network",
            text,
            f"in the firewall of {name}, open the ring's UDP ports and the doctor's test port {port}; also check the "
            "route to that node",
        )
        return
    if multicast:
        lost = [way for way, passes in (("from", to_all_here), ("to", to_all_there)) if not passes]
        usual = snooping_warning(ipv6=":" in peer.address)
        if lost:
            text = f"multicast {' and '.join(lost)} {name} is lost, but unicast works. Usual cause: {usual}"
            yield problem("multicast", text, _MULTICAST_REMEDY)
        if (stopped_s := _multicast_stopped_at(peer)) is not None:
            text = (
                f"multicast from {name} stopped {duration(stopped_s)} into the test, but unicast kept arriving. "
                f"Usual cause: {usual}"
            )
            yield problem("multicast", text, _MULTICAST_REMEDY)
        elif not lost:
            yield ok("multicast", f"multicast works both ways between this node and {name}")
    else:
        yield ok("network", f"unicast works both ways between this node and {name}")
    small_only = [
        way
        for way, counts in (("from", peer.heard), ("to", peer.told))
        if not any(full for _, full in counts) and sum(counts.values()) > 3
    ]
    if small_only:
        text = f"full-size packets {' and '.join(small_only)} {name} are lost, small ones pass"
        yield problem("mtu", text, "raise the MTU along the path, or lower totem.netmtu")
    else:
        yield ok("mtu", f"full-size packets pass between this node and {name}")
    yield from _check_offset(peer, name)


def _check_size(found: Echo, name: str) -> Finding:
    """Report whether the path MTU to the node `name` is large enough for ring traffic.

    `found` is the result of pinging that node with ICMP packets as large as the ring's largest packet.
    """
    # Pings are the fallback for nodes that are not running `totemctl cluster doctor` at the same time.
    if found.full:
        return ok("mtu", f"full-size packets pass to {name} and back")
    text = f"full-size packets are lost on the way to or from {name}, but small ones pass"
    return problem(
        "mtu", text, "use the same MTU on all nodes and on the switches and routers between them, or lower totem.netmtu"
    )


def _check_offset(peer: Peer, name: str) -> Iterator[Finding]:
    if peer.offset is None:
        yield unknown("clock", f"cannot compare with the clock of {name}: too few probes arrived")
        return
    ahead_s, round_trip_s = peer.offset.ahead_s, peer.offset.round_trip_s
    if abs(ahead_s) <= round_trip_s / 2:
        text = f"the clock of {name} is the same as this node's, within measurement accuracy"
    else:
        text = f"the clock of {name} is {duration(abs(ahead_s))} {'ahead' if ahead_s > 0 else 'behind'}"
    text += f" (round trip {duration(round_trip_s)})"
    if abs(ahead_s) >= CLOCK_PROBLEM_S:
        yield problem(
            "clock",
            text,
            "synchronize the clocks of both nodes (chrony, ntpd), or join tickets will expire at the wrong time",
        )
    elif abs(ahead_s) >= CLOCK_ADVICE_S:
        yield advice("clock", text, "synchronize both clocks (chrony, ntpd) so that logs can be compared")
    else:
        yield ok("clock", text)


def _check_snooping(
    status: Status | None, members: set[int], peers: Collection[Peer], lasted_s: float, *, ipv6: bool = False
) -> Finding:
    """Check that multicast still works after the IGMP snooping timeout, when a switch may stop forwarding it.

    The check passes if the ring has been stable for longer than the timeout. It also passes if the multicast test of
    `totemctl cluster doctor` still received packets after the timeout. That test ran for `lasted_s` seconds with the
    nodes in `peers`.
    """
    if status is not None and members and status.last_change is not None:
        age_s = status.last_change.time_ago_s
        if age_s > IGMP_TIMEOUT_S:
            return ok(
                "igmp",
                f"multicast keeps working: the ring has been stable for {duration(age_s)}, longer than a switch's "
                "multicast snooping timeout",
            )
        if lasted_s <= IGMP_TIMEOUT_S:
            text = (
                f"the ring formed only {duration(age_s)} ago, so it is too early to tell "
                f"whether multicast keeps working: {snooping_warning(ipv6=ipv6)}"
            )
            return unknown("igmp", text, f"check again after {duration(IGMP_TIMEOUT_S)}")
    arrivals_s = [peer.last_multicast_s for peer in peers if peer.last_multicast_s is not None]
    if len(arrivals_s) < len(peers):
        return unknown(
            "igmp",
            "cannot tell whether multicast survives a switch's snooping timeout, because no multicast at all arrived "
            "from some nodes",
        )
    latest_s = max(arrivals_s, default=0.0)
    if latest_s > IGMP_TIMEOUT_S:
        return ok(
            "igmp",
            f"multicast keeps working: multicast test packets still arrived after {duration(latest_s)}, "
            "longer than a switch's multicast snooping timeout",
        )
    text = (
        "cannot tell whether multicast keeps working, because this test must run on two nodes for more than "
        f"{duration(IGMP_TIMEOUT_S)}: {snooping_warning(ipv6=ipv6)}"
    )
    return unknown(
        "igmp",
        text,
        "run `totemctl cluster doctor --seconds 300` on two nodes at once, "
        "or check again when the ring has been stable for 5 minutes",
    )
