"""Fuzzes the failure detector, the quorum lease and quarantine of a running node with well-formed packets."""

from itertools import count

from chunking import chunk, chunks
from live_node import NODES, address, check_bounds, node_in_phase
from totemd.totem.effects import Broadcast, Unicast
from totemd.wire import heartbeat, packets

HEARTBEAT, PROBE, JOIN, WAIT = range(4)
REPORT_BYTES = 6


def failure_detector(data: bytes) -> None:
    """Node 1 of a ring of three receives heartbeats, probes and joins. A chunk's kind has the event in its lowest two
    bits, the sender in the next, and the packet's flags in the rest. The node raises nothing, stays within its bounds,
    and sends only valid packets."""
    host, now, _ = node_in_phase(1, 1.0)
    node, numbers, own_number = host.node, count(1), 0
    for kind, body in chunks(data, 128):
        event, sender, flags, first = kind & 3, 2 + (kind >> 2 & 1), kind >> 3, sum(body[:1])
        now += first / 1000 if event == WAIT else 0.0003
        if event == HEARTBEAT:
            reports = _reports(body, own_number)
            packet = packets.encode_heartbeat(
                heartbeat.Heartbeat(sender, flags, node.ring.ring, next(numbers), reports)
            )
        elif event == PROBE:
            packet = packets.encode_probe(heartbeat.Probe(sender, first, 0))
        else:
            everybody = tuple(range(1, NODES + 1))
            failed = tuple(nodeid for nodeid in everybody if first >> nodeid & 1)
            join = packets.Join(sender, sender, node.ring.ring.seq, everybody, failed, 1, b"", False, flags)
            packet = packets.encode_join(join)
        if event != WAIT:
            node.receive_datagrams([(packet, address(sender))], now)
        for _ in range(4):
            if node.next_deadline() <= now:
                node.handle_timer(now)
        for effect in host.take():
            datagrams = packets.unbundled(effect.data) if isinstance(effect, Broadcast | Unicast) else []
            for sent in map(packets.decode_packet, datagrams):
                if isinstance(sent, heartbeat.Heartbeat):
                    own_number = sent.number
        if host.exited:
            return
        check_bounds(node)


def _reports(body: bytes, own_number: int) -> tuple[heartbeat.PeerReport, ...]:
    """Make a report of every six bytes. All echo the node's last heartbeat, which random bytes would never match."""
    reports = []
    for begin in range(0, min(len(body), 8 * REPORT_BYTES) - REPORT_BYTES + 1, REPORT_BYTES):
        nodeid, grant, probes, measured, condition, flags = body[begin : begin + REPORT_BYTES]
        reports.append(
            heartbeat.PeerReport(
                nodeid % 5, own_number, measured, 8 * grant, probes, measured, measured, condition, flags
            )
        )
    return tuple(reports)


def detector_seeds() -> dict[str, bytes]:
    """Node 2 keeps granting while node 3 is silent or lossy; or both are silent."""

    def second_says(condition: int) -> bytes:
        reports = bytes([1, 60, 0, 1, heartbeat.Condition.GOOD, 0, 3, 0, 0, 50, condition, 0])
        return chunk(HEARTBEAT | heartbeat.ASKS << 3, reports) + chunk(WAIT, b"\x28")

    third_says = chunk(HEARTBEAT | 4, bytes([1, 60, 9, 50, heartbeat.Condition.LOSSY, 1])) + chunk(PROBE | 4, b"\x03")
    excludes_third = chunk(JOIN | packets.JOIN_LEASE << 3, b"\x08")
    return {
        "silent": second_says(heartbeat.Condition.SILENT) * 30 + excludes_third,
        "lossy": (second_says(heartbeat.Condition.LOSSY) + third_says) * 30 + excludes_third,
        "isolated": chunk(WAIT, b"\x64") * 20,
    }
