"""bench/cluster_sizes.py counts what happens, and notices a service that stops."""

from contextlib import ExitStack

import pytest

from totemd_lab.places import LabError
from totemd_lab.sizes.cluster import GrowingCluster, Payload
from totemd_lab.sizes.steps import Result, Steps, keeping_addresses, table

pytestmark = pytest.mark.realtime


def test_the_table_keeps_the_sizes_of_an_operation_together():
    results = [
        Result(hosts, operation, 0.25, 1, {"packets": 6150, "bytes": 2500}, {})
        for hosts in (4, 8)
        for operation in ("write", "add")
    ]
    assert table(results).splitlines()[2:4] == [
        "| write | 4 | 6150 | 2.5 | 0 | 0 | 0.25 |",
        "| write | 8 | 6150 | 2.5 | 0 | 0 | 0.25 |",
    ]


@pytest.mark.root
@pytest.mark.systemd
def test_writes_are_counted_and_a_restart_is_noticed():
    with ExitStack() as stack:
        cluster = GrowingCluster(stack, Payload.ADDRESS)
        cluster.grow(2)
        cluster.spread_services(2)
        steps = Steps(cluster, None, details=True)
        assert not steps.measure("a mistake", lambda: steps.command("service move nothing"))
        steps.write()
        assert len(steps.failures) == 1
        (write,) = steps.results
        # With two replicas, each write must reach both disks.
        assert 1 <= write.mean["flushes"] < 3
        assert write.mean["packets"] >= 1
        assert write.mean["mcast_rx"] > 0
        assert 0 < write.mean["store_cpu_ms"] < write.mean["cpu_ms"]
        with pytest.raises(LabError, match=f"hosts: {cluster.part(1)} on n2$"), keeping_addresses(cluster.nodes):
            cluster.shell("n1", "totemctl service stop s1 && totemctl service start s1")
