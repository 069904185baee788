"""Benchmarks of membership changes and idle rings."""

import os
import signal
import statistics
import time
from collections.abc import Callable

from totemd_bench import probes
from totemd_bench.figures import Figures
from totemd_bench.plan import Options, token_s
from totemd_bench.stage import Ring, RingError
from totemd_bench.watch import FirstPackets, Watchers
from totemd_lab.places import LabError

SETTLE_S = 0.5
WARM_UP_S = 2.0
"""Wait after a table's ring has formed, for service synchronization and knet's path MTU discovery."""
MIB = 1024 * 1024


def idle(ring: Ring, seconds: float) -> Figures:
    """Measure the CPU time (mean over the daemons), packet rate and memory of an idle ring."""
    time.sleep(SETTLE_S)
    places = ring.stage.places[: len(ring.nodes)]
    begin = time.monotonic_ns()
    before = [probes.cpu_ns(node.pid) for node in ring.nodes]
    sent = sum(probes.packets_sent(place.pid) for place in places)
    time.sleep(seconds)
    sent = sum(probes.packets_sent(place.pid) for place in places) - sent
    used = [probes.cpu_ns(node.pid) - at for node, at in zip(ring.nodes, before, strict=True)]
    elapsed = time.monotonic_ns() - begin
    memories = [probes.memory(node.pid) for node in ring.nodes]
    return {
        "idle_cpu": 100 * statistics.mean(used) / elapsed,
        "packets": sent / len(places) / (elapsed / 1e9),
        "rss": max(memory.resident for memory in memories) / MIB,
        "pss": max(memory.proportional for memory in memories) / MIB,
    }


def memory(ring: Ring) -> Figures:
    """The memory of the largest daemon, now and at its peak so far."""
    memories = [probes.memory(node.pid) for node in ring.nodes]
    return {"rss": max(m.resident for m in memories) / MIB, "peak": max(m.peak for m in memories) / MIB}


def form(ring: Ring, timeout_s: float) -> None:
    """Start all daemons (staggered for corosync) and wait for full membership. Raises RingError."""
    started = ring.start(at_once=False)
    watchers = Watchers(ring, ring.nodes)
    try:
        views = watchers.wait([node.nodeid for node in ring.nodes], timeout_s)
    finally:
        watchers.close()
    ring.formed_s = (max(view.time_ns for view in views.values()) - started) / 1e9
    if ring.engine.setup:
        time.sleep(WARM_UP_S)


def cold_start(ring: Ring, bound_s: float) -> Figures:
    """Start all daemons simultaneously. Raises RingError if the ring is incomplete after `bound_s`."""
    ring.stage.plug_listener(up=True)
    watchers = Watchers(ring, ring.nodes)
    packets = None
    try:
        packets = FirstPackets(ring, ring.stage.listener)
        time.sleep(SETTLE_S)
        started = ring.start(at_once=True)
        views = watchers.wait([node.nodeid for node in ring.nodes], bound_s)
        first = packets.times_ns()
    finally:
        watchers.close()
        if packets is not None:
            packets.close()
        ring.stage.plug_listener(up=False)
    formed = max(view.time_ns for view in views.values())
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
    return _without_last(ring, options, lambda: os.kill(ring.nodes[-1].pid, signal.SIGKILL))


def _without_last(ring: Ring, options: Options, end: Callable[[], object]) -> Figures:
    everyone = [node.nodeid for node in ring.nodes]
    watchers = Watchers(ring, ring.nodes[:-1])
    try:
        watchers.wait(everyone, 10.0)
        time.sleep(SETTLE_S)
        begin = time.monotonic_ns()
        end()
        views = watchers.wait(everyone[:-1], bound_s(options, len(everyone)))
    except LabError as error:
        raise RingError(str(error)) from None
    finally:
        watchers.close()
    return {"duration": (max(view.time_ns for view in views.values()) - begin) / 1e9}


def join(ring: Ring, options: Options) -> Figures:
    """Start the last node, and measure from process start until all nodes report full membership."""
    everyone = [node.nodeid for node in ring.nodes]
    others = Watchers(ring, ring.nodes[:-1])
    newcomer = Watchers(ring, ring.nodes[-1:])
    try:
        others.wait(everyone[:-1], 10.0)
        time.sleep(SETTLE_S)
        begin = time.monotonic_ns()
        ring.start_node(ring.nodes[-1])
        bound = bound_s(options, len(everyone))
        views = others.wait(everyone, bound) | newcomer.wait(everyone, bound)
    finally:
        others.close()
        newcomer.close()
    return {"duration": (max(view.time_ns for view in views.values()) - begin) / 1e9}


def bound_s(options: Options, nodes: int) -> float:
    """Return the timeout for a membership change."""
    return 15.0 + 5.0 * token_s(options, nodes)
