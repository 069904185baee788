"""A ring of released and present nodes survives the loss of a node and a partition.

Only outcomes are checked, not how long they take: a mixed ring may fall back to the token and consensus timeouts.
"""

from collections.abc import Iterator

import pytest
from by_hand import check_logs, ordered, ring_settings, run_by, wait_quorate
from traffic import traffic

from totemd_lab import faults
from totemd_lab.namespaces import NamespaceCluster
from totemd_lab.released import PRESENT, Installed
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.gate, pytest.mark.root, pytest.mark.long, pytest.mark.forked]


@pytest.fixture(params=["open-released", "sealed-present"])
def lab(
    request: pytest.FixtureRequest, previous_release: Installed, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[NamespaceCluster]:
    """Node 1 is released and node 2 present. The parameter gives the settings and the failing node 3's version."""
    settings, version = request.param.split("-")
    versions = previous_release, PRESENT, previous_release if version == "released" else PRESENT
    directory = tmp_path_factory.mktemp("f")
    with NamespaceCluster(directory, "TTT", ring_settings(settings, directory)) as lab:
        for node, installed in zip(lab.nodes, versions, strict=True):
            run_by(node, installed)
        lab.start()
        wait_quorate(lab, lab.nodes)
        yield lab


def test_the_majority_survives_a_power_failure_and_a_partition(lab: NamespaceCluster) -> None:
    *majority, victim = lab.nodes
    with traffic([node.socket for node in majority]) as running:
        # Neither a last will nor an ICMP error gets out.
        with faults.firewalled(victim):
            victim.kill()
            wait_quorate(lab, majority)
            running.wait_progress()
        lab.start([victim])
        wait_quorate(lab, lab.nodes)
    ordered(lab)

    with traffic([node.socket for node in majority]) as running:
        with faults.cut_off(lab, victim):
            wait_quorate(lab, majority)
            assert wait_until(lambda: not lab.wait_formed([victim]).quorate, 20), lab.describe()
            running.wait_progress()
        wait_quorate(lab, lab.nodes)
    ordered(lab)
    check_logs(lab)
