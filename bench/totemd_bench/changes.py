"""Benchmarks of membership changes and idle rings."""

import signal
import statistics
import time
from collections.abc import Callable

from totemd_bench.figures import Figures
from totemd_bench.plan import Options, token_s
from totemd_bench.stage import Ring
from totemd_bench.watch import Watchers, capture_first_packets, last_ns
from totemd_lab import proc

SETTLE_S = 0.5
WARM_UP_S = 2.0
"""Wait after a table's ring has formed, for service synchronization and knet's path MTU discovery."""
MIB = 1024 * 1024


def idle(ring: Ring, seconds: float) -> Figures:
    """Measure the CPU time (mean over the daemons), packet rate and memory of an idle ring."""
    time.sleep(SETTLE_S)
    begin = time.monotonic_ns()
    before = [proc.cpu_ns(node.pid) for node in ring.nodes]
    sent = sum(proc.packets_sent(node.pid) for node in ring.nodes)
    time.sleep(seconds)
    sent = sum(proc.packets_sent(node.pid) for node in ring.nodes) - sent
    used = [proc.cpu_ns(node.pid) - at for node, at in zip(ring.nodes, before, strict=True)]
    elapsed = time.monotonic_ns() - begin
    memories = [proc.memory(node.pid) for node in ring.nodes]
    return {
        "idle_cpu": 100 * statistics.mean(used) / elapsed,
        "packets": sent / len(ring.nodes) / (elapsed / 1e9),
        "rss": max(memory.resident for memory in memories) / MIB,
        "pss": max(memory.proportional for memory in memories) / MIB,
    }


def memory(ring: Ring) -> Figures:
    """The memory of the largest daemon, now and at its peak so far."""
    memories = [proc.memory(node.pid) for node in ring.nodes]
    return {"rss": max(m.resident for m in memories) / MIB, "peak": max(m.peak for m in memories) / MIB}


def form(ring: Ring, timeout_s: float) -> None:
    """Start all daemons (staggered for corosync) and wait for full membership. Raises RingError."""
    started = ring.start_all(at_once=False)
    with Watchers(ring, ring.nodes) as watchers:
        ring.formed_s = (last_ns(watchers.wait(ring.nodeids, timeout_s)) - started) / 1e9
    if ring.engine.setup:
        time.sleep(WARM_UP_S)


def cold_start(ring: Ring, bound_s: float) -> Figures:
    """Start all daemons simultaneously. Raises RingError if the ring is incomplete after `bound_s`."""
    first_packets = capture_first_packets(ring)
    with Watchers(ring, ring.nodes) as watchers:
        time.sleep(SETTLE_S)
        started = ring.start_all(at_once=True)
        views = watchers.wait(ring.nodeids, bound_s)
    first, formed = first_packets(), last_ns(views)
    found = {
        "from_start": (formed - started) / 1e9,
        "start_cpu": statistics.median(view.cpu_ns for view in views.values()) / 1e9,
    }
    if len(first) == len(ring.nodes):
        # Only each node's first packet counts; the ring cannot be complete before the last of these.
        found |= {"from_first_packet": (formed - first[0]) / 1e9, "from_last_packet": (formed - first[-1]) / 1e9}
    return found


def leave(ring: Ring, options: Options) -> Figures:
    """Stop the last node with SIGTERM and time the membership change."""
    return _without_last(ring, options, lambda: ring.nodes[-1].stop(20.0))


def kill(ring: Ring, options: Options) -> Figures:
    """Kill the last node and time the membership change."""
    return _without_last(ring, options, lambda: ring.nodes[-1].signal(signal.SIGKILL))


def _without_last(ring: Ring, options: Options, end: Callable[[], object]) -> Figures:
    with Watchers(ring, ring.nodes[:-1]) as watchers:
        watchers.wait(ring.nodeids, 10.0)
        time.sleep(SETTLE_S)
        begin = time.monotonic_ns()
        end()
        views = watchers.wait(ring.nodeids[:-1], bound_s(options, len(ring.nodes)))
    return {"duration": (last_ns(views) - begin) / 1e9}


def join(ring: Ring, options: Options) -> Figures:
    """Start the last node, and measure from process start until all nodes report full membership."""
    with Watchers(ring, ring.nodes[:-1]) as others, Watchers(ring, ring.nodes[-1:]) as newcomer:
        others.wait(ring.nodeids[:-1], 10.0)
        time.sleep(SETTLE_S)
        begin = time.monotonic_ns()
        ring.start_node(ring.nodes[-1])
        bound = bound_s(options, len(ring.nodes))
        views = others.wait(ring.nodeids, bound) | newcomer.wait(ring.nodeids, bound)
    return {"duration": (last_ns(views) - begin) / 1e9}


def bound_s(options: Options, nodes: int) -> float:
    """Return the timeout for a membership change."""
    return 15.0 + 5.0 * token_s(options, nodes)
