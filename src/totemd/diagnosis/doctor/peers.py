"""The doctor's network test: exchanges probes with the other nodes, and judges the results."""

import errno
import os
from collections.abc import Collection, Iterator
from typing import Any, Final

from totemd.client.records import Status
from totemd.config.addresses import is_loopback
from totemd.config.model import Configuration, TransportKind
from totemd.config.transport import PORT_MAX
from totemd.diagnosis.doctor.checks import full_datagram_bytes, snooping_protocol
from totemd.diagnosis.doctor.echo import echo
from totemd.diagnosis.doctor.exchange import Exchange, Peer
from totemd.diagnosis.doctor.network import PORT_DISTANCE, probe
from totemd.diagnosis.doctor.report import duration, ok, unknown
from totemd.diagnosis.finding import Finding, found
from totemd.errors import MachineError
from totemd.naming import node_name

IGMP_TIMEOUT_S: Final = 260
"""How long a switch with snooping forwards multicast after the last query: RFC 3376's group membership interval."""
MULTICAST_GAP_S: Final = 5.0
"""Multicast counts as stopped if only unicast probes arrived for this long."""
SAMPLES_MIN: Final = 20
"""How many unicast probes must have arrived before the share of lost multicasts counts."""
CLOCK_ADVICE_S: Final = 0.5
CLOCK_PROBLEM_S: Final = 10.0


def probe_port(ring_port: int) -> int:
    """Return the default UDP port for the probes: 10 above the ring's, or 10 below if there is no such port."""
    above = ring_port + PORT_DISTANCE
    return above if above <= PORT_MAX else ring_port - PORT_DISTANCE


def check_network(
    configuration: Configuration, status: Status | None, port: int | None, seconds: float
) -> Iterator[Finding]:
    """Check the paths to all other nodes: with probes if they run the doctor too, and otherwise with pings."""
    transport, me = configuration.transport, configuration.local.nodeid
    others = {node.nodeid: node for node in configuration.nodes if node.nodeid != me}
    if not others:
        yield ok("network", "this is the only node, so there are no connections to test")
        return
    in_ring = {member.nodeid for member in status.members} & others.keys() if status else set()
    warnings = status.warnings if status else ()
    exchange = Exchange(
        me, {nodeid: node.address for nodeid, node in others.items()}, full_datagram_bytes(configuration)
    )
    port = port or probe_port(transport.port)
    try:
        refused = probe(transport, port, exchange, seconds)
    except (MachineError, OSError) as error:
        yield found("network.no_socket", error=str(error))
        return
    for address, number in refused:
        code = "network.too_large" if number == errno.EMSGSIZE else "network.refused"
        yield found(code, address=address, size=exchange.full_bytes, error=os.strerror(number))
    multicast, is_broken = transport.kind is TransportKind.UDP, any(each.kind == "multicast" for each in warnings)
    alone = [peer.address for peer in exchange.peers.values() if not peer.here]
    echoes = echo(transport.local_address, alone, exchange.full_bytes) if alone else {}
    for peer in exchange.peers.values():
        name = node_name(peer.nodeid, others[peer.nodeid].name)
        if peer.address in echoes:
            passes = ok("mtu", f"full-size packets pass to {name} and back")
            yield passes if echoes[peer.address].full else found("mtu.pings", (peer.nodeid,), peer=name)
        if peer.here:
            results = [*check_peer(peer, name, multicast=multicast, port=port)]
            is_broken |= any(each.failed and each.cause == "multicast" for each in results)
            yield from results
        elif peer.nodeid not in in_ring:
            yield found("network.silent", (peer.nodeid,), peer=name, port=port)
        elif not any(each.kind == "unicast" and peer.nodeid in each.nodes for each in warnings):
            yield ok("network", f"{name} is in the ring: packets pass in both directions")
    for source, count in exchange.strangers.items():
        yield found("network.stranger", source=source, count=count)
    # A stable ring must not contradict a multicast fault that has been reported.
    if multicast and not is_broken and not transport.broadcast and not is_loopback(configuration.local.address):
        peers = [peer for peer in exchange.peers.values() if peer.here]
        yield check_snooping(status if in_ring else None, peers, ipv6=transport.ipv6)


def check_peer(peer: Peer, name: str, *, multicast: bool, port: int) -> Iterator[Finding]:
    """Judge the probes that were exchanged with one node."""
    who = (peer.nodeid,)
    if not peer.told:
        yield found("network.one_way", who, peer=name, port=port)
        return
    if multicast:
        faults = [*_multicast_faults(peer, peer=name, protocol=snooping_protocol(":" in peer.address))]
        yield from faults or [ok("multicast", f"multicast works both ways between this node and {name}")]
    else:
        yield ok("network", f"unicast works both ways between this node and {name}")
    counted = {"from": peer.heard, "to": peer.told}
    ways = [way for way, counts in counted.items() if not any(full for _, full in counts) and sum(counts.values()) > 3]
    passes = ok("mtu", f"full-size packets pass between this node and {name}")
    yield found("mtu.probes", who, ways=" and ".join(ways), peer=name) if ways else passes
    yield _check_offset(peer, name)


def _multicast_faults(tested: Peer, **facts: Any) -> Iterator[Finding]:
    who = (tested.nodeid,)
    if lost := [way for way, flow in tested.flows.items() if not flow.multicasts]:
        yield found("multicast.lost", who, ways=" and ".join(lost), **facts)
    for way, flow in tested.flows.items():
        if flow.multicasts and flow.gap_s > MULTICAST_GAP_S:
            after, gap = duration(flow.gap_began_s), duration(flow.gap_s)
            yield found("multicast.stopped", who, way=way, after=after, gap=gap, **facts)
        elif flow.unicasts >= SAMPLES_MIN and 0 < 2 * flow.multicasts < flow.unicasts:
            yield found("multicast.lossy", who, way=way, share=flow.multicasts / flow.unicasts, **facts)


def _check_offset(peer: Peer, name: str) -> Finding:
    if peer.offset is None:
        return unknown("clock", f"cannot compare with the clock of {name}: too few probes arrived")
    ahead_s, round_trip_s = peer.offset.ahead_s, peer.offset.round_trip_s
    if abs(ahead_s) <= round_trip_s / 2:
        text = f"the clock of {name} is the same as this node's, within measurement accuracy"
    else:
        text = f"the clock of {name} is {duration(abs(ahead_s))} {'ahead' if ahead_s > 0 else 'behind'}"
    text += f" (round trip {duration(round_trip_s)})"
    if abs(ahead_s) < CLOCK_ADVICE_S:
        return ok("clock", text)
    code = "clock.far_off" if abs(ahead_s) >= CLOCK_PROBLEM_S else "clock.off"
    return found(code, (peer.nodeid,), text=text, ahead_s=ahead_s)


def check_snooping(status: Status | None, peers: Collection[Peer], *, ipv6: bool = False) -> Finding:
    """Check that multicast outlasts a switch's snooping timeout: in the ring of `status`, or from all `peers`."""
    longer = "longer than a switch's multicast snooping timeout"
    age_s = status.last_change.time_ago_s if status and status.last_change else 0.0
    if age_s > IGMP_TIMEOUT_S:
        return ok("igmp", f"multicast keeps working: the ring has been stable for {duration(age_s)}, {longer}")
    lasted_s = min((peer.flows["from"].last_multicast_s for peer in peers), default=0.0)
    if lasted_s > IGMP_TIMEOUT_S:
        return ok("igmp", f"multicast keeps working: test packets still arrived after {duration(lasted_s)}, {longer}")
    return found("igmp.too_short", protocol=snooping_protocol(ipv6))
