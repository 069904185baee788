"""The section "Placement" of docs/services.md on three booted hosts. The kernels tell where the units run."""

import re

import pytest

from totemd_lab import faults
from totemd_lab.booted import NAMES, ROOT, BootedCluster

pytestmark = [pytest.mark.root, pytest.mark.systemd]

DAEMON = "[Service]\nExecStart=sleep infinity\n"


@pytest.fixture
def cluster():
    with BootedCluster(NAMES, {"app@.service": DAEMON, "dns@.service": DAEMON}) as hosts:
        hosts.create_cluster(NAMES, failure_timeout_s=3)
        yield hosts


def running(cluster, template):
    """Return the running instances of a template unit by host."""
    groups = {host.name: host.cgroup.glob(f"system.slice/*/{template}@*.service") for host in cluster.nodes}
    return {name: {group.name for group in found} for name, found in groups.items()}


def test_thirty_services_are_ten_on_each_node_and_then_fifteen(cluster):
    for number in range(30):
        cluster.shell(NAMES[number % 2], f"totemctl service add app{number} --unit app@{number}.service")
    before = running(cluster, "app")
    assert [len(before[name]) for name in NAMES] == [10, 10, 10]
    with faults.powered_off(cluster, cluster.node("ling")):
        survivors = ("hake", "tope")
        cluster.wait("all run", lambda: sum(len(running(cluster, "app")[name]) for name in survivors) >= 30)
        after = running(cluster, "app")
        assert [len(after[name]) for name in survivors] == [15, 15]
        assert all(before[name] <= after[name] for name in survivors)
        assert not after["hake"] & after["tope"]


def test_the_manual_keeps_two_services_apart_while_two_nodes_are_left(cluster):
    section = (ROOT / "docs/services.md").read_text().partition("\n## Placement\n")[2]
    for command in re.search(r"```\n(.*?)```", section, re.DOTALL)[1].splitlines():
        cluster.shell("hake", command)

    def counts():
        return [len(units) for units in running(cluster, "dns").values()]

    assert counts() == [1, 1, 0]
    cluster.shell("hake", "totemctl node drain ling")
    assert counts() == [1, 0, 1]
    cluster.shell("hake", "totemctl node drain tope")
    assert counts() == [2, 0, 0]
    cluster.shell("hake", "totemctl node undrain ling")
    cluster.wait("they are apart again", lambda: counts() == [1, 1, 0], timeout_s=60)
