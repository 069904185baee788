"""Cells in which bandwidth or CPU time is scarce."""

import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack
from typing import Final

from totemd_bench.failures import FLOW_S, Pulses
from totemd_bench.figures import Figures
from totemd_bench.loads import LoadRun
from totemd_bench.plan import Cell, Step
from totemd_bench.stage import Ring, RingError
from totemd_bench.watch import View, Watchers
from totemd_lab import faults, proc
from totemd_lab.namespaces import NamespaceNode
from totemd_lab.scarcity import FRAME_BYTES, Port, cpu_quota, slow_port

BYSTANDER_PULSE_S: Final = 0.1
TRANSFER_PATIENCE: Final = 3.0
"""A transfer may take this many times what its slowest port needs, in addition to the clients' usual patience."""

QUOTA_PULSE_S: Final = 0.5
"""Each node's interval between messages under a CPU quota. Less traffic is harder: it leaves less for the merge."""

USE_S: Final = 4.0
"""How long the daemons' CPU time is measured, and how long the ring then runs under its quotas before the split."""

QUOTA_FACTOR: Final = 1.3
SPLIT_S: Final = 3.0
STABLE_S: Final = 6.0
"""A ring has recovered if it lasts this long."""

RECOVERY_MAX_S: Final = 40.0


def transfer(ring: Ring, cell: Cell, slow: Sequence[NamespaceNode], sender: int, tag: str) -> Figures:
    """Send the cell's burst while `slow` have its capacity. Raises RingError.

    `sender` is the index of the node that sends if only one does. All others then send small messages.
    """
    assert cell.capacity is not None
    senders = ring.nodes if cell.everyone else [ring.nodes[sender]]
    bystanders = [node for node in ring.nodes if node not in senders]
    with ExitStack() as stack:
        watchers = stack.enter_context(Watchers(ring, ring.nodes))
        watchers.wait(ring.nodeids, FLOW_S)
        if bystanders:
            pulses = stack.enter_context(Pulses(ring, ring.nodes, bystanders, BYSTANDER_PULSE_S))
            pulses.wait_after(0)
        ports = {node: stack.enter_context(slow_port(ring, node, cell.capacity)) for node in slow}
        begin = time.monotonic_ns()
        limit_s = TRANSFER_PATIENCE * cell.transfer_s(len(ring.nodes))
        took_s = LoadRun(ring, Step(cell), limit_s, tag, sender).run()["transfer"]
        end = time.monotonic_ns()
        payloads = {node: cell.burst * cell.size_bytes * sum(one is not node for one in senders) for node in slow}
        found = _port_figures(ports, payloads, cell.capacity.bytes_per_s * took_s)
        if bystanders:
            found["bystander"] = pulses.longest_wait_ns(begin, end) / 1e9
        return found | {"transfer": took_s, "upsets": float(upsets(watchers.views().values(), begin))}


def _port_figures(
    ports: Mapping[NamespaceNode, Port], payloads: Mapping[NamespaceNode, int], possible_bytes: float
) -> Figures:
    """`payloads` has the bytes that each node needed from the others."""
    ratios, busiest = [], 0
    for node, port in ports.items():
        inbound, outbound = port.inbound.traffic(), port.outbound.traffic()
        busiest = max(busiest, inbound.sent_bytes, outbound.sent_bytes)
        # The kernel does not count the bytes of dropped frames, but a full queue mostly drops full ones.
        dropped = FRAME_BYTES * (inbound.dropped_frames + outbound.dropped_frames)
        if payloads[node]:
            ratios.append((inbound.sent_bytes + inbound.queued_bytes + dropped) / payloads[node])
    # The counters also cover the moments in which the clients start and end.
    return {"wire_ratio": max(ratios), "port_use": 100 * min(1.0, busiest / possible_bytes)}


def upsets(views: Iterable[Sequence[View]], begin_ns: int) -> int:
    """Count the changes of ring or quorum after `begin_ns`, on the node that had most."""
    return max(sum(view.time_ns > begin_ns for view in ones) for ones in views)


def split_under_quota(
    ring: Ring,
    side: Sequence[NamespaceNode],
    factor: float = QUOTA_FACTOR,
    pulse_s: float = QUOTA_PULSE_S,
    split_s: float = SPLIT_S,
) -> Figures:
    """Limit each daemon to `factor` times the CPU time that it uses, and split `side` off for `split_s`.

    The daemons lose their real-time priority for good. Raises RingError if the ring does not recover.
    """
    ring.drop_real_time()
    with Watchers(ring, ring.nodes) as watchers, Pulses(ring, ring.nodes, ring.nodes, pulse_s) as pulses:
        watchers.wait(ring.nodeids, FLOW_S)
        pulses.wait_after(0)
        shares = _cpu_shares(ring)
        with ExitStack() as stack:
            quotas = [stack.enter_context(cpu_quota(factor * share, node.pid)) for node, share in shares.items()]
            begin = time.monotonic_ns()
            time.sleep(USE_S)
            if upsets(watchers.views().values(), begin):
                raise RingError("the ring is not stable under its quotas, even before the split")
            throttled = sum(quota.throttled() for quota in quotas)
            with faults.partitioned(ring, side):
                time.sleep(split_s)
            healed = time.monotonic_ns()
            settled = _settled_ns(ring, watchers, healed)
            pulses.longest_wait_ns(settled, time.monotonic_ns())
            if sum(quota.throttled() for quota in quotas) == throttled:
                raise RingError("no daemon ran out of its quota after the split, so CPU time was not scarce")
    return {"healed": (settled - healed) / 1e9, "quota": 100 * factor * max(shares.values())}


def _cpu_shares(ring: Ring) -> dict[NamespaceNode, float]:
    begin = time.monotonic_ns()
    before = {node: proc.cpu_ns(node.pid) for node in ring.nodes}
    time.sleep(USE_S)
    return {node: (proc.cpu_ns(node.pid) - used) / (time.monotonic_ns() - begin) for node, used in before.items()}


def _settled_ns(ring: Ring, watchers: Watchers, healed_ns: int) -> int:
    """Wait until all nodes have been in one quorate ring for STABLE_S; return since when. Raises RingError."""
    while True:
        last = [ones[-1] for ones in watchers.views().values()]
        since_ns, now_ns = max(healed_ns, *(view.time_ns for view in last)), time.monotonic_ns()
        is_whole = all(view.quorate and view.members == tuple(ring.nodeids) for view in last)
        if is_whole and now_ns - since_ns > STABLE_S * 1e9:
            return since_ns
        if (since_ns if is_whole else now_ns) - healed_ns > RECOVERY_MAX_S * 1e9:
            raise RingError(f"no stable ring of all nodes {RECOVERY_MAX_S:g} s after the split")
        time.sleep(0.2)
