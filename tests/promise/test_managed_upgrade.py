"""A managed cluster is upgraded from a release and downgraded again, node by node, under load.

Stores take part only with the previous release. The daemons of all releases share a ring.
"""

import pytest
from recorded import Recorders, recorded
from traffic import traffic

from managed import agreed, change, check_equal, left, start_stores
from totemd_lab.loopback import LoopbackCluster, Store, settled, wait_writable
from totemd_lab.released import PRESENT, SECOND_RELEASE, Installed

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]


def restart_under_load(
    cluster: LoopbackCluster, stores: list[Store], recorders: Recorders, index: int, installed: Installed
) -> None:
    """Restart a node's daemon and store with another version, while the others order messages and write files."""
    node = cluster.nodes[index]
    others = [other for other in cluster.nodes if other is not node]
    other_stores = [store.socket for store in stores if store is not node.store]
    with traffic([other.socket for other in others], other_stores) as running:
        if stores:
            node.store.stop_cleanly()
        recorders.stop(node)
        left(others)
        running.wait_progress()
        node.python = installed.python
        node.start()
        if stores:
            start_stores([node.store], installed)
        settled(cluster.nodes)
        wait_writable(stores)
    agreed(cluster.nodes)
    for store in stores:
        running.check_stored(store.socket)
    if stores:
        check_equal(stores)
    recorders.wait_progress()


def test_upgrade_and_downgrade_under_load(
    release_with_files: Installed, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """While the cluster is mixed, nodes of both versions change the configuration and the key."""
    versions = [PRESENT]
    # A daemon before 0.2.0 that starts beside busy newer ones takes a late admission for a permanent cut [CUT-2].
    if release_with_files.commit != SECOND_RELEASE:
        versions.append(release_with_files)
    with LoopbackCluster(tmp_path_factory.mktemp("g"), release_with_files.python) as cluster:
        hake, _, tope = cluster.form("hake", "ling", "tope")
        stores = cluster.start_stores() if release_with_files.is_previous else []
        with recorded(cluster) as recorders:
            for installed in versions:
                restart_under_load(cluster, stores, recorders, 0, installed)
                change(tope, cluster.nodes)
                restart_under_load(cluster, stores, recorders, 1, installed)
                hake.run("rotate-key")
                restart_under_load(cluster, stores, recorders, 2, installed)
        assert not any(node.logged("Traceback") for node in cluster.nodes)
