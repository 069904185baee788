"""Bounds on how each host's cost of an operation grows with the cluster, also when CPU time is short."""

from typing import NamedTuple

import pytest

from worlds.growth import OPERATIONS, SCARCE_CPU, CountedCluster

pytestmark = [pytest.mark.simulation, pytest.mark.slow, pytest.mark.long]


class Limits(NamedTuple):
    growth: float
    """The factor from 4 to 32 nodes, for packets, flushes and CPU time. Linear growth would be 8."""
    byte_growth: float
    """This can exceed 8: every member sends heartbeats and joins, and those list all members."""
    packets: float
    """Received by the average one of 32 hosts."""
    busiest: float
    """Received by any of them."""


LIMITS = {
    "idle": Limits(growth=1.3, byte_growth=1.5, packets=7, busiest=10),
    "write": Limits(growth=1.4, byte_growth=1.7, packets=4.5, busiest=45),
    "health": Limits(growth=2.6, byte_growth=6, packets=85, busiest=500),
    "add": Limits(growth=5.5, byte_growth=10, packets=400, busiest=1400),
    "move": Limits(growth=1.3, byte_growth=1.5, packets=60, busiest=300),
    "lose": Limits(growth=4.5, byte_growth=11, packets=700, busiest=1400),
    # The order in which the hosts boot decides how much the sequencer receives: 2700 to 5000 packets.
    "cold": Limits(growth=7, byte_growth=9.5, packets=2000, busiest=5500),
}
# All hosts' reports arrive at once. If that uses up the sequencer's quota, every member sends up to three heartbeats.
SCARCE_LIMITS = LIMITS | {"health": Limits(growth=8, byte_growth=18, packets=250, busiest=650)}


@pytest.mark.parametrize("cpu_share", [1.0, SCARCE_CPU], ids=["ample", "scarce"])
def test_costs_per_host_from_4_to_32_nodes(cpu_share):
    small_cluster = CountedCluster(4, cpu_share)
    large_cluster = CountedCluster(32, cpu_share)
    excesses = []
    for name, cost_in in OPERATIONS.items():
        small = cost_in(small_cluster)
        large = cost_in(large_cluster)
        print(f"{name}, 4 nodes: {small}\n{name}, 32 nodes: {large}")
        limits = (LIMITS if cpu_share == 1 else SCARCE_LIMITS)[name]
        assert small.packets > 0
        for figure in ("packets", "flushes", "cpu_s"):
            if getattr(large, figure) > limits.growth * getattr(small, figure):
                excesses.append(f"{name}: the growth of {figure}")
        if large.bytes > limits.byte_growth * small.bytes:
            excesses.append(f"{name}: the growth of bytes")
        if large.packets > limits.packets or large.busiest > limits.busiest:
            excesses.append(f"{name}: the packets at 32 nodes")
    assert excesses == []
    was_throttled = all(host.cpu.throttled_s > 0.1 for host in large_cluster.hosts.values())
    assert was_throttled == (cpu_share < 1)
