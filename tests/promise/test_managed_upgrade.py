"""A managed cluster with files is upgraded from a release and downgraded again, node by node, under load."""

import pytest
from recorded import Recorders, recorded
from traffic import traffic

from managed import agreed, change, check_equal, cluster_with_files, left, start_stores
from totemd_lab.loopback import LoopbackCluster, settled, wait_writable
from totemd_lab.released import PRESENT, Installed

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]


def restart_under_load(cluster: LoopbackCluster, recorders: Recorders, index: int, installed: Installed) -> None:
    """Restart a node's daemon and store with another version, while the others order messages and write files."""
    node, replica = cluster.nodes[index], cluster.stores[index]
    others = [other for other in cluster.nodes if other is not node]
    stores = [other.socket for other in cluster.stores if other is not replica]
    with traffic([other.socket for other in others], stores) as running:
        replica.stop_cleanly()
        recorders.stop(node)
        left(others)
        running.wait_progress()
        node.python = installed.python
        node.start()
        start_stores([replica], installed)
        settled(cluster.nodes)
        wait_writable(cluster.stores)
    agreed(cluster.nodes)
    for one in cluster.stores:
        running.check_stored(one.socket)
    check_equal(cluster.stores)
    recorders.wait_progress()


def test_upgrade_and_downgrade_under_load(
    release_with_files: Installed, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """While the cluster is mixed, nodes of both versions change the configuration and the key."""
    with (
        cluster_with_files(tmp_path_factory.mktemp("g"), release_with_files, "hake", "ling", "tope") as cluster,
        recorded(cluster) as recorders,
    ):
        hake, _, tope = cluster.nodes
        for installed in (PRESENT, release_with_files):
            restart_under_load(cluster, recorders, 0, installed)
            change(tope, cluster.nodes)
            restart_under_load(cluster, recorders, 1, installed)
            hake.run("rotate-key")
            restart_under_load(cluster, recorders, 2, installed)
        assert not any(node.logged("Traceback") for node in cluster.nodes)
