"""Test the lab infrastructure that other tests rely on, using only corosync."""

from pathlib import Path

import pytest

from totemd_lab import faults
from totemd_lab.configuration import RingSettings
from totemd_lab.loads import Load, LoadPlan, check_one_order, mixed_sizes
from totemd_lab.namespaces import LabMaker
from totemd_lab.upstream import ABORT, again_when_a_real_node_aborts
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.corosync]


def test_corosync_nodes_agree_on_one_order_under_loss(make_lab: LabMaker, libcpg_program: Path) -> None:
    lab = make_lab("CCC")
    lab.start()
    lab.wait_formed()
    loss = lab.hold(faults.multicast_lost(*lab.nodes, percent=5))
    sizes = {node.nodeid: mixed_sizes(node.nodeid, 200, big_count=1) for node in lab.nodes}
    plans = {nodeid: LoadPlan(3, sizes[nodeid], 603) for nodeid in sizes}
    loads = [Load(node, plans[node.nodeid], libcpg_program) for node in lab.nodes]
    for load in loads:
        load.finish()
    check_one_order(loads)
    assert any(loss.matched())


def test_partition_and_heal(make_lab: LabMaker) -> None:
    lab = make_lab("CCC", RingSettings(token_ms=600, token_coefficient_ms=0))
    lab.start()
    lab.wait_formed()
    lab.partition(lab.nodes[:2], lab.nodes[2:])
    assert lab.wait_formed(lab.nodes[:2]).quorate
    assert not lab.wait_formed(lab.nodes[2:]).quorate
    lab.heal()
    assert lab.wait_formed().quorate


def test_waiting_stops_when_a_corosync_node_aborts(make_lab: LabMaker) -> None:
    """This lets the test be retried immediately."""
    attempts = 0

    @again_when_a_real_node_aborts
    def script(make_lab: LabMaker) -> None:
        nonlocal attempts
        attempts += 1
        lab = make_lab("C")
        if attempts == 1:
            lab.node(1).log.write_text(f"corosync: {ABORT}.\n")
        assert wait_until(lambda: attempts == 2, 10_000)

    with pytest.warns(UserWarning, match="played again"):
        script(make_lab=make_lab)
    assert attempts == 2
