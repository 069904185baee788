"""A throw-away cluster for testing programs that use totemd. It runs real daemons on loopback, and needs no root.

    from totemd.client import blocking
    from totemd.testing import Cluster

    with Cluster(3) as cluster:
        node = cluster.nodes[0]
        cluster.partition([node])
        cluster.wait()
        with blocking.connect(node.socket) as client:
            assert not client.status().quorate

With `pytest_plugins = ["totemd.testing.fixtures"]` in conftest.py, the pytest fixture `totemd_cluster` provides one.
"""

from totemd.testing.cluster import Cluster, ClusterError, ClusterNode
from totemd.testing.processes import Process

__all__ = ["Cluster", "ClusterError", "ClusterNode", "Process"]
