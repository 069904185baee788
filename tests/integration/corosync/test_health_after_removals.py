"""Health forgets the nodes and quorum devices that were removed from corosync.conf, as pvecm and pcs remove them."""

import signal

import pytest

from totemd_lab.configuration import RingSettings
from totemd_lab.places import run
from totemd_lab.stack.device import add_device, start_qdevice, start_qnetd, wait_votes
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.corosync, pytest.mark.slow, pytest.mark.forked]

SETTINGS = RingSettings("knet", token_ms=1000, further_networks=("10.79.0.{}",))


def reload(node):
    run(node.place, ["corosync-cfgtool", "-R"])


def assert_healthy(nodes):
    for node in nodes:
        wait_until(lambda node=node: node.ctl("health", check=None).returncode == 0, 5, 0.5)
        node.ctl("health")


@pytest.mark.parametrize("end", ["stop", "power_off", "kill"])
def test_a_deleted_node(make_lab, end):
    lab = make_lab("TTTT", SETTINGS)
    lab.start()
    lab.wait_formed()
    *others, gone = lab.nodes
    if end == "stop":
        gone.stop()
    elif end == "power_off":
        lab.power_off(gone)
    else:
        run(others[0].place, ["corosync-cfgtool", "-k", str(gone.nodeid)])
    lab.wait_formed(others)
    for node in others:
        # The node is missed for as long as any member lists it.
        others[0].ctl("health", check=1)
        lab.configure(node, SETTINGS, [1, 2, 3])
        reload(node)
    assert_healthy(others)
    assert [each["nodeid"] for each in others[0].json("nodes")["nodes"]] == [1, 2, 3]


@pytest.mark.qdevice
@pytest.mark.parametrize("kinds", ["TT", "TTC"])
@pytest.mark.parametrize("end", ["reload", "stop", "crash"])
def test_a_deleted_quorum_device(make_lab, kinds, end):
    lab = make_lab(kinds, SETTINGS)
    without_device = [node.conf.read_text() for node in lab.nodes]
    votes = len(kinds) - 1
    add_device(
        lab, start_qnetd(lab), votes=str(votes), net_algorithm="ffsplit" if votes == 1 else "lms", timeout="2000"
    )
    lab.start()
    lab.wait_formed()
    devices = [start_qdevice(lab, node) for node in lab.nodes]
    wait_votes(lab, lab.nodes, f"Total votes: +{len(kinds) + votes}")
    if end != "reload":
        for device in devices:
            device.signal(signal.SIGTERM if end == "stop" else signal.SIGKILL)
        wait_votes(lab, lab.nodes, f"Total votes: +{len(kinds)}")
        lab.nodes[0].ctl("health", check=1)
    # pmxcfs writes each node's file, and reloads after each.
    for node, text in zip(lab.nodes, without_device, strict=True):
        node.conf.write_text(text)
        reload(node)
    assert_healthy(lab.totemds)
