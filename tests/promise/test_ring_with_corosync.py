"""A daemon of the previous release, a present one and corosync share a ring."""

import pytest
from by_hand import check_logs, ring_settings, run_by, wait_quorate
from traffic import traffic

from totemd_lab.namespaces import NamespaceCluster
from totemd_lab.released import PRESENT

pytestmark = [pytest.mark.root, pytest.mark.corosync, pytest.mark.long, pytest.mark.forked]


def test_all_deliver_in_one_order_with_and_without_corosync(previous_release, tmp_path_factory):
    versions = [PRESENT, previous_release]
    directory = tmp_path_factory.mktemp("a")
    with NamespaceCluster(directory, "T" * len(versions) + "C", ring_settings("open", directory)) as lab:
        *daemons, corosync = lab.nodes
        for node, installed in zip(daemons, versions, strict=True):
            run_by(node, installed)
        lab.start()
        wait_quorate(lab, lab.nodes)
        with traffic([node.socket for node in daemons]) as running:
            corosync.stop()
            wait_quorate(lab, daemons)
            running.wait_progress()
            lab.start([corosync])
            wait_quorate(lab, lab.nodes)
        check_logs(lab)
