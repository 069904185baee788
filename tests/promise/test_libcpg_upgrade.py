"""A managed cluster is upgraded while libcpg clients are in a group. 0.6.0 gave these the sequencer."""

from contextlib import ExitStack

import pytest
from by_hand import check_logs, run_by, wait_quorate
from traffic import traffic

from totemd.client import blocking
from totemd_lab.configuration import RingSettings
from totemd_lab.loads import SOURCE, Load, LoadPlan, check_one_order, compile_client, mixed_sizes
from totemd_lab.namespaces import NamespaceCluster
from totemd_lab.released import PRESENT
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.root, pytest.mark.corosync, pytest.mark.long, pytest.mark.forked]

MESSAGES = 50


def packets_without_token(lab):
    count = 0
    for node in lab.nodes:
        with blocking.connect(node.socket) as client:
            ring = client.stats()["ring"]
        count += ring["token_ask_tx"] + ring["direct_mcast_tx"]
    return count


def has_sequencer(lab, running):
    """Return whether any node orders or submits a part of the running traffic without the token."""
    before = packets_without_token(lab)
    running.wait_progress()
    return packets_without_token(lab) > before


def stay_in_a_group(node, program, group):
    load = Load(node, LoadPlan(1, timeout_s=300, group=group), program, libcpg_only=True)
    wait_for("the libcpg client has joined", load.joined)
    return load


def check_order_of_libcpg(lab, program, group):
    plans = [
        LoadPlan(len(lab.nodes), mixed_sizes(node.nodeid, MESSAGES), MESSAGES * len(lab.nodes), group=group)
        for node in lab.nodes
    ]
    loads = [Load(node, plan, program, libcpg_only=True) for node, plan in zip(lab.nodes, plans, strict=True)]
    for load in loads:
        load.finish()
    check_one_order(loads)


def test_a_client_on_one_upgraded_node_gives_all_nodes_the_token(previous_release, tmp_path_factory):
    directory = tmp_path_factory.mktemp("a")
    program = compile_client(SOURCE, directory)
    with NamespaceCluster(directory, "TTTT", RingSettings(token_ms=3000), managed=True) as lab, ExitStack() as clients:
        for node in lab.nodes:
            run_by(node, previous_release)
        lab.start()
        wait_quorate(lab, lab.nodes)
        for node in lab.nodes:
            clients.callback(stay_in_a_group(node, program, "old").kill)
        # Node 1 begins each term. So the sequencer is first of the previous release, and then of the present one.
        for node in (lab.node(number) for number in (3, 1, 4, 2)):
            node.stop()
            run_by(node, PRESENT)
            lab.start([node])
            wait_quorate(lab, lab.nodes)
            with traffic([each.socket for each in lab.nodes]) as running:
                wait_for("a sequencer orders", lambda: has_sequencer(lab, running))
                client = stay_in_a_group(node, program, f"new{node.nodeid}")
                clients.callback(client.kill)
                before = packets_without_token(lab)
                check_order_of_libcpg(lab, program, f"load{node.nodeid}")
                running.wait_progress()
                assert packets_without_token(lab) == before
                client.stop()
                wait_for("a sequencer orders again", lambda: has_sequencer(lab, running))
        check_logs(lab)
