"""Real daemons with different nodelists: the ring keeps working where it can; status names the file to fix."""

import json
import os
import signal
import time
from dataclasses import replace

import pytest

from totemd_lab.configuration import RingSettings
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]

QUICK = RingSettings("udp", token_ms=1000, token_coefficient_ms=0, mcast_address=None)

WATCH_S = 8.0
"""Longer than a rejected node waits before it tries to join again."""


def status(node):
    done = node.ctl("status", "--json", check=None)
    assert done.returncode in (0, 2), done
    return json.loads(done.stdout)


def ring_of(node):
    return status(node)["ring"]


@pytest.mark.parametrize("kind", ["udp", "udpu", "sealed"])
def test_a_node_listed_in_only_one_file_does_not_disturb_the_ring(make_loopback, tmp_path, kind):
    settings = replace(QUICK, transport="udp" if kind == "sealed" else kind)
    if kind == "sealed":
        key = tmp_path / "key"
        key.write_bytes(os.urandom(128))
        key.chmod(0o600)
        settings = replace(settings, totem={"secauth": "on", "keyfile": str(key)})
    lab = make_loopback(4, settings)
    first, second, third, fourth = lab.nodes
    for node in (second, third):
        lab.configure(node, lab.settings, {1, 2, 3})
    lab.start([first, second, third])
    assert lab.wait_formed([first, second, third]).quorate
    ring = ring_of(first)
    lab.start([fourth])
    time.sleep(WATCH_S)
    assert [ring_of(node) for node in (first, second, third)] == [ring] * 3
    alone = status(fourth)
    assert [member["nodeid"] for member in alone["members"]] == [4]
    # In an encrypted ring the node is rejected before it receives anything else.
    assert "nodelist" in str(alone["refused_by"] if kind == "sealed" else alone["warnings"])
    for node in (second, third):
        lab.configure(node, lab.settings)
        os.kill(node.pid, signal.SIGHUP)
    assert lab.wait_formed().quorate


def test_a_member_that_one_file_lacks_stays(make_loopback):
    lab = make_loopback(3, QUICK)
    first, _, third = lab.nodes
    lab.start()
    assert lab.wait_formed().quorate
    ring = ring_of(first)
    lab.configure(first, lab.settings, {1, 2})
    os.kill(first.pid, signal.SIGHUP)
    assert wait_until(lambda: status(third)["warnings"], 10.0)
    (warning,) = status(third)["warnings"]
    assert (warning["kind"], warning["nodes"]) == ("nodelist", [3])
    assert "not in the nodelist of node 1" in warning["text"]
    # The node is also in the next ring, even when a member restarts with a file that omits it.
    assert first.stop() == 0
    lab.start([first])
    assert lab.wait_formed().quorate
    assert ring_of(first) != ring


@pytest.mark.parametrize("kind", ["udp", "udpu", "knet"])
def test_a_member_missing_from_all_other_files_stalls_nobody(make_loopback, kind):
    """The other nodes stop sending it the token, and would otherwise wait 3 seconds for the token timeout."""
    lab = make_loopback(3, RingSettings(kind, mcast_address=None))
    others = lab.nodes[:2]
    lab.start()
    assert lab.wait_formed().quorate
    for node in others:
        lab.configure(node, lab.settings, {1, 2})
        os.kill(node.pid, signal.SIGHUP)
    assert lab.wait_formed(others).quorate
    assert not any("the token was lost" in node.log_text(whole=True) for node in others), lab.describe()


def test_a_node_with_another_transport_is_named_and_left_alone(make_loopback):
    lab = make_loopback(3, QUICK)
    first, second, third = lab.nodes
    lab.start()
    assert lab.wait_formed().quorate
    assert third.stop() == 0
    lab.wait_formed([first, second])
    lab.configure(third, replace(lab.settings, transport="udpu"))
    lab.start([third])
    assert wait_until(lambda: status(first)["warnings"], 10.0)
    (warning,) = status(first)["warnings"]
    assert (warning["kind"], warning["nodes"]) == ("transport", [3])
    ring = ring_of(first)
    time.sleep(WATCH_S)
    assert [ring_of(node) for node in (first, second)] == [ring] * 2


@pytest.mark.root
@pytest.mark.corosync
def test_corosync_nodes_are_unharmed_by_nodelist_announcements(make_lab):
    lab = make_lab("CTT", replace(QUICK, mcast_address="239.255.78.1"))
    real, second, third = lab.nodes
    lab.start([real])
    lab.start([second, third])
    assert lab.wait_formed().quorate
    ring = ring_of(second)
    lab.configure(third, lab.settings, {1, 3})
    os.kill(third.pid, signal.SIGHUP)
    assert wait_until(lambda: status(second)["warnings"], 10.0), lab.describe()
    assert ring_of(second) == ring
    assert lab.wait_formed().quorate
    assert real.running()
    assert "unknown" not in real.log_text(whole=True)
