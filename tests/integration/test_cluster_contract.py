"""The lab's back ends agree: each fault takes one node of three out of the ring, and its end brings the node back."""

import pytest

from totemd_lab import faults
from totemd_lab.booted import BootedCluster
from totemd_lab.configuration import RingSettings
from totemd_lab.loopback import LoopbackCluster
from totemd_lab.namespaces import NamespaceCluster, TotemdNode
from totemd_lab.network.relay import Impairment
from totemd_lab.places import LabError, Machine
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]

SETTINGS = RingSettings("udpu", token_ms=1000, token_coefficient_ms=0)

WIRED = [
    pytest.param("namespaces", marks=pytest.mark.root),
    pytest.param("booted", marks=[pytest.mark.root, pytest.mark.systemd]),
]

NODE_FAULTS = {
    "stopped": lambda _, node: faults.stopped(node),
    "crashed": lambda _, node: faults.crashed(node),
    "paused": lambda _, node: faults.paused(node),
}

NETWORK_FAULTS = {
    "partitioned": lambda cluster, _: faults.partitioned(cluster, cluster.nodes[:2]),
    "cut off": faults.cut_off,
    "silenced": lambda cluster, node: faults.silenced(cluster, [node]),
    "unplugged": faults.unplugged,
    "impaired": lambda cluster, node: faults.impaired(cluster, node, Impairment(loss_percent=100)),
    "address stolen": faults.address_stolen,
    "link cut": lambda cluster, node: faults.link_cut(cluster, cluster.nodes[0], node),
    "deaf": lambda cluster, node: faults.deaf_to(node, *(peer.address for peer in cluster.nodes[:2])),
    "lossy": lambda _, node: faults.lossy(node),
    "firewalled": lambda _, node: faults.firewalled(node),
    "port rejected": lambda _, node: faults.port_rejected(node, SETTINGS.port),
}


@pytest.fixture
def cluster(request, tmp_path_factory):
    """Three nodes in one ring, on the back end that the parameter names."""
    if request.param == "booted":
        with BootedCluster(settings=SETTINGS) as cluster:
            for number in (1, 2, 3):
                cluster.boot(number, 3, enabled=["totemd.service"])
            cluster.wait_formed(quorate=True)
            yield cluster
        return
    directory = tmp_path_factory.mktemp("lab")
    is_loopback = request.param == "loopback"
    with LoopbackCluster(directory) if is_loopback else NamespaceCluster(directory, "TTT", SETTINGS) as cluster:
        if is_loopback:
            cluster.configure_by_hand(3, SETTINGS)
        cluster.start()
        cluster.wait_formed(quorate=True)
        yield cluster


def wait_whole(cluster):
    """Wait for a ring of all nodes, and cut short the quarantine that repeated faults cause."""

    def is_whole():
        view = cluster.nodes[0].view()
        if view and view.members == (1, 2, 3):
            return True
        for node in cluster.nodes[:2]:
            node.ctl("node", "readmit", "3", check=None)
        return False

    assert wait_until(is_whole, 30, 0.5), cluster.describe()
    cluster.wait_formed(cluster.nodes, quorate=True)


def is_alone(node):
    view = node.view()
    return view is not None and (view.members, view.quorate) == ((node.nodeid,), False)


@pytest.mark.parametrize("cluster", ["loopback", *WIRED], indirect=True)
def test_node_faults(cluster):
    *others, victim = cluster.nodes
    assert cluster.node(3) is cluster.node(victim.name) is victim
    for name, fault in NODE_FAULTS.items():
        print(name)
        with fault(cluster, victim):
            cluster.wait_formed(others, quorate=True)
            assert cluster.running() == (cluster.nodes if name == "paused" else others)
        wait_whole(cluster)
        assert [member["nodeid"] for member in victim.json("status")["members"]] == [1, 2, 3]
        victim.wait_logged("formed: members 1, 2, 3")
    with pytest.raises(AssertionError, match="no-such-command"):
        victim.ctl("no-such-command")


@pytest.mark.parametrize("cluster", WIRED, indirect=True)
def test_network_faults(cluster):
    *others, victim = cluster.nodes
    for name, fault in NETWORK_FAULTS.items():
        print(name)
        with fault(cluster, victim):
            cluster.wait_formed(others, quorate=True)
            assert wait_until(lambda: is_alone(victim), 20), cluster.describe()
        wait_whole(cluster)
    with faults.powered_off(cluster, victim):
        cluster.wait_formed(others, quorate=True)
        assert not any("crashed: 3" in node.log_text() for node in others)
    wait_whole(cluster)


@pytest.mark.parametrize("cluster", WIRED[:1], indirect=True)
def test_a_filter_outlasts_the_end_of_another(cluster):
    *others, victim = cluster.nodes
    with faults.lossy(victim) as lasting:
        with faults.firewalled(victim):
            cluster.wait_formed(others, quorate=True)
        before = lasting.matched()
        assert wait_until(lambda: lasting.matched() > before, 20)
        assert wait_until(lambda: is_alone(victim), 20)
    wait_whole(cluster)


@pytest.mark.parametrize("cluster", WIRED[:1], indirect=True)
def test_a_replaced_daemon_ends_with_the_cluster(cluster):
    old = cluster.node(3)
    old.stop()
    new = cluster.replace(old, TotemdNode)
    cluster.start([new])
    cluster.wait_formed(cluster.nodes, quorate=True)
    cluster.close()
    assert not new.running()


def test_a_filter_never_acts_on_the_host():
    with pytest.raises(LabError, match="needs a network namespace"):
        faults.Filter([Machine()], input="counter")
