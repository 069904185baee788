"""A managed cluster of the previous release is upgraded node by node under load, and goes back before the last one."""

import pytest
from recorded import Recorders, recorded
from runners import Site, released_site
from traffic import traffic

from managed import agreed, change, check_equal, left, start_stores
from totemd.releases import CURRENT
from totemd_lab.loopback import settled, wait_writable
from totemd_lab.released import PRESENT, Installed
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.gate, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]

HAKE, LING, TOPE = range(3)


def restart_under_load(
    site: Site, recorders: Recorders, index: int, installed: Installed, *, drain: bool = True
) -> None:
    """Restart a node's programs with another version, while the others order messages and write files.

    Without `drain`, the node's service has to fail over.
    """
    cluster, node = site.cluster, site.cluster.nodes[index]
    others = [other for other in cluster.nodes if other is not node]
    with traffic([other.socket for other in others], [other.store.socket for other in others]) as running:
        if drain:
            site.ask(PRESENT, f"node drain {node.name}")
        site.kill_runner(index)
        node.store.stop_cleanly()
        recorders.stop(node)
        left(others)
        wait_for("another node runs the service", lambda: site.starts("web")[-1] != node.name, 60)
        running.wait_progress()
        node.python = installed.python
        node.start()
        start_stores([node.store], installed)
        settled(cluster.nodes)
        wait_writable(cluster.stores)
        site.start_runners(installed, [index])
        site.ask(installed, f"node undrain {node.name}")
    agreed(cluster.nodes)
    for store in cluster.stores:
        running.check_stored(store.socket)
    check_equal(cluster.stores)
    recorders.wait_progress()


def test_upgrade_and_downgrade_under_load(
    previous_release: Installed, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """While the cluster is mixed, nodes of both versions change the configuration and the key."""
    with released_site(tmp_path_factory.mktemp("g"), previous_release) as site, recorded(site.cluster) as recorders:
        hake, _, tope = nodes = site.cluster.nodes
        site.ask(previous_release, "service add web --unit nginx --prefer ling,hake --grace 5")
        restart_under_load(site, recorders, HAKE, PRESENT)
        change(tope, nodes)
        restart_under_load(site, recorders, LING, PRESENT, drain=False)
        assert site.starts("web")[-2:] == ["ling", "hake"]
        hake.run("rotate-key")

        restart_under_load(site, recorders, LING, previous_release)
        restart_under_load(site, recorders, HAKE, previous_release)
        assert site.starts("web")[-2:] == ["hake", "ling"]

        for index in (HAKE, TOPE, LING):
            restart_under_load(site, recorders, index, PRESENT)
        assert site.starts("web")[-2:] == ["ling", "hake"]

        def committed() -> set[str]:
            return {node.status()["cluster_version"]["committed"] for node in nodes}

        wait_for("the version is committed", lambda: committed() == {str(CURRENT)}, 30)
        check_equal(site.cluster.stores)
        assert not any(node.logged("Traceback") for node in nodes)
